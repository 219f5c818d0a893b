//! What goes into the core and what comes out of it.
//!
//! The agent turns the world into inputs and performs effects; the simulator
//! does the same with a world of its own. An effect that takes time is answered
//! by an input with the same ticket or id.

use std::sync::Arc;
use std::time::Duration;

use gossip_core::advert::Advert;
use gossip_core::condition::NodeConditions;
use gossip_core::container::ImageSpec;
pub use gossip_core::description::{Description, Drain};

pub use crate::policy::volumes::records::VolumeChange;
use gossip_core::fact::{Entry, Grants, TaskEnd, Update};
use gossip_core::health::{Concern, Health};
use gossip_core::id::{JobId, NodeId};
use gossip_core::log::LogId;
use gossip_core::market::Message;
use gossip_core::moment::{Moment, WallTime};
use gossip_core::object::ObjectKeys;
use gossip_core::resources::Resources;
use gossip_core::room::Room;
use gossip_core::slot::Generation;
use gossip_core::spec::{JobSpec, TaskSpec};
use gossip_core::twin::Twin;
use gossip_core::watch::Verdict;
use serde::{Deserialize, Serialize};

use crate::event::What;
pub use crate::jobs::commit::{Commit, JobEdit, ObjectWrite, SealedKeys};
use crate::worker::ledger::AllocationId;
use crate::worker::memory::MemoryUse;
use crate::worker::stock::Stock;

/// This node's two clocks, read once a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Now {
    /// For deadlines.
    pub moment: Moment,
    /// For people.
    pub wall: WallTime,
}

/// Where random numbers come from: an argument, so that a seed repeats a run.
pub trait Dice {
    /// Sixty-four fresh random bits.
    fn roll(&mut self) -> u64;

    /// A number below `bound`, or 0 where there is none.
    fn below(&mut self, bound: u64) -> u64 {
        self.roll().checked_rem(bound).unwrap_or(0)
    }
}

/// Ties an effect to the input that answers it.
pub type Ticket = u64;

pub use crate::worker::allocations::pods::PodEvent;

/// Something happened.
#[derive(Clone, Debug)]
pub enum Input {
    /// A user wants this task restarted now, whether it runs or waits for its next start.
    Restart(AllocationId),
    /// Verified records of any log, the own one included.
    Updates(Vec<(LogId, Update)>),
    /// An append is on this disk.
    Durable(Ticket),
    /// An append was not taken, and nothing of it was written.
    Refused {
        /// Which append.
        ticket: Ticket,
        /// Why.
        reason: String,
    },
    /// An append is on another member's disk.
    Persisted {
        /// Which append.
        ticket: Ticket,
        /// Whose disk.
        by: NodeId,
    },
    /// A node said what it has free.
    Advert(Arc<Advert>),
    /// A node said anything.
    Heard(NodeId),
    /// As that for each of these, and a tick: an idle node among many hears of all once a second.
    HeardAll(Vec<NodeId>),
    /// This node listens elsewhere now.
    Listening(Vec<String>),
    /// The watch ring thinks something else of a node now.
    Judged(Verdict),
    /// A node said something about placing work.
    Market {
        /// Who.
        from: NodeId,
        /// What.
        message: Message,
    },
    /// A user asked for something.
    Asked {
        /// Comes back in the reply.
        request: u64,
        /// What.
        ask: Ask,
        /// On whose disks it must be before it is answered.
        ack: Ack,
    },
    /// A launch succeeded.
    Started(AllocationId),
    /// Something happened to a pod.
    Pod(AllocationId, PodEvent),
    /// A task that runs was held still, or goes on.
    Held {
        /// Whose.
        id: AllocationId,
        /// Which of the two.
        paused: bool,
    },
    /// The checks of a task that runs came to something else.
    Checked {
        /// Whose.
        id: AllocationId,
        /// Which of them.
        concern: Concern,
        /// What.
        health: Health,
    },
    /// A task is gone, or never was.
    Ended {
        /// Whose.
        id: AllocationId,
        /// How.
        end: TaskEnd,
    },
    /// A task was not started for want of something that other machines may have.
    NotHere {
        /// Whose.
        id: AllocationId,
        /// What is said of it where none is left to try.
        end: TaskEnd,
    },
    /// A start of a sidecar runs, or has ended.
    Sidecar {
        /// Whose.
        id: AllocationId,
        /// Which.
        name: String,
        /// The `restarts` of its launch.
        start: u32,
        /// How it ended; `None` if it runs.
        end: Option<TaskEnd>,
    },
    /// What this node has of images changed.
    Stock(Stock),
    /// What the agent found out for its end of the cluster network.
    Overlay(Box<gossip_core::overlay::OverlayReport>),
    /// For the card.
    Software(Box<gossip_core::upgrade::Software>),
    /// For the card: the open listeners, by protocol.
    Listeners(std::collections::BTreeMap<String, std::net::SocketAddr>),
    /// For the card.
    Lacks(Box<[gossip_core::fact::Lack]>),
    /// For the card.
    Unmet(Box<[gossip_core::spec::UnmetNeed]>),
    /// The fetch of an image ahead of an update is over.
    Fetched {
        /// Whose successor needs it.
        id: AllocationId,
        /// Of which generation that is.
        of: Generation,
        /// Whether it is here now.
        is_here: bool,
    },
    /// The disk has so much room for this node's log now; at first there is enough.
    Room(Room),
    /// What the host finds wrong with itself has changed.
    Symptoms(NodeConditions),
    /// The host's use of memory has changed.
    Memory(MemoryUse),
    /// The link to the other members has no carrier now.
    LinkDown,
    /// Another agent has this node's key, or there is none any more.
    Twin(Option<Twin>),
    /// The host slept for so long, and the clock of moments with it.
    Slept(Duration),
    /// Take no more work, and stop what runs: the node goes down with its tasks.
    Drain,
    /// The agent goes down for a while, its tasks go on.
    Away,
    /// Like [`Input::Away`], but peers wait only this long, because the tasks may stop too.
    AwayFor(Duration),
    /// A framework's scheduler or executor did something.
    Framework(Box<crate::worker::frameworks::protocol::FrameworkInput>),
    /// Time passed.
    Tick,
}

