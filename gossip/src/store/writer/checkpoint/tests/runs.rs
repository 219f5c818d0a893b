//! Tombstones of old cron runs go long before those of other jobs.

use gossip_core::schedule::Schedule;
use gossip_core::schedule::run_history::RunHistory;

use super::floor::{exchange, hosts, submit};
use super::*;
use crate::admission::gatekeeper::wall_time;
use crate::replication::receipts::Receipts;

const CRON: JobId = JobId::new([1; 16]);
const OTHER: JobId = JobId::new([2; 16]);

/// Three members, the first of which has removed another job and then 1,000 runs of an hourly
/// schedule. Also returns the runs that need no tombstone.
fn with_removed_runs() -> ([Host; 3], Vec<JobId>) {
    let mut hosts = hosts();
    hosts[0].tombstones = usize::MAX;
    hosts[0].restart();
    let schedule = Schedule::new("0 * * * *".to_owned(), None);
    let runs: Vec<_> =
        schedule.past(wall_time()).take(1000).map(|due| JobId::of_run(&CRON, due)).collect();
    let is_known = |run: &JobId| runs.contains(run);
    let implied = RunHistory { job: CRON, schedule: &schedule, is_known }.implied(wall_time());
    let spec = JobSpec::from_blob(&spec(0, &hosts[0].key.id()).0).expect("decodes");
    let (hash, blob) = JobSpec { kind: JobKind::Batch, schedule: Some(Box::new(schedule)), ..spec }
        .to_blob()
        .expect("encodes");
    let generation = Generation { counter: 1, spec: hash };
    let edit = Edit::Submit { generation, over: Vec::new(), at: WallTime(1) };
    hosts[0].append(vec![Entry::Fact(Record::Spec(blob)), Entry::Edit { job: CRON, edit }]);
    let all = [OTHER].into_iter().chain(runs.iter().rev().copied());
    hosts[0].append(all.map(|job| Entry::Edit { job, edit: Edit::Remove }).collect());
    exchange(&mut hosts, &mut StdRng::seed_from_u64(0));
    hosts[0].checkpoint();
    hosts[0].checkpoint();
    assert!(!implied.is_empty());
    (hosts, implied)
}

/// These members read the first one's log and confirm it. Then it writes a checkpoint.
fn checkpoint_after_sync(hosts: &mut [Host]) {
    let dice = &mut StdRng::seed_from_u64(0);
    exchange(hosts, dice);
    let scribe = hosts[0].scribe.as_ref().expect("runs");
    for other in &hosts[1..] {
        let next = other.knowledge().next_of(&scribe.author.log);
        Receipts::new(scribe.confirmed()).persisted(other.key.id(), next);
    }
    hosts[0].checkpoint();
    exchange(hosts, dice);
}

fn known(host: &Host, jobs: &[JobId]) -> Vec<JobId> {
    jobs.iter().copied().filter(|job| host.state.job(job).is_some()).collect()
}

#[test]
fn only_implied_runs_lose_their_tombstones() {
    let (mut hosts, runs) = with_removed_runs();
    let hourly = Schedule::new("0 * * * *".to_owned(), None);
    let all = hourly.past(wall_time()).take(1100).map(|due| JobId::of_run(&CRON, due));
    let all = known(&hosts[0], &all.collect::<Vec<_>>());
    checkpoint_after_sync(&mut hosts);
    for host in &mut hosts {
        assert_eq!(known(host, &runs), []);
        host.restart();
        assert_eq!(known(host, &runs), []);
        assert_eq!(known(host, &all).len(), all.len() - runs.len());
        assert!(host.state.job(&OTHER).is_some_and(|intent| intent.removed));
    }
}

#[test]
fn an_isolated_member_does_not_keep_its_copy_of_an_old_run() {
    let (mut hosts, runs) = with_removed_runs();
    let oldest = *runs.last().expect("some");
    let mut late = Host::new(hosts[2].key.clone(), hosts[2].cluster, hosts[2].chain.clone());
    late.start = 10;
    late.restart();
    late.append(submit(oldest, 1));
    hosts[2] = late;
    checkpoint_after_sync(&mut hosts[..2]);
    assert_eq!(known(&hosts[0], &runs), runs);
    checkpoint_after_sync(&mut hosts);
    for host in &hosts {
        assert!(host.state.job(&oldest).is_some_and(|intent| intent.removed));
        assert_eq!(known(host, &runs), [oldest]);
    }
}
