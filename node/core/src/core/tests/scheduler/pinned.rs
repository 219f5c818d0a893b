//! Copies that never run in two places: who places them, and what a lost one costs.

use gossip_core::spec::OnLoss;

use crate::core::tests::*;
use crate::view::Ended;

fn single() -> Ask {
    Ask::Submit { job: job(), spec: Box::new(JobSpec { on_loss: OnLoss::Wait, ..spec(100) }) }
}

/// Who of three places it.
pub(in crate::core::tests) fn placer() -> usize {
    let mut cluster = Cluster::new(&[1000, 1000, 1000]);
    cluster.ask(0, single());
    let placer = crate::policy::placer::placer(&cluster.cores[0].cluster, &job());
    (0..3).find(|at| placer == Some(cluster.logs[*at].node)).expect("somebody does")
}

#[test]
fn a_lost_copy_is_waited_for_though_there_is_room_for_another() {
    for dead in 0..3 {
        let mut cluster = Cluster::new(&[1000, 1000, 1000]);
        cluster.ask(1, single());
        cluster.run(2000);
        assert_eq!(cluster.places().len(), 3);
        cluster.dead.push(dead);
        cluster.run(20_000);
        let left = cluster.places();
        assert!(left.len() == 2 && left.iter().all(|(node, _)| *node != dead), "{left:?}");
        let other = &cluster.cores[(dead + 1) % 3];
        let tasks = other.task_views(&job(), Ended::Hidden);
        let waited =
            tasks.iter().filter(|task| task.detail.ends_with("waiting for it to return")).count();
        assert_eq!((tasks.len(), waited), (3, 1), "{tasks:?}");
    }
}

#[test]
fn nobody_is_given_a_slot_that_a_silent_node_may_have() {
    let mut cluster = Cluster::new(&[1000, 1000, 1000]);
    // The one that places it never took it in this start, and so does not know who has it.
    let placer = placer();
    let silent = (placer + 1) % 3;
    cluster.dead.push(silent);
    cluster.ask((placer + 2) % 3, single());
    cluster.run(10_000);
    assert_eq!(cluster.places(), []);
    let tasks = cluster.cores[placer].task_views(&job(), Ended::Hidden);
    let name = format!("may still be running on unreachable nodes: n{silent}");
    assert!(tasks.iter().all(|task| task.detail == name), "{tasks:?}");
    cluster.dead.clear();
    cluster.run(10_000);
    assert_eq!(cluster.places().len(), 3);
}

#[test]
fn a_job_that_waits_only_since_an_update_may_run_where_others_placed_it_before() {
    let mut cluster = Cluster::new(&[1000, 1000, 1000]);
    let placer = placer();
    let others = [(placer + 1) % 3, (placer + 2) % 3];
    let (full, mut filler) = (JobId::new([6; 16]), spec(1000));
    filler.name = "filler".into();
    cluster.ask(placer, Ask::Submit { job: full, spec: Box::new(filler) });
    cluster.ask(placer, submit(100));
    // Behind a cut the others make room, and place what it took.
    cluster.dead.push(placer);
    cluster.ask(others[0], Ask::Stop(full));
    cluster.run(20_000);
    assert_eq!(cluster.places().len(), 3);
    cluster.dead = others.to_vec();
    let over = cluster.cores[placer].state().job(&job()).and_then(|it| it.generation());
    let waits = Box::new(JobSpec { on_loss: OnLoss::Wait, ..spec(100) });
    let over = over.expect("submitted");
    cluster.ask(placer, Ask::Update { job: job(), spec: waits, over });
    cluster.ask(placer, Ask::Stop(full));
    cluster.run(20_000);
    assert_eq!(cluster.places(), [], "they run behind the cut");
}

#[test]
fn what_waited_for_its_placer_is_placed_once_that_is_removed_though_it_ran_none_of_it() {
    let (placer, mut capacities) = (placer(), [1000; 3]);
    capacities[placer] = 1;
    let mut cluster = Cluster::new(&capacities);
    cluster.ask(placer, single());
    cluster.dead.push(placer);
    let (holder, _) = cluster.places()[0];
    cluster.mail.push_back((holder, Input::Drain));
    cluster.run(10_000);
    assert!(cluster.places().len() < 3);
    let (node, grants) = (cluster.logs[placer].node, gossip_core::fact::Grants::Keep);
    cluster.ask(holder, Ask::RemoveNode { node, grants });
    cluster.run(5000);
    assert_eq!(cluster.places().len(), 3);
}

#[test]
fn an_update_stops_no_replica_while_a_member_is_unreachable() {
    let (placer, mut capacities) = (placer(), [1; 3]);
    capacities[placer] = 1000;
    let mut cluster = Cluster::new(&capacities);
    cluster.ask(placer, single());
    let before = cluster.tasks.clone();
    let found = before.keys().map(|(_, id)| (id.clone(), (0, Found::Running))).collect();
    cluster.add(placer, 1000, 2, cluster.past(), &found);
    cluster.run(2000);
    let absent = if placer == 1 { 2 } else { 1 };
    cluster.dead.push(absent);
    cluster.run(10_000);
    let next = JobSpec { on_loss: OnLoss::Wait, ..worker::rolling_update::version(2, 100) };
    worker::rolling_update::update(&mut cluster, placer, next);
    cluster.run(10_000);
    assert_eq!(cluster.tasks, before);
    cluster.mend();
    cluster.run(20_000);
    assert_eq!(worker::rolling_update::versions(&cluster), [Some(2); 3]);
}
