//! What follows from the beats of all tasks: overlap, gap, loss and double runs, as they truly were.
//!
//! Pure, so that each judge can be shown a run that it has to complain of. Times are milliseconds
//! since the script began.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::ops::Range;

use gossip_core::spec::OnLoss;
use serde::Serialize;
use starling_core::promise::HEALED_WITHIN;

use super::pulse::Life;
use super::users::{Asked, Role};
use super::weather::Weather;

const HEALED_MS: u64 = HEALED_WITHIN.as_millis() as u64;

/// How late a beat may be on a busy machine, and how long a winner's word that it runs counts.
const BLUR_MS: u64 = 1500;

/// All that was seen of a run.
#[derive(Debug, Default)]
pub(super) struct Evidence {
    /// In the order of their starts.
    pub(super) lives: Vec<Life>,
    pub(super) logs: BTreeMap<String, Vec<u64>>,
    pub(super) asked: Vec<Asked>,
    pub(super) weather: Weather,
    /// What the agents had counted of double runs by then.
    pub(super) counted: BTreeMap<u64, u64>,
    pub(super) ended: u64,
}

/// How hard it was.
#[derive(Debug, Serialize)]
pub(crate) struct Figures {
    pub(crate) acknowledged: usize,
    pub(crate) tasks: usize,
    pub(crate) lines: usize,
    pub(crate) fullest_percent: u64,
    /// The longest that a copy of a service that may move was missing.
    pub(crate) gap_ms: u64,
    /// The longest that one was missing, and that one was there twice, once all was mended.
    pub(crate) gap_when_mended_ms: u64,
    pub(crate) overlap_when_mended_ms: u64,
    /// Double runs in truth and by the agents' count: in a first split, and in all.
    pub(crate) doubled_in_split_ms: Option<(u64, u64)>,
    pub(crate) doubled_ms: (u64, u64),
    /// Tasks of batches that came to their end more than once.
    pub(crate) done_twice: usize,
}

/// One wanted copy, and all tasks that it had.
struct Slot<'a> {
    job: &'a Asked,
    index: u32,
    lives: Vec<&'a Life>,
}

impl Slot<'_> {
    /// How many tasks it had when, within a time.
    fn copies(&self, time: &Range<u64>) -> Vec<(Range<u64>, u64)> {
        let edges = self.lives.iter().flat_map(|it| [it.first, it.last]);
        let mut edges: Vec<_> =
            edges.filter(|at| time.contains(at)).chain([time.start, time.end]).collect();
        edges.sort_unstable();
        edges.dedup();
        let at = |at| self.lives.iter().filter(|it| (it.first..it.last).contains(&at)).count();
        edges.windows(2).map(|pair| (pair[0]..pair[1], at(pair[0]) as u64)).collect()
    }

    fn done(&self) -> usize {
        self.lives.iter().filter(|it| it.is_done).count()
    }
}

impl Evidence {
    /// What each judge complains of.
    pub(super) fn judge(&self) -> Vec<(&'static str, Vec<String>)> {
        vec![
            ("one each before any fault", self.unfair()),
            ("never two where that is said", self.twins()),
            ("exactly one after healing", self.unhealed()),
            ("no avoidable gap", self.stopped()),
            ("no lost work", self.undone()),
            ("every line once, in order", self.garbled()),
            ("double runs are counted", self.miscounted().into_iter().collect()),
        ]
    }

