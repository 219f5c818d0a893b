//! Gives containers their addresses on macvlan networks, and takes their interfaces away while another
//! node could start a replacement.
//!
//! The address is part of the job, so it moves with the job.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Mutex;
use std::time::Duration;

use futures::future::try_join_all;
use gossip_core::container::{Lan, LanEndpoint, Networking};
use gossip_core::overlay::NetworkSettings;
use gossip_core::spec::{JobSpec, Program};
use runtime::TaskId;
use starling_api::network::CreateNetwork;
use starling_api::types::Complaint;
use starling_core::Core;
use starling_core::problems::Condition;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::bad_address;
use crate::error::{Gone, ServiceError};
use crate::host::launch::naming;
use crate::network::{NetworkManager, fault, locked};
use crate::store::host;

/// A chosen address is kept for its job this long, until that is stored.
const RESERVED_FOR: Duration = Duration::from_secs(60);
const PROBED_AT_ONCE: usize = 8;
const PROBED_MAX: usize = 64;
const CHECK_EVERY: Duration = Duration::from_millis(500);
const IDLE_CHECK_EVERY: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(in crate::network) struct Lans {
    reserved: Mutex<BTreeMap<Ipv4Addr, (String, Instant)>>,
    pub(in crate::network) starts: Notify,
    pub(in crate::network) faults: Mutex<Vec<Condition>>,
}

impl Lans {
    fn reserve(&self, address: Ipv4Addr, job: &str) -> bool {
        let mut all = locked(&self.reserved);
        all.retain(|_, (_, since)| since.elapsed() < RESERVED_FOR);
        all.entry(address).or_insert_with(|| (job.to_owned(), Instant::now())).0 == job
    }
}

pub(super) fn lan_of(core: &Core, network: &str, namespace: &str) -> Option<Lan> {
    core.state().value::<NetworkSettings>(&Networking::network(network, namespace))?.lan
}

fn endpoints(spec: &JobSpec) -> impl Iterator<Item = &LanEndpoint> {
    spec.groups.iter().filter_map(|group| group.networking()).flat_map(|own| own.lans.values())
}

/// What the cluster has on its LANs, apart from one job.
#[derive(Default)]
struct Others {
    /// With who has each.
    active: BTreeMap<Ipv4Addr, String>,
    macs: BTreeMap<[u8; 6], String>,
    /// A stopped job gets its address again if it can.
    stopped: BTreeSet<Ipv4Addr>,
    /// Those of the job's own predecessors.
    earlier: Vec<Ipv4Addr>,
    /// Each address with its job, also a removed one.
    stored: BTreeSet<(Ipv4Addr, String)>,
}

impl Others {
    fn of(core: &Core, spec: &JobSpec) -> Self {
        let (state, mut all) = (core.state(), Self::default());
        let mut jobs = Vec::from_iter(state.jobs());
        jobs.sort_by_key(|(_, intent)| std::cmp::Reverse(intent.submitted));
        for (job, intent) in jobs {
            let Some((_, other)) = state.spec_of(job) else { continue };
            for own in endpoints(other) {
                all.stored.insert((own.address, other.reference()));
                if intent.removed {
                    continue;
                }
                if other.reference() == spec.reference() || spec.duplicates_service(other) {
                    all.earlier.push(own.address);
                } else if intent.is_live() && !core.is_over(job) {
                    all.active.insert(own.address, other.reference());
                    all.macs.insert(own.mac.octets(), other.reference());
                } else {
                    all.stopped.insert(own.address);
                }
            }
        }
        let floating = state.floating_addresses().map(|own| (own, "a floating address".to_owned()));
        all.active.extend(floating);
        for (_, card) in state.nodes() {
            for address in card.addresses.iter().filter_map(|own| host(own)) {
                let std::net::IpAddr::V4(address) = address else { continue };
                all.active.insert(address, format!("node {}", card.name));
            }
        }
        all
    }
}

