//! Flaws on purpose: each makes the shell around the cores lie in one way.
//!
//! A judge that was never seen to complain proves nothing, so for every judge
//! there is a flaw that it must catch. The cores are the shipped ones; only
//! what goes into them and comes out of them is tampered with.

use std::str::FromStr;

use gossip_core::codec;
use gossip_core::container::NetworkSpec;
use gossip_core::fact::{Claim, ClaimState, Entry, Record, TaskEnd, Update};
use gossip_core::id::NodeId;
use gossip_core::intent::JobIntent;
use gossip_core::lease::Word;
use gossip_core::log::LogId;
use gossip_core::market::Message;
use gossip_core::object::{Blob, Body, ObjectUpdate};
use gossip_core::settings::ClusterSettings;
use gossip_core::slot::ClaimRank;
use gossip_core::spec::{JobSpec, OnLoss, Program};
use starling_core::core::{Finds, Found};
use starling_core::effect::Input;
use starling_core::worker::frameworks::protocol::FrameworkInput;

/// One flaw.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutant {
    /// The ledger believes in twice the room there is: holds back nothing real.
    NoHold,
    /// Every award goes to all members, as if it had been won by each.
    SecondAward,
    /// A holder never hears that the better claim runs, so nobody yields.
    NeverYield,
    /// Each node ranks all other nodes' claims above its own.
    NoEpochOrder,
    /// A lesser holder stops without hearing the better one.
    StopUnheard,
    /// A node that hears nobody stops its tasks.
    StopOnSilence,
    /// Claims are launched without being journaled.
    NoClaimJournal,
    /// Appends are called durable seconds before they are.
    LyingFsync,
    /// Nobody asks for what it missed.
    NoPull,
    /// The ends of some tasks are not reported.
    LostEnd,
    /// Some tasks that ended well are said to have failed.
    FalseFailure,
    /// What comes with an update is called good before it runs.
    HastyUpdate,
    /// Nobody reads that lost copies are to be waited for.
    Impatience,
    /// Nobody reads how often a task may be lost.
    Forgiveness,
    /// Witnesses let run whoever asks.
    Credulity,
    /// Nobody makes way for what matters more.
    Selfishness,
    /// Who claims something is taken to have claimed the next, too.
    Daydream,
    /// Nobody reads in whose network a copy is to be.
    Solitude,
    /// Nobody reads that successors are to start first.
    EarlyLeave,
    /// A starting agent does not read how tasks ended while it was away.
    Oversight,
    /// A host that finds nothing running forgets what it held.
    Amnesia,
    /// Whoever dies is taken to have said that it will be back.
    Denial,
    /// It places tasks without regard to their volumes.
    IgnoreVolumes,
    /// After a partition it keeps the replacement.
    KeepReplacement,
    /// It does not roll a failed update back.
    NoRollback,
    /// It does not notice that a framework has left.
    IgnoreDetach,
    /// After a restart it takes all status updates for acknowledged.
    ForgetUpdates,
    /// It appends the objects and the jobs of a commit separately.
    SplitCommit,
    /// A node that is cut off takes the others' work at once.
    HastyTakeover,
    /// It bids by reservations alone.
    IgnoreUsage,
    /// It takes itself for fit whatever its host observes.
    IgnoreConditions,
}

/// All flaws with their names and the judge that catches each.
pub const MUTANTS: [(&str, Mutant, super::Judge); 31] = [
    ("hasty-takeover", Mutant::HastyTakeover, super::Judge::Harm),
    ("ignore-usage", Mutant::IgnoreUsage, super::Judge::Harm),
    ("ignore-conditions", Mutant::IgnoreConditions, super::Judge::Fitness),
    ("split-commit", Mutant::SplitCommit, super::Judge::Commits),
    ("ignore-volumes", Mutant::IgnoreVolumes, super::Judge::Data),
    ("keep-replacement", Mutant::KeepReplacement, super::Judge::Originals),
    ("no-rollback", Mutant::NoRollback, super::Judge::Rules),
    ("ignore-detach", Mutant::IgnoreDetach, super::Judge::Offers),
    ("forget-updates", Mutant::ForgetUpdates, super::Judge::Deliveries),
    ("no-hold", Mutant::NoHold, super::Judge::Capacity),
    ("second-award", Mutant::SecondAward, super::Judge::WarmUp),
    ("never-yield", Mutant::NeverYield, super::Judge::Healed),
    ("no-epoch-order", Mutant::NoEpochOrder, super::Judge::Healed),
    ("stop-unheard", Mutant::StopUnheard, super::Judge::Gaps),
    ("stop-on-silence", Mutant::StopOnSilence, super::Judge::Gaps),
    ("no-claim-journal", Mutant::NoClaimJournal, super::Judge::Views),
    ("lying-fsync", Mutant::LyingFsync, super::Judge::Promises),
    ("no-pull", Mutant::NoPull, super::Judge::Replicas),
    ("lost-end", Mutant::LostEnd, super::Judge::Residue),
    ("false-failure", Mutant::FalseFailure, super::Judge::Restarts),
    ("impatience", Mutant::Impatience, super::Judge::Single),
    ("forgiveness", Mutant::Forgiveness, super::Judge::Once),
    ("credulity", Mutant::Credulity, super::Judge::Single),
    ("selfishness", Mutant::Selfishness, super::Judge::Priorities),
    ("daydream", Mutant::Daydream, super::Judge::Gangs),
    ("solitude", Mutant::Solitude, super::Judge::Joined),
    ("early-leave", Mutant::EarlyLeave, super::Judge::Gaps),
    ("oversight", Mutant::Oversight, super::Judge::Exits),
    ("amnesia", Mutant::Amnesia, super::Judge::Reboots),
    ("denial", Mutant::Denial, super::Judge::Bounds),
    ("hasty-update", Mutant::HastyUpdate, super::Judge::Updates),
];

