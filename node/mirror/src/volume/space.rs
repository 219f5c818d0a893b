//! How much space a sparse copy needs, and how much its disk and those of the other copies can give.

use std::io;
use std::ops::RangeInclusive;

use gossip_core::id::NodeId;
use mirror_core::Millis;

use super::Volume;
use crate::storage::disk::File;

/// The agent reports four times a second, so a file system may be this many reports ahead of what is known.
const REPORTS_AHEAD: u64 = 2;
const GROWING_FOR: Millis = 1_000;
/// The cushion covers less than this, and tasks do not write more in that time.
const UNREPORTED_BYTES: RangeInclusive<u64> = 16 << 20..=1 << 30;

/// In bytes.
#[derive(Default)]
pub(super) struct Space {
    /// What the file system has allocated, written or not.
    needed: u64,
    /// When that was reported, and what it has added.
    growth: (Millis, u64),
    /// What the image took beyond that when it was reported, such as deleted data.
    excess: Option<u64>,
    /// The most that this disk can give it.
    limit: Option<u64>,
    /// For asking without the copy's lock.
    pub(super) image: Option<File>,
}

impl Space {
    pub(super) fn set_needed(&mut self, now: Millis, needed: u64) {
        self.growth = (now, needed.saturating_sub(self.needed));
        (self.needed, self.excess) = (needed, None);
    }
}

/// A sparse copy's share of its disk.
#[derive(Clone, Copy)]
pub(crate) struct Claim {
    /// With what was written since the last report. The agent may be down.
    pub(crate) needed: u64,
    /// The part that its image has not taken yet.
    pub(crate) owed: u64,
    /// What a fast writer may have allocated since.
    unreported: u64,
}

/// The limit of each claim, if the disk has `rest` for all of them.
///
/// Each may take it all, except what the others are probably taking at this moment.
pub(crate) fn limits(claims: &[Claim], rest: i64) -> impl Iterator<Item = u64> {
    let fast = claims.iter().map(|claim| claim.unreported).filter(|bytes| *bytes > 0);
    let (count, sum) = fast.fold((0, 0), |(count, sum), bytes| (count + 1, sum + bytes));
    claims.iter().map(move |own| {
        let (others, taken) = (count - i64::from(own.unreported > 0), sum - own.unreported);
        let share = (rest - taken.cast_signed()).max(rest / (others + 1));
        own.needed.saturating_add_signed(share.min(rest))
    })
}

impl Volume {
    /// `None` unless the copy is sparse.
    pub(crate) fn needed(&self) -> Option<u64> {
        let state = self.state().ok()?;
        state.summary.filter(|summary| summary.is_sparse).map(|_| state.space.needed)
    }

    pub(crate) async fn claim(&self) -> Option<Claim> {
        let image = self.needed().and(self.state().ok()?.space.image.clone())?;
        let allocated = image.metadata().await.ok()?.allocated;
        let (now, space) = (self.host().now(), &mut self.state().ok()?.space);
        let beyond = allocated.saturating_sub(space.needed);
        let excess = *space.excess.insert(space.excess.map_or(beyond, |old| old.min(beyond)));
        let unreported = Some(
            space.growth.1.saturating_mul(REPORTS_AHEAD).min(*UNREPORTED_BYTES.end()),
        )
        .filter(|bytes| UNREPORTED_BYTES.contains(bytes) && now < space.growth.0 + GROWING_FOR);
        Some(Claim {
            needed: space.needed + beyond - excess,
            owed: space.needed.saturating_sub(allocated),
            unreported: unreported.unwrap_or(0),
        })
    }

    pub(crate) fn set_own_limit(&self, limit: u64) {
        self.state().iter_mut().for_each(|state| state.space.limit = Some(limit));
    }

    pub(crate) fn own_limit(&self) -> Option<u64> {
        self.needed().and(self.state().ok()?.space.limit)
    }

    /// The least limit of this copy and the connected replicas, and whose that is.
    pub(crate) fn limit(&self) -> Option<(u64, NodeId)> {
        let (own, state) = (self.own_limit()?, self.state().ok()?);
        let others = state.links.iter().filter_map(|(node, link)| Some((link.limit()?, *node)));
        others.chain([(own, self.peers.me)]).min()
    }

    /// Refuses a resync that would not fit. The volume must not shrink to a copy that it does not need.
    pub(super) async fn check_fit(&self, needed: u64) -> io::Result<()> {
        let (image, is_in_sync) = {
            let state = self.state()?;
            (state.space.image.clone(), state.machine().is_in_sync())
        };
        let present = match image {
            Some(image) => image.metadata().await?.allocated,
            None => 0,
        };
        if is_in_sync || self.own_limit().is_some_and(|limit| limit >= needed) {
            return Ok(());
        }
        self.directory.check_space(needed.saturating_sub(present)).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fast_writers_share_the_end_of_a_disk() {
        let offers = |unreported: [u64; 3], rest| {
            let claims = unreported.map(|unreported| Claim { needed: 1000, owed: 0, unreported });
            Vec::from_iter(limits(&claims, rest))
        };
        assert_eq!(offers([0, 0, 0], 9000), [10_000; 3]);
        assert_eq!(offers([500, 0, 0], 9000), [10_000, 9500, 9500]);
        assert_eq!(offers([500, 500, 0], 600), [1300, 1300, 1200]);
        assert_eq!(offers([500, 500, 0], -600), [400; 3]);
    }
}
