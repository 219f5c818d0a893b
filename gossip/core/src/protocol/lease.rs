//! What is said about leases: the leave that a copy needs which must never run twice.
//!
//! ```text
//! holder ── Ask ──▶ each witness ── Granted or Refused ──▶ holder: it may run if most granted
//!        ── End ──▶ each witness: it runs no more, whoever is next need not wait
//! ```
//!
//! Every word may be lost, doubled or late: the holder counts from before it asked, a witness
//! from when it heard, and a round is known by its number alone.

use serde::{Deserialize, Serialize};

use crate::id::NodeId;
use crate::job::slot::{Epoch, SlotId};
use crate::protocol::witnesses::Panel;

/// The most witnesses of a job. More would only be asked more often: two of five may fail.
pub const WITNESSES_MAX: usize = 5;

/// The fewest: of two, neither may fail.
pub const WITNESSES_MIN: usize = 3;

/// One word.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Word {
    /// To a witness: may my copy of this slot run?
    Ask {
        /// Which slot.
        slot: SlotId,
        /// Of which claim of the asker.
        epoch: Epoch,
        /// A random number for the answers to this.
        round: u64,
        /// Whether it runs by a lease that goes on: most witnesses granted that one.
        holds: bool,
    },
    /// To the asker: as far as this witness goes, for as long as leases are.
    Granted {
        /// Which slot.
        slot: SlotId,
        /// From the question.
        round: u64,
    },
    /// To the asker: not now.
    Refused {
        /// Which slot.
        slot: SlotId,
        /// From the question.
        round: u64,
        /// Why.
        why: Refusal,
    },
    /// To a witness: that claim's copy runs no more.
    End {
        /// Which slot.
        slot: SlotId,
        /// Of which claim.
        epoch: Epoch,
    },
    /// [`Word::Ask`] to a witness of a later panel than the first.
    AskAs {
        /// Which panel the asker counts the answers of.
        panel: Panel,
        /// Which slot.
        slot: SlotId,
        /// Of which claim of the asker.
        epoch: Epoch,
        /// A random number for the answers to this.
        round: u64,
        /// Whether it runs by a lease that goes on, of whichever panel.
        holds: bool,
    },
}

/// Why a witness does not let a copy run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Refusal {
    /// This node has the lease, or may have it.
    Held(NodeId),
    /// A later claim is known: this one's token would be no news to whoever saw that one's.
    Outranked,
    /// The claim is not on the witness's disk yet, or the two are not of one mind on the panel.
    Unknown,
    /// The witness started lately, and does not know whom it granted what.
    Forgetful,
}
