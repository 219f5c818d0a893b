//! What is said of a node, and what becomes of its work.

use gossip_core::spec::JobKind;

use crate::core::Found;
use crate::core::tests::wires::Cluster;
use crate::core::tests::*;
use crate::effect::{Description, Drain};

fn cordon(cordoned: bool) -> Ask {
    Ask::Describe(Description { cordoned: Some(cordoned), ..Description::default() })
}

pub(in crate::core::tests) fn drain(deadline_ms: u64, leaves_files: bool) -> Ask {
    let drain = Some(Drain { deadline_ms, leaves_files, moves_volumes: false });
    Ask::Describe(Description { drain, ..Description::default() })
}

pub(in crate::core::tests) fn label(name: &str, value: &str) -> Ask {
    let labels = BTreeMap::from([(name.to_owned(), Some(value.to_owned()))]);
    Ask::Describe(Description { labels, ..Description::default() })
}

fn on(cluster: &Cluster, at: usize) -> usize {
    cluster.places().iter().filter(|(node, _)| *node == at).count()
}

#[test]
fn a_cordoned_node_keeps_what_it_has_and_takes_nothing_new_until_it_is_told_to() {
    let mut cluster = Cluster::new(&[1000, 1000]);
    cluster.ask(0, submit(100));
    let before = on(&cluster, 1);
    assert!(before > 0);
    cluster.ask(1, cordon(true));
    assert_eq!(cluster.replies.last(), Some(&Reply::Described));
    let view = |cluster: &Cluster, of: usize| {
        let views = cluster.cores[0].node_views(cluster.clock().moment);
        let node = cluster.logs[of].node;
        views.into_iter().find(|view| view.id == node).expect("known").cordoned
    };
    assert!(view(&cluster, 1) && !view(&cluster, 0), "the others hear of it");
    let other = JobId::new([6; 16]);
    let mut spec = spec(100);
    spec.name = "other".to_owned();
    cluster.ask(0, Ask::Submit { job: other, spec: Box::new(spec) });
    cluster.run(2000);
    assert_eq!((on(&cluster, 1), cluster.places().len()), (before, 6));
    // It starts again, and is as it was.
    let past = cluster.past();
    let tasks = cluster.cores[1].allocations().keys().cloned();
    let found: BTreeMap<_, _> = tasks.map(|id| (id, (0, Found::Running))).collect();
    cluster.add(1, 1000, 2, past, &found);
    cluster.run(2000);
    assert_eq!(cluster.cores[1].declines_all().map(|why| why.contains("uncordon")), Some(true));
    cluster.ask(1, cordon(false));
    assert!(cluster.cores[1].declines_all().is_none() && !view(&cluster, 1));
}

#[test]
fn a_drained_node_hands_services_on_and_batches_at_the_deadline() {
    let mut cluster = Cluster::new(&[1000, 1000]);
    cluster.tells_adverts = true;
    cluster.ask(0, submit(100));
    let batch = JobId::new([7; 16]);
    let mut work = spec(100);
    (work.name, work.kind) = ("work".to_owned(), JobKind::Batch);
    cluster.ask(0, Ask::Submit { job: batch, spec: Box::new(work) });
    let of = |cluster: &Cluster, job: JobId, at: usize| {
        cluster.tasks.keys().filter(|(node, id)| *node == at && id.slot.job == job).count()
    };
    let batches = of(&cluster, batch, 1);
    assert!(batches > 0 && of(&cluster, job(), 1) > 0);
    cluster.ask(1, drain(5000, false));
    cluster.run(2000);
    assert_eq!((of(&cluster, job(), 1), of(&cluster, job(), 0)), (0, 3));
    assert_eq!(of(&cluster, batch, 1), batches, "they may end by themselves");
    cluster.run(5000);
    assert_eq!((of(&cluster, batch, 1), of(&cluster, batch, 0)), (0, 3));
}

#[test]
fn a_node_goes_on_being_emptied_when_its_agent_starts_again() {
    let mut cluster = Cluster::new(&[1000, 1000]);
    let mut work = spec(100);
    (work.name, work.kind) = ("work".to_owned(), JobKind::Batch);
    cluster.ask(0, Ask::Submit { job: job(), spec: Box::new(work) });
    let of = |cluster: &Cluster| cluster.tasks.keys().filter(|(node, _)| *node == 1).count();
    assert!(of(&cluster) > 0);
    cluster.ask(1, drain(5000, false));
    let (past, tasks) = (cluster.past(), cluster.cores[1].allocations().keys().cloned());
    let found: BTreeMap<_, _> = tasks.map(|id| (id, (0, Found::Running))).collect();
    cluster.add(1, 1000, 2, past, &found);
    cluster.run(3000);
    assert!(of(&cluster) > 0, "they may end by themselves");
    cluster.run(3000);
    assert_eq!((of(&cluster), cluster.places().len()), (0, 3));
}

