//! Compares one need with the policy of a namespace. Pure.

use gossip_core::namespace::Policy;
use gossip_core::resource_set::Ports;
use starling_api::types::Complaint;

use super::Need;
use crate::error::{ErrorKind, ServiceError};

pub(super) struct Violation {
    pub(super) why: String,
    /// The flag of `namespace set` that would allow it.
    flag: &'static str,
}

impl Violation {
    pub(super) fn of(policy: &Policy, need: &Need) -> Option<Self> {
        let unless = |is_allowed: bool, flag, why: &dyn Fn() -> String| {
            (!is_allowed).then(|| Self { why: why(), flag })
        };
        match need {
            Need::Process { user: Some(user) } if policy.processes => {
                unless(policy.process_users.contains(user), "--process-users LIST", &|| {
                    format!("it runs as the node's user {user}")
                })
            }
            Need::Process { .. } => {
                unless(policy.processes, "--processes true", &|| "it is a plain process".into())
            }
            Need::HostNetwork => unless(policy.host_network, "--host-network true", &|| {
                "it uses the host's network".into()
            }),
            Need::UnlimitedMemory => {
                unless(!policy.require_memory_limit, "--require-memory-limit false", &|| {
                    "a task has no memory limit, or unlimited swap".into()
                })
            }
            Need::Image(Some(name)) => {
                let repository = format!("{}/{}", name.host(), name.path());
                unless(policy.allows_repository(&repository), "--registries LIST", &|| {
                    format!("its image is from {repository}")
                })
            }
            Need::Image(None) | Need::UnpinnedFiles => {
                unless(policy.registries.is_none(), "--registries LIST", &|| {
                    "the registry of its image or files is unknown".into()
                })
            }
            Need::Port(port) | Need::OfferedPort(port)
                if !policy.allows_ports(&Ports::from_iter([port.number])) =>
            {
                unless(false, "--ports LIST", &|| format!("it publishes {port}"))
            }
            Need::Port(port) => {
                unless(policy.allows_fixed_port(port.number), "--ports LIST", &|| {
                    format!("{port} is in the range that nodes choose from")
                })
            }
            Need::NodePorts(ranges) => {
                let ports = Ports::from(ranges.clone());
                unless(policy.allows_ports(&ports), "--ports LIST", &|| {
                    format!("it takes a port from {ports}")
                })
            }
            Need::Route { host, .. } => {
                unless(policy.hosts.is_none() || policy.lists_host(host), "--hosts LIST", &|| {
                    format!("it has a route for {host}")
                })
            }
            Need::Admin(_)
            | Need::Share { .. }
            | Need::DeployerSocket
            | Need::Account(_)
            | Need::Ingress(_)
            | Need::OfferedPort(_)
            | Need::Selects(_)
            | Need::Service(_)
            | Need::Network(_)
            | Need::Object(_)
            | Need::Volume(_)
            | Need::Storage(_)
            | Need::Name(..)
            | Need::Joins(..) => None,
        }
    }

    /// Only those that give a task more access to its host.
    pub(super) fn of_isolation(policy: &Policy, need: &Need) -> Option<Self> {
        matches!(need, Need::Process { .. } | Need::HostNetwork).then(|| Self::of(policy, need))?
    }

    pub(super) fn error(self, namespace: &str) -> ServiceError {
        let complaint = Complaint::new(
            "forbidden",
            format!("the policy of namespace {namespace} does not allow this"),
        )
        .because(self.why)
        .hint(format!(
            "change the job, or ask an admin for `starling namespace set {namespace} {}`",
            self.flag
        ));
        ServiceError::new(ErrorKind::Forbidden, complaint)
    }
}
