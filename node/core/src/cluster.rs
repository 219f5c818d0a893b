//! What this node knows about the cluster, itself included.
//!
//! *Invariant:* `Cluster` reads no other owner.

mod adverts;
mod backup;
mod card;
mod clocks;
pub(crate) mod contact;
mod fitness;
pub mod flaps;
mod former_claims;
pub mod isolation;
pub mod liveness;
mod notes;
mod peers;
pub mod verdicts;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use gossip_core::advert::Advert;
use gossip_core::by_node::ByNode;
use gossip_core::condition::NodeCondition;
use gossip_core::fact::{Claim, NodeCard, Update};
use gossip_core::id::NodeId;
use gossip_core::log::LogId;
use gossip_core::moment::Moment;
use gossip_core::removal::Removal;
use gossip_core::resources::Resources;
use gossip_core::room::Room;
use gossip_core::state::{State, Touched};
use gossip_core::twin::Twin;
use gossip_core::volume::Copies;

use self::backup::Restored;
use self::contact::Contact;
use self::fitness::Fitness;
use self::former_claims::FormerClaims;
use self::liveness::{Liveness, Verdict};
use self::verdicts::Verdicts;
use crate::core::{ADVERT_MIN_GAP, Identity};
use crate::effect::Now;

/// Replicated state, peer liveness and this node's own status.
#[derive(Debug)]
pub(crate) struct Cluster {
    me: NodeId,
    card: NodeCard,
    state: State,
    liveness: Liveness,
    fitness: Fitness,
    former_claims: FormerClaims,
    contact: Contact,
    verdicts: Verdicts,
    adverts: ByNode<Arc<Advert>>,
    /// How far each peer's clock is ahead, in milliseconds, and when that was measured.
    clocks: ByNode<(i64, Moment)>,
    /// The time, free resources and task count of the last advert.
    published: Option<(Moment, Resources, u32)>,
    heard_since: Option<Moment>,
    started: Moment,
    room: Room,
    twin: Option<Twin>,
    draining: bool,
    is_rescued: bool,
    restored: Option<Restored>,
    /// The volumes on the latest known card of this node's earlier starts.
    former_volumes: Option<(LogId, Copies)>,
}

impl Cluster {
    pub(crate) fn new(now: Now, identity: &Identity, state: State) -> Self {
        let mut cluster = Self {
            me: identity.node,
            card: identity.card.clone(),
            liveness: Liveness::new(identity.node, state.by_node(), state.cluster_settings()),
            fitness: Fitness::default(),
            former_claims: FormerClaims::default(),
            contact: Contact::default(),
            verdicts: Verdicts::default(),
            adverts: state.by_node(),
            clocks: state.by_node(),
            published: None,
            heard_since: None,
            started: now.moment,
            room: Room::default(),
            twin: None,
            draining: false,
            is_rescued: identity.is_rescued,
            restored: identity.is_restored.then(Default::default),
            former_volumes: state
                .log_of(&identity.node)
                .zip(state.node(&identity.node).map(|card| card.volumes.clone())),
            state,
        };
        cluster.card.restoring = identity.is_restored && cluster.others().next().is_some();
        cluster.contact = Contact::new(cluster.has_met_nobody(), cluster.others().collect());
        for node in cluster.others().collect::<Vec<_>>() {
            cluster.liveness.watch(node, now.moment);
        }
        cluster
    }

    pub(crate) fn me(&self) -> NodeId {
        self.me
    }

    pub(crate) fn card(&self) -> &NodeCard {
        &self.card
    }

    pub(crate) fn state(&self) -> &State {
        &self.state
    }

    pub(crate) fn liveness(&self) -> &Liveness {
        &self.liveness
    }

    pub(crate) fn contact(&self) -> &Contact {
        &self.contact
    }

    pub(crate) fn verdicts(&self) -> &Verdicts {
        &self.verdicts
    }

    pub(crate) fn adverts(&self) -> &ByNode<Arc<Advert>> {
        &self.adverts
    }

