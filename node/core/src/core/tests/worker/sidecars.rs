//! Tasks beside a copy's first one.

use crate::core::tests::*;

/// One copy with a sidecar, on a node that has room for no second.
fn beside(kind: JobKind) -> (Cluster, AllocationId) {
    let mut cluster = Cluster::new(&[300]);
    let mut spec = JobSpec { kind, ..spec(100) };
    let sidecar = TaskSpec { name: "log".to_owned(), ..spec.groups[0].tasks[0].clone() };
    spec.groups[0].count = 1;
    spec.groups[0].tasks.push(sidecar);
    cluster.ask(0, Ask::Submit { job: job(), spec: Box::new(spec) });
    assert_eq!((cluster.cores[0].ledger().used().cpu_milli, starts(&cluster)), (200, vec![0]));
    let (_, id) = cluster.tasks.keys().next().expect("it runs").clone();
    (cluster, id)
}

fn starts(cluster: &Cluster) -> Vec<u32> {
    cluster.sidecars.values().copied().collect()
}

fn claim(cluster: &Cluster) -> Claim {
    cluster.cores[0].state().all_claims().next().expect("claimed").1.clone()
}

fn let_sidecars_end(cluster: &mut Cluster, ms: u64) {
    cluster.mail.extend(std::mem::take(&mut cluster.late));
    cluster.run(ms);
}

#[test]
fn one_that_ends_is_started_again_alone_and_its_copy_is_not_ready_until_it_stays() {
    let (mut cluster, id) = beside(JobKind::Service);
    assert!(claim(&cluster).is_ready());
    cluster.sidecars.clear();
    let end = Some(TaskEnd::Exited { code: 3 });
    let ended = Input::Sidecar { id, name: "log".to_owned(), start: 0, end };
    for _told_twice in 0..2 {
        cluster.mail.push_back((0, ended.clone()));
        cluster.run(1000);
    }
    let ailing = claim(&cluster);
    assert_eq!((starts(&cluster), ailing.restarts, ailing.is_ready()), (vec![1], 0, false));
    assert_eq!(ailing.ailing.as_deref(), Some("sidecar log: exited with 3"));
    cluster.run(4000);
    assert!(claim(&cluster).is_ready());
}

#[test]
fn a_copy_neither_starts_again_nor_ends_before_its_sidecars_have() {
    for kind in [JobKind::Service, JobKind::Batch] {
        let (mut cluster, id) = beside(kind);
        cluster.tasks.clear();
        cluster.mail.push_back((0, Input::Ended { id, end: TaskEnd::Exited { code: 7 } }));
        cluster.run(5000);
        let used = cluster.cores[0].ledger().used().cpu_milli;
        assert_eq!((cluster.tasks.len(), cluster.late.len(), used), (0, 1, 200), "{kind:?}");
        assert!(!claim(&cluster).is_ready());
        // A batch that has ended is not lost to a drain.
        cluster.mail.extend((kind == JobKind::Batch).then_some((0, Input::Drain)));
        let_sidecars_end(&mut cluster, 1000);
        match kind {
            JobKind::Service => assert_eq!((cluster.tasks.len(), starts(&cluster)), (1, vec![1])),
            JobKind::Batch => {
                assert_eq!(cluster.cores[0].job_view(&job()).expect("known").exit_code, Some(7));
            }
        }
    }
}

#[test]
fn a_restarted_agent_keeps_those_that_run_starts_the_missing_and_stops_what_serves_nobody() {
    let done = Found::Ended(TaskEnd::Exited { code: 0 });
    for (main, runs, left) in
        [(Found::Running, true, 1), (Found::Running, false, 1), (done, true, 0)]
    {
        let (mut cluster, id) = beside(JobKind::Batch);
        cluster.sidecars.retain(|_, _| runs);
        cluster.add(0, 300, 2, cluster.past(), &[(id, (0, main))].into());
        cluster.run(1000);
        assert_eq!((cluster.sidecars.len(), cluster.cores[0].allocations().len()), (left, 1));
        let_sidecars_end(&mut cluster, 10);
        assert_eq!(cluster.cores[0].allocations().len(), left);
    }
}

#[test]
fn one_that_never_stays_up_fails_an_update() {
    let (mut cluster, _) = beside(JobKind::Service);
    let mut next = cluster.cores[0].state().spec_of(&job()).expect("known").1.clone();
    next.update.anew += 1;
    crate::core::tests::worker::rolling_update::update(&mut cluster, 0, next);
    let_sidecars_end(&mut cluster, 1000);
    for is_stuck in [false, false, true] {
        let ((at, id, name), start) = cluster.sidecars.pop_last().expect("it runs");
        let end = Some(TaskEnd::Exited { code: 3 });
        cluster.mail.push_back((at, Input::Sidecar { id, name, start, end }));
        cluster.run(1500);
        let updating = cluster.cores[0].job_view(&job()).and_then(|it| it.updating);
        assert_eq!(updating.map(|it| it.stuck), Some(is_stuck));
    }
}
