//! Thousands of nodes in virtual time, each with the shipped core and watch: what one of them costs.
//!
//!     all know each other ─▶ idle ─▶ some jobs, one after the other ─▶ an agent dies
//!
//! Every node knows every other, so all together need memory by the square of their number. Up to
//! [`ALL_WHOLE_MAX`] they get it. Beyond, [`WHOLE`] of them do and are measured; the others bid,
//! claim, watch and accuse all the same, and know only those and their neighbours in the ring.
//!
//! Wires and disks take a millisecond and lose nothing; nothing is encrypted or verified. So these
//! are floors, and must never be shown as an agent's costs.

mod shell;

use std::collections::BTreeMap;
use std::time::Duration;

use gossip_core::id::{ContentHash, NodeId};
use gossip_core::watch::{Opinion, WATCHED};
use serde::{Deserialize, Serialize};

use self::shell::{Mail, Node};
use super::dice::Seeded;
use super::load::bidding::{member, submission};

/// A million pairs take some 2 GiB.
pub const ALL_WHOLE_MAX: usize = 1000;
pub const WHOLE: usize = 20;

/// How long they are left alone before they are measured idle, and then.
const IDLE_MS: u64 = 2000;

/// Jobs of one task, and the time for each.
const JOBS: usize = 5;
const JOB_MS: u64 = 200;

/// What takes longer does not happen.
const GIVEN_UP_MS: u64 = 10_000;

/// What a cluster of one size came to. Of what never happened there is no time.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Costs {
    pub nodes: usize,
    /// Their clocks ran so many times slower, and "a second" is one of theirs.
    pub slowed: Option<u32>,
    /// From the first that knows of a job to the last.
    pub news_ms: Option<f64>,
    /// From an agent's death until all know.
    pub death_ms: Option<f64>,
    /// From a submission until its task runs.
    pub placement_ms: Option<f64>,
    /// Of an idle node, in a second.
    pub messages: f64,
    pub bytes: f64,
    pub cpu_ms: f64,
    pub memory_mib: f64,
}

struct Crowd {
    now: u64,
    dice: Seeded,
    /// Round the ring.
    nodes: Vec<Node>,
    places: BTreeMap<NodeId, usize>,
    mail: BTreeMap<u64, Vec<(usize, Mail)>>,
    launched: usize,
}

/// Measures so many nodes, with their watches or with the market's core alone. `resident` says how
/// many bytes of memory this process has.
pub fn run(count: usize, watches: bool, resident: impl Fn() -> u64) -> Costs {
    let mut members: Vec<_> = (0..count).map(member).collect();
    members.sort_by_cached_key(|(_, it)| ContentHash::of(it.node.as_bytes()));
    let apart = if count > ALL_WHOLE_MAX { count / WHOLE } else { 1 };
    let is_whole = |place: usize| place.is_multiple_of(apart);
    let is_near = |a: usize, b: usize| a.abs_diff(b).min(count - a.abs_diff(b)) <= WATCHED + 1;
    let places = members.iter().enumerate().map(|(place, (_, it))| (it.node, place)).collect();
    let (dice, mail) = (Seeded::new(1), BTreeMap::new());
    let mut crowd = Crowd { now: 0, dice, nodes: Vec::new(), places, mail, launched: 0 };
    let (before, mut pairs) = (resident(), 0);
    for place in 0..count {
        let knows = |other: &usize| {
            *other != place && (is_whole(place) || is_whole(*other) || is_near(place, *other))
        };
        let known: Vec<_> = (0..count).filter(knows).collect();
        pairs += known.len();
        crowd.start(&members, known, watches);
    }
    crowd.pass(IDLE_MS);
    let a_pair = resident().saturating_sub(before) as f64 / pairs.max(1) as f64;
    let idle = crowd.idle();
    let mut jobs: Vec<_> = (0..JOBS).map(|job| crowd.place(job, job * apart % count)).collect();
    jobs.sort_unstable();
    let (placed, known) = jobs[0].and(jobs[JOBS / 2]).filter(|_| crowd.are_equal()).unzip();
    let ms = |time: Duration| time.as_secs_f64() * 1000.0;
    Costs {
        nodes: count,
        news_ms: known.map(ms),
        death_ms: watches.then(|| crowd.lose(0)).flatten().map(ms),
        placement_ms: placed.map(ms),
        memory_mib: a_pair * (count - 1) as f64 / f64::from(1 << 20),
        ..idle
    }
}

impl Crowd {
    fn whole(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|it| it.knows.len() + 1 == self.nodes.len() && !it.is_dead)
    }

    fn are_equal(&self) -> bool {
        let hashes: Vec<_> = self.whole().map(|it| it.core.state().canonical_hash().ok()).collect();
        hashes.iter().all(|hash| hash.is_some() && *hash == hashes[0])
    }

    fn pass(&mut self, ms: u64) {
        (0..ms).for_each(|_| self.turn());
    }

    /// How long it takes until something holds: on wires and disks, and what one node works meanwhile.
    fn until(&mut self, at: usize, holds: impl Fn(&Self) -> bool) -> Option<Duration> {
        let worked = self.nodes[at].spent.work;
        let ms = (0..GIVEN_UP_MS).find(|_| {
            self.turn();
            holds(self)
        })?;
        Some(Duration::from_millis(ms + 1) + (self.nodes[at].spent.work - worked))
    }

    fn idle(&mut self) -> Costs {
        self.nodes.iter_mut().for_each(|it| it.spent = Default::default());
        self.pass(IDLE_MS);
        let seconds = self.whole().count() as f64 * IDLE_MS as f64 / 1000.0;
        let each = |part: fn(&Node) -> f64| self.whole().map(part).sum::<f64>() / seconds;
        Costs {
            messages: each(|it| it.spent.messages as f64),
            bytes: each(|it| it.spent.bytes as f64),
            cpu_ms: each(|it| it.spent.work.as_secs_f64() * 1000.0),
            ..Costs::default()
        }
    }

    /// How long until its task runs, and until all know of it.
    fn place(&mut self, job: usize, at: usize) -> Option<(Duration, Duration)> {
        self.post(1, at, Mail::core(submission(job, 1)));
        let knows = |node: &Node| node.core.state().jobs().count() > job;
        let written = self.until(at, |it| knows(&it.nodes[at]))?;
        let known = self.until(at, |it| it.whole().all(knows))?;
        let launched = self.until(at, |it| it.launched > job)?;
        self.pass(JOB_MS);
        Some((written + known + launched, known))
    }

    fn lose(&mut self, place: usize) -> Option<Duration> {
        self.kill(place);
        let dead = self.nodes[place].log.node;
        let knows = |it: &Node| {
            it.watch.as_ref().and_then(|it| it.opinion(&dead)).is_some_and(Opinion::is_gone)
        };
        self.until(self.nodes.len() / 2, |it| it.whole().all(knows))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn in_a_crowd_work_is_placed_and_a_death_known_and_more_nodes_say_more() {
        let [few, more] = [5, 20].map(|count| run(count, true, || 0));
        assert!(more.placement_ms.is_some() && more.death_ms.is_some(), "{more:?}");
        assert!(few.messages < more.messages && few.bytes < more.bytes, "{few:?} {more:?}");
    }
}
