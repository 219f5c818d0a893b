//! The API's words about members and invitations, shared by server and client.
//!
//! Stable under `/v1`, as `types`. No secret of an invitation is ever in one of
//! these but in the answer to whoever made it.

use gossip_core::fact::Grants;
use gossip_core::grant::Role;
use gossip_core::id::NodeId;
use gossip_core::labels::Labels;
use gossip_core::moment::WallTime;
use gossip_core::namespace::Policy;
use gossip_core::pool::Pools;
use gossip_core::quota::{Quota, Usage};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use starling_core::view::NodeView;

use crate::types::Durable;

/// `GET /v1/nodes/{node}`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct NodeDetail {
    /// What lists say of it.
    #[serde(flatten)]
    #[schemars(with = "Map<String, Value>")]
    pub view: NodeView,
    /// The commit that its agent was built from. Null for version 0.1.0.
    #[serde(default)]
    pub commit: Option<String>,
    /// Who admitted whom, from the founder down to it.
    pub chain: Vec<NodeName>,
    /// Whether it trusts jobs with itself.
    pub trusts_jobs: bool,
    /// Whether it votes for replicated volumes, but keeps no copies.
    #[serde(default)]
    pub witness: bool,
    /// Its TCP listeners, by protocol.
    #[serde(default, skip_serializing_if = "std::collections::BTreeMap::is_empty")]
    pub listeners: std::collections::BTreeMap<String, std::net::SocketAddr>,
    /// Its end of the connection to the node that answers, as a multiaddr.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub connected_at: Option<String>,
    /// Microseconds until it took a stream, asked just now; `None` if it did not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub answered_us: Option<u64>,
    /// What ended its membership.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub removed: Option<RemovedBy>,
}

/// The answer to `POST /v1/nodes/{node}`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Described {
    /// Which.
    #[schemars(with = "String")]
    pub node: NodeId,
    /// Its name.
    pub name: String,
    /// All that is said of it now.
    #[schemars(with = "Value")]
    pub labels: Labels,
    /// What it is said to have.
    #[serde(default)]
    #[schemars(with = "Value")]
    pub pools: Pools,
    /// Whether it takes no new work.
    pub cordoned: bool,
    /// It cannot be reached, and is as it was until it hears of this.
    #[serde(default)]
    pub pending: bool,
    /// What whoever asked should know, each in a sentence.
    #[serde(default)]
    pub notices: Vec<String>,
}

/// A node, and what people call it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeName {
    /// Its key.
    #[schemars(with = "String")]
    pub id: NodeId,
    /// Its name, or its key's first digits.
    pub name: String,
}

/// What ended a membership.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RemovedBy {
    /// Who was removed: the node itself, or one through whom it was admitted.
    pub whom: NodeName,
    /// By whom.
    pub by: NodeName,
    /// When, by that one's clock.
    #[schemars(with = "u64")]
    pub at: WallTime,
}

/// The query of `DELETE /v1/nodes/{node}`.
#[derive(Clone, Copy, Debug, Deserialize, JsonSchema)]
pub struct RemovalQuery {
    /// What becomes of those whom it admitted; has to be said where there are some.
    #[schemars(with = "Option<String>")]
    pub grants: Option<Grants>,
    /// Although tasks run there. Implies `accept_loss`.
    #[serde(default)]
    pub force: bool,
    /// Although it has the only copy of a volume.
    #[serde(default)]
    pub accept_loss: bool,
}

/// Its answer.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RemovedNode {
    /// Which.
    #[schemars(with = "String")]
    pub node: NodeId,
    /// Its name.
    pub name: String,
    /// How safe that is.
    pub durable: Durable,
    /// The names of the members that have it on disk, as far as known.
    pub on: Vec<String>,
    /// The volumes whose data on that node was given up.
    #[serde(default)]
    pub volumes: Vec<String>,
    /// What whoever asked should know, each in a sentence.
    pub notices: Vec<String>,
}

/// `POST /v1/seek`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Seek {
    /// Where members may be, as the multiaddrs of a token; no more count than a token has.
    pub addresses: Vec<String>,
}

/// The answer to it.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Sought {
    /// How many of them are tried: at the others a member is known to live.
    pub dialed: usize,
}

/// One of `GET /v1/invitations`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct InvitationView {
    /// Its name; its secret is known to whoever holds the token only.
    #[schemars(with = "String")]
    pub id: NodeId,
    /// `open`, `used up`, `expired`, `revoked`, or `void` where its issuer was removed.
    pub state: String,
    /// Who made it; `None` where that is not known here.
    pub issuer: Option<NodeName>,
    /// What the invited become.
    #[schemars(with = "Option<String>")]
    pub role: Option<Role>,
    /// How many may join with it.
    pub uses: Option<u32>,
    /// How many did.
    pub used: u32,
    /// When it ends, by the clock of the member asked.
    #[schemars(with = "Option<u64>")]
    pub expires: Option<WallTime>,
    /// Who took it back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revoked_by: Option<NodeName>,
}

/// The answer to `DELETE /v1/invitations/{id}`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RevokedInvitation {
    /// Which.
    #[schemars(with = "String")]
    pub id: NodeId,
    /// How many had joined with it; they stay.
    pub used: u32,
}

/// One namespace.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct NamespaceView {
    pub namespace: String,
    /// What its jobs may have; nothing is bounded where none is given.
    #[schemars(with = "Value")]
    pub quota: Quota,
    /// What they have, as far as it is known to whoever answers.
    #[schemars(with = "Value")]
    pub used: Usage,
}

/// A namespace with its policy.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct NamespaceDetail {
    #[serde(flatten)]
    pub view: NamespaceView,
    #[schemars(with = "Value")]
    pub policy: Policy,
    /// What is active although the policy would refuse it to a deployer, each with the reason.
    pub violations: Vec<String>,
}
