//! Jobs that run again and again: once each time, whoever is there to begin them.

use gossip_core::fact::TaskEnd;
use gossip_core::schedule::Schedule;
use gossip_core::spec::{JobKind, OnLoss};

use crate::core::tests::*;
use crate::problems::Code;
use crate::view::JobState;

/// Every ten seconds.
pub(in crate::core::tests) fn each_ten() -> JobSpec {
    let schedule = Some(Box::new(Schedule::new("*/10 * * * * *".to_owned(), None)));
    let mut spec = JobSpec { kind: JobKind::Batch, schedule, ..spec(100) };
    spec.groups[0].count = 1;
    spec
}

fn submit_each_ten() -> Ask {
    Ask::Submit { job: job(), spec: Box::new(each_ten()) }
}

/// When each run was due that anybody knows, in seconds.
fn runs(cluster: &Cluster) -> Vec<u64> {
    let core = (0..cluster.cores.len()).find(|at| !cluster.dead.contains(at)).expect("one lives");
    let state = cluster.cores[core].state();
    let of = |job: &JobId| state.spec_of(job)?.1.run_of.map(|of| of.due.0 / 1000);
    let mut due: Vec<_> =
        state.jobs().filter(|(_, it)| !it.removed).filter_map(|(job, _)| of(job)).collect();
    due.sort_unstable();
    due
}

/// Every task that runs ends well.
fn end_all(cluster: &mut Cluster) {
    for (at, id) in std::mem::take(&mut cluster.tasks).into_keys() {
        cluster.mail.push_back((at, Input::Ended { id, end: TaskEnd::Exited { code: 0 } }));
    }
    cluster.run(10);
}

#[test]
fn what_is_due_runs_once_and_is_a_job_of_its_own() {
    let mut cluster = Cluster::new(&[1000, 1000, 1000]);
    cluster.ask(1, submit_each_ten());
    assert_eq!((runs(&cluster), cluster.tasks.len()), (vec![], 0), "nothing is due yet");
    for _ in 0..3 {
        cluster.run(10_000);
        assert_eq!(cluster.tasks.len(), 1);
        end_all(&mut cluster);
    }
    assert_eq!(runs(&cluster), [10, 20, 30]);
    let core = &cluster.cores[2];
    let view = core.job_view(&job()).expect("known");
    assert_eq!((view.state, view.wanted), (JobState::Scheduled, 0));
    let last = core.last_run(&job()).and_then(|run| core.job_view(&run)).expect("it ran");
    assert_eq!((last.name.as_str(), last.succeeded), ("web-19700101-000030", 1));
    // Its name is taken as long as it is there.
    cluster.ask(0, Ask::Submit { job: JobId::new([8; 16]), spec: Box::new(each_ten()) });
    assert!(matches!(cluster.replies.last(), Some(Reply::NameTaken { .. })));
    cluster.ask(0, Ask::Stop(job()));
    cluster.run(30_000);
    assert_eq!(runs(&cluster), [10, 20, 30]);
}

#[test]
fn a_run_waits_for_the_one_before_it_and_what_was_missed_is_made_up_for_once() {
    let mut cluster = Cluster::new(&[1000, 1000]);
    cluster.ask(0, submit_each_ten());
    cluster.run(45_000);
    assert_eq!(runs(&cluster), [10], "it goes on");
    end_all(&mut cluster);
    cluster.run(1500);
    assert_eq!(runs(&cluster), [10, 40]);
}

#[test]
fn whoever_would_begin_it_may_be_gone() {
    for dead in 0..3 {
        let mut cluster = Cluster::new(&[1000, 1000, 1000]);
        cluster.ask(0, submit_each_ten());
        cluster.dead.push(dead);
        for _ in 0..4 {
            cluster.run(10_000);
            end_all(&mut cluster);
        }
        cluster.run(8000);
        end_all(&mut cluster);
        assert_eq!(runs(&cluster), [10, 20, 30, 40], "{dead} is gone");
    }
}

#[test]
fn what_has_no_witnesses_and_must_not_run_twice_is_begun_on_one_side_of_a_cut() {
    for (on_loss, reruns) in
        [(OnLoss::NeverTwice, None), (OnLoss::Wait, Some(0)), (OnLoss::Wait, None)]
    {
        let begun = |dead| {
            let mut cluster = Cluster::new(&[1000, 1000]);
            let spec = Box::new(JobSpec { on_loss, reruns, ..each_ten() });
            cluster.ask(0, Ask::Submit { job: job(), spec });
            cluster.dead.push(dead);
            cluster.run(19_000);
            runs(&cluster).len()
        };
        assert_eq!(begun(0) + begun(1), 1, "{on_loss:?}");
    }
}

