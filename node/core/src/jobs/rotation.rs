//! Merges the restart that a secret's rotation caused with a concurrent change of the service.
//!
//! ```text
//! 1 ─┬─ 2a (rotation) ── 3a (rotation) ─┬─ 4: the spec of 2b, with the current values
//!    └─ 2b (new image) ─────────────────┘
//! ```
//!
//! The greatest generation wins, so 3a alone would undo the deployment. The merge depends only on
//! replicated state, and all nodes that write it write the same. Two real changes stay a conflict.

use std::collections::{BTreeMap, BTreeSet};

use gossip_core::fact::{Entry, Record};
use gossip_core::id::JobId;
use gossip_core::intent::{Edit, JobIntent};
use gossip_core::slot::Generation;
use gossip_core::spec::JobSpec;
use gossip_core::state::State;

use crate::cluster::Cluster;
use crate::effect::Now;
use crate::outbox::Outbox;

/// The merges that this node has appended and that its state does not show yet.
#[derive(Debug, Default)]
pub(crate) struct Merges(BTreeMap<JobId, Generation>);

impl Merges {
    /// Writes the job's merge if one is due. While this returns true, nothing may act on the job.
    pub(crate) fn write(
        &mut self,
        cluster: &Cluster,
        now: Now,
        job: JobId,
        out: &mut Outbox,
    ) -> bool {
        let Some((generation, blob, over)) = merge(cluster.state(), &job) else {
            self.0.remove(&job);
            return false;
        };
        if self.0.insert(job, generation) != Some(generation) {
            let edit = Edit::Submit { generation, over, at: now.wall };
            out.append(vec![Entry::Fact(Record::Spec(blob)), Entry::Edit { job, edit }]);
        }
        true
    }
}

/// The merged generation, its spec, and the generations that it replaces.
fn merge(state: &State, job: &JobId) -> Option<(Generation, Vec<u8>, Vec<Generation>)> {
    let intent = state.job(job).filter(|intent| intent.is_live() && state.is_disputed(job))?;
    let is_restart = |later: &Generation, earlier: &Generation| {
        let specs = state.spec(&later.spec).zip(state.spec(&earlier.spec));
        specs.is_some_and(|(later, earlier)| only_restarts(later, earlier))
    };
    let last_change = |head: &Generation| {
        let parent = |later: &Generation| {
            parents(intent, *later).filter(|earlier| is_restart(later, earlier)).max()
        };
        std::iter::successors(Some(*head), parent).last().unwrap_or(*head)
    };
    let heads: Vec<_> = intent.latest().map(|head| (last_change(head), *head)).collect();
    let (newest, (change, winner)) = (intent.generation()?, *heads.iter().max()?);
    let included = ancestors(intent, change);
    let over: Vec<_> =
        heads.iter().filter(|(change, _)| included.contains(change)).map(|head| head.1).collect();
    let mut spec = state.spec(&winner.spec)?.clone();
    if over.len() == 1 && (winner == newest || spec.object_refs().next().is_none()) {
        return None;
    }
    for head in &over {
        spec.update.anew = spec.update.anew.max(state.spec(&head.spec)?.update.anew);
    }
    state.pin_versions(&mut spec);
    let (hash, blob) = spec.to_blob().ok()?;
    Some((Generation { counter: newest.counter.saturating_add(1), spec: hash }, blob, over))
}

fn parents(intent: &JobIntent, of: Generation) -> impl Iterator<Item = Generation> {
    let edges = intent.seen.iter().filter(move |(later, _)| *later == of);
    edges.map(|(_, earlier)| *earlier).filter(move |earlier| earlier.counter < of.counter)
}

/// The generation and all that its author had seen.
fn ancestors(intent: &JobIntent, of: Generation) -> BTreeSet<Generation> {
    let (mut found, mut queue) = (BTreeSet::new(), vec![of]);
    while let Some(next) = queue.pop() {
        if found.insert(next) {
            queue.extend(parents(intent, next));
        }
    }
    found
}

/// Whether `later` is `earlier` again, at most with other values of its secrets and configs.
fn only_restarts(later: &JobSpec, earlier: &JobSpec) -> bool {
    let mut same = later.clone();
    same.set_versions(|name| earlier.version_of(name));
    (same.update.anew, same.update.went_back) = (earlier.update.anew, earlier.update.went_back);
    later.object_refs().next().is_some() && same == *earlier
}