#[test]
fn an_update_takes_no_copy_from_its_files_and_none_that_nobody_else_would_run() {
    for keeps in [true, false] {
        let mut cluster = Cluster::new(&[1000, 1000]);
        cluster.ask(0, Ask::Submit { job: job(), spec: Box::new(keeping(keeps)) });
        let home = cluster.places()[0].0;
        cluster.ask(home, cordon(true));
        cluster.ask(1 - home, cordon(true));
        let mut other = keeping(keeps);
        other.groups[0].tasks[0].env.insert("A".to_owned(), "b".to_owned());
        let over = cluster.intents[&job()].generation().expect("submitted");
        cluster.ask(0, Ask::Update { job: job(), spec: Box::new(other), over });
        cluster.run(3000);
        assert_eq!(cluster.places(), [(home, 1)], "{keeps}");
        cluster.ask(home, cordon(false));
        cluster.run(3000);
        let claim = &cluster.cores[home].allocations().values().next().expect("a copy").claim;
        assert_eq!(claim.generation.counter, 2);
    }
}

#[test]
fn a_copy_that_keeps_files_stays_on_a_drained_node_unless_they_may_be_left() {
    let mut cluster = Cluster::new(&[1000, 1000]);
    cluster.ask(0, Ask::Submit { job: job(), spec: Box::new(keeping(true)) });
    let home = cluster.places()[0].0;
    cluster.ask(home, drain(0, false));
    cluster.run(3000);
    assert_eq!(cluster.places(), [(home, 1)]);
    let now = cluster.clock().moment;
    assert!(cluster.cores[home].deadline(now) > now, "nothing is waited for");
    cluster.ask(home, drain(0, true));
    cluster.run(3000);
    assert_eq!(cluster.places(), [(1 - home, 1)]);
}

#[test]
fn a_job_waits_for_a_node_that_is_as_it_asks_and_goes_there_once_one_is() {
    let mut cluster = Cluster::new(&[1000, 1000, 1000]);
    let mut spec = spec(100);
    spec.groups[0].constraints = vec!["node.labels.zone==attic".parse().expect("one")];
    cluster.ask(0, Ask::Submit { job: job(), spec: Box::new(spec) });
    cluster.run(3000);
    assert_eq!(cluster.places(), []);
    let opinion = cluster.cores[1].opinion_on(cluster.clock().moment, &job()).expect("known");
    assert!(opinion.reason.contains("node.labels.zone==attic"), "{}", opinion.reason);
    assert_eq!(opinion.cause, Some(crate::worker::decline::DeclineCause::Constraint));
    cluster.ask(2, label("zone", "Attic"));
    cluster.run(100);
    assert_eq!(cluster.places(), [(2, 1), (2, 2), (2, 3)]);
    // Nothing that runs is stopped for a word.
    cluster.ask(2, label("zone", "cellar"));
    cluster.run(3000);
    assert_eq!(cluster.places().len(), 3);
    cluster.ask(2, label("a=b", ""));
    assert!(matches!(cluster.replies.last(), Some(Reply::NotDescribed { .. })));
}

#[test]
fn a_drain_that_a_node_was_not_there_to_hear_is_void_once_anybody_took_it_back() {
    for taken_back_at in [None, Some(0), Some(1), Some(2)] {
        let mut cluster = Cluster::new(&[1000, 1000, 1000]);
        cluster.ask(0, submit(100));
        let (away, mut unheard) = (cluster.logs[2].node, Vec::new());
        for (at, ask) in
            [(0, drain(0, false))].into_iter().chain(taken_back_at.map(|at| (at, cordon(false))))
        {
            let Ask::Describe(said) = ask else { panic!("{ask:?}") };
            cluster.dead = if at == 2 { vec![] } else { vec![2] };
            cluster.ask(at, if at == 2 { Ask::Describe(said) } else { Ask::Note(away, said) });
            unheard
                .push((cluster.logs[at], Update::Card(cluster.cores[at].cluster.card().clone())));
        }
        cluster.dead.clear();
        let before = cluster.tasks.clone();
        cluster.mail.push_back((2, Input::Updates(unheard)));
        cluster.run(2000);
        assert_eq!(cluster.tasks == before, taken_back_at.is_some(), "{taken_back_at:?}");
        assert!(cluster.cores.iter().all(|core| core.cluster.card().notes.left.is_empty()));
    }
}

