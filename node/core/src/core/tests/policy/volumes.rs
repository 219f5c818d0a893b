//! Jobs go to where their volumes are.

use gossip_core::fact::Grants;

use crate::core::tests::worker::rolling_update::update;
use crate::core::tests::*;
use crate::effect::{Description, Drain};
use crate::policy::promise::Promise;
use crate::view::Ended;

fn place(cluster: &mut Cluster, (number, count): (u8, u32), mut spec: JobSpec) -> Vec<usize> {
    let job = JobId::new([number; 16]);
    (spec.name, spec.groups[0].count) = (format!("job-{number}"), count);
    cluster.ask(0, Ask::Submit { job, spec: Box::new(spec) });
    cluster.tasks.keys().filter(|(_, id)| id.slot.job == job).map(|(at, _)| *at).collect()
}

#[test]
fn readers_and_writers_run_where_their_volume_is() {
    let mut cluster = Cluster::new(&[8000, 4000, 1000]);
    let reader = || JobSpec { kind: JobKind::Batch, ..keeping(false) };
    cluster.cores[2].worker.bidding.bidder_mut().stock.volumes.insert("data".to_owned());
    assert_eq!(place(&mut cluster, (1, 2), reader()), [2, 2]);
    assert_eq!(place(&mut cluster, (2, 2), keeping(false)), [2, 2]);
    assert_eq!(place(&mut cluster, (3, 1), keeping(true)), [2]);
    cluster.cores[0].worker.bidding.bidder_mut().stock.volumes.insert("data".to_owned());
    assert_eq!(place(&mut cluster, (4, 1), reader()), [2]);
}

/// Two nodes. The job's only replica runs on node 1.
fn on_second_node(spec: JobSpec) -> Cluster {
    let mut cluster = Cluster::new(&[1000, 2000]);
    cluster.tells_adverts = true;
    cluster.run(2000);
    cluster.ask(0, Ask::Submit { job: job(), spec: Box::new(spec) });
    cluster.run(2000);
    assert_eq!(cluster.places(), [(1, 1)]);
    cluster
}

#[test]
fn a_task_with_a_volume_waits_for_its_lost_node_until_that_is_removed() {
    let mut from_image = keeping(false);
    from_image.groups[0].tasks[0].has_image_volumes = true;
    for spec in [keeping(true), from_image, JobSpec { kind: JobKind::Batch, ..keeping(true) }] {
        assert_eq!(Promise::of(&spec, &Default::default()).gap_ms, None);
        let mut cluster = on_second_node(spec);
        cluster.dead.push(1);
        cluster.run(20_000);
        assert_eq!(cluster.places(), []);
        let tasks = cluster.cores[0].task_views(&job(), Ended::Hidden);
        assert!(tasks[0].detail.contains("node rm --force n1"), "{tasks:?}");
        cluster.ask(0, Ask::RemoveNode { node: cluster.logs[1].node, grants: Grants::Keep });
        cluster.run(10_000);
        assert_eq!(cluster.places(), [(0, 1)]);
    }
}

#[test]
fn a_replica_returns_to_its_volume_after_a_clean_shutdown() {
    let mut cluster = on_second_node(keeping(true));
    cluster.mail.push_back((1, Input::Drain));
    cluster.run(3000);
    cluster.dead.push(1);
    cluster.run(20_000);
    assert!(cluster.tasks.is_empty());
    cluster.dead.clear();
    cluster.add(1, 2000, 2, cluster.past(), &BTreeMap::new());
    cluster.run(10_000);
    assert_eq!(cluster.places(), [(1, 1)]);
}

#[test]
fn a_node_refuses_an_award_for_a_replica_whose_data_is_elsewhere() {
    for (spec, tasks) in [(keeping(true), 0), (replaceable(), 1)] {
        let mut cluster = on_second_node(spec);
        cluster.dead.push(1);
        let generation = cluster.intents[&job()].generation().expect("submitted");
        let call = Call { job: job(), generation, ..call(9, 9, &[1], 100) };
        let award = Message::Award { epoch: call.epoch, indices: vec![1] };
        let from = cluster.logs[1].node;
        for message in [Message::Call(call), award] {
            cluster.mail.push_back((0, Input::Market { from, message }));
        }
        cluster.run(100);
        assert_eq!(cluster.places().len(), tasks);
    }
}

#[test]
fn an_update_keeps_the_replica_until_its_home_has_capacity() {
    for mut next in [keeping(true), replaceable()] {
        let mut cluster = on_second_node(next.clone());
        assert_eq!(place(&mut cluster, (1, 1), spec(1800)), [1]);
        let before = cluster.tasks.clone();
        next.groups[0].tasks[0].resources.cpu_milli = 500;
        update(&mut cluster, 0, next);
        cluster.run(10_000);
        assert_eq!(cluster.tasks, before);
        cluster.ask(0, Ask::Stop(JobId::new([1; 16])));
        cluster.run(10_000);
        assert_eq!(cluster.places(), [(1, 1)]);
        assert_eq!(cluster.cores[1].ledger().used().cpu_milli, 500);
    }
}

