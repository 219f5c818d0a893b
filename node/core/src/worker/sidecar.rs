//! The life of one sidecar of a copy on this node.
//!
//!     Due ─▶ Starting ─▶ Running ─ended─▶ Due, after a pause that grows
//!               └───────────┴─ the copy's first task ended ─▶ Stopping ─ended─▶ Due
//!
//! Its starts have numbers of their own. Must never take a word about an earlier one for news.

use std::time::Duration;

use gossip_core::fact::TaskEnd;
use gossip_core::moment::Moment;
use gossip_core::spec::{STOP_GRACE_MS, TaskSpec};

use crate::worker::allocation::{RESTART_FORGIVEN, STUCK_AFTER, pause_after};

/// One that ended is well again once it has run for so long: so one that falls over again and again
/// holds an update up.
const STEADY_AFTER: Duration = Duration::from_secs(5);

/// What a claim says of one that ended [`STUCK_AFTER`] times in a row: an update has failed by that.
pub const KEEPS_ENDING: &str = "it does not stay up";

/// One of them.
#[derive(Clone, Debug, Default)]
pub struct Sidecar {
    /// What runs; `None` while the spec is not known here after a restart.
    pub task: Option<TaskSpec>,
    /// The number of its last start.
    pub start: Option<u32>,
    life: Life,
    streak: u32,
    /// How it ended last, until it is well again.
    last: Option<TaskEnd>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Life {
    Due(Moment),
    Starting,
    Running(Moment),
    Stopping,
}

impl Default for Life {
    fn default() -> Self {
        Self::Due(Moment(0))
    }
}

impl Sidecar {
    /// Whose last start was found after a restart of the agent, running or not.
    pub fn found(now: Moment, start: u32, runs: bool) -> Self {
        let life = if runs { Life::Running(now) } else { Life::default() };
        Self { start: Some(start), life, ..Self::default() }
    }

    /// Whether a task of it may exist on this machine.
    pub fn has_task(&self) -> bool {
        !matches!(self.life, Life::Due(_))
    }

    /// When it wants to be stepped, while its copy runs.
    pub fn deadline(&self) -> Option<Moment> {
        match self.life {
            Life::Due(then) => self.task.as_ref().map(|_| then),
            Life::Running(since) => self.last.as_ref().map(|_| since + STEADY_AFTER),
            Life::Starting | Life::Stopping => None,
        }
    }

    /// Its copy runs. Answers what is to be launched now, as which start; nothing before it `may`.
    pub fn step(&mut self, now: Moment, may: bool) -> Option<(TaskSpec, u32)> {
        self.deadline().filter(|due| *due <= now)?;
        if self.has_task() {
            self.last = None;
            return None;
        }
        if !may {
            self.life = Life::Due(now + pause_after(0));
            return None;
        }
        let start = self.start.map_or(0, |last| last.saturating_add(1));
        (self.life, self.start) = (Life::Starting, Some(start));
        Some((self.task.clone()?, start))
    }

    /// That start runs. Answers whether it is to be told once more to end: it may not have heard.
    pub fn started(&mut self, now: Moment, start: u32) -> bool {
        let is_it = self.start == Some(start);
        if is_it && self.life == Life::Starting {
            self.life = Life::Running(now);
        }
        is_it && self.life == Life::Stopping
    }

    /// That start ended. Answers whether it did by itself.
    pub fn ended(&mut self, now: Moment, start: u32, end: TaskEnd) -> bool {
        if self.start != Some(start) || !self.has_task() {
            return false;
        }
        if self.life == Life::Stopping {
            (self.life, self.last) = (Life::default(), None);
            return false;
        }
        if matches!(self.life, Life::Running(since) if now.since(since) >= RESTART_FORGIVEN) {
            self.streak = 0;
        }
        (self.life, self.last) = (Life::Due(now + pause_after(self.streak)), Some(end));
        self.streak = self.streak.saturating_add(1);
        true
    }

    /// It is to end. Answers whether it has yet to be told.
    pub fn stop(&mut self) -> bool {
        self.has_task() && std::mem::replace(&mut self.life, Life::Stopping) != Life::Stopping
    }

    /// How long it may take then, in milliseconds.
    pub fn grace_ms(&self) -> u64 {
        self.task.as_ref().map_or(STOP_GRACE_MS, |task| task.stop_grace_ms)
    }

    /// Why it is not well, if it is not.
    pub fn ailment(&self) -> Option<String> {
        match (&self.last, self.life) {
            (Some(end), _) if self.streak >= STUCK_AFTER => Some(format!("{KEEPS_ENDING}: {end}")),
            (Some(end), _) => Some(end.to_string()),
            (None, Life::Running(_)) => None,
            (None, _) => Some("starting".to_owned()),
        }
    }
}
