//! Streams and watches between members: who is joined to whom, and what closes when.
//!
//! A stream that one end wants is made soon after they can reach each other, times out when
//! they cannot, and is closed when neither needs it. A watch is the kernel's: it closes the moment an agent dies, and
//! says nothing when the host does or a cable is cut.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use gossip_core::id::ContentHash;
use gossip_core::watch::{Input, Need, Seen};

use super::super::dice::Seeded;
use super::super::link::Links;
use super::member::{Member, State};
use super::{Event, FIRST_DEATH, Flaw, Happening, Ring};

/// Ends that cannot reach each other lose their stream after this.
const TIMEOUT_MS: u64 = 5_000;

/// A dial that nobody answers.
const UNANSWERED_MS: u64 = 3_000;

/// From the first word of a log until it is on the disk, and others are told.
const FORWARD_MS: u64 = 40;

/// No stream is closed sooner for being of no use.
const NEW_MS: u64 = 2_000;

/// Streams are looked after this often.
const LOOK_MS: u64 = 250;

#[derive(Clone, Copy, Debug)]
struct Stream {
    starts: (u64, u64),
    made: u64,
    broken: Option<u64>,
}

/// An open watch: its number, and the start of the one that is watched.
type Line = (u64, u64);

pub(super) struct Wires {
    pub(super) links: Links,
    streams: BTreeMap<(usize, usize), Stream>,
    /// Those whose dial went unanswered: the next one comes after a pause.
    failed: BTreeSet<(usize, usize)>,
    lines: BTreeMap<(usize, usize), Line>,
}

impl Wires {
    pub(super) fn new(members: usize) -> Self {
        let links = Links::new(members);
        Self { links, streams: BTreeMap::new(), failed: BTreeSet::new(), lines: BTreeMap::new() }
    }

    pub(super) fn is_joined(&self, one: usize, other: usize) -> bool {
        self.streams.contains_key(&(one.min(other), one.max(other)))
    }

    pub(super) fn streams(&self) -> usize {
        self.streams.len()
    }

    pub(super) fn hang(&mut self, watcher: usize, watched: usize) {
        self.lines.remove(&(watcher, watched));
    }

    /// Those with an open watch on `watched`.
    pub(super) fn watchers(&self, watched: usize, start: u64) -> Vec<(usize, u64)> {
        let on = self.lines.iter().filter(|((_, on), line)| *on == watched && line.1 == start);
        on.map(|((watcher, _), line)| (*watcher, line.0)).collect()
    }

    pub(super) fn reach(&self, one: usize, other: usize) -> bool {
        !self.links.is_cut(one, other) && !self.links.is_cut(other, one)
    }
}

/// The members round the ring.
pub(super) fn by_place(members: &[Member]) -> Vec<usize> {
    let mut order: Vec<_> = (0..members.len()).collect();
    order.sort_by_key(|index| ContentHash::of(members[*index].node.as_bytes()));
    order
}

fn way(dice: &mut Seeded) -> u64 {
    dice.range(1, 12)
}

impl Ring {
    /// Makes streams, and ends those that lead nowhere.
    pub(super) fn streams(&mut self) {
        self.after(LOOK_MS, Event::Streams);
        let count = self.members.len();
        for one in 0..count {
            for other in one + 1..count {
                self.stream(one, other);
            }
        }
    }

    fn stream(&mut self, one: usize, other: usize) {
        let [a, b] = [one, other].map(|index| &self.members[index]);
        let both_up = a.state == State::Up && b.state == State::Up;
        let is_answered = both_up && !a.is_paused && !b.is_paused && self.wires.reach(one, other);
        let starts = (a.starts, b.starts);
        let pair = (one, other);
        let Some(mut stream) = self.wires.streams.get(&pair).copied() else {
            if !self.wants(one, other) && !self.wants(other, one) {
                self.wires.failed.remove(&pair);
            } else if !is_answered {
                self.wires.failed.insert(pair);
            } else if !self.wires.failed.contains(&pair) || self.dice.chance(300) {
                self.wires.failed.remove(&pair);
                self.wires.streams.insert(pair, Stream { starts, made: self.now, broken: None });
                self.join(one, other);
                self.join(other, one);
            }
            return;
        };
        let is_whole = is_answered && stream.starts == starts;
        stream.broken = (!is_whole).then(|| stream.broken.unwrap_or(self.now));
        self.wires.streams.insert(pair, stream);
        let is_over = match stream.broken {
            Some(since) => self.now - since >= TIMEOUT_MS || is_answered,
            None => {
                let need = self.tell_need(one, other).max(self.tell_need(other, one));
                need == Need::Nothing && self.now - stream.made >= NEW_MS
            }
        };
        if is_over {
            self.wires.streams.remove(&pair);
            for (at, gone) in [(one, other), (other, one)] {
                let input = Input::Disconnected(self.members[gone].node);
                self.tell(0, at, Happening::Input(Box::new(input)));
            }
        }
    }

