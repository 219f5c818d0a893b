//! Tasks that may be lost only so often.

use gossip_core::fact::Grants;
use gossip_core::spec::OnLoss;

use crate::core::tests::*;

/// One task, on another node than the first, which took it; and that node.
fn started(reruns: u32) -> (Cluster, usize) {
    let mut cluster = Cluster::new(&[1, 1000, 1000, 1000, 1000]);
    let on_loss = if reruns == 0 { OnLoss::Wait } else { OnLoss::Replace };
    let mut spec = JobSpec { kind: JobKind::Batch, reruns: Some(reruns), on_loss, ..spec(100) };
    spec.groups[0].count = 1;
    let first = Generation { counter: 1, spec: spec.as_asked().to_blob().expect("small").0 };
    cluster.intents.entry(job()).or_default().authors.insert(first, cluster.logs[0].node);
    cluster.ask(0, Ask::Submit { job: job(), spec: Box::new(spec) });
    let holder = cluster.places()[0].0;
    (cluster, holder)
}

/// How many tasks run in the end, and with what the job has ended.
fn end(cluster: &mut Cluster) -> (usize, Option<i32>) {
    cluster.run(15_000);
    (cluster.places().len(), cluster.cores[0].job_view(&job()).expect("known").exit_code)
}

const FAILED: (usize, Option<i32>) = (0, Some(125));

#[test]
fn one_that_never_runs_again_has_failed_however_it_is_lost() {
    let losses: [fn(&mut Cluster, usize); 4] = [
        |cluster, at| {
            let ((_, id), ()) = cluster.tasks.pop_first().expect("it runs");
            let end = TaskEnd::Lost { reason: "its supervisor is gone".to_owned() };
            cluster.mail.push_back((at, Input::Ended { id, end }));
        },
        |cluster, at| {
            cluster.tasks.clear();
            cluster.add(at, 1000, 2, cluster.past(), &BTreeMap::new());
        },
        |cluster, at| cluster.mail.push_back((at, Input::Drain)),
        |cluster, at| {
            cluster.dead.push(at);
            assert_eq!(end(cluster), (0, None), "it may run there yet");
            cluster.ask(0, Ask::RemoveNode { node: cluster.logs[at].node, grants: Grants::Keep });
        },
    ];
    for (row, lose) in losses.into_iter().enumerate() {
        let (mut cluster, holder) = started(0);
        lose(&mut cluster, holder);
        assert_eq!(end(&mut cluster), FAILED, "row {row}");
    }
}

#[test]
fn a_call_that_overtakes_the_news_of_its_end_is_told_of_it() {
    let (mut cluster, holder) = started(0);
    let ((_, id), ()) = cluster.tasks.pop_first().expect("it runs");
    let generation = cluster.cores[0].state().spec_of(&job()).expect("known").0;
    let again = Call { job: job(), generation, ..call(9, 9, &[1], 100) };
    let (now, from, mut out) = (cluster.clock(), cluster.logs[0].node, Vec::new());
    let ended = Input::Ended { id, end: TaskEnd::Exited { code: 0 } };
    for input in [ended, Input::Market { from, message: Message::Call(again) }] {
        cluster.cores[holder].handle(now, &mut cluster.dice, input, &mut out);
    }
    let is_held = |it: &Effect| matches!(it, Effect::Send { message: Message::Answer(it), .. } if it.held.len() == 1);
    assert!(out.iter().any(is_held), "{out:?}");
}

#[test]
fn one_that_takes_its_nodes_with_it_takes_no_more_than_it_may() {
    let (mut cluster, holder) = started(1);
    cluster.dead.push(holder);
    assert_eq!(end(&mut cluster), (1, None));
    let second = cluster.places()[0].0;
    let others: Vec<_> = (1..5).filter(|at| ![holder, second].contains(at)).collect();
    cluster.dead.extend([second].iter().chain(&others));
    assert_eq!(end(&mut cluster), (0, None), "who is alone may be the one that is lost");
    cluster.dead.truncate(2);
    assert_eq!(end(&mut cluster), FAILED);
    let tasks = cluster.cores[0].task_views(&job(), crate::view::Ended::Shown);
    let lost_on: Vec<_> = tasks.iter().map(|it| it.node).collect();
    assert_eq!(lost_on, [holder, second].map(|at| Some(cluster.logs[at].node)));
    // It was only cut off.
    cluster.dead.retain(|at| *at != holder);
    let (_, id) = cluster.tasks.keys().find(|(at, _)| *at == holder).expect("it ran on").clone();
    cluster.mail.push_back((holder, Input::Ended { id, end: TaskEnd::Exited { code: 0 } }));
    assert_eq!(end(&mut cluster).1, Some(0));
}

#[test]
fn what_a_removed_placer_may_have_run_unheard_is_not_run_by_its_heir() {
    let mut cluster = Cluster::new(&[1, 100, 1]);
    let spec =
        JobSpec { kind: JobKind::Batch, reruns: Some(0), on_loss: OnLoss::Wait, ..spec(100) };
    let first = Generation { counter: 1, spec: spec.as_asked().to_blob().expect("small").0 };
    let placer = cluster.logs[2].node;
    cluster.intents.entry(job()).or_default().authors.insert(first, placer);
    cluster.ask(2, Ask::Submit { job: job(), spec: Box::new(spec) });
    cluster.dead.push(2);
    cluster.ask(0, Ask::RemoveNode { node: placer, grants: Grants::Keep });
    assert_eq!(end(&mut cluster).0, 1, "what runs goes on");
    let ((at, id), ()) = cluster.tasks.pop_first().expect("it runs");
    cluster.mail.push_back((at, Input::Ended { id, end: TaskEnd::Exited { code: 0 } }));
    assert_eq!(end(&mut cluster), FAILED);
}
