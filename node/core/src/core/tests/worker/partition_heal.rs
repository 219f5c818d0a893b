//! Which of two copies stays.

use gossip_core::health::{Concern, Health, HealthSpec, HealthState, HealthTest};
use gossip_core::spec::Heal;

use crate::core::tests::*;
use crate::effect::{Description, Drain};

/// Three copies on three nodes, the last of which was cut off for so long that there are four.
fn doubled(heal: Heal) -> Cluster {
    let mut cluster = Cluster::new(&[1000, 1000, 1000]);
    cluster.ask(
        0,
        Ask::Submit { job: job(), spec: Box::new(JobSpec { heal: Some(heal), ..spec(100) }) },
    );
    cluster.dead.push(2);
    cluster.run(9000);
    assert_eq!(cluster.tasks.len(), 4);
    cluster
}

fn on_last(cluster: &Cluster) -> usize {
    cluster.places().iter().filter(|(node, _)| *node == 2).count()
}

#[test]
fn the_one_stays_that_the_job_says() {
    for (heal, stays) in [(Heal::Replacement, 0), (Heal::Original, 1)] {
        let mut cluster = doubled(heal);
        cluster.mend();
        cluster.run(3000);
        assert_eq!((cluster.tasks.len(), on_last(&cluster)), (3, stays), "{heal:?}");
        let counted: Duration = cluster.cores.iter().map(|core| core.ran_twice()).sum();
        assert!((2..5).contains(&counted.as_secs()), "{heal:?}: {counted:?}");
    }
}

#[test]
fn an_original_that_its_node_lost_is_not_started_for_the_other_to_go() {
    let mut cluster = doubled(Heal::Original);
    cluster.tasks.retain(|(node, _), _| *node != 2);
    let running = cluster.tasks.clone();
    cluster.dead.clear();
    cluster.add(2, 1000, 2, cluster.past(), &BTreeMap::new());
    cluster.run(8000);
    assert_eq!(cluster.tasks, running);
}

#[test]
fn a_replacement_that_succeeds_while_its_agent_is_down_has_done_so_whatever_the_dead_one_claims() {
    let mut cluster = Cluster::new(&[1, 2000, 1000]);
    let mut spec = JobSpec { kind: JobKind::Batch, heal: Some(Heal::Original), ..spec(100) };
    (spec.groups[0].count, spec.heals) = (1, true);
    cluster.ask(0, Ask::Submit { job: job(), spec: Box::new(spec) });
    cluster.dead.push(1);
    cluster.run(9000);
    let ((_, id), ()) = cluster.tasks.pop_last().expect("the replacement");
    let found = [(id, (0, Found::Ended(TaskEnd::Exited { code: 0 })))].into();
    cluster.add(2, 1000, 2, cluster.past(), &found);
    cluster.run(100);
    assert_eq!(cluster.cores[0].job_view(&job()).expect("known").exit_code, Some(0));
}

#[test]
fn a_replacement_that_does_not_become_ready_is_given_up_for_an_original_that_is() {
    let mut cluster = doubled(Heal::Replacement);
    let is_new = |(_, id): &&(usize, AllocationId)| id.epoch.counter > 1;
    let (at, id) = cluster.tasks.keys().find(is_new).expect("the replacement").clone();
    let health = Health::starting();
    cluster.mail.push_back((at, Input::Checked { id, concern: Concern::Health, health }));
    cluster.run(10);
    cluster.mend();
    cluster.run(14_000);
    assert_eq!(cluster.tasks.len(), 4, "the one that serves goes on meanwhile");
    cluster.run(10_000);
    assert_eq!((cluster.tasks.len(), on_last(&cluster)), (3, 1));
}

#[test]
fn a_copy_is_back_with_its_files_after_a_power_cut_however_long_it_takes_to_be_well() {
    let mut cluster = Cluster::new(&[1, 1000, 2000]);
    let spec = replaceable();
    cluster.ask(0, Ask::Submit { job: job(), spec: Box::new(spec) });
    assert_eq!(cluster.places(), [(2, 1)]);
    cluster.dead.push(2);
    cluster.tasks.clear();
    cluster.run(9000);
    assert_eq!(cluster.places(), [(1, 1)]);
    (cluster.dead, cluster.starts_wait) = (Vec::new(), true);
    cluster.add(2, 2000, 2, cluster.past(), &BTreeMap::new());
    cluster.run(40_000);
    cluster.mail.extend(cluster.late.drain(..));
    cluster.run(2000);
    assert_eq!(cluster.places(), [(2, 1)]);
}

