//! Where the certificates of routes are stored, and which are about to expire.

pub(super) mod renewal;
pub(super) mod schedule;

use std::collections::BTreeMap;
use std::sync::Arc;

use gossip_core::container::{Route, Tls};
use gossip_core::object::{Body, Kind, ObjectName};
use gossip_core::sign::Key;
use serde::{Deserialize, Serialize};
use starling_api::frameworks::document::{Collection, Content};
use starling_api::frameworks::kubernetes::Resource;
use starling_core::problems::{Code, Condition};

use super::directory::{container, stored};
use crate::agent::Agent;
use crate::host::authority::Failure;
use crate::host::clock::wall_now;
use crate::host::tls::Validity;
use crate::objects::StoredValue;
use crate::objects::write::store_managed;
use crate::store::Reader;

/// A certificate that the cluster renews by itself.
#[derive(Serialize, Deserialize)]
pub(super) struct Certificate {
    /// The ACME directory, or the names of the cluster's authorities.
    #[serde(rename = "directory")]
    issuer: String,
    /// Seconds since 1970.
    renew_at: i64,
    /// The chain and the private key.
    pub(super) pem: String,
}

impl Certificate {
    pub(super) fn read(bytes: &[u8]) -> Option<Self> {
        serde_json::from_slice(bytes).ok()
    }
}

/// The object that holds the certificate of a route.
pub(super) fn certificate_of(route: &Route, namespace: &str) -> Option<ObjectName> {
    Some(match route.tls.as_ref()? {
        Tls::Acme => ObjectName::new(Kind::Acme, "certificate", &route.host),
        Tls::Cluster => ObjectName::new(Kind::Acme, "issued", &route.host),
        Tls::Secret(name) => ObjectName::new(Kind::Secret, namespace, name),
    })
}

pub(super) async fn store(
    agent: &Agent,
    name: ObjectName,
    value: &impl Serialize,
) -> Result<(), Failure> {
    let stored = store_managed(agent, Kind::Acme, name, Some(&serde_json::to_vec(value)?)).await;
    Ok(stored.map_err(|error| error.one_line())?)
}

/// The routes of all services, running containers and Ingresses, with their namespaces.
pub(super) fn routes(
    Reader { core, documents, .. }: Reader<'_>,
) -> impl Iterator<Item = (&str, Route)> {
    let ingresses =
        documents.list(Collection::Kubernetes(Resource::Ingress), None).flat_map(move |ingress| {
            let rules =
                if let Content::Routes { rules, .. } = &ingress.content { &rules[..] } else { &[] };
            super::selectors::proxied(core, &ingress.namespace, rules)
                .map(|rule| (ingress.namespace.as_str(), rule.route))
        });
    let state = core.state();
    let batches = state
        .all_claims()
        .filter(|(_, claim)| claim.address.is_some())
        .filter_map(|(_, claim)| state.spec(&claim.generation.spec));
    state
        .services()
        .map(|(_, spec)| spec)
        .chain(batches)
        .flat_map(|spec| {
            let routes = container(spec).into_iter().flat_map(|own| &own.networking.routes);
            routes.map(move |route| (spec.namespace.as_str(), route.clone()))
        })
        .chain(ingresses)
}

/// The stored certificate of each host, with the namespace of its route.
pub(crate) type Stored = BTreeMap<String, (String, StoredValue)>;

pub(crate) fn in_use(reader: Reader<'_>) -> Stored {
    let all = routes(reader).filter_map(|(namespace, route)| {
        let value = stored(reader.core, &certificate_of(&route, namespace)?)?;
        Some((route.host, (namespace.to_owned(), value)))
    });
    all.collect()
}

/// Each certificate is decrypted once.
#[derive(Debug, Default)]
pub(crate) struct Expiries(BTreeMap<String, (Arc<Body>, Validity)>);

impl Expiries {
    pub(crate) fn conditions(&mut self, certificates: Stored, key: &Key) -> Vec<Condition> {
        let (mut before, mut all) = (std::mem::take(&mut self.0), Vec::new());
        for (host, (namespace, value)) in certificates {
            let is_managed = value.body.object.kind == Kind::Acme.as_str();
            let read = || {
                let bytes = value.plaintext(Kind::Secret, key)?;
                match is_managed {
                    true => Validity::of(&Certificate::read(&bytes)?.pem),
                    false => Validity::of(&String::from_utf8_lossy(&bytes)),
                }
            };
            let known = before.remove(&host).filter(|(body, _)| Arc::ptr_eq(body, &value.body));
            let Some(validity) = known.map(|(_, validity)| validity).or_else(read) else {
                continue;
            };
            all.extend(validity.expiry(wall_now()).map(|expiry| {
                let hint = match is_managed {
                    true => "it was not renewed; `starling network retry` shows why".to_owned(),
                    false => format!("store a new one in the {}", value.body.object),
                };
                let cause = format!("the certificate of {host} {expiry}");
                Condition::new(Code::CertificateExpiring, &host, cause, hint)
                    .in_namespace(&namespace)
            }));
            self.0.insert(host, (value.body, validity));
        }
        all
    }
}
