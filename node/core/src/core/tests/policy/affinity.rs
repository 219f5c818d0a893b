//! Copies that want something of their node beside room: pools, company, or none.

use gossip_core::container::{ContainerSpec, NetworkSpec, RootSpec};
use gossip_core::pod::PodTask;
use gossip_core::pod::affinity::{HOSTNAME, PodTerm, Relation};
use gossip_core::pod::label_selector::LabelSelector;
use gossip_core::spec::{GroupSpec, Program};

use crate::core::tests::worker::rolling_update::{update, version, versions};
use crate::core::tests::*;
use crate::effect::Description;

fn named(id: u8, name: &str, count: u32, say: impl Fn(&mut GroupSpec)) -> Ask {
    let mut spec = JobSpec { name: name.to_owned(), kind: JobKind::Batch, ..spec(100) };
    spec.groups[0].count = count;
    say(&mut spec.groups[0]);
    Ask::Submit { job: JobId::new([id; 16]), spec: Box::new(spec) }
}

fn nodes_of(cluster: &Cluster, id: u8) -> Vec<usize> {
    let tasks = cluster.tasks.keys().filter(|(_, it)| it.slot.job == JobId::new([id; 16]));
    tasks.map(|(at, _)| *at).collect()
}

fn has(pool: &str) -> Ask {
    let pools = [("tty".parse().expect("a name"), pool.parse().ok())].into();
    Ask::Describe(Description { pools, ..Description::default() })
}

fn wants_tty(group: &mut GroupSpec) {
    group.tasks[0].amounts.insert("tty".parse().expect("a name"), 1);
}

#[test]
fn an_item_is_one_tasks_over_a_restart_and_the_next_ones_when_that_is_gone() {
    let mut cluster = Cluster::new(&[1000, 1000]);
    let items = |cluster: &Cluster| -> Vec<String> {
        let all = cluster.cores[1].allocations().values();
        all.flat_map(|it| it.claim.items.values().flatten().cloned()).collect()
    };
    cluster.ask(0, named(1, "first", 2, wants_tty));
    assert_eq!(cluster.places(), []);
    cluster.ask(1, has("a,b,c"));
    assert_eq!(items(&cluster), ["a", "b"]);
    let found = cluster.tasks.keys().map(|(_, id)| (id.clone(), (0, Found::Running))).collect();
    cluster.add(1, 1000, 2, cluster.past(), &found);
    cluster.ask(0, named(2, "second", 2, wants_tty));
    cluster.run(1000);
    assert_eq!(items(&cluster), ["a", "b", "c"]);
    cluster.ask(0, Ask::Stop(JobId::new([1; 16])));
    cluster.run(1000);
    assert_eq!(items(&cluster), ["c", "a"]);
}

#[test]
fn no_copy_makes_way_for_a_successor_whose_resource_is_anothers() {
    let mut cluster = Cluster::new(&[1000]);
    cluster.ask(0, has("1"));
    cluster.ask(0, submit(100));
    let mut next = version(2, 100);
    wants_tty(&mut next.groups[0]);
    update(&mut cluster, 0, next);
    cluster.run(10_000);
    assert_eq!(versions(&cluster), [Some(2), Some(1), Some(1)]);
}

#[test]
fn copies_go_near_a_job_and_away_from_one_whichever_of_the_two_said_so() {
    let mut cluster = Cluster::new(&[1000, 1000]);
    cluster.ask(0, named(1, "db", 1, |it| it.avoid = vec!["noise".into()]));
    cluster.ask(0, named(2, "cache", 2, |it| it.near = vec!["db".into()]));
    cluster.ask(1, named(3, "noise", 2, |_| {}));
    cluster.ask(1, named(4, "spare", 2, |it| it.avoid = vec!["db".into()]));
    let db = nodes_of(&cluster, 1)[0];
    assert_eq!([2, 3, 4].map(|id| nodes_of(&cluster, id)), [[db; 2], [1 - db; 2], [1 - db; 2]]);
}

