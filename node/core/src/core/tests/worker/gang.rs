//! Tasks that start together or not at all.

use gossip_core::spec::JobKind;

use crate::core::tests::wires::Cluster;
use crate::core::tests::*;

const OTHER: JobId = JobId::new([8; 16]);

/// Tasks that take half a node each.
fn gang(name: &str, count: u32) -> Box<JobSpec> {
    let name = name.to_owned();
    let mut spec = JobSpec { name, kind: JobKind::Batch, gang: true, ..spec(500) };
    spec.groups[0].count = count;
    Box::new(spec)
}

fn count(cluster: &Cluster, job: JobId) -> usize {
    cluster.tasks.keys().filter(|(_, id)| id.slot.job == job).count()
}

#[test]
fn none_starts_before_there_is_room_for_all() {
    let mut cluster = Cluster::new(&[1000, 1000]);
    let mut service = spec(500);
    service.groups[0].count = 1;
    cluster.ask(0, Ask::Submit { job: OTHER, spec: Box::new(service) });
    cluster.ask(1, Ask::Submit { job: job(), spec: gang("gang", 4) });
    cluster.run(5000);
    assert_eq!((count(&cluster, OTHER), count(&cluster, job())), (1, 0));
    cluster.ask(0, Ask::Stop(OTHER));
    cluster.run(6000);
    assert_eq!(count(&cluster, job()), 4);
}

#[test]
fn what_matters_less_makes_way_for_all_or_for_none() {
    for (wanted, left) in [(4, [0, 4]), (5, [2, 0])] {
        let mut cluster = Cluster::new(&[1000, 1000]);
        let mut service = JobSpec { priority: 20, ..spec(500) };
        service.groups[0].count = 2;
        cluster.ask(0, Ask::Submit { job: OTHER, spec: Box::new(service) });
        cluster.ask(1, Ask::Submit { job: job(), spec: gang("gang", wanted) });
        cluster.run(6000);
        assert_eq!([count(&cluster, OTHER), count(&cluster, job())], left);
    }
}

#[test]
fn of_two_that_have_not_both_room_one_waits_for_the_other() {
    let mut cluster = Cluster::new(&[1000, 1000]);
    for (at, job) in [job(), OTHER].into_iter().enumerate() {
        let ask = Ask::Submit { job, spec: gang(["a", "b"][at], 3) };
        cluster.mail.push_back((at, Input::Asked { request: 0, ask, ack: Ack::default() }));
    }
    cluster.run(6000);
    let counts = [count(&cluster, job()), count(&cluster, OTHER)];
    assert!(matches!(counts, [0, 3] | [3, 0]), "{counts:?}");
    let (first, next) = if counts[0] == 3 { (job(), OTHER) } else { (OTHER, job()) };
    cluster.ask(0, Ask::Stop(first));
    cluster.run(6000);
    assert_eq!(count(&cluster, next), 3);
}

#[test]
fn who_waits_for_others_in_vain_gives_its_room_back() {
    let mut cluster = Cluster::new(&[1000, 1000]);
    cluster.ask(0, Ask::Submit { job: job(), spec: gang("gang", 4) });
    assert_eq!(count(&cluster, job()), 4);
    // As if the other node had died before it claimed its part.
    let mut past = cluster.past();
    for (log, update) in &mut past {
        if let Update::Opened { holdings, .. } = update {
            holdings.retain(|_| *log == cluster.logs[0]);
            holdings.iter_mut().for_each(|claim| claim.state = ClaimState::Starting);
        }
    }
    cluster.tasks.clear();
    cluster.dead.push(1);
    cluster.add(0, 1000, 2, past, &BTreeMap::new());
    cluster.run(9000);
    assert_eq!((cluster.places().len(), cluster.cores[0].allocations().len()), (0, 2));
    cluster.run(8000);
    assert_eq!((cluster.places().len(), cluster.cores[0].allocations().len()), (0, 0));
}

#[test]
fn those_that_are_lost_later_come_back_as_far_as_there_is_room() {
    let mut cluster = Cluster::new(&[500, 1500]);
    cluster.ask(0, Ask::Submit { job: job(), spec: gang("gang", 4) });
    cluster.dead.push(1);
    let ((at, id), ()) = cluster.tasks.pop_first().expect("it runs");
    cluster.mail.push_back((at, Input::Ended { id, end: TaskEnd::Exited { code: 0 } }));
    cluster.run(15_000);
    assert_eq!(cluster.places().len(), 1);
}
