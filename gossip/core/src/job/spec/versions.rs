//! The format number that a job is stored with: the lowest that has all its options.
//!
//! The number is part of the spec's hash. Several nodes may write the same spec at once, as for a
//! rollback or a pod that waited, so every row must agree with the previous release. A new option gets
//! a new row, which lets that release still run the jobs without it.

use super::{GroupSpec, Heal, JobSpec, OnLoss, Program, TaskSpec};
use crate::job::container::{ContainerSpec, MountSpec, Networking, Tls};
use crate::job::limits::LimitKind;
use crate::job::pool::ITEMS_MAX;

/// The newest format that this build reads and writes.
pub const SPEC_VERSION: u32 = 29;

pub(super) const FIRST_VERSION: u32 = 1;

impl JobSpec {
    /// The format that it is stored in. A stored spec never gets a lower one.
    pub fn format(&self) -> u32 {
        let tasks = self.groups.iter().flat_map(|group| &group.tasks);
        let has_layers =
            tasks.filter_map(|task| task.run.image()).any(|image| !image.layers.is_empty());
        let schedule = self.schedule.as_ref();
        let own = highest([
            (4, self.on_loss == OnLoss::Wait),
            (5, schedule.is_some()),
            (6, !self.after.is_empty()),
            (7, self.global),
            (8, self.on_loss == OnLoss::NeverTwice),
            (9, self.update.canaries.is_some()),
            (10, schedule.is_some_and(|schedule| schedule.is_never())),
            (11, self.gang),
            (12, self.quota.is_some()),
            (14, self.update.starts_first || self.update.rolls_back),
            (16, self.reruns.is_some() || self.heal.is_some() || self.max_concurrent.is_some()),
            (18, self.reschedules.is_some() || self.update.unavailable.is_some()),
            (19, has_layers || self.heal == Some(Heal::Replacement)),
            (21, self.resumes.is_some() || schedule.is_some_and(|schedule| schedule.vixie)),
        ]);
        self.groups.iter().map(group_format).fold(own.max(self.version), u32::max)
    }
}

fn group_format(group: &GroupSpec) -> u32 {
    let any = |has: fn(&TaskSpec) -> bool| group.tasks.iter().any(has);
    highest([
        (2, group.ask().gpus > 0),
        (3, !group.constraints.is_empty()),
        (8, group.max_per_node.is_some()),
        (13, group.joins().is_some()),
        (14, group.packs || group.neighbours().next().is_some()),
        (14, any(TaskSpec::has_words_of_life)),
        (15, group.limit_kinds().contains(&LimitKind::High)),
        (15, any(|task| matches!(&task.run, Program::Container(own) if own.own_clocks))),
        (16, group.rebalances),
        (17, group.tasks.len() > 1),
        (18, any(|task| task.readiness.is_some())),
        (20, any(|task| task.open_ports() > 0)),
        (21, any(TaskSpec::has_docker_options)),
        (22, any(|task| task.open_ports() as u64 > ITEMS_MAX)),
        (23, group.mounts().any(|mount| matches!(mount, MountSpec::Share { .. }))),
        (24, any(|task| task.pod.is_some())),
        (25, group.has_mesos_options()),
        (26, group.project_volume().is_some()),
        (27, any(|task| task.hooks.is_some() || task.discards_output)),
        (
            28,
            any(|task| {
                let mut routes =
                    task.run.container().into_iter().flat_map(|own| &own.networking.routes);
                routes.any(|route| route.tls == Some(Tls::Cluster))
            }),
        ),
        (29, any(|task| task.health.as_ref().is_some_and(|own| own.start_interval_ms.is_some()))),
        (29, any(|task| task.run.container().is_some_and(has_ranges_or_lans))),
    ])
}

fn has_ranges_or_lans(container: &ContainerSpec) -> bool {
    let Networking { macs, lans, .. } = &container.networking;
    !macs.is_empty() || !lans.is_empty() || container.published_ports().any(|port| port.count != 1)
}

fn highest(rows: impl IntoIterator<Item = (u32, bool)>) -> u32 {
    let used = rows.into_iter().filter_map(|(format, is_used)| is_used.then_some(format));
    used.max().unwrap_or(FIRST_VERSION)
}
