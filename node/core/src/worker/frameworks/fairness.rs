//! Weighted dominant resource fairness, from this node's view of the cluster.

use std::collections::BTreeMap;

use gossip_core::object::{Kind, ObjectName};
use gossip_core::resources::Resources;
use gossip_core::spec::FrameworkTask;
use gossip_core::state::State;

/// Shares and weights are counted in millionths.
pub const WHOLE: u64 = 1_000_000;

/// What each role and each framework uses.
#[derive(Debug, Default)]
pub struct Shares {
    capacity: Resources,
    roles: BTreeMap<String, Resources>,
    frameworks: BTreeMap<String, Resources>,
}

impl Shares {
    pub fn new(capacities: impl Iterator<Item = Resources>) -> Self {
        let capacity = capacities.fold(Resources::default(), |sum, it| sum.saturating_add(&it));
        Self { capacity, ..Self::default() }
    }

    pub fn add_task(&mut self, task: &FrameworkTask) {
        self.add(&task.framework, &task.role, &task.resources.total().resources);
    }

    pub(super) fn add(&mut self, framework: &str, role: &str, amount: &Resources) {
        for (all, key) in [(&mut self.frameworks, framework), (&mut self.roles, role)] {
            let used = all.entry(key.to_owned()).or_default();
            *used = used.saturating_add(amount);
        }
    }

    pub fn used_by(&self, framework: &str) -> Resources {
        self.frameworks.get(framework).copied().unwrap_or_default()
    }

    /// The largest fraction of any one resource of the cluster.
    pub fn dominant(&self, used: Resources) -> u64 {
        let part = |used: u64, of: u64| {
            let part = (u128::from(used) * u128::from(WHOLE)).checked_div(of.into());
            u64::try_from(part.unwrap_or(0)).unwrap_or(u64::MAX)
        };
        part(used.cpu_milli, self.capacity.cpu_milli)
            .max(part(used.memory_bytes, self.capacity.memory_bytes))
            .max(part(used.gpus, self.capacity.gpus))
    }

    /// The lowest rank is served first: roles by weighted share, then their frameworks by share.
    pub(super) fn rank(&self, state: &State, framework: &str, role: &str) -> (u64, u64) {
        let weight = state.value::<u64>(&weight_object(role)).unwrap_or(WHOLE).max(1);
        let of_role = self.dominant(self.roles.get(role).copied().unwrap_or_default());
        (of_role.saturating_mul(WHOLE) / weight, self.dominant(self.used_by(framework)))
    }
}

/// The object that holds a role's weight.
pub fn weight_object(role: &str) -> ObjectName {
    ObjectName::new(Kind::Role, "", role)
}
