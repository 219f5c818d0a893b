//! Updates of a service: one copy after the other, each only when its successor can begin.

use std::collections::BTreeMap;

use gossip_core::advert::Advert;
use gossip_core::container::{ContainerSpec, ImageSpec, RootSpec};
use gossip_core::fact::{ClaimState, TaskEnd};
use gossip_core::id::ContentHash;
use gossip_core::resources::Resources;
use gossip_core::room::Room;
use gossip_core::slot::CHAPTER_GENERATIONS;
use gossip_core::spec::{JobSpec, Program};

use crate::core::Found;
use crate::core::tests::wires::Cluster;
use crate::core::tests::{job, keeping, spec, stateless, submit};
use crate::effect::{Ack, Ask, Input, Reply};
use crate::view::Ended;

/// The next version of the usual service, of which a copy is good after that many milliseconds.
pub(in crate::core::tests) fn version(number: u32, monitor_ms: u64) -> JobSpec {
    let mut spec = spec(100);
    spec.groups[0].tasks[0].env.insert("VERSION".into(), number.to_string());
    spec.update.monitor_ms = monitor_ms;
    spec
}

/// The same from an image that nobody has yet.
pub(in crate::core::tests) fn of_image(number: u32) -> JobSpec {
    let mut spec = version(number, 100);
    let image = ImageSpec { id: Some(ContentHash::of(b"next")), ..ImageSpec::named("app".into()) };
    let container = ContainerSpec::new(RootSpec::Image(image), Vec::new());
    spec.groups[0].tasks[0].run = Program::Container(Box::new(container));
    spec
}

pub(in crate::core::tests) fn update(cluster: &mut Cluster, at: usize, spec: JobSpec) {
    let over = cluster.cores[at].state().job(&job()).and_then(|it| it.generation());
    let over = over.expect("submitted");
    cluster.mail.push_back((
        at,
        Input::Asked {
            request: 0,
            ask: Ask::Update { job: job(), spec: Box::new(spec), over },
            ack: Ack::default(),
        },
    ));
    cluster.run(10);
}

/// Which version each copy is, by index; 0 for the first, `None` where none runs.
pub(in crate::core::tests) fn versions(cluster: &Cluster) -> Vec<Option<u64>> {
    let core = (0..cluster.cores.len()).find(|at| !cluster.dead.contains(at)).expect("one lives");
    let core = &cluster.cores[core];
    let of = |index: u32| {
        let claims = core.state().all_claims().filter(|(node, claim)| {
            claim.slot.index == index && !core.is_lost(node) && claim.state == ClaimState::Running
        });
        claims.map(|(_, claim)| claim.generation.counter).max()
    };
    (1..=3).map(of).collect()
}

fn updated(cluster: &Cluster) -> Option<u32> {
    cluster.cores[0].job_view(&job()).expect("known").updating.map(|it| it.updated)
}

#[test]
fn copies_are_replaced_one_after_the_other_from_the_lowest() {
    let mut cluster = Cluster::new(&[1000, 1000, 1000]);
    cluster.ask(0, submit(100));
    let before = cluster.places();
    update(&mut cluster, 1, version(2, 200));
    let mut seen = vec![versions(&cluster)];
    for _ in 0..100 {
        cluster.run(10);
        let now = versions(&cluster);
        if seen.last() != Some(&now) {
            seen.push(now);
        }
    }
    let steps = [[2, 1, 1], [2, 2, 1], [2, 2, 2]].map(|step| step.map(Some).to_vec());
    assert_eq!(seen, steps);
    assert_eq!(updated(&cluster), None, "it is over");
    assert_eq!(cluster.places(), before, "each where it was");
}

#[test]
fn a_copy_that_never_had_room_takes_none_from_those_that_are_replaced() {
    let mut cluster = Cluster::new(&[100, 100, 100]);
    let with_one_more = |mut spec: JobSpec| {
        spec.groups[0].count = 4;
        spec
    };
    let first = Box::new(with_one_more(spec(100)));
    cluster.ask(0, Ask::Submit { job: job(), spec: first });
    assert_eq!(versions(&cluster), [Some(1); 3]);
    update(&mut cluster, 1, with_one_more(version(2, 100)));
    cluster.run(5000);
    assert_eq!(versions(&cluster), [Some(2); 3]);
}

