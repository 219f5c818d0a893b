//! The jobs of `Weather::Mixed`: volumes, health checks, constraints, cron, quotas, sidecars and
//! rollbacks. Frameworks come from `host::frameworks`.

use gossip_core::container::{ContainerSpec, MountSpec, RootSpec};
use gossip_core::health::{HealthSpec, HealthTest};
use gossip_core::id::JobId;
use gossip_core::labels::Labels;
use gossip_core::quota::Quota;
use gossip_core::resources::Resources;
use gossip_core::schedule::Schedule;
use gossip_core::spec::{JobKind, JobSpec, Program, TaskSpec};
use starling_core::effect::Dice as _;

use super::dice::Seeded;
use super::jobs::{self, Job};

/// A task with this variable fails every health check.
pub(super) const BROKEN: &str = "BROKEN";
/// The namespace that has a quota, and how many tasks that allows.
pub(super) const LIMITED: (&str, usize) = ("limited", 2);
/// The job that is submitted during the faults, and shares the volume of `database`.
pub(super) const LATE_READER: usize = 1;

/// Every node has room for all jobs, so that only the rules keep a task from running.
pub(super) const CAPACITY: Resources = Resources { gpus: 1, ..Resources::new(4000, 8 << 30) };

pub(super) fn labels(host: usize) -> Labels {
    [("zone".to_owned(), zone(host).to_owned())].into()
}

pub(super) fn zone(host: usize) -> &'static str {
    if host.is_multiple_of(2) { "even" } else { "odd" }
}

pub(super) fn quota() -> Job {
    let quota = Quota { tasks: Some(LIMITED.1 as u64), ..Quota::default() };
    Job { id: JobId::of_quota(LIMITED.0), spec: JobSpec::of_quota(LIMITED.0.to_owned(), quota) }
}

fn job(name: &str, kind: JobKind, count: u64) -> JobSpec {
    let run = Program::process(vec!["simulated".to_owned()], None);
    let task = TaskSpec {
        resources: Resources::new(50, 1 << 25),
        stop_grace_ms: 500,
        ..TaskSpec::of(run)
    };
    let mut spec = JobSpec::of_task(name.to_owned(), kind, u32::try_from(count).unwrap_or(1), task);
    spec.update.monitor_ms = 300;
    spec
}

/// An empty name is an anonymous volume.
fn with_volume(mut spec: JobSpec, name: &str, read_only: bool) -> JobSpec {
    let mut container =
        ContainerSpec::new(RootSpec::Path("/simulated".to_owned()), vec!["simulated".to_owned()]);
    let (name, target) = (name.to_owned(), "/data".to_owned());
    container.mounts =
        vec![MountSpec::Volume { name, target, read_only, options: Default::default() }];
    spec.groups[0].tasks[0].run = Program::Container(Box::new(container));
    spec
}

pub(super) fn draw(dice: &mut Seeded) -> Vec<Job> {
    use JobKind::{Batch, Service};
    let database = with_volume(job("database", Service, 1), "rows", false);
    let reader = with_volume(job("backup", Batch, 1), "rows", dice.chance(500));
    let volume = if dice.chance(500) { "shards" } else { "" };
    let shards = with_volume(job("shards", Service, dice.range(1, 4)), volume, false);

    let mut checked = job("checked", Service, dice.range(1, 4));
    let test = Some(HealthTest::Port { port: 80, path: None });
    checked.groups[0].tasks[0].health = Some(HealthSpec { test, ..HealthSpec::default() });
    checked.update.rolls_back = true;

    let mut zoned = job("zoned", Service, dice.range(1, 4));
    zoned.groups[0].constraints.extend("node.labels.zone==even".parse());

    let mut pod = job("pod", Service, dice.range(1, 3));
    let sidecar = TaskSpec { name: "sidecar".to_owned(), ..pod.groups[0].tasks[0].clone() };
    pod.groups[0].tasks.push(sidecar);

    let schedule = Some(Box::new(Schedule::new("* * * * *".to_owned(), None)));
    let cron = JobSpec { schedule, ..job("cron", Batch, 1) };
    let array =
        JobSpec { namespace: LIMITED.0.to_owned(), ..job("array", Batch, dice.range(10, 80)) };
    let plain = job("plain", Service, dice.range(1, 5));

    let all = [database, reader, shards, checked, zoned, pod, cron, array, plain];
    all.map(|spec| Job { id: JobId::new(u128::from(dice.roll()).to_le_bytes()), spec }).into()
}

/// A new version. If its job rolls back, it may be one that never becomes healthy.
pub(super) fn updated(dice: &mut Seeded, spec: &JobSpec, may_break: bool) -> JobSpec {
    let mut spec = jobs::renewed(dice, spec);
    let is_broken = may_break && spec.update.rolls_back && dice.chance(700);
    spec.update.went_back = None;
    for task in spec.tasks_mut() {
        task.env.remove(BROKEN);
        task.env.extend(is_broken.then(|| (BROKEN.to_owned(), String::new())));
    }
    spec
}
