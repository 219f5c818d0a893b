//! The jobs of a run: what is submitted, and how its tasks behave.
//!
//! Some services with several copies and some batch arrays; services fall over
//! now and then while there are faults, and a part of the batch tasks fails.
//! Most runs leave plenty of room, every fifth wants more than there is.

use std::collections::BTreeSet;
use std::mem::take;
use std::num::NonZeroU32;

use gossip_core::container::{ContainerSpec, ImageSpec, NetworkSpec, RootSpec};
use gossip_core::fact::TaskEnd;
use gossip_core::health::{HealthSpec, HealthTest};
use gossip_core::id::{ContentHash, JobId};
use gossip_core::pool::Pools;
use gossip_core::resources::Resources;
use gossip_core::restart::Restart;
use gossip_core::spec::{
    Heal, JobKind, JobSpec, OnLoss, PRIORITIES, PRIORITY, Program, TaskSpec, UpdateSpec,
};
use starling_core::effect::Dice;

use super::HEAL_AT;
use super::dice::Seeded;

/// A batch task runs at most this long.
pub(super) const BATCH_MS_MAX: u64 = 8000;

/// Every second batch starts again what failed, at most this often.
const RESTARTS_MAX: u32 = 2;

/// How much jobs matter where that is said, and changes.
const RANKS: [u8; 3] = [20, 40, 80];

/// What users submit.
#[derive(Clone, Debug)]
pub(super) struct Job {
    pub(super) id: JobId,
    pub(super) spec: JobSpec,
}

/// What each host offers: every third kind has no GPU, the others one or two.
pub(super) fn capacities(dice: &mut Seeded, hosts: usize) -> Vec<Resources> {
    let mut capacity = || {
        let cores = dice.range(1, 5);
        Resources { gpus: cores % 3, ..Resources::new(1000 * cores, dice.range(1, 5) << 30) }
    };
    (0..hosts).map(|_| capacity()).collect()
}

/// The jobs of a run on hosts of these capacities.
pub(super) fn draw(dice: &mut Seeded, capacities: &[Resources]) -> Vec<Job> {
    let crowded = dice.chance(200);
    let is_ranked = dice.chance(if crowded { 700 } else { 100 });
    let total: u64 = capacities.iter().map(|capacity| capacity.cpu_milli).sum();
    let mut room = if crowded { total * 2 } else { total / 2 };
    let mut jobs = Vec::new();
    for number in 0..dice.range(4, 8) {
        let kind = if number % 2 == 0 { JobKind::Service } else { JobKind::Batch };
        let size = if crowded { 200 } else { 50 };
        let room_of = Resources::new(size * dice.range(1, 7), dice.range(1, 9) << 25);
        // One service and one array want a GPU for each copy.
        let ask = Resources { gpus: u64::from(matches!(number, 2 | 3)), ..room_of };
        let most = if kind == JobKind::Service && !crowded { 5 } else { 12 };
        let count = dice.range(1, most).min(room / ask.cpu_milli);
        if count == 0 {
            continue;
        }
        room -= count * ask.cpu_milli;
        let count = u32::try_from(count).unwrap_or(1);
        let mut id = [0; 16];
        id[..8].copy_from_slice(&dice.roll().to_be_bytes());
        id[8] = u8::try_from(number).unwrap_or(0);
        let grace = dice.range(200, 3000);
        let mut spec = spec(number, kind, count, ask, grace);
        spec.update = UpdateSpec {
            parallelism: u32::try_from(dice.range(1, 3)).unwrap_or(1),
            monitor_ms: dice.range(0, 600),
            ..UpdateSpec::default()
        };
        if is_ranked {
            spec.priority = RANKS[dice.index(RANKS.len())];
        }
        spec.gang = kind == JobKind::Batch && dice.chance(150);
        // Every third service, and every third batch.
        if matches!(number, 4 | 5) || dice.chance(100) {
            spec.on_loss = OnLoss::Wait;
        } else if dice.chance(200) {
            spec.on_loss = OnLoss::NeverTwice;
        }
        if spec.on_loss == OnLoss::Replace && id[1] % 3 == 0 {
            spec.heal = Some(Heal::Original);
        }
        if kind == JobKind::Batch && id[2] % 3 == 0 {
            spec.reruns = Some(u32::from(spec.on_loss != OnLoss::Wait));
            let runs_once = spec.runs_once();
            spec.groups[0].tasks[0].restart.take_if(|_| runs_once);
        }
        // Half of the first services, where there are hosts for that.
        let has_spare = !crowded && capacities.len() > 2 && spec.may_run_twice();
        spec.update.starts_first = number == 0 && has_spare && id[0] % 2 == 0;
        if kind == JobKind::Service {
            refine(&mut spec, &id);
        }
        jobs.push(Job { id: JobId::new(id), spec });
    }
    if !crowded && dice.chance(250) {
        let beside = jobs.iter_mut().find_map(|job| beside(&mut job.spec));
        jobs.extend(beside.map(|spec| Job { id: JobId::new([98; 16]), spec }));
    }
    if !crowded && dice.chance(300) {
        jobs.push(long_array(dice, total));
    }
    jobs
}

