//! Starts and cancels a rolling reboot. It starts only if every node in it can finish.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use axum::Json;
use axum::extract::State;
use futures::future::join_all;
use gossip_core::id::NodeId;
use gossip_core::reboot::{Progress, Reboot, Step};
use starling_api::text::few;
use starling_api::types::maintenance::{RebootRequest, RebootState, RebootView};
use starling_api::types::{Accepted, Complaint};
use starling_core::Core;
use starling_core::effect::{Ack, Now};
use starling_core::upgrade::volume_reports;
use starling_core::worker::allocation::Allocation;

use super::view;
use crate::access::Principal;
use crate::agent::Agent;
use crate::error::ServiceError;
use crate::objects::values;
use crate::peer::{lasting, members};

pub(super) const PATH: &str = "/v1/local/reboot/check";
pub(super) const PROGRAM: &str = "reboot";
pub(super) const NOT_ALLOWED: &str = "its root has not run `starling up --allow-reboot`";
const TIMEOUT_S: u64 = 900;
const TIMEOUTS_S: RangeInclusive<u64> = 10..=86_400;

/// Whether a drain leaves the task here, or could only stop it.
pub(super) fn stays(core: &Core, own: &Allocation) -> bool {
    let slot = &own.id.slot;
    core.state().spec(&own.generation.spec).is_some_and(|spec| {
        let is_tied = spec.group(&slot.group).is_some_and(|group| !core.has_other_node_for(group));
        !spec.global
            && (is_tied
                || starling_core::policy::once::is_irreplaceable(spec)
                || core.path_home(slot) == Some(core.me())
                || (core.keeps_files(own) && !core.has_only_mirrors(spec, slot)))
    })
}

/// Why this node cannot be rebooted.
pub(super) async fn called(
    State(agent): State<Agent>,
    Json(allows_downtime): Json<bool>,
) -> Result<Json<Vec<String>>, ServiceError> {
    let staying = move |core: &Core, _| {
        let all = core.allocations().values().filter(|own| !allows_downtime && stays(core, own));
        let names =
            all.filter_map(|own| Some(core.state().spec(&own.generation.spec)?.reference()));
        Vec::from_iter(BTreeSet::from_iter(names))
    };
    let staying = agent.store.look(staying).await?;
    let has_program = crate::host::programs::find(PROGRAM).is_some();
    let obstacles = [
        (!agent.facts.allows_reboot).then(|| NOT_ALLOWED.to_owned()),
        (!has_program).then(|| format!("its agent has no `{PROGRAM}` program in its PATH")),
        (!staying.is_empty()).then(|| {
            format!(
                "{} cannot move to another node that accepts work; --allow-downtime accepts that",
                few(staying).join(", ")
            )
        }),
    ];
    Ok(Json(obstacles.into_iter().flatten().collect()))
}

fn invalid(why: &str) -> ServiceError {
    let complaint = Complaint::new("bad_request", "invalid reboot").because(why);
    ServiceError::invalid(complaint.hint("see `starling node reboot --help`"))
}

/// Primaries go last, so that their projects move to nodes that are done.
fn order(core: &Core, now: Now, request: &RebootRequest) -> Result<Vec<NodeId>, ServiceError> {
    let named =
        request.nodes.iter().map(|text| members::find(core, now.moment, text).map(|own| own.id));
    let chosen = if request.all { core.members() } else { named.collect::<Result<_, _>>()? };
    if let Some(node) = chosen.iter().find(|node| core.state().is_out(node)) {
        return Err(invalid(&format!("{} was removed", core.node_name(node))));
    }
    let (volumes, mut nodes) = (volume_reports(core), Vec::from_iter(chosen));
    nodes.sort_by_cached_key(|node| {
        (volumes.values().filter(|own| own.primary == Some(*node)).count(), core.node_name(node))
    });
    Ok(nodes)
}

