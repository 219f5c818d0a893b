//! What members say of whom they hear, where not all are connected: a model of the agent's loop.
//!
//! Bulletins are handed on, and over, when the agent does that. None is signed, and nothing but
//! the shipped watch decides what one says and to whom it goes.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use gossip_core::id::NodeId;
use gossip_core::log::LogId;
use gossip_core::watch::{Input, TICK, Watch};
use gossip_core::wire::Age;

use super::{Flaw, Happening, Ring};

/// Between two of a member for which nobody vouches.
const UNHEARD_MS: u64 = 1_000;

/// Until one goes to those who do not get it at once.
const LATER_MS: u64 = TICK.as_millis() as u64;

#[derive(Debug)]
pub(super) struct Bulletin {
    author: usize,
    life: LogId,
    /// When it was made, which numbers it.
    made: u64,
    hears: Arc<[NodeId]>,
}

/// The newest of each.
pub(super) type Board = BTreeMap<usize, Rc<Bulletin>>;

impl Ring {
    /// With each tick of a member.
    pub(super) fn publish(&mut self, author: usize) {
        let member = &self.members[author];
        let Some(watch) = member.watch.as_ref().filter(|it| it.is_sparse()) else { return };
        let (last, mut hears) = (member.board.get(&author), watch.hears().to_vec());
        if let (Some(last), Some(Flaw::Boasting)) = (last, self.flaw) {
            hears.retain(|node| !last.hears.contains(node));
            hears.extend(last.hears.iter());
        }
        let is_due = last.is_none_or(|last| {
            *last.hears != *hears || (watch.is_unheard() && self.now >= last.made + UNHEARD_MS)
        });
        if is_due {
            let (life, made, hears) = (member.life, self.now, hears.into());
            self.read(author, Age::Fresh, &Rc::new(Bulletin { author, life, made, hears }));
        }
    }

    /// One has come to a member.
    pub(super) fn read(&mut self, at: usize, age: Age, bulletin: &Rc<Bulletin>) {
        let Bulletin { author, life, made, .. } = **bulletin;
        let board = &mut self.members[at].board;
        if board.get(&author).is_some_and(|it| (it.life, it.made) >= (life, made)) {
            return;
        }
        board.insert(author, Rc::clone(bulletin));
        self.step(at, self.now, Input::Life(life));
        self.step(at, self.now, Input::Hears(life, Arc::clone(&bulletin.hears)));
        if age == Age::Fresh {
            self.step(at, self.now, Input::Heard(life.node));
        }
        let first = self.members[at].watch.iter().flat_map(Watch::hurries_to);
        let first: Vec<_> = first.filter_map(|node| self.index_of(&node)).collect();
        for to in self.spreads_to(at) {
            let waits_ms = if at == author || first.contains(&to) { 0 } else { LATER_MS };
            self.carry((at, to), waits_ms, age, bulletin);
        }
    }

    /// A member sends another all that it lacks.
    pub(super) fn hand_over(&mut self, from: usize, to: usize) {
        for (author, bulletin) in self.members[from].board.clone() {
            let theirs = self.members[to].board.get(&author);
            if theirs.is_none_or(|it| (it.life, it.made) < (bulletin.life, bulletin.made)) {
                self.carry((from, to), 0, Age::Kept, &bulletin);
            }
        }
    }

    /// Those that a member has streams to, and hands news on to.
    pub(super) fn spreads_to(&self, from: usize) -> Vec<usize> {
        let nodes = self.members[from].watch.iter().flat_map(|watch| watch.spreads_to());
        let all = nodes.filter_map(|node| self.index_of(&node));
        all.filter(|to| self.wires.is_joined(from, *to)).collect()
    }

    fn carry(
        &mut self,
        (from, to): (usize, usize),
        waits_ms: u64,
        age: Age,
        bulletin: &Rc<Bulletin>,
    ) {
        let delay = self.wires.links.delays(&mut self.dice, from, to).next();
        if let Some(delay) = delay.filter(|_| to != bulletin.author) {
            self.tell(waits_ms + delay, to, Happening::Bulletin(age, Rc::clone(bulletin)));
        }
    }
}
