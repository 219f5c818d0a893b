//! Invariant 7: replicas that exchanged everything are equal.

use std::cmp::Reverse;

use starling_core::Core;

use super::super::host::Host;
use super::{Bench, Judge};

impl Bench {
    /// All replicas hold the same.
    pub(crate) fn compare_replicas(&mut self, at: u64, hosts: &[Host]) {
        let mut cores =
            hosts.iter().enumerate().filter_map(|(index, it)| Some((index, it.core()?)));
        let Some((one, first)) = cores.next() else { return };
        for (index, core) in cores {
            if core.state() != first.state() {
                let what = difference(first, core);
                let what = format!("h{} and h{} hold different states: {what}", one + 1, index + 1);
                self.complain(Judge::Replicas, at, what);
            }
        }
    }

    /// Merging does not depend on the order in which logs come.
    pub(crate) fn compare_orders(&mut self, at: u64, hosts: &[Host]) {
        let Some(journal) = hosts.first().map(|host| &host.journal) else { return };
        let forth = journal.merged(|log| *log);
        let back = journal.merged(|log| Reverse(*log));
        let mixed = journal.merged(|log| log.nonce);
        if forth != back || forth != mixed {
            let what = "the same logs merged in another order give another state".to_owned();
            self.complain(Judge::Replicas, at, what);
        }
    }
}

/// The first thing in which two states differ, in words.
fn difference(one: &Core, other: &Core) -> String {
    let claims = |core: &Core| {
        let claims = core.state().all_claims();
        claims.map(|(node, claim)| (*node, claim.clone())).collect::<Vec<_>>()
    };
    let (ours, theirs) = (claims(one), claims(other));
    if let Some((node, claim)) = ours.iter().find(|it| !theirs.contains(it)) {
        return format!("only the first has the claim of {node:?}: {claim:?}");
    }
    if let Some((node, claim)) = theirs.iter().find(|it| !ours.contains(it)) {
        return format!("only the other has the claim of {node:?}: {claim:?}");
    }
    let count = |core: &Core| (core.state().all_outcomes().count(), core.state().jobs().count());
    format!("outcomes and jobs: {:?} against {:?}", count(one), count(other))
}
