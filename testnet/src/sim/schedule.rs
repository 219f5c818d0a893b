//! The plan of a run: what breaks when, and what users ask meanwhile.
//!
//!     warm-up ──▶ faults ──▶ heal ──▶ judged ──▶ all stopped ──▶ judged
//!
//! Drawn whole from the seed before the run begins. Faults overlap freely; each
//! but the loss of a host for good ends by itself, or at `HEAL_AT`. Must never look at what the
//! cores did.

use std::collections::BTreeSet;
use std::ops::Range;

use super::act::{Act, open};
use super::dice::Seeded;
use super::link::{Pairs, between};
use super::{HEAL_AT, HEAL_MS_MAX, STOP_AT, WARM_UP, Weather, partial};
use starling_core::effect::{Description, Dice, Drain};

/// Acts with their times.
type Acts = Vec<(u64, Act)>;

/// In a trial one host is off for this time, and nothing else is wrong.
pub(super) const LONE_LOSS: Range<u64> = WARM_UP + 2000..WARM_UP + 42_000;

/// Clocks are set by up to a year.
const YEAR_MS: u64 = 365 * 86_400_000;

/// What happens in a run.
#[derive(Debug)]
pub(super) struct Plan {
    fixed: Acts,
    /// What it can do without, each with its end: faults, and second thoughts of users.
    pub(super) faults: Vec<Acts>,
}

impl Plan {
    fn mixed_users(&mut self, dice: &mut Seeded, jobs: usize, from: u64) {
        self.fixed.extend([
            (300, Act::SetQuota),
            (HEAL_AT + HEAL_MS_MAX / 3, Act::Settle),
            (HEAL_AT + HEAL_MS_MAX + 1, Act::Renew),
        ]);
        for job in 0..jobs {
            let (low, high) = if job == super::mixed::LATE_READER {
                (WARM_UP, HEAL_AT)
            } else {
                (1000, WARM_UP - 4000)
            };
            self.fixed.push((dice.range(low, high), Act::Submit(job)));
            if dice.chance(300) {
                self.faults.push(vec![(dice.range(from, HEAL_AT), Act::Change(job))]);
            }
        }
    }
    pub(super) fn draw(dice: &mut Seeded, weather: &Weather, hosts: usize, jobs: usize) -> Self {
        let fixed = vec![(HEAL_AT, Act::Heal), (STOP_AT, Act::StopAll)];
        let mut plan = Self { fixed, faults: Vec::new() };
        match weather {
            Weather::Storm => {
                plan.users(dice, jobs);
                plan.storm(dice, hosts, WARM_UP);
                plan.members(dice, hosts, WARM_UP);
            }
            Weather::Mixed => {
                let from = if dice.chance(500) { partial::ALONE_UNTIL } else { WARM_UP };
                plan.mixed_users(dice, jobs, from);
                plan.faults.extend((from > WARM_UP).then(|| partial::alone(dice, hosts)));
                for _ in 0..dice.below(4) {
                    let at = dice.range(from, HEAL_AT - 1000);
                    let acts = partial::draw(dice, hosts, at).1.into_iter();
                    plan.faults.push(acts.map(|(at, act)| (at.min(HEAL_AT - 1), act)).collect());
                }
                plan.storm(dice, hosts, from);
                plan.members(dice, hosts, from);
            }
            Weather::Calm => {
                plan.users(dice, jobs);
                plan.stalls(dice, hosts);
            }
            Weather::Trial(_) => {
                plan.fixed.extend((0..jobs).map(|job| (500, Act::Submit(job))));
                let (host, at) = (dice.index(hosts), LONE_LOSS.start + dice.below(1000));
                plan.faults
                    .push(vec![(at, Act::KillHost(host)), (LONE_LOSS.end, Act::Start(host))]);
                plan.storm(dice, hosts, LONE_LOSS.end + HEAL_MS_MAX);
                plan.faults.push(vec![(HEAL_AT - 20_000, Act::Cut(sides(dice, hosts, 2)))]);
            }
        }
        plan
    }

