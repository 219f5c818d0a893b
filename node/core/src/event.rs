//! Events: one typed enum for everything a node tells people about.
//!
//! The CLI, the API's stream and the demo's table all read these; a line says
//! why, not only what. Events are told and forgotten: nothing is decided by
//! reading them back.

use gossip_core::fact::{Claim, ClaimState, TaskEnd};
use gossip_core::health::{Health, HealthState};
use gossip_core::id::{JobId, NodeId};
use gossip_core::moment::WallTime;
use gossip_core::slot::SlotId;
use gossip_core::watch::Opinion;
use serde::{Deserialize, Serialize};

/// A node keeps this many recent events, and a few older ones of each kind.
pub const EVENTS_KEPT: usize = 4096;

/// Something that happened, as the node that tells it saw it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// Counts the events of one node, across its restarts.
    pub number: u64,
    /// By the teller's clock.
    pub at: WallTime,
    /// How often the same has happened before.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub repeats: Option<u64>,
    /// What.
    #[serde(flatten)]
    pub what: What,
}

/// What happened.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "kebab-case")]
pub enum What {
    /// A job became known here.
    JobSubmitted {
        /// Which.
        job: JobId,
        /// Its name.
        name: String,
    },
    /// Somebody stopped a job.
    JobStopped {
        /// Which.
        job: JobId,
    },
    /// This node called for bids.
    TenderOpened {
        /// For which job.
        job: JobId,
        /// How many slots.
        slots: u32,
        /// How many nodes were asked.
        asked: u32,
    },
    /// A node bid.
    Bid {
        /// For which job.
        job: JobId,
        /// Who.
        node: NodeId,
        /// For how many slots.
        slots: u32,
        /// The price of its first.
        price: u64,
    },
    /// A node took less than it was asked for.
    Declined {
        /// Which job.
        job: JobId,
        /// Who.
        node: NodeId,
        /// Why.
        reason: String,
    },
    /// This node awarded slots.
    Awarded {
        /// Of which job.
        job: JobId,
        /// To whom.
        node: NodeId,
        /// Which.
        indices: Vec<u32>,
    },
    /// A tender ended with slots that nobody took.
    Unplaced {
        /// Of which job.
        job: JobId,
        /// How many.
        slots: u32,
    },
    /// A node claimed a slot.
    Claimed {
        /// Which.
        slot: SlotId,
        /// Who.
        node: NodeId,
        /// At which epoch.
        epoch: u64,
    },
    /// A task runs.
    Running {
        /// Which slot's.
        slot: SlotId,
        /// Where.
        node: NodeId,
    },
    /// The checks of a task came to something else.
    Checked {
        /// Which slot's.
        slot: SlotId,
        /// Where.
        node: NodeId,
        /// What.
        health: Health,
    },
    /// A task ended and will be started again.
    Restarting {
        /// Which slot's.
        slot: SlotId,
        /// Where.
        node: NodeId,
        /// How it ended.
        end: TaskEnd,
    },
    /// A task ended for good.
    Ended {
        /// Which slot's.
        slot: SlotId,
        /// Where.
        node: NodeId,
        /// How.
        end: TaskEnd,
    },
    /// Two nodes claim one slot; the better claim will be kept.
    ClaimedTwice {
        /// Which slot.
        slot: SlotId,
        /// Who stays.
        better: NodeId,
        /// Who will stop.
        lesser: NodeId,
    },
    /// Two copies of one slot ran at once, and one has ended.
    RanTwice {
        /// Which slot.
        slot: SlotId,
        /// Where.
        nodes: [NodeId; 2],
        /// For how long, milliseconds.
        for_ms: u64,
    },
    /// A copy that came with an update failed here, and its job goes back.
    RolledBack {
        /// Which.
        slot: SlotId,
        /// How it failed.
        reason: String,
    },
    /// A node joined or became known.
    NodeJoined {
        /// Who.
        node: NodeId,
        /// Its name.
        name: String,
    },
    /// A node said that its agent ends, and means to be back.
    NodeAway {
        /// Who.
        node: NodeId,
    },
    /// A node was silent for too long.
    NodeLost {
        /// Who.
        node: NodeId,
    },
    /// A lost node was heard again, or a removed one turned out to be a member still.
    NodeBack {
        /// Who.
        node: NodeId,
    },
    /// The watch ring thinks something else of a node now.
    NodeJudged {
        /// Who.
        node: NodeId,
        /// What, and why.
        #[serde(flatten)]
        opinion: Opinion,
        /// By whose word.
        by: Vec<NodeId>,
    },
    /// A node is no member any more.
    NodeRemoved {
        /// Who.
        node: NodeId,
        /// Its name.
        name: String,
        /// Who removed it, or the one that admitted it.
        by: Option<NodeId>,
    },
    /// A caller changed something through this node.
    Changed {
        /// The caller.
        actor: String,
        /// The service operation.
        operation: String,
        /// What it changed.
        target: String,
    },
}

impl What {
    /// What a node's claim says of its task.
    pub fn of_claim(node: NodeId, claim: &Claim) -> Self {
        let slot = claim.slot.clone();
        match (&claim.state, &claim.health) {
            (ClaimState::Running, Some(health)) if health.state != HealthState::Starting => {
                Self::Checked { slot, node, health: health.clone() }
            }
            (ClaimState::Starting, _) => Self::Claimed { slot, node, epoch: claim.epoch.counter },
            (ClaimState::Running | ClaimState::Stopping, _) => Self::Running { slot, node },
            (ClaimState::Waiting { last }, _) => Self::Restarting { slot, node, end: last.clone() },
        }
    }

    /// The job it is about, if any.
    pub fn job(&self) -> Option<JobId> {
        match self {
            What::JobSubmitted { job, .. }
            | What::JobStopped { job }
            | What::TenderOpened { job, .. }
            | What::Bid { job, .. }
            | What::Declined { job, .. }
            | What::Awarded { job, .. }
            | What::Unplaced { job, .. } => Some(*job),
            What::Claimed { slot, .. }
            | What::Running { slot, .. }
            | What::Checked { slot, .. }
            | What::Restarting { slot, .. }
            | What::Ended { slot, .. }
            | What::RanTwice { slot, .. }
            | What::RolledBack { slot, .. }
            | What::ClaimedTwice { slot, .. } => Some(slot.job),
            What::NodeJoined { .. }
            | What::NodeAway { .. }
            | What::NodeLost { .. }
            | What::NodeBack { .. }
            | What::NodeJudged { .. }
            | What::Changed { .. }
            | What::NodeRemoved { .. } => None,
        }
    }
}
