//! Who was heard when: this node's opinion of who is alive.
//!
//! Any word counts, whoever carried it. An opinion stops nothing by itself: it
//! only lets work be tendered anew. A node that was itself away (paused,
//! starved) knows nothing about the others' silence in that time, so its own
//! lateness is taken off before it judges anybody.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use gossip_core::by_node::ByNode;
use gossip_core::id::NodeId;
use gossip_core::moment::Moment;
use gossip_core::settings::ClusterSettings;

use super::flaps::Flaps;
use super::isolation::Isolation;
use crate::scheduler::election::SILENT_AFTER;

/// The default and the least silence after which a node is lost.
pub const LOST_AFTER: Duration = Duration::from_secs(5);

/// How long the first word of a member may take that was learned of from its card. Where many join
/// at once each says nothing for half of [`LOST_AFTER`], and then all look for their neighbours.
const FIRST_WORD: Duration = Duration::from_secs(15);

/// Later than this since the last step, and this node was itself away.
pub const AWAY_AFTER: Duration = Duration::from_millis(1500);

/// The longest absence that a node may announce (DESIGN section 5).
pub const AWAY_MAX: Duration = Duration::from_secs(60);

/// How long after a farewell words may still come that were said before it.
const FAREWELL: Duration = Duration::from_secs(1);

/// When each other node was last heard.
#[derive(Clone, Debug)]
pub struct Liveness {
    me: NodeId,
    settings: ClusterSettings,
    flaps: Flaps,
    isolation: Isolation,
    /// When this host was last seen without a carrier.
    link_down_at: Option<Moment>,
    /// The peers whose agents have started since they were last heard.
    restarted: BTreeSet<NodeId>,
    heard: ByNode<Moment>,
    /// Since when, and until when.
    excused: BTreeMap<NodeId, (Moment, Moment)>,
    /// Those of whom only the card has come.
    unheard: BTreeSet<NodeId>,
    lost: BTreeMap<NodeId, Moment>,
    /// When each peer last returned from being lost.
    returned: BTreeMap<NodeId, Moment>,
    stepped: Option<Moment>,
    /// When this node was back last from being away itself.
    back: Moment,
}

/// A change of opinion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Silent for too long.
    Lost(NodeId),
    /// Heard again.
    Back(NodeId),
    /// This node was isolated, and has waited long enough for it.
    GivenUp(NodeId),
}

impl Liveness {
    /// Goes on from when these were heard.
    pub fn new(me: NodeId, heard: ByNode<Moment>, settings: ClusterSettings) -> Self {
        Self {
            me,
            settings,
            flaps: Flaps::default(),
            isolation: Isolation::default(),
            link_down_at: None,
            restarted: BTreeSet::new(),
            heard,
            excused: BTreeMap::new(),
            unheard: BTreeSet::new(),
            lost: BTreeMap::new(),
            returned: BTreeMap::new(),
            stepped: None,
            back: Moment::default(),
        }
    }

    pub(super) fn configure(&mut self, settings: ClusterSettings) {
        self.settings = settings;
    }

    pub(super) fn note_link_down(&mut self, now: Moment) {
        self.link_down_at = Some(now);
    }

    /// A node whose agent has restarted was really gone, and its link is not to blame.
    pub(super) fn note_restart(&mut self, node: NodeId) {
        self.flaps.forget(&node);
        self.restarted.insert(node);
    }

    /// Starts to watch a node, as if it had just been heard.
    pub fn watch(&mut self, node: NodeId, now: Moment) {
        if !self.heard.contains(&node) {
            self.heard.insert(node, now);
            self.restarted.insert(node);
        }
    }

    /// The same for one that is news: its card travels faster than any word of it.
    pub fn welcome(&mut self, node: NodeId, now: Moment) {
        if !self.heard.contains(&node) {
            self.unheard.insert(node);
            self.watch(node, now);
        }
    }

    /// Stops to watch a node.
    pub fn forget(&mut self, node: &NodeId) {
        self.unheard.remove(node);
        self.heard.remove(node);
        self.excused.remove(node);
        self.lost.remove(node);
        self.returned.remove(node);
        self.restarted.remove(node);
        self.flaps.forget(node);
        self.isolation.release(node);
    }

    /// `node` said that it will be silent for a while; answers whether that is news.
    pub fn excuse(&mut self, node: NodeId, now: Moment, how_long: Duration) -> bool {
        self.excused.insert(node, (now, now + how_long.min(AWAY_MAX))).is_none()
    }

    /// Who is not lost yet, but silent for longer than `long`.
    pub fn away(&self, long: Duration, now: Moment) -> impl Iterator<Item = NodeId> {
        let silent = self.heard.iter().filter(move |(_, heard)| now.since(**heard) > long);
        silent
            .map(|(node, _)| *node)
            .filter(|node| !self.is_lost(node) && !self.unheard.contains(node))
    }

