//! Draws: who has room takes an array's next task, and who else is asked or waited for.

use gossip_core::market::{Draw, DrawId, Message};

use crate::core::tests::*;
use crate::event::What;

fn array(name: &str, count: u32) -> Box<JobSpec> {
    let mut spec = JobSpec { name: name.to_owned(), kind: JobKind::Batch, ..spec(100) };
    spec.groups[0].count = count;
    Box::new(spec)
}

/// The first drives, and each of the others runs one task at a time.
fn busy() -> Cluster {
    let mut cluster = Cluster::new(&[1, 100, 100]);
    cluster.tells_adverts = true;
    cluster.ask(0, Ask::Submit { job: job(), spec: array("long", 100) });
    cluster.run(100);
    cluster
}

/// Ends the task of a node, in no time. It fails: after a success no node would start it again.
fn end_on(cluster: &mut Cluster, node: usize) -> AllocationId {
    let task = cluster.tasks.keys().find(|(at, _)| *at == node).expect("it has one").clone();
    cluster.tasks.remove(&task);
    let end = TaskEnd::Exited { code: 1 };
    cluster.mail.push_back((node, Input::Ended { id: task.1.clone(), end }));
    cluster.run(0);
    task.1
}

#[test]
fn the_next_task_begins_at_once_though_another_member_stalls() {
    let mut cluster = busy();
    cluster.dead.push(2);
    cluster.spoken_to.clear();
    for next in 3..13 {
        end_on(&mut cluster, 1);
        assert_eq!(cluster.places(), [(1, next)]);
        cluster.run(50);
    }
    assert!(!cluster.spoken_to.contains(&2));
}

#[test]
fn a_job_that_was_declined_gets_the_room_whoever_drives_it() {
    for driver in 0..3 {
        let (mut cluster, small) = (busy(), JobId::new([6; 16]));
        end_on(&mut cluster, 1);
        cluster.run(20);
        cluster.ask(driver, Ask::Submit { job: small, spec: array("small", 1) });
        end_on(&mut cluster, 1);
        cluster.run(300);
        assert!(cluster.tasks.keys().any(|(_, id)| id.slot.job == small), "of {driver}");
    }
}

#[test]
fn a_node_that_joins_is_called_while_the_others_draw() {
    let mut cluster = busy();
    end_on(&mut cluster, 1);
    cluster.join(200);
    cluster.run(200);
    assert_eq!(cluster.tasks.len(), 4);
}

#[test]
fn words_that_come_twice_start_nothing_twice() {
    let mut cluster = busy();
    let first = end_on(&mut cluster, 1);
    // Its next draw is not answered, and so it holds room under the same epoch.
    cluster.dead.push(0);
    let second = end_on(&mut cluster, 1);
    let (from, epoch) = (cluster.logs[0].node, second.epoch);
    let given = |number, index| {
        Message::Draw(Draw::Given {
            of: DrawId { job: job(), epoch, number },
            indices: vec![index],
        })
    };
    let award = Message::Award { epoch, indices: vec![first.slot.index] };
    for message in [award, Message::Release { epoch }, given(1, second.slot.index), given(2, 9)] {
        cluster.mail.push_back((1, Input::Market { from, message }));
    }
    cluster.run(0);
    assert_eq!(cluster.places()[0], (1, 9));
}

#[test]
fn each_task_runs_once_though_the_driver_is_lost_and_comes_back() {
    let (mut cluster, mut ran) = (busy(), Vec::new());
    for turn in 0..400 {
        match turn {
            10 => cluster.dead.push(0),
            70 => cluster.dead.clear(),
            _ => {}
        }
        for (node, _) in cluster.places() {
            ran.push(end_on(&mut cluster, node).slot.index);
        }
        cluster.run(100);
    }
    ran.sort_unstable();
    assert_eq!(ran, Vec::from_iter(1..=100));
}

/// For how many slots each call was.
fn calls(cluster: &Cluster) -> Vec<u32> {
    let slots =
        |it: &What| if let What::TenderOpened { slots, .. } = it { Some(*slots) } else { None };
    cluster.told.iter().filter_map(slots).collect()
}

#[test]
fn a_driver_that_stood_still_asks_all_before_it_gives_out_more() {
    let mut cluster = busy();
    cluster.now += 3000;
    cluster.dead.push(2);
    end_on(&mut cluster, 1);
    assert_eq!(cluster.places(), [], "the silent one may have got it from an heir");
}

#[test]
fn an_array_that_lacks_a_named_resource_waits_in_peace() {
    let (mut cluster, mut spec) = (Cluster::new(&[1, 1000]), array("long", 100));
    let (name, pool) = gossip_core::pool::disk(2);
    spec.groups[0].tasks[0].amounts.insert(name.clone(), 1);
    cluster.cores[1].worker.bidding.bidder_mut().ledger.set_pools(&[(name, pool)].into());
    cluster.ask(0, Ask::Submit { job: job(), spec });
    cluster.run(5000);
    assert!(cluster.tasks.len() == 2 && calls(&cluster).len() < 10, "{:?}", calls(&cluster));
}

#[test]
fn one_call_names_a_whole_array() {
    let mut cluster = Cluster::new(&[1, 100]);
    let mut card = cluster.cores[1].cluster.card().clone();
    card.capacity = card.capacity.times(9000);
    cluster.mail.push_back((0, Input::Updates(vec![(cluster.logs[1], Update::Card(card))])));
    cluster.ask(0, Ask::Submit { job: job(), spec: array("long", 5000) });
    assert_eq!((calls(&cluster)[0], cluster.tasks.len()), (5000, 1));
}
