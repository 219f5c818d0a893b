//! A seeded run in which three hosts' disks are reverted to snapshots, one at a time.
//!
//! A reverted disk forgets its votes, which consensus does not tolerate in the middle of a proposal.
//! Each restore therefore hits a healthy volume, and what follows it happens in a random order.

use std::sync::Arc;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use crate::world::{Step, World};
use crate::{Mutant, Violation};

const HOSTS: usize = 3;
const ROUNDS: u32 = 4;
/// Long enough for a failover and a resync.
const SETTLE_SECONDS: u32 = 20;

pub fn simulate_restores(seed: u64, mutant: Option<Mutant>) -> Result<(), Violation> {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut world = World::new(HOSTS, rng.random_range(2..=HOSTS));
    world.mutant = mutant;
    for _ in 0..ROUNDS {
        let (node, primary) = (rng.random_range(0..HOSTS), world.goal().primary);
        let snapshot = Arc::clone(&world.hosts[node]);
        write(&mut world, &mut rng);
        // A replica whose primary is reachable is repaired even if no stamp reveals the restore.
        if node == primary || rng.random() {
            world.step(Step::Stamp(node));
            world.run(2);
            if node != primary && rng.random() {
                let paths = (0..HOSTS).flat_map(|other| [(primary, other), (other, primary)]);
                world.blocked.extend(paths);
            }
        }
        for _ in 0..rng.random_range(1..=2) {
            world.restore(node, &snapshot);
            settle(&mut world, &mut rng)?;
        }
        world.blocked.clear();
        settle(&mut world, &mut rng)?;
        world.step(Step::Seal(primary));
        world.step(Step::Move(rng.random_range(0..HOSTS)));
        settle(&mut world, &mut rng)?;
        let is_healthy = world.goal().holders.into_iter().all(|holder| {
            let host = &world.hosts[holder];
            host.machine.is_in_sync() && host.disk.count_ones() == world.writes
        });
        world.checker.require(is_healthy, Violation::Stuck);
    }
    world.checker.violation.map_or(Ok(()), Err)
}

fn write(world: &mut World, rng: &mut StdRng) {
    let primary = world.goal().primary;
    for _ in 0..rng.random_range(1..6) {
        world.step(Step::Checkpoint((primary, rng.random_range(0..HOSTS))));
        world.step(Step::Write(primary));
        world.run(1);
    }
}

fn settle(world: &mut World, rng: &mut StdRng) -> Result<(), Violation> {
    for _ in 0..2 * SETTLE_SECONDS {
        world.step(Step::Wait(500));
        while let Some(step) = world.pending().choose(rng) {
            world.step(*step);
            world.checker.violation.map_or(Ok(()), Err)?;
        }
    }
    Ok(())
}
