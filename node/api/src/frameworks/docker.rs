//! The documents that the Docker Engine API stores, and their translation into jobs.

pub mod job;
pub mod translate;

use std::collections::{BTreeMap, BTreeSet};

use gossip_core::container::{MountSpec, Networking};
use gossip_core::id::JobId;
use gossip_core::limits::TaskLimits;
use gossip_core::moment::WallTime;
use gossip_core::restart::Restart;
use gossip_core::slot::SlotId;
use gossip_core::spec::JobKind;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::json::{entries, items};

/// The label with which an admin gives a container more than read access to the Docker socket.
pub const SOCKET_LABEL: &str = "starling.docker.socket";

/// The label of a job that holds the Swarm spec that it was made from.
pub const SPEC_LABEL: &str = "starling.docker.spec";

/// The stored document of a container.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Record {
    pub id: String,
    pub name: String,
    pub created: WallTime,
    /// The node that it was created on, whose paths and ports it means.
    pub node: String,
    pub image_id: String,
    /// The paths that its image declares as volumes, if its creator could read the image.
    #[serde(default)]
    pub image_volumes: Option<BTreeSet<String>>,
    /// The body of the request that created it.
    pub config: Value,
    #[serde(default)]
    pub inherited: Inherited,
    /// The `config` that its job stands for, if that may differ.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub baseline: Option<Value>,
    /// Set once another front end has changed its job. A start then continues that job's spec, with
    /// what differs between `baseline` and `config`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_adapted: bool,
    /// A job that a restart ends. Its exit does not remove a `--rm` container.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restarts: Option<JobId>,
    /// Protects it and its volumes from deployers until it has a job.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_admin_only: bool,
    /// Whether a user of `node` created it, who may be granted its host paths.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_local: bool,
    /// Whether it runs on `node` if it can, even without a path or port of it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub prefers_node: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub update: Option<Update>,
}

/// What `docker update` has changed of a running container. Its job cannot change without a restart,
/// so one with these settings takes over when the program exits.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Update {
    /// The version of the job that it was applied to.
    pub generation: u64,
    pub job: JobId,
    /// The tender and the restart count of the run that was changed.
    pub run: (u64, u32),
    pub kind: JobKind,
    pub restart: Option<Restart>,
    pub limits: TaskLimits,
    /// Set if the program has exited and the new policy does not restart it.
    pub exit_code: Option<i32>,
}

impl Record {
    pub fn labels(&self) -> Value {
        entries(&self.config["Labels"]).map(|(key, value)| (key.clone(), value.clone())).collect()
    }

    /// These include host paths, which are not the name of any volume.
    pub fn mount_sources(&self) -> impl Iterator<Item = &str> {
        let host = &self.config["HostConfig"];
        // The Docker CLI takes a name of one letter for a Windows drive, and sends it in `Volumes`.
        let declared = self.config["Volumes"].as_object().into_iter().flat_map(|all| all.keys());
        let short =
            items(&host["Binds"]).filter_map(Value::as_str).chain(declared.map(String::as_str));
        let short = short.filter_map(|mount| Some(mount.split_once(':')?.0));
        let long = items(&host["Mounts"]).filter_map(|mount| mount["Source"].as_str());
        let inherited = self.inherited.mounts.iter().filter_map(|mount| match mount {
            MountSpec::Volume { name, .. } => Some(name.as_str()),
            MountSpec::Share { .. } | MountSpec::Bind { .. } | MountSpec::Tmpfs { .. } => None,
        });
        short.chain(long).chain(inherited)
    }

    /// Replaces the source of each bind mount for which `change` has another.
    pub fn change_binds(&mut self, change: impl Fn(&str) -> Option<String>) {
        for list in ["/HostConfig/Binds", "/HostConfig/Mounts"] {
            for mount in
                self.config.pointer_mut(list).and_then(Value::as_array_mut).into_iter().flatten()
            {
                if let Some((source, rest)) = text(mount).split_once(':')
                    && let Some(new) = change(source)
                {
                    *mount = format!("{new}:{rest}").into();
                } else if let Some(new) = mount["Source"].as_str().and_then(&change) {
                    mount["Source"] = new.into();
                }
            }
        }
    }

    /// Whether it was created with `--rm`.
    pub fn is_removed_at_exit(&self) -> bool {
        self.config["HostConfig"]["AutoRemove"] == true
    }
}

/// What a container took from others at its creation: links and `--volumes-from`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Inherited {
    /// Each as `NAME=VALUE`.
    pub env: Vec<String>,
    pub mounts: Vec<MountSpec>,
    /// The driver options of its volumes, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub volume_options: BTreeMap<String, BTreeMap<String, String>>,
    /// Whether it mounts a replicated volume. Its ports then follow that to another node.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_replicated: bool,
}

impl Inherited {
    /// Replaces the fields of a configuration that this was derived from.
    pub fn apply(&self, config: &mut Value) {
        config.pointer_mut("/HostConfig/VolumesFrom").map(Value::take);
        if !self.env.is_empty() {
            config["Env"] = [self.env.clone(), words(&config["Env"])].concat().into();
        }
    }
}

/// The Docker document that replaces the networks of a running job.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Attachment {
    pub job: JobId,
    /// None if it has left all networks.
    pub networking: Option<Networking>,
}

impl Attachment {
    /// What the keys of these documents start with.
    pub const PREFIX: &str = "attachment/";
}

pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// A list of strings, or one string.
pub fn words(value: &Value) -> Vec<String> {
    value
        .as_str()
        .into_iter()
        .chain(items(value).filter_map(Value::as_str))
        .map(str::to_owned)
        .collect()
}

/// An object whose values are strings.
pub fn texts(object: &Value) -> BTreeMap<String, String> {
    entries(object).map(|(key, value)| (key.clone(), text(value).to_owned())).collect()
}

/// A 64-digit id that is derived from a text.
pub fn id_of(text: &str) -> String {
    gossip_core::id::ContentHash::of(text.as_bytes()).to_string()
}

/// The id under which a replica of any other job is shown as a container.
pub fn replica_id(origin: JobId, slot: &SlotId) -> String {
    id_of(&format!("{origin} {} {}", slot.group, slot.index))
}

/// Labels as users gave them.
pub fn user_labels(labels: &BTreeMap<String, String>) -> Value {
    labels
        .iter()
        .filter(|it| {
            (!it.0.starts_with("starling.docker.")
                && !super::DEFINITION_LABELS.contains(&it.0.as_str()))
                || it.0 == SOCKET_LABEL
        })
        .map(|(key, it)| (key.clone(), json!(it)))
        .collect()
}

/// What to use instead of a Swarm template.
pub const TEMPLATE_HINT: &str = "read STARLING_INDEX, STARLING_NODE or STARLING_JOB in the container, or define one service for each replica";

/// Whether a text in the value has a placeholder that Swarm expands for each task. Other Go
/// templates belong to the application.
pub fn has_template(value: &Value) -> bool {
    const FIELDS: [&str; 9] = [
        ".Service.ID",
        ".Service.Name",
        ".Service.Labels",
        ".Node.ID",
        ".Node.Hostname",
        ".Node.Platform",
        ".Task.ID",
        ".Task.Name",
        ".Task.Slot",
    ];
    let mut actions = text(value).split("{{").skip(1).filter_map(|rest| rest.split_once("}}"));
    actions.any(|(action, _)| FIELDS.iter().any(|field| action.contains(field)))
        || items(value).chain(entries(value).map(|(_, inner)| inner)).any(has_template)
}
