//! Services and Ingresses, as entries and routes of the cluster network.

mod write;

use std::collections::BTreeMap;

use gossip_core::container::{Route, Tls};
use gossip_core::spec::JobSpec;
use serde_json::Value;

pub use self::write::complete;
use super::notes::Notes;
use super::{UID_LABEL, default_class, entries, items, meta, value_name};
use crate::frameworks::json::{Bad, Field};

/// Followed by a port's name, the label of a job that holds that port's number.
pub(super) const PORT_LABEL: &str = "starling.kubernetes.port.";
/// The label of a job that holds its pods' `subdomain`.
pub const SUBDOMAIN_LABEL: &str = "starling.kubernetes.subdomain";

/// The controller of an IngressClass that the built-in proxy serves.
pub const CONTROLLER: &str = "starling/ingress";

const CLASS_ANNOTATION: &str = "kubernetes.io/ingress.class";
const DEFAULT_CLASS_ANNOTATION: &str = "ingressclass.kubernetes.io/is-default-class";

/// These ask cert-manager for a certificate.
const ISSUER_ANNOTATIONS: [&str; 3] =
    ["cert-manager.io/cluster-issuer", "cert-manager.io/issuer", "kubernetes.io/tls-acme"];

/// An annotation is meant for an ingress controller if its prefix contains one of these.
pub(super) const CONTROLLERS: [&str; 12] = [
    "ingress",
    "nginx",
    "traefik",
    "haproxy",
    "konghq",
    "contour",
    "apisix",
    "cilium",
    "zalando",
    "gke",
    "cert-manager",
    "external-dns",
];

/// A port of a Service, with its target resolved.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Port {
    pub name: Option<String>,
    pub port: u16,
    pub target: u16,
    pub udp: bool,
    /// The ingress ports that lead to it.
    pub published: Vec<u16>,
}

fn number(value: &Value) -> Option<u16> {
    value.as_u64()?.try_into().ok().filter(|it| *it > 0)
}

/// The number of a container port, from the labels of the pod's job.
pub(super) fn named_port(job_labels: &BTreeMap<String, String>, name: &str) -> Option<u16> {
    job_labels.get(&format!("{PORT_LABEL}{name}"))?.parse().ok()
}

/// What the cluster network needs of a Service.
#[derive(Clone, Debug)]
pub struct Endpoint {
    /// An RFC 3339 time. The older of two Services gets a port that both ask for.
    pub created: String,
    pub is_headless: bool,
    pub publishes_not_ready: bool,
    pub external_name: Option<String>,
    namespace: String,
    selector: BTreeMap<String, String>,
    /// Each with the name of its target, if that is no number.
    ports: Vec<(Port, Option<String>)>,
}

impl Endpoint {
    pub fn of(service: &Value) -> Self {
        let (spec, text) = (&service["spec"], |value: &Value| value.as_str().map(str::to_owned));
        let port = |given: &Value| {
            let port = number(&given["port"])?;
            let node_port = number(&given["nodePort"]).filter(|_| spec["type"] != "ClusterIP");
            let published = node_port
                .into_iter()
                .chain((spec["type"] == "LoadBalancer").then_some(port))
                .collect();
            let (target, udp) =
                (number(&given["targetPort"]).unwrap_or(port), given["protocol"] == "UDP");
            Some((
                Port { name: text(&given["name"]), port, target, udp, published },
                text(&given["targetPort"]),
            ))
        };
        let external_name = text(&spec["externalName"]).filter(|_| spec["type"] == "ExternalName");
        Self {
            created: meta(service, "creationTimestamp").to_owned(),
            is_headless: spec["clusterIP"] == "None",
            publishes_not_ready: spec["publishNotReadyAddresses"] == true,
            namespace: meta(service, "namespace").to_owned(),
            selector: entries(&spec["selector"])
                .filter(|_| external_name.is_none())
                .filter_map(|(key, value)| Some((key.clone(), text(value)?)))
                .collect(),
            ports: items(&spec["ports"]).filter_map(port).collect(),
            external_name,
        }
    }

    /// Whether it leads to the pods of a job.
    pub fn selects(&self, job: &JobSpec) -> bool {
        job.labels.contains_key(UID_LABEL) && self.selects_pod(&job.namespace, &job.labels)
    }

    pub fn selects_pod(&self, namespace: &str, labels: &BTreeMap<String, String>) -> bool {
        namespace == self.namespace
            && !self.selector.is_empty()
            && self.selector.iter().all(|(key, value)| labels.get(key) == Some(value))
    }

    /// `labels` are those of a job that it selects. They resolve the names of target ports.
    pub fn ports(&self, labels: Option<&BTreeMap<String, String>>) -> Vec<Port> {
        let named = |name: &String| named_port(labels?, name);
        let resolve = |(port, target): &(Port, Option<String>)| Port {
            target: target.as_ref().and_then(named).unwrap_or(port.target),
            ..port.clone()
        };
        self.ports.iter().map(resolve).collect()
    }
}

/// A rule of an Ingress.
#[derive(Clone, Debug)]
pub struct Rule {
    /// Its port is the Service's, unless `port_name` is set.
    pub route: Route,
    pub service: String,
    pub port_name: Option<String>,
    /// False if another controller serves it.
    pub is_proxied: bool,
    /// Whether ACME provides the certificate while its Secret does not exist.
    pub has_issuer: bool,
}

