//! Checks whether this host could start the services that may move to it, and puts what it lacks on
//! the node's card.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use futures::future::join_all;
use gossip_core::container::{PortSpec, Use};
use gossip_core::fact::{ClaimState, Lack};
use gossip_core::id::NodeId;
use gossip_core::spec::{HostNeed, UnmetNeed};
use runtime::Publish;
use runtime::net::{PublishError, check_lan};
use starling_core::Core;
use starling_core::effect::Input;
use tokio::time::{Instant, timeout};

use crate::agent::Agent;
use crate::error::{Gone, ServiceError};
use crate::host::launch::naming::short;
use crate::host::launch::request::{Flaw, Here, lan_port, publish};
use crate::peer::{self, http::decode_reply};
use crate::store::Interest;

pub(crate) const PATH: &str = "/v1/local/host-needs";

const CHECK_EVERY: Duration = Duration::from_secs(5);
/// The loop rests at least this many times as long as a check took.
const REST_FACTOR: u32 = 20;
/// The network daemon takes a new ingress port meanwhile.
const SETTLES_WITHIN: Duration = Duration::from_secs(1);
const ANSWER_WITHIN: Duration = Duration::from_millis(1500);
/// Keeps the card small.
const UNMET_MAX: usize = 32;

/// What the state says of this host.
#[derive(PartialEq, Eq)]
struct Facts {
    needs: BTreeSet<HostNeed>,
    trusts_jobs: bool,
    /// Each floating address, with whether this node is on its LAN.
    floating: BTreeMap<Ipv4Addr, bool>,
}

impl Facts {
    fn of(core: &Core, mut needs: BTreeSet<HostNeed>) -> Option<Self> {
        let (state, me) = (core.state(), core.me());
        let card = state.node(&me).filter(|card| !card.witness && state.nodes().count() > 1)?;
        let groups = state.services().flat_map(|(_, spec)| &spec.groups);
        needs.extend(
            groups.filter(|group| group.may_be_on(&me, card)).flat_map(|group| group.host_needs()),
        );
        // A check must not take a port from a task that is about to start.
        for own in core.allocations().values() {
            let group = state
                .spec(&own.claim.generation.spec)
                .and_then(|spec| spec.group(&own.id.slot.group));
            let is_served = own.claim.state == ClaimState::Running || own.restarts == 0;
            for need in group
                .filter(|_| is_served && !needs.is_empty())
                .iter()
                .flat_map(|own| own.host_needs())
            {
                needs.remove(&need);
            }
        }
        let seats = || card.overlay.iter().flat_map(|own| &own.floating);
        let seated = |address| (address, seats().any(|own| own.address == address));
        let floating = state.floating_addresses().map(seated).collect();
        Some(Self { needs, trusts_jobs: card.trusts_jobs, floating })
    }
}

fn lack(what: &str, fix: &str) -> Lack {
    Lack { what: short(what), fix: fix.to_owned() }
}

async fn of_ports(agent: &Agent, facts: &Facts, ports: &PortSpec) -> Option<Lack> {
    let floating = facts.floating.iter().find(|(own, _)| ports.host_ip == Some((**own).into()));
    if let Some((address, false)) = floating {
        return Some(lack(&format!("it is not on the LAN of {address}"), "connect it to that LAN"));
    }
    let wanted = Publish { is_floating: floating.is_some(), ..publish(ports) };
    Some(match agent.runtime.port_obstacle(wanted).await? {
        PublishError::Taken { publish } => lack(
            &format!("port {publish} is in use"),
            "stop what listens there (`ss -lnp` names it), or publish another port",
        ),
        other => lack(&other.to_string(), "make that port available, or publish another one"),
    })
}

