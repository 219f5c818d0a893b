//! What the jobs of a file need before they start: networks, volumes, secrets and configs.

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::network::CreateNetwork;
use crate::objects::{CreateObject, check_size};
use crate::types::Complaint;

/// Each is created if it is missing. A secret or config is also updated if its value differs.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Prerequisites {
    pub networks: Vec<CreateNetwork>,
    pub volumes: Vec<NeededVolume>,
    pub secrets: Vec<CreateObject>,
    pub configs: Vec<CreateObject>,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NeededVolume {
    /// `NAMESPACE/NAME`.
    pub name: String,
    /// It must exist already.
    #[serde(default)]
    pub external: bool,
    /// If set, it is created on the node of one of these volumes of its namespace, or else on the
    /// project's home. Otherwise it is created where its first task is placed.
    #[serde(default)]
    pub beside: Option<BTreeSet<String>>,
    /// What Docker's clients see.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// An existing volume is converted or grown to match. An external one is converted only if it is
    /// plain, and no job outside the project uses it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replication: Option<crate::volumes::replication::ReplicationRequest>,
}

/// What the services with a profile refer to. It stays in use while their project has any job,
/// although those services may have none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ProfileNeeds {
    pub namespace: String,
    pub project: String,
    pub volumes: BTreeSet<String>,
    pub secrets: BTreeSet<String>,
    pub configs: BTreeSet<String>,
    pub images: BTreeSet<String>,
}

impl ProfileNeeds {
    pub fn is_empty(&self) -> bool {
        [&self.volumes, &self.secrets, &self.configs, &self.images].iter().all(|all| all.is_empty())
    }
}

/// Which existing jobs are stopped and started again, as Docker Compose does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Recreate {
    /// Those that have ended, and those that differ but cannot have a rolling update.
    AsNeeded,
    Always,
}

impl Prerequisites {
    pub fn count(&self) -> usize {
        self.networks.len() + self.volumes.len() + self.secrets.len() + self.configs.len()
    }

    pub fn is_empty(&self) -> bool {
        self.count() == 0
    }

    /// Refuses a secret or config of the wrong size, before anything else is created.
    pub fn check_sizes(&self) -> Result<(), Complaint> {
        for CreateObject { name, data } in self.secrets.iter().chain(&self.configs) {
            if let Ok(value) = data_encoding::BASE64.decode(data.0.as_bytes()) {
                check_size(&value).map_err(|error| error.because(format!("{name:.200}")))?;
            }
        }
        Ok(())
    }
}
