//! Lists frameworks, their tasks and offers, and the nodes as agents; sets the roles' weights.

mod snapshot;
mod statistics;

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};

use axum::Json;
use axum::extract::State;
use gossip_core::fact::{ClaimState, NodeCard};
use gossip_core::health::{Concern, HealthState};
use gossip_core::id::{JobId, NodeId};
use gossip_core::moment::WallTime;
use gossip_core::object::Kind;
use gossip_core::pool;
use gossip_core::resource_set::{self, Quantity, ResourceSet};
use gossip_core::spec::FrameworkTaskKind;
use serde::{Deserialize, Serialize};
use starling_api::Ack;
use starling_api::frameworks::{
    AgentInfo, FrameworkState, FrameworkTaskView, FrameworkView, OfferView, Status, TaskState,
    Weight, job_name, mesos,
};
use starling_api::types::{Accepted, Complaint};
use starling_core::Core;
use starling_core::effect::Now;
use starling_core::view::Listing;
use starling_core::worker::frameworks::fairness::{Shares, WHOLE, weight_object};
use starling_core::worker::frameworks::slot;

use super::{Frameworks, record};
use crate::access::Principal;
use crate::error::ServiceError;
use crate::host::clock::wall_now;
use crate::objects::values;
use crate::peer;
use crate::store::{Addresses, node_ip};

/// Stands in for the port of a node that has no Mesos listener.
const AGENT_PORT: u16 = 5051;
const OFFERS_BYTES_MAX: usize = 16 << 20;
const WEIGHTS: std::ops::RangeInclusive<f64> = 0.001..=1000.0;

/// Older agents make no offers.
pub(super) fn agents(core: &Core) -> Vec<AgentInfo> {
    let agent = |(id, card): (&_, &NodeCard)| AgentInfo {
        id: *id,
        name: card.name.clone(),
        ip: node_ip(card),
        port: card.listeners.get("mesos").map_or(AGENT_PORT, |it| it.port()),
        labels: card.labels.clone(),
        capacity: Quantity {
            resources: card.capacity,
            disk_bytes: card.disk_bytes,
            ports: card.offered().get(&pool::ports().0).map(|it| it.ports()).unwrap_or_default(),
            named: resource_set::named(&card.pools),
        },
        is_lost: core.is_lost(id),
    };
    core.state().nodes().map(agent).collect()
}

pub(super) fn task_of(core: &Core, job: JobId) -> Option<FrameworkTaskView> {
    task_view(core, job, &OnceCell::new())
}

/// The tasks of one listing share `addresses`, which is computed from the cards of all nodes.
fn task_view(
    core: &Core,
    job: JobId,
    addresses: &OnceCell<Addresses>,
) -> Option<FrameworkTaskView> {
    let (state, slot) = (core.state(), slot(job));
    let task = state.spec_of(&job)?.1.framework_task()?.clone();
    let container =
        if let FrameworkTaskKind::Hosted(executor) = task.kind { executor } else { job };
    let status = |state, at| Status {
        executor: Some(task.executor.clone()),
        container: Some(container),
        ..Status::new(task.id.clone(), state, at)
    };
    let (node, status) = match state.outcomes(&slot).last() {
        Some((rank, outcome)) => {
            let sent = outcome
                .final_update
                .as_ref()
                .and_then(|blob| gossip_core::codec::from_cbor(&blob.0).ok());
            (
                rank.node,
                sent.unwrap_or_else(|| status(TaskState::Gone, outcome.at).ended(&outcome.end)),
            )
        }
        None => {
            let (node, claim) = state.claims(&slot).next()?;
            let health = claim.checked(Concern::Health).filter(|it| *it != HealthState::Starting);
            let state = if claim.state == ClaimState::Starting {
                TaskState::Starting
            } else {
                TaskState::Running
            };
            (
                *node,
                Status {
                    healthy: health.map(|it| it == HealthState::Healthy),
                    address: claim.address.and_then(|_| {
                        addresses.get_or_init(|| Addresses::of(core)).of_task(node, claim)
                    }),
                    ..status(state, claim.since)
                },
            )
        }
    };
    Some(FrameworkTaskView { job, node, task, status })
}

