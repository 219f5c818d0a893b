//! Tables for the merged view: order between logs must not matter.

use super::*;
use crate::job::slot::{Epoch, GroupName};
use crate::job::spec::{Program, TaskSpec};
use crate::membership::grant::Chain;
use crate::moment::WallTime;
use crate::replica::fact::ClaimState;
use crate::replica::fact::TaskEnd;
use crate::replica::intent::Edit;
use crate::sign::Key;

fn node(n: u8) -> NodeId {
    Key::from_seed([n; 32]).id()
}

fn log(n: u8, start: u64) -> LogId {
    LogId { node: node(n), start, nonce: 0 }
}

fn card(n: u8) -> NodeCard {
    NodeCard::of(format!("n{n}"), Chain::found(&Key::from_seed([n; 32]), 0).1)
}

fn slot(index: u32) -> SlotId {
    SlotId { job: JobId::new([1; 16]), group: GroupName::main(), index }
}

fn generation() -> Generation {
    Generation { counter: 1, spec: ContentHash::of(b"spec") }
}

fn claim(index: u32, counter: u64) -> Claim {
    Claim {
        slot: slot(index),
        generation: generation(),
        epoch: Epoch { counter, tender: 0 },
        state: ClaimState::Running,
        since: WallTime(0),
        restarts: 0,
        paused: false,
        health: None,
        on_trial: false,
        ailing: None,
        last_restart: None,
        containers: Vec::new(),
        pod_times: None,
        address: None,
        readiness: None,
        items: Default::default(),
        gpus: Vec::new(),
    }
}

fn outcome(index: u32, counter: u64, end: TaskEnd) -> Outcome {
    let claim = claim(index, counter);
    let (slot, generation, epoch) = (claim.slot, claim.generation, claim.epoch);
    Outcome {
        containers: Vec::new(),
        final_update: None,
        slot,
        generation,
        epoch,
        end,
        at: WallTime(0),
        restarts: 0,
    }
}

#[test]
fn a_greater_log_replaces_older_holdings_whole_but_keeps_outcomes() {
    let old = [
        Update::Opened { card: card(1), holdings: vec![] },
        Update::Claim(claim(1, 1)),
        Update::Claim(claim(2, 1)),
        Update::Outcome(outcome(2, 1, TaskEnd::Exited { code: 0 })),
    ];
    let new = [Update::Opened { card: card(1), holdings: vec![claim(3, 1)] }];
    let mut in_order = State::default();
    let mut reversed = State::default();
    for update in &old {
        in_order.apply(log(1, 1), update.clone());
    }
    for update in &new {
        in_order.apply(log(1, 2), update.clone());
        reversed.apply(log(1, 2), update.clone());
    }
    for update in &old {
        reversed.apply(log(1, 1), update.clone());
    }
    assert_eq!(in_order, reversed);
    assert_eq!(in_order.holdings(&node(1)), [claim(3, 1)]);
    assert_eq!(in_order.all_outcomes().count(), 1);
}

#[test]
fn an_outcome_ends_its_claim_and_not_a_later_one() {
    let mut state = State::default();
    state.apply(log(1, 1), Update::Claim(claim(1, 2)));
    state.apply(log(1, 1), Update::Outcome(outcome(1, 1, TaskEnd::Stopped)));
    assert_eq!(state.claims(&slot(1)).count(), 1);
    state.apply(log(1, 1), Update::Outcome(outcome(1, 2, TaskEnd::Stopped)));
    assert_eq!(state.claims(&slot(1)).count(), 0);
    assert_eq!(state.epoch_counter(&slot(1)), 2);
}

#[test]
fn an_outcome_of_an_older_log_ends_no_claim_of_a_newer_one() {
    let opened = || Update::Opened { card: card(1), holdings: vec![] };
    let superseded = Update::Outcome(outcome(1, 5, TaskEnd::Superseded));
    let old = [opened(), Update::Claim(claim(1, 5)), superseded].map(|it| (log(1, 1), it));
    // Called by a driver that had not heard of epoch 5.
    let new = [opened(), Update::Claim(claim(1, 3))].map(|it| (log(1, 2), it));
    let merged = |updates: Vec<&(LogId, Update)>| {
        let mut state = State::default();
        for (log, update) in updates {
            state.apply(*log, update.clone());
        }
        state
    };
    let in_order = merged(old.iter().chain(&new).collect());
    assert_eq!(in_order, merged(new.iter().chain(&old).collect()));
    assert_eq!(in_order.holdings(&node(1)), [claim(1, 3)]);
}

#[test]
fn a_success_is_absorbing_and_a_lost_run_settles_nothing() {
    let mut state = State::default();
    let lost = TaskEnd::Lost { reason: "host died".into() };
    state.apply(log(1, 1), Update::Outcome(outcome(1, 1, lost)));
    assert_eq!(state.settled(&slot(1), &generation()), None);
    state.apply(log(1, 1), Update::Outcome(outcome(1, 2, TaskEnd::Exited { code: 0 })));
    state.apply(log(2, 1), Update::Outcome(outcome(1, 3, TaskEnd::Exited { code: 1 })));
    let settled = state.settled(&slot(1), &generation()).expect("settled");
    assert!(settled.end.is_success());
}

/// A service with so many copies, told to `state` as a version with that counter.
fn version(state: &mut State, intent: &mut JobIntent, counter: u64, count: u32, env: &str) {
    let mut task = TaskSpec::of(Program::process(vec!["true".into()], None));
    task.env.insert("SIDE".to_owned(), env.to_owned());
    let spec = JobSpec::of_task("a".into(), JobKind::Service, count, task);
    let (hash, _) = spec.to_blob().expect("encodes");
    let generation = Generation { counter, spec: hash };
    intent.apply(&Edit::Submit { generation, over: Vec::new(), at: WallTime(5) });
    state.apply(log(1, 1), Update::Spec { hash, spec, blob: None });
    state.apply(log(1, 1), Update::Intent { job: slot(1).job, intent: intent.clone() });
}

