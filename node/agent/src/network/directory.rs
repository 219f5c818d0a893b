//! Who has which name, address, ingress port and route, as derived from the replicated state. Pure.
//!
//! Invariant: where two jobs want the same thing, the one that was submitted first gets it, on
//! every node.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::{Arc, OnceLock};

use gossip_core::container::{ContainerSpec, IngressPort, Networking, PortSpan, Route, Tls};
use gossip_core::fact::{Claim, ClaimState};
use gossip_core::health::HealthState;
use gossip_core::id::{ContentHash, JobId, NodeId};
use gossip_core::moment::WallTime;
use gossip_core::object::ObjectName;
use gossip_core::overlay::{
    BLOCK_PREFIX, Ipv4Net, OverlayCard, OverlayReport, OverlaySettings, is_entry_node,
};
use gossip_core::spec::{JobSpec, UID_LABEL, reference};
use gossip_core::state::State;
use runtime::net::Subnet;
use runtime::net::overlay::{Filter, FixedRange, Readiness};
use starling_core::Core;

use super::attachments::{Attachments, is_internal};
use super::catch_all::Exclusions;
use super::pods::{self, StoredLabels};
use super::restrictions::Forbidden;
use super::withdrawal::holds::Holds;
use super::{Leaving, acme, floating, policies, ports, selectors};
use crate::objects::StoredValue;
use crate::store::layouts::ProjectName;
use crate::store::{Addresses, Reader};

#[derive(Debug)]
pub(super) struct Directory {
    pub(super) settings: OverlaySettings,
    pub(super) own_block: Option<u32>,
    pub(super) is_removed: bool,
    /// Whether this node opens every ingress port on all its addresses.
    pub(super) is_entry_node: bool,
    /// Whether this node has no block, although one is free.
    pub(super) awaits_block: bool,
    /// What this node's card says now.
    pub(super) own_report: Option<OverlayReport>,
    /// The members' own networks inside the range.
    pub(super) excluded: Vec<Ipv4Net>,
    pub(super) plain_ports: Vec<runtime::Publish>,
    pub(super) floating: floating::Addresses,
    pub(super) has_tasks: bool,
    pub(super) peers: Vec<Member>,
    /// Those that would be peers if the cluster had a container.
    pub(super) idle_peers: Vec<Member>,
    /// The oldest comes first.
    pub(super) services: Vec<Entry>,
    /// There are no services, but this node has pods, which need the daemon for the API.
    pub(super) has_only_host_pods: bool,
    pub(super) filter: Filter,
    pub(super) holds: Holds,
    pub(super) pod_labels: StoredLabels,
    pub(super) exclusions: Exclusions,
    pub(super) forbidden: Forbidden,
    pub(super) acme_account: Option<StoredValue>,
    /// See [`Attachments::outside_access`].
    pub(super) outside_access: Vec<(runtime::TaskId, bool)>,
}

/// Another node of the overlay.
#[derive(Debug)]
pub(super) struct Member {
    pub(super) id: NodeId,
    pub(super) name: String,
    pub(super) key: [u8; 32],
    pub(super) block: u32,
    pub(super) port: u16,
    /// The multiaddrs of its card.
    pub(super) addresses: Vec<String>,
}

/// The active jobs of one name.
#[derive(Debug)]
pub(super) struct Entry {
    /// Its jobs, oldest first. A Kubernetes Service has none.
    pub(super) jobs: Vec<(WallTime, JobId)>,
    /// Its part of the plan, once that was made.
    pub(super) planned: OnceLock<Arc<runtime::net::overlay::Service>>,
    pub(super) namespace: String,
    pub(super) name: String,
    pub(super) address: Ipv4Addr,
    pub(super) networks: BTreeSet<String>,
    pub(super) aliases: BTreeSet<String>,
    pub(super) alias_networks: BTreeMap<String, BTreeSet<String>>,
    /// The container ports that it publishes in any way, and whether each is UDP.
    pub(super) ports: BTreeSet<(u16, bool)>,
    pub(super) ingress: Vec<IngressPort>,
    /// Each with its stored certificate.
    pub(super) routes: Vec<(Route, Option<StoredValue>)>,
    pub(super) replicas: Vec<Replica>,
    pub(super) selection: Option<runtime::net::overlay::Selection>,
    /// Its project, while that holds its clients.
    pub(super) held_by: Option<ProjectName>,
    /// Whether it has its ports and routes only for that reason.
    pub(super) is_parked: bool,
}