    /// A word from `node` arrived.
    pub fn hear(&mut self, node: NodeId, now: Moment) -> Option<Verdict> {
        let outage = self.silence(&node, now).unwrap_or_default();
        if outage > SILENT_AFTER {
            self.check_isolation(now);
        }
        let (was_isolated, is_blameless) =
            (self.isolation.end(now, outage), self.isolation.release(&node));
        let is_explained = self.restarted.remove(&node) || self.excused.contains_key(&node);
        if outage > self.settings.lost_after() && self.settings.flap_delay_s > 0 && !is_explained {
            if !is_blameless {
                self.flaps.record(node, now, outage);
            } else if was_isolated {
                self.flaps.record(self.me, now, outage);
            }
        }
        self.heard.insert(node, now);
        self.unheard.remove(&node);
        // What was said before it left may arrive after the farewell.
        let is_back = |(since, _): &mut (Moment, Moment)| now.since(*since) > FAREWELL;
        if self.excused.get_mut(&node).is_some_and(is_back) {
            self.excused.remove(&node);
        }
        self.lost.remove(&node)?;
        self.returned.insert(node, now);
        Some(Verdict::Back(node))
    }

    /// Judges everybody; to be called at every step.
    pub fn step(&mut self, now: Moment, out: &mut Vec<Verdict>) {
        let away = self.stepped.map(|before| now.since(before)).filter(|gap| *gap > AWAY_AFTER);
        if self.stepped.replace(now) == Some(now) {
            return;
        }
        if let Some(gap) = away {
            self.back = now;
            for (_, heard) in self.heard.iter_mut() {
                *heard = (*heard + gap).min(now);
            }
        }
        let silent = self.heard.iter().filter(|(_, heard)| **heard + LOST_AFTER < now);
        let due = silent
            .filter(|(node, heard)| !self.is_lost(node) && now >= self.lost_at(node, **heard));
        let due: Vec<_> = due.map(|(node, _)| *node).collect();
        if !due.is_empty() {
            self.check_isolation(now);
        }
        self.lost.extend(due.iter().map(|node| (*node, now)));
        out.extend(due.into_iter().map(Verdict::Lost));
        out.extend(self.isolation.expire(now).map(Verdict::GivenUp));
    }

    /// Called when a peer is about to be declared lost, and when a silent one returns: the first may
    /// be back just before the others would be lost.
    fn check_isolation(&mut self, now: Moment) {
        let expected = self
            .heard
            .iter()
            .filter(|(node, _)| !self.is_lost(node) && !self.excused.contains_key(node));
        let (peers, heard): (Vec<NodeId>, Vec<Moment>) =
            expected.map(|(node, at)| (*node, *at)).unzip();
        let Some(last) = heard.into_iter().max().filter(|last| now.since(*last) > SILENT_AFTER)
        else {
            return;
        };
        if peers.len() > 1 || self.link_down_at > Some(last) {
            self.isolation.begin(&peers, now + self.settings.isolation_delay());
        }
    }

    /// Whether this node suspects its own link, and so leaves that peer's work alone.
    pub fn awaits(&self, node: &NodeId) -> bool {
        self.isolation.awaits(node)
    }

    /// Whether it suspects its own link, and still waits for some peer.
    pub fn is_isolated(&self) -> bool {
        self.isolation.deadline().is_some()
    }

    /// Whether a node would be lost by now, if neither a setting nor its flaps had extended the wait.
    pub fn is_overdue(&self, node: &NodeId, now: Moment) -> bool {
        self.silence(node, now) > Some(LOST_AFTER)
            && !self.unheard.contains(node)
            && !self.excused.contains_key(node)
    }

    /// How many recent outages a node's link had. It may be this node.
    pub fn flaps(&self, node: &NodeId, now: Moment) -> usize {
        self.flaps.recent(node, now).count()
    }

    /// Since when this node has been listening without a pause.
    pub fn listens_since(&self) -> Moment {
        self.back
    }

    /// Whether `node` is thought to be gone.
    pub fn is_lost(&self, node: &NodeId) -> bool {
        self.lost.contains_key(node)
    }

    /// How long nothing was heard of `node`; `None` if never.
    pub fn silence(&self, node: &NodeId, now: Moment) -> Option<Duration> {
        self.heard.get(node).map(|heard| now.since(*heard))
    }

    /// Whether a node was still heard well after another fell silent. When a partition heals, peers
    /// return one by one, so the first counts only once the others have had time to follow.
    pub fn outlasted(&self, node: &NodeId, other: &NodeId) -> bool {
        let is_steady = |at: Moment| self.returned.get(node).is_none_or(|t| at > *t + LOST_AFTER);
        *node == self.me
            || self
                .heard
                .get(node)
                .zip(self.heard.get(other))
                .is_some_and(|(late, early)| *late > *early + SILENT_AFTER && is_steady(*late))
    }

    /// When somebody would be judged lost next.
    pub fn deadline(&self) -> Option<Moment> {
        let watched = self.heard.iter().filter(|(node, _)| !self.lost.contains_key(node));
        watched
            .map(|(node, heard)| self.lost_at(node, *heard))
            .chain(self.isolation.deadline())
            .min()
    }

