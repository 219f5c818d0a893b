//! Invariant 5: what a user was told is durable is known everywhere at the end.
//!
//! Keeps what users asked and what they were answered. A promise holds while one of
//! the disks is left that its answer named, be that the only one.

use std::rc::Rc;

use gossip_core::id::{JobId, NodeId};
use gossip_core::spec::JobSpec;
use starling_core::Core;
use starling_core::effect::{Ask, Reply};

use super::super::host::Host;
use super::{Bench, Judge};

/// What users asked.
#[derive(Debug, Default)]
pub(crate) struct Promises {
    asks: Vec<Asked>,
}

#[derive(Debug)]
struct Asked {
    ask: Rc<Ask>,
    answered: bool,
    kept_by: Vec<NodeId>,
}

impl Promises {
    /// A user is about to ask; answers the ask's number.
    pub(crate) fn add(&mut self, ask: Ask) -> usize {
        self.asks.push(Asked { ask: Rc::new(ask), answered: false, kept_by: Vec::new() });
        self.asks.len() - 1
    }

    pub(crate) fn ask(&self, number: usize) -> Option<Rc<Ask>> {
        self.asks.get(number).map(|it| Rc::clone(&it.ask))
    }

    pub(crate) fn is_answered(&self, number: usize) -> bool {
        self.asks.get(number).is_none_or(|it| it.answered)
    }

    pub(crate) fn replied(&mut self, number: u64, by: NodeId, reply: &Reply) {
        let number = usize::try_from(number).unwrap_or(usize::MAX);
        let Some(asked) = self.asks.get_mut(number) else { return };
        if let Reply::Accepted { kept, .. } | Reply::NodeRemoved { kept, .. } = reply {
            asked.kept_by.extend(kept.by.iter().chain([&by]));
        }
        // A node that did not hear of a job yet is not the last one asked.
        asked.answered |= !matches!(
            reply,
            Reply::NoSuchJob { .. }
                | Reply::Busy
                | Reply::ChangedBefore { .. }
                | Reply::NoRoom { .. }
        );
    }

    /// How many asks were acknowledged.
    pub(crate) fn promised(&self) -> usize {
        self.asks.iter().filter(|it| !it.kept_by.is_empty()).count()
    }
}

impl Bench {
    /// Every promise is known everywhere.
    pub(crate) fn compare_promises(&mut self, at: u64, hosts: &[Host]) {
        let is_left = |it: &&Asked| {
            hosts.iter().any(|host| !host.is_absent && it.kept_by.contains(&host.me()))
        };
        let owed: Vec<_> =
            self.promises.asks.iter().filter(is_left).map(|it| Rc::clone(&it.ask)).collect();
        for (index, host) in hosts.iter().enumerate() {
            for what in owed.iter().filter_map(|ask| broken(host.core()?, ask)) {
                self.complain(Judge::Promises, at, format!("h{}: {what}", index + 1));
            }
        }
    }
}

fn broken(core: &Core, ask: &Ask) -> Option<String> {
    let known = |job: &JobId| core.state().job(job);
    match ask {
        Ask::Submit { job, spec } => {
            // Whoever took it named its witnesses and its heal policy, which raise the format.
            let bare = |it: &JobSpec| JobSpec { version: 1, ..it.as_asked() }.to_blob();
            let hash = bare(spec).ok()?.0;
            let as_asked = |it: &JobSpec| bare(it).is_ok_and(|(of, _)| of == hash);
            let generations = known(job).into_iter().flat_map(|it| &it.generations);
            let mut specs = generations.filter_map(|it| core.state().spec(&it.spec));
            let lost = !specs.any(as_asked);
            lost.then(|| format!("the submission of {job:?} is lost"))
        }
        Ask::SubmitOnce { job, .. } => {
            known(job).is_none().then(|| format!("the submission of {job:?} is lost"))
        }
        Ask::Stop(job) | Ask::Remove(job) => {
            let lost = known(job).is_none_or(gossip_core::intent::JobIntent::is_live);
            lost.then(|| format!("the stop of {job:?} is lost"))
        }
        Ask::RemoveNode { node, .. } => core
            .state()
            .removals()
            .of(node)
            .is_none()
            .then(|| format!("the removal of {node:?} is lost")),
        // No plan of the simulator has one: its users change a job by submitting it again.
        Ask::Update { .. } | Ask::Describe(_) | Ask::Note(..) => None,
        Ask::Commit(_) | Ask::ShareKeys(_) | Ask::Volumes(_) => None,
    }
}
