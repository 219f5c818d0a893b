//! Who holds what: decides what to ask of whom, and what to tell.
//!
//! Every node tells what it holds as a vector of numbers; whoever holds less
//! pulls. Vectors are told on connection, on change and now and then at
//! random, so that whatever was lost on the way is pulled a moment later.
//! This file never learns what a record says.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use gossip_core::id::NodeId;
use gossip_core::log::{Coverage, LogId, Vector, logs_of, next_of};
use gossip_core::wire::{Frame, VECTOR_LOGS_MAX};

/// A pull that brought nothing in this time was lost.
const PULL_LOST: Duration = Duration::from_secs(2);

/// How long records that have come may take to be on the disk before they are asked of another.
const COMING_FOR: Duration = Duration::from_millis(500);

/// How long a log that did not hold is not asked for again.
const REFUSED_FOR: Duration = Duration::from_secs(30);

/// The most logs that one pull names: what they hold comes in chunks anyway.
const PULL_LOGS_MAX: usize = 256;

#[derive(Debug)]
struct Pull {
    from: NodeId,
    lost_at: Instant,
}

/// What a peer holds, as far as it said.
#[derive(Debug, Default)]
struct Told {
    held: Vector,
    /// The logs of which it held more than this node, when that was looked at last. Each frame
    /// asks for them: all logs would be too many to look through.
    ahead: BTreeSet<LogId>,
}

/// What has come, and is not whole yet.
#[derive(Debug, Default)]
pub(crate) struct Pending {
    /// Of each log the first record that is of no use before something of another log has come.
    pub(crate) waiting: Vector,
    /// Where checkpoints go on of which the beginning has come: asked of whoever has more of them.
    pub(crate) leaps: Vector,
}

/// What this node and its peers hold, as far as they said.
#[derive(Debug)]
pub(crate) struct Sync {
    own: LogId,
    held: Vector,
    /// Which earlier logs of a node nobody needs any more.
    covered: BTreeMap<NodeId, Coverage>,
    peers: BTreeMap<NodeId, Told>,
    pulls: BTreeMap<LogId, Pull>,
    /// Up to where records have come that are not on the disk yet, and until when that counts.
    coming: BTreeMap<LogId, (u64, Instant)>,
    refused: BTreeMap<LogId, Instant>,
    /// Logs that moved since they were last told to everybody.
    moved: BTreeSet<LogId>,
    pending: Pending,
}

impl Sync {
    pub(crate) fn new(own: LogId, held: Vector, covered: BTreeMap<NodeId, Coverage>) -> Self {
        Self {
            own,
            held,
            covered,
            peers: BTreeMap::new(),
            pulls: BTreeMap::new(),
            coming: BTreeMap::new(),
            refused: BTreeMap::new(),
            moved: BTreeSet::new(),
            pending: Pending::default(),
        }
    }

    pub(crate) fn held(&self, log: &LogId) -> u64 {
        next_of(&self.held, self.covered.get(&log.node), log)
    }

    /// The last log of `node` of which anything is held.
    pub(crate) fn latest(&self, node: &NodeId) -> Option<LogId> {
        logs_of(node, &self.held).next_back().map(|(log, _)| *log)
    }

    pub(crate) fn peer_up(&mut self, peer: NodeId) {
        self.peers.insert(peer, Told::default());
    }

    pub(crate) fn peer_down(&mut self, peer: &NodeId) {
        self.peers.remove(peer);
        self.forget_pulls(peer);
    }

    /// What was requested from `peer` may be requested again at once.
    pub(crate) fn forget_pulls(&mut self, peer: &NodeId) {
        self.pulls.retain(|_, pull| pull.from != *peer);
    }

    /// Records have come, unasked perhaps: others who tell of them are not asked for them too.
    pub(crate) fn come(&mut self, ends: Vec<(LogId, u64)>, now: Instant) {
        self.coming.retain(|_, (_, until)| *until > now);
        for (log, end) in ends {
            if end > self.held(&log) && self.coming.len() < VECTOR_LOGS_MAX {
                self.coming.entry(log).or_insert((end, now + COMING_FOR));
            }
        }
    }