#[test]
fn a_job_that_is_avoided_everywhere_keeps_nobody_waiting_behind_it() {
    let mut cluster = Cluster::new(&[1000]);
    cluster.ask(0, named(1, "db", 1, |it| it.avoid = vec!["noise".into()]));
    cluster.ask(0, named(2, "noise", 1, |_| {}));
    cluster.ask(0, named(3, "other", 1, |_| {}));
    assert_eq!([2, 3].map(|id| nodes_of(&cluster, id).len()), [0, 1]);
}

#[test]
fn packed_copies_fill_one_node_before_the_next_gets_any() {
    let mut cluster = Cluster::new(&[1000, 400, 2000]);
    cluster.ask(0, named(1, "packed", 6, |it| it.packs = true));
    assert_eq!(nodes_of(&cluster, 1), [0, 0, 1, 1, 1, 1]);
}

#[test]
fn what_a_copy_had_is_its_successors_though_another_job_waits_for_it() {
    let mut cluster = Cluster::new(&[1000, 1000]);
    let [first, next] = [1, 2].map(|number| {
        let mut spec = version(number, 100);
        wants_tty(&mut spec.groups[0]);
        spec
    });
    cluster.ask(0, has("3"));
    cluster.ask(1, Ask::Submit { job: job(), spec: Box::new(first) });
    cluster.ask(0, named(1, "waits", 1, wants_tty));
    update(&mut cluster, 1, next);
    cluster.run(5000);
    assert_eq!((versions(&cluster), nodes_of(&cluster, 1)), (vec![Some(2); 3], vec![]));
}

#[test]
fn nothing_makes_way_for_a_job_that_wants_to_be_near_it() {
    let mut cluster = Cluster::new(&[100]);
    cluster.ask(0, named(1, "cache", 1, |_| {}));
    let before = cluster.tasks.clone();
    let mut urgent = JobSpec { priority: 90, ..spec(100) };
    urgent.groups[0].near = vec!["cache".into()];
    cluster.ask(0, Ask::Submit { job: job(), spec: Box::new(urgent) });
    cluster.run(10_000);
    assert_eq!(cluster.tasks, before);
}

#[test]
fn a_pod_that_has_waited_long_starts_right_after_the_pod_that_it_needs() {
    let pod = |id, needs: &[PodTerm]| {
        let mut container = ContainerSpec::new(RootSpec::Path("/srv".into()), vec!["true".into()]);
        container.network = NetworkSpec::None;
        let mut pod = PodTask::default();
        pod.affinity.pods = needs.to_vec();
        let mut spec = JobSpec { name: format!("pod-{id}"), ..spec(100) };
        spec.labels.insert("id".into(), format!("{id}"));
        spec.groups[0].count = 1;
        spec.groups[0].tasks[0].run = Program::Container(container.into());
        spec.groups[0].tasks[0].pod = Some(pod.into());
        Ask::Submit { job: JobId::new([id; 16]), spec: Box::new(spec) }
    };
    let near = PodTerm {
        relation: Relation::Near,
        topology: HOSTNAME.into(),
        selector: LabelSelector {
            match_labels: [("id".into(), "2".into())].into(),
            ..LabelSelector::default()
        },
        namespaces: None,
        weight: None,
    };
    let mut cluster = Cluster::new(&[1000]);
    cluster.ask(0, pod(1, &[near]));
    cluster.run(300_000);
    let opinion = cluster.cores[0].opinion_on(cluster.clock().moment, &JobId::new([1; 16]));
    assert!(!opinion.expect("known").would_bid && cluster.cores[0].allocations().is_empty());
    cluster.ask(0, pod(2, &[]));
    cluster.run(100);
    let opinion = cluster.cores[0].opinion_on(cluster.clock().moment, &JobId::new([2; 16]));
    assert_eq!(cluster.cores[0].allocations().len(), 2, "{opinion:?}");
}
