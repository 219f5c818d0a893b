//! Jobs stay with their host paths.

use gossip_core::container::LivePaths;
use gossip_core::fact::Grants;
use gossip_core::schedule::Schedule;

use crate::core::tests::cluster::card::drain;
use crate::core::tests::worker::rolling_update::update;
use crate::core::tests::*;
use crate::view::Ended;

/// One replica that reads this path, as an agent without source nodes stored it.
fn reading(source: &str) -> JobSpec {
    let mut spec = keeping(false);
    if let Program::Container(container) = &mut spec.groups[0].tasks[0].run {
        let (source, target) = (source.to_owned(), "/data".to_owned());
        let options = Default::default();
        container.mounts = vec![MountSpec::Bind { source, target, read_only: true, options }];
    }
    spec
}

/// Node 1 submits the job, and is the last choice of an auction.
fn submitted(mut spec: JobSpec, source: Option<usize>) -> Cluster {
    let mut cluster = Cluster::new(&[8000, 1000, 4000]);
    cluster.tells_adverts = true;
    cluster.run(2000);
    spec.groups[0].source_node = source.map(|at| cluster.logs[at].node);
    let stored = cluster.cores[1].vetted(&job(), &spec).expect("valid");
    let first = Generation { counter: 1, spec: stored.to_blob().expect("small").0 };
    cluster.intents.entry(job()).or_default().authors.insert(first, cluster.logs[1].node);
    cluster.ask(1, Ask::Submit { job: job(), spec: Box::new(spec) });
    cluster.run(2000);
    cluster
}

fn current(cluster: &Cluster) -> JobSpec {
    cluster.cores[0].state().spec_of(&job()).expect("submitted").1.as_asked()
}

#[test]
fn replicas_arrays_and_scheduled_runs_start_on_the_node_with_the_path() {
    let mut replicas = reading("/srv/data");
    replicas.groups[0].count = 3;
    let array = JobSpec { kind: JobKind::Batch, ..replicas.clone() };
    let schedule = Some(Box::new(Schedule::new("*/10 * * * * *".to_owned(), None)));
    let cron = JobSpec { schedule, ..array.clone() };
    for spec in [replicas, array, cron] {
        for source in [Some(1), None] {
            let mut cluster = submitted(spec.clone(), source);
            cluster.run(10_000);
            assert_eq!(cluster.places(), [(1, 1), (1, 2), (1, 3)], "{source:?} {spec:?}");
        }
    }
}

#[test]
fn a_replica_waits_for_its_path_until_a_constraint_selects_other_nodes() {
    for source in [Some(1), None] {
        let mut cluster = submitted(reading("/srv/data"), source);
        cluster.dead.push(1);
        cluster.run(30_000);
        assert_eq!(cluster.places(), []);
        let tasks = cluster.cores[0].task_views(&job(), Ended::Hidden);
        assert!(tasks[0].detail.contains("/srv/data"), "{tasks:?}");
        let mut next = current(&cluster);
        next.groups[0].constraints.extend("node.hostname==n2".parse());
        update(&mut cluster, 0, next);
        cluster.run(100_000);
        assert_eq!(cluster.places(), [(2, 1)], "{source:?}");
    }
}

#[test]
fn a_replica_follows_its_path_to_the_successor_of_a_removed_node() {
    let mut spec = reading("/srv/data");
    spec.groups[0].tasks[0].has_image_volumes = true;
    let mut cluster = submitted(spec, Some(1));
    cluster.dead.push(1);
    cluster.run(10_000);
    cluster.ask(0, Ask::RemoveNode { node: cluster.logs[1].node, grants: Grants::Keep });
    cluster.run(10_000);
    assert_eq!(cluster.places(), []);
    let mut next = current(&cluster);
    next.groups[0].source_node = Some(cluster.logs[2].node);
    update(&mut cluster, 0, next);
    cluster.run(100_000);
    assert_eq!(cluster.places(), [(2, 1)]);
}

#[test]
fn a_drain_moves_no_replica_away_from_its_path() {
    for source in [Some(1), None] {
        let mut cluster = submitted(reading("/srv/data"), source);
        cluster.ask(1, drain(20_000, false));
        cluster.run(10_000);
        assert_eq!(cluster.places(), [(1, 1)]);
        cluster.run(30_000);
        assert_eq!(cluster.places(), []);
    }
}

#[test]
fn without_a_source_node_replicas_stay_where_they_ran_until_that_node_is_removed() {
    let mut cluster = submitted(keeping(false), None);
    assert_eq!(cluster.places(), [(0, 1)]);
    let mut next = reading("/srv/data");
    next.groups[0].count = 2;
    update(&mut cluster, 2, next);
    cluster.run(20_000);
    assert_eq!(cluster.places(), [(0, 1), (0, 2)]);
    cluster.dead.push(0);
    cluster.run(30_000);
    assert_eq!(cluster.places(), []);
    cluster.ask(1, Ask::RemoveNode { node: cluster.logs[0].node, grants: Grants::Keep });
    cluster.run(100_000);
    assert_eq!(cluster.places().len(), 2);
}

#[test]
fn the_time_zone_ties_nothing() {
    assert_eq!(submitted(reading("/etc/localtime"), None).places(), [(0, 1)]);
}

#[test]
fn a_replica_that_reads_files_in_place_never_moves_to_their_older_copies() {
    for (is_drained, gives_up) in [(false, false), (false, true), (true, false), (true, true)] {
        let mut cluster = Cluster::new(&[8000, 1000, 4000]);
        cluster.tells_adverts = true;
        cluster.run(2000);
        let (mut spec, node) = (reading("/srv/conf"), cluster.logs[1].node);
        spec.groups[0].prefers = Some(node);
        if let Program::Container(container) = &mut spec.groups[0].tasks[0].run {
            let sources = [("/conf".to_owned(), "/srv/conf".to_owned())].into();
            container.mounts.clear();
            container.live_paths = Some(Box::new(LivePaths { node, sources }));
        }
        cluster.ask(1, Ask::Submit { job: job(), spec: Box::new(spec) });
        cluster.run(5000);
        assert_eq!(cluster.places(), [(1, 1)]);
        if is_drained {
            cluster.ask(1, drain(20_000, gives_up));
        } else {
            cluster.dead.push(1);
            cluster.run(10_000);
            if gives_up {
                cluster.ask(0, Ask::RemoveNode { node, grants: Grants::Keep });
            }
        }
        cluster.run(60_000);
        assert!(cluster.places().iter().all(|(node, _)| *node == 1), "{is_drained} {gives_up}");
    }
}
