//! The judge of what the agents are told where not all are connected: whom the ring vouches for.
//!
//! Work is placed anew when nothing is heard of its node for five seconds. So that must never
//! befall two that could have reached each other all the while, whatever happens to those between
//! them; and it must soon befall one that is dead or cut off. Sees nothing but those words.

use starling_core::liveness::LOST_AFTER;

use super::member::State;
use super::{END_AT, Event, FAULTS_AT, FIRST_DEATH, LAST_DEATHS, Ring, SPARSE_END_AT};

const LOOK_MS: u64 = 100;

/// Two that can reach each other again have found that out by then: dials come after pauses.
const FOUND_MS: u64 = 12_000;

/// In fair weather, who is dead or cut off is vouched for no longer. It takes a second and a half
/// where no watcher was wrong lately.
const BELIEVED_MAX_MS: u64 = 10_000;

/// Streams for each member, where all live and nothing happens: eight, each with two ends.
const STREAMS_EACH_MAX: usize = 4;

#[derive(Clone, Copy, Debug, Default)]
struct Pair {
    /// When the one was last hindered from hearing the other, and when it last was not.
    hindered: u64,
    free: u64,
    vouched: u64,
    /// They had a stream before anything happened.
    were_joined: bool,
}

pub(super) struct Vouching {
    members: usize,
    pairs: Vec<Pair>,
}

impl Vouching {
    pub(super) fn new(members: usize) -> Self {
        Self { members, pairs: vec![Pair::default(); members * members] }
    }

    pub(super) fn were_joined(&self, one: usize, other: usize) -> bool {
        self.pairs[one * self.members + other].were_joined
    }
}

impl Ring {
    pub(super) fn judge_vouching(&mut self) {
        self.after(LOOK_MS, Event::Vouching);
        let count = self.members.len();
        for at in (0..count * count).filter(|at| at / count != at % count) {
            self.vouching.pairs[at] =
                self.judge_pair(at / count, at % count, self.vouching.pairs[at]);
        }
        let is_calm = self.now == FIRST_DEATH - LOOK_MS || (self.is_gentle && self.now == END_AT);
        if is_calm && self.wires.streams() > count * STREAMS_EACH_MAX {
            self.complain(format!("{count} members keep {} streams", self.wires.streams()));
        }
    }

    fn judge_pair(&mut self, by: usize, about: usize, mut pair: Pair) -> Pair {
        let (now, [one, other]) = (self.now, [by, about].map(|index| &self.members[index]));
        let is_well = [one, other].iter().all(|it| it.state == State::Up && !it.is_paused);
        let is_free = is_well && self.wires.reach(by, about);
        pair.free = if is_free { now } else { pair.free };
        pair.hindered =
            if is_free && !one.is_starved && !other.is_starved { pair.hindered } else { now };
        let is_vouched = one.watch.as_ref().is_some_and(|it| it.vouches_for(&other.node));
        pair.vouched = if is_vouched { now } else { pair.vouched };
        pair.were_joined |= now == FIRST_DEATH - LOOK_MS && self.wires.is_joined(by, about);
        let unheard = now.saturating_sub(pair.vouched.max(pair.hindered + FOUND_MS));
        self.shown.unheard_ms = self.shown.unheard_ms.max(unheard);
        if u128::from(unheard) == LOST_AFTER.as_millis() {
            self.complain(format!("m{by} loses m{about}, which it could reach"));
        }
        let is_fair = now < FAULTS_AT || (LAST_DEATHS..=SPARSE_END_AT).contains(&now);
        let believed = if is_fair && is_vouched { now - pair.free } else { 0 };
        self.shown.believed_ms = self.shown.believed_ms.max(believed);
        if believed == BELIEVED_MAX_MS {
            self.complain(format!("m{by} still vouches for m{about}"));
        }
        pair
    }
}
