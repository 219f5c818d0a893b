//! Declines, for a while, a group that this node could not start or has just moved away.

use std::collections::BTreeMap;
use std::time::Duration;

use gossip_core::id::JobId;
use gossip_core::market::Decline;
use gossip_core::moment::Moment;
use gossip_core::slot::{Generation, GroupName, SlotId};

use super::Bidding;
use crate::cluster::Cluster;

/// How long a node does not bid for a group of which it gave something back: a tender of
/// the others takes a tenth of that. It doubles while that goes on.
pub(crate) const AWAY_FIRST: Duration = Duration::from_secs(3);

/// The longest: room that was made is used then at the latest.
const AWAY_MAX: Duration = Duration::from_secs(60);

/// For how many groups it is remembered; the oldest job goes first.
const GROUPS_MAX: usize = 1024;

pub(crate) type Of = (JobId, GroupName, Generation);

/// Groups that this node could not start lately.
#[derive(Clone, Debug, Default)]
pub(super) struct GivenBack {
    groups: BTreeMap<Of, Away>,
}

#[derive(Clone, Debug)]
struct Away {
    until: Moment,
    pause: Duration,
    reason: String,
}

impl GivenBack {
    fn note(&mut self, now: Moment, of: Of, reason: String) {
        let last = self.groups.get(&of);
        if last.is_some_and(|last| now < last.until) {
            // Of several copies that came here at once, the first says it for all.
            return;
        }
        let pause = last.map_or(AWAY_FIRST, |last| (last.pause * 2).min(AWAY_MAX));
        self.keep(of, Away { until: now + pause, pause, reason });
    }

    fn keep(&mut self, of: Of, away: Away) {
        if !self.groups.contains_key(&of) && self.groups.len() >= GROUPS_MAX {
            self.groups.pop_first();
        }
        self.groups.insert(of, away);
    }

    /// Something of that group runs here: whatever was lacking is there.
    fn forgive(&mut self, slot: &SlotId, generation: &Generation) {
        if !self.groups.is_empty() {
            self.groups.remove(&(slot.job, slot.group.clone(), *generation));
        }
    }
}

impl Bidding {
    /// Why this node takes nothing of a group for now that it could not start.
    pub(crate) fn away(
        &self,
        now: Moment,
        job: &JobId,
        group: &GroupName,
        generation: &Generation,
    ) -> Option<Decline> {
        let of = (*job, group.clone(), *generation);
        let away = self.given_back.groups.get(&of).filter(|away| now < away.until)?;
        Some(Decline::Unfit { reason: away.reason.clone() })
    }

    /// A copy was stopped here to run elsewhere: it would come straight back if this node were
    /// cheaper for having its image.
    pub(crate) fn stand_aside(&mut self, cluster: &Cluster, now: Moment, (job, group, own): Of) {
        let called =
            cluster.state().spec_of(&job).map(|(newest, _)| newest).filter(|it| *it != own);
        for generation in called.into_iter().chain([own]) {
            let reason = "a replica was just moved off this node".to_owned();
            let away = Away { until: now + AWAY_FIRST, pause: AWAY_FIRST, reason };
            self.given_back.keep((job, group.clone(), generation), away);
        }
    }

    pub(crate) fn clear_backoff(&mut self, slot: &SlotId, generation: &Generation) {
        self.given_back.forgive(slot, generation);
    }

    /// Starts or doubles the group's backoff.
    pub(crate) fn back_off(&mut self, now: Moment, of: Of, reason: String) {
        self.given_back.note(now, of, reason);
    }
}
