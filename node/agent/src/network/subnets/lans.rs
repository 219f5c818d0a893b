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
}

impl Others {
    fn of(core: &Core, spec: &JobSpec) -> Self {
        let (state, mut all) = (core.state(), Self::default());
        let mut jobs = Vec::from_iter(state.jobs().filter(|(_, intent)| !intent.removed));
        jobs.sort_by_key(|(_, intent)| std::cmp::Reverse(intent.submitted));
        for (job, intent) in jobs {
            let Some((_, other)) = state.spec_of(job) else { continue };
            for own in endpoints(other) {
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

/// Sets what the job's containers have on their macvlan networks, and returns notices.
pub(crate) async fn settle(
    manager: &NetworkManager,
    spec: &mut JobSpec,
) -> Result<Vec<String>, ServiceError> {
    let mut notices = Vec::new();
    for at in 0..spec.groups.len() {
        let mut lans = BTreeMap::new();
        if let Some(own) = spec.groups[at].networking().filter(|own| !own.networks.is_empty()) {
            let (names, namespace) = (own.networks.clone(), spec.namespace.clone());
            let find = move |core: &Core, _| {
                let found = |name: String| Some((lan_of(core, &name, &namespace)?, name));
                Vec::from_iter(names.into_iter().filter_map(found))
            };
            for (lan, name) in manager.agent.store.look(find).await? {
                if spec.global || spec.groups[at].count > 1 {
                    let message = format!(
                        "{} has several replicas, but one address on {name}",
                        spec.reference()
                    );
                    let complaint = Complaint::new("bad_address", message);
                    return Err(ServiceError::conflict(
                        complaint.hint("define a service for each address"),
                    ));
                }
                let endpoint = choose(manager, (spec, own), &name, &lan).await?;
                lans.insert(name, endpoint);
            }
            let unused = own.macs.keys().filter(|name| !lans.contains_key(*name));
            notices.extend(unused.map(|name| {
                format!("the MAC address has no effect on {name}, which is not a macvlan network")
            }));
        }
        for (position, task) in spec.groups[at].tasks.iter_mut().enumerate() {
            let Program::Container(own) = &mut task.run else { continue };
            own.networking.lans = if position == 0 { lans.clone() } else { BTreeMap::new() };
        }
    }
    Ok(notices)
}

async fn choose(
    manager: &NetworkManager,
    (spec, own): (&JobSpec, &Networking),
    name: &str,
    lan: &Lan,
) -> Result<LanEndpoint, ServiceError> {
    let copy = spec.clone();
    let others = manager.agent.store.look(move |core, _| Others::of(core, &copy)).await?;
    let is_usable =
        |address: &Ipv4Addr| lan.allows(*address) && !others.active.contains_key(address);
    let given = own.lans.get(name).map(|before| before.address);
    let mut kept = others.earlier.iter().copied().chain(given).filter(is_usable);
    let address = match own
        .addresses
        .get(name)
        .copied()
        .or_else(|| kept.find(|own| lan.pool().any(|free| free == *own)))
    {
        Some(address) => address,
        None => {
            let free = lan.pool().filter(|own| is_usable(own) && !others.stopped.contains(own));
            let free = Vec::from_iter(free.take(PROBED_MAX));
            first_unanswered(manager, &spec.reference(), &free).await?.ok_or_else(|| {
                let message =
                    format!("no free address was found on {name} for {}", spec.reference());
                let hint = "give it a fixed address, or the network a range outside that of DHCP";
                ServiceError::conflict(Complaint::new("bad_address", message).hint(hint))
            })?
        }
    };
    let endpoint = lan.endpoint(address, own.macs.get(name).copied());
    let why = match (others.active.get(&address), others.macs.get(&endpoint.mac.octets())) {
        _ if !lan.allows(address) => format!("it is outside {}, or reserved there", lan.subnet),
        (Some(holder), _) => format!("{holder} has it"),
        (_, Some(holder)) => format!("{holder} has its MAC address {}", endpoint.mac),
        (None, None) => return Ok(endpoint),
    };
    Err(bad_address(spec, address, &why).hint("choose an unused one, outside the LAN's DHCP range"))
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

/// Runs until the agent stops.
pub(in crate::network) async fn guard(manager: NetworkManager) -> Result<(), Gone> {
    let (agent, lans) = (&manager.agent, &manager.hub.lans);
    loop {
        let (tasks, mut faults) = (agent.store.look(|core, _| own_tasks(core)).await?, Vec::new());
        for (task, job, is_allowed) in &tasks {
            if let Err(why) = agent.runtime.set_lan_access(task, *is_allowed).await {
                faults.push(fault(&agent.facts.name, format!("{job} is not on its LAN: {why}")));
            }
        }
        *locked(&lans.faults) = faults;
        let pause = if tasks.is_empty() { IDLE_CHECK_EVERY } else { CHECK_EVERY };
        let _late = tokio::time::timeout(pause, lans.starts.notified()).await;
    }
}
