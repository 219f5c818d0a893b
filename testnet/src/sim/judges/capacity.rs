//! Invariant 1: no node ever has more claimed plus held than it has, and the
//! tasks that exist on it never ask for more together, nor have a GPU or a port in common.

use std::collections::BTreeSet;

use gossip_core::resources::Resources;

/// Keeps the first excess of each kind until the bench is asked.
#[derive(Debug, Default)]
pub(crate) struct Capacity {
    excess: Vec<(u64, String)>,
}

impl Capacity {
    /// A core was stepped.
    pub(crate) fn ledger(&mut self, at: u64, host: usize, used: Resources, capacity: Resources) {
        self.check(at, host, "claimed and held", used, capacity);
    }

    /// A task was launched.
    pub(crate) fn tasks(&mut self, at: u64, host: usize, used: Resources, capacity: Resources) {
        self.check(at, host, "asked for by tasks", used, capacity);
    }

    /// A task was launched: these are the GPUs and ports of all.
    pub(crate) fn items<'a>(
        &mut self,
        at: u64,
        host: usize,
        all: impl Iterator<Item = &'a String>,
    ) {
        let mut seen = BTreeSet::new();
        for item in all {
            if !seen.insert(item) && self.excess.len() < 4 {
                self.excess.push((at, format!("h{}: {item} has two tasks", host + 1)));
            }
        }
    }

    fn check(&mut self, at: u64, host: usize, what: &str, used: Resources, capacity: Resources) {
        if !capacity.fits(&used) && self.excess.len() < 4 {
            let words = format!("h{}: {used} {what}, of {capacity}", host + 1);
            self.excess.push((at, words));
        }
    }

    pub(crate) fn take(&mut self) -> Vec<(u64, String)> {
        std::mem::take(&mut self.excess)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gpu_with_two_tasks_is_an_excess() {
        let mut judge = Capacity::default();
        let [first, second] = ["gpu0", "gpu1"].map(str::to_owned);
        judge.items(1, 0, [&first, &second].into_iter());
        assert_eq!(judge.take(), []);
        judge.items(2, 0, [&first, &second, &first].into_iter());
        assert_eq!(judge.take(), [(2, "h1: gpu0 has two tasks".to_owned())]);
    }
}
