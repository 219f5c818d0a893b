//! How long a node waits before it takes over the work of a lost one.

use crate::core::tests::*;

fn serving(nodes: usize) -> Cluster {
    let mut cluster = Cluster::new(&vec![1000; nodes]);
    cluster.run(1000);
    cluster.ask(0, Ask::Submit { job: job(), spec: Box::new(JobSpec { heal: None, ..spec(100) }) });
    cluster
}

fn seconds_to_heal(cluster: &mut Cluster) -> u64 {
    (1..100)
        .find(|_| {
            cluster.run(1000);
            cluster.places().len() == 3
        })
        .expect("it heals")
}

#[test]
fn one_lost_node_is_replaced_at_once_and_a_lone_survivor_waits() {
    for (nodes, lost, seconds) in [(2, vec![1], 5..8), (3, vec![2], 5..8), (3, vec![1, 2], 65..68)]
    {
        let mut cluster = serving(nodes);
        cluster.dead = lost;
        let took = seconds_to_heal(&mut cluster);
        assert!(seconds.contains(&took), "{:?} of {nodes}: {took}", cluster.dead);
    }
}

#[test]
fn one_of_two_waits_if_it_has_lost_its_own_link() {
    let mut cluster = serving(2);
    cluster.dead.push(1);
    cluster.run(2000);
    cluster.mail.push_back((0, Input::LinkDown));
    assert!((63..66).contains(&seconds_to_heal(&mut cluster)));
}

#[test]
fn after_an_isolation_the_other_peers_get_time_to_reconnect() {
    let mut cluster = serving(3);
    cluster.dead = vec![1, 2];
    cluster.run(20_000);
    cluster.dead = vec![2];
    assert!((5..14).contains(&seconds_to_heal(&mut cluster)));
}

#[test]
fn peers_get_time_to_reconnect_after_a_short_isolation() {
    let mut cluster = serving(3);
    cluster.dead = vec![1, 2];
    cluster.run(3500);
    let (first, second) = (cluster.logs[1].node, cluster.logs[2].node);
    cluster.mail.push_back((0, Input::Heard(first)));
    cluster.run(2500);
    assert!(cluster.cores[0].is_lost(&second));
    assert_eq!(cluster.places().len(), 1);
}

#[test]
fn a_node_that_was_falsely_declared_lost_gets_more_patience() {
    let mut cluster = serving(3);
    let (originals, flapping) = (cluster.tasks.clone(), cluster.logs[2].node);
    for (outage, tasks) in [(1, 4), (2, 3), (3, 3)] {
        cluster.dead.push(2);
        cluster.run(10_000);
        assert_eq!(cluster.tasks.len(), tasks, "outage {outage}");
        cluster.mend();
        cluster.run(3000);
        assert_eq!(cluster.tasks, originals);
        assert_eq!(cluster.cores[0].flaps(&flapping, cluster.clock().moment), outage);
    }
    assert_eq!(
        cluster.cores[0].flaps(&flapping, cluster.clock().moment + Duration::from_secs(900)),
        0
    );
    cluster.dead.push(2);
    cluster.run(7000);
    assert!(!cluster.cores[0].is_lost(&flapping));
    assert_eq!(cluster.cores[0].freshness(cluster.clock().moment).heard, 2);
    assert!((12..18).contains(&seconds_to_heal(&mut cluster)));
}

#[test]
fn a_batch_task_that_kept_running_stays() {
    let mut cluster = Cluster::new(&[1000; 3]);
    let spec = JobSpec { kind: JobKind::Batch, heal: None, ..spec(100) };
    cluster.ask(0, Ask::Submit { job: job(), spec: Box::new(spec) });
    let originals = cluster.tasks.clone();
    cluster.dead.push(2);
    cluster.run(9000);
    assert_eq!(cluster.tasks.len(), 4);
    cluster.mend();
    cluster.run(3000);
    assert_eq!(cluster.tasks, originals);
}
