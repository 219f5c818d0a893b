//! Measures the skew between this node's clock and its peers' clocks.

use std::time::Duration;

use gossip_core::id::NodeId;
use gossip_core::moment::WallTime;

use super::Cluster;
use crate::effect::Now;

/// Clocks that are this far apart are not set by the same time.
const CLOCK_ODD_MS: i64 = 60_000;

/// Those who are connected tell theirs more often. The others of a large cluster have no say: what
/// they told may be from before this node's clock was set.
const CLOCK_SEEN_FOR: Duration = Duration::from_secs(45);

impl Cluster {
    /// Another node says what its clock shows.
    pub(super) fn compare_clocks(&mut self, now: Now, node: NodeId, theirs: WallTime) {
        if theirs != WallTime::default() {
            let ahead = i128::from(theirs.0) - i128::from(now.wall.0);
            self.clocks.insert(node, (i64::try_from(ahead).unwrap_or(i64::MAX), now.moment));
        }
    }

    /// The only other member and how far its clock is ahead, if that is odd. Two nodes cannot
    /// tell which clock is wrong.
    pub(crate) fn clock_disagreement(&self) -> Option<(NodeId, i64)> {
        let mut others = self.others();
        let other = others.next().filter(|node| others.next().is_none() && !self.is_lost(node))?;
        let (ahead, _) = self.clocks.get(&other)?;
        (ahead.saturating_abs() > CLOCK_ODD_MS).then_some((other, *ahead))
    }

    /// How far most members' clocks are ahead of this one, in milliseconds, where that is odd.
    pub(crate) fn clock_is_off(&self) -> Option<i64> {
        self.clocks.iter().find(|(_, (ahead, _))| ahead.saturating_abs() > CLOCK_ODD_MS)?;
        let alive = self.alive();
        let clocks = self.clocks.iter().filter(|(node, _)| alive.contains(node));
        let mut clocks: Vec<_> = clocks.map(|(_, clock)| *clock).collect();
        let last = clocks.iter().map(|(_, at)| *at).max()?;
        clocks.retain(|(_, at)| last.since(*at) <= CLOCK_SEEN_FOR);
        let ahead = clocks.iter().map(|(ahead, _)| *ahead);
        let mut odd: Vec<_> = ahead.filter(|it| it.saturating_abs() > CLOCK_ODD_MS).collect();
        odd.sort_unstable();
        (odd.len() * 2 > clocks.len() + 1).then(|| odd[odd.len() / 2])
    }
}