    /// `log` is on this disk up to `next`.
    pub(crate) fn committed(&mut self, log: LogId, next: u64) {
        self.coming.remove(&log);
        self.held.insert(log, next);
        self.pulls.remove(&log);
        self.moved.insert(log);
    }

    /// This is pending now; answers the logs of which more can be confirmed than before.
    pub(crate) fn wait(&mut self, pending: Pending) -> Vec<LogId> {
        let before = std::mem::replace(&mut self.pending, pending).waiting.into_iter();
        let moved = before.filter(|(log, first)| self.pending.waiting.get(log) != Some(first));
        moved.map(|(log, _)| log).filter(|log| self.held.contains_key(log)).collect()
    }

    /// How far the author of `log` is told that it is kept here. A change that waits is not: it
    /// would be lost with those who have what it builds on.
    pub(crate) fn confirmed(&self, log: &LogId) -> u64 {
        self.pending.waiting.get(log).copied().unwrap_or_else(|| self.held(log))
    }

    /// These logs of `node` need not be kept: they are neither told nor asked for any more.
    pub(crate) fn cover(&mut self, node: NodeId, covered: Coverage) {
        for log in covered.drop_from(&node, &mut self.held) {
            self.moved.remove(&log);
            self.pulls.remove(&log);
        }
        for Told { held, ahead } in self.peers.values_mut() {
            for log in covered.drop_from(&node, held) {
                ahead.remove(&log);
            }
        }
        self.covered.insert(node, covered);
    }

    /// Nothing of `log` was taken.
    pub(crate) fn refused(&mut self, log: LogId, now: Instant) {
        self.pulls.remove(&log);
        self.refused.retain(|_, until| *until > now);
        if self.refused.len() < VECTOR_LOGS_MAX {
            self.refused.insert(log, now + REFUSED_FOR);
        }
    }

    /// What was not taken may be asked for at once.
    pub(crate) fn ask_again(&mut self) {
        self.refused.clear();
    }

    /// `peer` said what it holds; vectors only grow.
    pub(crate) fn told(&mut self, peer: NodeId, logs: impl IntoIterator<Item = (LogId, u64)>) {
        let Some(Told { held: theirs, ahead }) = self.peers.get_mut(&peer) else { return };
        for (log, next) in logs {
            let wanted = next_of(&self.held, self.covered.get(&log.node), &log);
            if !self.held.contains_key(&log) && next <= wanted {
                continue;
            }
            let known = theirs.contains_key(&log);
            if known || theirs.len() < VECTOR_LOGS_MAX {
                let there = theirs.entry(log).or_default();
                *there = next.max(*there);
                if *there > wanted {
                    ahead.insert(log);
                }
            }
        }
    }

    /// What to ask of `peer` now; remembers that it was asked.
    pub(crate) fn wanted(&mut self, peer: NodeId, now: Instant) -> Option<Frame> {
        let Told { held: theirs, ahead } = self.peers.get_mut(&peer)?;
        let held = |log: &LogId| next_of(&self.held, self.covered.get(&log.node), log);
        ahead.retain(|log| theirs.get(log).is_some_and(|next| *next > held(log)));
        let is_coming = |log: &LogId| {
            let coming = self.coming.get(log);
            coming.is_some_and(|(end, until)| *until > now && theirs.get(log) == Some(end))
        };
        let is_free = |log: &&LogId| {
            **log != self.own
                && !is_coming(log)
                && self.pulls.get(log).is_none_or(|pull| pull.lost_at <= now)
                && self.refused.get(log).is_none_or(|until| *until <= now)
        };
        let first = |log: &LogId| {
            let leap = self.pending.leaps.get(log).filter(|end| theirs.get(log) > Some(end));
            leap.copied().unwrap_or_else(|| held(log))
        };
        let wants = ahead.iter().filter(is_free).take(PULL_LOGS_MAX);
        let mut wants: Vec<_> = wants.map(|log| (*log, first(log))).collect();
        // Last, for one that nobody has whole would fill every answer.
        wants.sort_by_key(|(log, _)| self.pending.leaps.contains_key(log));
        for (log, _) in &wants {
            self.pulls.insert(*log, Pull { from: peer, lost_at: now + PULL_LOST });
        }
        (!wants.is_empty()).then_some(Frame::Pull(wants))
    }