#[test]
fn a_label_in_a_late_note_does_not_undo_what_was_said_of_that_label_since() {
    let mut cluster = Cluster::new(&[1000, 1000, 1000]);
    let away = cluster.logs[2].node;
    let leave = |cluster: &mut Cluster, labels: &[(&str, &str)]| {
        cluster.dead = vec![2];
        for (name, value) in labels {
            let Ask::Describe(said) = label(name, value) else { panic!("a label") };
            cluster.ask(0, Ask::Note(away, said));
        }
        cluster.dead.clear();
        vec![(cluster.logs[0], Update::Card(cluster.cores[0].cluster.card().clone()))]
    };
    let hear = |cluster: &mut Cluster, unheard| {
        cluster.mail.push_back((2, Input::Updates(unheard)));
        cluster.run(2000);
        ["zone", "rack"].map(|name| cluster.cores[2].cluster.card().labels.get(name).cloned())
    };
    let unheard = leave(&mut cluster, &[("zone", "attic"), ("rack", "7")]);
    cluster.ask(2, label("zone", "cellar"));
    assert_eq!(hear(&mut cluster, unheard), ["cellar", "7"].map(|it| Some(it.to_owned())));
    // Who knew of that has the last word again.
    let unheard = leave(&mut cluster, &[("zone", "shed")]);
    assert_eq!(hear(&mut cluster, unheard), ["shed", "7"].map(|it| Some(it.to_owned())));
}

#[test]
fn nodes_that_are_drained_together_take_one_copy_down_at_a_time_and_none_that_finds_no_room() {
    let mut cluster = Cluster::new(&[200, 1000, 1000]);
    cluster.tells_adverts = true;
    cluster.ask(0, cordon(true));
    cluster.ask(0, submit(100));
    cluster.ask(1, drain(20_000, false));
    cluster.ask(2, drain(20_000, false));
    cluster.run(2000);
    assert_eq!(cluster.tasks.len(), 3);
    let told = &cluster.cores[0].task_views(&job(), crate::view::Ended::Hidden)[0].detail;
    assert!(told.contains("until another node has capacity"), "{told}");
    cluster.starts_wait = true;
    cluster.ask(0, cordon(false));
    for moved in [1, 2, 2] {
        cluster.run(3000);
        assert_eq!((on(&cluster, 0), cluster.tasks.len()), (moved, 3));
        cluster.mail.extend(cluster.late.drain(..));
    }
    cluster.run(10_000);
    assert_eq!((on(&cluster, 0), cluster.tasks.len()), (2, 2), "the deadline");
}

#[test]
fn a_drain_promises_the_same_room_to_one_copy_alone() {
    let mut cluster = Cluster::new(&[100, 1000]);
    cluster.tells_adverts = true;
    (1..=4).for_each(|number| cluster.ask(0, single(number, 100)));
    cluster.run(2000);
    cluster.starts_wait = true;
    cluster.ask(1, drain(20_000, false));
    cluster.run(5000);
    assert_eq!((on(&cluster, 0), on(&cluster, 1)), (1, 4));
    cluster.mail.extend(cluster.late.drain(..));
    cluster.run(6000);
    assert_eq!((on(&cluster, 0), on(&cluster, 1)), (1, 3));
}

/// One copy of a service of its own.
fn single(number: u8, cpu_milli: u64) -> Ask {
    let mut spec = spec(cpu_milli);
    (spec.name, spec.groups[0].count) = (format!("job-{number}"), 1);
    Ask::Submit { job: JobId::new([number; 16]), spec: Box::new(spec) }
}

#[test]
fn a_copy_that_fits_nowhere_else_holds_up_no_drain() {
    let mut cluster = Cluster::new(&[200, 1000]);
    cluster.tells_adverts = true;
    cluster.ask(0, single(1, 800));
    cluster.ask(1, drain(0, false));
    cluster.ask(0, cordon(true));
    let mut small = spec(100);
    (small.priority, small.groups[0].count) = (small.priority + 1, 3);
    cluster.ask(0, Ask::Submit { job: job(), spec: Box::new(small) });
    cluster.ask(1, cordon(false));
    cluster.run(2000);
    assert_eq!(on(&cluster, 1), 3, "the large one has lost its room");
    cluster.ask(1, drain(60_000, false));
    cluster.ask(0, cordon(false));
    cluster.run(5000);
    assert_eq!((on(&cluster, 0), on(&cluster, 1)), (2, 1));
}

