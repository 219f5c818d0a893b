//! Which projects' clients wait while their services are replaced, and whether a service answers again.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use futures::future::join_all;
use gossip_core::slot::{Epoch, SlotId};
use gossip_core::spec::JobSpec;
use serde::{Deserialize, Serialize};
use starling_api::frameworks::inventory::Instance;
use starling_core::Core;
use starling_core::ledger::AllocationId;
use tokio::time::{sleep, timeout};

use super::{ANSWER_TIMEOUT, FINISH_FOR};
use crate::error::{Gone, ServiceError};
use crate::host::launch::naming;
use crate::network::{NetworkManager, update};
use crate::peer::{self, lasting};
use crate::store::Reader;
use crate::store::layouts::ProjectName;

pub(in crate::network) const PATH: &str = "/v1/local/network/hold";
pub(in crate::network) const PROBE_PATH: &str = "/v1/local/network/answers";
const CONNECT_WITHIN: Duration = Duration::from_secs(1);

/// Each held project, with whether it is also sealed against the cluster's other tasks.
#[derive(Debug, Default)]
pub(in crate::network) struct Holds(pub(in crate::network) BTreeMap<ProjectName, bool>);

impl Holds {
    pub(in crate::network) fn of(reader: Reader<'_>) -> Self {
        let held = ProjectName::records(reader).filter_map(|(project, record)| {
            Some((project, record.history.cutover()?.1.is_sealed()))
        });
        Self(held.collect())
    }

    /// The job's project, if it runs a service of a held one.
    pub(in crate::network) fn project_of(&self, spec: &JobSpec) -> Option<ProjectName> {
        spec.project_service().filter(|_| !self.0.is_empty())?;
        ProjectName::of_job(spec).filter(|project| self.0.contains_key(project))
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(in crate::network) struct Probe {
    slot: SlotId,
    epoch: Epoch,
    address: SocketAddr,
}

impl NetworkManager {
    /// Returns once the reachable members hold the project's clients, and earlier requests have had time to end.
    pub(crate) async fn await_hold(&self, project: &ProjectName) -> Result<(), Gone> {
        let members = |core: &Core, _| {
            let all = core.state().overlay_cards().map(|(node, _)| node);
            Vec::from_iter(all.filter(|node| *node != core.me() && !core.is_lost(node)))
        };
        let members = self.agent.store.look(members).await?;
        let others =
            join_all(members.into_iter().map(|node| peer::tell(&self.agent, node, PATH, project)));
        tokio::join!(update(self), timeout(ANSWER_TIMEOUT, others)).0?;
        sleep(FINISH_FOR).await;
        Ok(())
    }

    /// Whether a task accepts connections on this port of its cluster address.
    pub(crate) async fn answers(&self, task: &Instance, port: u16) -> bool {
        let (view, address) = (&task.view, task.address.unwrap_or(Ipv4Addr::LOCALHOST));
        let epoch = Epoch { counter: view.epoch, tender: view.tender };
        let probe = Probe { slot: view.slot.clone(), epoch, address: (address, port).into() };
        match view.node {
            Some(node) if node == self.agent.facts.node => self.probe(probe).await,
            Some(node) => {
                let reply = lasting::call(&self.agent, node, PROBE_PATH, &probe);
                matches!(timeout(ANSWER_TIMEOUT, reply).await, Ok(Ok(true)))
            }
            None => false,
        }
    }

    /// It connects from inside the task, which a seal allows.
    async fn probe(&self, Probe { slot, epoch, address }: Probe) -> bool {
        let parts = naming::running_parts(&self.agent.runtime, &[AllocationId { slot, epoch }]);
        let Some((task, ..)) = parts.iter().find(|(.., sidecar)| sidecar.is_none()) else {
            return false;
        };
        matches!(
            timeout(CONNECT_WITHIN, self.agent.runtime.connect(task, address)).await,
            Ok(Ok(_))
        )
    }
}

pub(in crate::network) async fn local(
    State(manager): State<NetworkManager>,
    Json(project): Json<ProjectName>,
) -> Result<Json<()>, ServiceError> {
    let (mut changes, store) = (manager.agent.store.changes(), &manager.agent.store);
    let is_held = move |reader: Reader<'_>| project.record(reader).history.cutover().is_some();
    let arrives = async {
        while !store.read(is_held.clone()).await? {
            changes.changed().await.map_err(|_stopped| Gone)?;
        }
        update(&manager).await
    };
    Ok(Json(timeout(ANSWER_TIMEOUT, arrives).await.unwrap_or(Ok(()))?))
}

pub(in crate::network) async fn probed(
    State(manager): State<NetworkManager>,
    Json(probe): Json<Probe>,
) -> Json<bool> {
    Json(manager.probe(probe).await)
}
