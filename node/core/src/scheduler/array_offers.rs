//! What a call for an array left open stays to be drawn by those who were full. Their
//! side is `array_pull`.
//!
//! While they draw, and nobody else shows room, no call is made: a slow member holds nobody up.
//!
//! Must never give a slot that the call did not name, nor any once another driver was heard: only
//! of those have all said that they do not have them.

use std::time::Duration;

use gossip_core::id::{JobId, NodeId};
use gossip_core::intent::JobIntent;
use gossip_core::market::{CALL_SLOTS_MAX, Call, Draw, DrawId, Message};
use gossip_core::moment::Moment;
use gossip_core::slot::SlotId;
use gossip_core::spec::{COUNT_MAX, GroupSpec, JobSpec, OnLoss};

use super::Scheduler;
use super::driver::Offer;
use super::tender::{Closed, Tender};
use crate::cluster::Cluster;
use crate::cluster::liveness::LOST_AFTER;
use crate::effect::{Effect, Now};
use crate::event::What;
use crate::outbox::Outbox;
use crate::policy::feasibility;
use crate::view::View;

/// So many slots of an array are called for though there seems to be no room: nodes may have more
/// by then than is known here.
const CALLED_MIN: usize = 16;

/// Where the last offer was drawn from, the next call is for so many times what fits at once.
const WAVES: usize = 16;

/// The most slots of one draw.
const DRAWN_MAX: usize = 256;

/// For so long after a draw that node is left to ask by itself.
const DRAWS_FOR: Duration = Duration::from_secs(1);

/// How often it is looked meanwhile whether another one has room; and the head start of a job
/// for which a node left off.
pub(super) const LOOK_EVERY: Duration = Duration::from_millis(50);

impl Scheduler {
    /// How many tasks of an array are worth a call: as many as could run at once if nothing else
    /// did, and more to be drawn.
    pub(super) fn at_once(&self, cluster: &Cluster, job: &JobId) -> Option<usize> {
        let (_, spec) = cluster.state().spec_of(job).filter(|(_, it)| it.is_array() && !it.gang)?;
        let group = spec.groups.first()?;
        if group.count as usize <= CALLED_MIN {
            return Some(CALLED_MIN);
        }
        let ask = group.ask();
        let each = cluster.state().nodes().map(|(_, card)| card.capacity.holds(&ask));
        let all = usize::try_from(each.fold(0, u64::saturating_add)).unwrap_or(usize::MAX);
        let offer = self.drives.get(job).and_then(|it| it.offer.as_ref());
        let is_drawn = offer.is_some_and(|it| it.drawn_last().is_some());
        let ahead = if is_drawn { all.saturating_mul(WAVES).min(CALL_SLOTS_MAX) } else { 0 };
        Some(all.max(ahead).clamp(CALLED_MIN, call_width(cluster, spec)))
    }

    /// A tender is over: those who were full may draw what it left.
    pub(super) fn offer(
        &mut self,
        cluster: &Cluster,
        tender: &Tender,
        closed: &Closed,
        out: &mut Outbox,
    ) {
        let open: Vec<u32> =
            closed.open.iter().copied().filter(|it| !closed.homebound.contains(it)).collect();
        let first = open.iter().take(DRAWN_MAX).copied().collect();
        let call = Call { spec: Vec::new(), ..tender.call(first) };
        // For the last few, more would hold room in vain than get any.
        if open.len() <= closed.full.len() || !self.may_offer(cluster, &call) {
            return;
        }
        for node in &closed.full {
            out.send(*node, Message::Draw(Draw::Offer(call.clone())));
        }
        if let Some(drive) = self.drives.get_mut(&call.job) {
            drive.offer = Some(Offer::new(call, &open));
        }
    }

    /// This node was out of touch: an heir may have placed what it offers, or is about to.
    pub(crate) fn withdraw_offers(&mut self) {
        for drive in self.drives.values_mut() {
            drive.is_sure &= drive.offer.is_none() && drive.tender.is_none();
        }
    }