#[test]
fn what_ran_twice_while_its_agent_was_down_is_counted() {
    let mut cluster = Cluster::new(&[1000, 1000, 1000]);
    cluster.ask(0, submit(100));
    let past = cluster.past();
    cluster.dead.push(2);
    cluster.run(20_000);
    let found = cluster.cores[2].allocations().keys().map(|id| (id.clone(), (0, Found::Running)));
    let found = found.collect();
    let (at, id) = cluster.tasks.keys().max_by_key(|(_, id)| id.epoch).expect("replaced").clone();
    let claim = cluster.cores[at].allocations()[&id].claim.clone();
    let both = Duration::from_millis(cluster.now - claim.since.0);
    cluster.dead.clear();
    cluster.add(2, 1000, 2, past, &found);
    cluster.mail.push_back((2, Input::Updates(vec![(cluster.logs[at], Update::Claim(claim))])));
    cluster.run(1000);
    assert!(both.as_secs() > 10 && cluster.cores[2].ran_twice() == both, "{both:?}");
}

#[test]
fn a_node_that_died_long_ago_does_not_cost_its_replacement_the_files() {
    let mut cluster = Cluster::new(&[1, 1000, 2000, 3000]);
    cluster.ask(0, Ask::Submit { job: job(), spec: Box::new(replaceable()) });
    for dies in [3, 2] {
        assert_eq!(cluster.places(), [(dies, 1)]);
        cluster.dead.push(dies);
        cluster.tasks.clear();
        cluster.run(12_000);
    }
    cluster.dead.pop();
    cluster.add(2, 2000, 2, cluster.past(), &BTreeMap::new());
    cluster.run(20_000);
    assert_eq!(cluster.places(), [(2, 1)]);
}

#[test]
fn files_that_an_update_adds_bring_their_policy_unless_another_is_said() {
    for heal in [None, Some(Heal::Replacement)] {
        let mut cluster = Cluster::new(&[1000, 1000]);
        cluster.ask(0, Ask::Submit { job: job(), spec: Box::new(keeping(false)) });
        worker::rolling_update::update(&mut cluster, 0, JobSpec { heal, ..keeping(true) });
        let (_, written) = cluster.cores[1].state().spec_of(&job()).expect("known");
        assert_eq!((written.heal, written.as_asked().heal), (heal.or(Some(Heal::Original)), heal));
    }
}

#[test]
fn by_default_the_replicas_that_ran_all_along_stay() {
    let mut cluster = Cluster::new(&[1000; 3]);
    let spec = Box::new(JobSpec { heal: None, ..spec(100) });
    cluster.ask(0, Ask::Submit { job: job(), spec });
    let before = cluster.tasks.clone();
    cluster.dead.push(2);
    cluster.run(9000);
    assert_eq!(cluster.tasks.len(), 4);
    cluster.mend();
    cluster.run(3000);
    assert_eq!(cluster.tasks, before);
    let (_, stored) = cluster.cores[0].state().spec_of(&job()).expect("known");
    assert_eq!(stored.heal, Some(Heal::Original), "older agents order claims by this field");
}

/// One replica that the last node ran before it was cut off, and its replacement on the first.
/// Neither node has room for a second one.
fn replaced(health: Option<HealthSpec>) -> Cluster {
    let mut cluster = Cluster::new(&[100, 150]);
    let mut spec = JobSpec { heal: None, ..spec(100) };
    (spec.groups[0].count, spec.groups[0].tasks[0].health) = (1, health);
    cluster.ask(0, Ask::Submit { job: job(), spec: Box::new(spec) });
    assert_eq!(cluster.places(), [(1, 1)]);
    cluster.dead.push(1);
    cluster.run(9000);
    assert_eq!(cluster.places(), [(0, 1)]);
    cluster
}

fn allocation_on(cluster: &Cluster, at: usize) -> AllocationId {
    cluster.cores[at].allocations().keys().next().expect("an allocation").clone()
}

#[test]
fn an_original_on_a_draining_node_yields_to_its_replacement() {
    let mut cluster = replaced(None);
    let replacement = allocation_on(&cluster, 0);
    let drain = Some(Drain { deadline_ms: 3_600_000, leaves_files: false, moves_volumes: false });
    let ask = Ask::Describe(Description { drain, ..Description::default() });
    cluster.mail.push_back((1, Input::Asked { request: 0, ask, ack: Ack::default() }));
    cluster.mend();
    cluster.run(3000);
    let counted: Duration = cluster.cores.iter().map(|core| core.ran_twice()).sum();
    assert!((2..5).contains(&counted.as_secs()), "{counted:?}");
    assert_eq!(Vec::from_iter(cluster.tasks.into_keys()), [(0, replacement)]);
}

#[test]
fn a_replacement_restarts_after_a_power_cut_while_the_original_is_still_unreachable() {
    let mut cluster = replaced(None);
    let id = allocation_on(&cluster, 0);
    cluster.tasks.clear();
    let end = TaskEnd::Lost { reason: "the host rebooted".to_owned() };
    cluster.add(0, 100, 2, cluster.past(), &[(id.clone(), (0, Found::Ended(end)))].into());
    cluster.run(4000);
    assert_eq!(Vec::from_iter(cluster.tasks.into_keys()), [(0, id)]);
}