    fn lost_at(&self, node: &NodeId, heard: Moment) -> Moment {
        let outage = self.flaps.recent(node, heard).max().unwrap_or_default();
        let patience = if self.unheard.contains(node) {
            FIRST_WORD
        } else {
            (outage * 2).min(self.settings.flap_delay())
        };
        let patience = patience.max(self.settings.lost_after());
        let silent = heard + patience + Duration::from_millis(1);
        self.excused.get(node).map_or(silent, |(_, until)| silent.max(*until))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn step(liveness: &mut Liveness, at: u64) -> Vec<Verdict> {
        let mut out = Vec::new();
        liveness.step(Moment(at), &mut out);
        out
    }

    #[test]
    fn of_two_nodes_that_fall_silent_together_neither_outlasts_the_other() {
        let [me, first, second] = [0, 1, 2].map(|number| NodeId::new([number; 32]));
        let mut liveness = Liveness::new(me, ByNode::default(), ClusterSettings::default());
        liveness.hear(first, Moment(0));
        liveness.hear(second, Moment(900));
        assert!(liveness.outlasted(&me, &first) && !liveness.outlasted(&second, &first));
        liveness.hear(second, Moment(2500));
        assert!(liveness.outlasted(&second, &first));
    }

    #[test]
    fn the_first_peer_back_from_a_partition_does_not_outlast_the_second_at_once() {
        let [me, first, second] = [0, 1, 2].map(|number| NodeId::new([number; 32]));
        let mut liveness = Liveness::new(me, ByNode::default(), ClusterSettings::default());
        liveness.hear(second, Moment(0));
        for at in (0..20_000).step_by(1000) {
            if at < 7000 {
                liveness.hear(first, Moment(at));
            }
            step(&mut liveness, at);
        }
        assert_eq!(liveness.hear(first, Moment(20_000)), Some(Verdict::Back(first)));
        assert!(!liveness.outlasted(&first, &second));
        liveness.hear(first, Moment(26_000));
        assert!(liveness.outlasted(&first, &second));
    }

    #[test]
    fn silence_loses_a_node_once_and_a_word_brings_it_back() {
        let node = NodeId::new([1; 32]);
        let mut liveness =
            Liveness::new(NodeId::new([0; 32]), ByNode::default(), ClusterSettings::default());
        liveness.watch(node, Moment(0));
        for at in (1000..=5000).step_by(1000) {
            assert_eq!(step(&mut liveness, at), []);
        }
        assert_eq!(step(&mut liveness, 5001), [Verdict::Lost(node)]);
        assert_eq!(step(&mut liveness, 6000), []);
        assert_eq!(liveness.hear(node, Moment(6100)), Some(Verdict::Back(node)));
        assert_eq!(liveness.hear(node, Moment(6200)), None);
    }

    #[test]
    fn a_newcomer_has_longer_for_its_first_word_and_for_no_other() {
        let ([quiet, heard], mut liveness) = (
            [1, 2].map(|it| NodeId::new([it; 32])),
            Liveness::new(NodeId::new([0; 32]), ByNode::default(), ClusterSettings::default()),
        );
        liveness.welcome(quiet, Moment(0));
        liveness.welcome(heard, Moment(0));
        liveness.hear(heard, Moment(0));
        liveness.welcome(heard, Moment(0));
        let lost = (0..20).filter_map(|at| Some((at, step(&mut liveness, at * 1000 + 1).pop()?)));
        assert_eq!(Vec::from_iter(lost), [(5, Verdict::Lost(heard)), (15, Verdict::Lost(quiet))]);
    }

    #[test]
    fn an_announced_absence_is_excused_until_its_end_or_the_next_word() {
        let node = NodeId::new([1; 32]);
        let mut liveness =
            Liveness::new(NodeId::new([0; 32]), ByNode::default(), ClusterSettings::default());
        liveness.watch(node, Moment(0));
        liveness.excuse(node, Moment(0), Duration::from_secs(3600));
        for at in (1000..60_000).step_by(1000) {
            assert_eq!(step(&mut liveness, at), []);
        }
        assert_eq!(step(&mut liveness, 60_001), [Verdict::Lost(node)]);
    }

    #[test]
    fn a_node_that_was_away_accuses_nobody() {
        let node = NodeId::new([1; 32]);
        let mut liveness =
            Liveness::new(NodeId::new([0; 32]), ByNode::default(), ClusterSettings::default());
        liveness.watch(node, Moment(0));
        assert_eq!(step(&mut liveness, 1000), []);
        assert_eq!(step(&mut liveness, 60_000), [], "59 s of them were our own pause");
        for at in (61_000..64_000).step_by(1000) {
            assert_eq!(step(&mut liveness, at), []);
        }
        assert_eq!(step(&mut liveness, 64_500), [Verdict::Lost(node)]);
    }
}
