//! Measures this host, and the containers that frameworks run on it.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::fs;

use gossip_core::id::JobId;
use gossip_core::resource_set::{Quantity, ResourceSet};
use runtime::TaskId;
use starling_api::frameworks::{ContainerUsage, FrameworkTaskView, HostView};
use starling_core::Core;

use super::task_view;
use crate::access::Principal;
use crate::error::ServiceError;
use crate::frameworks::Frameworks;
use crate::host::clock::wall_now;
use crate::host::launch::naming;
use crate::host::usage::memory;

impl Frameworks {
    pub(crate) fn describe_host(&self) -> HostView {
        let facts = &self.agent.facts;
        let directory = std::path::absolute(&facts.data).unwrap_or_else(|_| facts.data.clone());
        let load = fs::read_to_string("/proc/loadavg").unwrap_or_default();
        // The first line is the sum of all CPUs.
        let count_cpus =
            |stat: String| stat.lines().skip(1).take_while(|line| line.starts_with("cpu")).count();
        let (memory_bytes, free_memory_bytes) =
            memory().map(|memory| (memory.mem_total, memory.mem_free)).unzip();
        HostView {
            started: facts.started,
            data_directory: directory.display().to_string(),
            cpus: fs::read_to_string("/proc/stat").ok().map(count_cpus),
            load: std::array::from_fn(|column| load.split(' ').nth(column)?.parse().ok()),
            memory_bytes,
            free_memory_bytes,
        }
    }

    pub(crate) async fn list_containers(
        &self,
        principal: &Principal,
    ) -> Result<Vec<ContainerUsage>, ServiceError> {
        let caller = principal.clone();
        let found = self.agent.store.look(move |core, _| local_containers(core, &caller)).await?;
        let mut running = Vec::new();
        for (task, owner, allocated) in found {
            // This fails for a container that has not started or has just ended.
            if let Ok(usage) = self.agent.runtime.usage(&task).await {
                running.push(ContainerUsage { owner, allocated, usage, measured: wall_now() });
            }
        }
        Ok(running)
    }
}

fn local_containers(core: &Core, caller: &Principal) -> Vec<(TaskId, FrameworkTaskView, Quantity)> {
    let (addresses, mut owners) = (OnceCell::new(), Vec::new());
    let mut allocated = BTreeMap::<JobId, ResourceSet>::new();
    for allocation in core.allocations().values() {
        let job = allocation.id.slot.job;
        let spec = core.state().spec_of(&job).filter(|(_, spec)| caller.sees(&spec.namespace));
        let Some(view) = spec.and_then(|_| task_view(core, job, &addresses)) else { continue };
        let container = view.status.container.unwrap_or(job);
        let sum = allocated.entry(container).or_default();
        *sum = sum.with(&view.task.resources);
        if container == job
            && let Some(task) = naming::task_id(&allocation.id, allocation.restarts)
        {
            owners.push((task, view));
        }
    }
    let with_total = |(task, view): (TaskId, FrameworkTaskView)| {
        let total = allocated.get(&view.job).map(ResourceSet::total).unwrap_or_default();
        (task, view, total)
    };
    owners.into_iter().map(with_total).collect()
}