/// What a part of the services say beside, by the bytes of their ids.
fn refine(spec: &mut JobSpec, id: &[u8; 16]) {
    let says = |nth: usize| id[nth].is_multiple_of(4);
    let task = &mut spec.groups[0].tasks[0];
    let test = Some(HealthTest::Port { port: 80, path: None });
    task.readiness = says(3).then(|| HealthSpec { test, ..HealthSpec::default() }.into());
    task.amounts.extend(pools().into_keys().filter(|_| says(4)).map(|name| (name, 1)));
    spec.reschedules = NonZeroU32::new(2).filter(|_| says(5));
    let is_mixed = spec.update.starts_first && spec.update.parallelism > 1 && says(6);
    spec.update.unavailable = NonZeroU32::new(1).filter(|_| is_mixed);
}

/// What each host has beside its capacity: more ports than it can have tasks.
pub(super) fn pools() -> Pools {
    "port".parse().ok().zip("31000-31099".parse().ok()).into_iter().collect()
}

/// Several times as many tasks as fit at once: they are drawn, and faults find some running.
fn long_array(dice: &mut Seeded, cpu_milli: u64) -> Job {
    let count = u32::try_from(dice.range(2, 6) * cpu_milli / 1000).unwrap_or(1);
    let mut spec = spec(97, JobKind::Batch, count, Resources::new(700, 1 << 25), 500);
    if dice.chance(300) {
        (spec.on_loss, spec.reruns) = (OnLoss::Wait, Some(0));
    }
    Job { id: JobId::new([97; 16]), spec }
}

/// Takes from a user's job what simulated hosts know nothing of, and says what that was.
pub fn fit_for_trial(spec: &mut JobSpec) -> BTreeSet<&'static str> {
    let mut had = vec![
        ("cron", spec.schedule.take().is_some()),
        ("max-concurrent", spec.max_concurrent.take().is_some()),
        ("after", !take(&mut spec.after).is_empty()),
    ];
    for group in &mut spec.groups {
        had.push(("constraints", !take(&mut group.constraints).is_empty()));
        had.push(("rebalance", take(&mut group.rebalances)));
        for task in &mut group.tasks {
            had.push(("health checks", task.health.take().is_some()));
            had.push(("generic resources", !take(&mut task.amounts).is_empty()));
            had.push(("which GPUs", take(&mut task.gpus) != Default::default()));
        }
    }
    had.into_iter().filter(|(_, had)| *had).map(|(what, _)| what).collect()
}

/// A user's jobs, and hosts each of which has room for all of them.
pub(super) fn of_trial(
    dice: &mut Seeded,
    specs: &[JobSpec],
    hosts: usize,
) -> (Vec<Resources>, Vec<Job>) {
    let asks = specs.iter().flat_map(|it| &it.groups).map(|it| it.ask().times(it.count));
    let all = asks.fold(Resources::default(), |sum, ask| sum.saturating_add(&ask));
    let job = |spec: &JobSpec| Job {
        id: JobId::new(u128::from(dice.roll()).to_le_bytes()),
        spec: spec.clone(),
    };
    (vec![all; hosts], specs.iter().map(job).collect())
}

