//! Copies that move to nodes that have fewer.

use crate::core::tests::*;

/// Six copies on one node, and then two more nodes of that size.
fn grown(rebalances: bool, size: u64) -> Cluster {
    let mut cluster = Cluster::new(&[1000]);
    cluster.tells_adverts = true;
    let mut spec = spec(100);
    (spec.groups[0].count, spec.groups[0].rebalances) = (6, rebalances);
    cluster.ask(0, Ask::Submit { job: job(), spec: Box::new(spec) });
    (0..2).for_each(|_| cluster.join(size));
    cluster
}

fn shares(cluster: &Cluster) -> [usize; 3] {
    [0, 1, 2].map(|at| cluster.places().iter().filter(|(node, _)| *node == at).count())
}

fn moves(cluster: &Cluster) -> usize {
    cluster.cores[0].state().all_outcomes().count()
}

#[test]
fn they_move_one_by_one_and_no_more_than_have_to() {
    for (rebalances, size, in_the_end) in [
        (true, 1000, [2, 2, 2]),
        (true, 100, [4, 1, 1]),
        (true, 1, [6, 0, 0]),
        (false, 1000, [6, 0, 0]),
    ] {
        let mut cluster = grown(rebalances, size);
        for _ in 0..9000 {
            cluster.run(10);
            assert!(cluster.places().len() >= 5, "at {}", cluster.now);
        }
        assert_eq!((shares(&cluster), moves(&cluster)), (in_the_end, 6 - in_the_end[0]), "{size}");
    }
}

#[test]
fn none_moves_while_the_last_one_is_not_well() {
    let mut cluster = grown(true, 1000);
    cluster.starts_wait = true;
    cluster.run(60_000);
    assert_eq!(moves(&cluster), 1);
}

#[test]
fn where_one_who_seems_to_have_room_takes_nothing_it_is_tried_ever_more_rarely() {
    for first in [1, 2] {
        let mut cluster = grown(true, 1000);
        cluster.run(1100);
        cluster.tells_adverts = false;
        (first..3).for_each(|at| cluster.mail.push_back((at, Input::Drain)));
        cluster.run(600_000);
        assert!((3..=18).contains(&moves(&cluster)), "{}", moves(&cluster));
    }
}

#[test]
fn moves_that_came_to_something_slow_no_later_one_down() {
    let mut cluster = grown(true, 1000);
    for _ in 0..6 {
        cluster.run(40_000);
        assert_eq!(shares(&cluster), [2, 2, 2]);
        cluster.dead.push(2);
        cluster.run(10_000);
        cluster.mend();
    }
}

#[test]
fn one_that_joins_after_an_update_gets_its_share_though_it_lacks_the_image() {
    let mut cluster = Cluster::new(&[1000, 1000]);
    cluster.tells_adverts = true;
    let [first, spec] = [1, 2].map(|number| {
        let mut spec = crate::core::tests::worker::rolling_update::of_image(number);
        (spec.groups[0].count, spec.groups[0].rebalances) = (6, true);
        Box::new(spec)
    });
    cluster.ask(0, Ask::Submit { job: job(), spec: first });
    let over = cluster.cores[0].state().spec_of(&job()).expect("known").0;
    cluster.ask(0, Ask::Update { job: job(), spec, over });
    cluster.run(60_000);
    cluster.join(1000);
    cluster.run(60_000);
    assert_eq!(shares(&cluster), [2, 2, 2]);
}