    /// Whether one dials the other, if there is no stream. The first is dialed by whoever knows
    /// nobody, as the token names it.
    fn wants(&self, one: usize, other: usize) -> bool {
        let member = &self.members[one];
        let Some(watch) = member.watch.as_ref().filter(|_| !member.is_paused) else { return false };
        if self.flaw == Some(Flaw::NoWidening) && self.now > FIRST_DEATH {
            return self.vouching.were_joined(one, other);
        }
        match member.lives.contains_key(&other) {
            true => watch.is_near(&self.members[other].node),
            false => other == 0,
        }
    }

    fn tell_need(&mut self, from: usize, to: usize) -> Need {
        let [says, hears] = [from, to].map(|index| &self.members[index]);
        let Some((ours, theirs)) = says.watch.as_ref().zip(hears.watch.as_ref()) else {
            return Need::All;
        };
        let need = ours.need_of(&hears.node);
        if theirs.need_at(&says.node) != need {
            let input = Input::Needs(says.node, need);
            self.tell(1, to, Happening::Input(Box::new(input)));
        }
        need
    }

    fn join(&mut self, at: usize, with: usize) {
        let life = self.members[with].life;
        for input in [Input::TakesWatches(life), Input::Connected(life.node)] {
            let delay = way(&mut self.dice);
            self.tell(delay, at, Happening::Input(Box::new(input)));
        }
        self.share_lives(with, at);
        self.hand_over(with, at);
    }

    /// A member has news of logs, which its neighbours pull.
    pub(super) fn spread_lives(&mut self, from: usize) {
        for to in self.spreads_to(from) {
            if self.wires.reach(from, to) && self.members[to].state == State::Up {
                self.share_lives(from, to);
            }
        }
    }

    /// `to` hears whose logs `from` holds.
    pub(super) fn share_lives(&mut self, from: usize, to: usize) {
        let (lives, mut is_news) = (self.members[from].lives.clone(), false);
        for (index, life) in lives {
            let known = self.members[to].lives.get(&index);
            if index != to && known.is_none_or(|known| *known < life) {
                self.members[to].lives.insert(index, life);
                self.tell(1, to, Happening::Input(Box::new(Input::Life(life))));
                is_news = true;
            }
        }
        if is_news && self.is_sparse() {
            self.after(FORWARD_MS, Event::Lives(to));
        }
    }

    /// A member asks for a watch on another.
    pub(super) fn dial(&mut self, watcher: usize, watched: usize, number: u64) {
        self.wires.hang(watcher, watched);
        let target = &self.members[watched];
        let (state, is_paused, start) = (target.state, target.is_paused, target.starts);
        let round_trip = way(&mut self.dice) + way(&mut self.dice);
        let (delay, seen) = match state {
            _ if !self.wires.reach(watcher, watched) || is_paused => (UNANSWERED_MS, Seen::Failed),
            State::Up => {
                self.wires.lines.insert((watcher, watched), (number, start));
                (round_trip, Seen::Opened(Duration::from_millis(round_trip)))
            }
            State::AgentDead if self.flaw == Some(Flaw::NoRefusal) => (round_trip, Seen::Failed),
            State::AgentDead => (round_trip, Seen::Refused),
            State::HostDead => (UNANSWERED_MS, Seen::Failed),
        };
        self.tell(delay, watcher, Happening::Watch(watched, number, seen));
    }

    /// An agent died: its kernel closes its watches, if it lives itself.
    pub(super) fn close_watches(&mut self, dead: usize, state: State) {
        for (watcher, number) in self.wires.watchers(dead, self.members[dead].starts) {
            self.wires.hang(watcher, dead);
            if state == State::AgentDead && !self.wires.links.is_cut(dead, watcher) {
                let delay = way(&mut self.dice);
                self.tell(delay, watcher, Happening::Watch(dead, number, Seen::Closed));
            }
        }
        self.wires.lines.retain(|(watcher, _), _| *watcher != dead);
    }
}