/// What a user asks of the node that they reached.
#[derive(Clone, Debug)]
pub enum Ask {
    /// Run this.
    Submit {
        /// Derived from who asks and their key.
        job: JobId,
        /// Checked.
        spec: Box<JobSpec>,
    },
    /// The same, unless the job is known: another spec would run a batch once more, or undo an
    /// update.
    SubmitOnce {
        /// Derived from who asks and their key.
        job: JobId,
        /// Checked.
        spec: Box<JobSpec>,
        /// No other node is asked for it, as is taken for granted of [`Ask::Submit`].
        nowhere_else: bool,
    },
    /// Let a live service go on with another spec.
    Update {
        /// Which.
        job: JobId,
        /// Checked.
        spec: Box<JobSpec>,
        /// What whoever asks saw that it is: nobody's change is undone unseen.
        over: Generation,
    },
    /// Stop it for good.
    Stop(JobId),
    /// Stop it and forget it.
    Remove(JobId),
    /// A node is no member any more.
    RemoveNode {
        /// Which.
        node: NodeId,
        /// What becomes of those that it admitted.
        grants: Grants,
    },
    /// Something is said of this node.
    Describe(Description),
    /// The same of a node that cannot be reached, for when it is back.
    Note(NodeId, Description),
    /// Store several changes together.
    Commit(Box<Commit>),
    /// Give more members the key of an existing version.
    ShareKeys(Box<ObjectKeys>),
    /// Change this node's volume copies.
    Volumes(VolumeChange),
}

/// On whose disks an ask must be before it is answered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Ack {
    /// On this node's.
    Local,
    /// On another member's, too, where there is one.
    #[default]
    Replicated,
    /// On those of most members, this node among them.
    Majority,
}

/// Who has on disk what was asked, beside this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Kept {
    /// These members.
    pub by: Vec<NodeId>,
    /// Whether they are as many as were asked for; if not, they did not say so in time.
    pub is_enough: bool,
}