/// A container's macvlan networks, among the stored and the `planned` ones.
fn lans_of(
    core: &Core,
    namespace: &str,
    own: &Networking,
    planned: &[CreateNetwork],
) -> Vec<(String, Lan)> {
    let find = |name: &String| {
        let wanted = Networking::network(name, namespace);
        let new = planned.iter().find(|new| Networking::network(&new.name, namespace) == wanted);
        let lan = new.map_or_else(|| lan_of(core, name, namespace), |new| new.lan.clone())?;
        Some((name.clone(), lan))
    };
    own.networks.iter().filter_map(find).collect()
}

pub(crate) fn is_on_lan(core: &Core, spec: &JobSpec) -> bool {
    let mut all = spec.groups.iter().filter_map(|group| group.networking());
    all.any(|own| !own.lans.is_empty() || !lans_of(core, &spec.namespace, own, &[]).is_empty())
}

/// Refuses what a job asks of its macvlan networks and cannot have. The `leaving` jobs give up theirs.
pub(crate) fn check(
    core: &Core,
    spec: &JobSpec,
    (planned, leaving): (&[CreateNetwork], &[String]),
) -> Result<(), ServiceError> {
    for (group, own) in spec.groups.iter().filter_map(|group| Some((group, group.networking()?))) {
        for (name, lan) in lans_of(core, &spec.namespace, own, planned) {
            if spec.global || group.count > 1 {
                let message =
                    format!("{} has several replicas, but one address on {name}", spec.reference());
                let complaint = Complaint::new("bad_address", message);
                return Err(ServiceError::conflict(
                    complaint.hint("define a service for each address"),
                ));
            }
            let mut others = Others::of(core, spec);
            others.active.retain(|_, holder| !leaving.contains(holder));
            others.macs.retain(|_, holder| !leaving.contains(holder));
            let chosen = own.lans.get(&name).map(|chosen| chosen.address);
            let Some(address) = own.addresses.get(&name).copied().or(chosen) else { continue };
            let mac = lan.endpoint(address, own.macs.get(&name).copied()).mac;
            let why = match (others.active.get(&address), others.macs.get(&mac.octets())) {
                _ if address == lan.gateway => "it is the gateway".to_owned(),
                _ if !lan.allows(address) => {
                    format!("it is outside {}, or reserved there", lan.subnet)
                }
                (Some(holder), _) => format!("{holder} has it"),
                (_, Some(holder)) => format!("{holder} has its MAC address {mac}"),
                (None, None) => continue,
            };
            let hint = "choose an unused one, outside the LAN's DHCP range";
            return Err(bad_address(spec, address, &why).hint(hint));
        }
    }
    Ok(())
}

/// Sets what the job's containers have on their macvlan networks, and returns notices. Call [`check`] next.
pub(crate) async fn settle(
    manager: &NetworkManager,
    spec: &mut JobSpec,
) -> Result<Vec<String>, ServiceError> {
    let mut notices = Vec::new();
    for at in 0..spec.groups.len() {
        let mut lans = BTreeMap::new();
        if let Some(own) = spec.groups[at].networking().filter(|own| !own.networks.is_empty()) {
            let (copy, namespace) = (own.clone(), spec.namespace.clone());
            let find = move |core: &Core, _| lans_of(core, &namespace, &copy, &[]);
            for (name, lan) in manager.agent.store.look(find).await? {
                let address = match own.addresses.get(&name) {
                    Some(fixed) => *fixed,
                    None => choose(manager, (spec, own), &name, &lan).await?,
                };
                let endpoint = lan.endpoint(address, own.macs.get(&name).copied());
                lans.insert(name, endpoint);
            }
            let unused = own.macs.keys().filter(|name| !lans.contains_key(*name));
            notices.extend(unused.map(|name| {
                format!("the MAC address has no effect on {name}, which is not a macvlan network")
            }));
        }
        for task in &mut spec.groups[at].tasks {
            let Program::Container(own) = &mut task.run else { continue };
            own.networking.lans = std::mem::take(&mut lans);
        }
    }
    Ok(notices)
}

