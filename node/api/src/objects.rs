//! Requests and replies for secrets, configs and registry credentials.
//!
//! No reply, error or `Debug` output contains the value of a secret.

use std::fmt;

use gossip_core::moment::WallTime;
use gossip_core::object::{Kind, NAME_BYTES_MAX, ObjectName};
use gossip_core::object_ref::check_object_name;
use gossip_core::slot::check_name;
use gossip_core::spec::DEFAULT_NAMESPACE;
use runtime::image::Reference;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::types::Complaint;

/// The largest value.
pub const VALUE_BYTES_MAX: usize = 500 * 1024;

/// A value of 1 byte to 500 KiB, in base64. For a registry it is `USER:PASSWORD`.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
pub struct Base64(pub String);

impl Base64 {
    pub fn of(value: &[u8]) -> Self {
        Self(data_encoding::BASE64.encode(value))
    }
}

impl fmt::Debug for Base64 {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("<redacted>")
    }
}

/// A new object.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CreateObject {
    /// `NAME` or `NAMESPACE/NAME`; for a registry, its host.
    pub name: String,
    pub data: Base64,
}

/// A new value for an existing object.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct UpdateObject {
    pub data: Base64,
}

#[derive(Clone, Copy, Debug, Default, Deserialize, JsonSchema)]
pub struct RemoveObjectQuery {
    /// Ignore users that are not active, and keep no value for unreachable members.
    #[serde(default)]
    pub force: bool,
}

/// The current version of an object.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ObjectView {
    pub namespace: String,
    pub name: String,
    /// Grows with each update and deletion.
    pub version: u64,
    #[schemars(with = "u64")]
    pub updated: WallTime,
    /// The node that accepted this version.
    pub updated_by: Option<String>,
    /// Whether there is a concurrent version.
    pub conflict: bool,
    /// The active jobs that refer to it.
    pub used_by: Vec<String>,
    /// The nodes that can decrypt this version, including removed ones. Empty for a config.
    pub sealed_for: Vec<String>,
    /// Only present when a single config is inspected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data: Option<Base64>,
}

/// Parses a name as users write it.
pub fn parse_name(kind: Kind, text: &str) -> Result<ObjectName, Complaint> {
    let invalid = |why: String| {
        Complaint::new("bad_name", format!("invalid {} name", kind.as_str())).because(why)
    };
    if kind == Kind::Registry {
        let why = "use the host as in image names, such as docker.io or registry.lan:5000";
        let host = registry_host(text).ok_or_else(|| invalid(why.to_owned()))?;
        return Ok(ObjectName::new(kind, DEFAULT_NAMESPACE, &host));
    }
    let (namespace, name) = text.split_once('/').unwrap_or((DEFAULT_NAMESPACE, text));
    check_name(namespace).map_err(|bad| invalid(bad.to_string()))?;
    check_object_name(name).map_err(invalid)?;
    Ok(ObjectName::new(kind, namespace, name))
}

/// The host under which pulls look up credentials. A bare word would be a Docker Hub account.
fn registry_host(text: &str) -> Option<String> {
    let image: Reference = format!("{text}/a/b").parse().ok()?;
    (image.path() == "a/b" && text.len() <= NAME_BYTES_MAX).then(|| image.host().to_owned())
}

/// Refuses an empty or oversized value.
pub fn check_size(value: &[u8]) -> Result<(), Complaint> {
    match value.len() {
        0 => Err(Complaint::new("bad_value", "the value is empty")
            .hint("check the file or command that supplies it")),
        1..=VALUE_BYTES_MAX => Ok(()),
        _ => Err(too_large()),
    }
}

pub fn too_large() -> Complaint {
    Complaint::new("too_large", "the value is larger than 500 KiB")
        .hint("split it, or put it in a volume or an image")
}
