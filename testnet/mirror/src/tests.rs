//! The protocol passes both checks, and the injected bugs fail them.

use std::sync::Arc;

use mirror_core::Input;

use crate::world::{Step, World};
use crate::{Mutant, Violation, explore, simulate};

const MUTANTS: [Mutant; 13] = [
    Mutant::ConfirmsWithoutSync,
    Mutant::TimeoutReleasesFlush,
    Mutant::JoinsWithoutResync,
    Mutant::StaleCopyPromotes,
    Mutant::IgnoresEpoch,
    Mutant::RestartSkipsComparison,
    Mutant::NewDiskKeepsIncarnation,
    Mutant::OverwritesDivergedCopy,
    Mutant::ReconnectSkipsResend,
    Mutant::ForgetsVotes,
    Mutant::StoreIgnoresCondition,
    Mutant::RestoreKeepsTrust,
    Mutant::EmptiedStoreKeepsIncarnation,
];

#[test]
fn random_faults_lose_no_acknowledged_write() {
    let run = |seed| {
        simulate(seed, None).unwrap_or_else(|violation| panic!("seed {seed}: {violation:?}"))
    };
    assert!((0..1000).map(run).sum::<u32>() > 30_000);
}

#[test]
fn no_two_deviations_violate_an_invariant() {
    assert!(explore(2, None).expect("no violation") > 100_000);
}

#[test]
fn the_simulation_catches_the_mutants_that_need_no_exact_race() {
    let is_caught = |mutant| {
        (0..5000).any(|seed| {
            simulate(seed, Some(mutant)).is_err_and(|violation| violation != Violation::Stuck)
        })
    };
    // Two writes to the store almost never overlap at random. The model checker makes them.
    let likely = MUTANTS.into_iter().filter(|mutant| *mutant != Mutant::StoreIgnoresCondition);
    assert_eq!(Vec::from_iter(likely.filter(|mutant| !is_caught(*mutant))), []);
}

#[test]
fn the_model_checker_catches_every_mutant() {
    let is_caught = |mutant| (1..=2).any(|deviations| explore(deviations, Some(mutant)).is_err());
    assert_eq!(Vec::from_iter(MUTANTS.into_iter().filter(|mutant| !is_caught(*mutant))), []);
}

#[test]
fn a_primary_on_a_restored_disk_gets_its_writes_back() {
    let mut world = World::new(3, 2);
    let backup = Arc::clone(&world.hosts[0]);
    world.step(Step::Write(0));
    let primary = Arc::make_mut(&mut world.hosts[0]);
    primary.machine.handle(primary.now, Input::Stamp, &mut Vec::new());
    world.run(2);
    world.hosts[0] = backup;
    world.step(Step::PowerCut(0));
    // The checker knows of the restore before the host can.
    while let Some(step) = world.pending().first() {
        world.step(*step);
    }
    world.checker.violation = None;
    world.run(20);
    assert_eq!(world.checker.violation, None);
    assert_eq!([world.hosts[0].disk, world.hosts[1].disk], [0b11; 2]);
}

#[test]
fn a_winner_that_has_lost_its_disk_does_not_vouch_for_a_restored_tiebreaker() {
    let mut world = World::pair();
    let cut = [Step::Toggle((0, 1)), Step::Toggle((1, 0)), Step::ToggleStore(1)];
    cut.into_iter().chain([Step::Write(0)]).for_each(|step| world.step(step));
    world.run(8);
    let loss = [Step::RestoreStore, Step::ReplaceDisk(0)];
    loss.into_iter().chain(cut).for_each(|step| world.step(step));
    world.run(60);
    assert_eq!(world.checker.violation, None);
    assert!(world.hosts.iter().all(|host| host.term.is_none()));
}