#[test]
fn only_the_last_runs_are_kept() {
    let mut cluster = Cluster::new(&[1000]);
    cluster.ask(0, submit_each_ten());
    for _ in 0..15 {
        cluster.run(10_000);
        end_all(&mut cluster);
    }
    assert_eq!(runs(&cluster), (6..=15).map(|it| it * 10).collect::<Vec<_>>());
}

#[test]
fn a_run_without_a_tombstone_is_not_repeated_after_the_clock_is_set_back() {
    let mut cluster = Cluster::new(&[1000]);
    let later = (4..400).map(|number| JobId::of_run(&job(), WallTime(number * 10_000)));
    let updates = vec![(cluster.logs[0], Update::Buried(later.collect()))];
    cluster.mail.push_back((0, Input::Updates(updates)));
    cluster.ask(0, submit_each_ten());
    cluster.run(45_000);
    assert_eq!((runs(&cluster), cluster.tasks.len()), (vec![], 0));
    cluster.now = 3_995_000;
    cluster.run(6000);
    assert_eq!(runs(&cluster), [4000]);
}

#[test]
fn a_clock_that_most_others_contradict_begins_nothing() {
    let mut cluster = Cluster::new(&[1000, 1000, 1000]);
    let adverts = |cluster: &mut Cluster, ahead: u64| {
        for from in 1..3 {
            let log = cluster.logs[from];
            let free = Resources::new(1000, 1 << 30);
            let (number, wall) = (cluster.now + 1, WallTime(cluster.now + ahead));
            let (next, capacity, running, bidding, details) = (0, free, 0, true, None);
            let advert =
                Advert { log, next, number, free, capacity, running, bidding, wall, details };
            cluster.mail.push_back((0, Input::Advert(advert.into())));
        }
        cluster.run(10);
    };
    adverts(&mut cluster, 3_600_000);
    assert_eq!(cluster.cores[0].clock_is_off(), Some(3_600_000));
    assert_eq!(cluster.cores[1].clock_is_off(), None);
    cluster.dead = vec![1, 2];
    cluster.ask(0, submit_each_ten());
    cluster.run(4000);
    cluster.now += 1000;
    adverts(&mut cluster, 100);
    assert_eq!(cluster.cores[0].clock_is_off(), None);
}

#[test]
fn a_run_of_a_job_that_is_never_to_run_twice_is_placed_as_such() {
    let mut cluster = Cluster::new(&[1000, 1000, 1000]);
    let spec = JobSpec { on_loss: OnLoss::Wait, ..each_ten() };
    cluster.ask(0, Ask::Submit { job: job(), spec: Box::new(spec) });
    cluster.run(15_000);
    assert_eq!((runs(&cluster), cluster.tasks.len()), (vec![10], 1));
}

#[test]
fn a_node_that_was_off_begins_no_run_before_it_could_hear_of_it() {
    let mut cluster = Cluster::new(&[1000, 1000]);
    cluster.ask(0, submit_each_ten());
    let past = cluster.past();
    cluster.dead = vec![1];
    cluster.run(19_000);
    end_all(&mut cluster);
    cluster.dead = vec![0];
    cluster.add(1, 1000, 2, past, &BTreeMap::new());
    cluster.run(59_000);
    assert_eq!(cluster.places(), [], "its network is not up yet");
    cluster.run(3000);
    assert_eq!(cluster.places(), [(1, 1)], "it is an island");
}

#[test]
fn a_run_that_no_node_takes_goes_when_its_job_is_mended_or_stopped() {
    for is_mended in [true, false] {
        let (mut cluster, mut spec) = (Cluster::new(&[1000]), each_ten());
        spec.groups[0].tasks[0].resources.cpu_milli = 4000;
        cluster.ask(0, Ask::Submit { job: job(), spec: Box::new(spec) });
        cluster.run(12_000);
        let first = cluster.cores[0].last_run(&job()).expect("it was due");
        match is_mended {
            true => crate::core::tests::worker::rolling_update::update(&mut cluster, 0, each_ten()),
            false => cluster.ask(0, Ask::Stop(job())),
        }
        cluster.run(12_000);
        assert_eq!(
            (cluster.cores[0].is_over(&first), cluster.tasks.len()),
            (true, is_mended.into())
        );
    }
}

