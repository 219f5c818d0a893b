//! Services with a copy on each node, whoever comes and goes.

use std::collections::BTreeMap;

use super::*;

pub(super) fn everywhere() -> Ask {
    let mut spec = JobSpec { global: true, ..spec(100) };
    spec.count_no_nodes();
    Ask::Submit { job: job(), spec: Box::new(spec) }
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
