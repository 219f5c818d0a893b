//! Services and Ingresses, as entries and routes of the cluster network.

use std::collections::BTreeMap;

use gossip_core::container::{Route, Tls};
use gossip_core::id::ContentHash;
use gossip_core::spec::JobSpec;
use serde_json::Value;

use super::{UID_LABEL, entries, items, meta, value_name};
use crate::frameworks::json::{Bad, Field};

/// Followed by a port's name, the label of a job that holds that port's number.
pub(super) const PORT_LABEL: &str = "starling.kubernetes.port.";

/// A port of a Service, with its target resolved.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Port {
    pub name: Option<String>,
    pub port: u16,
    pub target: u16,
    pub udp: bool,
    /// The ports of every node that lead to it.
    pub published: Vec<u16>,
}

fn number(value: &Value) -> Option<u16> {
    value.as_u64()?.try_into().ok().filter(|it| *it > 0)
}

/// Checks a Service and fills in its defaults.
pub(super) fn complete(object: &mut Value, old: Option<&Value>) -> Result<(), Bad> {
    let spec = Field::root(object).require("spec")?;
    spec.allow(&[
        "selector",
        "ports",
        "type",
        "clusterIP",
        "clusterIPs",
        "sessionAffinity",
        "ipFamilies",
        "ipFamilyPolicy",
        "internalTrafficPolicy",
        "externalTrafficPolicy",
    ])?;
    spec.require("selector")?;
    let (kind, given) = (
        spec.text("type")?.unwrap_or("ClusterIP").to_owned(),
        old.and_then(|it| it["spec"]["clusterIP"].as_str()),
    );
    let allowed: [(&str, &[&str]); 6] = [
        ("type", &["ClusterIP", "NodePort", "LoadBalancer"]),
        ("clusterIP", &["", "None", given.unwrap_or_default()]),
        ("sessionAffinity", &["None"]),
        ("ipFamilyPolicy", &["SingleStack", "PreferDualStack"]),
        ("internalTrafficPolicy", &["Cluster"]),
        ("externalTrafficPolicy", &["Cluster"]),
    ];
    for (field, values) in allowed {
        if spec.text(field)?.is_some_and(|it| !values.contains(&it)) {
            return Err(spec.get(field)?.invalid("this value is not supported"));
        }
    }
    if spec.texts("ipFamilies")?.iter().any(|it| it != "IPv4") {
        return Err(spec.get("ipFamilies")?.invalid("only IPv4 is supported"));
    }
    for port in spec.list("ports")? {
        let is_sound = ["port", "nodePort", "targetPort"].iter().all(|it| {
            port.value[it].is_string()
                || port.value[it].is_null()
                || number(&port.value[it]).is_some()
        });
        if !is_sound
            || port.value["port"].is_null()
            || port.text("protocol")?.is_some_and(|it| it != "TCP" && it != "UDP")
        {
            return Err(
                port.invalid("it needs port numbers from 1 to 65535, and the protocol TCP or UDP")
            );
        }
    }
    let (uid, spec) = (meta(object, "uid").to_owned(), &mut object["spec"]);
    if spec["clusterIP"] != "None" {
        spec.as_object_mut()
            .into_iter()
            .for_each(|it| it.retain(|key, _| !key.starts_with("clusterIP")));
    }
    for port in spec.get_mut("ports").and_then(Value::as_array_mut).into_iter().flatten() {
        let [high, low, ..] =
            *ContentHash::of(format!("{uid}{}", port["port"]).as_bytes()).as_bytes();
        let node_port = (kind == "NodePort")
            .then(|| ("nodePort", (30_000 + u16::from_be_bytes([high, low]) % 2768).into()));
        for (field, value) in [("protocol", "TCP".into()), ("targetPort", port["port"].clone())]
            .into_iter()
            .chain(node_port)
        {
            port.as_object_mut().map(|it| it.entry(field).or_insert(value));
        }
    }
    (spec["type"], spec["sessionAffinity"]) = (kind.into(), "None".into());
    Ok(())
}

/// What the cluster network needs of a Service.
#[derive(Clone, Debug)]
pub struct Endpoint {
    /// An RFC 3339 time. The older of two Services gets a port that both ask for.
    pub created: String,
    pub is_headless: bool,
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
        Self {
            created: meta(service, "creationTimestamp").to_owned(),
            is_headless: spec["clusterIP"] == "None",
            namespace: meta(service, "namespace").to_owned(),
            selector: entries(&spec["selector"])
                .filter_map(|(key, value)| Some((key.clone(), text(value)?)))
                .collect(),
            ports: items(&spec["ports"]).filter_map(port).collect(),
        }
    }

    /// Whether it leads to the pods of a job.
    pub fn selects(&self, job: &JobSpec) -> bool {
        job.namespace == self.namespace
            && job.labels.contains_key(UID_LABEL)
            && !self.selector.is_empty()
            && self.selector.iter().all(|(key, value)| job.labels.get(key) == Some(value))
    }

    /// `labels` are those of a job that it selects. They resolve the names of target ports.
    pub fn ports(&self, labels: Option<&BTreeMap<String, String>>) -> Vec<Port> {
        let named = |name: &String| labels?.get(&format!("{PORT_LABEL}{name}"))?.parse().ok();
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
}

pub fn routes(ingress: &Value) -> Result<Vec<Rule>, Bad> {
    let spec = Field::root(ingress).require("spec")?;
    let rule = |host: &str, path: &str, backend: Field<'_>| {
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
            service: service.require("name")?.as_text()?.to_owned(),
            port_name: service.get("port")?.text("name")?.map(str::to_owned),
        })
    };
    let mut all = Vec::new();
    for host in spec.list("rules")? {
        for path in host.get("http")?.list("paths")? {
            if path.text("pathType")? == Some("Exact") {
                return Err(path.get("pathType")?.invalid("only Prefix is supported"));
            }
            all.push(rule(
                host.text("host")?.unwrap_or("*"),
                path.text("path")?.unwrap_or("/"),
                path.require("backend")?,
            )?);
        }
    }
    if let Some(backend) = Some(spec.get("defaultBackend")?).filter(Field::is_set) {
        all.push(rule("*", "/", backend)?);
    }
    Ok(all)
}