    /// `peer` sent records of these logs: if it was an answer, what it left out may be asked
    /// for at once, and so may what it was asked for meanwhile and did not read. Unasked it sends
    /// only its own.
    pub(crate) fn answered(&mut self, peer: &NodeId, logs: &[LogId]) {
        let is_answer = |log: &LogId| {
            log.node != *peer || self.pulls.get(log).is_some_and(|pull| pull.from == *peer)
        };
        if logs.iter().any(is_answer) {
            self.forget_pulls(peer);
        }
    }

    /// All that is held here, as `peer` is told it.
    pub(crate) fn vector(&self, peer: &NodeId) -> Vec<Frame> {
        // Its earlier logs confirm nothing, and it may have to pull them.
        let its = self.latest(peer);
        let told = |(log, next): (&LogId, &u64)| {
            (*log, if Some(*log) == its { self.confirmed(log) } else { *next })
        };
        let logs: Vec<_> = self.held.iter().map(told).collect();
        if logs.is_empty() {
            return vec![Frame::Vector(Vec::new())];
        }
        logs.chunks(VECTOR_LOGS_MAX).map(|part| Frame::Vector(part.to_vec())).collect()
    }

    /// How far each log is on the disk.
    pub(crate) fn heads(&self) -> Vector {
        self.held.clone()
    }

    /// Whether there is something to tell.
    pub(crate) fn has_moved(&self) -> bool {
        !self.moved.is_empty()
    }