    pub(crate) fn clocks(&self) -> &ByNode<(i64, Moment)> {
        &self.clocks
    }

    pub(crate) fn published(&self) -> Option<(Moment, Resources, u32)> {
        self.published
    }

    pub(crate) fn heard_since(&self) -> Option<Moment> {
        self.heard_since
    }

    pub(crate) fn started(&self) -> Moment {
        self.started
    }

    pub(crate) fn room(&self) -> Room {
        self.room
    }

    pub(crate) fn twin(&self) -> Option<Twin> {
        self.twin
    }

    pub(crate) fn draining(&self) -> bool {
        self.draining
    }

    pub(crate) fn is_rescued(&self) -> bool {
        self.is_rescued
    }

    pub(crate) fn restored(&self) -> Option<&Restored> {
        self.restored.as_ref()
    }

    /// Whether this node was admitted and has yet to hear who else there is: it would take itself
    /// for the whole cluster, and a job that runs there for a new one.
    pub(crate) fn has_met_nobody(&self) -> bool {
        let grantor = self.card.chain.links().last().map(|it| it.grantor);
        self.others().next().is_none()
            && grantor.is_some_and(|it| it != self.me && !self.state.is_out(&it))
    }

    /// The removal that ended this node's own membership.
    pub(crate) fn own_removal(&self) -> Option<&Removal> {
        self.state.standing_of(&self.me).against()
    }

    /// Whether this node may run and tender work at all.
    pub(crate) fn is_outcast(&self) -> bool {
        self.state.is_out(&self.me)
    }

    /// Whether members turn this node away because they hear another agent with its key.
    pub(crate) fn is_turned_away(&self) -> bool {
        matches!(self.twin, Some(Twin::Inside(_)))
    }

    /// Whether a node is thought to be gone.
    pub(crate) fn is_lost(&self, node: &NodeId) -> bool {
        *node != self.me && (self.liveness.is_lost(node) || self.state.is_out(node))
    }

    /// Whether a node is lost, and this node may take over its work and its roles.
    pub(crate) fn is_given_up(&self, node: &NodeId) -> bool {
        self.is_lost(node) && !self.liveness.awaits(node)
    }

    /// Whether a task no longer counts.
    pub(crate) fn is_claim_lost(&self, node: &NodeId, claim: &Claim) -> bool {
        self.is_lost(node) || self.is_superseded(node, claim)
    }

    /// Whether a task's volume or its work has moved on, although its node cannot record that.
    pub(crate) fn is_superseded(&self, node: &NodeId, claim: &Claim) -> bool {
        let serves = |(other, claim): (&NodeId, &Claim)| {
            claim.is_ready() && !self.is_lost(other) && !self.has_failed_disk(other)
        };
        crate::policy::volumes::mirrors::is_fenced(self, node, claim)
            || (self.has_failed_disk(node) && self.state.claims(&claim.slot).any(serves))
    }

    /// How long a node has been silent.
    pub(crate) fn silence(&self, node: &NodeId, now: Moment) -> Option<Duration> {
        if *node == self.me { Some(Duration::ZERO) } else { self.liveness.silence(node, now) }
    }

