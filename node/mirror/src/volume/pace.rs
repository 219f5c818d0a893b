//! Finds the copies whose disks take much longer than another's for the same flushes.
//!
//! Each node times its own disk, so a slow network blames no copy.

use std::collections::{BTreeMap, BTreeSet};

use gossip_core::id::NodeId;
use mirror_core::Millis;

const WINDOW: Millis = 10_000;
/// A copy is slow after this many windows in a row.
const WINDOWS: u8 = 3;
const SAMPLES: std::ops::RangeInclusive<usize> = 2..=256;
/// The median of a slow copy has both this length and this ratio to the best.
const SLOW_FROM: Millis = 50;
const RATIO: u64 = 10;
/// A verdict lapses if the volume has been idle for this long.
const VALID_FOR: Millis = 600_000;

#[derive(Default)]
pub(super) struct Pace {
    since: Millis,
    samples: BTreeMap<NodeId, Vec<Millis>>,
    /// How many windows in a row each copy was slow in.
    streaks: BTreeMap<NodeId, u8>,
}

impl Pace {
    pub(super) fn note(&mut self, now: Millis, node: NodeId, time: Millis) {
        if now >= self.since + VALID_FOR {
            *self = Self { since: now, ..Self::default() };
        }
        let samples = self.samples.entry(node).or_default();
        if samples.len() < *SAMPLES.end() {
            samples.push(time);
        }
        let measured = self.samples.values().filter(|own| SAMPLES.contains(&own.len())).count();
        if now >= self.since + WINDOW && measured > 1 {
            self.since = now;
            self.judge();
        }
    }

    fn judge(&mut self) {
        let median = |(node, mut samples): (NodeId, Vec<Millis>)| {
            samples.sort_unstable();
            (node, samples[(samples.len() - 1) / 2])
        };
        let medians = Vec::from_iter(std::mem::take(&mut self.samples).into_iter().map(median));
        let best = medians.iter().map(|(_, time)| *time).min().unwrap_or(0);
        let slow = medians.into_iter().filter(|(_, time)| *time >= SLOW_FROM.max(RATIO * best));
        let streak = |node| self.streaks.get(&node).map_or(1, |count| count.saturating_add(1));
        self.streaks = slow.map(|(node, _)| (node, streak(node))).collect();
    }

    pub(super) fn slow(&self, now: Millis) -> BTreeSet<NodeId> {
        let streaks = self.streaks.iter().filter(|_| now < self.since + VALID_FOR);
        streaks.filter(|(_, count)| **count >= WINDOWS).map(|(node, _)| *node).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lasting_outlier_is_slow() {
        let nodes = [1, 2].map(|byte| NodeId::new([byte; 32]));
        let (mut pace, mut now) = (Pace::default(), 0);
        let phases = [
            (60, [1, 30], None),
            (60, [200, 900], None),
            (15, [2, 900], None),
            (20, [2, 2], None),
            (45, [2, 900], Some(1)),
            (20, [2, 2], None),
            (45, [300, 2], Some(0)),
        ];
        for (seconds, times, expected) in phases {
            for _ in 0..seconds {
                now += 1000;
                nodes.into_iter().zip(times).for_each(|(node, time)| pace.note(now, node, time));
            }
            assert_eq!(pace.slow(now), expected.map(|at: usize| nodes[at]).into_iter().collect());
        }
        assert!(pace.slow(now + VALID_FOR).is_empty());
    }
}