/// The job's earlier address, or else the first one that nobody has.
async fn choose(
    manager: &NetworkManager,
    (spec, own): (&JobSpec, &Networking),
    name: &str,
    lan: &Lan,
) -> Result<Ipv4Addr, ServiceError> {
    let copy = spec.clone();
    let others = manager.agent.store.look(move |core, _| Others::of(core, &copy)).await?;
    let usable = || lan.pool().filter(|address| !others.active.contains_key(address));
    let given = own.lans.get(name).map(|before| before.address);
    let mut earlier = others.earlier.iter().copied().chain(given);
    if let Some(address) = earlier.find(|own| lan.allows(*own) && usable().any(|free| free == *own))
    {
        return Ok(address);
    }
    locked(&manager.hub.lans.reserved)
        .retain(|address, (job, _)| !others.stored.contains(&(*address, job.clone())));
    let unused = usable().filter(|address| !others.stopped.contains(address));
    let free = unused.chain(usable().filter(|address| others.stopped.contains(address)));
    let free = Vec::from_iter(free.take(PROBED_MAX));
    first_unanswered(manager, &spec.reference(), &free).await?.ok_or_else(|| {
        let message = format!("no free address was found on {name} for {}", spec.reference());
        let hint = "give it a fixed address, or the network a range outside that of DHCP";
        ServiceError::conflict(Complaint::new("bad_address", message).hint(hint))
    })
}

async fn first_unanswered(
    manager: &NetworkManager,
    job: &str,
    addresses: &[Ipv4Addr],
) -> Result<Option<Ipv4Addr>, Gone> {
    for some in addresses.chunks(PROBED_AT_ONCE) {
        let users = try_join_all(some.iter().map(|address| manager.address_user(*address))).await?;
        let mut free = some.iter().zip(users).filter(|(_, user)| user.is_none());
        if let Some((address, _)) = free.find(|(own, _)| manager.hub.lans.reserve(**own, job)) {
            return Ok(Some(*address));
        }
    }
    Ok(None)
}

/// This node's tasks on LANs, each with its job's name and whether it may be there.
fn own_tasks(core: &Core) -> Vec<(TaskId, String, bool)> {
    let all = core.allocations().values().filter_map(|own| {
        let spec = core.state().spec(&own.claim.generation.spec)?;
        let group = spec.group(&own.id.slot.group)?;
        group.networking()?.lans.first_key_value()?;
        let is_allowed =
            core.may_use_lan(spec, group) && !core.is_superseded(&core.me(), &own.claim);
        Some((naming::task_id(&own.id, own.restarts)?, spec.reference(), is_allowed))
    });
    all.collect()
}

/// Both sides of a partition may have given one address to a job.
fn shared_address(core: &Core, job: &str) -> Option<String> {
    let (_, spec) = core.state().services().find(|(_, spec)| spec.reference() == job)?;
    let others = Others::of(core, spec);
    let other = endpoints(spec).find_map(|own| others.active.get(&own.address))?;
    Some(format!(
        "{other} has its address too; fix: run `starling restart {job}`, after changing a fixed address"
    ))
}

/// Runs until the agent stops.
pub(in crate::network) async fn guard(manager: NetworkManager) -> Result<(), Gone> {
    let (agent, lans) = (&manager.agent, &manager.hub.lans);
    loop {
        let (tasks, mut faults) = (agent.store.look(|core, _| own_tasks(core)).await?, Vec::new());
        for (task, job, is_allowed) in &tasks {
            if let Err(why) = agent.runtime.set_lan_access(task, *is_allowed).await {
                let name = job.clone();
                let why = agent
                    .store
                    .look(move |core, _| shared_address(core, &name))
                    .await?
                    .unwrap_or(why);
                faults.push(fault(&agent.facts.name, format!("{job} is not on its LAN: {why}")));
            }
        }
        *locked(&lans.faults) = faults;
        let pause = if tasks.is_empty() { IDLE_CHECK_EVERY } else { CHECK_EVERY };
        let _late = tokio::time::timeout(pause, lans.starts.notified()).await;
    }
}
