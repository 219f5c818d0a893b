//! Roles, access tokens and operators.

pub mod redact;

use std::fmt;

use gossip_core::id::NodeId;
use gossip_core::moment::WallTime;
use gossip_core::namespace::Preemption;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::job::options::Choice;

/// What a caller may do. Each role includes the ones before it.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "kebab-case")]
pub enum Role {
    Viewer,
    Deployer,
    Admin,
}

impl Choice for Role {
    const VALUES: &'static [(&'static str, &'static str, Self)] = &[
        ("viewer", "Read state and logs", Self::Viewer),
        ("deployer", "Also run jobs, without access to hosts", Self::Deployer),
        ("admin", "Everything", Self::Admin),
    ];
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(Self::VALUES[*self as usize].0)
    }
}

/// The caller of a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Identity {
    pub name: String,
    pub role: Role,
    /// The only namespace that it may use.
    pub namespace: Option<String>,
}

/// A new token.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CreateToken {
    pub role: Role,
    /// Restricts a viewer or deployer to this namespace.
    pub namespace: Option<String>,
    /// Shown in events and as the owner of its jobs.
    pub name: Option<String>,
    /// Seconds until it expires. The default is never.
    pub ttl_s: Option<u64>,
}

/// A token without its secret.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct TokenView {
    pub id: String,
    pub name: Option<String>,
    pub role: Role,
    pub namespace: Option<String>,
    pub created_by: String,
    #[schemars(with = "Option<u64>")]
    pub expires: Option<WallTime>,
}

/// The only reply that contains the secret.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
pub struct CreatedToken {
    #[serde(flatten)]
    pub view: TokenView,
    pub token: String,
    pub durable: crate::types::Durable,
}

impl fmt::Debug for CreatedToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.view.fmt(f)
    }
}

/// A key that has logged in with an operator's invitation.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct OperatorView {
    /// Events and jobs show it as `operator:ID`.
    #[schemars(with = "String")]
    pub id: NodeId,
    #[schemars(with = "String")]
    pub invitation: NodeId,
    /// The node that issued the invitation.
    pub invited_by: Option<String>,
    /// Whether it is the caller.
    pub me: bool,
    pub removed: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RemovedOperator {
    #[schemars(with = "String")]
    pub id: NodeId,
    pub durable: crate::types::Durable,
    /// The nodes that have stored the removal.
    pub on: Vec<String>,
    pub notices: Vec<String>,
}

impl Choice for Preemption {
    const VALUES: &'static [(&'static str, &'static str, Self)] = &[
        ("never", "Preempt no task", Self::Never),
        ("namespace", "Preempt tasks of the same namespace", Self::Namespace),
        ("cluster", "Preempt tasks of any namespace", Self::Cluster),
    ];
}

/// The header with which a local proxy marks the requests that it passes on.
pub const RELAYED_HEADER: &str = "starling-relayed";
