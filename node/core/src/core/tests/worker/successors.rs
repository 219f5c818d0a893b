//! Updates whose new copies start first, or fail and are taken back; and what ran twice.

use gossip_core::health::{Concern, Health, HealthSpec, HealthState, HealthTest};

use crate::core::tests::worker::rolling_update::{update, version, versions};
use crate::core::tests::*;

fn next(starts_first: bool, rolls_back: bool) -> JobSpec {
    let mut spec = version(2, 200);
    (spec.update.starts_first, spec.update.rolls_back) = (starts_first, rolls_back);
    spec
}

fn served() -> Cluster {
    let mut cluster = Cluster::new(&[1000, 1000, 1000]);
    cluster.ask(0, submit(100));
    cluster
}

/// The copy of the first slot that came last.
fn newest(cluster: &Cluster) -> (usize, AllocationId) {
    let first = cluster.tasks.keys().filter(|(_, id)| id.slot.index == 1);
    first.max_by_key(|(_, id)| id.epoch).cloned().expect("one runs")
}

fn fall_over(cluster: &mut Cluster) {
    let (at, id) = newest(cluster);
    cluster.tasks.remove(&(at, id.clone()));
    cluster.mail.push_back((at, Input::Ended { id, end: TaskEnd::Exited { code: 1 } }));
    cluster.run(50);
}

#[test]
fn no_slot_is_ever_without_a_ready_copy_where_successors_start_first() {
    for at_once in [1, 3] {
        let (mut cluster, mut spec) = (served(), next(true, false));
        spec.update.parallelism = at_once;
        update(&mut cluster, 1, spec);
        for _ in 0..500 {
            let ready = cluster.cores[0].state().all_claims().filter(|(_, it)| it.is_ready());
            let ready: Vec<_> = ready.map(|(_, it)| it.slot.index).collect();
            assert!((1..=3).all(|index| ready.contains(&index)), "{ready:?}");
            assert!(cluster.tasks.len() <= 3 + at_once as usize, "{:?}", cluster.places());
            cluster.run(10);
        }
        assert_eq!((versions(&cluster), cluster.tasks.len()), (vec![Some(2); 3], 3));
        assert!(cluster.cores.iter().all(|core| core.ran_twice().is_zero()), "that was asked for");
    }
}

#[test]
fn a_copy_serves_until_the_check_of_its_successor_went_well() {
    let (mut cluster, mut spec) = (served(), next(true, false));
    let test = Some(HealthTest::Port { port: 80, path: None });
    spec.groups[0].tasks[0].health = Some(HealthSpec { test, ..HealthSpec::default() });
    let old = newest(&cluster);
    update(&mut cluster, 1, spec);
    cluster.run(5000);
    assert!(cluster.tasks.contains_key(&old));
    let ((at, id), state) = (newest(&cluster), HealthState::Healthy);
    cluster.mail.push_back((
        at,
        Input::Checked {
            id,
            concern: Concern::Health,
            health: Health { state, output: String::new() },
        },
    ));
    cluster.run(1000);
    assert!(!cluster.tasks.contains_key(&old));
}

#[test]
fn a_failed_update_goes_back_once() {
    let mut cluster = served();
    update(&mut cluster, 1, next(false, true));
    fall_over(&mut cluster);
    fall_over(&mut cluster);
    cluster.run(3000);
    assert_eq!(versions(&cluster), [Some(3), Some(1), Some(1)]);
    let (_, now) = cluster.cores[2].state().spec_of(&job()).expect("known");
    assert_eq!((&now.groups, now.update.went_back), (&spec(100).groups, Some(2)));
    assert_eq!(cluster.cores[2].before(&job()).as_ref(), Some(now), "to undo it changes nothing");
}

#[test]
fn a_copy_that_an_update_adds_takes_it_back_too() {
    let (mut cluster, mut more) = (served(), next(false, true));
    more.groups[0].count = 4;
    update(&mut cluster, 1, more);
    let (at, id) = cluster.tasks.keys().find(|(_, id)| id.slot.index == 4).cloned().expect("added");
    cluster.mail.push_back((at, Input::Ended { id, end: TaskEnd::Exited { code: 1 } }));
    cluster.run(3000);
    assert_eq!(versions(&cluster), [Some(3), Some(1), Some(1)]);
}

#[test]
fn a_failed_successor_that_started_first_costs_no_copy() {
    let mut cluster = served();
    let before = cluster.tasks.clone();
    for _try in 0..2 {
        update(&mut cluster, 1, next(true, true));
        fall_over(&mut cluster);
        cluster.run(10_000);
        assert_eq!(cluster.tasks, before);
    }
    let mut held = version(3, 200);
    held.update.canaries = Some(0);
    update(&mut cluster, 1, held);
    cluster.run(2000);
    assert_eq!(cluster.tasks, before, "what failed is not what its slot is to run meanwhile");
}