#[test]
fn a_drain_and_an_update_share_their_turns() {
    let mut cluster = Cluster::new(&[1000, 1000, 1000]);
    (cluster.tells_adverts, cluster.fetches_end) = (true, None);
    cluster.ask(0, submit(100));
    cluster.run(1100);
    // Nothing shows that the first copy is about to stop, but its turn.
    worker::rolling_update::update(&mut cluster, 0, worker::rolling_update::of_image(2));
    let before = cluster.tasks.clone();
    let (last, _) = cluster.places().into_iter().find(|(_, index)| *index == 3).expect("runs");
    cluster.ask(last, drain(60_000, false));
    cluster.run(2000);
    assert_eq!(cluster.tasks, before);
}

#[test]
fn what_is_on_each_node_leaves_a_drained_one_last() {
    let mut cluster = Cluster::new(&[1000, 1000]);
    cluster.tells_adverts = true;
    cluster.ask(0, scheduler::global::everywhere());
    cluster.ask(0, cordon(true));
    cluster.ask(0, single(2, 100));
    cluster.ask(1, drain(60_000, false));
    cluster.run(2000);
    assert_eq!(on(&cluster, 1), 2);
    cluster.ask(0, cordon(false));
    cluster.run(11_000);
    assert_eq!((on(&cluster, 0), on(&cluster, 1)), (2, 0));
}

#[test]
fn a_task_that_succeeded_before_it_heard_of_its_stop_does_not_run_again() {
    for (end, again) in [(TaskEnd::Exited { code: 0 }, 0), (TaskEnd::Stopped, 1)] {
        let mut cluster = Cluster::new(&[1000, 8000]);
        let mut spec = JobSpec { kind: JobKind::Batch, ..spec(100) };
        spec.groups[0].count = 1;
        cluster.ask(0, Ask::Submit { job: job(), spec: Box::new(spec) });
        let ((at, id), ()) = cluster.tasks.pop_first().expect("it runs");
        let drained = Input::Asked { request: 0, ask: drain(0, false), ack: Ack::default() };
        cluster.mail.extend([(at, drained), (at, Input::Ended { id, end })]);
        cluster.run(5000);
        assert_eq!(cluster.places().len(), again);
    }
}

#[test]
fn a_node_is_listed_as_draining_until_its_last_task_has_left() {
    let mut cluster = Cluster::new(&[1000, 1000]);
    cluster.tells_adverts = true;
    let draining = |cluster: &Cluster| -> Vec<NodeId> {
        let views = cluster.cores[0].node_views(cluster.clock().moment);
        views.iter().filter(|it| it.draining).map(|it| it.id).collect()
    };
    cluster.ask(0, cordon(true));
    cluster.ask(0, submit(100));
    cluster.ask(1, cordon(true));
    assert!(draining(&cluster).is_empty(), "a cordon is not a drain");
    cluster.ask(1, drain(5000, false));
    cluster.run(2000);
    assert_eq!(draining(&cluster), [cluster.logs[1].node]);
    cluster.run(5000);
    assert!(draining(&cluster).is_empty(), "the deadline has passed");
}

#[test]
fn a_sole_replica_serves_until_its_replacement_is_ready_unless_it_must_not_run_twice() {
    use gossip_core::spec::OnLoss;
    for (on_loss, overlaps) in [(OnLoss::Replace, true), (OnLoss::Wait, false)] {
        let mut cluster = Cluster::new(&[1000, 1000]);
        cluster.tells_adverts = true;
        cluster.ask(0, cordon(true));
        let mut sole = spec(100);
        (sole.groups[0].count, sole.on_loss) = (1, on_loss);
        cluster.ask(0, Ask::Submit { job: job(), spec: Box::new(sole) });
        cluster.ask(0, cordon(false));
        cluster.run(2000);
        cluster.starts_wait = true;
        cluster.ask(1, drain(600_000, false));
        cluster.run(60_000);
        assert_eq!((on(&cluster, 0), on(&cluster, 1)), (1, overlaps.into()), "a slow start");
        cluster.mail.extend(cluster.late.drain(..));
        cluster.run(1000);
        assert_eq!(on(&cluster, 1), overlaps.into(), "it has no check, and may not listen yet");
        cluster.run(6000);
        assert_eq!((on(&cluster, 0), on(&cluster, 1)), (1, 0));
        assert!(cluster.cores.iter().all(|core| core.ran_twice().is_zero()));
    }
}
