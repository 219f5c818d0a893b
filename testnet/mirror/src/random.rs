//! A seeded run on two to five hosts: random steps and faults, and then recovery.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use crate::world::{Step, World};
use crate::{Mutant, Violation};

const STEPS: u32 = 3000;
/// The last write is kept for the recovery.
const WRITES_MAX: u32 = u128::BITS - 1;

/// Returns how many writes were acknowledged.
pub fn simulate(seed: u64, mutant: Option<Mutant>) -> Result<u32, Violation> {
    let mut rng = StdRng::seed_from_u64(seed);
    let count = [2, 2, 2, 3, 3, 3, 4, 5][rng.random_range(0..8)];
    let mut world = match count == 2 && rng.random_ratio(3, 4) {
        true => World::pair(),
        false => World::new(count, rng.random_range(2..=count.min(3))),
    };
    world.mutant = mutant;
    // Each run leaves out some kinds of fault, so that the others get further.
    let (kinds, calm) = (rng.random::<u32>(), rng.random_range(40..400));
    for _ in 0..STEPS {
        let (node, other) = (rng.random_range(0..count), rng.random_range(0..count));
        let message = rng.random_range(0..=world.messages.len());
        let kind = rng.random_range(0..calm);
        let step = match Some(kind).filter(|kind| *kind >= 20 || (kinds >> kind) & 1 == 1) {
            Some(0..=2) => Step::Lose(message),
            Some(3) => Step::Repeat(message),
            Some(4 | 5) => Step::Toggle((node, other)),
            Some(6 | 7) => Step::JumpClock(node),
            Some(8) => Step::PowerCut(node),
            Some(9) => Step::Kill(node),
            Some(10) if rng.random_ratio(1, 10) => Step::ReplaceDisk(node),
            Some(11) => Step::Move(node),
            Some(12) if count == 2 && rng.random_ratio(1, 5) => Step::Force(node),
            Some(13 | 14) => Step::Disconnect((node, other)),
            Some(15) => Step::Wait(rng.random_range(0..6000)),
            Some(16) => Step::FailCall((node, rng.random())),
            Some(17) => Step::ToggleStore(node),
            Some(18) if rng.random_ratio(1, 3) => Step::RestoreStore,
            Some(19) if rng.random_ratio(1, 3) => Step::EmptyStore,
            _ if world.writes < WRITES_MAX && rng.random_ratio(1, 8) => Step::Write(node),
            _ => world.pending().choose(&mut rng).copied().unwrap_or(Step::Wait(700)),
        };
        world.step(step);
        world.checker.violation.map_or(Ok(()), Err)?;
    }
    recover(&mut world);
    world.checker.violation.map_or(Ok(world.checker.acknowledged().count_ones()), Err)
}

fn recover(world: &mut World) {
    world.blocked.clear();
    world.without_store.clear();
    world.run(40);
    let Some(record) = world.checker.newest().cloned() else { return };
    let is_intact = |(node, incarnation): &(&usize, &u64)| {
        world.hosts[**node].saved.incarnation == **incarnation
    };
    let needs_operator = record.in_sync.iter().filter(is_intact).count() == 0
        || record.voters.iter().filter(is_intact).count() * 2 <= record.voters.len()
        || world.hosts.iter().any(|host| host.saved.is_diverged)
        || world.hosts.iter().all(|host| host.saved.record.as_ref() != Some(&record));
    let (goal, write) = (world.goal(), 1 << world.writes);
    world.step(Step::Write(goal.primary));
    world.run(1);
    let is_healthy =
        record.in_sync.keys().eq(&goal.holders) && world.checker.acknowledged() & write != 0;
    world.checker.require(is_healthy || needs_operator, Violation::Stuck);
}
