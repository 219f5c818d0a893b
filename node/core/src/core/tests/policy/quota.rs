//! Namespaces with a quota, and the nodes that heed it.

use gossip_core::quota::Quota;

use crate::core::tests::*;

fn in_team(id: u8, count: u32) -> Ask {
    let mut spec = spec(100);
    (spec.namespace, spec.name) = ("team".to_owned(), format!("web{id}"));
    spec.groups[0].count = count;
    Ask::Submit { job: JobId::new([id; 16]), spec: Box::new(spec) }
}

fn bound(tasks: u64) -> Ask {
    let quota = Quota { tasks: Some(tasks), ..Quota::default() };
    let spec = JobSpec::of_quota("team".to_owned(), quota);
    Ask::Submit { job: JobId::of_quota("team"), spec: Box::new(spec) }
}

#[test]
fn a_namespace_gets_no_more_than_its_quota_and_others_all_they_want() {
    let mut cluster = Cluster::new(&[1000, 1000, 1000]);
    cluster.ask(0, bound(4));
    cluster.ask(1, in_team(7, 3));
    cluster.ask(2, in_team(8, 3));
    cluster.run(8000);
    assert_eq!(cluster.places().len(), 4);
    cluster.ask(0, submit(100));
    cluster.run(100);
    assert_eq!(cluster.places().len(), 7, "another namespace's");
    let waiting = [7, 8].map(|id| JobId::new([id; 16]));
    let short = waiting
        .iter()
        .find(|job| cluster.cores[1].job_view(job).is_some_and(|view| view.running < view.wanted));
    let opinion = cluster.cores[1].opinion_on(cluster.clock().moment, short.expect("one"));
    let crate::view::Opinion { reason, cause, .. } = opinion.expect("known");
    assert_eq!(cause, Some(crate::worker::decline::DeclineCause::Quota));
    assert!(reason.ends_with("the quota of team is used up: tasks 4 of 4"), "{reason}");
    // It is no job, and there is more once it says so.
    assert!(cluster.cores[2].job_views().iter().all(|view| !view.name.is_empty()));
    cluster.ask(2, bound(5));
    cluster.run(8000);
    assert_eq!(cluster.places().len(), 8);
    // A lower one stops nothing.
    cluster.ask(0, bound(1));
    cluster.run(3000);
    assert_eq!(cluster.places().len(), 8);
    let usage = cluster.cores[0].usage();
    assert_eq!((usage["team"].tasks, usage["default"].tasks), (5, 3));
}

#[test]
fn a_gang_that_its_quota_does_not_hold_starts_no_task() {
    let mut cluster = Cluster::new(&[1000, 1000]);
    cluster.ask(0, bound(2));
    let Ask::Submit { job, mut spec } = in_team(7, 3) else { unreachable!() };
    (spec.kind, spec.gang) = (JobKind::Batch, true);
    cluster.ask(1, Ask::Submit { job, spec });
    cluster.run(3000);
    assert_eq!(cluster.places(), []);
    cluster.ask(0, bound(3));
    cluster.run(8000);
    assert_eq!(cluster.places().len(), 3);
}

#[test]
fn a_copy_that_is_replaced_or_moves_needs_no_more_of_the_quota() {
    let mut cluster = Cluster::new(&[1000, 1000]);
    cluster.ask(0, bound(3));
    cluster.ask(1, in_team(7, 3));
    assert_eq!(cluster.places().len(), 3);
    cluster.dead.push(1);
    cluster.run(12_000);
    let mut places = cluster.places();
    places.sort_unstable();
    assert_eq!(places, [(0, 1), (0, 2), (0, 3)]);
}

#[test]
fn what_a_service_had_nobody_else_gets_while_it_moves() {
    let mut cluster = Cluster::new(&[1000, 1000, 1000]);
    cluster.ask(0, bound(3));
    cluster.ask(1, in_team(7, 3));
    cluster.ask(2, in_team(8, 2));
    let of = |cluster: &Cluster, id: u8| {
        let alive = |at: &usize| !cluster.dead.contains(at);
        let all = cluster.tasks.keys().filter(|(at, _)| alive(at));
        all.filter(|(_, task)| task.slot.job == JobId::new([id; 16])).count()
    };
    assert_eq!((of(&cluster, 7), of(&cluster, 8)), (3, 0));
    cluster.dead.push(1);
    cluster.run(12_000);
    assert_eq!((of(&cluster, 7), of(&cluster, 8)), (3, 0));
    // Nor is it lost to a bound that came later.
    cluster.ask(0, bound(1));
    cluster.dead.push(2);
    cluster.run(12_000);
    assert_eq!((of(&cluster, 7), of(&cluster, 8)), (3, 0));
    // Its copies do not grow beyond it either.
    let quota = Quota { cpu_milli: Some(400), ..Quota::default() };
    let spec = Box::new(JobSpec::of_quota("team".to_owned(), quota));
    cluster.ask(0, Ask::Submit { job: JobId::of_quota("team"), spec });
    let job = JobId::new([7; 16]);
    let (over, mut spec) = {
        let (over, spec) = cluster.cores[0].state().spec_of(&job).expect("known");
        (over, Box::new(spec.clone()))
    };
    spec.groups[0].tasks[0].resources.cpu_milli = 200;
    cluster.ask(0, Ask::Update { job, spec, over });
    let Some(Reply::BadSpec { reason }) = cluster.replies.last() else { panic!("taken") };
    assert!(reason.contains("would exceed the quota of team"), "{reason}");
}

#[test]
fn older_copies_count_as_large_as_they_are_and_leave_a_way_back() {
    let mut cluster = Cluster::new(&[1000]);
    let of = |cpu_milli| JobSpec { namespace: "team".to_owned(), ..spec(cpu_milli) };
    let quota = Quota { cpu_milli: Some(600), ..Quota::default() };
    let quota = Box::new(JobSpec::of_quota("team".to_owned(), quota));
    cluster.ask(0, Ask::Submit { job: JobId::of_quota("team"), spec: quota });
    cluster.ask(0, Ask::Submit { job: job(), spec: Box::new(of(200)) });
    cluster.ask(0, in_team(8, 3));
    let mut smaller = of(100);
    smaller.update.canaries = Some(1);
    crate::core::tests::worker::rolling_update::update(&mut cluster, 0, smaller);
    cluster.run(15_000);
    assert_eq!(cluster.cores[0].ledger().used().cpu_milli, 600);
    assert!(cluster.cores[0].vetted(&job(), &of(200)).is_ok());
}
