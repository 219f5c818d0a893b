//! The few faults of a failing run that it takes: each is left out in turn, and stays out where the
//! same judge still complains.
//!
//! Without a fault the dice fall differently for all that follows, so what hangs on a race of
//! packets shrinks little. What is left fails, and would not without any one of its faults.

use std::collections::BTreeSet;

use super::world::World;
use super::{Judge, Options, Violation, run};

/// A smaller run.
#[derive(Clone, Debug)]
pub struct Shrunk {
    /// How many faults there were.
    pub of: usize,
    /// Those that are left: [`Options::only`].
    pub only: BTreeSet<usize>,
    /// The same in words.
    pub faults: Vec<String>,
    pub violations: Vec<Violation>,
}

/// Shrinks a run that `judge` complains of.
pub fn shrink(seed: u64, options: &Options, judge: Judge) -> Shrunk {
    let faults = World::new(seed, options).into_plan().faults;
    let with = |only: &BTreeSet<usize>| {
        run(seed, &Options { only: Some(only.clone()), trace: false, ..options.clone() }).violations
    };
    let mut only = options.only.clone().unwrap_or_else(|| (0..faults.len()).collect());
    // Many at once first: most have nothing to do with it.
    let mut at_once = only.len().max(1);
    loop {
        let before = Vec::from_iter(only.iter().copied());
        for some in before.chunks(at_once) {
            let without = only.iter().copied().filter(|it| !some.contains(it)).collect();
            if with(&without).iter().any(|it| it.judge == judge) {
                only = without;
            }
        }
        if at_once == 1 && only.len() == before.len() {
            break;
        }
        at_once = at_once.div_ceil(2);
    }
    let said = only.iter().filter_map(|number| faults.get(*number)).map(|acts| {
        let acts = acts.iter().map(|(at, act)| format!("{:.3} {act}", *at as f64 / 1000.0));
        acts.collect::<Vec<_>>().join("; ")
    });
    Shrunk { of: faults.len(), faults: said.collect(), violations: with(&only), only }
}
