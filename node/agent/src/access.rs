//! Who a caller is and what it may do. Every `Service` method starts with one of these checks.

use gossip_core::id::NodeId;
use gossip_core::spec::{DEFAULT_NAMESPACE, JobSpec};
use starling_api::access::redact::Redact;
use starling_api::access::{Identity, Role};
use starling_api::types::Complaint;

use crate::error::{ErrorKind, ServiceError};

/// The authenticated caller.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Principal {
    /// Stored as the owner of the jobs that it submits.
    pub(crate) name: String,
    pub(crate) role: Role,
    pub(crate) namespace: Option<String>,
    /// Set for a user of this host who asks directly, and so may be granted its paths.
    pub(crate) host_user: Option<u32>,
    /// That user's process, if this node can see it.
    #[serde(skip)]
    pub(crate) process: Option<u32>,
    /// Set for a pod that calls the Kubernetes API.
    #[serde(skip)]
    pub(crate) account: Option<Box<Account>>,
}

/// The Kubernetes service account of a pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Account {
    pub(crate) namespace: String,
    pub(crate) name: String,
    /// Whether a token of one namespace wrote the pod. It then has no rights in others.
    pub(crate) is_confined: bool,
}

impl Account {
    pub(crate) fn principal(&self, namespace: Option<&str>) -> Principal {
        let name = format!("serviceaccount:{}:{}", self.namespace, self.name);
        Principal { account: Some(self.clone().into()), ..Principal::deployer(&name, namespace) }
    }
}

impl Principal {
    /// A user of this host.
    pub fn local(uid: Option<u32>) -> Self {
        Self {
            host_user: uid,
            ..Self::admin(uid.map_or("local".to_owned(), |uid| format!("uid:{uid}")))
        }
    }

    /// The same caller, passing on what someone else wrote.
    pub fn relayed(&self) -> Self {
        Self { host_user: None, process: None, ..self.clone() }
    }

    /// The same user of this host, asking from this process.
    #[must_use]
    pub fn in_process(self, process: Option<u32>) -> Self {
        Self { process, ..self }
    }

    /// The same caller, seeing no other namespace.
    #[must_use]
    pub fn in_default_namespace(&self) -> Self {
        Self { namespace: Some(self.default_namespace().to_owned()), ..self.clone() }
    }

    /// A remote operator.
    pub fn operator(key: &NodeId) -> Self {
        Self::admin(format!("operator:{key}"))
    }

    /// A caller without credentials, on a listener that allows them.
    pub fn anonymous() -> Self {
        Self {
            name: "anonymous".to_owned(),
            role: Role::Deployer,
            namespace: None,
            host_user: None,
            process: None,
            account: None,
        }
    }

    pub(crate) fn admin(name: String) -> Self {
        Self {
            name,
            role: Role::Admin,
            namespace: None,
            host_user: None,
            process: None,
            account: None,
        }
    }

    /// Stands for a deployer whose request is carried out later, or on another node.
    pub(crate) fn deployer(name: &str, namespace: Option<&str>) -> Self {
        Self {
            name: name.to_owned(),
            role: Role::Deployer,
            namespace: namespace.map(str::to_owned),
            host_user: None,
            process: None,
            account: None,
        }
    }

    /// The caller of a request that is finished after an interruption.
    pub(crate) fn resumed(
        Identity { name, role, namespace }: &Identity,
        host_user: Option<u32>,
    ) -> Self {
        Self { role: *role, host_user, ..Self::deployer(name, namespace.as_deref()) }
    }

    /// A container that calls through its mounted Docker socket.
    pub(crate) fn task(namespace: &str, role: Role) -> Self {
        Self {
            name: format!("task:{namespace}"),
            role,
            namespace: (role != Role::Admin).then(|| namespace.to_owned()),
            host_user: None,
            process: None,
            account: None,
        }
    }

    pub(crate) fn is_task(&self) -> bool {
        self.name.starts_with("task:")
    }

    pub fn identity(&self) -> Identity {
        Identity { name: self.name.clone(), role: self.role, namespace: self.namespace.clone() }
    }

    /// The namespace of names that specify none.
    pub fn default_namespace(&self) -> &str {
        self.namespace.as_deref().unwrap_or(DEFAULT_NAMESPACE)
    }

    /// Requires a role. The operation must also check the namespaces that it touches.
    pub fn authorize(&self, role: Role, operation: &str) -> Result<(), ServiceError> {
        tracing::debug!(principal = self.name.as_str(), operation, "service call");
        if self.role >= role {
            return Ok(());
        }
        Err(forbidden(format!(
            "{operation} needs the {role} role, and the caller is a {}",
            self.role
        )))
    }

    /// Hides values from a viewer. Every reply that contains a specification passes through it.
    pub fn redact<T: Redact>(&self, reply: T) -> T {
        reply.shown_to(self.role)
    }

    /// Requires a role for something that all namespaces share.
    pub(crate) fn authorize_cluster(
        &self,
        role: Role,
        operation: &str,
    ) -> Result<(), ServiceError> {
        self.authorize(role, operation)?;
        match &self.namespace {
            Some(own) => Err(forbidden(format!("{operation} is not limited to namespace {own}"))),
            None => Ok(()),
        }
    }

    /// The name of something in any namespace, as a client without namespaces sees it.
    pub fn flat_name(&self, namespace: &str, name: &str) -> String {
        if namespace == self.default_namespace() {
            name.to_owned()
        } else {
            format!("{namespace}.{name}")
        }
    }

    pub fn sees(&self, namespace: &str) -> bool {
        self.namespace.as_deref().is_none_or(|own| own == namespace)
    }

    pub fn check_namespace(&self, namespace: &str) -> Result<(), ServiceError> {
        let why = || format!("the caller is limited to namespace {}", self.default_namespace());
        self.sees(namespace).then_some(()).ok_or_else(|| forbidden(why()))
    }

    /// Prefixes a bare name with the caller's namespace.
    pub(crate) fn qualify(&self, name: &str) -> String {
        match &self.namespace {
            Some(own) if !name.contains('/') => format!("{own}/{name}"),
            _ => name.to_owned(),
        }
    }

    /// Puts a job that names no namespace into the caller's.
    pub(crate) fn set_namespace(&self, spec: &mut JobSpec) {
        if spec.namespace == DEFAULT_NAMESPACE {
            self.default_namespace().clone_into(&mut spec.namespace);
        }
    }
}

pub(crate) fn forbidden(why: String) -> ServiceError {
    let complaint = Complaint::new("forbidden", "the caller may not do this")
        .because(why)
        .hint("ask an admin for a token with more rights: starling token create --role ROLE");
    ServiceError::new(ErrorKind::Forbidden, complaint)
}
