//! Copies that never run twice and yet move: who lets them run, and what a lost one costs.

use std::collections::BTreeSet;

use gossip_core::spec::OnLoss;

use crate::core::tests::*;

pub(in crate::core::tests) fn never_twice() -> Ask {
    let spec = JobSpec { on_loss: OnLoss::NeverTwice, ..spec(100) };
    Ask::Submit { job: job(), spec: Box::new(spec) }
}

/// Lets time pass, and looks at every moment that no slot has two tasks anywhere.
pub(in crate::core::tests) fn run(cluster: &mut Cluster, ms: u64) {
    for _ in 0..ms / 10 {
        cluster.run(10);
        let slots: BTreeSet<_> = cluster.tasks.keys().map(|(_, id)| &id.slot).collect();
        assert_eq!(slots.len(), cluster.tasks.len(), "at {}: {:?}", cluster.now, cluster.tasks);
    }
}

#[test]
fn a_lost_copy_runs_elsewhere_once_it_is_sure_to_run_no_more() {
    for dead in 0..3 {
        let mut cluster = Cluster::new(&[1000, 1000, 1000]);
        cluster.ask(1, never_twice());
        run(&mut cluster, 5000);
        assert_eq!(cluster.places().len(), 3);
        // Cut off: its agent does nothing any more, and its task runs on for a while.
        cluster.dead.push(dead);
        run(&mut cluster, 8000);
        assert_eq!(cluster.places().len(), 2, "it may run there");
        run(&mut cluster, 7000);
        assert_eq!(cluster.places().len(), 3, "node {dead} died");
    }
}

#[test]
fn whoever_is_alone_stops_and_goes_on_when_others_are_back() {
    let mut cluster = Cluster::new(&[1000, 1000, 1000]);
    cluster.ask(1, never_twice());
    run(&mut cluster, 3000);
    cluster.dead = vec![0, 2];
    run(&mut cluster, 15_000);
    assert_eq!(cluster.places(), []);
    // It tries to replace the others' tasks after the isolation delay.
    run(&mut cluster, 60_000);
    let view = &cluster.cores[1].task_views(&job(), crate::view::Ended::Hidden);
    assert!(view.iter().any(|task| task.detail.contains("unreachable: n0, n2")), "{view:?}");
    cluster.dead.clear();
    run(&mut cluster, 20_000);
    assert_eq!(cluster.places().len(), 3);
}

#[test]
fn who_fell_over_often_and_lost_its_leave_goes_on_as_soon_as_it_has_some() {
    let mut cluster = Cluster::new(&[1000, 1000, 1000]);
    cluster.ask(0, never_twice());
    run(&mut cluster, 3000);
    let (at, id) = cluster.tasks.keys().next().expect("three run").clone();
    let mut end = |end, ms| {
        cluster.tasks.remove(&(at, id.clone())).expect("it runs");
        cluster.mail.push_back((at, Input::Ended { id: id.clone(), end }));
        run(&mut cluster, ms);
        cluster.tasks.len()
    };
    for _ in 0..6 {
        assert_eq!(end(TaskEnd::Exited { code: 1 }, 9000), 3);
    }
    assert_eq!(end(TaskEnd::Expired, 1000), 3, "it is not to blame");
}

#[test]
fn a_restarted_agent_goes_on_with_its_copy() {
    let mut cluster = Cluster::new(&[1000, 1000, 1000]);
    cluster.ask(0, never_twice());
    run(&mut cluster, 3000);
    let before = cluster.tasks.clone();
    // One after the other, as in an upgrade: none of them remembers whom it let run.
    for at in 0..3 {
        let found = cluster.tasks.keys().filter(|(node, _)| *node == at);
        let found = found.map(|(_, id)| (id.clone(), (0, Found::Running))).collect();
        cluster.mail.clear();
        cluster.add(at, 1000, 2, cluster.past(), &found);
        run(&mut cluster, 1000);
    }
    run(&mut cluster, 20_000);
    assert_eq!(cluster.tasks, before);
}

#[test]
fn an_update_replaces_copies_one_by_one_and_cannot_change_what_may_run_twice() {
    let mut cluster = Cluster::new(&[1000, 1000, 1000]);
    cluster.ask(0, never_twice());
    run(&mut cluster, 3000);
    let over = |cluster: &Cluster| {
        let intent = cluster.cores[0].state().job(&job()).expect("known");
        intent.generation().expect("submitted")
    };
    let replaced = Ask::Update { job: job(), spec: Box::new(spec(100)), over: over(&cluster) };
    cluster.ask(0, replaced);
    assert!(matches!(cluster.replies.last(), Some(Reply::BadSpec { .. })), "{:?}", cluster.replies);
    let mut changed = JobSpec { on_loss: OnLoss::NeverTwice, ..spec(200) };
    changed.update.monitor_ms = 0;
    let changed = Ask::Update { job: job(), spec: Box::new(changed), over: over(&cluster) };
    cluster.ask(0, changed);
    run(&mut cluster, 3000);
    let used = cluster.cores.iter().map(|core| core.ledger().used().cpu_milli);
    assert_eq!((used.sum::<u64>(), cluster.tasks.len()), (600, 3));
}

#[test]
fn two_nodes_are_too_few_to_tell_what_runs_so_a_copy_waits_for_its_own_whoever_joins() {
    let mut cluster = Cluster::new(&[1000, 1000]);
    cluster.ask(0, never_twice());
    let (_, known) = cluster.cores[0].state().spec_of(&job()).expect("taken");
    let known = known.clone();
    assert!(known.is_pinned());
    let own = cluster.places().into_iter().filter(|(node, _)| *node == 0).count();
    cluster.dead.push(1);
    run(&mut cluster, 30_000);
    assert!((1..3).contains(&own) && cluster.places().len() == own, "none is stopped or moved");
    cluster.join(1000);
    for said in [known.as_asked(), known.clone()] {
        assert_eq!(cluster.cores[0].vetted(&job(), &said).ok().as_ref(), Some(&known));
    }
}

#[test]
fn who_said_that_it_is_back_soon_is_not_waited_for_any_longer() {
    let mut cluster = Cluster::new(&[1000, 1000, 1000]);
    cluster.ask(0, never_twice());
    run(&mut cluster, 3000);
    cluster.mail.push_back((2, Input::Away));
    run(&mut cluster, 10);
    cluster.dead.push(2);
    run(&mut cluster, 16_000);
    assert_eq!(cluster.places().len(), 3);
}

#[test]
fn witnesses_that_were_removed_are_not_asked_any_more() {
    let mut cluster = Cluster::new(&[1000; 4]);
    cluster.ask(0, never_twice());
    run(&mut cluster, 3000);
    let (_, spec) = cluster.cores[0].state().spec_of(&job()).expect("known");
    let is_witness = |at: &usize| spec.witnesses.contains(&cluster.logs[*at].node);
    let dead: Vec<_> = (0..4).filter(is_witness).take(2).collect();
    let left = (0..4).find(|at| !dead.contains(at)).expect("two are left");
    cluster.dead.clone_from(&dead);
    run(&mut cluster, 15_000);
    assert_eq!(cluster.places(), [], "one of three is not most");
    for at in dead {
        let (node, grants) = (cluster.logs[at].node, gossip_core::fact::Grants::Keep);
        cluster.ask(left, Ask::RemoveNode { node, grants });
    }
    run(&mut cluster, 15_000);
    assert_eq!(cluster.places().len(), 3);
}
