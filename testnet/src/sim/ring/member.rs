//! One member: the shipped watch, in a shell that may be paused, starved or dead.

use std::collections::BTreeMap;

use gossip_core::id::{ClusterId, NodeId};
use gossip_core::log::LogId;
use gossip_core::moment::Moment;
use gossip_core::sign::Key;
use gossip_core::watch::{BEAT, Effect, Input, Opinion, Seen, TICK, Watch};
use starling_core::effect::Dice as _;

use super::super::dice::Seeded;
use super::bulletins::Board;
use super::{Flaw, Happening, Ring};

/// What is kept for a paused member: as much as sockets hold.
const INBOX_MAX: usize = 4_000;

/// Among many, what is held is compared with a neighbour once in so many beats.
const COMPARE_EVERY: u64 = 60;

/// How late everything of a starved member is, at most.
const STARVED_MS: u64 = 900;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    Up,
    /// Its host answers.
    AgentDead,
    /// Nothing answers.
    HostDead,
}

pub(super) struct Member {
    pub(super) index: usize,
    pub(super) node: NodeId,
    key: Key,
    pub(super) state: State,
    pub(super) starts: u64,
    pub(super) life: LogId,
    pub(super) watch: Option<Watch>,
    pub(super) board: Board,
    /// Whose logs it holds.
    pub(super) lives: BTreeMap<usize, LogId>,
    opinions: BTreeMap<usize, Opinion>,
    pub(super) is_paused: bool,
    pub(super) is_starved: bool,
    /// It was paused or starved once.
    pub(super) was_hindered: bool,
    inbox: Vec<Happening>,
    ticked: u64,
    /// When its next tick is due.
    ticks_at: u64,
}

impl Member {
    pub(super) fn new(index: usize, dice: &mut Seeded) -> Self {
        let mut seed = [0; 32];
        seed[..8].copy_from_slice(&dice.roll().to_be_bytes());
        let key = Key::from_seed(seed);
        let node = key.id();
        Self {
            index,
            node,
            key,
            state: State::HostDead,
            starts: 0,
            life: LogId { node, start: 0, nonce: 0 },
            watch: None,
            board: Board::default(),
            lives: BTreeMap::new(),
            opinions: BTreeMap::new(),
            is_paused: false,
            is_starved: false,
            was_hindered: false,
            inbox: Vec::new(),
            ticked: 0,
            ticks_at: 0,
        }
    }

    pub(super) fn thinks(&self, about: usize) -> Opinion {
        self.opinions.get(&about).copied().unwrap_or(Opinion::Alive)
    }
}

impl Ring {
    pub(super) fn start(&mut self, index: usize) {
        let (now, nonce) = (self.now, self.dice.roll());
        let member = &mut self.members[index];
        if member.state == State::Up {
            return;
        }
        member.starts += 1;
        member.state = State::Up;
        member.life = LogId { node: member.node, start: member.starts, nonce };
        member.lives.insert(index, member.life);
        member.opinions.clear();
        member.board = Board::default();
        (member.is_paused, member.ticked, member.ticks_at) = (false, now, 0);
        member.inbox.clear();
        member.watch = Some(Watch::new(member.key.clone(), ClusterId::new([7; 32]), member.life));
        let lives = member.lives.clone();
        for life in lives.into_values() {
            self.step(index, now, Input::Life(life));
        }
        self.tell(self.now % 200, index, Happening::Tick);
        self.tell(self.now % 500, index, Happening::Pulse(0));
    }

    pub(super) fn kill(&mut self, index: usize, state: State) {
        if self.members[index].state == State::Up {
            self.close_watches(index, state);
            let member = &mut self.members[index];
            (member.state, member.watch, member.is_paused) = (state, None, false);
        }
    }

    pub(super) fn resume(&mut self, index: usize) {
        let member = &mut self.members[index];
        if !std::mem::take(&mut member.is_paused) {
            return;
        }
        let mut inbox = std::mem::take(&mut member.inbox);
        let start = member.starts;
        if self.dice.chance(500) {
            // What came meanwhile may be read before the clock is.
            inbox.sort_by_key(|happening| matches!(happening, Happening::Tick));
        }
        for happening in inbox {
            self.happens(index, start, happening);
        }
    }

