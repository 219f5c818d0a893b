//! Witnesses come and go.

use gossip_core::fact::Grants;
use gossip_core::lease::{Refusal, Word};
use gossip_core::spec::OnLoss;

use crate::core::tests::leases::witness::{never_twice, run};
use crate::core::tests::*;

fn running(nodes: usize) -> Cluster {
    let mut cluster = Cluster::new(&vec![1000; nodes]);
    cluster.ask(0, never_twice());
    run(&mut cluster, 3000);
    cluster
}

fn remove(cluster: &mut Cluster, by: usize, at: usize) {
    let node = cluster.logs[at].node;
    cluster.ask(by, Ask::RemoveNode { node, grants: Grants::Keep });
}

/// The term and the places of the witnesses, as that node sees them.
fn panel(cluster: &Cluster, at: usize) -> (u32, Vec<usize>) {
    let core = &cluster.cores[at];
    let panel = core.leases.panel(&core.cluster, &job()).expect("it has one");
    let sits = |at: &usize| panel.witnesses.contains(&cluster.logs[*at].node);
    (panel.term, (0..cluster.logs.len()).filter(sits).collect())
}

#[test]
fn all_but_one_are_replaced_one_by_one_and_nothing_stops_for_it() {
    let mut cluster = running(3);
    let own: Vec<_> = cluster.tasks.keys().filter(|(at, _)| *at == 0).cloned().collect();
    for (term, old) in [(1, 1), (2, 2), (3, 3)] {
        cluster.dead.push(old);
        remove(&mut cluster, 0, old);
        run(&mut cluster, 15_000);
        assert_eq!(panel(&cluster, 0).0, term - 1, "there is nobody to take its seat");
        cluster.join(1000);
        run(&mut cluster, 15_000);
        assert_eq!(panel(&cluster, 0), (term, vec![0, old + 1, old + 2]));
    }
    // Of its first witnesses one is left, and one of these may fail again.
    cluster.dead.push(4);
    run(&mut cluster, 30_000);
    assert_eq!(cluster.places().len(), 3);
    assert!(own.iter().all(|task| cluster.tasks.contains_key(task)));
    cluster.ask(0, Ask::Stop(job()));
    cluster.mend();
    run(&mut cluster, 15_000);
    let card = cluster.cores[0].state().node(&cluster.logs[0].node).expect("itself");
    assert!(card.votes.is_empty(), "{:?}", card.votes);
}

#[test]
fn who_closed_a_panel_grants_nothing_by_it_though_it_starts_anew() {
    let mut cluster = running(4);
    let (_, first) = panel(&cluster, 0);
    let (stays, goes) = (first[0], first[2]);
    let (at, id) =
        cluster.tasks.keys().find(|(at, _)| ![stays, goes].contains(at)).expect("three").clone();
    remove(&mut cluster, stays, goes);
    assert_eq!(panel(&cluster, stays).0, 1);
    // It remembers nothing of the others' votes.
    let mut past = cluster.past();
    past.retain(|(log, it)| {
        *log == cluster.logs[stays]
            || !matches!(it, Update::Opened { card, .. } if !card.votes.is_empty())
    });
    past.push((
        cluster.logs[at],
        Update::Claim(cluster.cores[at].allocations()[&id].claim.clone()),
    ));
    cluster.add(stays, 1000, 2, past, &BTreeMap::new());
    let (slot, epoch) = (id.slot.clone(), id.epoch);
    let message = Message::Lease(Word::Ask { slot, epoch, round: 1, holds: true });
    let (ask, now, mut out) =
        (Input::Market { from: cluster.logs[at].node, message }, cluster.clock(), vec![]);
    cluster.cores[stays].handle(now, &mut Count(0), ask, &mut out);
    let refusal = Message::Lease(Word::Refused { slot: id.slot, round: 1, why: Refusal::Unknown });
    let is_it = |it: &Effect| matches!(it, Effect::Send { message, .. } if *message == refusal);
    assert!(out.iter().any(is_it), "{out:?}");
}

#[test]
fn a_removal_alone_changes_nothing_until_most_are_removed() {
    let mut cluster = running(5);
    cluster.dead = vec![2, 3, 4];
    for (at, is_relied_on) in [(4, false), (3, false), (2, true)] {
        run(&mut cluster, 15_000);
        assert_eq!(cluster.places(), [], "two of five are not most");
        let relying = cluster.cores[0].relying_on(&cluster.logs[at].node);
        assert_eq!(relying == ["web"], is_relied_on, "n{at}");
        remove(&mut cluster, 0, at);
    }
    run(&mut cluster, 15_000);
    assert_eq!(cluster.places().len(), 3);
}

#[test]
fn the_runs_of_a_schedule_have_its_witnesses_as_they_are_by_then() {
    let mut cluster = Cluster::new(&[1000; 3]);
    let spec = JobSpec { on_loss: OnLoss::NeverTwice, ..crate::core::tests::cron::each_ten() };
    cluster.ask(0, Ask::Submit { job: job(), spec: Box::new(spec) });
    for old in [1, 2] {
        cluster.join(1000);
        cluster.dead.push(old);
        remove(&mut cluster, 0, old);
        run(&mut cluster, 100);
    }
    // By its first witnesses this one alone would be most.
    cluster.dead.push(0);
    run(&mut cluster, 30_000);
    assert!(!cluster.places().is_empty());
}

#[test]
fn a_restored_witness_counts_once_most_have_met_it_beside_itself() {
    for (meets_both, copies) in [(false, 0), (true, 3)] {
        let mut cluster = running(3);
        cluster.cores[1].cluster.begin_restore();
        if meets_both {
            run(&mut cluster, 8000);
        }
        cluster.dead.push(2);
        run(&mut cluster, 30_000);
        assert_eq!((cluster.places().len(), cluster.cores[1].is_restored()), (copies, !meets_both));
    }
}