#[test]
fn what_fails_after_it_was_ready_or_has_moved_takes_no_update_back() {
    let mut cluster = served();
    update(&mut cluster, 1, next(false, true));
    cluster.run(2000);
    fall_over(&mut cluster);
    cluster.run(250);
    fall_over(&mut cluster);
    cluster.run(1000);
    let (at, _) = newest(&cluster);
    cluster.dead.push(at);
    while newest(&cluster).0 == at {
        assert!(cluster.now < 30_000, "it is not replaced");
        cluster.run(10);
    }
    fall_over(&mut cluster);
    cluster.run(2000);
    assert_eq!(versions(&cluster), [Some(2); 3]);
}

#[test]
fn the_time_that_two_copies_ran_is_counted_once() {
    let mut cluster = served();
    let (away, id) = newest(&cluster);
    cluster.dead.push(away);
    cluster.run(12_000);
    cluster.dead.clear();
    let (other, _) = newest(&cluster);
    let claim = cluster.cores[other]
        .worker
        .allocations
        .of_slot(&id.slot)
        .next()
        .expect("claimed")
        .claim
        .clone();
    let both = Duration::from_millis(cluster.now - claim.since.0);
    cluster
        .mail
        .push_back((away, Input::Updates(vec![(cluster.logs[other], Update::Claim(claim))])));
    cluster.run(1000);
    assert!(both > Duration::from_secs(3));
    assert_eq!(cluster.cores.iter().map(|core| core.ran_twice()).sum::<Duration>(), both);
    let told = cluster.told.iter().filter(|it| matches!(it, crate::event::What::RanTwice { .. }));
    assert_eq!(told.count(), 1);
}

#[test]
fn copies_that_a_service_has_no_more_are_shown_with_those_that_ended() {
    let (mut cluster, mut fewer) = (served(), spec(100));
    fewer.groups[0].count = 1;
    update(&mut cluster, 0, fewer);
    cluster.run(1000);
    let job = newest(&cluster).1.slot.job;
    let shown = |all| {
        Vec::from_iter(
            cluster.cores[1].task_views(&job, all).iter().map(|it| (it.slot.index, it.ended)),
        )
    };
    assert_eq!(shown(crate::view::Ended::Hidden), [(1, false)]);
    assert_eq!(shown(crate::view::Ended::Shown), [(1, false), (2, true), (3, true)]);
}

#[test]
fn a_clock_that_jumps_adds_nothing_to_the_time_that_two_copies_ran() {
    for is_adopted in [false, true] {
        let mut cluster = served();
        let (at, id) = newest(&cluster);
        if is_adopted {
            cluster.add(at, 1000, 2, cluster.past(), &[(id.clone(), (0, Found::Running))].into());
        }
        let mut claim = cluster.cores[at].allocations()[&id].claim.clone();
        claim.epoch.counter += 1;
        let better = (cluster.logs[usize::from(at == 0)], Update::Claim(claim));
        let now = crate::effect::Now { wall: WallTime(1 << 40), ..cluster.clock() };
        for input in [Input::Updates(vec![better]), Input::Ended { id, end: TaskEnd::Stopped }] {
            cluster.cores[at].handle(now, &mut cluster.dice, input, &mut Vec::new());
        }
        assert!(cluster.cores[at].ran_twice() <= Duration::from_millis(cluster.now));
    }
}

#[test]
fn copies_beyond_the_lower_of_two_numbers_stop_when_nobody_settles_it() {
    let mut cluster = served();
    let job = newest(&cluster).1.slot.job;
    let mut updates = Vec::new();
    for count in [3, 1] {
        let mut spec = spec(100);
        spec.groups[0].count = count;
        let hash = spec.to_blob().expect("encodes").0;
        let intent = cluster.intents.get_mut(&job).expect("known");
        intent.generations.insert(Generation { counter: 2, spec: hash });
        updates.extend([
            Update::Spec { hash, spec, blob: None },
            Update::Intent { job, intent: intent.clone() },
        ]);
    }
    let updates = Vec::from_iter(updates.into_iter().map(|it| (cluster.logs[0], it)));
    cluster.mail.extend((0..cluster.cores.len()).map(|to| (to, Input::Updates(updates.clone()))));
    cluster.run(10_000);
    assert_eq!(cluster.tasks.len(), 3);
    cluster.now += crate::worker::allocations::stop::SETTLE_AFTER.as_secs() * 1000;
    cluster.run(10_000);
    assert_eq!(cluster.tasks.len(), 1);
}

