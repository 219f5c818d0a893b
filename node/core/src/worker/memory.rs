//! The memory that is really in use on this node. The ledger knows only reservations, and most
//! containers reserve far less than they use.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use gossip_core::advert::SIZES_NAMED_MAX;
use gossip_core::id::ContentHash;
use gossip_core::moment::Moment;
use gossip_core::slot::{Epoch, SlotId};

use super::ledger::{AllocationId, Ledger};
use crate::cluster::Cluster;
use crate::policy::rollout::does_the_same;

/// How long a replacement may take to grow to the size of its original.
const GROWS_WITHIN: Duration = Duration::from_secs(300);

/// One measurement, in bytes, without memory that the kernel can reclaim.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemoryUse {
    /// The most that all tasks together can use.
    pub limit: u64,
    /// How much more they can use before one is evicted.
    pub available: u64,
    /// What each allocation uses, and how much of that exceeds its reservation.
    pub tasks: BTreeMap<AllocationId, (u64, u64)>,
}

#[derive(Debug, Default)]
pub(crate) struct Memory {
    /// `None` on a node that does not measure.
    measured: Option<MemoryUse>,
    /// The size of the replacements of each auction, and until when it counts.
    expected: BTreeMap<Epoch, (u64, Moment)>,
}

fn key(slot: &SlotId) -> u32 {
    let name = format!("{} {} {}", slot.job, slot.group, slot.index);
    let [a, b, c, d, ..] = *ContentHash::of(name.as_bytes()).as_bytes();
    u32::from_be_bytes([a, b, c, d])
}

/// What a slot's task on another node last used, if that exceeded its reservation. The size of
/// another version does not count: the update may have fixed a leak.
pub(crate) fn used_elsewhere(cluster: &Cluster, slot: &SlotId) -> Option<u64> {
    let sizes = cluster.state().claims(slot).filter_map(|(node, claim)| {
        let all = &cluster.advert_of(node)?.details.as_ref()?.memory_used;
        let wanted = all.first().map(|_| key(slot))?;
        let is_same = |(newest, _): &(_, _)| {
            does_the_same(cluster.state(), &slot.group, &claim.generation, newest)
        };
        cluster.state().spec_of(&slot.job).filter(is_same)?;
        all.iter().find(|(key, _)| *key == wanted).map(|(_, mib)| u64::from(*mib) << 20)
    });
    sizes.max()
}

impl Memory {
    pub(crate) fn set(&mut self, measured: MemoryUse) {
        self.measured = Some(measured);
    }

    pub(crate) fn expect(&mut self, now: Moment, epoch: Epoch, bytes: u64) {
        self.expected.insert(epoch, (bytes, now + GROWS_WITHIN));
    }

    pub(crate) fn expire(&mut self, now: Moment, ledger: &Ledger) {
        self.expected.retain(|epoch, (_, until)| {
            *until > now
                && (ledger.held(epoch).is_some() || ledger.claims_of(*epoch).next().is_some())
        });
    }

    /// The measured tasks that use more than they have reserved, with their use and their excess.
    fn oversized<'a>(
        &'a self,
        ledger: &'a Ledger,
    ) -> impl Iterator<Item = (&'a AllocationId, &'a (u64, u64))> {
        let tasks = self.measured.iter().flat_map(|measured| &measured.tasks);
        tasks.filter(|(id, (_, excess))| *excess > 0 && ledger.has_claim(id))
    }

    pub(crate) fn excess(&self, ledger: &Ledger) -> u64 {
        self.oversized(ledger).map(|(_, (_, excess))| excess).sum()
    }

    pub(crate) fn used_by(&self, ledger: &Ledger, slot: &SlotId) -> Option<u64> {
        self.oversized(ledger).find(|(id, _)| id.slot == *slot).map(|(_, (used, _))| *used)
    }

    /// What new tasks can get. A node may offer more than it has, and reservations can use that
    /// surplus. A size that was measured on another node cannot.
    pub(crate) fn headroom(&self, ledger: &Ledger, demand: Demand) -> u64 {
        let Some(MemoryUse { limit, available, tasks }) = &self.measured else { return u64::MAX };
        let ended = tasks.iter().filter(|(id, _)| !ledger.has_claim(id));
        let mut unused = available + ended.map(|(_, (used, _))| used).sum::<u64>();
        let mut unreserved = ledger.free().memory_bytes.saturating_sub(self.excess(ledger));
        if demand == Demand::Reserved && unused > 0 {
            unused = unused.saturating_add(ledger.capacity().memory_bytes.saturating_sub(*limit));
        }
        for (epoch, (size, _)) in &self.expected {
            let held = ledger.held(epoch).map(|hold| (hold.each.memory_bytes, 0, hold.count));
            let claimed = ledger.claims_of(*epoch).map(|id| {
                (ledger.claimed(id).memory_bytes, tasks.get(id).map_or(0, |(used, _)| *used), 1)
            });
            for (reserved, used, count) in claimed.chain(held) {
                let beyond = |bytes: u64| size.saturating_sub(bytes).saturating_mul(count.into());
                unused = unused.saturating_sub(beyond(used));
                unreserved = unreserved.saturating_sub(beyond(used.max(reserved)));
            }
        }
        unused.min(unreserved)
    }

    pub(crate) fn advertised(&self, ledger: &Ledger) -> Vec<(u32, u32)> {
        let mib = |bytes: u64| u32::try_from(bytes >> 20).unwrap_or(u32::MAX);
        let mut all: Vec<_> =
            self.oversized(ledger).map(|(id, (used, _))| (key(&id.slot), mib(*used))).collect();
        all.sort_by_key(|(_, mib)| Reverse(*mib));
        all.truncate(SIZES_NAMED_MAX);
        all
    }
}

/// Where the size of a new task comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Demand {
    Reserved,
    Measured,
}
