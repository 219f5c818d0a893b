//! The directory's entries for Kubernetes Services, with the routes of their Ingresses. Pure.

use gossip_core::container::{IngressPort, Networking, Route};
use gossip_core::overlay::{Ipv4Net, OverlaySettings};
use runtime::net::overlay::Selection;
use runtime::{Protocol, Publish};
use starling_api::frameworks::document::{Collection, Content};
use starling_api::frameworks::kubernetes::{Resource, services};

use super::directory::{Entry, Taken, networks};
use crate::store::Reader;

/// `jobs` are the entries of the jobs, which have the first claim to ports and routes.
pub(super) fn entries(
    Reader { core, documents, .. }: Reader<'_>,
    (settings, excluded): (&OverlaySettings, &[Ipv4Net]),
    jobs: &[Entry],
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
        let spec_of =
            |job| core.state().spec_of(job).map(|it| it.1).filter(|it| service.selects(it));
        entry.replicas = jobs
            .iter()
            .flat_map(|it| &it.replicas)
            .filter(|it| spec_of(&it.job).is_some())
            .cloned()
            .collect();
        entry.networks = networks(&Networking::default(), namespace);
        let labels = entry
            .replicas
            .first()
            .and_then(|it| core.state().spec_of(&it.job))
            .map(|it| &it.1.labels);
        let ports = service.ports(labels);
        let rules = ingresses
            .iter()
            .filter(|(ingress, ..)| ingress.namespace == namespace)
            .flat_map(|(.., rules)| rules.iter().cloned());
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
                    })
                })
                .collect(),
            routes: rules.filter(|it| it.service == name).filter_map(route).collect(),
            ..Networking::default()
        };
        entry.take_entrances(core, &entrances, taken);
        entry.ports.extend(ports.iter().map(|it| (it.target, it.udp)));
        let mapped = |it: &services::Port| Publish {
            host_ip: None,
            host_port: it.port,
            port: it.target,
            protocol: if it.udp { Protocol::Udp } else { Protocol::Tcp },
        };
        let ports = ports.iter().filter(|it| it.port != it.target).map(mapped).collect();
        entry.selection = Some(Selection { is_headless: service.is_headless, ports });
        found.push(entry);
    }
    found
}