#[test]
fn replacements_share_no_volume_with_a_sibling_or_with_each_other() {
    let mut cluster = Cluster::new(&[1000; 3]);
    assert_eq!(place(&mut cluster, (1, 3), replaceable()), [0, 1, 2]);
    cluster.dead.extend([1, 2]);
    cluster.run(20_000);
    assert_eq!(cluster.places().len(), 1);
    cluster.join(1000);
    cluster.run(30_000);
    let nodes: Vec<_> = cluster.places().into_iter().map(|(node, _)| node).collect();
    assert_eq!(nodes, [0, 3]);
}

#[test]
fn a_node_is_draining_while_it_has_a_volume_to_move() {
    for moves_volumes in [false, true] {
        let mut cluster = on_second_node(keeping(true));
        let drain = Some(Drain { deadline_ms: 0, leaves_files: false, moves_volumes });
        cluster.ask(1, Ask::Describe(Description { drain, ..Description::default() }));
        cluster.run(2000);
        let views = cluster.cores[0].node_views(cluster.clock().moment);
        assert_eq!(views.iter().any(|it| it.draining), moves_volumes);
    }
}

#[test]
fn a_replica_stays_with_its_data_while_its_outcome_is_late() {
    let mut spec = keeping(false);
    spec.groups[0].tasks[0].has_image_volumes = true;
    let mut cluster = on_second_node(spec);
    let log = gossip_core::log::LogId { start: 2, ..cluster.logs[1] };
    let mut card = cluster.cores[0].state().node(&log.node).expect("a member").clone();
    card.volumes = Default::default();
    cluster.dead.push(1);
    cluster
        .mail
        .push_back((0, Input::Updates(vec![(log, Update::Opened { card, holdings: vec![] })])));
    cluster.run(120_000);
    assert_eq!(cluster.places(), []);
}

#[test]
fn a_node_that_has_the_job_but_not_the_claim_creates_no_volume() {
    let mut cluster = on_second_node(keeping(true));
    let before = cluster.tasks.clone();
    let mut past = cluster.past();
    past.retain(|(log, _)| *log != cluster.logs[1]);
    cluster.add(2, 1000, 1, past, &BTreeMap::new());
    cluster.run(10);
    cluster.dead.extend([0, 1]);
    cluster.run(60_000);
    assert_eq!(cluster.tasks, before);
    let tasks = cluster.cores[2].task_views(&job(), Ended::Hidden);
    assert!(tasks[0].detail.contains("node rm --force n0"), "{tasks:?}");
}

#[test]
fn a_new_volume_does_not_wait_for_the_node_that_accepted_its_job() {
    // Node 1 has caught up with node 0, or else it needs a majority.
    for (nodes, contact_ms, starts) in [(2, 8000, true), (3, 0, true), (2, 0, false)] {
        let mut cluster = Cluster::new(&vec![1000; nodes]);
        let cordon = |it| Ask::Describe(Description { cordoned: Some(it), ..Default::default() });
        (0..nodes).for_each(|at| cluster.ask(at, cordon(true)));
        cluster.run(contact_ms);
        cluster.ask(0, Ask::Submit { job: job(), spec: Box::new(keeping(true)) });
        let mut intent = cluster.intents[&job()].clone();
        intent.took(intent.generation().expect("submitted"), cluster.logs[0].node);
        let authored = vec![(cluster.logs[0], Update::Intent { job: job(), intent })];
        cluster.mail.push_back((1, Input::Updates(authored)));
        cluster.run(1000);
        cluster.dead.push(0);
        cluster.ask(1, cordon(false));
        cluster.run(20_000);
        assert_eq!(
            cluster.places(),
            Vec::from_iter(starts.then_some((1, 1))),
            "{nodes} {contact_ms}"
        );

        cluster.ask(1, Ask::RemoveNode { node: cluster.logs[0].node, grants: Grants::Keep });
        cluster.run(10_000);
        assert_eq!(cluster.places(), [(1, 1)]);
    }
}

#[test]
fn a_restored_node_recalls_newer_volumes_before_and_after_its_log_opens() {
    for is_early in [true, false] {
        let mut cluster = Cluster::new(&[1000]);
        let (backup, log) = (cluster.past(), cluster.logs[0]);
        let mut card = cluster.cores[0].state().node(&log.node).expect("itself").clone();
        let copy = gossip_core::volume::VolumeCopy::new(&log.node, "later", WallTime(1));
        card.volumes.insert("later".to_owned(), copy);
        cluster.add(0, 1000, 2, backup, &BTreeMap::new());
        let position = if is_early { 0 } else { cluster.mail.len() };
        cluster.mail.insert(position, (0, Input::Updates(vec![(log, Update::Card(card))])));
        cluster.run(0);
        let volumes = &cluster.cores[0].state().node(&log.node).expect("itself").volumes;
        assert!(volumes.get("later").is_some_and(|copy| copy.missing.is_some()), "{is_early}");
    }
}