    /// For each of these peers what moved here and it may lack; then nothing has moved.
    pub(crate) fn changes(&mut self, to: impl Iterator<Item = NodeId>) -> Vec<(NodeId, Frame)> {
        let moved = std::mem::take(&mut self.moved);
        if moved.is_empty() {
            return Vec::new();
        }
        let lacking = |peer: &NodeId, theirs: &Vector| -> Vec<(LogId, u64)> {
            let news = moved.iter().map(|log| (*log, self.held(log)));
            // An author knows its own log.
            news.filter(|(log, next)| {
                log.node != *peer && theirs.get(log).is_none_or(|there| there < next)
            })
            .take(VECTOR_LOGS_MAX)
            .collect()
        };
        to.filter_map(|peer| Some((peer, lacking(&peer, &self.peers.get(&peer)?.held))))
            .filter(|(_, logs)| !logs.is_empty())
            .map(|(peer, logs)| (peer, Frame::Vector(logs)))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log(n: u8) -> LogId {
        LogId { node: NodeId::new([n; 32]), start: 1, nonce: 0 }
    }

    #[test]
    fn what_is_missing_is_asked_once_and_again_when_lost() {
        let (me, a, b) = (log(1), NodeId::new([2; 32]), NodeId::new([3; 32]));
        let mut sync = Sync::new(me, Vector::from([(me, 5)]), BTreeMap::new());
        let now = Instant::now();
        for peer in [a, b] {
            sync.peer_up(peer);
            sync.told(peer, [(log(2), 4), (me, 9)]);
        }
        assert_eq!(sync.wanted(a, now), Some(Frame::Pull(vec![(log(2), 0)])));
        assert_eq!(sync.wanted(b, now), None, "asked of the other already");
        let later = now + PULL_LOST;
        assert_eq!(sync.wanted(b, later), Some(Frame::Pull(vec![(log(2), 0)])));
        sync.committed(log(2), 3);
        assert_eq!(sync.wanted(a, later), Some(Frame::Pull(vec![(log(2), 3)])));
        sync.peer_down(&a);
        assert_eq!(sync.wanted(b, later), Some(Frame::Pull(vec![(log(2), 3)])));
        sync.refused(log(2), later);
        assert_eq!(sync.wanted(b, later), None);
    }

    #[test]
    fn a_pull_that_came_while_another_was_read_is_made_again_with_that_answer() {
        let (mut sync, now) = (Sync::new(log(1), Vector::new(), BTreeMap::new()), Instant::now());
        let peer = log(2).node;
        sync.peer_up(peer);
        let hear_of = |sync: &mut Sync, nth| {
            sync.told(peer, [(log(nth), 1)]);
            sync.wanted(peer, now)
        };
        hear_of(&mut sync, 3);
        sync.committed(log(3), 1);
        let unread = hear_of(&mut sync, 4);
        sync.answered(&peer, &[log(2)]);
        assert_eq!(sync.wanted(peer, now), None, "that was no answer");
        sync.answered(&peer, &[log(3)]);
        assert!(unread.is_some() && sync.wanted(peer, now) == unread);
    }

    #[test]
    fn what_is_on_its_way_to_the_disk_is_not_asked_for_unless_it_never_gets_there() {
        let (mut sync, now) = (Sync::new(log(1), Vector::new(), BTreeMap::new()), Instant::now());
        sync.peer_up(log(3).node);
        sync.come(vec![(log(2), 4)], now);
        sync.told(log(3).node, [(log(2), 4)]);
        assert_eq!(sync.wanted(log(3).node, now), None);
        let wanted = sync.wanted(log(3).node, now + COMING_FOR);
        assert_eq!(wanted, Some(Frame::Pull(vec![(log(2), 0)])));
    }

    #[test]
    fn a_checkpoint_goes_on_with_who_has_more_of_it_and_its_gap_with_the_others() {
        for (has, asked) in [(8, 3), (20, 3), (21, 20)] {
            let mut sync = Sync::new(log(1), Vector::from([(log(2), 3)]), BTreeMap::new());
            sync.pending.leaps = Vector::from([(log(2), 20)]);
            sync.peer_up(log(3).node);
            sync.told(log(3).node, [(log(2), has)]);
            let wanted = sync.wanted(log(3).node, Instant::now());
            assert_eq!(wanted, Some(Frame::Pull(vec![(log(2), asked)])));
        }
    }

    #[test]
    fn a_change_is_confirmed_once_what_it_builds_on_is_here_too() {
        let mut sync = Sync::new(log(1), Vector::from([(log(2), 7)]), BTreeMap::new());
        let waiting = Vector::from([(log(2), 5)]);
        assert_eq!(sync.wait(Pending { waiting, ..Pending::default() }), []);
        assert_eq!(sync.confirmed(&log(2)), 5);
        assert_eq!(sync.vector(&log(2).node), [Frame::Vector(vec![(log(2), 5)])]);
        assert_eq!(sync.vector(&log(3).node), [Frame::Vector(vec![(log(2), 7)])]);
        assert_eq!(sync.wait(Pending::default()), [log(2)]);
        assert_eq!(sync.confirmed(&log(2)), 7);
    }

    #[test]
    fn what_moved_is_told_to_those_who_lack_it() {
        let (me, a) = (log(1), NodeId::new([2; 32]));
        let mut sync = Sync::new(me, Vector::new(), BTreeMap::new());
        sync.peer_up(a);
        sync.committed(me, 2);
        sync.committed(log(2), 7);
        assert_eq!(sync.changes([a].into_iter()), [(a, Frame::Vector(vec![(me, 2)]))]);
        assert_eq!(sync.changes([a].into_iter()), []);
        sync.told(a, [(me, 3)]);
        sync.committed(me, 3);
        assert_eq!(sync.changes([a].into_iter()), []);
    }
}
