//! Thousands of nodes in virtual time, each with the shipped core and watch: what one of them costs.
//!
//!     all know each other ─▶ idle ─▶ some jobs, one after the other ─▶ an agent dies
//!
//! Every node knows every other. Cards, adverts and the ring are there once for all; what each
//! thinks of each needs memory by the square of their number.
//!
//! Wires and disks take a millisecond and lose nothing; nothing is encrypted or verified. So these
//! are floors, and must never be shown as an agent's costs.

mod shell;

use std::collections::BTreeMap;
use std::time::Duration;

use gossip_core::id::{ContentHash, NodeId};
use gossip_core::watch::Opinion;
use serde::{Deserialize, Serialize};
use starling_core::effect::Input;

use self::shell::{Mail, Node};
use super::dice::Seeded;
use super::load::bidding::{member, submission};

/// About how many bytes so many nodes need.
pub fn memory(count: u64, watches: bool) -> u64 {
    count * count * if watches { 330 } else { 56 }
}

/// How long they are left alone before they are measured idle, and then.
const SETTLE_MS: u64 = 650;
const IDLE_MS: u64 = 1000;

/// Jobs of one task, and the time for each.
const JOBS: usize = 3;
const JOB_MS: u64 = 100;

/// What takes longer does not happen.
const GIVEN_UP_MS: u64 = 10_000;

/// What a cluster of one size came to. Of what never happened there is no time.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Costs {
    pub nodes: usize,
    /// From the first that knows of a job to the last.
    pub news_ms: Option<f64>,
    /// How often it is handed on for that, at most.
    pub rounds: Option<usize>,
    /// From an agent's death until all know.
    pub death_ms: Option<f64>,
    /// From a submission until its task runs.
    pub placement_ms: Option<f64>,
    /// Of an idle node, in a second. The market's core alone says nothing by itself.
    pub messages: Option<f64>,
    pub bytes: Option<f64>,
    pub cpu_ms: f64,
    pub memory_mib: f64,
}

type Holds<'a> = &'a dyn Fn(&Crowd) -> bool;

struct Crowd {
    now: u64,
    dice: Seeded,
    /// Round the ring.
    nodes: Vec<Node>,
    places: BTreeMap<NodeId, usize>,
    mail: BTreeMap<u64, Vec<(usize, Mail)>>,
    /// The same for all but the sender.
    to_all: BTreeMap<u64, Vec<(usize, Input)>>,
    dead: Option<usize>,
    launched: usize,
}

/// Measures so many nodes, with their watches or with the market's core alone. `resident` says how
/// many bytes of memory this process has.
pub fn run(count: usize, watches: bool, resident: impl Fn() -> u64) -> Costs {
    let mut members: Vec<_> = (0..count).map(member).collect();
    members.sort_by_cached_key(|(_, it)| ContentHash::of(it.node.as_bytes()));
    let places = members.iter().enumerate().map(|(place, (_, it))| (it.node, place)).collect();
    let (dice, (nodes, mail, to_all, dead, launched)) = (Seeded::new(1), Default::default());
    let mut crowd = Crowd { now: 0, dice, nodes, places, mail, to_all, dead, launched };
    let before = resident();
    let (state, mesh) = shell::shared(&members);
    let shared = resident().saturating_sub(before);
    members.iter().for_each(|it| crowd.start(it.clone(), &state, watches.then_some(&mesh)));
    crowd.pass(SETTLE_MS);
    let own = resident().saturating_sub(before + shared) / count as u64;
    let idle = crowd.idle(watches);
    let mut jobs: Vec<_> = (0..JOBS).map(|job| crowd.place(job, job * count / JOBS)).collect();
    jobs.sort_unstable();
    let (placed, known) = jobs[0].and(jobs[JOBS / 2]).filter(|_| crowd.are_equal()).unzip();
    let ms = |time: Duration| time.as_secs_f64() * 1000.0;
    Costs {
        nodes: count,
        news_ms: known.filter(|_| watches).map(ms),
        rounds: (0..JOBS)
            .map(|job| crowd.rounds(job * count / JOBS).len())
            .max()
            .filter(|_| watches),
        death_ms: watches.then(|| crowd.lose(0)).flatten().map(ms),
        placement_ms: placed.map(ms),
        memory_mib: (shared + own) as f64 / f64::from(1 << 20),
        ..idle
    }
}

impl Crowd {
    fn living(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().enumerate().filter(|(at, _)| self.dead != Some(*at)).map(|(_, it)| it)
    }

    fn are_equal(&self) -> bool {
        self.living().all(|it| it.core.state() == self.nodes[0].core.state())
    }

    fn pass(&mut self, ms: u64) {
        (0..ms).for_each(|_| self.turn());
    }

    /// How long it takes until each of these holds: on wires and disks, and what one node works
    /// meanwhile.
    fn until<const N: usize>(&mut self, at: usize, all: [Holds<'_>; N]) -> [Option<Duration>; N] {
        let (worked, mut times) = (self.nodes[at].spent.work, [None; N]);
        for ms in 1..=GIVEN_UP_MS {
            self.turn();
            let took = Duration::from_millis(ms) + (self.nodes[at].spent.work - worked);
            for (time, holds) in times.iter_mut().zip(all) {
                *time = time.or_else(|| holds(self).then_some(took));
            }
            if times.iter().all(Option::is_some) {
                break;
            }
        }
        times
    }

    fn idle(&mut self, watches: bool) -> Costs {
        self.nodes.iter_mut().for_each(|it| it.spent = Default::default());
        self.pass(IDLE_MS);
        let seconds = self.living().count() as f64 * IDLE_MS as f64 / 1000.0;
        let each = |part: fn(&Node) -> f64| self.living().map(part).sum::<f64>() / seconds;
        Costs {
            messages: watches.then(|| each(|it| it.spent.messages)),
            bytes: watches.then(|| each(|it| it.spent.bytes)),
            cpu_ms: each(|it| it.spent.work.as_secs_f64() * 1000.0),
            ..Costs::default()
        }
    }

    /// How long until its task runs, and until all know of it.
    fn place(&mut self, job: usize, at: usize) -> Option<(Duration, Duration)> {
        self.post(1, at, Mail::core(submission(job, 1)));
        let knows = |node: &Node| node.core.state().jobs().count() > job;
        let [written, known, launched] = self.until(
            at,
            [&|it| knows(&it.nodes[at]), &|it| it.living().all(knows), &|it| it.launched > job],
        );
        self.pass(JOB_MS);
        Some((launched?, known? - written?))
    }

    fn lose(&mut self, place: usize) -> Option<Duration> {
        self.kill(place);
        let dead = self.nodes[place].log.node;
        let knows = |it: &Node| {
            it.watch.as_ref().and_then(|it| it.opinion(&dead)).is_some_and(Opinion::is_gone)
        };
        self.until(self.nodes.len() / 2, [&|it| it.living().all(knows)])[0]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn in_a_crowd_work_is_placed_and_a_death_known_and_more_nodes_say_no_more() {
        let [few, more, most] = [5, 25, 100].map(|count| run(count, true, || 0));
        assert!(most.placement_ms.is_some() && most.death_ms.is_some(), "{most:?}");
        assert!(few.rounds == Some(1) && most.rounds <= Some(5), "{few:?} {most:?}");
        assert!(
            most.messages.zip(more.messages).is_some_and(|(most, more)| most < more * 1.1),
            "{more:?} {most:?}"
        );
    }
}
