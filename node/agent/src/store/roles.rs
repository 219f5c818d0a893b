//! The rights that Kubernetes's roles and bindings give to service accounts.

use std::sync::Arc;

use serde_json::Value;
use starling_api::frameworks::document::{Collection, Document, Name};
use starling_api::frameworks::kubernetes::rbac::{self, Rule};
use starling_api::frameworks::kubernetes::{Resource, meta};

use super::Documents;
use crate::access::Account;

fn bindings<'a>(
    documents: &'a Documents,
    namespace: &str,
    account: &str,
) -> impl Iterator<Item = &'a Arc<Document>> {
    let all = [Resource::RoleBinding, Resource::ClusterRoleBinding]
        .into_iter()
        .flat_map(|resource| documents.list(Collection::Kubernetes(resource), None));
    all.filter(move |binding| rbac::binds(&binding.value, namespace, account))
}

/// The rules of the role that a binding names, if that exists.
pub(crate) fn bound_by(documents: &Documents, binding: &Value) -> Option<Vec<Rule>> {
    let name = binding["roleRef"]["name"].as_str()?;
    let stored = |resource, namespace| {
        documents
            .named(&Name::new(Collection::Kubernetes(resource), namespace, name))
            .next()
            .map(|role| Rule::of_role(&role.value))
    };
    match binding["roleRef"]["kind"] == "Role" {
        true => stored(Resource::Role, meta(binding, "namespace")),
        false => stored(Resource::ClusterRole, "")
            .or_else(|| Some(Rule::of_role(&rbac::built_in(name)?))),
    }
}

/// What a pod may do in a namespace, or in the whole cluster if that is empty.
pub(crate) fn rules(documents: &Documents, account: &Account, namespace: &str) -> Vec<Rule> {
    if account.is_confined && account.namespace != namespace {
        return Vec::new();
    }
    let own = bindings(documents, &account.namespace, &account.name)
        .filter(|binding| binding.namespace.is_empty() || binding.namespace == namespace);
    own.filter_map(|binding| bound_by(documents, &binding.value)).flatten().collect()
}

/// Whether an account is bound outside its namespace.
pub(super) fn reaches_outside(documents: &Documents, namespace: &str, account: &str) -> bool {
    bindings(documents, namespace, account).any(|binding| binding.namespace != namespace)
}
