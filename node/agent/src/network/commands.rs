//! The operations on networks, services and the overlay's settings.

use std::collections::{BTreeMap, BTreeSet};

use gossip_core::container::DEFAULT_NETWORK;
use gossip_core::object::{Kind, ObjectName};
use gossip_core::overlay::{NetworkSettings, OverlaySettings};
use gossip_core::spec::DEFAULT_NAMESPACE;
use runtime::net::overlay::Status;
use starling_api::access::Role;
use starling_api::network::{
    ConfigureOverlay, CreateNetwork, EndpointView, NetworkView, OverlayView, PeerView, PortView,
    RouteView, ServiceView,
};
use starling_api::types::{Accepted, Complaint};
use starling_core::Core;
use starling_core::effect::{Ack, Now};
use starling_core::view::Listing;

use super::directory::{Directory, Entry, Member, container};
use super::plan::protocol;
use super::restrictions::Forbidden;
use super::{NetworkManager, locked, update};
use crate::access::Principal;
use crate::error::ServiceError;
use crate::host::clock::wall_now;
use crate::objects::references::{not_found, permitted_name};
use crate::objects::{retention, values};
use crate::store::Reader;
use crate::usage::Usage;

/// Values of `--network` that are no networks.
const MODES: [&str; 4] = [DEFAULT_NETWORK, "bridge", "host", "none"];

impl NetworkManager {
    /// Includes the default network of the caller's namespace and of each one that has jobs in it.
    pub(crate) async fn list_networks(
        &self,
        principal: &Principal,
    ) -> Result<Listing<NetworkView>, ServiceError> {
        let caller = principal.clone();
        let look = move |core: &Core, now: Now| {
            let own = ObjectName::new(Kind::Network, caller.default_namespace(), DEFAULT_NETWORK);
            let items = networks(core, own).into_values().filter(|it| caller.sees(&it.namespace));
            Listing {
                items: items.map(|view| as_seen_by(&caller, view)).collect(),
                as_of: wall_now(),
                view: core.freshness(now.moment),
            }
        };
        Ok(self.agent.store.look(look).await?)
    }

    pub(crate) async fn inspect_network(
        &self,
        principal: &Principal,
        name: &str,
    ) -> Result<NetworkView, ServiceError> {
        let name = permitted_name(principal, Kind::Network, name)?;
        self.agent
            .store
            .look(move |core, _| network(core, &name))
            .await?
            .map(|view| as_seen_by(principal, view))
    }

    pub(crate) async fn create_network(
        &self,
        principal: &Principal,
        ack: Ack,
        request: CreateNetwork,
    ) -> Result<Accepted, ServiceError> {
        request.check().map_err(ServiceError::invalid)?;
        let name = permitted_name(principal, Kind::Network, &request.name)?;
        if request.lan.is_some() {
            principal.authorize(Role::Admin, "creating a macvlan network")?;
        }
        let (wanted, settings) = (name.clone(), request.settings());
        let create = move |core: &Core| {
            if MODES.contains(&wanted.name.as_str())
                || core.state().value::<NetworkSettings>(&wanted).is_some()
            {
                let complaint = Complaint::new("name_taken", format!("{wanted} already exists"));
                return Err(ServiceError::conflict(complaint.hint("choose another name")));
            }
            super::subnets::check_subnets(core, &wanted, &settings.subnets)?;
            Ok(Some(settings.clone()))
        };
        let accepted = values::update(&self.agent, principal, name, ack, create).await?;
        self.agent.audit(principal, "create_network", &accepted.name);
        Ok(accepted)
    }

    /// Gives an existing network the subnets of the request. Its containers are reconnected.
    pub(crate) async fn set_subnets(
        &self,
        principal: &Principal,
        ack: Ack,
        request: CreateNetwork,
    ) -> Result<(), ServiceError> {
        request.check().map_err(ServiceError::invalid)?;
        let name = permitted_name(principal, Kind::Network, &request.name)?;
        let wanted = name.clone();
        let change = move |core: &Core| {
            super::subnets::check_subnets(core, &wanted, &request.subnets)?;
            let old = core.state().value(&wanted).ok_or_else(|| not_found(&wanted))?;
            Ok(Some(NetworkSettings { subnets: request.subnets.clone(), ..old }))
        };
        values::update(&self.agent, principal, name, ack, change).await.map(drop)
    }