async fn check(agent: &Agent, facts: &Facts, need: &HostNeed) -> Option<Lack> {
    let here = || Here::new(agent.facts.name.clone(), &agent.facts.data, facts.trusts_jobs);
    let of_path = |path: &str, flaw: Flaw| match std::path::Path::new(path).exists() {
        true => lack(&flaw.what, "restart the agent with --trust-jobs"),
        false => lack(&format!("there is no {path}"), &format!("install what provides {path}")),
    };
    match need {
        HostNeed::Ports(ports) => of_ports(agent, facts, ports).await,
        HostNeed::Path { path, is_written } => {
            let how = if *is_written { Use::Write } else { Use::Read };
            Some(of_path(path, here().check_path(path, how).await.err()?))
        }
        HostNeed::Device(path) => Some(of_path(path, here().check_device(path).await.err()?)),
        HostNeed::Lan(own) => {
            let port = lan_port(own);
            tokio::task::spawn_blocking(move || check_lan(&port)).await.ok()?.err()?;
            Some(lack(
                &format!("it is not on the LAN {}", own.subnet),
                "connect an interface to that LAN",
            ))
        }
    }
}

async fn check_all(agent: &Agent, facts: Option<&Facts>) -> Vec<UnmetNeed> {
    let mut all = Vec::new();
    let Some(facts) = facts else { return all };
    for need in &facts.needs {
        let lack = check(agent, facts, need).await;
        all.extend(lack.map(|lack| UnmetNeed { need: need.to_string(), lack }));
    }
    all.truncate(UNMET_MAX);
    all
}

/// Checks the needs of the stored services, and these too.
async fn find(agent: &Agent, planned: BTreeSet<HostNeed>) -> Result<Vec<UnmetNeed>, Gone> {
    let facts = agent.store.look(|core, _| Facts::of(core, planned)).await?;
    Ok(check_all(agent, facts.as_ref()).await)
}

pub(crate) async fn local(
    State(agent): State<Agent>,
    Json(planned): Json<BTreeSet<HostNeed>>,
) -> Result<Json<Vec<UnmetNeed>>, ServiceError> {
    Ok(Json(find(&agent, planned).await?))
}

/// What the nodes that answer in time lack now.
pub(crate) async fn ask_all(
    agent: &Agent,
    planned: BTreeSet<HostNeed>,
) -> Result<BTreeMap<NodeId, Vec<UnmetNeed>>, Gone> {
    let has_planned = !planned.is_empty();
    let members = move |core: &Core, _| {
        let mut groups = core.state().services().flat_map(|(_, spec)| &spec.groups);
        let has_needs = has_planned
            || groups.any(|group| group.pinned_node().is_none() && !group.host_needs().is_empty());
        let all = core.state().nodes().map(|(node, _)| *node);
        Vec::from_iter(all.filter(|node| has_needs && !core.is_lost(node)))
    };
    let ask = async |node: NodeId| {
        if node == agent.facts.node {
            return Some((node, find(agent, planned.clone()).await.ok()?));
        }
        let (status, body) = peer::tell(agent, node, PATH, &planned).await.ok()?;
        Some((node, decode_reply(status, &body).ok()?))
    };
    let members = agent.store.look(members).await?.into_iter();
    let answers = join_all(members.map(|node| timeout(ANSWER_WITHIN, ask(node)))).await;
    Ok(answers.into_iter().flatten().flatten().collect())
}

/// Runs until the agent stops. New needs are checked at once, because they decide where copies go.
pub(crate) async fn run(agent: Agent) -> Result<(), Gone> {
    let mut changes = agent.store.watch(Interest::Everything);
    let (mut checked, mut reported, mut due) = (None, None, Instant::now());
    loop {
        changes.take();
        let facts = agent.store.look(|core, _| Facts::of(core, BTreeSet::new())).await?;
        let began = Instant::now();
        if facts != checked || began >= due {
            let unmet = check_all(&agent, facts.as_ref()).await;
            due = began + (began.elapsed() * REST_FACTOR).clamp(CHECK_EVERY, 6 * CHECK_EVERY);
            if reported.as_ref() != Some(&unmet) {
                agent.store.report(Input::Unmet(unmet.clone().into())).await;
            }
            (checked, reported) = (facts, Some(unmet));
        }
        let has_needs = checked.as_ref().is_some_and(|facts| !facts.needs.is_empty());
        let pause = if has_needs { due.duration_since(Instant::now()) } else { Duration::MAX };
        timeout(pause, changes.next()).await.ok().transpose()?;
        tokio::time::sleep(SETTLES_WITHIN).await;
    }
}
