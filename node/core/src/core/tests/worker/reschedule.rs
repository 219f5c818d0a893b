//! What a machine has no room to start: who gets it, and when it has failed for good.

use std::time::Duration;

use gossip_core::fact::TaskEnd;
use gossip_core::slot::SlotId;
use gossip_core::spec::{JobKind, JobSpec};

use crate::core::tests::wires::Cluster;
use crate::core::tests::{job, keeping, spec, stateless};
use crate::effect::{Ask, Input};
use crate::view::{Ended, JobState};
use crate::worker::ledger::AllocationId;

fn full() -> TaskEnd {
    TaskEnd::NotStarted { code: 125, reason: "the disk is full".into() }
}

fn batch(count: u32) -> JobSpec {
    let mut spec = spec(100);
    spec.kind = JobKind::Batch;
    spec.groups[0].count = count;
    spec
}

/// A cluster whose tasks begin when the test says so, with a batch job.
fn submitted(capacities: &[u64], count: u32) -> Cluster {
    let mut cluster = Cluster::new(capacities);
    cluster.starts_wait = true;
    cluster.ask(0, Ask::Submit { job: job(), spec: Box::new(batch(count)) });
    cluster
}

/// What begins: where, and under which claims.
fn beginning(cluster: &Cluster) -> Vec<(usize, AllocationId)> {
    cluster.tasks.keys().cloned().collect()
}

/// What begins on that machine cannot.
fn fail_on(cluster: &mut Cluster, machine: usize) -> usize {
    let there: Vec<_> = beginning(cluster).into_iter().filter(|(at, _)| *at == machine).collect();
    for (at, id) in &there {
        cluster.tasks.remove(&(*at, id.clone()));
        cluster.late.retain(|(_, input)| !matches!(input, Input::Started(it) if it == id));
        cluster.mail.push_back((*at, Input::NotHere { id: id.clone(), end: full() }));
    }
    cluster.run(100);
    there.len()
}

/// Everything that begins comes to run, and ends well.
fn succeed(cluster: &mut Cluster) {
    let late = std::mem::take(&mut cluster.late);
    cluster.mail.extend(late);
    cluster.run(10);
    for (at, id) in beginning(cluster) {
        cluster.tasks.remove(&(at, id.clone()));
        cluster.mail.push_back((at, Input::Ended { id, end: TaskEnd::Exited { code: 0 } }));
    }
    cluster.run(100);
}

#[test]
fn what_one_machine_cannot_start_another_does_at_once() {
    let mut cluster = submitted(&[1000, 1000, 1000], 1);
    let (first, _) = beginning(&cluster)[0];
    assert_eq!(fail_on(&mut cluster, first), 1);
    let (second, id) = beginning(&cluster)[0].clone();
    assert_ne!(first, second, "within a tenth of a second, and not on the same");
    let opinion = cluster.cores[first].opinion_on(cluster.clock().moment, &job()).expect("known");
    assert!(!opinion.would_bid && opinion.reason.contains("the disk is full"), "{opinion:?}");
    succeed(&mut cluster);
    let view = cluster.cores[first].job_view(&job()).expect("known");
    assert_eq!((view.state, view.failed), (JobState::Succeeded, 0));
    let ends = cluster.cores[0].task_views(&id.slot.job, Ended::Shown);
    let states: Vec<_> = ends.iter().map(|task| task.state.as_str()).collect();
    assert_eq!(states, ["given back", "succeeded"]);
}

#[test]
fn what_no_machine_can_start_has_failed_at_once_and_each_tried_it_once() {
    let mut cluster = submitted(&[1000, 1000, 1000], 1);
    let mut tried = Vec::new();
    while let Some((at, _)) = beginning(&cluster).first().cloned() {
        tried.push(at);
        fail_on(&mut cluster, at);
    }
    tried.sort_unstable();
    assert_eq!(tried, [0, 1, 2]);
    let view = cluster.cores[1].job_view(&job()).expect("known");
    assert_eq!((view.state, view.exit_code), (JobState::Failed, Some(125)));
}

#[test]
fn what_ran_here_and_kept_files_waits_for_room_here() {
    for keeps in [true, false] {
        let mut cluster = Cluster::new(&[1000, 1000]);
        let spec = if keeps { keeping(true) } else { stateless() };
        cluster.ask(0, Ask::Submit { job: job(), spec: Box::new(spec) });
        let (home, id) = beginning(&cluster)[0].clone();
        // It ends, and when it is to be started again somebody has its port.
        cluster.starts_wait = true;
        cluster.tasks.clear();
        cluster.mail.push_back((home, Input::Ended { id, end: TaskEnd::Exited { code: 1 } }));
        cluster.run(500);
        assert_eq!(fail_on(&mut cluster, home), 1);
        cluster.run(2000);
        let there: Vec<_> = beginning(&cluster).into_iter().map(|(at, _)| at).collect();
        assert_eq!(there, [if keeps { home } else { 1 - home }], "keeps files: {keeps}");
    }
}

