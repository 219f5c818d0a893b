//! Simulates the order of a project's changes under partitions, failovers and delayed replies.
//!
//! The rules are the shipped ones of [`starling_core::project_order`]. The shell around them follows
//! the agent's sequencer, and a [`Flaw`] leaves one of its steps out.

use std::collections::BTreeSet;

use gossip_core::id::NodeId;
use starling_core::project_order::{Authority, Order, Position, Round, Verdict};

use super::dice::Seeded;

const STEPS: usize = 3000;
const VOTERS: usize = 3;
/// The last node is no voter.
const NODES: usize = VOTERS + 1;
const PENDING_MAX: usize = 4;
/// In steps, from each node to the next.
const CLOCK_SKEW: usize = 100;

/// A mutant of the shell.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flaw {
    /// Of two records the one wins that was written later by its node's clock.
    LastWriterWins,
    /// A node that cannot reach the primary writes the record itself.
    WritesWhenCutOff,
    IgnoresParent,
    NoRoundBefore,
    NoRoundAfter,
}

pub const FLAWS: [Flaw; 5] = [
    Flaw::LastWriterWins,
    Flaw::WritesWhenCutOff,
    Flaw::IgnoresParent,
    Flaw::NoRoundBefore,
    Flaw::NoRoundAfter,
];

/// How one seed has ended.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Outcome {
    pub acknowledged: usize,
    /// The changes that ended with no write.
    pub refused: usize,
    /// The acknowledged changes that some node lacks in the end.
    pub lost: BTreeSet<usize>,
}

#[derive(Clone, Debug, Default, PartialEq)]
struct Record {
    order: Order,
    written_at: usize,
    /// Each is the step at which a client asked for it.
    changes: Vec<usize>,
}

#[derive(Clone, Debug, Default)]
struct Node {
    /// The newest term that it knows, and that term's primary.
    leader: (u64, usize),
    record: Record,
    /// Nodes on the same side reach each other.
    side: u64,
}

impl Node {
    fn position(&self) -> Position {
        Position { term: self.leader.0, stamp: self.record.order.stamp }
    }
}

/// A change at its sequencer.
#[derive(Debug)]
struct Change {
    id: usize,
    sequencer: usize,
    term: u64,
    parent: Record,
    is_written: bool,
    round: Round,
    /// Those that are on their way.
    replies: Vec<(usize, Position)>,
}

struct World {
    dice: Seeded,
    flaw: Option<Flaw>,
    now: usize,
    last_term: u64,
    nodes: Vec<Node>,
    pending: Vec<Change>,
    acknowledged: Vec<usize>,
    refused: usize,
}

fn node_id(index: usize) -> NodeId {
    NodeId::new([u8::try_from(index).unwrap_or_default(); 32])
}

impl World {
    fn reaches(&self, from: usize, to: usize) -> bool {
        self.nodes[from].side == self.nodes[to].side
    }

    fn merge(&mut self, from: usize, to: usize) {
        let (other, own) = (&self.nodes[from].record, &self.nodes[to].record);
        let is_later = match self.flaw {
            Some(Flaw::LastWriterWins) => other.written_at > own.written_at,
            _ => other.order.stamp > own.order.stamp,
        };
        if is_later {
            self.nodes[to].record = other.clone();
        }
    }

    /// Terms and records spread independently.
    fn gossip(&mut self) {
        let (from, to) = (self.dice.index(NODES), self.dice.index(NODES));
        match self.reaches(from, to) {
            true if self.dice.chance(500) => self.merge(from, to),
            true => self.nodes[to].leader = self.nodes[to].leader.max(self.nodes[from].leader),
            false => {}
        }
    }

    /// At first only the new primary knows of it.
    fn fail_over(&mut self) {
        let node = self.dice.index(VOTERS);
        if (0..VOTERS).filter(|voter| self.reaches(node, *voter)).count() > VOTERS / 2 {
            self.last_term += 1;
            self.nodes[node].leader = (self.last_term, node);
        }
    }

    fn write(&mut self, node: usize, term: Option<u64>, parent: &Record, change: usize) {
        let own = &mut self.nodes[node].record;
        let changes = parent.changes.iter().copied().chain([change]).collect();
        let order = own.order.next(term.map(|term| (Authority::Volume(1), term)));
        *own = Record { order, written_at: self.now + node * CLOCK_SKEW, changes };
    }