#[test]
fn as_many_are_replaced_at_once_as_the_spec_says() {
    for (parallelism, first) in [(2, [2, 2, 1]), (0, [2, 2, 2]), (9, [2, 2, 2])] {
        let mut cluster = Cluster::new(&[1000, 1000]);
        cluster.ask(0, submit(100));
        let mut next = version(2, 1000);
        next.update.parallelism = parallelism;
        update(&mut cluster, 0, next);
        cluster.run(100);
        assert_eq!(versions(&cluster), first.map(Some), "{parallelism} at once");
    }
}

#[test]
fn a_version_that_does_not_stay_up_costs_one_copy_and_the_next_one_mends_it() {
    let mut cluster = Cluster::new(&[1000, 1000, 1000]);
    cluster.ask(0, submit(100));
    update(&mut cluster, 0, version(2, 300));
    let fail = |cluster: &mut Cluster| {
        let is_new = |at: usize, id: &crate::worker::ledger::AllocationId| {
            cluster.cores[at].allocations().get(id).is_some_and(|it| it.generation.counter == 2)
        };
        let new = cluster.tasks.keys().find(|(at, id)| is_new(*at, id)).cloned();
        let Some((at, id)) = new else { return };
        cluster.tasks.remove(&(at, id.clone()));
        cluster.mail.push_back((at, Input::Ended { id, end: TaskEnd::Exited { code: 7 } }));
    };
    for _ in 0..800 {
        fail(&mut cluster);
        cluster.run(10);
        assert_eq!(versions(&cluster)[1..], [Some(1), Some(1)]);
    }
    let view = cluster.cores[2].job_view(&job()).expect("known");
    let updating = view.updating.expect("it is not over");
    assert!(updating.stuck && updating.updated == 0, "{updating:?}");
    let said = updating.waits_for.starts_with("replica 1 on n");
    assert!(said && updating.waits_for.contains(": exited with 7"), "{updating:?}");
    update(&mut cluster, 2, version(3, 100));
    cluster.run(1000);
    assert_eq!(versions(&cluster), [Some(3); 3]);
}

#[test]
fn a_copy_lost_in_the_midst_is_placed_anew_as_it_was() {
    let mut cluster = Cluster::new(&[1000, 1000, 1000]);
    cluster.ask(0, submit(100));
    let third = cluster.places().into_iter().find(|(_, index)| *index == 3).expect("runs").0;
    // Never good, so that nobody else's turn comes.
    update(&mut cluster, 0, version(2, 600_000));
    cluster.run(100);
    assert_eq!(versions(&cluster), [Some(2), Some(1), Some(1)]);
    cluster.dead.push(third);
    cluster.tasks.retain(|(at, _), ()| *at != third);
    cluster.run(9000);
    assert_eq!(versions(&cluster), [Some(2), Some(1), Some(1)]);
    // So is one whose host goes down on purpose.
    let second = cluster.places().into_iter().find(|(_, index)| *index == 2).expect("runs").0;
    cluster.mail.push_back((second, Input::Drain));
    cluster.run(1000);
    assert_eq!(versions(&cluster)[1..], [Some(1), Some(1)]);
}

#[test]
fn whoever_took_the_update_may_die() {
    let mut cluster = Cluster::new(&[1000, 1000, 1000]);
    cluster.ask(0, submit(100));
    update(&mut cluster, 2, version(2, 300));
    cluster.dead.push(2);
    cluster.tasks.retain(|(at, _), ()| *at != 2);
    let mut fewest = 3;
    for _ in 0..200 {
        cluster.run(100);
        fewest = fewest.min(versions(&cluster).iter().flatten().count());
    }
    assert_eq!(versions(&cluster), [Some(2); 3]);
    assert!(fewest >= 1, "one was lost with its host, one was between two versions");
}

#[test]
fn a_restarted_agent_goes_on_where_the_update_was() {
    let mut cluster = Cluster::new(&[1000]);
    cluster.ask(0, submit(100));
    update(&mut cluster, 0, version(2, 300));
    let found: BTreeMap<_, _> =
        cluster.tasks.keys().map(|(_, id)| (id.clone(), (0, Found::Running))).collect();
    let past = cluster.past();
    cluster.mail.clear();
    cluster.add(0, 1000, 2, past, &found);
    cluster.run(200);
    assert_eq!(versions(&cluster), [Some(2), Some(1), Some(1)], "it is watched anew");
    cluster.run(4000);
    assert_eq!(versions(&cluster), [Some(2); 3]);
}