/// There is no such flaw.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{given:?} is not a mutant; there are {}", MUTANTS.map(|(name, _, _)| name).join(", "))]
pub struct BadMutant {
    given: String,
}

impl FromStr for Mutant {
    type Err = BadMutant;

    fn from_str(text: &str) -> Result<Self, BadMutant> {
        let named = MUTANTS.iter().find(|(name, _, _)| *name == text);
        named.map(|(_, mutant, _)| *mutant).ok_or_else(|| BadMutant { given: text.to_owned() })
    }
}

impl Mutant {
    /// The name that `--mutant` takes.
    pub fn name(self) -> &'static str {
        MUTANTS.iter().find(|(_, mutant, _)| *mutant == self).map_or("", |(name, _, _)| name)
    }

    /// What the core is told instead of `input`.
    pub(super) fn tell(self, me: NodeId, input: Input) -> Option<Input> {
        match (self, input) {
            (Mutant::NeverYield, Input::Market { message: Message::Ready { .. }, .. }) => None,
            (Mutant::IgnoreUsage, Input::Memory(_))
            | (Mutant::IgnoreConditions, Input::Symptoms(_)) => None,
            (Mutant::Denial, Input::Judged(verdict)) => Some(Input::Market {
                from: verdict.node,
                message: Message::Away { for_ms: 60_000 },
            }),
            (Mutant::Selfishness, Input::Market { message: Message::MakeWay(_), .. }) => None,
            (Mutant::LostEnd, Input::Ended { id, .. }) if id.epoch.tender.is_multiple_of(4) => None,
            (Mutant::FalseFailure, Input::Ended { id, end: TaskEnd::Exited { code: 0 } }) => {
                Some(Input::Ended { id, end: TaskEnd::Exited { code: 1 } })
            }
            (Mutant::Daydream, Input::Updates(mut updates)) => {
                let dreamt = updates.iter().filter_map(|(log, update)| {
                    let Update::Claim(claim) = update else { return None };
                    let mut claim = claim.clone();
                    claim.slot.index += 1;
                    Some((*log, Update::Claim(claim)))
                });
                let dreamt: Vec<_> = dreamt.collect();
                updates.extend(dreamt);
                Some(Input::Updates(updates))
            }
            (Mutant::HastyUpdate, Input::Updates(mut updates)) => {
                for (_, update) in &mut updates {
                    if let Update::Claim(claim) = update {
                        (claim.state, claim.on_trial) = (ClaimState::Running, false);
                    }
                }
                Some(Input::Updates(updates))
            }
            (Mutant::EarlyLeave, input) => {
                Some(misread(input, |spec| spec.update.starts_first = false))
            }
            (Mutant::IgnoreVolumes, input) => {
                Some(misread(input, |spec| spec.abandons_volumes = true))
            }
            (Mutant::KeepReplacement, input) => Some(misread(input, |spec| spec.heal = None)),
            (Mutant::NoRollback, input) => {
                Some(misread(input, |spec| spec.update.rolls_back = false))
            }
            (Mutant::IgnoreDetach, Input::Framework(it))
                if matches!(*it, FrameworkInput::Detach(_)) =>
            {
                None
            }
            (Mutant::Forgiveness, input) => Some(misread(input, |spec| spec.reruns = None)),
            (Mutant::Impatience, input) => Some(misread(input, |spec| {
                if spec.on_loss == OnLoss::Wait {
                    spec.on_loss = OnLoss::Replace;
                }
            })),
            (Mutant::Solitude, input) => Some(misread(input, |spec| {
                if let Program::Container(container) = &mut spec.groups[0].tasks[0].run {
                    container.network = NetworkSpec::None;
                }
            })),
            (Mutant::NoEpochOrder, Input::Updates(updates)) => {
                Some(Input::Updates(updates.into_iter().map(|update| raise(me, update)).collect()))
            }
            (Mutant::NoEpochOrder, Input::Market { from, message }) => {
                Some(Input::Market { from, message: reorder(message) })
            }
            (Mutant::Credulity, Input::Market { from, message: Message::Lease(word) }) => {
                let word = match word {
                    Word::Refused { slot, round, .. } => Word::Granted { slot, round },
                    word => word,
                };
                Some(Input::Market { from, message: Message::Lease(word) })
            }
            (_, input) => Some(input),
        }
    }

    /// What a starting core is told of the past instead.
    pub(super) fn recall(self, me: NodeId, past: &mut Vec<(LogId, Update)>, found: &mut Finds) {
        if self == Mutant::HastyTakeover {
            past.extend(no_isolation_delay(me).into_iter().flatten());
        }
        if self == Mutant::Oversight {
            let lost = Found::Ended(TaskEnd::Lost { reason: "nobody looked".to_owned() });
            let ended = found.values_mut().filter(|(_, it)| *it != Found::Running);
            ended.for_each(|(_, it)| *it = lost.clone());
        }
        for (_, update) in past.iter_mut().filter(|_| self == Mutant::Forgiveness) {
            if let Update::Spec { spec, .. } = update {
                spec.reruns = None;
            }
        }
        if self == Mutant::Amnesia && found.values().all(|(_, it)| *it != Found::Running) {
            past.retain(|(log, update)| log.node != me || !matches!(update, Update::Claim(_)));
        }
    }

    /// What is journaled instead of `entries`.
    pub(super) fn journal(self, mut entries: Vec<Entry>) -> Vec<Entry> {
        if self == Mutant::NoClaimJournal {
            entries.retain(|entry| !matches!(entry, Entry::Fact(Record::Claim(_))));
        }
        entries
    }
}

