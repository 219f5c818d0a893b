//! What nobody needs any more goes, everywhere, and does not come back.

use crate::support;
use crate::support::{Node, now};
use gossip::{Entry, Event, Purpose};
use gossip_core::fact::{Claim, Record};
use gossip_core::id::{ContentHash, JobId};
use gossip_core::intent::Edit;
use gossip_core::schedule::Schedule;
use gossip_core::slot::Generation;
use gossip_core::spec::{JobKind, JobSpec, Program, TaskSpec};

const GONE: JobId = JobId::new([1; 16]);
const LEFT: JobId = JobId::new([2; 16]);

fn submit(counter: u64) -> Edit {
    let spec = ContentHash::of(&counter.to_be_bytes());
    Edit::Submit { generation: Generation { counter, spec }, over: Vec::new(), at: now() }
}

/// A copy that changes its state `times` times.
fn changes(times: u32) -> Vec<Entry> {
    let claim = |restarts| Claim { restarts, ..support::claim(LEFT, 1) };
    (1..=times).map(claim).map(Record::Claim).map(Entry::Fact).collect()
}

fn journal_bytes(node: &Node) -> u64 {
    let dir = node.dir.as_ref().expect("its own");
    std::fs::metadata(dir.path().join("journal.redb")).expect("is there").len()
}

#[tokio::test]
async fn a_service_that_changes_for_years_leaves_no_more_than_one_that_does_so_for_days() {
    let mut a = Node::new(Purpose::Found).await;
    let mut b = Node::join(a.invite(1).await).await;
    let (a_id, b_id) = (a.id(), b.id());
    a.sees(b_id).await;
    b.sees(a_id).await;
    a.edit(LEFT, submit(1)).await;
    for _ in 0..16 {
        a.append(changes(5000)).await;
        let done = |state: &gossip_core::state::State| {
            state.holdings(&a_id).first().is_some_and(|claim| claim.restarts == 5000)
        };
        b.until_state(done).await;
        a.append(changes(1)).await;
        b.until_state(|state| !done(state)).await;
    }
    // The changes have 20 megabytes.
    let kept = [&a, &b].map(journal_bytes);
    assert!(kept.iter().all(|bytes| *bytes < 7_000_000), "{kept:?}");
    let mut c = Node::join(a.invite(1).await).await;
    c.until_state(|state| state.holdings(&a_id).len() == 1 && state.job(&LEFT).is_some()).await;
    for node in [a, b, c] {
        node.stop().await;
    }
}

#[tokio::test]
async fn a_job_that_was_removed_does_not_come_back_with_who_was_away() {
    let mut a = Node::new(Purpose::Found).await;
    let mut b = Node::join(a.invite(1).await).await;
    let (a_id, b_id, port) = (a.id(), b.id(), b.port());
    a.sees(b_id).await;
    b.sees(a_id).await;
    b.edit(GONE, submit(1)).await;
    a.until_intent(GONE, |intent| intent.generations.len() == 1).await;
    let away = b.stop().await;
    a.edit(GONE, Edit::Remove).await;
    // Enough for several checkpoints: of the job nothing is left at `a` but that it was removed.
    for _ in 0..4 {
        a.append(changes(10_000)).await;
    }
    a.until_state(|state| state.jobs().count() == 0).await;
    let mut b = Node::again(away, port).await;
    b.until_intent(GONE, |intent| intent.removed).await;
    b.edit(LEFT, submit(1)).await;
    a.until_intent(LEFT, |intent| intent.generations.len() == 1).await;
    assert!(a.state.job(&GONE).is_some_and(|intent| intent.removed));
    assert_eq!(a.state.jobs().count(), 1);
    let mut c = Node::join(b.invite(1).await).await;
    c.until_intent(GONE, |intent| intent.removed).await;
    c.sees(a_id).await;
    for node in [a, b, c] {
        node.stop().await;
    }
}

#[tokio::test]
async fn who_was_away_until_even_its_tombstone_was_gone_knows_that_a_job_was_removed() {
    let mut a = Node::new(Purpose::Found).await;
    let mut b = Node::join(a.invite(1).await).await;
    a.sees(b.id()).await;
    a.edit(GONE, submit(1)).await;
    a.edit(LEFT, submit(1)).await;
    b.until_intent(LEFT, |intent| intent.is_live()).await;
    let (port, away) = (b.port(), b.stop().await);
    for job in [GONE, JobId::new([3; 16]), JobId::new([4; 16])] {
        a.edit(job, Edit::Remove).await;
    }
    for _ in 0..4 {
        a.append(changes(1000)).await;
    }
    a.until_state(|state| state.job(&GONE).is_none()).await;
    let mut b = Node::again(away, port).await;
    b.until_intent(GONE, |intent| intent.removed).await;
    a.until_intent(GONE, |intent| intent.removed).await;
    for node in [a, b] {
        assert_eq!(Vec::from_iter(node.state.jobs().map(|(job, _)| *job)), [LEFT]);
        node.stop().await;
    }
}

#[tokio::test]
async fn old_cron_runs_leave_no_tombstones_once_every_member_has_confirmed_them() {
    let mut a = Node::with_default_limits(Purpose::Found).await;
    let mut b = Node::join(a.invite(1).await).await;
    let (a_id, b_id, port) = (a.id(), b.id(), b.port());
    a.until_state(|state| state.nodes().any(|(node, _)| *node == b_id)).await;
    b.sees(a_id).await;
    let away = b.stop().await;

    let schedule = Schedule::new("@hourly".to_owned(), None);
    let runs: Vec<_> = schedule.past(now()).take(1000).map(|it| JobId::of_run(&LEFT, it)).collect();
    let task = TaskSpec::of(Program::process(vec!["true".into()], None));
    let spec = JobSpec::of_task("cron".into(), JobKind::Batch, 1, task);
    let spec = JobSpec { schedule: Some(Box::new(schedule)), ..spec };
    let (spec, blob) = spec.to_blob().expect("encodes");
    let edit =
        Edit::Submit { generation: Generation { counter: 1, spec }, over: Vec::new(), at: now() };
    a.append(vec![Entry::Fact(Record::Spec(blob)), Entry::Edit { job: LEFT, edit }]).await;
    let removed = runs.iter().chain([&GONE]).map(|&job| Entry::Edit { job, edit: Edit::Remove });
    a.append(removed.collect()).await;
    for _ in 0..5 {
        a.append(changes(1000)).await;
    }
    let known = |state: &gossip_core::state::State| {
        runs.iter().filter(|run| state.job(run).is_some()).count()
    };
    assert_eq!((a.state.jobs().count(), known(&a.state)), (1, 1000));

    let b = Node::again(away, port).await;
    for _ in 0..2 {
        let ticket = a.append(changes(1000)).await;
        a.until(|event| matches!(event, Event::Persisted { ticket: t, .. } if *t == ticket)).await;
    }
    a.append(changes(1)).await;
    let left = known(&a.state);
    assert!(left < 1000);
    for mut node in [b, a] {
        node.until_state(|state| known(state) == left).await;
        node.until_intent(GONE, |intent| intent.removed).await;
        node.stop().await;
    }
}