    pub(crate) async fn remove_network(
        &self,
        principal: &Principal,
        name: &str,
        ack: Ack,
    ) -> Result<Accepted, ServiceError> {
        let name = permitted_name(principal, Kind::Network, name)?;
        let (wanted, caller) = (name.clone(), principal.clone());
        let remove = move |core: &Core| {
            if network(core, &wanted)?.lan.is_some() {
                caller.authorize(Role::Admin, "removing a macvlan network")?;
            }
            let in_use = Complaint::new("in_use", format!("{wanted} cannot be removed"));
            match network(core, &wanted)?.jobs {
                _ if wanted.name == DEFAULT_NETWORK => {
                    Err(ServiceError::conflict(in_use.because("every namespace has it")))
                }
                jobs if jobs.is_empty() => Ok(None::<NetworkSettings>),
                jobs => Err(ServiceError::conflict(
                    in_use
                        .because(format!("used by {}", jobs.join(", ")))
                        .hint("stop these jobs, or update them with --network"),
                )),
            }
        };
        let check = remove.clone();
        self.agent.store.look(move |core, _| check(core)).await??;
        // The check has ruled out the users that this node knows.
        retention::before_removal(&self.agent, &Usage::default(), Kind::Network, &name).await?;
        let accepted = values::update(&self.agent, principal, name, ack, remove).await?;
        self.agent.audit(principal, "remove_network", &accepted.name);
        Ok(accepted)
    }

    pub(crate) async fn list_services(
        &self,
        principal: &Principal,
    ) -> Result<Listing<ServiceView>, ServiceError> {
        update(self).await?;
        let look = |reader @ Reader { core, now, .. }: Reader<'_>| {
            (Directory::of(reader), core.freshness(now.moment))
        };
        let (directory, view) = self.agent.store.read(look).await?;
        let status = locked(&self.hub.seen).status.clone().and_then(Result::ok);
        let visible = directory.services.into_iter().filter(|it| principal.sees(&it.namespace));
        let mut items: Vec<_> = visible
            .map(|entry| service_view(entry, &directory.forbidden, status.as_ref()))
            .collect();
        items.sort_by(|a, b| (&a.namespace, &a.name).cmp(&(&b.namespace, &b.name)));
        Ok(Listing { items, as_of: wall_now(), view })
    }

    pub(crate) async fn inspect_overlay(&self) -> Result<OverlayView, ServiceError> {
        update(self).await?;
        let directory = self.agent.store.read(Directory::of).await?;
        let idle_peers = super::idle_tunnels::among(self, &directory.idle_peers).await;
        let seen = locked(&self.hub.seen).clone();
        let status = seen.status.and_then(Result::ok);
        let name_of = |block| {
            directory
                .peers
                .iter()
                .find(|it| directory.block(it.block) == block)
                .map(|it| it.name.clone())
        };
        let peer = |it: &Member| {
            let block = directory.block(it.block);
            let link = status.iter().flat_map(|it| &it.links).find(|it| it.block == block);
            let (path, relay) = match link.and_then(|it| it.via) {
                None => ("down", None),
                Some(via) if via == block => ("direct", None),
                Some(via) => ("relayed", name_of(via)),
            };
            let mtu = link.filter(|it| it.via.is_some()).map(|it| it.mtu);
            PeerView {
                node: it.name.clone(),
                block: block.to_string(),
                path: path.to_owned(),
                relay,
                mtu,
            }
        };
        let mut peers: Vec<_> = directory.peers.iter().map(peer).collect();
        peers.sort_by(|a, b| a.node.cmp(&b.node));
        Ok(OverlayView {
            subnet: directory.settings.subnet.to_string(),
            http_port: directory.settings.http_port,
            https_port: directory.settings.https_port,
            acme_directory: directory.settings.acme_directory.clone(),
            acme_email: directory.settings.acme_email.clone(),
            metered: directory.settings.metered,
            entry_node: directory.is_entry_node,
            block: directory.own_block.map(|it| directory.block(it).to_string()),
            port: status.as_ref().map(|it| it.port),
            tunnel: status.and_then(|it| it.tunnel),
            name_server: seen.name_server,
            unavailable: self.hub.obstacle.clone(),
            peers,
            idle_peers,
            warnings: seen
                .faults
                .iter()
                .chain(&seen.missing_certificates)
                .filter_map(|fault| fault.warning().map(str::to_owned))
                .collect(),
        })
    }

    pub(crate) async fn configure_overlay(
        &self,
        principal: &Principal,
        ack: Ack,
        mut request: ConfigureOverlay,
    ) -> Result<Accepted, ServiceError> {
        if let Some(pem) = request.acme_ca.as_mut().filter(|pem| !pem.is_empty()) {
            *pem = crate::host::authority::trusted_part(pem).map_err(ServiceError::invalid)?;
        }
        let asked = request.clone();
        let check = move |reader: Reader<'_>| {
            let new = asked.over(reader.core.state().overlay_settings());
            super::ports::check_proxy_ports(reader, &new.map_err(ServiceError::invalid)?)
        };
        self.agent.store.read(check).await??;
        let change = move |core: &Core| {
            let new = request
                .clone()
                .over(core.state().overlay_settings())
                .map_err(ServiceError::invalid)?;
            let (blocks, nodes) =
                (new.subnet.blocks() as usize, core.state().overlay_cards().count());
            if blocks < nodes {
                let why = format!(
                    "{} has room for {blocks} nodes, and the cluster has {nodes}",
                    new.subnet
                );
                let complaint =
                    Complaint::new("bad_settings", "invalid network settings").because(why);
                return Err(ServiceError::invalid(complaint.hint("use a shorter prefix")));
            }
            Ok(Some(new))
        };
        let accepted =
            values::update(&self.agent, principal, OverlaySettings::object(), ack, change).await?;
        self.agent.audit(principal, "configure_overlay", "");
        Ok(Accepted { name: "the network settings".to_owned(), ..accepted })
    }
}