pub(super) fn tasks_named(core: &Core, framework: &str, id: &str) -> Vec<FrameworkTaskView> {
    let name = job_name(framework, id);
    let all = core.state().jobs_named(&name).filter_map(|job| task_of(core, *job));
    all.filter(|view| view.task.framework == framework && view.task.id == id).collect()
}

pub(super) fn running_tasks(core: &Core, framework: &str) -> Vec<FrameworkTaskView> {
    let addresses = OnceCell::new();
    let all = core
        .state()
        .all_claims()
        .filter_map(|(_, claim)| task_view(core, claim.slot.job, &addresses));
    all.filter(|view| view.task.framework == framework).collect()
}

/// Running and ended tasks and executors, oldest status first.
fn visible_tasks(core: &Core, caller: &Principal) -> Vec<FrameworkTaskView> {
    let (state, addresses) = (core.state(), OnceCell::new());
    let mut tasks: Vec<_> = state
        .jobs()
        .filter(|(job, _)| state.spec_of(job).is_some_and(|(_, spec)| caller.sees(&spec.namespace)))
        .filter_map(|(job, _)| task_view(core, *job, &addresses))
        .collect();
    tasks.sort_by_key(|view| view.status.at);
    tasks
}

/// The frameworks without their offers, and the gateways of the connected ones.
fn visible_frameworks(core: &Core, caller: &Principal) -> (Vec<FrameworkView>, BTreeSet<NodeId>) {
    let state = core.state();
    let mut shares = Shares::new(
        state.nodes().filter(|(node, _)| !core.is_lost(node)).map(|(_, card)| card.capacity),
    );
    let (mut counts, mut gateways) = (BTreeMap::<&str, u32>::new(), BTreeSet::new());
    for task in state
        .all_claims()
        .filter_map(|(_, claim)| state.spec(&claim.generation.spec)?.framework_task())
    {
        shares.add_task(task);
        *counts.entry(&task.framework).or_default() +=
            u32::from(task.kind != FrameworkTaskKind::Executor);
    }
    let view = |(id, framework): (String, record::Record)| {
        let (used, gateway) = (shares.used_by(&id), framework.session.gateway);
        let state = match framework.state {
            FrameworkState::Connected if core.is_lost(&gateway) => FrameworkState::Disconnected,
            state => state,
        };
        gateways.extend((state == FrameworkState::Connected).then_some(gateway));
        FrameworkView {
            tasks: counts.get(id.as_str()).copied().unwrap_or(0),
            id,
            name: framework.name,
            namespace: framework.namespace,
            roles: framework.roles,
            owner: framework.owner,
            state,
            node: core.node_name(&gateway),
            used,
            share: shares.dominant(used) as f64 / WHOLE as f64,
            offers: Vec::new(),
            profile: framework.profile,
            failover_timeout_ms: framework.failover_timeout_ms,
            subscribed: WallTime(framework.session.number),
        }
    };
    let visible =
        record::all(state).into_iter().filter(|(_, stored)| caller.sees(&stored.namespace));
    let mut items: Vec<_> = visible.map(view).collect();
    items.sort_by_cached_key(|framework| {
        (framework.state == FrameworkState::Completed, framework.name.clone(), framework.id.clone())
    });
    (items, gateways)
}

/// An offer as its gateway reports it to other nodes.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct PeerOffer {
    #[serde(flatten)]
    view: OfferView,
    /// Older gateways do not send it.
    resource_set: Option<ResourceSet>,
}

impl PeerOffer {
    fn new(view: &OfferView) -> Self {
        Self { view: view.clone(), resource_set: Some(view.resource_set.clone()) }
    }

    fn into_view(self) -> OfferView {
        let known = Quantity { resources: self.view.resources, ..Quantity::default() };
        let resource_set = self.resource_set.unwrap_or_else(|| ResourceSet::unreserved(known));
        OfferView { resource_set, ..self.view }
    }
}

