//! Adverts: what a node says it has free, as soft state.
//!
//! Numbered, told on change, refreshed slowly and never stored. Those who are not
//! connected have it from a [`crate::bulletin`]. It promises nothing: only the
//! ledger of its node does.

use serde::{Deserialize, Serialize};

use crate::log::LogId;
use crate::moment::WallTime;
use crate::resources::Resources;

/// The largest advert on the wire.
pub const ADVERT_BYTES_MAX: usize = 8 * 1024;

/// What a node says of itself right now.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Advert {
    /// Its current log; says who it is, and which start of it.
    pub log: LogId,
    /// How far its log goes: whoever holds less should pull.
    pub next: u64,
    /// Counts adverts of this log; an older one is not news.
    pub number: u64,
    /// What nobody holds or claims.
    pub free: Resources,
    /// Everything it offers.
    pub capacity: Resources,
    /// How many tasks run.
    pub running: u32,
    /// Whether it answers calls with bids at all.
    pub bidding: bool,
    /// What its clock shows; 0 where an earlier version does not say.
    #[serde(default)]
    pub wall: WallTime,
}

impl Advert {
    /// Whether this is news after `other` of the same node.
    pub fn is_newer_than(&self, other: &Advert) -> bool {
        (self.log.start, self.log.nonce, self.number)
            > (other.log.start, other.log.nonce, other.number)
    }
}
