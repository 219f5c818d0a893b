//! Arrays of which only some may run at a time.

use crate::core::tests::*;

#[test]
fn of_an_array_no_more_run_at_a_time_than_it_says_whoever_places_them() {
    let mut cluster = Cluster::new(&[1, 1000, 1000]);
    let max_concurrent = 3.try_into().ok();
    let mut spec = JobSpec { kind: JobKind::Batch, max_concurrent, ..spec(100) };
    spec.groups[0].count = 10;
    cluster.ask(0, Ask::Submit { job: job(), spec: Box::new(spec) });
    let tasks = cluster.cores[1].task_views(&job(), crate::view::Ended::Hidden);
    assert_eq!(tasks.iter().filter(|it| it.detail.contains("--max-concurrent")).count(), 7);
    for left in (1..=10).rev() {
        if left == 7 {
            cluster.dead.push(0);
        }
        cluster.run(6000);
        assert_eq!(cluster.tasks.len(), left.min(3), "of {left}");
        let ((at, id), ()) = cluster.tasks.pop_first().expect("some run");
        cluster.mail.push_back((at, Input::Ended { id, end: TaskEnd::Exited { code: 0 } }));
    }
}

#[test]
fn one_that_is_lost_for_the_last_time_and_cannot_be_called_so_keeps_no_other_waiting() {
    let mut cluster = Cluster::new(&[1000, 3000, 2000]);
    let (max_concurrent, reruns) = (1.try_into().ok(), Some(1));
    let spec = JobSpec { kind: JobKind::Batch, max_concurrent, reruns, ..spec(100) };
    cluster.ask(0, Ask::Submit { job: job(), spec: Box::new(spec) });
    for at in [1, 2] {
        assert_eq!(cluster.places(), [(at, 1)]);
        cluster.dead.push(at);
        cluster.run(9000);
    }
    assert_eq!(cluster.places(), [(0, 2)]);
}

#[test]
fn a_driver_that_has_not_heard_of_a_task_that_is_over_is_told_so_and_does_not_run_it_again() {
    let mut cluster = Cluster::new(&[1, 1000]);
    let spec = JobSpec { kind: JobKind::Batch, ..spec(100) };
    cluster.behind = Some(0);
    cluster.ask(0, Ask::Submit { job: job(), spec: Box::new(spec) });
    assert_eq!(cluster.tasks.len(), 3);
    while let Some(((at, id), ())) = cluster.tasks.pop_first() {
        cluster.mail.push_back((at, Input::Ended { id, end: TaskEnd::Exited { code: 1 } }));
    }
    cluster.run(12_000);
    assert_eq!(cluster.places(), []);
}
