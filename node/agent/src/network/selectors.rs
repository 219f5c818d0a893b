//! The directory's entries for Kubernetes Services, with the routes of their Ingresses. Pure.

use gossip_core::container::{IngressPort, Networking, Route, Tls};
use gossip_core::overlay::{Ipv4Net, OverlaySettings};
use runtime::net::overlay::{Readiness, Selection, ServicePort};
use starling_api::frameworks::document::{Collection, Content};
use starling_api::frameworks::kubernetes::{Resource, services};
use starling_core::Core;

use super::certificates::certificate_of;
use super::directory::{Entry, Replica, Taken, networks};
use super::plan::protocol;
use super::pods::Pod;
use crate::store::Reader;

/// `taken` holds the ports and routes of the jobs, which have the first claim to them.
pub(super) fn entries(
    Reader { core, documents, .. }: Reader<'_>,
    (settings, excluded): (&OverlaySettings, &[Ipv4Net]),
    pods: &[Pod<'_>],
    taken: &mut Taken,
) -> Vec<Entry> {
    let (mut all, mut ingresses, mut found) = (Vec::new(), Vec::new(), Vec::new());
    let list = |resource| documents.list(Collection::Kubernetes(resource), None);
    for document in list(Resource::Service).chain(list(Resource::Ingress)) {
        match &document.content {
            Content::Endpoint(endpoint) => all.push((document, endpoint)),
            Content::Routes { created, rules } => ingresses.push((document, created, rules)),
            _ => {}
        }
    }
    // Released agents break ties by the object's id, and all nodes must agree.
    all.sort_by_cached_key(|(document, service)| (&service.created, document.object().id()));
    ingresses.sort_by_cached_key(|(document, created, _)| (*created, document.object().id()));
    for (document, service) in all {
        let (namespace, name) = (document.namespace.as_str(), document.name.as_str());
        let Some(address) = settings.subnet.service_address(
            &format!("{namespace}/service/{name}"),
            &taken.addresses,
            excluded,
        ) else {
            continue;
        };
        taken.addresses.insert(address);
        let mut entry = Entry::new(namespace, name, address);
        let selected: Vec<_> = pods
            .iter()
            .filter(|pod| service.selects_pod(&pod.spec.namespace, &pod.labels))
            .collect();
        entry.replicas = selected.iter().map(|pod| member(pod, name, service)).collect();
        entry.networks = networks(&Networking::default(), namespace);
        let first = selected.iter().min_by_key(|pod| pod.replica.readiness == Readiness::No);
        let ports = service.ports(first.map(|pod| &pod.spec.labels));
        let rules = ingresses
            .iter()
            .filter(|(ingress, ..)| ingress.namespace == namespace)
            .flat_map(|(.., rules)| proxied(core, namespace, rules));
        let route = |rule: services::Rule| {
            let port = ports.iter().find(|it| {
                if rule.port_name.is_some() {
                    it.name == rule.port_name
                } else {
                    it.port == rule.route.port
                }
            })?;
            Some(Route { port: port.target, ..rule.route })
        };
        let entrances = Networking {
            ingress: ports
                .iter()
                .flat_map(|port| {
                    port.published.iter().map(|it| IngressPort {
                        published: *it,
                        target: port.target,
                        udp: port.udp,
                        count: 1,
                    })
                })
                .collect(),
            routes: rules.filter(|it| it.service == name).filter_map(route).collect(),
            ..Networking::default()
        };
        entry.take_entrances(core, &entrances, taken);
        entry.ports.extend(ports.iter().map(|it| (it.target, it.udp)));
        let planned = |port: &services::Port| ServicePort {
            name: port.name.clone(),
            protocol: protocol(port.udp),
            port: port.port,
            target: port.target,
        };
        let ports = ports.iter().map(planned).collect();
        entry.selection = Some(Selection {
            is_headless: service.is_headless,
            ports,
            external_name: service.external_name.clone(),
        });
        found.push(entry);
    }
    found
}

/// The rules of an Ingress that the built-in proxy serves, with the certificates that it uses.
pub(super) fn proxied(
    core: &Core,
    namespace: &str,
    rules: &[services::Rule],
) -> impl Iterator<Item = services::Rule> {
    rules.iter().filter(|rule| rule.is_proxied).cloned().map(move |mut rule| {
        if rule.has_issuer
            && certificate_of(&rule.route, namespace)
                .is_some_and(|secret| core.state().version_of(&secret).is_none())
        {
            rule.route.tls = Some(Tls::Acme);
        }
        rule
    })
}

/// A pod as a replica of the Service `name`.
fn member(pod: &Pod<'_>, name: &str, service: &services::Endpoint) -> Replica {
    let mut replica = pod.replica.clone();
    // Peers discover each other through a headless Service, so it prefers no ready pod to another.
    if service.publishes_not_ready || (service.is_headless && replica.readiness != Readiness::No) {
        replica.readiness = Readiness::Yes;
    }
    replica.stays_listed = service.publishes_not_ready;
    let subdomain = pod.spec.labels.get(services::SUBDOMAIN_LABEL);
    if replica.hostname.is_none() || subdomain.is_none_or(|subdomain| subdomain != name) {
        replica.hostname = Some(replica.address.to_string().replace('.', "-"));
    }
    replica
}
