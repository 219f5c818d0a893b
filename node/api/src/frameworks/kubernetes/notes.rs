//! What the agent keeps with an object and hides from clients. It is stored in an annotation,
//! because released agents refuse other fields.

use gossip_core::moment::WallTime;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{Resource, admission, annotate, uid_of};

const ANNOTATION: &str = "starling/notes";

/// The annotations that `kubectl rollout` reads.
pub const REVISION: &str = "deployment.kubernetes.io/revision";
pub(super) const CHANGE_CAUSE: &str = "kubernetes.io/change-cause";

/// The oldest revisions are dropped to keep their templates below this.
const HISTORY_BYTES_MAX: usize = 128 * 1024;

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Notes {
    /// The name of its job, if an object of another kind had taken its own.
    pub job_name: Option<String>,
    /// A claim's volume is not deleted with it: it existed before, or its class retains it.
    pub keeps_volume: bool,
    /// The number of copies that a claim's class asked for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub copies: Option<u8>,
    /// A claim can only use a PersistentVolume.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_static: bool,
    /// A static claim is only so because its class does not exist yet.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub awaits_class: bool,
    /// What the PersistentVolume of a claim leads to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub share: Option<super::storage::Export>,
    /// The class of an Ingress, if that belongs or belonged to another controller.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub foreign_class: Option<String>,
    /// Identifies the parts in which a large Secret is stored.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub parts: Option<String>,
    /// The node that accepted a workload's first `hostPath`. Another node may submit its jobs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub source_node: Option<gossip_core::id::NodeId>,
    /// A workload was deleted without its pods.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_orphaned: bool,
    /// Whose rights the pods of a StatefulSet are created with, or a claim is bound with.
    pub author: Author,
    /// The hash of the revision that a StatefulSet's pods below its partition get.
    pub(super) held: Option<String>,
    /// How often its template has changed, and when it last did.
    changes: u64,
    changed: Option<WallTime>,
    /// Oldest first.
    earlier: Vec<Revision>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Author {
    #[default]
    Confined,
    Deployer,
    Admin,
}

/// One version of a pod template.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Revision {
    pub number: u64,
    pub hash: String,
    /// `None` for the first.
    pub created: Option<WallTime>,
    pub cause: Option<String>,
    pub template: Value,
}

/// Identifies the template of a workload, with or without its defaults.
pub fn template_hash(object: &Value) -> String {
    let bare = json!({
        "apiVersion": "apps/v1",
        "kind": "Deployment",
        "spec": { "template": object["spec"]["template"] },
    });
    let complete = admission::with_defaults(Resource::Deployment, &bare);
    uid_of(&complete["spec"]["template"].to_string())[26..].to_owned()
}

impl Notes {
    pub fn of(object: &Value) -> Self {
        let text = object["metadata"]["annotations"][ANNOTATION].as_str();
        text.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
    }

    pub fn is_orphaned(object: &Value) -> bool {
        // The notes may hold many templates.
        object["metadata"]["annotations"][ANNOTATION]
            .as_str()
            .is_some_and(|text| text.contains("is_orphaned"))
            && Self::of(object).is_orphaned
    }

    pub fn store(&self, object: &mut Value) {
        annotate(object, ANNOTATION, (*self != Self::default()).then(|| json!(self).to_string()));
    }

    pub fn hide(object: &mut Value) {
        annotate(object, ANNOTATION, None);
    }

    pub(super) fn revision(&self) -> u64 {
        self.changes + 1
    }

    fn current(&self, object: &Value) -> Revision {
        Revision {
            number: self.revision(),
            hash: template_hash(object),
            created: self.changed,
            cause: object["metadata"]["annotations"][CHANGE_CAUSE].as_str().map(str::to_owned),
            template: object["spec"]["template"].clone(),
        }
    }

    /// The revisions of a workload, with its present one last.
    pub fn revisions(object: &Value) -> Vec<Revision> {
        let notes = Self::of(object);
        let current = notes.current(object);
        let mut all = notes.earlier;
        all.retain(|earlier| earlier.hash != current.hash);
        all.push(current);
        all
    }

    /// Remembers what the pods of a StatefulSet run, by its status.
    pub fn note_rolled_out(&mut self, set: &Value) {
        let status = &set["status"];
        // A pod that is being replaced may have had an older revision than the others.
        let is_complete =
            status["replicas"].as_u64() >= set["spec"]["replicas"].as_u64().max(Some(1));
        let is_held = set["spec"]["updateStrategy"]["rollingUpdate"]["partition"].as_u64()
            > Some(0)
            && self.held.is_some();
        if let Some((_, hash)) = status["currentRevision"]
            .as_str()
            .filter(|_| is_complete || !is_held)
            .and_then(|name| name.rsplit_once('-'))
        {
            self.held = Some(hash.to_owned());
        }
    }

    /// Keeps the template of `old` if `new` has another.
    pub fn record(&mut self, old: &Value, new: &Value, now: WallTime) {
        if new["spec"]["template"].is_null() || new["kind"] == "Job" {
            return;
        }
        let (before, hash) = (self.current(old), template_hash(new));
        if before.hash != hash {
            self.earlier.retain(|earlier| earlier.hash != hash && earlier.hash != before.hash);
            self.earlier.push(before);
            (self.changes, self.changed) = (self.changes + 1, Some(now));
        }
        let limit = new["spec"]["revisionHistoryLimit"].as_u64().unwrap_or(10);
        while self.earlier.len() as u64 > limit
            || json!(self.earlier).to_string().len() > HISTORY_BYTES_MAX
        {
            let Some(oldest) =
                self.earlier.iter().position(|earlier| Some(&earlier.hash) != self.held.as_ref())
            else {
                break;
            };
            self.earlier.remove(oldest);
        }
    }
}
