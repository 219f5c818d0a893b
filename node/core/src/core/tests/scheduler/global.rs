//! Services with a copy on each node, whoever comes and goes.

use std::collections::BTreeMap;

use crate::Core;
use crate::core::tests::cluster::card::{drain, label};
use crate::core::tests::worker::rolling_update::{update, version};
use crate::core::tests::*;
use crate::view::Ended;

fn global(spec: JobSpec) -> JobSpec {
    let mut spec = JobSpec { global: true, ..spec };
    spec.count_no_nodes();
    spec
}

pub(in crate::core::tests) fn everywhere() -> Ask {
    Ask::Submit { job: job(), spec: Box::new(global(spec(100))) }
}

fn nodes(cluster: &Cluster) -> Vec<usize> {
    cluster.places().into_iter().map(|(node, _)| node).collect()
}

#[test]
fn each_node_has_one_copy_and_so_has_each_that_joins() {
    let mut cluster = Cluster::new(&[1000, 1000, 1000]);
    cluster.ask(1, everywhere());
    cluster.run(1000);
    assert_eq!(nodes(&cluster), [0, 1, 2]);
    // A lost one is not made up for elsewhere, and goes on when it is back.
    cluster.dead.push(2);
    cluster.run(10_000);
    assert_eq!(nodes(&cluster), [0, 1]);
    cluster.dead.clear();
    cluster.run(1000);
    assert_eq!(nodes(&cluster), [0, 1, 2]);
    let past = cluster.past();
    cluster.add(3, 1000, 1, past, &BTreeMap::new());
    cluster.run(10);
    let mut told = Vec::new();
    for log in &cluster.logs {
        let card = cluster.cores[3].state().node(&log.node).expect("known").clone();
        told.push((
            *log,
            Update::Opened { card, holdings: cluster.cores[3].state().holdings(&log.node) },
        ));
    }
    (0..4).for_each(|to| cluster.mail.push_back((to, Input::Updates(told.clone()))));
    cluster.run(3000);
    assert_eq!(nodes(&cluster), [0, 1, 2, 3]);
    let view = cluster.cores[0].job_view(&job()).expect("known");
    assert_eq!((view.running, view.wanted), (4, 4));
}

#[test]
fn a_node_that_is_full_keeps_nobody_else_from_its_copy() {
    let mut cluster = Cluster::new(&[1000, 50, 1000]);
    cluster.ask(1, everywhere());
    cluster.run(3000);
    assert_eq!(nodes(&cluster), [0, 2]);
    let view = cluster.cores[0].job_view(&job()).expect("known");
    assert_eq!((view.running, view.wanted), (2, 3));
}

#[test]
fn a_node_that_is_lost_or_drained_keeps_no_update_from_the_others_nor_hurries_it() {
    for (gone, is_lost) in (0..4).flat_map(|at| [(at, true), (at, false)]) {
        let (mut cluster, at) = (Cluster::new(&[1000; 4]), (gone + 1) % 4);
        cluster.ask(at, everywhere());
        match is_lost {
            true => cluster.dead.push(gone),
            false => cluster.ask(gone, drain(0, false)),
        }
        cluster.run(10_000);
        update(&mut cluster, at, global(version(2, 1000)));
        let mut ready = Vec::new();
        for _ in 0..400 {
            cluster.run(50);
            let claims = cluster.cores[at].state().all_claims();
            let well =
                claims.filter(|(node, it)| **node != cluster.logs[gone].node && it.is_ready());
            ready = well.map(|(_, it)| it.generation.counter).collect();
            assert!(ready.len() >= 2, "n{gone}, {is_lost}");
        }
        let updating = cluster.cores[at].job_view(&job()).expect("known").updating;
        assert_eq!((ready, updating), (vec![2; 3], None), "n{gone}, {is_lost}");
    }
}

#[test]
fn the_copy_goes_whose_node_is_not_meant_any_more() {
    for other in 0..3 {
        let (mut cluster, mut spec) = (Cluster::new(&[1000; 3]), global(spec(100)));
        spec.groups[0].constraints = vec!["node.labels.zone!=attic".parse().expect("one")];
        cluster.ask(0, Ask::Submit { job: job(), spec: Box::new(spec) });
        cluster.ask(other, label("zone", "attic"));
        cluster.run(10_000);
        assert_eq!(nodes(&cluster), Vec::from_iter((0..3).filter(|at| *at != other)));
    }
}

#[test]
fn an_update_that_takes_its_node_down_goes_no_further() {
    let mut cluster = Cluster::new(&[1000; 3]);
    cluster.ask(0, everywhere());
    update(&mut cluster, 0, global(version(2, 5000)));
    cluster.run(1000);
    let is_new = |core: &Core| core.allocations().values().any(|it| it.generation.counter == 2);
    cluster.dead.extend(cluster.cores.iter().position(is_new));
    cluster.run(30_000);
    assert_eq!(cluster.cores.iter().filter(|it| is_new(it)).count(), 1);
}

#[test]
fn no_copy_goes_for_one_that_its_own_node_cannot_run() {
    let mut slip = global(spec(100));
    slip.groups[0].constraints = vec!["node.labels.zone==atic".parse().expect("one")];
    for next in [slip, global(spec(2000))] {
        let mut cluster = Cluster::new(&[1000, 8000, 8000]);
        cluster.tells_adverts = true;
        cluster.ask(0, everywhere());
        update(&mut cluster, 0, next);
        cluster.run(30_000);
        let updating = cluster.cores[0].job_view(&job()).and_then(|it| it.updating);
        assert_eq!((nodes(&cluster), updating.map(|it| it.stuck)), (vec![0, 1, 2], Some(true)));
        assert_eq!(cluster.cores[0].task_views(&job(), Ended::Hidden).len(), 3);
    }
}