#[test]
fn a_copy_goes_on_until_the_image_of_the_next_is_there_or_cannot_be() {
    for is_here in [true, false] {
        let mut cluster = Cluster::new(&[1000, 1000, 1000]);
        cluster.ask(0, submit(100));
        cluster.fetches_end = None;
        update(&mut cluster, 0, of_image(2));
        cluster.run(5000);
        assert_eq!(versions(&cluster), [Some(1); 3]);
        assert_eq!(cluster.fetches, 3, "each that has a copy asks for it, and once");
        let ends: Vec<_> = cluster
            .cores
            .iter()
            .enumerate()
            .flat_map(|(at, core)| {
                let of = core.state().spec_of(&job()).expect("known").0;
                core.allocations()
                    .keys()
                    .map(move |id| (at, Input::Fetched { id: id.clone(), of, is_here }))
            })
            .collect();
        cluster.mail.extend(ends);
        cluster.run(2000);
        assert_eq!(versions(&cluster), [Some(2); 3], "image is here: {is_here}");
    }
}

#[test]
fn who_would_have_to_fetch_the_image_takes_the_slot_only_if_nobody_has_it() {
    // The last one is empty and cheap, but has nothing of it.
    let mut cluster = Cluster::new(&[1000, 8000]);
    let mut first = spec(100);
    first.groups[0].count = 1;
    cluster.ask(0, Ask::Submit { job: job(), spec: Box::new(first) });
    let (holder, _) = cluster.places()[0];
    let mut next = of_image(2);
    next.groups[0].count = 1;
    update(&mut cluster, 0, next);
    cluster.run(500);
    assert_eq!(cluster.places(), [(holder, 1)], "where its image was fetched");
    let views = cluster.cores[0].task_views(&job(), Ended::Hidden);
    assert!(views.len() == 1 && views[0].state == crate::view::TaskState::Running, "{views:?}");
}

#[test]
fn a_copy_that_keeps_files_is_replaced_where_they_are() {
    for (keeps, then) in [(true, 0), (false, 1)] {
        let mut cluster = Cluster::new(&[1000, 8000, 1]);
        cluster.dead.push(1);
        let mut spec = if keeps { keeping(true) } else { stateless() };
        cluster.ask(0, Ask::Submit { job: job(), spec: Box::new(spec.clone()) });
        cluster.run(1000);
        assert_eq!(cluster.places(), [(0, 1)]);
        // The other one is back, and takes less for it.
        cluster.dead.clear();
        let past = cluster.past();
        cluster.add(1, 8000, 2, past, &BTreeMap::new());
        cluster.run(2000);
        spec.update.anew = 1;
        update(&mut cluster, 1, spec);
        cluster.run(2000);
        assert_eq!(cluster.places(), [(then, 1)], "keeps files: {keeps}");
        assert_eq!(versions(&cluster)[0], Some(2));
    }
}

#[test]
fn who_takes_no_work_keeps_its_copy_until_it_does() {
    let mut cluster = Cluster::new(&[1000]);
    cluster.ask(0, submit(100));
    let over = cluster.cores[0].state().job(&job()).and_then(|it| it.generation()).expect("known");
    let ask = Ask::Update { job: job(), spec: Box::new(version(2, 100)), over };
    cluster.mail.push_back((0, Input::Asked { request: 0, ask, ack: Ack::default() }));
    cluster.mail.push_back((0, Input::Room(Room::Reserve)));
    cluster.run(2000);
    assert_eq!(versions(&cluster), [Some(1); 3]);
    let waits = cluster.cores[0].job_view(&job()).expect("known").updating.expect("it is not over");
    assert!(waits.stuck && waits.waits_for.contains("not accepting work"), "{waits:?}");
    cluster.mail.push_back((0, Input::Room(Room::Enough)));
    cluster.run(4000);
    assert_eq!(versions(&cluster), [Some(2); 3]);
}

/// The same version, of which only so many copies may come for now.
fn held(number: u32, canaries: Option<u32>) -> JobSpec {
    let mut spec = version(number, 200);
    spec.update.canaries = canaries;
    spec
}

fn is_held(cluster: &Cluster) -> Option<(bool, u32)> {
    let view = cluster.cores[0].job_view(&job()).expect("known");
    view.updating.map(|it| (it.held, it.updated))
}

