//! The rules of kube-apiserver's validation that users commonly meet. The first violation is
//! reported, starting with its field's path. Violations that version 0.1.0 ran correctly only get a
//! warning.

mod fields;
mod objects;
mod place;
mod syntax;
mod workloads;

use std::cell::RefCell;

use serde_json::Value;

use self::place::Place;
use self::syntax::Syntax;
use super::types::{Field, Form, Type};
use super::{defaults, schema};
use crate::frameworks::json::{Bad, entries};
use crate::frameworks::kubernetes::Resource;
use crate::volumes::replication::STORAGE_CLASS;

/// The kinds that version 0.1.0 accepted. No violation is tolerated in the others.
const RELEASED: [Resource; 12] = [
    Resource::Namespace,
    Resource::ConfigMap,
    Resource::Secret,
    Resource::Claim,
    Resource::Service,
    Resource::Ingress,
    Resource::NetworkPolicy,
    Resource::Pod,
    Resource::Deployment,
    Resource::DaemonSet,
    Resource::Job,
    Resource::CronJob,
];

/// `new` is normalized and has its defaults. `old` is the object that it replaces, with a Secret's
/// values. Returns warnings.
pub fn check(resource: Resource, new: &Value, old: Option<&Value>) -> Result<Vec<String>, Bad> {
    let tolerated = RefCell::new(Vec::new());
    let object = Place::root(new, RELEASED.contains(&resource).then_some(&tolerated));
    let name = object.get("metadata.name");
    name.require()?;
    name.conform(match resource {
        Resource::Namespace | Resource::Service | Resource::StatefulSet => Syntax::DnsLabel,
        Resource::ClusterRole
        | Resource::ClusterRoleBinding
        | Resource::Role
        | Resource::RoleBinding
        | Resource::Node => Syntax::PathSegment,
        _ => Syntax::DnsName,
    })?;
    if let Some(old) = old {
        immutable(resource, &object, defaults::completed(resource, old))?;
    }
    visit(schema::root(resource), &object)?;
    let violations = tolerated.take();
    Ok(violations.iter().map(|bad| format!("Kubernetes would refuse this: {bad}")).collect())
}

/// Checks each struct by the rules of its type.
fn visit(field: Field, place: &Place<'_>) -> Result<(), Bad> {
    if field.form == Form::List {
        return place.items().try_for_each(|item| visit(field.item(), &item));
    }
    fields::check(field.type_name, place)?;
    for (name, _) in entries(place.value) {
        if let Some(child) = field.child(name).filter(|child| child.element == Type::Message) {
            visit(child, &place.get(name))?;
        }
    }
    objects::check(field.type_name, place)?;
    workloads::check(field.type_name, place)
}

fn immutable(resource: Resource, new: &Place<'_>, mut old: Value) -> Result<(), Bad> {
    let is_frozen = old["immutable"] == true;
    let paths = match resource {
        Resource::ConfigMap | Resource::Secret if is_frozen => "type immutable data binaryData",
        Resource::Secret => "type",
        Resource::IngressClass => "spec.controller",
        Resource::PersistentVolume => "spec.nfs spec.mountOptions",
        Resource::ClusterRoleBinding | Resource::RoleBinding => "roleRef",
        Resource::StorageClass => "provisioner parameters reclaimPolicy volumeBindingMode",
        Resource::DaemonSet | Resource::Deployment => "spec.selector",
        Resource::StatefulSet => {
            "spec.selector spec.serviceName spec.podManagementPolicy spec.volumeClaimTemplates"
        }
        Resource::Claim | Resource::Job | Resource::Pod => "spec",
        _ => "",
    };
    if resource == Resource::Claim
        && let Some(resources) =
            old.pointer_mut("/spec/resources").filter(|value| value.is_object())
    {
        resources["requests"] = new.get("spec.resources.requests").value.clone();
    }
    let is_replicated = |claim: &Value| claim["spec"]["storageClassName"] == STORAGE_CLASS;
    let is_tolerated = match resource {
        Resource::Claim => is_replicated(&old) == is_replicated(new.value),
        Resource::Secret => !is_frozen,
        _ => false,
    };
    for path in paths.split_whitespace() {
        let field = new.get(path);
        let is_same = field.value == Place::root(&old, None).get(path).value;
        if is_tolerated {
            field.advise(is_same, "field is immutable")?;
        } else {
            field.ensure(is_same, "field is immutable; delete the object first")?;
        }
    }
    Ok(())
}
