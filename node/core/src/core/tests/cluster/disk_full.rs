//! A node whose disk is full: what it declines and refuses, and what goes on.

use gossip_core::fact::Grants;
use gossip_core::room::Room;

use crate::core::tests::*;
use crate::effect::Fate;

#[test]
fn a_full_node_takes_nothing_on_and_its_tasks_run_on() {
    let mut cluster = Cluster::new(&[1000, 1000]);
    cluster.ask(0, submit(100));
    let before = cluster.places();
    assert!(before.iter().any(|(node, _)| *node == 0), "{before:?}");
    let mut other = spec(100);
    other.name = "other".into();
    let other = |n| Ask::Submit { job: JobId::new([n; 16]), spec: Box::new(other.clone()) };
    let remove = Ask::RemoveNode { node: cluster.logs[1].node, grants: Grants::Keep };
    let stop = Ask::Stop(job());
    let full = Reply::NoRoom { fate: Fate::Dropped };
    // The room, an ask, and whether it is taken.
    let table = [
        (Room::Reserve, other(6), false),
        (Room::Reserve, remove.clone(), false),
        (Room::Nothing, other(6), false),
        (Room::Nothing, remove, false),
        (Room::Nothing, stop.clone(), false),
    ];
    for (room, ask, taken) in table {
        cluster.mail.push_back((0, Input::Room(room)));
        cluster.ask(0, ask.clone());
        assert_eq!(cluster.replies.last() != Some(&full), taken, "{room:?} {ask:?}");
        assert_eq!(cluster.places(), before);
        let opinion = cluster.cores[0].opinion_on(cluster.clock().moment, &job()).expect("known");
        assert!(!opinion.would_bid && opinion.reason.contains("disk is full"), "{opinion:?}");
    }
    // What is asked for elsewhere runs elsewhere.
    cluster.ask(1, other(7));
    cluster.run(2000);
    let placed: Vec<_> = cluster.places().into_iter().filter(|it| !before.contains(it)).collect();
    assert!(placed.iter().all(|(node, _)| *node == 1), "{placed:?}");
    let all = cluster.places().len();
    assert_eq!(all, 6, "the other node has room for all");
    // To stop something makes room, and with room all is as before.
    cluster.mail.push_back((0, Input::Room(Room::Reserve)));
    cluster.ask(0, stop);
    assert!(matches!(cluster.replies.last(), Some(Reply::Accepted { .. })));
    cluster.mail.push_back((0, Input::Room(Room::Enough)));
    cluster.ask(0, other(8));
    assert!(matches!(cluster.replies.last(), Some(Reply::NameTaken { .. })));
    cluster.run(2500);
    assert!(cluster.cores[0].declines_all().is_none());
}

#[test]
fn who_waits_for_what_cannot_be_written_is_told_that_it_is_open() {
    let mut cluster = Cluster::new(&[1000, 1000]);
    let mut out = Vec::new();
    let now = cluster.clock();
    let ask = Input::Asked { request: 7, ask: submit(100), ack: Ack::default() };
    cluster.cores[0].handle(now, &mut cluster.dice, ask, &mut out);
    let written = |out: &[Effect]| out.iter().any(|it| matches!(it, Effect::Append { .. }));
    assert!(written(&out), "{out:?}");
    // Its append is under way, and nothing was answered yet.
    let mut then = Vec::new();
    cluster.cores[0].handle(now, &mut cluster.dice, Input::Room(Room::Nothing), &mut then);
    let replies: Vec<_> = then
        .iter()
        .filter_map(|effect| match effect {
            Effect::Reply { request, reply } => Some((*request, reply.clone())),
            _ => None,
        })
        .collect();
    assert_eq!(replies, [(7, Reply::NoRoom { fate: Fate::Open })]);
    let bidding = then.iter().find_map(|effect| match effect {
        Effect::Publish { bidding, .. } => Some(*bidding),
        _ => None,
    });
    assert_eq!(bidding, Some(false), "all hear of it at once");
    // Written after all it is a job as any other, and nobody is answered twice.
    cluster.perform(0, out);
    let answered = cluster.replies.len();
    cluster.run(100);
    assert_eq!(cluster.replies.len(), answered);
    assert!(cluster.cores[1].job_view(&job()).is_some());
}