    fn propose(&mut self) {
        let client = self.dice.index(NODES);
        let (sequencer, parent) = (self.nodes[client].leader.1, self.nodes[client].record.clone());
        let (term, primary) = self.nodes[sequencer].leader;
        if self.reaches(client, sequencer) && primary == sequencer {
            let round = Round::new(self.nodes[sequencer].position(), VOTERS);
            let (id, replies) = (self.now, Vec::new());
            self.pending.push(Change {
                id,
                sequencer,
                term,
                parent,
                is_written: false,
                round,
                replies,
            });
        } else if self.flaw == Some(Flaw::WritesWhenCutOff) {
            self.write(client, None, &parent, self.now);
            self.acknowledged.push(self.now);
        } else {
            self.refused += 1;
        }
    }

    /// One voter answers, or one answer arrives.
    fn poll(&mut self, change: &mut Change) -> Option<Verdict> {
        let skipped = if change.is_written { Flaw::NoRoundAfter } else { Flaw::NoRoundBefore };
        if self.flaw == Some(skipped) {
            return Some(Verdict::Confirmed);
        }
        if !change.replies.is_empty() && self.dice.chance(500) {
            let (voter, position) =
                change.replies.swap_remove(self.dice.index(change.replies.len()));
            return change.round.reply(node_id(voter), position);
        }
        let (voter, own) = (self.dice.index(VOTERS), change.round.position());
        let position = if voter == change.sequencer { own } else { self.nodes[voter].position() };
        if self.reaches(change.sequencer, voter) && position.can_answer(own) {
            change.replies.push((voter, position));
        }
        None
    }

    /// Returns the change unless it has ended.
    fn advance(&mut self, mut change: Change) -> Option<Change> {
        let verdict = self.poll(&mut change);
        let own = &self.nodes[change.sequencer];
        let is_replaced = own.leader.0 != change.term || verdict == Some(Verdict::Replaced);
        let is_stale = own.record != change.parent && self.flaw != Some(Flaw::IgnoresParent);
        match verdict {
            None => return Some(change),
            Some(Verdict::Confirmed) if change.is_written => {
                let is_own = own.record.order.stamp.term == change.term;
                self.acknowledged.extend(is_own.then_some(change.id));
                return None;
            }
            Some(Verdict::Confirmed) if !is_replaced && !is_stale => {
                self.write(change.sequencer, Some(change.term), &change.parent, change.id);
                change.is_written = true;
            }
            Some(Verdict::Behind(_)) if !is_replaced => {}
            Some(_) => {
                self.refused += usize::from(!change.is_written);
                return None;
            }
        }
        let round = Round::new(self.nodes[change.sequencer].position(), VOTERS);
        Some(Change { round, replies: Vec::new(), ..change })
    }

    fn step(&mut self) {
        match self.dice.range(0, 100) {
            0 => self.nodes.iter_mut().for_each(|node| node.side = self.dice.range(0, 2)),
            1 => self.nodes.iter_mut().for_each(|node| node.side = 0),
            2 => self.fail_over(),
            3..10 => self.propose(),
            10..50 => self.gossip(),
            _ if self.pending.is_empty() => {}
            _ => {
                let change = self.pending.swap_remove(self.dice.index(self.pending.len()));
                let left = self.advance(change);
                self.pending.extend(left);
            }
        }
        // A timeout or a crash ends one at any point.
        if self.pending.len() > PENDING_MAX {
            self.pending.swap_remove(self.dice.index(PENDING_MAX));
        }
    }
}

pub fn run(seed: u64, flaw: Option<Flaw>) -> Outcome {
    let mut world = World {
        dice: Seeded::new(seed),
        flaw,
        now: 0,
        last_term: 1,
        nodes: vec![Node { leader: (1, 0), ..Node::default() }; NODES],
        pending: Vec::new(),
        acknowledged: Vec::new(),
        refused: 0,
    };
    // The project's first `up` has reached all nodes.
    let order = Order::default().next(Some((Authority::Volume(1), 1)));
    world.nodes.iter_mut().for_each(|node| node.record.order = order);
    for now in 1..=STEPS {
        world.now = now;
        world.step();
    }
    for (from, to) in (0..NODES).flat_map(|from| (0..NODES).map(move |to| (from, to))) {
        world.merge(from, to);
    }
    let is_lost = |id: &usize| world.nodes.iter().any(|node| !node.record.changes.contains(id));
    Outcome {
        acknowledged: world.acknowledged.len(),
        refused: world.refused,
        lost: world.acknowledged.iter().copied().filter(is_lost).collect(),
    }
}