fn as_seen_by(caller: &Principal, mut view: NetworkView) -> NetworkView {
    view.jobs.retain(|job| {
        caller.sees(job.split_once('/').map_or(DEFAULT_NAMESPACE, |(namespace, _)| namespace))
    });
    view
}

fn network(core: &Core, name: &ObjectName) -> Result<NetworkView, ServiceError> {
    let default = ObjectName::new(Kind::Network, &name.namespace, DEFAULT_NETWORK);
    networks(core, default)
        .remove(&(name.namespace.clone(), name.name.clone()))
        .ok_or_else(|| not_found(name))
}

/// All networks that were created or are in use, and `default`.
fn networks(core: &Core, default: ObjectName) -> BTreeMap<(String, String), NetworkView> {
    let entry = |name: &ObjectName, NetworkSettings { internal, labels, subnets, lan }| {
        let (namespace, name) = (name.namespace.clone(), name.name.clone());
        (
            (namespace.clone(), name.clone()),
            NetworkView { name, namespace, internal, labels, subnets, lan, jobs: Vec::new() },
        )
    };
    let stored = core.state().values(Kind::Network).chain([(&default, NetworkSettings::default())]);
    let mut all: BTreeMap<_, _> = stored.map(|(name, settings)| entry(name, settings)).collect();
    let active = core.state().jobs().filter(|(_, it)| it.is_live());
    for (job, spec) in active.filter_map(|(job, _)| Some((job, core.state().spec_of(job)?.1))) {
        let Some(container) = container(spec).filter(|_| !core.is_over(job)) else { continue };
        for name in container.networking.networks_in(&spec.namespace) {
            let (key, unlisted) = entry(&name, NetworkSettings::default());
            all.entry(key).or_insert(unlisted).jobs.push(spec.reference());
        }
    }
    all
}

fn service_view(entry: Entry, forbidden: &Forbidden, status: Option<&Status>) -> ServiceView {
    let served = entry.routes.iter().filter(|(route, _)| !forbidden.contains(&entry, &route.host));
    let routes = Vec::from_iter(served.map(|(route, _)| RouteView {
        host: route.host.clone(),
        path: route.path.clone(),
        port: route.port,
        tls: route.tls.as_ref().map(ToString::to_string),
    }));
    let lans = BTreeSet::from_iter(entry.replicas.iter().flat_map(|own| own.lan_addresses.clone()));
    let endpoints = entry.replicas.into_iter().map(|it| EndpointView {
        task: format!("{}.{}", it.job_name, it.start.index),
        ready: status.map_or(it.readiness != runtime::net::overlay::Readiness::No, |status| {
            status.pool.contains(&it.address)
        }),
        node: it.node_name,
        address: it.address,
    });
    let mut endpoints: Vec<_> = endpoints.collect();
    endpoints.sort_by(|a, b| (a.task.len(), &a.task).cmp(&(b.task.len(), &b.task)));
    let ports = entry.ingress.iter().map(|it| PortView {
        published: it.published,
        target: it.target,
        count: (it.count > 1).then_some(it.count),
        protocol: if it.udp { "udp" } else { "tcp" }.to_owned(),
        open_on: status
            .and_then(|status| status.open.get(&(protocol(it.udp), it.published)).cloned())
            .unwrap_or_default(),
    });
    let own = format!("{}/", entry.namespace);
    ServiceView {
        networks: entry
            .networks
            .iter()
            .map(|it| it.strip_prefix(&own).unwrap_or(it).to_owned())
            .collect(),
        aliases: entry.aliases.into_iter().collect(),
        selects: entry.selection.is_some(),
        ports: ports.collect(),
        routes,
        address: entry.address,
        endpoints,
        lan_addresses: lans.into_iter().collect(),
        name: entry.name,
        namespace: entry.namespace,
    }
}