    pub(super) fn figures(&self, fullest_percent: u64) -> Figures {
        let all = 0..self.watched();
        let moving = self.standing().filter(|slot| slot.job.on_loss != OnLoss::Wait);
        let gaps = moving.flat_map(|slot| slot.copies(&all)).filter(|(_, copies)| *copies == 0);
        let when_mended = |is: fn(u64) -> bool| {
            let wrong = self.wrong_in_calms().into_iter().filter(|(_, copies, _)| is(*copies));
            wrong.map(|(_, _, time)| time.end - time.start).max().unwrap_or(0)
        };
        Figures {
            acknowledged: self.asked.iter().filter(|it| it.is_acknowledged).count(),
            tasks: self.lives.len(),
            lines: self.logs.values().map(Vec::len).sum(),
            fullest_percent,
            gap_ms: gaps.map(|(time, _)| time.end - time.start).max().unwrap_or(0),
            gap_when_mended_ms: when_mended(|copies| copies == 0),
            overlap_when_mended_ms: when_mended(|copies| copies > 1),
            doubled_in_split_ms: self.doubled_in_split(),
            doubled_ms: self.doubled(all.end),
            done_twice: self.slots().filter(|slot| slot.done() > 1).count(),
        }
    }

    /// Until then all beats are written.
    fn watched(&self) -> u64 {
        self.ended.saturating_sub(BLUR_MS)
    }

