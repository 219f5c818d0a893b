//! Authenticates and authorizes the callers of the Kubernetes API.
//!
//! A pod acts as a deployer for each request that its roles allow, so no role makes it an admin.
//!
//! Invariant: nobody grants a right that they lack.

use serde_json::Value;
use starling_api::access::Role;
use starling_api::frameworks::document::{Collection, Name};
use starling_api::frameworks::kubernetes::rbac::{self, READ_VERBS, Request, Rule};
use starling_api::frameworks::kubernetes::{Resource, meta};

use super::Kubernetes;
use crate::access::{Account, Principal, forbidden};
use crate::agent::Agent;
use crate::error::{ErrorKind, ServiceError};
use crate::store::{Reader, roles};
use crate::tasks::pod::credentials;

#[derive(Clone, Debug)]
pub enum Caller {
    Token(Principal),
    Pod(Account),
}

impl Caller {
    /// The caller of a request that needs no right.
    pub fn reader(&self) -> Principal {
        match self {
            Self::Token(principal) => Principal { role: Role::Viewer, ..principal.clone() },
            Self::Pod(account) => {
                Principal { role: Role::Viewer, ..account.principal(Some(&account.namespace)) }
            }
        }
    }
}

impl Kubernetes {
    /// `None` unless the token is that of a pod on this node whose account exists.
    pub(crate) async fn authenticate(&self, token: &str) -> Result<Option<Account>, ServiceError> {
        let Some(holder) = credentials::verify(&self.agent.facts.key, token) else {
            return Ok(None);
        };
        let find =
            move |Reader { core, documents, .. }: Reader<'_>| {
                let own = core
                    .allocations()
                    .values()
                    .find(|own| (own.id.epoch.tender, own.id.slot.index) == holder)?;
                let spec = core.state().spec(&own.generation.spec)?;
                let name = Name::new(
                    Collection::Kubernetes(Resource::ServiceAccount),
                    &spec.namespace,
                    spec.accounts().next()?,
                );
                // A team may enter the replicas of its job, also those of an earlier version.
                let is_confined =
                    spec.confined || core.state().spec_of(&own.id.slot.job)?.1.confined;
                (name.name == "default" || documents.named(&name).next().is_some())
                    .then_some(Account { namespace: name.namespace, name: name.name, is_confined })
            };
        Ok(self.agent.store.read(find).await?)
    }

    /// Returns the principal for this request alone.
    pub(crate) async fn authorize(
        &self,
        caller: &Caller,
        request: Request,
    ) -> Result<Principal, ServiceError> {
        let Request { verb, resource, namespace, .. } = &request;
        let account = match caller {
            Caller::Pod(account) => account,
            Caller::Token(principal) => {
                let reads = READ_VERBS.contains(&verb.as_str());
                principal.authorize(
                    if reads {
                        Role::Viewer
                    } else if resource == "nodes" {
                        Role::Admin
                    } else {
                        Role::Deployer
                    },
                    &format!("{verb} {resource}"),
                )?;
                // A list is narrowed to the caller's namespace, and a new Namespace is checked by its name.
                if !namespace.is_empty() || !(reads || resource == "namespaces") {
                    principal.check_namespace(namespace)?;
                }
                return Ok(principal.clone());
            }
        };
        for scope in ["", namespace] {
            if self.rules(caller, scope).await?.iter().any(|rule| rule.allows(&request)) {
                return Ok(account.principal(Some(scope).filter(|scope| !scope.is_empty())));
            }
        }
        let scope = if namespace.is_empty() { "the whole cluster" } else { namespace };
        let why = format!(
            "{resource} is forbidden: the service account {}/{} cannot {verb} them in {scope}",
            account.namespace, account.name
        );
        Err(ServiceError::new(
            ErrorKind::Forbidden,
            starling_api::types::Complaint::new("forbidden", why)
                .hint("bind a role that allows it"),
        ))
    }

    pub(crate) async fn rules(
        &self,
        caller: &Caller,
        namespace: &str,
    ) -> Result<Vec<Rule>, ServiceError> {
        let namespace = namespace.to_owned();
        Ok(match caller.clone() {
            Caller::Pod(account) => {
                self.agent
                    .store
                    .read(move |reader| roles::rules(reader.documents, &account, &namespace))
                    .await?
            }
            Caller::Token(principal) if !principal.sees(&namespace) => Vec::new(),
            Caller::Token(principal) => vec![Rule::new(
                if principal.role == Role::Viewer { &READ_VERBS } else { &["*"] },
                ["*"],
            )],
        })
    }
}

/// Refuses a role or a binding that would give more than its author has.
pub(super) async fn check_grant(
    agent: &Agent,
    author: &Principal,
    object: &Value,
) -> Result<(), ServiceError> {
    // That would also keep the other namespace's team out of the account's pods.
    if author.namespace.is_some()
        && rbac::subjects(object)
            .flatten()
            .any(|subject| subject.namespace != author.namespace.as_deref())
    {
        return Err(forbidden(
            "the caller can bind only the service accounts of its namespace".to_owned(),
        ));
    }
    let Some(account) = author.account.clone() else { return Ok(()) };
    let object = object.clone();
    let read = move |Reader { documents, .. }: Reader<'_>| {
        let granted = if object["roleRef"].is_null() {
            Some(Rule::of_role(&object))
        } else {
            roles::bound_by(documents, &object)
        };
        (roles::rules(documents, &account, meta(&object, "namespace")), granted)
    };
    match agent.store.read(read).await? {
        (held, Some(granted)) if rbac::covers(&held, &granted) => Ok(()),
        _ => Err(forbidden(
            "it would grant rights that the caller's service account lacks".to_owned(),
        )),
    }
}
