//! Quotas: how much the jobs of a namespace may have set aside at a time.
//!
//! A quota is an object. Agents before level 4 stored it as a job that runs nothing, which still
//! applies where there is no object. Whoever calls for bids and whoever bids heeds it, each
//! by what it knows; nothing that runs is ever stopped for it.

use serde::{Deserialize, Serialize};

use crate::job::resources::{Resources, show_bytes, show_cpu};

/// The most of each; what nobody named has no bound.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Quota {
    /// Thousandths of a core.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cpu_milli: Option<u64>,
    /// Bytes of memory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory_bytes: Option<u64>,
    /// Whole GPUs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gpus: Option<u64>,
    /// Copies and tasks, whatever they ask for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tasks: Option<u64>,
    /// Replicated volumes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volumes: Option<u64>,
    /// The sum of their sizes, each counted once.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume_bytes: Option<u64>,
}

/// What a namespace has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    /// Set aside for its tasks.
    #[serde(flatten)]
    pub resources: Resources,
    /// How many there are.
    pub tasks: u64,
    /// Its replicated volumes, and the sum of their sizes.
    #[serde(default)]
    pub volumes: u64,
    #[serde(default)]
    pub volume_bytes: u64,
}

impl Usage {
    /// With so many more tasks that ask for this.
    #[must_use]
    pub fn with(self, ask: &Resources, count: u32) -> Self {
        let resources = self.resources.saturating_add(&ask.times(count));
        Self { resources, tasks: self.tasks.saturating_add(count.into()), ..self }
    }
}

impl Quota {
    /// Each bound with what is taken of it and what one more task takes, and how it is shown.
    fn each(&self, used: &Usage, ask: &Resources) -> [(&'static str, Bound); 4] {
        let bound = |most, used, ask, show| Bound { most, used, ask, show };
        let (has, plain): (_, fn(u64) -> String) = (&used.resources, |count| count.to_string());
        [
            ("cpu", bound(self.cpu_milli, has.cpu_milli, ask.cpu_milli, show_cpu)),
            ("memory", bound(self.memory_bytes, has.memory_bytes, ask.memory_bytes, show_bytes)),
            ("gpus", bound(self.gpus, has.gpus, ask.gpus, plain)),
            ("tasks", bound(self.tasks, used.tasks, 1, plain)),
        ]
    }

    /// How many more tasks that ask for this there may be.
    pub fn left(&self, used: &Usage, ask: &Resources) -> usize {
        let each = self.each(used, ask).into_iter().filter_map(|(_, bound)| bound.left());
        each.min().map_or(usize::MAX, |left| usize::try_from(left).unwrap_or(usize::MAX))
    }

    /// Whether a framework may reserve this much more. A reservation is not a task.
    pub fn allows_reserving(&self, used: &Usage, more: &Resources) -> bool {
        Self { tasks: None, ..*self }.left(used, more) > 0
    }

    /// What keeps one more task out, in words.
    pub fn lacks(&self, used: &Usage, ask: &Resources) -> String {
        let full = self.each(used, ask).into_iter().filter(|(_, bound)| bound.left() == Some(0));
        let full = full.map(|(what, bound)| {
            let (used, most) = (bound.used, bound.most.unwrap_or_default());
            format!("{what} {} of {}", (bound.show)(used), (bound.show)(most))
        });
        full.collect::<Vec<_>>().join(", ")
    }
}

struct Bound {
    most: Option<u64>,
    used: u64,
    ask: u64,
    show: fn(u64) -> String,
}

impl Bound {
    /// How many more fit; `None` where nothing bounds them.
    fn left(&self) -> Option<u64> {
        self.most?.saturating_sub(self.used).checked_div(self.ask)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tightest_bound_counts_and_is_named() {
        let quota = Quota { cpu_milli: Some(2000), tasks: Some(10), ..Quota::default() };
        let ask = Resources::new(500, 1 << 30);
        let used = Usage::default().with(&ask, 3);
        assert_eq!(quota.left(&used, &ask), 1);
        let used = used.with(&ask, 1);
        assert_eq!(quota.left(&used, &ask), 0);
        assert_eq!(quota.lacks(&used, &ask), "cpu 2 of 2");
        // What asks for none of it is bounded by their number alone.
        let idle = Resources::new(0, 1);
        assert_eq!(quota.left(&used, &idle), 6);
        assert_eq!(Quota::default().left(&used, &ask), usize::MAX);
        // More than there may be, for the bound was lowered.
        let none = Quota { memory_bytes: Some(1), ..Quota::default() };
        assert_eq!(
            (none.left(&used, &ask), none.lacks(&used, &ask).as_str()),
            (0, "memory 4GiB of 1B")
        );
    }
}
