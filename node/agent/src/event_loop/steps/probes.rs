//! Keeps one prober beside each running container that is in a pod or has hooks.

use std::collections::BTreeMap;

use starling_core::effect::Input;
use starling_core::worker::ledger::AllocationId;
use tokio::task::AbortHandle;

use super::{Done, Running};
use crate::host::launch::naming;
use crate::tasks::pod::probes::Prober;

/// A container: its allocation, and its name unless it is the first.
pub(super) type Container = (AllocationId, Option<String>);

#[derive(Debug, Default)]
pub(super) struct Probers(BTreeMap<Container, AbortHandle>);

impl Probers {
    /// Ends the prober of a container that has ended. Returns one that has started.
    pub(super) fn note(&mut self, input: &Input) -> Option<Container> {
        match input {
            Input::Started(id) => return Some((id.clone(), None)),
            Input::Sidecar { id, name, end: None, .. } => {
                return Some((id.clone(), Some(name.clone())));
            }
            Input::Sidecar { id, name, .. } => self.end(&(id.clone(), Some(name.clone()))),
            Input::Ended { id, .. } | Input::NotHere { id, .. } => self.end(&(id.clone(), None)),
            _ => {}
        }
        None
    }

    pub(super) fn end(&mut self, container: &Container) {
        self.0.remove(container).iter().for_each(AbortHandle::abort);
    }

    /// A short-lived container may report its end before its start.
    pub(super) fn end_all(&mut self, id: &AllocationId) {
        self.0.extract_if(.., |(own, _), _| own == id).for_each(|(_, prober)| prober.abort());
    }
}

impl Running {
    pub(super) fn begin_probes(&mut self, container: Container) -> Option<()> {
        let (id, sidecar) = &container;
        let start = match sidecar {
            Some(name) => self.sidecars.get(id)?.get(name)?.0,
            None => *self.starts.get(id)?,
        };
        let prober = Prober::of(
            &self.core,
            &self.parts.agent,
            id,
            &naming::part_id(id, sidecar.as_deref(), start)?,
        )?;
        let store = self.parts.agent.store.clone();
        let handle = self.work.spawn(async move {
            Box::pin(prober.run(store)).await;
            Done::Nothing
        });
        self.probers.0.insert(container, handle).map(|earlier| earlier.abort())
    }
}