#[test]
fn an_original_restarts_after_a_power_cut_if_the_node_of_its_replacement_is_dead() {
    let mut cluster = replaced(None);
    let id = allocation_on(&cluster, 1);
    cluster.tasks.clear();
    cluster.dead = vec![0];
    let end = TaskEnd::Lost { reason: "the host rebooted".to_owned() };
    cluster.add(1, 150, 2, cluster.past(), &[(id.clone(), (0, Found::Ended(end)))].into());
    cluster.run(4000);
    assert_eq!(cluster.places(), [], "the other node may only be slow to connect");
    cluster.run(3000);
    assert_eq!(Vec::from_iter(cluster.tasks.into_keys()), [(1, id)]);
}

/// Cuts a node's power and boots it again, while no message passes between the two nodes.
fn reboot_isolated(cluster: &mut Cluster, at: usize, cpu: u64) {
    let id = allocation_on(cluster, at);
    cluster.tasks.retain(|(node, _), _| *node != at);
    let end = TaskEnd::Lost { reason: "the host rebooted".to_owned() };
    let (mut known, node) = (cluster.past(), cluster.logs[at].node);
    let own = cluster.cores[at].state().holdings(&node);
    for (log, update) in &mut known {
        if let Update::Opened { holdings, .. } = update {
            *holdings = if log.node == node { own.clone() } else { Vec::new() };
        }
    }
    cluster.dead = vec![1 - at];
    cluster.add(at, cpu, 2, known, &[(id, (0, Found::Ended(end)))].into());
    cluster.run(9000);
    assert_eq!(cluster.places(), [(at, 1)]);
}

fn exchange_claims(cluster: &mut Cluster) {
    cluster.dead.clear();
    for (from, to) in [(0, 1), (1, 0)] {
        let (log, state) = (cluster.logs[from], cluster.cores[from].state());
        let card = state.node(&log.node).expect("its own card").clone();
        let opened = Update::Opened { card, holdings: state.holdings(&log.node) };
        cluster.mail.push_back((to, Input::Updates(vec![(log, opened)])));
    }
}

#[test]
fn an_original_that_rebooted_in_isolation_yields_only_to_an_older_replacement() {
    let (original, replacement) = ((1, 150), (0, 100));
    for (reboots, survivor) in
        [(&[original][..], 0), (&[original, replacement], 1), (&[replacement, original], 0)]
    {
        let mut cluster = replaced(None);
        for (at, cpu) in reboots {
            reboot_isolated(&mut cluster, *at, *cpu);
        }
        let id = allocation_on(&cluster, survivor);
        exchange_claims(&mut cluster);
        cluster.run(3000);

        assert_eq!(Vec::from_iter(cluster.tasks.into_keys()), [(survivor, id)]);
    }
}

#[test]
fn a_healthy_replacement_stays_until_the_original_has_passed_its_check() {
    let test = Some(HealthTest::Port { port: 80, path: None });
    let mut cluster = replaced(Some(HealthSpec { test, ..HealthSpec::default() }));
    let pass = |cluster: &mut Cluster, at| {
        let health = Health { state: HealthState::Healthy, output: String::new() };
        let id = allocation_on(cluster, at);
        cluster.mail.push_back((at, Input::Checked { id, concern: Concern::Health, health }));
        cluster.run(3000);
    };
    pass(&mut cluster, 0);
    // The original's node answers probes before it has the replacement's claim.
    (cluster.dead, cluster.behind) = (Vec::new(), Some(1));
    cluster.run(3000);
    assert_eq!(cluster.places(), [(0, 1), (1, 1)]);
    pass(&mut cluster, 1);
    assert_eq!(cluster.places(), [(1, 1)]);
}

#[test]
fn a_start_that_the_journal_missed_is_not_taken_for_healthy() {
    let test = Some(HealthTest::Port { port: 80, path: None });
    let mut cluster = replaced(Some(HealthSpec { test, ..HealthSpec::default() }));
    let id = allocation_on(&cluster, 0);
    let health = Health { state: HealthState::Healthy, output: String::new() };
    cluster
        .mail
        .push_back((0, Input::Checked { id: id.clone(), concern: Concern::Health, health }));
    cluster.run(10);
    for (start, state) in [(0, HealthState::Healthy), (1, HealthState::Starting)] {
        cluster.add(0, 100, 2, cluster.past(), &[(id.clone(), (start, Found::Running))].into());
        assert_eq!(cluster.cores[0].allocations()[&id].claim.checked(Concern::Health), Some(state));
    }
}
