//! How a service goes from one generation to the next: Docker's words and defaults.
//!
//! Part of the spec that is gone to, so that every node reads the same rule. An agent that
//! does not know it replaces all copies of its own at once, as all did before there was one.

use std::num::NonZeroU32;

use serde::{Deserialize, Serialize};

use super::{BadSpec, COUNT_MAX};

/// How many copies are replaced at a time where nothing else is said.
const PARALLELISM: u32 = 1;

/// How long a new copy is watched where nothing else is said, milliseconds.
const MONITOR_MS: u64 = 5000;

/// The longest that one may be watched: a day.
const MONITOR_MS_MAX: u64 = 24 * 3600 * 1000;

/// What a restart adds to [`UpdateSpec::anew`].
const RESTART: u32 = 1 << 16;

/// The rule of a rolling update.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpdateSpec {
    /// How many copies are replaced at a time; 0 for all at once.
    #[serde(default = "parallelism")]
    pub parallelism: u32,
    /// How long a new copy must run before it counts as good, unless its checks say so sooner.
    #[serde(default = "monitor_ms")]
    pub monitor_ms: u64,
    /// How often all copies were replaced though nothing changed. The upper half counts restarts and
    /// the lower half [recreations](Self::recreations), so whatever copies or compares it covers both.
    #[serde(default)]
    pub anew: u32,
    /// The most copies of each group that come to this spec. The others stay as they are until a
    /// later one says nothing of it; 0 holds an update where it is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub canaries: Option<u32>,
    /// Whether a copy that is ready goes on until its successor is, on another node.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub starts_first: bool,
    /// Where it does: how many of those that are replaced at a time stop first all the same.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unavailable: Option<NonZeroU32>,
    /// Whether the service goes back to what it ran before when a new copy fails before it is ready.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub rolls_back: bool,
    /// Where it runs what it went back to, and so goes back no further: the counter of the generation
    /// that failed, or 0 where somebody asked for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub went_back: Option<u64>,
}

fn parallelism() -> u32 {
    PARALLELISM
}

fn monitor_ms() -> u64 {
    MONITOR_MS
}

impl Default for UpdateSpec {
    fn default() -> Self {
        Self {
            parallelism: PARALLELISM,
            monitor_ms: MONITOR_MS,
            anew: 0,
            canaries: None,
            starts_first: false,
            unavailable: None,
            rolls_back: false,
            went_back: None,
        }
    }
}

impl UpdateSpec {
    /// Whether nobody said anything else: then it is not written.
    pub(super) fn is_usual(&self) -> bool {
        *self == Self::default()
    }

    pub(super) fn check(&self) -> Result<(), BadSpec> {
        if self.monitor_ms > MONITOR_MS_MAX {
            return Err(BadSpec::Monitor(self.monitor_ms));
        }
        Ok(())
    }

    /// Replaces all replicas, and keeps their writable layers. A successor that starts first cannot
    /// take over a layer that is in use, so it is recreated.
    pub fn restart(&mut self) {
        self.anew = self.anew.wrapping_add(if self.starts_first { 1 } else { RESTART });
    }

    /// How often all replicas were given new writable layers though nothing changed.
    pub fn recreations(&self) -> u32 {
        self.anew % RESTART
    }

    /// Whether there was a restart since `earlier`, and no recreation.
    pub fn is_restart_of(&self, earlier: &Self) -> bool {
        self.anew != earlier.anew && self.recreations() == earlier.recreations()
    }

    /// How many copies of a group may still begin with this spec, where so many did.
    pub fn still_to_come(&self, come: usize) -> usize {
        let most = |most| usize::try_from(most).unwrap_or(usize::MAX);
        self.canaries.map_or(usize::MAX, |it| most(it).saturating_sub(come))
    }

    /// How many copies there may be too many at a time, and how many too few.
    pub fn surge_and_unavailable(&self) -> (u32, u32) {
        let all = NonZeroU32::new(self.parallelism).map_or(COUNT_MAX, NonZeroU32::get);
        let down =
            if self.starts_first { self.unavailable.map_or(0, NonZeroU32::get) } else { all };
        (all.saturating_sub(down), down.min(all))
    }

    /// How many slots may be between two generations at once.
    pub fn at_once(&self) -> usize {
        match self.parallelism {
            0 => usize::MAX,
            some => usize::try_from(some).unwrap_or(usize::MAX),
        }
    }
}