/// A request for the nodes of the running reboot returns that one.
pub(crate) async fn start_reboot(
    agent: &Agent,
    principal: &Principal,
    request: RebootRequest,
) -> Result<RebootView, ServiceError> {
    let (timeout_s, allows_downtime) =
        (request.timeout_s.unwrap_or(TIMEOUT_S), request.allow_downtime);
    if request.all != request.nodes.is_empty() {
        return Err(invalid("it needs either some nodes or all"));
    } else if !TIMEOUTS_S.contains(&timeout_s) {
        return Err(invalid("its timeout is from 10 s to a day"));
    }
    let nodes = agent.store.look(move |core, now| order(core, now, &request)).await??;
    let new = Reboot { attempt: rand::random(), nodes, timeout_s, allows_downtime };
    let running = |core: &Core| {
        let is_running = view(core, crate::host::clock::wall_now()).state == RebootState::Running;
        Reboot::of(core.state()).filter(|_| is_running)
    };
    if agent.store.look(move |core, _| running(core)).await?.is_none() {
        check_nodes(agent, &new).await?;
    }
    let next = move |core: &Core| match running(core) {
        None => Ok(Some(new.clone())),
        Some(old)
            if BTreeSet::from_iter(&old.nodes) == BTreeSet::from_iter(&new.nodes)
                && old.allows_downtime == new.allows_downtime =>
        {
            Ok(Some(old))
        }
        Some(_) => Err(ServiceError::conflict(
            Complaint::new("rebooting", "another reboot is under way")
                .hint("see `starling node reboot --status`, or end it with --cancel"),
        )),
    };
    values::update(agent, principal, Reboot::object(), Ack::Replicated, next).await?;
    agent.audit(principal, "start_reboot", "nodes");
    Ok(agent.store.look(|core, now| view(core, now.wall)).await?)
}

async fn check_nodes(agent: &Agent, reboot: &Reboot) -> Result<(), ServiceError> {
    let look = |core: &Core, _| {
        let all = core.state().nodes();
        Vec::from_iter(all.map(|(node, card)| (*node, card.name.clone(), core.is_lost(node))))
    };
    let check = async |(node, name, is_lost): (NodeId, String, bool)| {
        let found = if !reboot.nodes.contains(&node) {
            Ok(Vec::new())
        } else if is_lost {
            Ok(vec!["it is unreachable".to_owned()])
        } else if node == agent.facts.node {
            called(State(agent.clone()), Json(reboot.allows_downtime)).await.map(|own| own.0)
        } else {
            lasting::call(agent, node, PATH, &reboot.allows_downtime).await
        };
        let found = found.unwrap_or_else(|error| vec![error.one_line()]);
        Vec::from_iter(found.into_iter().map(|why| format!("{name}: {why}")))
    };
    let mut obstacles =
        join_all(agent.store.look(look).await?.into_iter().map(check)).await.concat();
    obstacles.sort();
    if obstacles.is_empty() {
        return Ok(());
    }
    let complaint = Complaint::new("cannot_reboot", "cannot reboot these nodes")
        .hint("no node was drained; remove these obstacles, and repeat the command");
    Err(ServiceError::conflict(obstacles.into_iter().fold(complaint, Complaint::because)))
}

/// The node whose turn it is uncordons itself.
pub(crate) async fn cancel_reboot(
    agent: &Agent,
    principal: &Principal,
) -> Result<Accepted, ServiceError> {
    let delete = |core: &Core| {
        let complaint =
            Complaint::new("no_reboot", "no reboot is under way").hint("nothing was changed");
        Reboot::of(core.state()).map(|_| None::<Reboot>).ok_or(ServiceError::conflict(complaint))
    };
    let accepted =
        values::update(agent, principal, Reboot::object(), Ack::Replicated, delete).await?;
    agent.audit(principal, "cancel_reboot", "nodes");
    let begun = agent.store.look(|core, _| rebooting(core).collect::<Vec<_>>()).await?;
    let notices = begun.iter().map(|(_, name)| format!("{name} is rebooting already")).collect();
    Ok(Accepted { notices, ..accepted })
}

/// The reachable nodes that have run `reboot`, in any attempt, with their names.
pub(super) fn rebooting(core: &Core) -> impl Iterator<Item = (NodeId, String)> {
    let has_begun = |node: &NodeId| {
        let own = core.state().value::<Progress>(&Progress::object(node));
        own.is_some_and(|own| own.step == Step::Rebooting) && !core.is_lost(node)
    };
    core.members().into_iter().filter(has_begun).map(|node| (node, core.node_name(&node)))
}
