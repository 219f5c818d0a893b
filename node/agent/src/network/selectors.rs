//! The directory's entries for Kubernetes Services, with the routes of their Ingresses. Pure.

use gossip_core::container::{IngressPort, Networking, Route};
use gossip_core::object::{Kind, Object};
use gossip_core::overlay::OverlaySettings;
use runtime::net::overlay::Selection;
use runtime::{Protocol, Publish};
use serde_json::Value;
use starling_api::frameworks::kubernetes::{meta, services};
use starling_core::Core;

use super::directory::{Entry, Taken, networks};

/// Oldest first.
fn stored(core: &Core, prefix: &str) -> Vec<Value> {
    let current = core.state().objects().filter_map(Object::current).map(|it| it.1);
    let bodies = current.filter(|it| {
        it.object.kind == Kind::Kubernetes.as_str() && it.object.name.starts_with(prefix)
    });
    let mut all: Vec<Value> =
        bodies.filter_map(|it| serde_json::from_str(&it.value::<String>()?).ok()).collect();
    all.sort_by(|a, b| meta(a, "creationTimestamp").cmp(meta(b, "creationTimestamp")));
    all
}

/// `jobs` are the entries of the jobs, which have the first claim to ports and routes.
pub(super) fn entries(
    core: &Core,
    settings: &OverlaySettings,
    jobs: &[Entry],
    taken: &mut Taken,
) -> Vec<Entry> {
    let all = stored(core, "services/");
    let ingresses = if all.is_empty() { Vec::new() } else { stored(core, "ingresses/") };
    let mut found = Vec::new();
    for service in &all {
        let (namespace, name) = (meta(service, "namespace"), meta(service, "name"));
        let Some(address) = settings
            .subnet
            .service_address(&format!("{namespace}/service/{name}"), &taken.addresses)
        else {
            continue;
        };
        taken.addresses.insert(address);
        let mut entry = Entry::new(namespace, name, address);
        let spec_of = |job| {
            core.state().spec_of(job).map(|it| it.1).filter(|it| services::selects(service, it))
        };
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
        let ports = services::ports(service, labels);
        let rules = ingresses
            .iter()
            .filter(|it| meta(it, "namespace") == namespace)
            .flat_map(|it| services::routes(it).unwrap_or_default());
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
        entry.selection =
            Some(Selection { is_headless: service["spec"]["clusterIP"] == "None", ports });
        found.push(entry);
    }
    found
}
