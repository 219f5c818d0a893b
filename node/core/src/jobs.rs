//! Writes job intent: user requests, scheduled runs and garbage collection.

pub(crate) mod commit;
pub(crate) mod cron;
pub(crate) mod gc;

pub(crate) mod requests;
mod rotation;

use gossip_core::moment::Moment;

use self::requests::Asks;
use crate::effect::Now;

/// Requests that await replication, and the garbage collection timer.
#[derive(Debug)]
pub(crate) struct Jobs {
    asks: Asks,
    pub(crate) merges: rotation::Merges,
    /// When finished jobs were last collected.
    cleared: Moment,
    /// The numbers of all and of unfinished jobs, when there was nothing to collect.
    clean_at: Option<(usize, usize)>,
}

impl Jobs {
    pub(crate) fn new(now: Now) -> Self {
        Self {
            asks: Asks::default(),
            merges: rotation::Merges::default(),
            cleared: now.moment,
            clean_at: None,
        }
    }

    pub(crate) fn deadline(&self) -> Option<Moment> {
        self.asks.deadline()
    }
}
