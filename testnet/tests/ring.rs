//! The watch ring in the simulator, as part of every test run.
//!
//! Long runs are `cargo testnet sim --ring --seeds 2000`; these are short enough
//! for the debug profile.

use testnet::sim::ring::{self, Flaw, Options};

/// Seeds of the unharmed run.
const SEEDS: u64 = 40;

/// Larger clusters take long in the debug profile.
const MEMBERS_MAX: usize = 12;

/// So many are not all connected.
const MANY: usize = 18;

/// A flaw must be caught within so many seeds.
const FLAWED_SEEDS: u64 = 40;

#[test]
fn the_living_know_of_the_dead_and_think_ill_of_nobody_else() {
    let shown =
        ring::run_many(1, SEEDS, Options { least: 2, most: MEMBERS_MAX, flaw: None, trace: false });
    for (seed, it) in &shown {
        assert_eq!(it.complaints, Vec::<String>::new(), "seed {seed}, {} members", it.members);
    }
    assert!(shown.iter().any(|(_, it)| it.known_ms.is_some()), "no agent died in fair weather");
    assert!(shown.iter().map(|(_, it)| it.verdicts).sum::<usize>() > 100, "too tame");
}

#[test]
fn every_flaw_is_caught() {
    for flaw in [Flaw::NoRefusal, Flaw::NoLateness] {
        let options = Options { least: 2, most: MEMBERS_MAX, flaw: Some(flaw), trace: false };
        let shown = ring::run_many(1, FLAWED_SEEDS, options);
        assert!(shown.iter().any(|(_, it)| !it.complaints.is_empty()), "{flaw:?} goes past");
    }
}

#[test]
fn among_many_the_living_are_vouched_for_and_nobody_else() {
    let run = |flaw| ring::run(1, Options { least: MANY, most: MANY, flaw, trace: false });
    assert_eq!(run(None).complaints, Vec::<String>::new());
}

#[test]
fn among_many_every_flaw_is_caught() {
    for (flaw, word) in [(Flaw::Boasting, "still vouches"), (Flaw::NoWidening, "could reach")] {
        let options = Options { least: MANY, most: MANY, flaw: Some(flaw), trace: false };
        let is_caught = |seed: &u64| ring::run(*seed, options).complaints.concat().contains(word);
        let seed = (1..=FLAWED_SEEDS).find(is_caught);
        println!("{flaw:?} is caught by seed {seed:?}");
        assert!(seed.is_some(), "{flaw:?} goes past");
    }
}