/// A service whose copies share the network of this one's, where those have one to share.
fn beside(spec: &mut JobSpec) -> Option<JobSpec> {
    if spec.kind != JobKind::Service || spec.on_loss != OnLoss::Replace {
        return None;
    }
    let container = |network| {
        let root = RootSpec::Path("/simulated".to_owned());
        let container = ContainerSpec::new(root, vec!["simulated".to_owned()]);
        Program::Container(Box::new(ContainerSpec { network, ..container }))
    };
    spec.groups[0].tasks[0].run = container(NetworkSpec::None);
    (spec.update.starts_first, spec.update.unavailable) = (false, None);
    let count = spec.groups[0].count;
    let mut other = self::spec(98, JobKind::Service, count, Resources::new(50, 1 << 20), 500);
    other.groups[0].tasks[0].run = container(NetworkSpec::Job(spec.name.clone()));
    other.update = spec.update;
    Some(other)
}

/// A service that matters more than all others, and comes when they have their room; where some
/// matter more than others at all.
pub(super) fn urgent(dice: &mut Seeded, jobs: &[Job]) -> Option<Job> {
    jobs.iter().find(|job| job.spec.priority != PRIORITY)?;
    let ask = Resources::new(200 * dice.range(1, 6), 1 << 26);
    let count = u32::try_from(dice.range(1, 5)).unwrap_or(1);
    let spec = spec(99, JobKind::Service, count, ask, 500);
    let spec = JobSpec { priority: *PRIORITIES.end(), ..spec };
    Some(Job { id: JobId::new([99; 16]), spec })
}

/// The same job with another spec, for a second generation, to which not always all may come.
pub(super) fn changed(dice: &mut Seeded, spec: &JobSpec) -> JobSpec {
    let mut spec = renewed(dice, spec);
    if spec.kind == JobKind::Service && dice.chance(200) {
        spec.update.canaries = u32::try_from(dice.range(0, 3)).ok();
    }
    for group in &mut spec.groups {
        group.count = (group.count + 1).saturating_sub(u32::from(dice.chance(500)) * 2).max(1);
    }
    spec
}

/// The same with as many copies, which all may come, and have to be fetched sometimes.
pub(super) fn renewed(dice: &mut Seeded, spec: &JobSpec) -> JobSpec {
    let mut spec = spec.clone();
    spec.update.canaries = None;
    if spec.priority != PRIORITY {
        spec.priority = RANKS[dice.index(RANKS.len())];
    }
    for task in spec.groups.iter_mut().flat_map(|group| &mut group.tasks) {
        let change = dice.roll().to_string();
        if let Program::Process { files, .. } = &mut task.run
            && dice.chance(500)
        {
            let id = Some(ContentHash::of(change.as_bytes()));
            *files = Some(ImageSpec { id, ..ImageSpec::named("files".to_owned()) });
        }
        task.env.insert("CHANGED".to_owned(), change);
    }
    spec
}

fn spec(number: u64, kind: JobKind, count: u32, ask: Resources, stop_grace_ms: u64) -> JobSpec {
    let run = Program::process(vec!["simulated".to_owned()], None);
    let restart = (kind == JobKind::Batch && number % 4 == 3)
        .then_some(Restart::OnFailure { most: Some(RESTARTS_MAX) });
    let task = TaskSpec { resources: ask, stop_grace_ms, restart, ..TaskSpec::of(run) };
    // Explicit, so that both policies are simulated: some jobs are changed to `Original` later.
    let heal = Some(Heal::Replacement);
    JobSpec { heal, ..JobSpec::of_task(format!("job-{number}"), kind, count, task) }
}

/// After how long a task that starts now ends by itself, and how; `None` if never.
pub(super) fn life(dice: &mut Seeded, now: u64, service: bool) -> Option<(u64, TaskEnd)> {
    if service {
        let falls = dice.chance(400);
        let after = dice.range(1000, 40_000);
        let end = TaskEnd::Exited { code: 1 };
        // After the faults ended, services do not fall over any more.
        return (falls && now + after < HEAL_AT).then_some((after, end));
    }
    let end = match dice.below(20) {
        0 => TaskEnd::signalled(11),
        1..=3 => TaskEnd::Exited { code: 1 },
        _ => TaskEnd::Exited { code: 0 },
    };
    Some((dice.range(200, BATCH_MS_MAX), end))
}