#[test]
fn alone_or_stopped_a_failure_is_an_end() {
    let mut cluster = submitted(&[1000], 1);
    assert_eq!(fail_on(&mut cluster, 0), 1);
    assert_eq!(cluster.cores[0].job_view(&job()).expect("known").state, JobState::Failed);

    let mut cluster = submitted(&[1000, 1000], 1);
    let (at, _) = beginning(&cluster)[0];
    cluster.ask(0, Ask::Stop(job()));
    assert_eq!(fail_on(&mut cluster, at), 1);
    assert_eq!(beginning(&cluster), [], "nobody wants it any more");
}

#[test]
fn a_machine_without_room_fails_nothing_of_a_batch_that_others_run_by_and_by() {
    // Two at once fit on the good machine; the other would take and fail all that is left.
    let mut cluster = submitted(&[200, 1000], 12);
    for _ in 0..400 {
        fail_on(&mut cluster, 1);
        succeed(&mut cluster);
        cluster.run(400);
        if cluster.cores[0].job_view(&job()).expect("known").state == JobState::Succeeded {
            break;
        }
    }
    let view = cluster.cores[0].job_view(&job()).expect("known");
    assert_eq!((view.succeeded, view.failed), (12, 0));
    let most = (1..=12).map(|index| {
        let slot = SlotId { job: job(), group: crate::core::tests::GroupName::main(), index };
        cluster.cores[0].state().outcomes(&slot).count()
    });
    assert!(
        most.clone().all(|count| count <= crate::worker::allocations::reschedule::TIMES_MAX),
        "{most:?}"
    );
}

#[test]
fn room_that_was_made_is_used_again() {
    // Nobody else can: the other's capacity is too small.
    let mut cluster = submitted(&[1000, 50], 1);
    assert_eq!(fail_on(&mut cluster, 0), 1);
    assert_eq!(beginning(&cluster), []);
    assert_eq!(cluster.cores[1].job_view(&job()).expect("known").state, JobState::Pending);
    let away =
        u64::try_from(crate::worker::bidding::backoff::AWAY_FIRST.as_millis()).expect("small");
    let retry = u64::try_from(crate::scheduler::queue::RETRY_MAX.as_millis()).expect("small");
    cluster.run(away + retry);
    assert_eq!(beginning(&cluster).len(), 1, "it is tried again");
    succeed(&mut cluster);
    assert_eq!(cluster.cores[1].job_view(&job()).expect("known").state, JobState::Succeeded);
    assert!(Duration::from_millis(away) < crate::cluster::liveness::LOST_AFTER);
}

#[test]
fn a_slot_is_given_back_only_so_often() {
    let mut cluster = submitted(&[1000, 50], 1);
    let mut times = 0;
    while cluster.cores[1].job_view(&job()).expect("known").state != JobState::Failed {
        times += fail_on(&mut cluster, 0);
        cluster.run(1000);
        assert!(cluster.now < 3_600_000, "it never ends");
    }
    assert_eq!(times, crate::worker::allocations::reschedule::TIMES_MAX + 1);
}

#[test]
fn a_copy_that_fails_is_tried_on_other_nodes_as_often_as_its_job_says() {
    use gossip_core::spec::JobKind::{Batch, Service};
    for (kind, places) in [(Batch, &[0, 1, 2][..]), (Service, &[0, 0, 0, 1, 1, 1, 2, 2, 2, 2])] {
        let mut cluster = Cluster::new(&[4000, 2000, 1000]);
        cluster.tells_adverts = true;
        let mut spec = spec(100);
        (spec.kind, spec.reschedules, spec.groups[0].count) = (kind, 2.try_into().ok(), 1);
        cluster.ask(0, Ask::Submit { job: job(), spec: Box::new(spec) });
        for place in places {
            cluster.run(3000);
            let ((at, id), ()) = cluster.tasks.pop_first().expect("it runs");
            assert_eq!(at, *place, "{kind:?}");
            cluster.mail.push_back((at, Input::Ended { id, end: TaskEnd::Exited { code: 3 } }));
        }
        cluster.run(3000);
        let code = cluster.cores[0].job_view(&job()).expect("known").exit_code;
        assert_eq!(code, (kind == Batch).then_some(3));
    }
}

#[test]
fn a_copy_that_is_never_well_is_rescheduled_however_long_its_checks_take() {
    use gossip_core::health::{Concern, Health, HealthState::*};
    for (states, then) in [(&[Unhealthy][..], 1), (&[Healthy, Unhealthy], 0)] {
        let (mut cluster, mut spec) = (Cluster::new(&[4000, 1000]), spec(100));
        cluster.tells_adverts = true;
        (spec.reschedules, spec.groups[0].count) = (1.try_into().ok(), 1);
        cluster.ask(0, Ask::Submit { job: job(), spec: Box::new(spec) });
        for state in states.repeat(3) {
            cluster.run(65_000);
            let (at, id) = cluster.tasks.keys().next().expect("it runs").clone();
            let health = Health { state, output: String::new() };
            cluster.mail.push_back((at, Input::Checked { id, concern: Concern::Health, health }));
        }
        cluster.run(5000);
        assert_eq!(cluster.places(), [(then, 1)]);
    }
}
