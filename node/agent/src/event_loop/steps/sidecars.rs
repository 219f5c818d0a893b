//! Launches and stops sidecars as the core says, and tells it what became of them.
//!
//! Decides nothing, and must never take a sidecar's end for that of its copy's first task.

use std::collections::BTreeMap;
use std::time::Duration;

use gossip_core::fact::TaskEnd;
use gossip_core::spec::Program;
use runtime::TaskId;
use starling_core::core::SidecarFinds;
use starling_core::effect::{Input, Launch};
use starling_core::ledger::AllocationId;

use super::{Done, Running};
use crate::host::launch::naming;
use crate::host::launch::storage::Storage;
use crate::tasks::machine::{self, UnderWay};

/// The last start of each, by copy and name.
pub(super) type Sidecars = BTreeMap<AllocationId, BTreeMap<String, (u32, UnderWay)>>;

impl Running {
    pub(super) fn adopt_sidecars(&mut self, found: SidecarFinds) {
        for (id, all) in found {
            let starts =
                all.iter().map(|(name, (start, _))| (name.clone(), (*start, UnderWay::new(None))));
            self.sidecars.insert(id.clone(), starts.collect());
            for (name, (start, runs)) in all {
                let (id, runtime) = (id.clone(), self.runtime.clone());
                if runs {
                    self.begin_probes((id, Some(name)));
                } else if let Some(task) = naming::part_id(&id, Some(&name), start) {
                    // A pod must learn how a container ended while no agent ran.
                    self.work.spawn(async move {
                        let end = runtime.end(&task).await.ok().flatten();
                        let end = Some(end.as_ref().map_or(TaskEnd::Stopped, naming::task_end));
                        Done::Told(Input::Sidecar { id, name, start, end }.into())
                    });
                }
            }
        }
    }

    pub(super) fn launch_sidecar(&mut self, mut launch: Launch) {
        let (id, name, start) = (launch.id.clone(), launch.task.name.clone(), launch.restarts);
        let is_pod = launch.task.has_sandbox() || name == gossip_core::pod::SANDBOX;
        if !is_pod {
            launch.joins = self.starts.get(&id).map(|start| (id.clone(), *start));
        }
        let ends = launch.until.map(|until| self.asleep.boot_ns(self.now(), until));
        let under_way = UnderWay::new(ends);
        self.sidecars
            .entry(id.clone())
            .or_default()
            .insert(name.clone(), (start, under_way.clone()));
        let (launcher, here) = (self.parts.launcher.clone(), self.here.clone());
        let storage = Storage::of(&self.core, &launch, (Some(&name), start));
        self.work.spawn(async move {
            let end = match machine::launch(
                launcher,
                here,
                launch,
                (Some(&name), start),
                storage,
                under_way,
            )
            .await
            {
                Input::Ended { end, .. } => Some(end),
                Input::NotHere { end: TaskEnd::NotStarted { reason, .. }, .. } if is_pod => {
                    Some(TaskEnd::unstarted(reason))
                }
                // This machine's fault: it is tried again here, where its copy is.
                Input::NotHere { end, .. } => Some(TaskEnd::Lost { reason: end.to_string() }),
                _started => None,
            };
            Done::Told(Box::new(Input::Sidecar { id, name, start, end }))
        });
    }

    /// The tasks that run before this launch. They are listed with the sidecars, so that they
    /// are removed with the replica.
    pub(super) fn init_tasks(
        &mut self,
        main: &Launch,
        start: u32,
        under_way: &UnderWay,
    ) -> Vec<(Launch, Storage)> {
        let spec = self.core.state().spec(&main.generation.spec);
        let tasks = spec
            .and_then(|it| it.group(&main.id.slot.group))
            .into_iter()
            .flat_map(|it| it.init_tasks());
        let mut all = Vec::new();
        for mut task in tasks.cloned() {
            if let (Program::Container(it), Some(main)) = (&mut task.run, main.task.run.container())
            {
                (it.network, it.names) = (main.network.clone(), main.names.clone());
                it.networking.networks.clone_from(&main.networking.networks);
            }
            self.sidecars
                .entry(main.id.clone())
                .or_default()
                .insert(task.name.clone(), (start, under_way.clone()));
            let launch = Launch { task, gpus: Vec::new(), ..main.clone() };
            let storage = Storage::of(&self.core, &launch, (Some(&launch.task.name), start));
            all.push((launch, storage));
        }
        all
    }

    pub(super) fn stop_sidecar(&mut self, id: &AllocationId, name: &str, grace: Duration) {
        let Some((start, under_way)) = self.sidecars.get(id).and_then(|all| all.get(name)) else {
            return;
        };
        under_way.stop.cancel();
        let task = naming::part_id(id, Some(name), *start);
        self.probers.end(&(id.clone(), Some(name.to_owned())));
        // A pod's containers stop together, so each waits until it gets no new connections.
        let is_pod = self
            .core
            .allocations()
            .get(id)
            .is_some_and(|own| own.pod.is_some() && own.over.is_none());
        self.tell_to_stop(
            task,
            grace,
            Some(id),
            crate::network::Leaving::before_stop(&self.core, id).filter(|_| is_pod),
        );
    }

    /// They may run until then; answers who is to be told.
    pub(super) fn prolong_sidecars(&self, id: &AllocationId, boot_ns: u64) -> Vec<TaskId> {
        let all = self.sidecars.get(id).into_iter().flatten();
        let all = all.inspect(|(_, (_, under_way))| under_way.prolong(boot_ns));
        all.filter_map(|(name, (start, _))| naming::part_id(id, Some(name), *start)).collect()
    }

    /// What the core is to hear of a task's end, if that was a sidecar.
    pub(super) fn sidecar_ended(&self, task: &TaskId, end: TaskEnd) -> Option<Input> {
        let (tender, index, start, name) = naming::parse(task)?;
        let (name, mut copies) = (name?.to_owned(), self.sidecars.keys());
        let id = copies.find(|id| (id.epoch.tender, id.slot.index) == (tender, index))?.clone();
        Some(Input::Sidecar { id, name, start, end: Some(end) })
    }
}
