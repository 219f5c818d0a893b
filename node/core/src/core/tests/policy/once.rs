//! Work that was declared once runs once.

use gossip_core::spec::{CONTAINER_LABEL, FAILOVER_LABEL, OnLoss, PROJECT_LABEL, SERVICE_LABEL};

use crate::core::tests::*;
use crate::view::impact::Planned;

fn batch() -> JobSpec {
    let mut spec = JobSpec { kind: JobKind::Batch, ..spec(100) };
    spec.groups[0].count = 1;
    spec
}

fn compose_service(cluster: &Cluster) -> JobSpec {
    let mut spec = JobSpec { kind: JobKind::Service, ..batch() };
    spec.labels.extend([PROJECT_LABEL, SERVICE_LABEL].map(|label| (label.into(), "shop".into())));
    spec.groups[0].prefers = Some(cluster.logs[1].node);
    spec
}

/// Runs the job on three nodes, and loses the node of one task. Returns that node.
fn lose_task(cluster: &mut Cluster, spec: JobSpec) -> usize {
    cluster.ask(0, Ask::Submit { job: job(), spec: Box::new(spec) });
    cluster.run(1000);
    let host = cluster.places()[0].0;
    cluster.dead.push(host);
    cluster.run(20_000);
    host
}

#[test]
fn only_a_task_that_was_declared_once_is_awaited() {
    let service = compose_service(&Cluster::new(&[1000; 3]));
    let (mut array, mut with_copies, mut native) = (batch(), service.clone(), service.clone());
    array.groups[0].count = 2;
    with_copies.labels.insert(FAILOVER_LABEL.into(), "true".into());
    native.labels.clear();
    let mut container = JobSpec { kind: JobKind::Service, ..batch() };
    container.labels.insert(CONTAINER_LABEL.into(), "a".repeat(64));
    for (case, spec, running) in [
        ("batch", batch(), 0),
        ("Compose", service.clone(), 0),
        ("--rerun on-loss", JobSpec { heals: true, ..batch() }, 1),
        ("--rerun 1", JobSpec { reruns: Some(1), ..batch() }, 1),
        ("--on-loss replace", JobSpec { abandons_volumes: true, ..service.clone() }, 1),
        ("replicas: 1", JobSpec { heals: true, ..service }, 1),
        ("--copies", with_copies, 1),
        ("native service", native, 1),
        ("docker run --restart always", container.clone(), 0),
        ("Docker Compose's second replica", JobSpec { heals: true, ..container }, 1),
        ("array", array, 2),
    ] {
        let mut cluster = Cluster::new(&[1000; 3]);
        lose_task(&mut cluster, spec);
        assert_eq!(cluster.places().len(), running, "{case}");
    }
}

#[test]
fn no_verdict_rules_out_a_second_task_while_builds_differ() {
    for is_mixed in [false, true] {
        let mut cluster = Cluster::new(&[1000; 3]);
        cluster.run(2000);
        if is_mixed {
            cluster.cores[0].cluster.card_mut().commit = Some("other".to_owned());
        }
        let (core, service) = (&cluster.cores[0], compose_service(&cluster));
        for spec in [batch(), service.clone()] {
            let told = core.promise(&spec).say(&spec);
            assert_eq!(told.contains("no task ever runs twice"), !is_mixed, "{told}");
            assert_eq!(told.contains("until all nodes run one build"), is_mixed, "{told}");
        }
        let waiting = JobSpec { on_loss: OnLoss::Wait, ..service.clone() };
        assert_eq!(core.promise(&waiting).overlap_ms, None);
        let planned = Planned { specs: vec![service], ..Planned::default() };
        let impact = core.impact(cluster.logs[1].node, &planned);
        let reason = impact[0].reason.as_deref().expect("a reason");
        assert_eq!(reason.contains("may run twice"), is_mixed, "{reason}");
    }
}

#[test]
fn an_awaited_task_goes_on_when_its_node_returns() {
    let mut cluster = Cluster::new(&[1000; 3]);
    let host = lose_task(&mut cluster, batch());
    cluster.mend();
    cluster.run(20_000);
    assert_eq!(cluster.places(), [(host, 1)]);
}

#[test]
fn exactly_one_side_of_a_partition_creates_a_volume() {
    for wait_ms in [0, 10_000] {
        let created = |at: usize, dead: [usize; 2]| {
            let mut cluster = Cluster::new(&[1000; 4]);
            cluster.run(6000);
            cluster.dead.extend(dead);
            cluster.run(wait_ms);
            cluster.ask(at, Ask::Submit { job: job(), spec: Box::new(keeping(true)) });
            cluster.run(30_000);
            cluster.places().len()
        };
        assert_eq!(created(0, [2, 3]) + created(2, [0, 1]), 1, "after {wait_ms} ms");
    }
}

#[test]
fn a_returning_node_does_not_create_a_volume_that_it_has_not_heard_of() {
    for (case, away_ms, restarts) in
        [("partition", 20_000, false), ("short partition", 3500, false), ("restart", 0, true)]
    {
        let (mut cluster, second) = (Cluster::new(&[1000, 1000, 8000]), JobId::new([6; 16]));
        cluster.run(6000);
        let known = cluster.past();
        cluster.dead.push(2);
        cluster.ask(0, Ask::Submit { job: job(), spec: Box::new(keeping(true)) });
        cluster.run(1000 + away_ms);
        let home = cluster.places()[0].0;
        cluster.dead.clear();
        cluster.behind = Some(2);
        if restarts {
            cluster.add(2, 8000, 2, known, &Default::default());
        }
        let spec = JobSpec { name: "second".to_owned(), ..keeping(true) };
        cluster.ask(2, Ask::Submit { job: second, spec: Box::new(spec) });
        cluster.run(3000);
        assert_eq!(cluster.places(), [(home, 1)], "{case}");
        cluster.behind = None;
        cluster.dead.push(2);
        cluster.mend();
        cluster.run(10_000);
        assert_eq!(cluster.places(), [(home, 1); 2], "{case}");
    }
}

#[test]
fn work_that_is_removed_and_created_again_still_waits() {
    let service = compose_service(&Cluster::new(&[1000; 3]));
    let mut with_copies = service.clone();
    with_copies.labels.insert(FAILOVER_LABEL.into(), "true".into());
    let container = JobSpec { on_loss: OnLoss::Wait, reruns: Some(0), heal: None, ..batch() };
    for (case, old, new) in [
        ("Compose", service.clone(), service.clone()),
        ("--copies", service, with_copies),
        ("batch", batch(), batch()),
        ("Docker", container.clone(), container),
    ] {
        let (mut cluster, second) = (Cluster::new(&[1, 1000, 500]), JobId::new([6; 16]));
        lose_task(&mut cluster, old);
        cluster.ask(0, Ask::Remove(job()));
        cluster.ask(0, Ask::Submit { job: second, spec: Box::new(new) });
        cluster.run(20_000);
        assert_eq!(cluster.places(), [], "{case}");
        cluster.mend();
        cluster.run(20_000);
        assert_eq!(
            Vec::from_iter(cluster.tasks.keys().map(|(_, id)| id.slot.job)),
            [second],
            "{case}"
        );
    }
}