#[derive(Clone, Debug)]
pub(super) struct Replica {
    pub(super) start: Leaving,
    pub(super) job: JobId,
    pub(super) job_name: String,
    pub(super) node_name: String,
    pub(super) address: Ipv4Addr,
    pub(super) hostname: Option<String>,
    pub(super) networks: BTreeSet<String>,
    pub(super) readiness: Readiness,
    pub(super) resolvers: Vec<IpAddr>,
    pub(super) is_internal: bool,
    pub(super) links: BTreeMap<String, String>,
    pub(super) fixed: Vec<FixedRange>,
    pub(super) is_direct: bool,
    pub(super) is_local: bool,
    /// The spec that it runs, if it is a Kubernetes pod.
    pub(super) pod_version: Option<ContentHash>,
    /// Whether its Service has it until it has ended, also once it was withdrawn.
    pub(super) stays_listed: bool,
    pub(super) lan_addresses: Vec<Ipv4Addr>,
}

/// The first container of the job that is in the overlay.
pub(super) fn container(spec: &JobSpec) -> Option<&ContainerSpec> {
    spec.groups.iter().find(|it| it.networking().is_some())?.tasks.first()?.run.container()
}

/// Each as `NAMESPACE/NAME`.
pub(super) fn networks(networking: &Networking, namespace: &str) -> BTreeSet<String> {
    networking.networks_in(namespace).iter().map(key).collect()
}

pub(super) fn key(network: &ObjectName) -> String {
    format!("{}/{}", network.namespace, network.name)
}

pub(super) fn readiness(claim: &Claim, networking: &Networking) -> Readiness {
    let mut checks = claim.health.iter().chain(claim.readiness.as_deref()).peekable();
    let has_checks = checks.peek().is_some();
    let passes = checks.all(|it| it.state == HealthState::Healthy);
    if claim.state != ClaimState::Running
        || claim.paused
        || !(passes || networking.publish_not_ready)
    {
        Readiness::No
    } else if !claim.is_ready() {
        Readiness::Reserve
    } else if has_checks {
        Readiness::Yes
    } else {
        Readiness::Unchecked
    }
}

impl Directory {
    pub(super) fn of(reader: Reader<'_>) -> Self {
        let core = reader.core;
        let (state, me) = (core.state(), core.me());
        let Addresses { settings, blocks } = Addresses::of(core);
        let member = |(id, block): (&NodeId, &u32)| {
            let card = state.node(id).filter(|_| *id != me && !state.is_out(&me))?;
            let overlay = card.overlay.as_ref()?;
            let (name, addresses) = (card.name.clone(), card.addresses.clone());
            Some(Member {
                id: *id,
                name,
                key: overlay.key.0[..].try_into().ok()?,
                block: *block,
                port: overlay.port,
                addresses,
            })
        };
        let attachments = Attachments::of(reader);
        let excluded = state.excluded_networks(settings.subnet);
        let (range, mut taken) = ((&settings, &excluded[..]), Taken::default());
        let holds = Holds::of(reader);
        let mut services = job_entries(core, range, &blocks, (&attachments, &holds), &mut taken);
        let (pods, pod_labels) = pods::of(reader, &services);
        let filter = policies::filter(reader, &pods);
        let selectors = selectors::entries(reader, range, &pods, &mut taken);
        drop(pods);
        services.extend(selectors);
        let has_only_host_pods = services.is_empty()
            && (core.allocations().keys().filter_map(|id| state.spec_of(&id.slot.job)))
                .any(|(_, spec)| spec.labels.contains_key(UID_LABEL));
        let own = state.node(&me).and_then(|card| card.overlay.as_deref());
        let has_acme =
            services.iter().flat_map(|it| &it.routes).any(|it| it.0.tls == Some(Tls::Acme));
        let (peers, idle_peers) =
            blocks.iter().filter_map(member).partition(|_| !services.is_empty());
        Self {
            exclusions: Exclusions::of(reader, &services),
            forbidden: Forbidden::of(reader),
            has_only_host_pods,
            filter,
            holds,
            pod_labels,
            own_block: blocks.get(&me).copied(),
            is_removed: state.is_out(&me),
            is_entry_node: state.node(&me).is_some_and(|card| is_entry_node(&card.labels)),
            awaits_block: !blocks.contains_key(&me) && own.is_none_or(|card| card.block.is_some()),
            own_report: own.map(OverlayCard::report),
            excluded,
            plain_ports: ports::local_plain_ports(core),
            floating: floating::Addresses::of(core),
            has_tasks: !core.allocations().is_empty(),
            outside_access: attachments.outside_access(core),
            peers,
            idle_peers,
            acme_account: has_acme
                .then(|| stored(core, &acme::account_object(&settings)))
                .flatten(),
            services,
            settings,
        }
    }