pub fn routes(ingress: &Value) -> Result<Vec<Rule>, Bad> {
    let spec = Field::root(ingress).require("spec")?;
    let is_proxied = Notes::of(ingress).foreign_class.is_none();
    let has_issuer = entries(&ingress["metadata"]["annotations"])
        .any(|(key, value)| ISSUER_ANNOTATIONS.contains(&key.as_str()) && value != "false");
    let rule = |host: &str, path: &str, backend: Field<'_>| -> Result<Rule, Bad> {
        backend.allow(&["service"])?;
        let (service, covers) =
            (backend.require("service")?, |tls: &&Value| items(&tls["hosts"]).any(|it| it == host));
        let port = number(&service.value["port"]["number"]).unwrap_or(1);
        let mut route: Route =
            format!("{host}{path}:{port}").parse().map_err(|why| backend.invalid(why))?;
        route.tls = items(&spec.value["tls"]).find(covers).map(|it| {
            it["secretName"].as_str().map_or(Tls::Acme, |name| Tls::Secret(value_name(name, "")))
        });
        Ok(Rule {
            route,
            is_proxied,
            has_issuer: has_issuer && !host.starts_with('*'),
            service: service.require("name")?.as_text()?.to_owned(),
            port_name: service.get("port")?.text("name")?.map(str::to_owned),
        })
    };
    let mut all = Vec::new();
    for host in spec.list("rules")? {
        for path in host.get("http")?.list("paths")? {
            let text = path.text("path")?.unwrap_or("/");
            if !text.is_empty() && !text.starts_with('/') {
                return Err(path.get("path")?.invalid("it must start with a slash"));
            }
            let name = host.text("host")?.filter(|name| !name.is_empty()).unwrap_or("*");
            let mut found = rule(name, text, path.require("backend")?)?;
            if path.text("pathType")? == Some("Exact") {
                // A trailing slash is part of an exact path.
                (found.route.is_exact, found.route.path) = (true, text.to_owned());
                found.route.check().map_err(|why| path.invalid(why))?;
            }
            all.push(found);
        }
    }
    if let Some(backend) = Some(spec.get("defaultBackend")?).filter(Field::is_set) {
        all.push(rule("*", "/", backend)?);
    }
    Ok(all)
}

pub fn class_of(ingress: &Value) -> Option<&str> {
    let names = [
        &ingress["metadata"]["annotations"][CLASS_ANNOTATION],
        &ingress["spec"]["ingressClassName"],
    ];
    names.into_iter().filter_map(Value::as_str).find(|name| !name.is_empty())
}

/// Gives a new Ingress without a class the default one. A stored one stays with another controller
/// until it names a class, because the built-in proxy lacks that controller's authentication.
pub fn complete_class(ingress: &mut Value, stored: Option<&Value>, classes: &[&Value]) {
    let default = default_class(classes, DEFAULT_CLASS_ANNOTATION)
        .filter(|default| stored.is_none_or(|old| class_of(old) == Some(default)));
    let class = stored.and_then(|old| Notes::of(old).foreign_class).or(default.map(str::to_owned));
    if class.is_some() && class_of(ingress).is_none() && ingress["spec"].is_object() {
        ingress["spec"]["ingressClassName"] = class.into();
    }
}

/// Names what has no effect on the built-in proxy.
pub fn ingress_warnings(ingress: &Value, has_stored_class: bool) -> Vec<String> {
    let mut warnings = Vec::new();
    for (key, _) in entries(&ingress["metadata"]["annotations"]) {
        let Some((prefix, _)) = key.split_once('/') else { continue };
        if ISSUER_ANNOTATIONS.contains(&key.as_str()) {
            let mut hosts = items(&ingress["spec"]["tls"])
                .flat_map(|tls| items(&tls["hosts"]))
                .filter_map(Value::as_str)
                .peekable();
            if hosts.peek().is_none() || hosts.any(|host| host.starts_with('*')) {
                warnings.push(format!("metadata.annotations[{key}]: ACME covers only the hosts in spec.tls, and no wildcards"));
            }
            continue;
        } else if has_stored_class && key == CLASS_ANNOTATION {
            continue;
        }
        let is_legacy = key.starts_with("kubernetes.io/ingress.");
        if is_legacy || CONTROLLERS.iter().any(|controller| prefix.contains(controller)) {
            warnings.push(format!("metadata.annotations[{key}]: it has no effect"));
        }
    }
    if !has_stored_class
        && ingress["spec"]["ingressClassName"].as_str().is_some_and(|class| !class.is_empty())
    {
        let why = "there is no such IngressClass, so the built-in proxy serves it";
        warnings.push(format!("spec.ingressClassName: {why}"));
    }
    warnings
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_controller_annotations_and_the_class_get_warnings() {
        let annotations = json!({
            "kubectl.kubernetes.io/last-applied-configuration": "{}",
            "meta.helm.sh/release-name": "web",
            "nginx.ingress.kubernetes.io/proxy-body-size": "1g",
        });
        let warnings = ingress_warnings(
            &json!({
                "metadata": { "annotations": annotations },
                "spec": { "ingressClassName": "nginx" },
            }),
            false,
        );
        assert_eq!(warnings.len(), 2);
        assert!(warnings[0].contains("proxy-body-size"));
    }
}
