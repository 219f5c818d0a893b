//! What a node's conditions and its real use of memory change, and which problems follow.

use gossip_core::condition::NodeCondition;

use crate::core::tests::*;
use crate::problems::{self, Code, Condition};
use crate::worker::memory::MemoryUse;

fn advertising(nodes: usize) -> Cluster {
    let mut cluster = Cluster::new(&vec![1000; nodes]);
    cluster.tells_adverts = true;
    cluster.run(1100);
    cluster
}

fn submit(cluster: &mut Cluster) {
    cluster.ask(0, Ask::Submit { job: job(), spec: Box::new(JobSpec { heal: None, ..spec(100) }) });
}

fn observe(cluster: &mut Cluster, node: usize, symptom: Option<NodeCondition>, ms: u64) {
    cluster.mail.push_back((node, Input::Symptoms(symptom.into_iter().collect())));
    cluster.run(ms);
}

fn tasks_on(cluster: &Cluster, node: usize) -> usize {
    cluster.places().iter().filter(|(at, _)| *at == node).count()
}

fn measure(cluster: &mut Cluster, node: usize, used_mib: u64, available_mib: u64) {
    let ids = cluster.cores[node].allocations().keys().cloned();
    let tasks = ids.map(|id| (id, (used_mib << 20, (used_mib - 1) << 20))).collect();
    let used = MemoryUse { limit: 1 << 30, available: available_mib << 20, tasks };
    cluster.mail.push_back((node, Input::Memory(used)));
    cluster.run(1100);
}

#[test]
fn a_condition_follows_its_symptom_late_and_moves_roles() {
    let mut cluster = advertising(2);
    let closed = Some(NodeCondition::PortClosed);
    for (symptom, ms, candidates) in
        [(closed, 2000, 2), (None, 100, 2), (closed, 3100, 1), (None, 9000, 1), (None, 1100, 2)]
    {
        observe(&mut cluster, 1, symptom, ms);
        assert_eq!(
            cluster.cores[0].role_candidates(|_| true).len(),
            candidates,
            "{symptom:?} {ms}"
        );
    }
}

#[test]
fn an_unfit_node_is_the_last_choice_unless_all_are_unfit() {
    for (unfit, tasks) in [(2..3, 0), (0..3, 1)] {
        let mut cluster = advertising(3);
        unfit.for_each(|node| observe(&mut cluster, node, Some(NodeCondition::TunnelDown), 100));
        submit(&mut cluster);
        assert_eq!((cluster.tasks.len(), tasks_on(&cluster, 2)), (3, tasks));
    }
}

#[test]
fn a_task_on_a_hung_disk_is_replaced_and_stays_if_the_disk_recovers() {
    let mut cluster = advertising(3);
    submit(&mut cluster);
    let originals = cluster.tasks.clone();
    cluster.behind = Some(0);
    observe(&mut cluster, 0, Some(NodeCondition::DiskHung), 8000);
    assert_eq!((cluster.tasks.len(), tasks_on(&cluster, 0)), (4, 1));
    observe(&mut cluster, 0, None, 13_000);
    assert_eq!(cluster.tasks, originals);
}

#[test]
fn a_replacement_waits_for_the_memory_that_its_original_used() {
    let mut cluster = advertising(3);
    submit(&mut cluster);
    (0..3).for_each(|node| measure(&mut cluster, node, 400, 300));
    cluster.dead.push(2);
    cluster.run(15_000);
    assert_eq!(cluster.places().len(), 2);
    assert!(!cluster.cores[0].opinion_on(cluster.clock().moment, &job()).expect("known").would_bid);
    measure(&mut cluster, 1, 400, 500);
    cluster.run(6000);
    assert_eq!([0, 1].map(|node| tasks_on(&cluster, node)), [1, 2]);
}

#[test]
fn two_replacements_do_not_count_on_the_same_memory() {
    let mut cluster = advertising(3);
    submit(&mut cluster);
    (0..3).for_each(|node| measure(&mut cluster, node, 300, 500));
    cluster.dead = vec![1, 2];
    cluster.run(80_000);
    assert_eq!(tasks_on(&cluster, 0), 2);
}

#[test]
fn an_update_goes_on_although_neighbours_use_all_memory() {
    let mut cluster = advertising(1);
    submit(&mut cluster);
    let before = cluster.tasks.clone();
    measure(&mut cluster, 0, 600, 0);
    let mut next = JobSpec { heal: None, ..spec(101) };
    next.update.monitor_ms = 0;
    cluster.ask(0, Ask::Submit { job: job(), spec: Box::new(next) });
    cluster.run(10_000);
    assert_eq!(cluster.tasks.keys().filter(|task| !before.contains_key(task)).count(), 3);
}

#[test]
fn a_task_that_crashes_every_65_seconds_is_a_problem_until_it_stops() {
    let mut cluster = advertising(1);
    submit(&mut cluster);
    let (_, id) = cluster.tasks.keys().next().expect("a task").clone();
    let codes = |cluster: &Cluster, later_ms| {
        let all = cluster.cores[0].job_conditions(WallTime(cluster.now + later_ms));
        all.iter().map(|condition| condition.problem().code).collect::<Vec<_>>()
    };
    for _ in 0..3 {
        assert_eq!(codes(&cluster, 0), []);
        cluster
            .mail
            .push_back((0, Input::Ended { id: id.clone(), end: TaskEnd::Exited { code: 1 } }));
        cluster.run(65_000);
    }
    assert_eq!((codes(&cluster, 0), codes(&cluster, 70_000)), (vec![Code::TaskCrashing], vec![]));
}

#[test]
fn only_what_follows_from_a_lost_node_is_its_effect() {
    let of = |code, subject, since| {
        Condition::new(code, subject, String::new(), "")
            .of_job(gossip_core::id::JobId::new([1; 16]), "default")
            .since(WallTime(since))
    };
    let conditions = [
        of(Code::NodeLost, "h2", 10),
        of(Code::TaskPending, "db", 15).in_project(Some("shop")).due_to(vec!["h2".to_owned()]),
        of(Code::TaskCrashing, "web", 20).in_project(Some("shop")),
        of(Code::TaskCrashing, "earlier", 5).in_project(Some("shop")),
        of(Code::TaskCrashing, "unrelated", 20),
    ];
    let mut all = conditions.clone().map(|condition| condition.problem().clone());
    problems::attribute(&mut all, &conditions);
    assert_eq!(all[0].effects, [all[2].as_effect(), all[1].as_effect()]);
    assert_eq!(all.map(|problem| problem.caused_by.is_some()), [false, true, true, false, false]);
}