    /// Why no call at all is answered with bids, where that is so.
    pub(crate) fn declines_all(&self) -> Option<&'static str> {
        let told = "cordoned; run `starling node uncordon` to schedule on it again";
        self.hindrance().or(self.card.cordoned.then_some(told))
    }

    /// Why this node could not take work if it wanted to.
    pub(crate) fn hindrance(&self) -> Option<&'static str> {
        if self.draining {
            Some("the node is shutting down")
        } else if self.is_outcast() {
            Some("the node was removed from its cluster")
        } else if self.twin.is_some() {
            Some("another agent is using this node's key")
        } else if self.is_rescued {
            Some("the journal was damaged and is being recovered from peers")
        } else {
            self.conditions(&self.me).find_map(NodeCondition::refusal)
        }
    }

    /// Whether a node is known to take no work.
    pub(crate) fn declines(&self, node: &NodeId) -> bool {
        if *node == self.me {
            return self.declines_all().is_some();
        }
        self.adverts.get(node).is_some_and(|advert| !advert.bidding)
    }

    pub(crate) fn others(&self) -> impl Iterator<Item = NodeId> + use<'_> {
        self.state.nodes().map(|(node, _)| *node).filter(|node| *node != self.me)
    }

    pub(crate) fn members(&self) -> BTreeSet<NodeId> {
        self.others().chain([self.me]).collect()
    }

    /// Whether this node and the peers that pass the test are more than half of the members.
    pub(crate) fn is_majority(&self, test: impl Fn(&NodeId) -> bool) -> bool {
        2 * (self.others().filter(test).count() + 1) > self.others().count() + 1
    }

    /// Those who may answer: neither lost, nor known to be unable to.
    pub(crate) fn alive(&self) -> BTreeSet<NodeId> {
        let is_gone = |node: &NodeId| self.is_lost(node) || self.verdicts.cannot_answer(node);
        let mut alive: BTreeSet<_> = self.others().filter(|node| !is_gone(node)).collect();
        alive.insert(self.me);
        alive
    }

    /// A node's name, or its id's first digits.
    pub(crate) fn node_name(&self, node: &NodeId) -> String {
        self.state.node(node).map_or_else(|| node.short(), |card| card.name.clone())
    }

    pub(crate) fn set_room(&mut self, room: Room) {
        self.room = room;
    }

    pub(crate) fn note_link_down(&mut self, now: Moment) {
        self.liveness.note_link_down(now);
    }

    /// Advances failure detection. Also returns whether this node itself was paused.
    pub(crate) fn step_liveness(&mut self, now: Now) -> (Vec<Verdict>, bool) {
        let (mut verdicts, listened_since) = (Vec::new(), self.liveness.listens_since());
        self.liveness.step(now.moment, &mut verdicts);
        self.former_claims.prune(&self.state, now.moment);
        (verdicts, self.liveness.listens_since() != listened_since)
    }

    /// Records a sign of life. Returns a verdict if the peer was considered lost.
    pub(crate) fn record_contact(&mut self, now: Now, node: NodeId) -> Option<Verdict> {
        if node == self.me || self.state.is_out(&node) {
            return None;
        }
        self.heard_since.get_or_insert(now.moment);
        self.contact.hear(node, now.moment, &self.state);
        self.restored.iter_mut().for_each(|it| it.hear(node, now.moment));
        self.liveness.hear(node, now.moment)
    }

    /// Merges a record into the replicated state.
    pub(crate) fn apply(&mut self, log: LogId, update: Update) -> Touched {
        if self.state.log_of(&log.node).is_some_and(|before| before < log) {
            self.liveness.note_restart(log.node);
        }
        let touched = self.state.apply(log, update);
        if matches!(touched, Touched::Object { is_setting: true, .. }) {
            self.liveness.configure(self.state.cluster_settings());
        }
        touched
    }

    pub(crate) fn set_twin(&mut self, twin: Option<Twin>) {
        self.twin = twin;
    }

    pub(crate) fn begin_shutdown(&mut self) {
        self.draining = true;
    }

    /// When a changed advert or a liveness verdict is next due.
    pub(crate) fn deadline(&self, free: Resources, running: u32) -> Option<Moment> {
        let changed = self
            .published
            .filter(|(_, last_free, last_running)| *last_free != free || *last_running != running);
        changed
            .map(|(at, ..)| at + ADVERT_MIN_GAP)
            .into_iter()
            .chain(self.liveness.deadline())
            .min()
    }
}

#[cfg(test)]
impl Cluster {
    pub(crate) fn card_mut(&mut self) -> &mut NodeCard {
        &mut self.card
    }

    pub(crate) fn begin_restore(&mut self) {
        self.restored = Some(Restored::default());
    }
}