    fn may_offer(&self, cluster: &Cluster, call: &Call) -> bool {
        let (job, drive) = (&call.job, self.drives.get(&call.job));
        let is_it = |(wanted, spec)| wanted == call.generation && is_plain_array(cluster, spec);
        drive.is_some_and(|it| it.is_sure && !it.seek.is_under_way())
            && cluster.state().job(job).is_some_and(JobIntent::is_live)
            && cluster.state().spec_of(job).is_some_and(is_it)
            && self.lines.is_alone(job)
            && !cluster.is_outcast()
    }

    fn standing_offer(&self, cluster: &Cluster, job: &JobId) -> Option<&Offer> {
        let offer = self.drives.get(job)?.offer.as_ref();
        offer.filter(|it| !it.left.is_empty() && self.may_offer(cluster, &it.call))
    }

    /// Whether a call would find no room but what is drawn for anyway, or was just left to another job.
    pub(super) fn is_left_to_draws(&self, view: View<'_>, now: Moment, job: &JobId) -> bool {
        let is_lately = |at: Option<Moment>| at.is_some_and(|at| now < at + DRAWS_FOR);
        let Some(offer) = self.standing_offer(view.cluster, job) else { return false };
        if offer.left_off.is_some_and(|at| now < at + LOOK_EVERY) {
            return true;
        }
        let Some(group) = view.cluster.state().spec_of(job).and_then(|(_, it)| it.groups.first())
        else {
            return false;
        };
        let slot = SlotId { job: *job, group: group.name.clone(), index: 0 };
        let is_idle = |it: &NodeId| {
            !is_lately(offer.drawn_by(it)) && feasibility::would_take(view, it, &slot, group)
        };
        is_lately(offer.drawn_last()) && !view.cluster.alive().iter().any(is_idle)
    }

    /// A node holds room for so many.
    pub(crate) fn hand_out(
        &mut self,
        cluster: &Cluster,
        now: Now,
        node: NodeId,
        (of, count): (DrawId, u32),
        out: &mut Outbox,
    ) {
        let (job, mut indices) = (of.job, Vec::new());
        if self.standing_offer(cluster, &job).is_some_and(|it| it.call.epoch == of.epoch)
            && let Some(drive) = self.drives.get_mut(&job)
            && let Some(offer) = &mut drive.offer
        {
            if !offer.is_news(node, of.number, (count > 0).then_some(now.moment)) {
                return;
            }
            if count == 0 {
                offer.left_off.get_or_insert(now.moment);
            }
            while indices.len() < DRAWN_MAX.min(count as usize)
                && let Some(index) = offer.left.pop_front()
            {
                let slot = SlotId { job, group: offer.call.group.clone(), index };
                // One that was ever placed has a story, and waits for a call.
                if cluster.state().epochs(&slot).next().is_none() {
                    drive.pending.insert(slot, (now.moment + LOST_AFTER, of.epoch));
                    indices.push(index);
                }
            }
            if offer.left.is_empty() || indices.is_empty() {
                out.look_again(job, now.moment);
            }
        }
        if indices.is_empty() {
            self.lines.poke(now.moment);
        } else {
            out.push(Effect::Tell(What::Awarded { job, node, indices: indices.clone() }));
        }
        if count > 0 {
            out.send(node, Message::Draw(Draw::Given { of, indices }));
        }
    }
}

/// Whether any task of it may go to any node with room, whatever the others have.
fn is_plain_array(cluster: &Cluster, spec: &JobSpec) -> bool {
    let is_free = |it: &GroupSpec| it.spread.is_empty() && it.joins().is_none();
    spec.is_array()
        && spec.on_loss == OnLoss::Replace
        && !spec.gang
        && spec.max_concurrent.is_none()
        && spec.groups.iter().all(is_free)
        && cluster.state().quota(&spec.namespace).is_none()
}

/// The most slots that one call for a job may name.
pub(super) fn call_width(cluster: &Cluster, spec: &JobSpec) -> usize {
    let is_wide = spec.groups.iter().any(|it| it.count as usize > CALL_SLOTS_MAX)
        && is_plain_array(cluster, spec);
    if is_wide { COUNT_MAX as usize } else { CALL_SLOTS_MAX }
}