/// What became of an ask.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// It is durable.
    Accepted {
        /// Which job.
        job: JobId,
        /// Where.
        kept: Kept,
    },
    /// The node was removed, which is durable.
    NodeRemoved {
        /// Which.
        node: NodeId,
        /// Where that is.
        kept: Kept,
    },
    /// It is written on this node's card.
    Described,
    /// It waits for the node of which it was said.
    Noted {
        /// On whose disks.
        kept: Kept,
    },
    /// This cannot be said of a node.
    NotDescribed {
        /// Why.
        reason: String,
    },
    /// The node was not removed.
    NotRemoved {
        /// Why.
        reason: String,
    },
    /// This node was removed itself: nothing that it says counts for others.
    Outcast,
    /// The disk is full.
    NoRoom {
        /// What becomes of it.
        fate: Fate,
    },
    /// Too many asks wait already.
    Busy,
    /// There is no such job.
    NoSuchJob {
        /// Which was asked for.
        job: JobId,
    },
    /// A live job of that namespace has the name already.
    NameTaken {
        /// Which job.
        job: JobId,
    },
    /// It was submitted before, and stopped or removed since: a job is over for good then.
    StoppedBefore {
        /// Which job.
        job: JobId,
    },
    /// It is not any more what whoever wants to change it saw.
    ChangedBefore {
        /// Which job.
        job: JobId,
    },
    /// The spec cannot be a job.
    BadSpec {
        /// Why.
        reason: String,
    },
}

/// What becomes of an ask that met a full disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// Nothing: it was not taken.
    Dropped,
    /// It came just before, and waits to be written: it may be done once there is room.
    Open,
}

/// Something to do.
#[derive(Clone, Debug)]
pub enum Effect {
    /// Journal these, then answer with `Durable`.
    Append {
        /// For the answer.
        ticket: Ticket,
        /// What.
        entries: Vec<Entry>,
    },
    /// Tell a node.
    Send {
        /// Whom.
        to: NodeId,
        /// What.
        message: Message,
    },
    /// Tell everybody what is free.
    Publish {
        /// What nobody holds or claims.
        free: Resources,
        /// Everything.
        capacity: Resources,
        /// How many tasks run.
        running: u32,
        /// Whether calls are answered with bids.
        bidding: bool,
    },
    /// Start a task; answered with `Started`, `Ended` or `NotHere`.
    Launch(Box<Launch>),
    /// Have an image here before a copy makes way for one that needs it; answered with
    /// `Fetched`, whether it came or cannot.
    Fetch {
        /// The copy.
        id: AllocationId,
        /// The generation that needs it.
        of: Generation,
        /// Which.
        image: ImageSpec,
    },
    /// A task that was launched with an end may run until then instead.
    Prolong {
        /// Whose.
        id: AllocationId,
        /// When it is killed, whoever lives then.
        until: Moment,
    },
    /// Start a sidecar in the network of its copy's task; answered with `Sidecar`. Its end is
    /// prolonged with that task's.
    LaunchSidecar(Box<Launch>),
    /// Stop it; answered with `Sidecar`.
    StopSidecar {
        /// Whose.
        id: AllocationId,
        /// Which.
        name: String,
        /// How long it may take after the stop signal.
        grace_ms: u64,
    },
    /// Stop a task; answered with `Ended`.
    Stop {
        /// Whose.
        id: AllocationId,
        /// How long it may take after the stop signal.
        grace_ms: u64,
    },
    /// Answer a user.
    Reply {
        /// From the ask.
        request: u64,
        /// What.
        reply: Reply,
    },
    /// Tell whoever listens.
    Tell(What),
    /// Store or send something for a framework.
    Framework(Box<crate::worker::frameworks::protocol::FrameworkEffect>),
}

/// A task to start.
#[derive(Clone, Debug, PartialEq)]
pub struct Launch {
    /// Whose.
    pub id: AllocationId,
    /// Of which spec.
    pub generation: Generation,
    /// How many copies the group wants, for the task's environment.
    pub count: u32,
    /// The job's name.
    pub job_name: String,
    /// Its job's namespace.
    pub namespace: String,
    /// The job that owns its containers' storage: its own, or the one that `start` continued.
    pub origin: JobId,
    /// How often the job's replicas were recreated, as by `update --force`.
    pub forced_updates: u32,
    /// Whether it is to end as [`TaskEnd::Stopped`] if it is told to before it has by itself.
    pub is_batch: bool,
    /// How often it was started before under this claim.
    pub restarts: u32,
    /// How many starts in a row have failed before this one.
    pub streak: u32,
    /// Which of this node's GPUs are its own.
    pub gpus: Vec<String>,
    /// When it is killed, whoever lives then, unless that is prolonged.
    pub until: Option<Moment>,
    /// In the network of which start of which allocation, where it shares one.
    pub joins: Option<(AllocationId, u32)>,
    /// What.
    pub task: TaskSpec,
}