    fn slots(&self) -> impl Iterator<Item = Slot<'_>> {
        self.asked.iter().flat_map(move |job| {
            (1..=job.count).map(move |index| {
                let own = self.lives.iter().filter(|it| it.index == index && it.job == job.name);
                Slot { job, index, lives: own.collect() }
            })
        })
    }

    fn standing(&self) -> impl Iterator<Item = Slot<'_>> {
        self.slots().filter(|slot| slot.job.role == Role::Standing)
    }

    /// What began before the script did is said to have begun with it.
    fn unfair(&self) -> Vec<String> {
        let wrong = |slot: Slot<'_>| {
            let tasks = slot.lives.iter().filter(|it| it.first == 0).count();
            (tasks != 1).then(|| format!("{}.{} had {tasks} tasks", slot.job.name, slot.index))
        };
        self.standing().filter_map(wrong).collect()
    }

    /// Of the host with the most of them: tasks that ran to the last, and need nobody's leave to.
    pub(super) fn held_by_one(&self) -> Vec<&Life> {
        let free = self.standing().filter(|slot| slot.job.on_loss != OnLoss::NeverTwice);
        let mut by_host = BTreeMap::<_, Vec<_>>::new();
        for life in free.flat_map(|slot| slot.lives).filter(|it| it.last >= self.watched()) {
            by_host.entry(&life.host).or_default().push(life);
        }
        by_host.into_values().max_by_key(Vec::len).unwrap_or_default()
    }

    fn twins(&self) -> Vec<String> {
        let mut wrong = Vec::new();
        for slot in self.slots().filter(|slot| slot.job.on_loss != OnLoss::Replace) {
            for (earlier, later) in slot.lives.iter().zip(slot.lives.iter().skip(1)) {
                if later.first < earlier.last {
                    wrong.push(format!("{later} ran beside {earlier}"));
                } else if later.epoch < earlier.epoch {
                    wrong.push(format!("{later} has a lesser fencing token than {earlier}"));
                }
            }
        }
        wrong
    }

    /// Slots that had not one task while nothing was wrong: how many, from the start of that calm
    /// until when.
    fn wrong_in_calms(&self) -> Vec<(String, u64, Range<u64>)> {
        let mut wrong = Vec::new();
        for slot in self.standing() {
            for calm in self.weather.calms(self.ended) {
                // The last beat before a power cut comes before it.
                let time = calm.start..calm.end.saturating_sub(BLUR_MS).max(calm.start);
                let odd = slot.copies(&time).into_iter().filter(|(_, copies)| *copies != 1);
                let name = || format!("{}.{}", slot.job.name, slot.index);
                wrong.extend(odd.map(|(time, copies)| (name(), copies, calm.start..time.end)));
            }
        }
        wrong
    }

    fn unhealed(&self) -> Vec<String> {
        let late =
            self.wrong_in_calms().into_iter().filter(|(.., it)| it.end - it.start > HEALED_MS);
        let late = late.map(|(slot, copies, Range { start, end })| {
            format!("{slot} has {copies} tasks at {end} ms, and all was mended at {start}")
        });
        let stopped =
            self.slots().filter(|it| matches!(it.job.role, Role::Passing { is_stopped: true, .. }));
        let running = stopped.flat_map(|slot| slot.lives).filter(|it| it.last >= self.watched());
        late.chain(running.map(|life| format!("{life} was stopped, and runs"))).collect()
    }

    /// A copy without a lease ends with its host's power, or for another one: never with its agent.
    fn stopped(&self) -> Vec<String> {
        let mut wrong = Vec::new();
        for slot in self.standing().filter(|slot| slot.job.on_loss != OnLoss::NeverTwice) {
            for life in slot.lives.iter().filter(|it| it.last < self.watched()) {
                let is_about =
                    |from: u64, to: u64| from <= life.last + BLUR_MS && life.last <= to + BLUR_MS;
                let mut cuts = self.weather.cuts.iter().filter(|(host, _)| *host == life.host);
                let mut others = slot.lives.iter().filter(|it| it.host != life.host);
                if !cuts.any(|(_, it)| is_about(it.start, it.end))
                    && !others.any(|it| is_about(it.first, it.last))
                {
                    wrong.push(format!("{life} was the only one, and ended"));
                }
            }
        }
        wrong
    }

    fn undone(&self) -> Vec<String> {
        let owed = self.slots().filter(|it| it.job.role == Role::Batch && it.job.is_acknowledged);
        let undone = owed.filter(|slot| slot.done() == 0);
        undone.map(|it| format!("{}.{} never came to its end", it.job.name, it.index)).collect()
    }

    /// Lines may be missing where a disk was full or lost its power, and never be out of order.
    fn garbled(&self) -> Vec<String> {
        let wrong = |life: &Life| {
            let lines = self.logs.get(&life.id).map(Vec::as_slice).unwrap_or_default();
            if !lines.is_sorted_by(|a, b| a < b) {
                return Some(format!("the lines of {life} are doubled or out of order"));
            }
            let mut losses = self.weather.losses.iter().filter(|(host, _)| *host == life.host);
            let is_excused =
                losses.any(|(_, it)| it.start <= life.last + BLUR_MS && life.first <= it.end);
            // Of one claim's starts the last two are kept.
            let is_later = |it: &&Life| {
                (it.epoch, it.index) == (life.epoch, life.index) && it.first > life.first
            };
            let is_excused = is_excused || self.lives.iter().filter(is_later).count() > 1;
            let missing = (1..=life.printed).filter(|it| lines.binary_search(it).is_err()).count();
            (missing > 0 && !is_excused)
                .then(|| format!("{missing} of {} lines of {life} are missing", life.printed))
        };
        self.lives.iter().filter_map(wrong).collect()
    }

    /// In truth, and by the agents' count.
    fn doubled(&self, until: u64) -> (u64, u64) {
        let all = self.slots().flat_map(|slot| slot.copies(&(0..until)));
        let truth =
            all.map(|(time, copies)| (time.end - time.start) * copies.saturating_sub(1)).sum();
        (truth, self.counted.range(..=until).next_back().map_or(0, |(_, counted)| *counted))
    }

    /// Where no agent died, and so none forgot.
    fn doubled_in_split(&self) -> Option<(u64, u64)> {
        self.weather.spells.first().filter(|spell| spell.is_split)?;
        let calm = self.weather.calms(self.ended).nth(1)?;
        (calm.end - calm.start >= HEALED_MS).then(|| self.doubled(calm.end))
    }

    fn miscounted(&self) -> Option<String> {
        let (truth, counted) = self.doubled_in_split()?;
        (truth.abs_diff(counted) > truth / 10 + BLUR_MS).then(|| {
            format!("tasks ran twice for {truth} ms in a split, and the agents say {counted}")
        })
    }
}
