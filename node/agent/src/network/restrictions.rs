//! Finds the stored Ingresses whose access restrictions the built-in proxy cannot enforce. Pure.
//!
//! A write refuses such an Ingress, but an older agent may have stored it, or its Service or class may
//! have changed since. The proxy answers 403 for every route from its hosts to its Services, because
//! the route of a shorter path would also reach the restricted one.

use std::collections::{BTreeMap, BTreeSet};

use gossip_core::spec::reference;
use starling_api::frameworks::document::{Collection, Content, Document};
use starling_api::frameworks::kubernetes::services::{Rule, class_of};
use starling_api::frameworks::kubernetes::{Resource, protection};
use starling_core::problems::{Code, Condition};

use super::directory::Entry;
use crate::store::Reader;

/// Each is the namespace and name of a Service, and a host.
#[derive(Debug, Default)]
pub(super) struct Forbidden(BTreeSet<(String, String, String)>);

impl Forbidden {
    pub(super) fn of(reader: Reader<'_>) -> Self {
        let mut all = Self::default();
        for (ingress, rule, _) in restricted(reader) {
            all.0.insert((
                ingress.namespace.clone(),
                rule.service.clone(),
                rule.route.host.clone(),
            ));
        }
        all
    }

    pub(super) fn contains(&self, entry: &Entry, host: &str) -> bool {
        entry.selection.is_some()
            && self.0.contains(&(entry.namespace.clone(), entry.name.clone(), host.to_owned()))
    }
}

pub(crate) fn conditions(reader: Reader<'_>) -> Vec<Condition> {
    let condition = |(ingress, rule, why): (&Document, &Rule, String)| {
        let subject = reference(&ingress.namespace, &ingress.name);
        let cause = format!("{} answers 403: {why}", rule.route.host);
        Condition::new(Code::IngressRestricted, &subject, cause, protection::INGRESS_HINT)
            .in_namespace(&ingress.namespace)
    };
    restricted(reader).into_iter().map(condition).collect()
}

/// Each rule with its Ingress and the cause.
fn restricted(reader: Reader<'_>) -> Vec<(&Document, &Rule, String)> {
    let documents = reader.documents;
    let list = move |resource| documents.list(Collection::Kubernetes(resource), None);
    let (mut all, mut backends) = (Vec::new(), BTreeMap::new());
    for ingress in list(Resource::Ingress) {
        let Content::Routes { rules, .. } = &ingress.content else { continue };
        let class = class_of(&ingress.value);
        let has_class = list(Resource::IngressClass).any(|own| Some(own.name.as_str()) == class);
        let own = protection::of_ingress(&ingress.value, has_class);
        let backends = backends
            .entry(ingress.namespace.as_str())
            .or_insert_with(|| restricted_services(reader, &ingress.namespace));
        for rule in rules.iter().filter(|rule| rule.is_proxied) {
            let why = own.as_ref().or_else(|| backends.get(&rule.service));
            all.extend(why.map(|why| (&**ingress, rule, why.clone())));
        }
    }
    all
}

/// The cause for each Service of a namespace that has a restriction.
fn restricted_services(reader: Reader<'_>, namespace: &str) -> BTreeMap<String, String> {
    let services =
        reader.documents.list(Collection::Kubernetes(Resource::Service), Some(namespace));
    let restricted = services.filter_map(|service| {
        let why = protection::of_backend(&service.value)?;
        Some((service.name.clone(), format!("Service {}: {why}", service.name)))
    });
    restricted.collect()
}
