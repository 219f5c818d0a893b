//! A bounded check with stateright, on three hosts, or on two and a tie-breaker.
//!
//! From each critical moment, the hosts take their pending steps in a fixed order. A *deviation* is
//! any other step: a reordering, a write or a fault. All runs with at most so many are checked.

use stateright::{Checker as _, Model, Property};

use crate::Mutant;
use crate::world::{Step, World};

const SAFE: &str = "no invariant is violated";

struct Bounded {
    deviations: u8,
    mutant: Option<Mutant>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct State {
    world: World,
    deviations: u8,
    /// How often time may still pass.
    waits: u8,
}

/// Returns the number of distinct states, or the steps to a violation.
pub fn explore(deviations: u8, mutant: Option<Mutant>) -> Result<usize, Vec<Step>> {
    let checker = Bounded { deviations, mutant }.checker().spawn_dfs().join();
    match checker.discovery(SAFE) {
        Some(path) => Err(path.into_actions().into_iter().map(|(step, _)| step).collect()),
        None => Ok(checker.unique_state_count()),
    }
}

fn after(world: &World, steps: &[Step], seconds: u32) -> World {
    let mut world = world.clone();
    steps.iter().for_each(|step| world.step(*step));
    world.run(seconds);
    world
}

/// Each with the number of seconds that may pass after it.
fn moments_with_tiebreaker() -> [(World, u8); 4] {
    let cut = [Step::Toggle((0, 1)), Step::Toggle((1, 0))];
    let apart = after(&after(&World::pair(), &[Step::Write(0)], 0), &cut, 0);
    let unwatched = after(&apart, &[Step::Disconnect((0, 1)), Step::ToggleStore(1)], 8);
    let (second, read) = (Step::Wait(1000), Step::Call((0, false)));
    let late = after(&apart, &[Step::ToggleStore(0)], 8);
    [
        // Both hosts ask it at once.
        (after(&late, &[Step::ToggleStore(0), second, read, read, second], 0), 1),
        // The primary has gone on with its vote, which the replica has not seen.
        (after(&unwatched, &[Step::ToggleStore(1)], 0), 2),
        // That replica returns.
        (after(&unwatched, &[Step::ToggleStore(1), cut[0], cut[1]], 0), 1),
        // The primary hands over.
        (after(&World::pair(), &[Step::Write(0), Step::Move(1)], 0), 1),
    ]
}

fn critical_moments() -> [World; 6] {
    let (healthy, cut) = (World::new(3, 2), [Step::Toggle((0, 1)), Step::Toggle((1, 0))]);
    let writing = after(&healthy, &[Step::Write(0)], 0);
    let degraded = after(&writing, &cut, 2);
    let timeout = [Step::JumpClock(2), Step::JumpClock(1)];
    let mut pair = after(&after(&World::new(2, 2), &[Step::Write(0)], 0), &cut, 2);
    pair.step(Step::Force(1));
    [
        // The replica promotes itself while the primary drops it.
        after(
            &after(&after(&writing, &cut, 0), &timeout, 0),
            &[Step::Disconnect((0, 1)), Step::Wait(1000)],
            0,
        ),
        // The same while the primary still writes to it.
        after(&writing, &timeout, 0),
        // A stale replica returns, and misses the primary.
        after(
            &after(&degraded, &[Step::Toggle((0, 2)), Step::JumpClock(1)], 1),
            &[Step::JumpClock(2)],
            0,
        ),
        // It is resynced.
        after(&degraded, &cut, 0),
        // The primary hands over.
        after(&writing, &[Step::Move(1)], 0),
        // One of two hosts was promoted by force.
        after(&pair, &cut, 0),
    ]
}

impl Model for Bounded {
    type State = State;
    /// With the number of deviations that it costs.
    type Action = (Step, u8);

    fn init_states(&self) -> Vec<State> {
        let start = |(mut world, waits): (World, u8)| {
            world.mutant = self.mutant;
            State { world, deviations: self.deviations, waits }
        };
        let others = critical_moments().map(|world| (world, 1));
        others.into_iter().chain(moments_with_tiebreaker()).map(start).collect()
    }

    fn actions(&self, state: &State, actions: &mut Vec<Self::Action>) {
        let (world, mut steps) = (&state.world, state.world.pending());
        steps.extend((state.waits > 0).then_some(Step::Wait(1000)));
        let usual = steps.first().copied();
        if state.deviations > 0 {
            steps.extend(world.messages.first().map(|_| Step::Lose(0)));
            steps.extend(world.streams.keys().copied().map(Step::Disconnect));
            if let Some(store) = &world.store {
                steps.extend(store.lanes().map(Step::FailCall));
                steps.extend([Step::RestoreStore, Step::EmptyStore]);
            }
            for (node, host) in world.hosts.iter().enumerate() {
                steps.extend([
                    Step::PowerCut(node),
                    Step::ReplaceDisk(node),
                    Step::JumpClock(node),
                ]);
                steps.extend(host.machine.may_serve(host.now).then_some(Step::Write(node)));
            }
        }
        let priced = steps.into_iter().map(|step| (step, u8::from(Some(step) != usual)));
        actions.extend(priced.filter(|(_, cost)| *cost <= state.deviations));
    }

    fn next_state(&self, state: &State, (step, cost): Self::Action) -> Option<State> {
        let mut world = state.world.clone();
        world.step(step);
        Some(State {
            world,
            deviations: state.deviations - cost,
            waits: state.waits - u8::from(matches!(step, Step::Wait(_))),
        })
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![Property::always(SAFE, |_, state: &State| state.world.checker.violation.is_none())]
    }
}