    pub(super) fn block(&self, number: u32) -> Subnet {
        Subnet::around(self.settings.subnet.address(number, 0), BLOCK_PREFIX)
    }

    pub(super) fn has_replicas(&self) -> bool {
        self.services.iter().any(|it| !it.replicas.is_empty())
    }
}

pub(super) fn stored(core: &Core, name: &ObjectName) -> Option<StoredValue> {
    StoredValue::of(core, core.state().object(&name.id())?)
}

pub(super) fn replicas(
    core: &Core,
    is_wanted: impl Fn(&JobId) -> bool,
    settings: &OverlaySettings,
    blocks: &BTreeMap<NodeId, u32>,
    attachments: &Attachments,
) -> BTreeMap<JobId, Vec<Replica>> {
    let (state, me) = (core.state(), core.me());
    let others =
        state.all_claims().filter(|(node, claim)| **node != me && !core.is_superseded(node, claim));
    let mut all = BTreeMap::<JobId, Vec<Replica>>::new();
    for (node, claim) in others.chain(core.allocations().values().map(|it| (&me, &it.claim))) {
        let replica = || {
            let address = settings.subnet.address(*blocks.get(node)?, claim.address?);
            let known = state.spec(&claim.generation.spec);
            let spec = known.or_else(|| Some(state.spec_of(&claim.slot.job)?.1))?;
            let container = spec.group(&claim.slot.group)?.tasks.first()?.run.container()?;
            // A server on the container's loopback must not become one on the host's.
            let is_remote = |it: &&IpAddr| !it.to_canonical().is_loopback() && !it.is_unspecified();
            let attached = attachments.apply(&claim.slot.job, &container.networking);
            let links = attached.iter().flat_map(|it| &it.links);
            let is_pod = spec.labels.contains_key(UID_LABEL);
            let is_live = || state.job(&claim.slot.job).is_some_and(|job| job.is_live());
            let is_terminating = is_pod
                && (claim.state == ClaimState::Stopping
                    || !is_live()
                    || claim.terminating_since().is_some());
            Some(Replica {
                is_local: *node == me,
                pod_version: is_pod.then_some(claim.generation.spec),
                stays_listed: false,
                lan_addresses: container.networking.lans.values().map(|own| own.address).collect(),
                start: Leaving::of(claim),
                fixed: attached
                    .filter(|_| *node == me)
                    .map(|own| super::subnets::ranges(core, own, &spec.namespace))
                    .unwrap_or_default(),
                is_internal: *node == me
                    && attached.is_none_or(|it| is_internal(core, it, &spec.namespace)),
                is_direct: *node == me && spec.project().is_some(),
                links: links
                    .map(|(alias, name)| (alias.to_lowercase(), name.to_lowercase()))
                    .collect(),
                job: claim.slot.job,
                job_name: spec.name.clone(),
                node_name: core.node_name(node),
                address,
                hostname: container.hostname.clone(),
                networks: attached.map(|it| networks(it, &spec.namespace)).unwrap_or_default(),
                readiness: if is_terminating || (is_pod && claim.ailing.is_some()) {
                    Readiness::No
                } else {
                    readiness(claim, &container.networking)
                },
                resolvers: container.names.servers.iter().filter(is_remote).copied().collect(),
            })
        };
        if let Some(replica) =
            claim.address.filter(|_| is_wanted(&claim.slot.job)).and_then(|_| replica())
        {
            all.entry(claim.slot.job).or_default().push(replica);
        }
    }
    all
}