    /// All acts in order; of the faults those that are named, if any are.
    pub(super) fn acts(&self, only: Option<&BTreeSet<usize>>) -> Acts {
        let faults = self.faults.iter().enumerate();
        let kept = faults.filter(|(number, _)| only.is_none_or(|only| only.contains(number)));
        let mut acts: Acts =
            self.fixed.iter().chain(kept.flat_map(|(_, it)| it)).cloned().collect();
        acts.sort_by_key(|(at, _)| *at);
        acts
    }

    fn users(&mut self, dice: &mut Seeded, jobs: usize) {
        self.fixed.push((HEAL_AT + HEAL_MS_MAX / 3, Act::Settle));
        self.fixed.push((HEAL_AT + HEAL_MS_MAX + 1, Act::Renew));
        for job in 0..jobs {
            let early = dice.chance(400);
            let (low, high) = if early { (500, WARM_UP - 4000) } else { (WARM_UP, HEAL_AT - 5000) };
            let at = dice.range(low, high);
            self.fixed.push((at, Act::Submit(job)));
            for (act, chance, of_soon) in [(Act::Stop(job), 250, 300), (Act::Change(job), 300, 500)]
            {
                let within = if dice.chance(of_soon) { 3000 } else { 40_000 };
                let at = at.max(WARM_UP) + dice.range(10, within);
                if dice.chance(chance) && at < HEAL_AT {
                    self.faults.push(vec![(at, act)]);
                }
            }
        }
    }

    fn storm(&mut self, dice: &mut Seeded, hosts: usize, from: u64) {
        self.faults.push(vec![(from, Act::Spoil)]);
        for _ in 0..dice.range(8, 26) {
            let at = dice.range(from, HEAL_AT - 1000);
            let acts = fault(dice, hosts, at).into_iter();
            self.faults.push(acts.map(|(at, act)| (at.min(HEAL_AT - 1), act)).collect());
        }
    }

    /// Where enough others are there for most witnesses to be.
    fn members(&mut self, dice: &mut Seeded, hosts: usize, from: u64) {
        if hosts < 5 {
            return;
        }
        if dice.chance(250) {
            self.faults.push(vec![(dice.range(from, HEAL_AT), Act::Join(hosts - 1))]);
        }
        if dice.chance(250) {
            // Soon enough to be declared lost before the faults end, even if its link flapped before.
            let (host, at) = (dice.index(hosts - 1), dice.range(from, HEAL_AT - 35_000));
            let removal = dice.chance(500).then(|| (dice.range(at, HEAL_AT), Act::Remove(host)));
            self.faults.push([(at, Act::Retire(host))].into_iter().chain(removal).collect());
        }
    }

    /// Slow disks, and agents that stand still for less than it takes to be missed.
    fn stalls(&mut self, dice: &mut Seeded, hosts: usize) {
        for host in 0..hosts {
            let mut at = WARM_UP + dice.below(10_000);
            while at < HEAL_AT - 20_000 {
                let (begin, end, lasts) = match dice.chance(300) {
                    true => (Act::Clog(host), Act::Unclog(host), dice.range(2000, 20_000)),
                    false => (Act::Freeze(host), Act::Thaw(host), dice.range(100, 2000)),
                };
                self.faults.push(vec![(at, begin), (at + lasts, end)]);
                at += lasts + dice.range(1000, 10_000);
            }
        }
    }
}