#[test]
fn as_many_stop_first_and_as_many_start_first_as_an_update_says() {
    let (mut cluster, mut first) = (Cluster::new(&[2000; 3]), spec(100));
    first.groups[0].count = 9;
    cluster.ask(0, Ask::Submit { job: job(), spec: Box::new(first) });
    let mut spec = next(true, false);
    spec.groups[0].count = 9;
    (spec.update.parallelism, spec.update.unavailable) = (3, 1.try_into().ok());
    update(&mut cluster, 1, spec);
    let (mut fewest, mut most) = (9, 9);
    for _ in 0..1000 {
        let ready = cluster.cores[0].state().all_claims().filter(|(_, it)| it.is_ready());
        let ready = std::collections::BTreeSet::from_iter(ready.map(|(_, it)| it.slot.index));
        (fewest, most) = (fewest.min(ready.len()), most.max(cluster.tasks.len()));
        cluster.run(10);
    }
    assert_eq!((fewest, most), (8, 11));
    assert!(cluster.cores[0].state().all_claims().all(|(_, it)| it.generation.counter == 2));
}

#[test]
fn an_update_waits_for_a_copy_that_is_not_ready_and_goes_back_only_if_it_never_was() {
    use HealthState::{Healthy, Unhealthy};
    for (said, first) in [(&[Unhealthy][..], 3), (&[Healthy, Unhealthy], 2)] {
        let (mut cluster, mut spec) = (served(), next(false, true));
        let test = Some(HealthTest::Port { port: 80, path: None });
        spec.groups[0].tasks[0].readiness =
            Some(HealthSpec { test, ..HealthSpec::default() }.into());
        update(&mut cluster, 1, spec);
        cluster.run(3000);
        assert_eq!(versions(&cluster), [Some(2), Some(1), Some(1)]);
        let (at, id) = newest(&cluster);
        for state in said {
            let health = Health { state: *state, output: String::new() };
            cluster.mail.push_back((
                at,
                Input::Checked { id: id.clone(), concern: Concern::Readiness, health },
            ));
            cluster.run(3000);
        }
        assert_eq!(versions(&cluster)[0], Some(first));
        assert_eq!(cluster.tasks.contains_key(&(at, id)), first == 2);
    }
}

#[test]
fn a_copy_that_was_rescheduled_long_after_an_update_does_not_take_it_back() {
    let mut cluster = served();
    cluster.tells_adverts = true;
    update(&mut cluster, 1, JobSpec { reschedules: 1.try_into().ok(), ..next(false, true) });
    cluster.run(2000);
    let (first, _) = newest(&cluster);
    for _ in 0..3 {
        cluster.run(3000);
        fall_over(&mut cluster);
    }
    assert_ne!(newest(&cluster).0, first);
    fall_over(&mut cluster);
    cluster.run(3000);
    assert_eq!(versions(&cluster), [Some(2); 3]);
}

fn alone() -> Cluster {
    let mut cluster = Cluster::new(&[1000]);
    cluster.ask(0, submit(100));
    cluster
}

#[test]
fn a_single_node_keeps_all_replicas_ready_and_adds_one_at_a_time() {
    let mut cluster = alone();
    update(&mut cluster, 0, next(true, false));
    for _ in 0..500 {
        let ready = cluster.cores[0].state().all_claims().filter(|(_, claim)| claim.is_ready());
        assert!(ready.count() >= 3 && cluster.tasks.len() <= 4, "{:?}", cluster.places());
        cluster.run(10);
    }
    assert_eq!((versions(&cluster), cluster.tasks.len()), (vec![Some(2); 3], 3));
    assert_eq!(cluster.cores[0].job_view(&job()).expect("known").updating, None);
}

#[test]
fn a_failed_surge_replica_rolls_back_and_costs_no_replica() {
    let mut cluster = alone();
    let before: Vec<_> = cluster.tasks.keys().cloned().collect();
    let mut spec = next(true, true);
    spec.update.monitor_ms = 60_000;
    update(&mut cluster, 0, spec);
    cluster.run(100);
    let (at, id) =
        cluster.tasks.keys().find(|(_, id)| id.slot.index == 4).cloned().expect("it runs");
    cluster.tasks.remove(&(at, id.clone()));
    cluster.mail.push_back((at, Input::Ended { id, end: TaskEnd::Exited { code: 1 } }));
    cluster.run(10_000);
    assert_eq!(cluster.tasks.keys().cloned().collect::<Vec<_>>(), before);
    assert_eq!(cluster.cores[0].job_view(&job()).expect("known").updating, None);
}