fn job_entries(
    core: &Core,
    (settings, excluded): (&OverlaySettings, &[Ipv4Net]),
    blocks: &BTreeMap<NodeId, u32>,
    (attachments, holds): (&Attachments, &Holds),
    taken: &mut Taken,
) -> Vec<Entry> {
    let (state, mut replicas) =
        (core.state(), replicas(core, |_| true, settings, blocks, attachments));
    let jobs = state.services().filter(|(_, spec)| container(spec).is_some()).map(|(job, _)| *job);
    // A held service keeps its ports and routes while it is stopped.
    let stopped =
        state.relevant_jobs().take_while(|_| !holds.0.is_empty()).filter(|(job, intent)| {
            let spec = state.spec_of(job).filter(|(_, spec)| container(spec).is_some());
            intent.stopped
                && !intent.removed
                && state.job(&State::successor(job)).is_none()
                && spec.is_some_and(|(_, spec)| holds.project_of(spec).is_some())
        });
    let jobs: BTreeSet<_> = jobs
        .chain(stopped.map(|(job, _)| *job))
        .chain(replicas.keys().copied())
        .filter_map(|job| Some((state.job(&job)?.submitted, job)))
        .collect();
    let (mut all, mut places) = (Vec::<Entry>::new(), BTreeMap::new());
    for (submitted, job) in jobs {
        let Some((_, spec)) = state.spec_of(&job) else { continue };
        let name = reference(&spec.namespace, &spec.name);
        if !places.contains_key(&name) {
            let Some(address) = settings.subnet.service_address(&name, &taken.addresses, excluded)
            else {
                continue;
            };
            taken.addresses.insert(address);
            places.insert(name.clone(), all.len());
            all.push(Entry::new(&spec.namespace, &spec.name, address));
        }
        let entry = &mut all[places[&name]];
        entry.add_job(
            (submitted, job),
            spec,
            replicas.remove(&job).unwrap_or_default(),
            attachments,
        );
        let Some(container) = container(spec) else { continue };
        // A job that is stopping gives up its ports and routes at once.
        let is_live = state.job(&job).is_some_and(|it| it.is_live());
        entry.held_by = holds.project_of(spec);
        entry.is_parked = !is_live && entry.held_by.is_some();
        if is_live || entry.is_parked {
            entry.take_entrances(core, &container.networking, taken);
        }
    }
    all
}

/// What older jobs have.
#[derive(Default)]
pub(super) struct Taken {
    pub(super) addresses: BTreeSet<Ipv4Addr>,
    ports: Vec<PortSpan>,
    /// A host belongs to one namespace, and each of its exact paths and prefixes to one job.
    hosts: BTreeMap<String, (String, BTreeSet<(String, bool)>)>,
}

impl Entry {
    pub(super) fn new(namespace: &str, name: &str, address: Ipv4Addr) -> Self {
        Self {
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            selection: None,
            held_by: None,
            is_parked: false,
            jobs: Vec::new(),
            planned: OnceLock::new(),
            address,
            networks: BTreeSet::new(),
            aliases: BTreeSet::new(),
            alias_networks: BTreeMap::new(),
            ports: BTreeSet::new(),
            ingress: Vec::new(),
            routes: Vec::new(),
            replicas: Vec::new(),
        }
    }

    /// Adds all but its ingress ports and routes.
    pub(super) fn add_job(
        &mut self,
        (submitted, job): (WallTime, JobId),
        spec: &JobSpec,
        replicas: Vec<Replica>,
        attachments: &Attachments,
    ) {
        self.jobs.push((submitted, job));
        self.replicas.extend(replicas);
        let Some(container) = container(spec) else { return };
        if let Some(attached) = attachments.apply(&job, &container.networking) {
            self.networks.extend(networks(attached, &spec.namespace));
            self.aliases.extend(attached.aliases.iter().cloned());
            for (alias, own) in &attached.alias_networks {
                let own =
                    own.iter().map(|network| key(&Networking::network(network, &spec.namespace)));
                self.alias_networks
                    .entry(alias.to_lowercase())
                    .or_default()
                    .extend(own.filter(|network| self.networks.contains(network)));
            }
        }
        self.ports.extend(container.ports.iter().map(|it| (it.container, it.udp)));
    }

    pub(super) fn take_entrances(
        &mut self,
        core: &Core,
        networking: &Networking,
        taken: &mut Taken,
    ) {
        self.ports.extend(networking.ingress.iter().map(|it| (it.target, it.udp)));
        self.ports.extend(networking.routes.iter().map(|it| (it.port, false)));
        for port in &networking.ingress {
            if !taken.ports.iter().any(|other| other.overlaps(port.host_span())) {
                taken.ports.push(port.host_span());
                self.ingress.push(*port);
            }
        }
        for route in &networking.routes {
            let first = || (self.namespace.clone(), BTreeSet::new());
            let (owner, paths) = taken.hosts.entry(route.host.clone()).or_insert_with(first);
            if (*owner == self.namespace || route.host == "*")
                && paths.insert((route.path.clone(), route.is_exact))
            {
                let certificate = super::certificates::certificate_of(route, &self.namespace);
                self.routes.push((route.clone(), certificate.and_then(|it| stored(core, &it))));
            }
        }
    }
}