    pub(super) fn happens(&mut self, to: usize, start: u64, happening: Happening) {
        let member = &mut self.members[to];
        if member.starts != start || member.state != State::Up {
            return;
        }
        if member.is_paused {
            if member.inbox.len() < INBOX_MAX || matches!(happening, Happening::Tick) {
                member.inbox.push(happening);
            }
            return;
        }
        let late = if member.is_starved { self.dice.below(STARVED_MS) } else { 0 };
        match happening {
            // One that was brought forward leaves the later one behind.
            Happening::Tick if self.now < member.ticks_at => {}
            Happening::Tick => {
                member.ticks_at = 0;
                self.tick(to);
                self.members[to].ticks_at = u64::MAX;
                self.wake(to);
            }
            Happening::Pulse(number) => {
                self.pulse(to, number);
                self.tell(millis(BEAT) + late, to, Happening::Pulse(number + 1));
            }
            Happening::Bulletin(age, bulletin) => self.read(to, age, &bulletin),
            Happening::Input(input) => self.step(to, self.now, *input),
            Happening::Watch(watched, number, seen) => {
                let node = self.members[watched].node;
                self.step(to, self.now, Input::Watch(node, number, seen));
            }
        }
    }

    /// Sees to a tick when the watch wants one; the starved get it late.
    fn wake(&mut self, index: usize) {
        let member = &mut self.members[index];
        let Some(wanted) = member.watch.as_ref().map(|it| it.next_tick().0) else { return };
        if member.ticks_at > wanted {
            member.ticks_at = wanted;
            let late = if member.is_starved { self.dice.below(STARVED_MS) } else { 0 };
            self.tell(wanted.saturating_sub(self.now) + late, index, Happening::Tick);
        }
    }

    fn tick(&mut self, index: usize) {
        let before = std::mem::replace(&mut self.members[index].ticked, self.now);
        if self.flaw == Some(Flaw::NoLateness) {
            let missed = (before + millis(TICK)..self.now).step_by(200);
            missed.for_each(|at| self.step(index, at, Input::Tick));
        }
        self.step(index, self.now, Input::Tick);
        self.publish(index);
    }

    /// A byte to all watchers, and every other time a frame to all who wait for one.
    fn pulse(&mut self, index: usize, number: u64) {
        let start = self.members[index].starts;
        for (watcher, line) in self.wires.watchers(index, start) {
            if let Some(delay) = self.wires.links.delays(&mut self.dice, index, watcher).next() {
                self.tell(delay, watcher, Happening::Watch(index, line, Seen::Beat));
            }
        }
        if !number.is_multiple_of(2) {
            return;
        }
        let node = self.members[index].node;
        let joined: Vec<_> =
            (0..self.members.len()).filter(|to| self.wires.is_joined(index, *to)).collect();
        for to in &joined {
            if self.members[*to].watch.as_ref().is_some_and(|it| it.may_be_quiet(&node)) {
                continue;
            }
            if let Some(delay) = self.wires.links.delays(&mut self.dice, index, *to).next() {
                self.tell(delay, *to, Happening::Input(Box::new(Input::Heard(node))));
            }
        }
        if !joined.is_empty() && (!self.is_sparse() || number.is_multiple_of(COMPARE_EVERY)) {
            let to = joined[self.dice.index(joined.len())];
            if !self.wires.links.is_cut(index, to) {
                self.share_lives(index, to);
                self.hand_over(to, index);
            }
        }
    }

    pub(super) fn step(&mut self, index: usize, at: u64, input: Input) {
        let mut effects = Vec::new();
        if let Some(watch) = &mut self.members[index].watch {
            watch.handle(Moment(at), input, &mut effects);
        }
        for effect in effects {
            self.perform(index, effect);
        }
        self.wake(index);
    }

    fn perform(&mut self, index: usize, effect: Effect) {
        match effect {
            Effect::Dial { node, number, .. } => {
                if let Some(watched) = self.index_of(&node) {
                    self.dial(index, watched, number);
                }
            }
            Effect::Hang(node) => {
                if let Some(watched) = self.index_of(&node) {
                    self.wires.hang(index, watched);
                }
            }
            Effect::Tell(nodes, signed) => {
                for to in nodes.iter().filter_map(|node| self.index_of(node)).collect::<Vec<_>>() {
                    if !self.wires.is_joined(index, to) {
                        continue;
                    }
                    let delays: Vec<_> =
                        self.wires.links.delays(&mut self.dice, index, to).collect();
                    for delay in delays {
                        let input = Box::new(Input::Said(signed.clone()));
                        self.tell(delay, to, Happening::Input(input));
                    }
                }
            }
            Effect::Judged(verdict) => {
                if let Some(about) = self.index_of(&verdict.node) {
                    self.members[index].opinions.insert(about, verdict.opinion);
                    self.judge_verdict(index, about, verdict.opinion);
                }
            }
        }
    }

    pub(super) fn index_of(&self, node: &NodeId) -> Option<usize> {
        self.members.iter().position(|member| member.node == *node)
    }
}

fn millis(duration: std::time::Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
