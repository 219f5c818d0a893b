//! Updates, drains and losses of services that cannot run just anywhere.

use gossip_core::spec::OnLoss;

use crate::core::tests::cluster::card::{drain, label};
use crate::core::tests::worker::rolling_update::{update, version, versions};
use crate::core::tests::*;

fn running(nodes: usize, spec: JobSpec) -> Cluster {
    let mut cluster = Cluster::new(&vec![1000; nodes]);
    cluster.tells_adverts = true;
    cluster.ask(0, Ask::Submit { job: job(), spec: Box::new(spec) });
    cluster.run(2000);
    cluster
}

fn apart() -> JobSpec {
    let mut spec = JobSpec { heal: None, ..spec(100) };
    spec.groups[0].max_per_node = 1.try_into().ok();
    spec
}

fn in_attic(mut spec: JobSpec) -> JobSpec {
    spec.groups[0].constraints = vec!["node.labels.zone==attic".parse().expect("one")];
    spec
}

#[test]
fn a_node_that_has_its_most_is_none_to_leave_a_copy_to() {
    let mut cluster = running(3, apart());
    let before = cluster.tasks.clone();
    cluster.ask(2, drain(3_600_000, false));
    cluster.run(10_000);
    assert_eq!(cluster.tasks, before);
}

#[test]
fn a_lost_copy_is_placed_by_what_its_job_says_now() {
    let mut cluster = running(3, apart());
    cluster.dead.push(2);
    update(&mut cluster, 0, spec(100));
    cluster.run(15_000);
    assert_eq!(cluster.places().len(), 3);
}

#[test]
fn a_constraint_is_undone_alone_and_no_loss_undoes_it() {
    let mut cluster = running(2, spec(100));
    cluster.ask(1, label("zone", "attic"));
    for next in [version(2, 100), in_attic(version(2, 100))] {
        update(&mut cluster, 0, next);
        cluster.run(10_000);
    }
    assert_eq!(versions(&cluster), [Some(3); 3]);
    let before = cluster.cores[0].before(&job()).expect("it was changed");
    cluster.dead.push(1);
    cluster.run(15_000);
    assert_eq!((before.groups, cluster.places()), (version(2, 100).groups, vec![]));
}

#[test]
fn a_copy_goes_for_a_larger_one_only_where_something_would_make_way() {
    for (priority, others, then) in [(80, 80, 1), (80, 50, 2), (50, 20, 2)] {
        let single = |priority, cpu_milli| {
            let mut spec = JobSpec { priority, ..spec(cpu_milli) };
            spec.groups[0].count = 1;
            spec
        };
        let mut cluster = running(1, single(priority, 500));
        let other = JobSpec { name: "other".into(), ..single(others, 500) };
        cluster.ask(0, Ask::Submit { job: JobId::new([8; 16]), spec: Box::new(other) });
        update(&mut cluster, 0, single(priority, 600));
        cluster.run(15_000);
        let own = cluster.cores[0].allocations().values().find(|it| it.id.slot.job == job());
        assert_eq!(own.map(|it| it.generation.counter), Some(then), "{priority} and {others}");
    }
}

#[test]
fn copies_that_were_scaled_away_come_back_as_no_canaries() {
    let mut cluster = running(2, spec(100));
    for (number, count, canaries) in [(1, 6, None), (1, 3, None), (2, 3, Some(1)), (2, 6, Some(1))]
    {
        let mut next = version(number, 100);
        (next.groups[0].count, next.update.canaries) = (count, canaries);
        update(&mut cluster, 0, next);
        cluster.run(10_000);
    }
    let new = cluster.cores[0].state().all_claims().filter(|(_, it)| it.generation.counter > 3);
    assert_eq!((new.count(), cluster.places().len()), (1, 6));
}

#[test]
fn a_successor_waits_for_the_node_with_its_files_until_that_is_lost() {
    let mut spec = replaceable();
    let mut cluster = running(2, spec.clone());
    let (home, _) = cluster.places()[0];
    let id = cluster.tasks.pop_first().expect("it runs").0.1;
    // So it hears of no stop, and takes its time.
    cluster.late.push((home, Input::Started(id.clone())));
    spec.update.anew = 1;
    update(&mut cluster, 1 - home, spec);
    cluster.run(1000);
    cluster.ask(home, drain(3_600_000, false));
    cluster.mail.push_back((home, Input::Ended { id, end: TaskEnd::Exited { code: 0 } }));
    cluster.run(20_000);
    assert_eq!(cluster.places(), []);
    cluster.dead.push(home);
    cluster.run(12_000);
    assert_eq!(cluster.places(), [(1 - home, 1)]);
}

#[test]
fn no_copy_goes_while_the_only_node_that_places_it_is_silent() {
    let waits = |spec| JobSpec { on_loss: OnLoss::Wait, ..spec };
    let mut cluster = running(3, waits(spec(100)));
    let placer = crate::core::tests::scheduler::pinned::placer();
    cluster.dead.push(placer);
    cluster.run(10_000);
    let before = cluster.tasks.clone();
    let mut next = waits(version(2, 100));
    next.update.parallelism = 3;
    cluster.ask((placer + 2) % 3, drain(3_600_000, false));
    update(&mut cluster, (placer + 1) % 3, next);
    cluster.run(10_000);
    assert_eq!(cluster.tasks, before);
}

#[test]
fn a_drain_looks_for_room_for_the_version_that_is_to_run() {
    for (old, new, canaries) in [(600, 100, Some(0)), (300, 800, None)] {
        let (mut cluster, mut next) = (running(3, spec(old)), spec(new));
        let other = JobSpec { name: "other".into(), ..spec(300) };
        cluster.ask(0, Ask::Submit { job: JobId::new([8; 16]), spec: Box::new(other) });
        next.update.canaries = canaries;
        update(&mut cluster, 0, next);
        cluster.ask(2, drain(3_600_000, false));
        cluster.run(10_000);
        assert_eq!(cluster.places().len(), 6, "{old} to {new}");
    }
}