#[test]
fn of_two_scales_made_apart_the_lower_counts_and_what_runs_above_it_goes_on() {
    // Whichever of them all run the greatest of: their hashes fall either way.
    for side in ["a", "b", "c", "d"] {
        let (mut state, mut intent) = (State::default(), JobIntent::default());
        version(&mut state, &mut intent, 1, 3, "");
        version(&mut state, &mut intent, 2, 5, side);
        assert_eq!(state.wanted(&slot(1).job).len(), 5);
        state.apply(log(1, 1), Update::Claim(Claim { slot: slot(4), ..claim(1, 1) }));
        version(&mut state, &mut intent, 2, 2, "");
        assert_eq!(state.wanted(&slot(1).job).len(), 2);
        let runs = Generation { counter: 2, ..generation() };
        let goes_on = [2, 4, 5, 6].map(|index| state.is_wanted(&slot(index), &runs));
        assert_eq!(goes_on, [true, true, true, false]);
        assert_eq!(state.unsettled(&slot(1).job).collect::<Vec<_>>(), [&slot(4)]);
        // The next one has seen both.
        version(&mut state, &mut intent, 3, 4, "");
        assert_eq!(state.wanted(&slot(1).job).len(), 4);
        assert!(state.unsettled(&slot(1).job).next().is_none());
        intent.apply(&Edit::Stop);
        version(&mut state, &mut intent, 3, 7, "");
        assert!(state.wanted(&slot(1).job).is_empty(), "stop is final");
        assert!(!state.is_wanted(&slot(1), &runs));
    }
}

#[test]
fn a_removed_node_has_no_say_in_any_order_and_may_turn_out_to_be_one_still() {
    let keys = [1, 2, 3].map(|n| Key::from_seed([n; 32]));
    let (cluster, founder) = Chain::found(&keys[0], 0);
    let admit = |n: u8| {
        let subject = Key::from_seed([n; 32]).id();
        founder.extend(
            &keys[0],
            &cluster,
            subject,
            crate::membership::grant::Role::Member,
            n.into(),
        )
    };
    let chains = [founder.clone(), admit(2).expect("room"), admit(3).expect("room")];
    let opened = |n: u8| {
        let card = NodeCard { chain: chains[usize::from(n) - 1].clone(), ..card(n) };
        (log(n, 1), Update::Opened { card, holdings: vec![claim(n.into(), n.into())] })
    };
    let removal = |by: u8, of: u8| {
        let at = usize::from(by) - 1;
        let about = (node(of), chains[at].clone());
        let keeps = vec![node(2), node(3)];
        let removal = Removal::sign(&keys[at], &cluster, about, keeps, WallTime(0));
        (log(by, 1), Update::Removal(removal))
    };
    let told = [opened(1), opened(2), opened(3), removal(2, 1)];
    let mut seen = Vec::new();
    for turn in 0..told.len() {
        let mut order = told.clone();
        order.rotate_left(turn);
        let mut state = State::default();
        for (log, update) in order {
            state.apply(log, update);
        }
        seen.push(state);
    }
    assert!(seen.windows(2).all(|pair| pair[0] == pair[1]));
    let mut state = seen.remove(0);
    let members = |state: &State| state.nodes().map(|(id, _)| *id).collect::<BTreeSet<_>>();
    assert_eq!(members(&state), BTreeSet::from([node(2), node(3)]), "3 was kept");
    assert_eq!(state.claims(&slot(1)).count(), 0);
    assert_eq!(state.holdings(&node(1)).len(), 1, "its own are still known");
    assert_eq!(state.epoch_counter(&slot(1)), 1, "and outranked");
    assert!(state.node(&node(1)).is_some(), "it has a name");
    let (log, update) = removal(1, 2);
    let gone_and_back = state.apply(log, update.clone());
    let expected =
        Touched::Members { gone: BTreeSet::from([node(2)]), back: BTreeSet::from([node(1)]) };
    assert_eq!(gone_and_back, expected, "the founder's counts");
    assert_eq!(state.apply(log, update), Touched::Nothing, "said twice");
    assert_eq!(state.claims(&slot(1)).count(), 1);
}

#[test]
fn the_hash_tells_what_was_learned_and_neither_the_order_nor_what_was_forgotten() {
    let hash = |updates: &[&(u8, Update)]| {
        let mut state = State::default();
        for (by, update) in updates {
            state.apply(log(*by, 1), update.clone());
        }
        state.canonical_hash().expect("a hash")
    };
    let ended = |code| (2, Update::Outcome(outcome(2, 1, TaskEnd::Exited { code })));
    let (claimed, job) = ((1, Update::Claim(claim(1, 1))), slot(1).job);
    assert_eq!(hash(&[&claimed, &ended(0)]), hash(&[&ended(0), &claimed]));
    assert_ne!(hash(&[&claimed, &ended(0)]), hash(&[&claimed, &ended(1)]));
    assert_ne!(hash(&[&claimed]), hash(&[]));
    let removed = (1, Update::Intent { job, intent: JobIntent::REMOVED });
    assert_eq!(hash(&[&ended(0), &removed]), hash(&[&(1, Update::Buried(vec![job]))]));
    assert_ne!(hash(&[&removed]), hash(&[]));
}