#[test]
fn as_many_are_replaced_as_are_to_be_until_the_others_may_follow() {
    let mut cluster = Cluster::new(&[1000, 1000, 1000]);
    cluster.ask(0, submit(100));
    let mut next = held(2, Some(1));
    next.update.parallelism = 0;
    update(&mut cluster, 0, next);
    assert_eq!(is_held(&cluster), Some((false, 0)), "one is under way");
    cluster.run(5000);
    assert_eq!(versions(&cluster), [Some(2), Some(1), Some(1)]);
    assert_eq!(is_held(&cluster), Some((true, 1)));
    // The one that was tried is lost with its host: another takes its place, not theirs.
    let first = cluster.places().into_iter().find(|(_, index)| *index == 1).expect("runs").0;
    cluster.mail.push_back((first, Input::Drain));
    cluster.run(3000);
    assert_eq!(versions(&cluster), [Some(2), Some(1), Some(1)]);
    update(&mut cluster, 1, held(2, None));
    cluster.run(3000);
    assert_eq!(versions(&cluster), [Some(2), Some(3), Some(3)], "the first does the same already");
    assert_eq!(is_held(&cluster), None);
}

#[test]
fn an_update_that_is_held_stays_where_it_is_and_new_copies_are_as_the_older_ones() {
    let mut cluster = Cluster::new(&[1000, 1000, 1000]);
    cluster.ask(0, submit(100));
    update(&mut cluster, 0, held(2, None));
    assert_eq!(versions(&cluster), [Some(2), Some(1), Some(1)]);
    update(&mut cluster, 1, held(2, Some(0)));
    cluster.run(5000);
    assert_eq!(versions(&cluster), [Some(2), Some(1), Some(1)]);
    let mut more = held(2, Some(0));
    more.groups[0].count = 5;
    update(&mut cluster, 2, more);
    cluster.run(3000);
    let counters = cluster.cores[0].state().all_claims().map(|(_, it)| it.generation.counter);
    let mut counters: Vec<_> = counters.collect();
    counters.sort_unstable();
    assert_eq!(counters, [1, 1, 1, 1, 2]);
    assert_eq!(is_held(&cluster), Some((true, 1)));
    // What was untried is given up: one copy is replaced.
    update(&mut cluster, 0, spec(100));
    cluster.run(9000);
    assert_eq!(versions(&cluster), [Some(5), Some(1), Some(1)]);
    assert_eq!(is_held(&cluster), None);
}

#[test]
fn nobody_changes_what_they_have_not_seen() {
    let mut cluster = Cluster::new(&[1000]);
    cluster.ask(0, submit(100));
    let over = cluster.cores[0].state().job(&job()).and_then(|it| it.generation()).expect("known");
    let of = |number| Ask::Update { job: job(), spec: Box::new(version(number, 0)), over };
    cluster.ask(0, of(2));
    cluster.ask(0, of(3));
    cluster.ask(0, Ask::Stop(job()));
    cluster.ask(0, of(4));
    assert!(
        matches!(
            cluster.replies[1..],
            [
                Reply::Accepted { .. },
                Reply::ChangedBefore { .. },
                Reply::Accepted { .. },
                Reply::StoppedBefore { .. }
            ]
        ),
        "{:?}",
        cluster.replies
    );
}

#[test]
fn more_copies_replace_none_and_the_same_anew_replaces_all() {
    let mut cluster = Cluster::new(&[1000, 1000]);
    let mut spec = spec(100);
    spec.groups[0].count = 2;
    cluster.ask(0, Ask::Submit { job: job(), spec: Box::new(spec.clone()) });
    let before: Vec<_> = cluster.tasks.keys().cloned().collect();
    spec.groups[0].count = 3;
    spec.update.monitor_ms = 100;
    update(&mut cluster, 1, spec.clone());
    cluster.run(1000);
    assert_eq!(versions(&cluster), [Some(1), Some(1), Some(2)]);
    assert!(before.iter().all(|task| cluster.tasks.contains_key(task)));
    assert_eq!(updated(&cluster), None, "nothing is left to do");
    spec.update.anew = 1;
    update(&mut cluster, 1, spec);
    cluster.run(2000);
    assert_eq!(versions(&cluster), [Some(3); 3]);
}