fn no_isolation_delay(node: NodeId) -> Option<[(LogId, Update); 2]> {
    stored_object(
        node,
        ClusterSettings::object(),
        &ClusterSettings { isolation_delay_s: 0, ..Default::default() },
    )
}

/// The updates by which a core learns of an object.
pub(super) fn stored_object(
    node: NodeId,
    object: gossip_core::object::ObjectName,
    value: &impl serde::Serialize,
) -> Option<[(LogId, Update); 2]> {
    let (id, data) = (object.id(), Some(Blob(codec::to_cbor(value).ok()?)));
    let body = Body { object, counter: 1, at: Default::default(), data };
    let (version, _) = body.encode().ok()?;
    let history = JobIntent { generations: [version].into(), ..Default::default() };
    let parts = [ObjectUpdate::Body(version, body.into()), ObjectUpdate::History(history.into())];
    Some(parts.map(|part| (LogId { node, start: 0, nonce: 0 }, Update::Object(id, part))))
}

/// The same, with all specs that it brings changed so.
fn misread(mut input: Input, change: impl Fn(&mut JobSpec)) -> Input {
    if let Input::Updates(updates) = &mut input {
        for (_, update) in updates {
            if let Update::Spec { spec, .. } = update {
                change(spec);
            }
        }
    }
    input
}

/// By how much the others' claims are raised.
const RAISE: u64 = 1 << 20;

fn raise(me: NodeId, (log, mut update): (LogId, Update)) -> (LogId, Update) {
    if log.node != me {
        let raise = |claim: &mut Claim| claim.epoch.counter += RAISE;
        match &mut update {
            Update::Claim(claim) => raise(claim),
            Update::Opened { holdings, .. } => holdings.iter_mut().for_each(raise),
            Update::Outcome(outcome) => outcome.epoch.counter += RAISE,
            _ => {}
        }
    }
    (log, update)
}

fn reorder(mut message: Message) -> Message {
    match &mut message {
        // The asker raised it; its holder knows it as it is.
        Message::Probe { rank: ClaimRank { epoch, .. }, .. } => {
            epoch.counter = epoch.counter.saturating_sub(RAISE);
        }
        Message::Ready { rank: ClaimRank { epoch, .. }, .. } => epoch.counter += RAISE,
        _ => {}
    }
    message
}
