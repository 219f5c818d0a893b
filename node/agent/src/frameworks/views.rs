//! Lists frameworks, their tasks and offers, and the nodes as agents; sets the roles' weights.

use std::collections::{BTreeMap, BTreeSet};

use axum::Json;
use axum::extract::State;
use gossip_core::fact::{ClaimState, NodeCard, OBJECTS};
use gossip_core::health::{Concern, HealthState};
use gossip_core::id::JobId;
use gossip_core::object::Kind;
use gossip_core::pool;
use gossip_core::resource_set::Quantity;
use gossip_core::spec::FrameworkTaskKind;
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
use crate::store::node_ip;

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
        },
        is_lost: core.is_lost(id),
    };
    core.state().nodes().filter(|(_, card)| card.level >= OBJECTS).map(agent).collect()
}

pub(super) fn task_of(core: &Core, job: JobId) -> Option<FrameworkTaskView> {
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
            (rank.node, status(TaskState::Gone, outcome.at).ended(&outcome.end))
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
                    ..status(state, claim.since)
                },
            )
        }
    };
    Some(FrameworkTaskView { job, node, task, status })
}

/// The newest task with this id.
pub(super) fn task_named(core: &Core, framework: &str, id: &str) -> Option<FrameworkTaskView> {
    let name = job_name(framework, id);
    let all = core.state().jobs_named(&name).filter_map(|job| task_of(core, *job));
    all.filter(|it| {
        it.task.framework == framework
            && it.task.id == id
            && it.task.kind != FrameworkTaskKind::Executor
    })
    .max_by_key(|it| (!it.status.state.is_terminal(), it.status.at))
}

pub(super) fn running_tasks(core: &Core, framework: &str) -> Vec<FrameworkTaskView> {
    let all = core.state().all_claims().filter_map(|(_, claim)| task_of(core, claim.slot.job));
    all.filter(|it| it.task.framework == framework).collect()
}

/// `GET /v1/local/frameworks/offers`: the open offers of the frameworks that are subscribed here.
pub(super) async fn local_offers(
    State(frameworks): State<Frameworks>,
) -> Json<BTreeMap<String, Vec<OfferView>>> {
    let gateways = frameworks.hub.gateways.lock();
    Json(
        gateways
            .iter()
            .map(|(id, it)| (id.clone(), it.offers.lock().values().cloned().collect()))
            .collect(),
    )
}

impl Frameworks {
    pub(crate) async fn list_frameworks(
        &self,
        principal: &Principal,
    ) -> Result<Listing<FrameworkView>, ServiceError> {
        let caller = principal.clone();
        let look = move |core: &Core, now: Now| {
            let state = core.state();
            let mut shares =
                Shares::new(state.nodes().filter(|it| !core.is_lost(it.0)).map(|it| it.1.capacity));
            let (mut counts, mut gateways) = (BTreeMap::<&str, u32>::new(), BTreeSet::new());
            for task in state
                .all_claims()
                .filter_map(|(_, it)| state.spec(&it.generation.spec)?.framework_task())
            {
                shares.add_task(task);
                *counts.entry(&task.framework).or_default() +=
                    u32::from(task.kind != FrameworkTaskKind::Executor);
            }
            let view = |(id, it): (String, record::Record)| {
                let (used, gateway) = (shares.used_by(&id), it.session.gateway);
                let state = match it.state {
                    FrameworkState::Connected if core.is_lost(&gateway) => {
                        FrameworkState::Disconnected
                    }
                    state => state,
                };
                gateways.extend((state == FrameworkState::Connected).then_some(gateway));
                FrameworkView {
                    tasks: counts.get(id.as_str()).copied().unwrap_or(0),
                    id,
                    name: it.name,
                    namespace: it.namespace,
                    roles: it.roles,
                    owner: it.owner,
                    state,
                    node: core.node_name(&gateway),
                    used,
                    share: shares.dominant(used) as f64 / WHOLE as f64,
                    offers: Vec::new(),
                }
            };
            let visible = record::all(state).into_iter().filter(|it| caller.sees(&it.1.namespace));
            let mut items: Vec<_> = visible.map(view).collect();
            items.sort_by_cached_key(|it| {
                (it.state == FrameworkState::Completed, it.name.clone(), it.id.clone())
            });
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
        let mut offers: BTreeMap<_, _> = futures::future::join_all(gateways.into_iter().map(ask))
            .await
            .into_iter()
            .flatten()
            .flatten()
            .collect();
        for it in &mut listing.items {
            match offers.remove(&it.id) {
                Some(open) => it.offers = open,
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
        let look = move |core: &Core, _| {
            let sees = |job: &JobId| {
                core.state().spec_of(job).is_some_and(|(_, it)| caller.sees(&it.namespace))
            };
            let mut all: Vec<_> = core
                .state()
                .jobs()
                .filter(|it| sees(it.0))
                .filter_map(|it| task_of(core, *it.0))
                .collect();
            all.sort_by_key(|it| it.status.at);
            all
        };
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