#[test]
fn copies_of_a_service_that_is_scaled_for_ever_go_on() {
    let mut cluster = Cluster::new(&[1000, 1000]);
    cluster.ask(0, submit(100));
    // The very first version is kept, whatever happens.
    update(&mut cluster, 0, version(2, 0));
    cluster.run(1000);
    let first = cluster.tasks.clone();
    let most = 3 * CHAPTER_GENERATIONS;
    for number in 0..most {
        let mut next = version(2, 0);
        next.groups[0].count = 3 + u32::from(number % 2 == 0);
        next.labels.insert("number".to_owned(), number.to_string());
        update(&mut cluster, usize::from(number % 3 == 0), next);
    }
    let kept = |cluster: &Cluster| first.keys().all(|task| cluster.tasks.contains_key(task));
    assert!(kept(&cluster), "none was replaced");
    let intent = cluster.cores[0].state().job(&job()).expect("known").clone();
    assert!((intent.generations.len() as u64) < most, "{}", intent.generations.len());

    // A later start is told only of versions that are kept.
    let found = cluster.tasks.keys().filter(|(at, _)| *at == 0);
    let found: BTreeMap<_, _> = found.map(|(_, id)| (id.clone(), (0, Found::Running))).collect();
    let past = cluster.past();
    cluster.mail.clear();
    cluster.add(0, 1000, 2, past, &found);
    cluster.run(5000);
    assert!(kept(&cluster), "none was replaced after a restart");
    assert_eq!(updated(&cluster), None);
}

#[test]
fn a_copy_is_not_given_up_for_one_that_no_node_can_run() {
    let mut cluster = Cluster::new(&[1000, 1000]);
    let mut spec = spec(100);
    spec.groups[0].count = 1;
    cluster.ask(0, Ask::Submit { job: job(), spec: Box::new(spec.clone()) });
    let before = cluster.places();
    let update = |cluster: &mut Cluster, spec: &JobSpec| {
        let over = cluster.cores[1].state().spec_of(&job()).expect("known").0;
        cluster.ask(1, Ask::Update { job: job(), spec: Box::new(spec.clone()), over });
        cluster.run(10_000);
    };
    spec.groups[0].tasks[0].resources.cpu_milli = 4000;
    update(&mut cluster, &spec);
    assert_eq!((before.len(), cluster.places()), (1, before.clone()));
    let updating = cluster.cores[0].job_view(&job()).and_then(|view| view.updating);
    let updating = updating.expect("it is not over");
    assert!(updating.stuck && updating.waits_for.contains("no node has capacity"), "{updating:?}");
    // The next one can be run, and is.
    spec.groups[0].tasks[0].resources.cpu_milli = 200;
    update(&mut cluster, &spec);
    assert_eq!(cluster.places().len(), 1);
    assert!(cluster.cores[0].job_view(&job()).expect("known").updating.is_none());
}

#[test]
fn what_no_node_can_run_yet_is_run_once_one_can_and_the_last_version_until_then() {
    let mut cluster = Cluster::new(&[1000, 1000, 1000]);
    let mut spec = spec(100);
    spec.groups[0].count = 1;
    cluster.ask(0, Ask::Submit { job: job(), spec: Box::new(spec.clone()) });
    let over = cluster.cores[0].state().spec_of(&job()).expect("known").0;
    spec.groups[0].constraints = vec!["node.labels.zone==attic".parse().expect("one")];
    cluster.ask(1, Ask::Update { job: job(), spec: Box::new(spec), over });
    let (at, _) = cluster.places()[0];
    // Its node is lost: nobody could run the next version, and the last one goes on elsewhere.
    cluster.dead.push(at);
    cluster.run(12_000);
    let places = cluster.places();
    assert!(matches!(places[..], [(other, 1)] if other != at), "{places:?}");
    let last = (0..3).find(|node| *node != at && *node != places[0].0).expect("a third");
    let labels = BTreeMap::from([("zone".to_owned(), Some("attic".to_owned()))]);
    let said = crate::effect::Description { labels, ..Default::default() };
    cluster.ask(last, Ask::Describe(said));
    let free = Resources::new(1000, 1 << 30);
    let advert = Advert {
        log: cluster.logs[last],
        next: 9,
        number: 9,
        free,
        capacity: free,
        running: 0,
        bidding: true,
        wall: cluster.clock().wall,
        details: None,
    };
    cluster.mail.push_back((places[0].0, Input::Advert(advert.into())));
    cluster.run(10_000);
    assert_eq!(cluster.places(), [(last, 1)]);
}