/// `GET /v1/local/frameworks/offers`: the open offers of the frameworks that are subscribed here.
pub(super) async fn local_offers(
    State(frameworks): State<Frameworks>,
) -> Json<BTreeMap<String, Vec<PeerOffer>>> {
    let gateways = frameworks.hub.gateways.lock();
    let offers = gateways.iter().map(|(id, gateway)| {
        (id.clone(), gateway.offers.lock().values().map(PeerOffer::new).collect())
    });
    Json(offers.collect())
}

impl Frameworks {
    pub(crate) async fn list_frameworks(
        &self,
        principal: &Principal,
    ) -> Result<Listing<FrameworkView>, ServiceError> {
        let caller = principal.clone();
        let look = move |core: &Core, now: Now| {
            let (items, gateways) = visible_frameworks(core, &caller);
            (Listing { items, as_of: wall_now(), view: core.freshness(now.moment) }, gateways)
        };
        let (mut listing, gateways) = self.agent.store.look(look).await?;
        let ask = |node| async move {
            match node == self.agent.facts.node {
                true => Some(local_offers(State(self.clone())).await.0),
                false => peer::document(
                    &self.agent,
                    node,
                    "/v1/local/frameworks/offers",
                    OFFERS_BYTES_MAX,
                )
                .await
                .ok(),
            }
        };
        let mut offers: BTreeMap<String, Vec<PeerOffer>> =
            futures::future::join_all(gateways.into_iter().map(ask))
                .await
                .into_iter()
                .flatten()
                .flatten()
                .collect();
        for it in &mut listing.items {
            match offers.remove(&it.id) {
                Some(open) => it.offers = open.into_iter().map(PeerOffer::into_view).collect(),
                // Its gateway was restarted.
                None if it.state == FrameworkState::Connected => {
                    it.state = FrameworkState::Disconnected
                }
                None => {}
            }
        }
        Ok(listing)
    }

    /// The running and ended tasks and executors of all frameworks, oldest first.
    pub(crate) async fn list_framework_tasks(
        &self,
        principal: &Principal,
    ) -> Result<Vec<FrameworkTaskView>, ServiceError> {
        let caller = principal.clone();
        let look = move |core: &Core, _| visible_tasks(core, &caller);
        Ok(self.agent.store.look(look).await?)
    }

    pub(crate) async fn list_agents(&self) -> Result<Vec<AgentInfo>, ServiceError> {
        Ok(self.agent.store.look(|core, _| agents(core)).await?)
    }

    pub(crate) async fn list_weights(&self) -> Result<Listing<Weight>, ServiceError> {
        let look = |core: &Core, now: Now| {
            let all = core.state().values::<u64>(Kind::Role);
            let items = all.map(|(it, weight)| Weight {
                role: it.name.clone(),
                weight: weight as f64 / WHOLE as f64,
            });
            Listing { items: items.collect(), as_of: wall_now(), view: core.freshness(now.moment) }
        };
        Ok(self.agent.store.look(look).await?)
    }

    pub(crate) async fn set_weight(
        &self,
        principal: &Principal,
        it: Weight,
        ack: Ack,
    ) -> Result<Accepted, ServiceError> {
        let invalid = |why: String| {
            ServiceError::invalid(Complaint::new("bad_weight", "invalid weight").because(why))
        };
        mesos::check_role(&it.role).map_err(|bad| invalid(bad.to_string()))?;
        if !WEIGHTS.contains(&it.weight) {
            return Err(invalid(format!(
                "use a number from {} to {}",
                WEIGHTS.start(),
                WEIGHTS.end()
            )));
        }
        let weight = Some((it.weight * WHOLE as f64).round() as u64).filter(|it| *it != WHOLE);
        let accepted =
            values::put(&self.agent, principal, weight_object(&it.role), ack, weight).await?;
        self.agent.audit(principal, "set_weight", &it.role);
        Ok(accepted)
    }
}
