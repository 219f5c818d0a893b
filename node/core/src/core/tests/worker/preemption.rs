//! What matters more, where there is no room for all.

use gossip_core::spec::{JobKind, OnLoss};

use crate::core::tests::wires::Cluster;
use crate::core::tests::*;

const IMPORTANT: JobId = JobId::new([8; 16]);

/// Copies that take half a node each.
fn of_priority(name: &str, priority: u8, count: u32) -> JobSpec {
    let mut spec = spec(500);
    (spec.name, spec.priority) = (name.to_owned(), priority);
    spec.groups[0].count = count;
    spec
}

fn count(cluster: &Cluster, job: JobId) -> usize {
    cluster.tasks.keys().filter(|(_, id)| id.slot.job == job).count()
}

/// Two full nodes, and what runs of each once the other job was submitted.
fn crowded(lesser: JobSpec, important: JobSpec) -> (Cluster, [usize; 2]) {
    let mut cluster = Cluster::new(&[1000, 1000]);
    cluster.ask(0, Ask::Submit { job: job(), spec: Box::new(lesser) });
    assert_eq!(count(&cluster, job()), 4);
    cluster.ask(1, Ask::Submit { job: IMPORTANT, spec: Box::new(important) });
    cluster.run(3000);
    let counts = [count(&cluster, job()), count(&cluster, IMPORTANT)];
    (cluster, counts)
}

#[test]
fn what_matters_less_makes_way_as_far_as_it_has_to_and_comes_back() {
    let mut batch = of_priority("lesser", 20, 4);
    batch.kind = JobKind::Batch;
    for lesser in [of_priority("lesser", 20, 4), batch] {
        let (mut cluster, counts) = crowded(lesser, of_priority("important", 80, 1));
        assert_eq!(counts, [3, 1]);
        let ends: Vec<_> = cluster.cores[0].state().all_outcomes().collect();
        assert!(
            matches!(&ends[..], [(_, it)] if matches!(it.end, TaskEnd::Lost { .. })),
            "{ends:?}"
        );
        cluster.ask(0, Ask::Stop(IMPORTANT));
        cluster.run(6000);
        assert_eq!(count(&cluster, job()), 4);
    }
}

#[test]
fn several_copies_have_as_much_room_made_as_they_need() {
    let (_, counts) = crowded(of_priority("lesser", 20, 4), of_priority("important", 21, 3));
    assert_eq!(counts, [1, 3]);
    let mut whole = of_priority("important", 80, 1);
    whole.groups[0].tasks[0].resources.cpu_milli = 1000;
    let (_, counts) = crowded(of_priority("lesser", 20, 4), whole);
    assert_eq!(counts, [2, 1], "both of one node, and none of the other");
}

#[test]
fn nothing_makes_way_for_its_equals_nor_what_must_stay_where_it_is() {
    let mut waits = of_priority("lesser", 20, 4);
    waits.on_loss = OnLoss::Wait;
    let mut keeps = keeping(true);
    (keeps.priority, keeps.groups[0].count) = (20, 4);
    keeps.groups[0].tasks[0].resources.cpu_milli = 500;
    for lesser in [of_priority("lesser", 80, 4), of_priority("lesser", 81, 4), waits, keeps] {
        let (_, counts) = crowded(lesser, of_priority("important", 80, 1));
        assert_eq!(counts, [4, 0]);
    }
}

#[test]
fn nothing_goes_where_there_is_room_elsewhere() {
    // One place is free on each node, and three jobs come at once.
    let mut cluster = Cluster::new(&[1000, 1000, 1000]);
    let mut lesser = of_priority("lesser", 20, 3);
    lesser.groups[0].max_per_node = std::num::NonZeroU32::new(1);
    cluster.ask(0, Ask::Submit { job: job(), spec: Box::new(lesser) });
    for number in 0..3 {
        let spec = Box::new(of_priority(&format!("important-{number}"), 80, 1));
        let ask = Ask::Submit { job: JobId::new([20 + number; 16]), spec };
        cluster.mail.push_back((0, Input::Asked { request: 0, ask, ack: Ack::default() }));
    }
    cluster.run(6000);
    assert_eq!((count(&cluster, job()), cluster.tasks.len()), (3, 6));
}

#[test]
fn each_node_loses_as_much_as_it_gets_copies() {
    let mut global = of_priority("collector", 80, 1);
    global.global = true;
    let (_, counts) = crowded(of_priority("lesser", 20, 4), global);
    assert_eq!(counts, [2, 2], "one of each node");
}

/// A batch's only task made way when its agent died; what is there when the next one starts.
fn restarted(found: Found) -> Cluster {
    let mut cluster = Cluster::new(&[1000]);
    let mut batch = of_priority("lesser", 20, 1);
    batch.kind = JobKind::Batch;
    cluster.ask(0, Ask::Submit { job: job(), spec: Box::new(batch) });
    let mut past = cluster.past();
    for (_, update) in &mut past {
        if let Update::Opened { holdings, .. } = update {
            holdings.iter_mut().for_each(|claim| claim.state = ClaimState::Stopping);
        }
    }
    let id = cluster.cores[0].allocations().keys().next().expect("one").clone();
    cluster.tasks.clear();
    cluster.add(0, 1000, 2, past, &BTreeMap::from([(id, (0, found))]));
    cluster.run(3000);
    cluster
}

#[test]
fn an_agent_that_starts_anew_takes_no_stop_for_an_end() {
    let killed = Found::Ended(TaskEnd::signalled(15));
    for (found, runs_again) in
        [(killed, true), (Found::Running, true), (Found::Ended(TaskEnd::Exited { code: 0 }), true)]
    {
        let cluster = restarted(found.clone());
        let view = cluster.cores[0].job_view(&job()).expect("known");
        assert_eq!((view.running, view.succeeded), (runs_again.into(), (!runs_again).into()));
        assert_eq!(cluster.places().len(), usize::from(runs_again), "{found:?}");
    }
}

#[test]
fn room_is_made_for_a_task_that_is_rescheduled() {
    let mut cluster = Cluster::new(&[500]);
    let reschedules = 1.try_into().ok();
    let spec = JobSpec { kind: JobKind::Batch, reschedules, ..of_priority("important", 80, 1) };
    cluster.ask(0, Ask::Submit { job: IMPORTANT, spec: Box::new(spec) });
    cluster.join(500);
    cluster.ask(0, Ask::Submit { job: job(), spec: Box::new(of_priority("lesser", 20, 1)) });
    cluster.ask(0, crate::core::tests::cluster::card::drain(3_600_000, false));
    cluster.run(5000);
    assert_eq!(count(&cluster, job()), 1);
    let ((at, id), ()) = cluster.tasks.pop_first().expect("it runs");
    cluster.mail.push_back((at, Input::Ended { id, end: TaskEnd::Exited { code: 3 } }));
    cluster.run(10_000);
    assert_eq!([count(&cluster, job()), count(&cluster, IMPORTANT)], [0, 1]);
}
