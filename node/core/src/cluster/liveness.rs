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

/// Silence after which a node's work is tendered anew (DESIGN section 5).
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
#[derive(Clone, Debug, Default)]
pub struct Liveness {
    heard: ByNode<Moment>,
    /// Since when, and until when.
    excused: BTreeMap<NodeId, (Moment, Moment)>,
    /// Those of whom only the card has come.
    unheard: BTreeSet<NodeId>,
    lost: BTreeMap<NodeId, Moment>,
    stepped: Option<Moment>,
    /// When this node was back last from being away itself.
    back: Moment,
}

/// A change of opinion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Silent for [`LOST_AFTER`].
    Lost(NodeId),
    /// Heard again.
    Back(NodeId),
}

impl Liveness {
    /// Goes on from when these were heard.
    pub fn new(heard: ByNode<Moment>) -> Self {
        Self { heard, ..Self::default() }
    }

    /// Starts to watch a node, as if it had just been heard.
    pub fn watch(&mut self, node: NodeId, now: Moment) {
        if !self.heard.contains(&node) {
            self.heard.insert(node, now);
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
    }

    /// `node` said that it will be silent for a while; answers whether that is news.
    pub fn excuse(&mut self, node: NodeId, now: Moment, how_long: Duration) -> bool {
        self.excused.insert(node, (now, now + how_long.min(AWAY_MAX))).is_none()
    }

    /// Who is excused, and silent for longer than `long`.
    pub fn away(&self, long: Duration, now: Moment) -> impl Iterator<Item = NodeId> {
        let is_away = move |node: &&NodeId| {
            !self.is_lost(node) && self.silence(node, now).is_some_and(|silence| silence > long)
        };
        self.excused.keys().filter(is_away).copied()
    }

    /// A word from `node` arrived.
    pub fn hear(&mut self, node: NodeId, now: Moment) -> Option<Verdict> {
        self.heard.insert(node, now);
        self.unheard.remove(&node);
        // What was said before it left may arrive after the farewell.
        let is_back = |(since, _): &mut (Moment, Moment)| now.since(*since) > FAREWELL;
        if self.excused.get_mut(&node).is_some_and(is_back) {
            self.excused.remove(&node);
        }
        self.lost.remove(&node).map(|_since| Verdict::Back(node))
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
        for (node, heard) in self.heard.iter().filter(|(_, heard)| **heard + LOST_AFTER < now) {
            if now >= self.lost_at(node, *heard) && !self.lost.contains_key(node) {
                self.lost.insert(*node, now);
                out.push(Verdict::Lost(*node));
            }
        }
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

    /// When somebody would be judged lost next.
    pub fn deadline(&self) -> Option<Moment> {
        let watched = self.heard.iter().filter(|(node, _)| !self.lost.contains_key(node));
        watched.map(|(node, heard)| self.lost_at(node, *heard)).min()
    }

    fn lost_at(&self, node: &NodeId, heard: Moment) -> Moment {
        let patience = if self.unheard.contains(node) { FIRST_WORD } else { LOST_AFTER };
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
    fn silence_loses_a_node_once_and_a_word_brings_it_back() {
        let node = NodeId::new([1; 32]);
        let mut liveness = Liveness::default();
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
        let ([quiet, heard], mut liveness) =
            ([1, 2].map(|it| NodeId::new([it; 32])), Liveness::default());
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
        let mut liveness = Liveness::default();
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
        let mut liveness = Liveness::default();
        liveness.watch(node, Moment(0));
        assert_eq!(step(&mut liveness, 1000), []);
        assert_eq!(step(&mut liveness, 60_000), [], "59 s of them were our own pause");
        for at in (61_000..64_000).step_by(1000) {
            assert_eq!(step(&mut liveness, at), []);
        }
        assert_eq!(step(&mut liveness, 64_500), [Verdict::Lost(node)]);
    }
}
