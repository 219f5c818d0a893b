//! What is foretold of a job, and what comes of it.

use std::collections::BTreeMap;
use std::num::NonZeroU32;

use gossip_core::moment::Moment;
use gossip_core::spec::OnLoss;

use crate::core::tests::*;
use crate::view::Question;

fn question(spec: JobSpec, present: u32) -> Question {
    let more = NonZeroU32::new(spec.groups[0].count - present).expect("some");
    Question { job: job(), spec, group: GroupName::main(), present, more }
}

/// How many copies each node would get, by what all of them say.
fn foretold(cluster: &Cluster, question: &Question) -> Vec<u32> {
    let now = Moment(cluster.now);
    let all = cluster.cores.iter();
    let answers = all.map(|core| (core.me(), core.estimate(now, question))).collect();
    let places: BTreeMap<_, _> = cluster.cores[0].forecast(now, question, answers);
    cluster.cores.iter().map(|core| places.get(&core.me()).copied().unwrap_or(0)).collect()
}

#[test]
fn copies_come_to_run_where_it_was_foretold_and_foretelling_takes_no_room() {
    let mut cluster = Cluster::new(&[1000, 450, 100]);
    let wanted = question(spec(400), 0);
    assert_eq!(foretold(&cluster, &wanted), [2, 1, 0]);
    assert_eq!(foretold(&cluster, &wanted), [2, 1, 0], "nothing is held for it");
    cluster.ask(1, submit(400));
    let mut count = [0; 3];
    cluster.places().iter().for_each(|(node, _)| count[*node] += 1);
    assert_eq!(count, [2, 1, 0]);
    // There is room for no fourth.
    let mut more = spec(400);
    more.groups[0].count = 4;
    assert_eq!(foretold(&cluster, &question(more, 3)), [0, 0, 0]);
}

#[test]
fn a_gang_is_foretold_whole_or_not_at_all() {
    let cluster = Cluster::new(&[1000, 450]);
    let gang = |count| {
        let mut spec = JobSpec { kind: JobKind::Batch, gang: true, ..spec(400) };
        spec.groups[0].count = count;
        question(spec, 0)
    };
    assert_eq!(foretold(&cluster, &gang(3)), [2, 1]);
    assert_eq!(foretold(&cluster, &gang(4)), [0, 0]);
}

#[test]
fn what_would_become_of_a_submission_can_be_asked_before() {
    let cluster = Cluster::new(&[1000, 1000]);
    let vetted = |spec| cluster.cores[0].vetted(&job(), &spec);
    assert_eq!(vetted(spec(100)).ok(), Some(spec(100)));
    assert!(
        vetted(JobSpec { on_loss: OnLoss::NeverTwice, ..spec(100) }).is_ok_and(|it| it.is_pinned())
    );
    assert!(matches!(vetted(JobSpec { priority: 0, ..spec(100) }), Err(Reply::BadSpec { .. })));
}
