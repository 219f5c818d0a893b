//! A host whose data directory was copied: what the copy makes of what it remembers.

use gossip_core::twin::Twin;

use crate::core::tests::*;

#[test]
fn a_copy_that_is_turned_away_runs_nothing_of_what_the_first_one_runs() {
    let mut cluster = Cluster::new(&[1000, 1000]);
    cluster.ask(0, submit(300));
    let theirs = cluster.places().iter().filter(|(node, _)| *node == 1).count();
    assert!(theirs > 0);
    let member = cluster.logs[0].node;
    // When it is turned away, and how many tasks it has started again by then.
    for (told_at, started) in [(100, 0), (4000, theirs)] {
        let mut copy = Cluster::new(&[1000, 1000]);
        copy.dead.push(0);
        copy.add(1, 1000, 2, cluster.past(), &BTreeMap::new());
        copy.run(told_at);
        assert_eq!(copy.places().len(), started, "{told_at}");
        copy.mail.push_back((1, Input::Twin(Some(Twin::Inside(member)))));
        copy.run(20_000);
        assert_eq!(copy.places(), [], "{told_at}");
        assert_eq!(copy.cores[1].declines_all(), Some("another agent is using this node's key"));
        // The other one is gone, and so is everybody else.
        copy.mail.push_back((1, Input::Twin(None)));
        copy.run(20_000);
        assert_eq!(copy.places().len(), 3, "{told_at}");
    }
}

#[test]
fn a_host_that_was_in_company_keeps_its_tasks_when_a_copy_takes_its_place() {
    let mut cluster = Cluster::new(&[1000, 1000]);
    cluster.ask(0, submit(300));
    let member = cluster.logs[0].node;
    // It starts after a power cut, and the other one comes later.
    cluster.dead.push(0);
    cluster.tasks.retain(|(at, _), ()| *at != 1);
    cluster.add(1, 1000, 2, cluster.past(), &BTreeMap::new());
    cluster.run(4000);
    let started = cluster.places();
    assert!(!started.is_empty());
    cluster.mail.push_back((1, Input::Heard(member)));
    cluster.mail.push_back((1, Input::Twin(Some(Twin::Inside(member)))));
    cluster.run(2000);
    assert_eq!(cluster.places(), started);
}

#[test]
fn the_first_one_takes_no_work_until_the_copy_has_gone() {
    let mut cluster = Cluster::new(&[1, 1000]);
    cluster.tells_adverts = true;
    cluster.mail.push_back((1, Input::Twin(Some(Twin::Outside(cluster.logs[0].node)))));
    cluster.ask(0, submit(300));
    cluster.run(2000);
    assert_eq!(cluster.places(), []);
    cluster.mail.push_back((1, Input::Twin(None)));
    cluster.run(2000);
    assert_eq!(cluster.places().len(), 3);
}