/// The problems of the schedule, as the first live node sees them.
fn missed(cluster: &Cluster) -> Vec<String> {
    let at = (0..cluster.cores.len()).find(|at| !cluster.dead.contains(at)).expect("one lives");
    let all = cluster.cores[at].view().job_conditions(cluster.clock().wall);
    let missed = all.iter().filter(|found| found.problem().code == Code::ScheduledRunMissed);
    missed.map(|found| found.problem().cause.clone()).collect()
}

fn scheduled(nodes: usize, spec: JobSpec) -> Cluster {
    let mut cluster = Cluster::new(&vec![1000; nodes]);
    cluster.ask(0, Ask::Submit { job: job(), spec: Box::new(spec) });
    cluster
}

#[test]
fn exactly_one_side_of_every_partition_starts_a_run() {
    // The second partition begins too late to be noticed before the run is due.
    for (nodes, cut_at) in [(2, 100), (3, 100), (4, 100), (2, 9500), (3, 9500), (4, 9500)] {
        for side in 1..1_usize << (nodes - 1) {
            let started = |is_dead: &dyn Fn(usize) -> bool| {
                let mut cluster = scheduled(nodes, each_ten());
                cluster.run(cut_at);
                cluster.dead.extend((0..nodes).filter(|at| is_dead(*at)));
                cluster.run(19_500 - cut_at);
                cluster.tasks.len()
            };
            let both = started(&|at| side >> at & 1 == 1) + started(&|at| side >> at & 1 == 0);
            assert_eq!(both, 1, "{nodes} nodes, side {side:b}, at {cut_at}");
        }
    }
}

#[test]
fn a_site_that_asks_for_it_runs_its_schedule_alone() {
    for (abandons_volumes, tasks) in [(true, 1), (false, 0)] {
        let mut cluster = scheduled(3, JobSpec { abandons_volumes, ..each_ten() });
        cluster.dead.extend([1, 2]);
        cluster.run(80_000);
        assert_eq!((cluster.tasks.len(), missed(&cluster).len()), (tasks, 1 - tasks));
        let obstacle = cluster.cores[0].schedule_obstacle(&job());
        assert_eq!(obstacle.is_some_and(|why| why.starts_with("too few nodes")), tasks == 0);
    }
}

#[test]
fn a_run_on_a_lost_node_is_not_repeated_and_later_runs_start() {
    let mut cluster = scheduled(3, each_ten());
    cluster.run(11_000);
    let (host, first) = cluster.tasks.keys().next().cloned().expect("a run");
    cluster.dead.push(host);
    cluster.run(18_000);
    assert_eq!(runs(&cluster), [10, 20]);
    assert_eq!(cluster.tasks.keys().filter(|(_, id)| id.slot.job == first.slot.job).count(), 1);
    assert_eq!(cluster.places().len(), 1);
}

#[test]
fn a_hung_run_is_a_problem_until_the_next_one_starts() {
    let mut cluster = scheduled(1, each_ten());
    cluster.run(60_000);
    assert_eq!(missed(&cluster).len(), 0);
    cluster.run(10_000);
    assert!(missed(&cluster)[0].contains("web-19700101-000010"));
    end_all(&mut cluster);
    cluster.run(1500);
    assert_eq!(missed(&cluster).len(), 0);
}

#[test]
fn a_clock_behind_the_creation_of_a_schedule_is_a_problem() {
    let mut spec = each_ten();
    spec.schedule.as_mut().expect("a schedule").since = WallTime(86_400_000);
    let mut cluster = scheduled(1, spec);
    cluster.run(15_000);
    assert_eq!((runs(&cluster).len(), missed(&cluster).len()), (0, 1));
}

#[test]
fn a_run_can_replace_the_one_before_it() {
    let mut cluster = scheduled(2, JobSpec { replaces_runs: true, ..each_ten() });
    cluster.run(35_000);
    let tasks = Vec::from_iter(cluster.tasks.keys().map(|(_, id)| id.slot.job));
    assert_eq!(tasks, [JobId::of_run(&job(), WallTime(30_000))]);
}

#[test]
fn a_run_past_its_deadline_is_skipped() {
    let mut cluster = scheduled(1, JobSpec { start_deadline_s: Some(3), ..each_ten() });
    cluster.run(25_000);
    end_all(&mut cluster);
    cluster.run(6000);
    assert_eq!(runs(&cluster), [10, 30]);
}
