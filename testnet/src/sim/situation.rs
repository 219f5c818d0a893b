//! The corners that runs came into. No violation means nothing where none was reached.

use gossip_core::fact::TaskEnd;
use gossip_core::lease::Word;
use gossip_core::market::{Draw, Message};
use starling_core::effect::{Effect, Reply};
use starling_core::event::What;

/// One of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Situation {
    Doubled,
    Tripled,
    Superseded,
    Expired,
    LeaseRefused,
    Reseated,
    AwardRefused,
    Unplaced,
    Drawn,
    Preempted,
    Restarted,
    Adopted,
    EndFound,
    Alone,
    Torn,
    SyncFailed,
    NoRoom,
    NotReplicated,
    Conflict,
    Joined,
    Removed,
    Bereft,
    /// A task started without its data, which the user had given up.
    VolumeAbandoned,
    /// A replacement was stopped beside its original.
    OriginalKept,
    /// A failed update was rolled back.
    RolledBack,
    /// A schedule started a run.
    CronRun,
    /// A framework launched a task.
    FrameworkTask,
}

/// The situations that only `Weather::Mixed` has.
pub const MIXED_SITUATIONS: [(Situation, &str); 5] = [
    (Situation::VolumeAbandoned, "a task started without its abandoned data"),
    (Situation::OriginalKept, "a replacement was stopped beside its original"),
    (Situation::RolledBack, "a failed update was rolled back"),
    (Situation::CronRun, "a schedule started a run"),
    (Situation::FrameworkTask, "a framework launched a task"),
];

/// All of them, in words.
pub const SITUATIONS: [(Situation, &str); 22] = [
    (Situation::Doubled, "a slot had two tasks"),
    (Situation::Tripled, "a slot had three tasks"),
    (Situation::Superseded, "a copy gave way to a better claim"),
    (Situation::Expired, "a supervisor ended a copy at its lease"),
    (Situation::LeaseRefused, "a witness refused a lease"),
    (Situation::Reseated, "a lease was asked of a later panel of witnesses"),
    (Situation::AwardRefused, "an award was refused"),
    (Situation::Unplaced, "a slot fitted nowhere"),
    (Situation::Drawn, "a node drew tasks of an array"),
    (Situation::Preempted, "a node was asked to make way"),
    (Situation::Restarted, "a batch's failed task was started again"),
    (Situation::Adopted, "an agent found its tasks running"),
    (Situation::EndFound, "an agent found a task ended"),
    (Situation::Alone, "a host restarted its tasks with nobody in reach"),
    (Situation::Torn, "a crash tore writes that were under way"),
    (Situation::SyncFailed, "a sync failed"),
    (Situation::NoRoom, "a full disk refused a user"),
    (Situation::NotReplicated, "an answer said: not replicated"),
    (Situation::Conflict, "a job was changed apart"),
    (Situation::Joined, "a member joined late"),
    (Situation::Removed, "a member was removed"),
    (Situation::Bereft, "the others healed without a member"),
];

impl Situation {
    /// The one that shows in what a core does.
    pub(super) fn of(effect: &Effect) -> Option<Self> {
        Some(match effect {
            Effect::Tell(What::Ended { end: TaskEnd::Superseded, .. }) => Self::Superseded,
            Effect::Tell(What::Unplaced { .. }) => Self::Unplaced,
            Effect::Tell(What::NodeRemoved { .. }) => Self::Removed,
            Effect::Send { message: Message::Lease(Word::Refused { .. }), .. } => {
                Self::LeaseRefused
            }
            Effect::Send { message: Message::Lease(Word::AskAs { .. }), .. } => Self::Reseated,
            Effect::Send { message: Message::Refused { .. }, .. } => Self::AwardRefused,
            Effect::Send { message: Message::Draw(Draw::Given { indices, .. }), .. }
                if !indices.is_empty() =>
            {
                Self::Drawn
            }
            Effect::Send { message: Message::MakeWay(_), .. } => Self::Preempted,
            Effect::Reply { reply: Reply::NoRoom { .. }, .. } => Self::NoRoom,
            Effect::Reply { reply: Reply::Accepted { kept, .. }, .. } if !kept.is_enough => {
                Self::NotReplicated
            }
            _ => return None,
        })
    }
}
