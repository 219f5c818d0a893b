//! Measures the MTU of the path to one node, with padded probes that are acknowledged. Pure.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The tunnel's MTU on a path of 1,500 bytes, with room for an IPv6 header.
pub(super) const MTU: u16 = 1420;
/// The MTUs that are tried.
const SIZES: [u16; 11] = [MTU, 1400, 1380, 1340, 1300, 1280, 1220, 1200, 1100, 900, 560];
/// After a check that got no answer.
const RETRY_AFTER: Duration = Duration::from_secs(4);
/// A path with a small MTU is searched for a larger one at most this often.
const SEARCH_EVERY: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(super) struct PathMtu {
    /// The number of checks so far.
    round: u64,
    /// The last round in which each size was acknowledged.
    sizes: BTreeMap<u16, u64>,
    checked: Option<Instant>,
    searched: Option<Instant>,
}

impl PathMtu {
    fn largest(&self, rounds_ago: u64) -> Option<u16> {
        let mut sizes = self.sizes.iter().rev();
        sizes.find(|(_, round)| **round + rounds_ago >= self.round).map(|(size, _)| *size)
    }

    /// One lost probe changes nothing.
    pub(super) fn get(&self) -> u16 {
        self.largest(1).unwrap_or(MTU)
    }

    pub(super) fn check_now(&mut self) {
        self.checked = None;
    }

    pub(super) fn acknowledged(&mut self, size: u16) {
        self.sizes.extend(SIZES.contains(&size).then_some((size, self.round)));
    }

    /// The sizes to try now: the one in use, or all of them if that one got no answer.
    pub(super) fn due(&mut self, now: Instant, every: Duration) -> Vec<u16> {
        let is_due = |last: Option<Instant>, every| last.is_none_or(|at| now - at >= every);
        let answered = self.largest(0);
        if !is_due(self.checked, answered.map_or(RETRY_AFTER, |_| every)) {
            return Vec::new();
        }
        (self.checked, self.round) = (Some(now), self.round + 1);
        match answered {
            Some(size) if size == MTU || !is_due(self.searched, SEARCH_EVERY) => vec![size],
            _ => {
                self.searched = Some(now);
                SIZES.into()
            }
        }
    }
}