fn fault(dice: &mut Seeded, hosts: usize, at: u64) -> Acts {
    let host = dice.index(hosts);
    let (begin, end, low, high) = match dice.below(20) {
        0 | 1 => cut(sides(dice, hosts, 2), 1000, 30_000),
        2 => cut(sides(dice, hosts, 3), 1000, 30_000),
        3 => cut(one_way(dice, hosts), 1000, 20_000),
        4 => return flap(dice, at, hosts),
        5 | 6 => (Act::KillAgent(host), Act::Start(host), 500, 20_000),
        7 | 8 => (Act::KillHost(host), Act::Start(host), 1000, 25_000),
        9 | 10 => (Act::Freeze(host), Act::Thaw(host), 300, 12_000),
        11 | 12 => (Act::Clog(host), Act::Unclog(host), 2000, 25_000),
        13 | 14 => (Act::Describe(host, emptied(dice)), Act::Describe(host, open()), 500, 30_000),
        15 => (Act::Fill(host, true), Act::Fill(host, false), 1000, 25_000),
        16 => (Act::FailSync(host), Act::Start(host), 5000, 25_000),
        17 => return vec![(at, Act::SetClock(host, jump(dice)))],
        18 => return maroon(at, host, hosts),
        _ => (Act::Leave(host), Act::Start(host), 300, 10_000),
    };
    vec![(at, begin), (at + dice.range(low, high), end)]
}

/// By seconds or by months, either way.
fn jump(dice: &mut Seeded) -> i64 {
    let most = if dice.chance(500) { 30_000 } else { YEAR_MS };
    dice.below(2 * most).cast_signed() - most.cast_signed()
}

/// A host has its power back long before its network.
fn maroon(at: u64, host: usize, hosts: usize) -> Acts {
    let pairs = between(&Vec::from_iter((0..hosts).map(|it| usize::from(it == host))));
    let (cut, mend) = (Act::Cut(pairs.clone()), Act::Mend(pairs));
    vec![(at, cut), (at, Act::KillHost(host)), (at + 4000, Act::Start(host)), (at + 16_000, mend)]
}

/// It takes no new work, and perhaps what runs there goes.
fn emptied(dice: &mut Seeded) -> Description {
    let drain = Drain {
        deadline_ms: dice.range(0, 20_000),
        leaves_files: dice.chance(500),
        moves_volumes: false,
    };
    let drain = dice.chance(700).then_some(drain);
    Description { cordoned: Some(true), drain, ..Description::default() }
}

fn cut(pairs: Pairs, low: u64, high: u64) -> (Act, Act, u64, u64) {
    (Act::Cut(pairs.clone()), Act::Mend(pairs), low, high)
}

/// The hosts fall apart into so many sides, some of them perhaps empty.
fn sides(dice: &mut Seeded, hosts: usize, count: usize) -> Pairs {
    let sides: Vec<_> = (0..hosts).map(|_| dice.index(count)).collect();
    between(&sides)
}

/// One host is heard by nobody, or hears nobody, or does not reach one other.
fn one_way(dice: &mut Seeded, hosts: usize) -> Pairs {
    let (host, other) = (dice.index(hosts), dice.index(hosts));
    let others = (0..hosts).filter(|it| *it != host);
    match dice.below(3) {
        0 => others.map(|it| (host, it)).collect(),
        1 => others.map(|it| (it, host)).collect(),
        _ => vec![(host, other)],
    }
}

/// A cut that comes and goes.
fn flap(dice: &mut Seeded, mut at: u64, hosts: usize) -> Acts {
    let mut plan = Acts::new();
    let until = (at + dice.range(5000, 20_000)).min(HEAL_AT - 1);
    while at < until {
        let count = 2 + dice.index(2);
        let pairs = sides(dice, hosts, count);
        plan.push((at, Act::Cut(pairs.clone())));
        at += dice.range(200, 8000);
        plan.push((at, Act::Mend(pairs)));
        at += dice.range(200, 2000);
    }
    plan
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_fault_ends_before_everything_is_healed() {
        for seed in 0..50 {
            let plan = Plan::draw(&mut Seeded::new(seed), &Weather::Storm, 5, 6).acts(None);
            let count = |is: fn(&Act) -> bool| plan.iter().filter(|(_, act)| is(act)).count();
            assert_eq!(
                count(|act| matches!(act, Act::Cut(_) | Act::Freeze(_) | Act::Clog(_))),
                count(|act| matches!(act, Act::Mend(_) | Act::Thaw(_) | Act::Unclog(_))),
            );
            let late = plan.iter().filter(|(at, _)| *at >= HEAL_AT).count();
            assert_eq!(late, 4, "only the healing, two changes in peace and the last stop");
        }
    }
}
