//! The first call for a job: whom it asks, and for whom it waits.

use crate::core::tests::*;

fn cluster(capacities: &[u64]) -> Cluster {
    let mut cluster = Cluster::new(capacities);
    cluster.tells_adverts = true;
    cluster.run(1100);
    cluster
}

fn submit_one(cluster: &mut Cluster, nowhere_else: bool) {
    let mut spec = spec(100);
    spec.groups[0].count = 1;
    cluster.ask(0, Ask::SubmitOnce { job: job(), spec: Box::new(spec), nowhere_else });
}

#[test]
fn a_node_that_stalls_is_waited_for_only_if_it_is_cheaper_or_may_have_been_given_the_same_job() {
    for (stalling, nowhere_else, runs) in [(1000, true, 1), (2000, true, 0), (1000, false, 0)] {
        let mut cluster = cluster(&[1000, 1000, stalling]);
        cluster.dead.push(2);
        submit_one(&mut cluster, nowhere_else);
        cluster.run(100);
        assert_eq!(cluster.places().len(), runs, "{stalling} {nowhere_else}");
        cluster.run(600);
        assert_eq!(cluster.places().len(), 1);
        let (round, _) = cluster.cores[0].round(&job()).expect("kept");
        let won: Vec<_> = round.bids.iter().map(|it| (it.price, it.won)).collect();
        assert_eq!((round.asked, round.silent, won), (3, 1, vec![(100, 1), (100, 0)]));
    }
}

#[test]
fn among_many_the_emptiest_are_asked_and_nobody_else_hears_a_word() {
    let mut capacities = [1000; 20];
    capacities[13] = 2000;
    let mut cluster = cluster(&capacities);
    submit_one(&mut cluster, true);
    cluster.run(3000);
    assert_eq!((cluster.places(), cluster.spoken_to.len()), (vec![(13, 1)], 8));
}

#[test]
fn where_those_do_not_take_it_all_are_asked_before_an_heir_steps_in() {
    let mut cluster = cluster(&[[1000; 10], [2000; 10]].concat());
    cluster.dead.extend(10..20);
    submit_one(&mut cluster, true);
    cluster.run(1200);
    assert_eq!((cluster.places().len(), cluster.spoken_to.len()), (1, 20));
    cluster.run(3000);
    assert_eq!(cluster.tasks.len(), 1);
}
