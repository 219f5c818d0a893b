//! The pods and claims of a StatefulSet, and the order in which its pods change.
//!
//! Each pod is a stored Pod with a job of its own, so it restarts and fails over without this.
//!
//! Invariant: no claim is ever deleted here, and an update takes down one ready pod at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use gossip_core::moment::WallTime;
use serde_json::{Value, json};

use super::notes::{Notes, Revision};
use super::selector::selects;
use super::status::{is_ready, owner_reference};
use super::{is_terminating, items, meta};
use crate::frameworks::json::{Bad, Field};
use crate::times::timestamp;

/// Its claims are created within one request.
const REPLICAS_MAX: u64 = 256;

/// A pod's name is also its host name, and part of the value of [`REVISION_LABEL`].
const NAME_BYTES_MAX: usize = 52;

const REVISION_LABEL: &str = "controller-revision-hash";

/// The label of a pod's job that holds its [`revision_id`].
pub const REVISION_ID_LABEL: &str = "starling.kubernetes.set-revision";

/// Returns warnings.
pub(super) fn check(set: &Value) -> Result<Vec<String>, Bad> {
    let spec = Field::root(set).require("spec")?;
    if ordinals(set).end - ordinals(set).start > REPLICAS_MAX {
        return Err(spec
            .get("replicas")?
            .invalid(format!("a StatefulSet has at most {REPLICAS_MAX} replicas")));
    }
    if meta(set, "name").len() > NAME_BYTES_MAX {
        return Err(Bad::Invalid(format!(
            "metadata.name: use at most {NAME_BYTES_MAX} characters"
        )));
    }
    let (retention, most) = (
        spec.get("persistentVolumeClaimRetentionPolicy")?,
        spec.get("updateStrategy")?.get("rollingUpdate")?.get("maxUnavailable")?,
    );
    let deletes = super::entries(retention.value).any(|(_, policy)| policy == "Delete");
    let warnings = [
        deletes.then(|| retention.invalid("claims are always kept; delete them with kubectl")),
        (most.is_set() && most.value != 1).then(|| most.invalid("pods are updated one at a time")),
    ];
    Ok(warnings.into_iter().flatten().map(|warning| warning.to_string()).collect())
}

pub fn ordinals(set: &Value) -> Range<u64> {
    let start = set["spec"]["ordinals"]["start"].as_u64().unwrap_or(0);
    start..start + set["spec"]["replicas"].as_u64().unwrap_or(1)
}

/// The reference to the StatefulSet of a pod.
pub fn owner_of(pod: &Value) -> Option<&Value> {
    items(&pod["metadata"]["ownerReferences"])
        .find(|owner| owner["kind"] == "StatefulSet" && owner["controller"] == true)
}

/// Identifies a pod's StatefulSet and revision. A new StatefulSet of the same name has other ids.
pub(super) fn revision_id(pod: &Value) -> Option<String> {
    Some(super::uid_of(&format!("{} {}", owner_of(pod)?["uid"], revision_of(pod))))
}

fn claim_name(set: &Value, template: &Value, ordinal: u64) -> String {
    format!("{}-{}-{ordinal}", meta(template, "name"), meta(set, "name"))
}

pub fn claims(set: &Value, ordinal: u64) -> impl Iterator<Item = Value> {
    items(&set["spec"]["volumeClaimTemplates"]).map(move |template| {
        let mut labels = super::labels(template);
        labels.extend(
            super::entries(&set["spec"]["selector"]["matchLabels"])
                .filter_map(|(key, value)| Some((key.clone(), value.as_str()?.to_owned()))),
        );
        json!({
            "apiVersion": "v1",
            "kind": "PersistentVolumeClaim",
            "metadata": {
                "name": claim_name(set, template, ordinal),
                "labels": labels,
                "annotations": template["metadata"]["annotations"],
            },
            "spec": template["spec"],
        })
    })
}

fn revision_name(set: &Value, revision: &Revision) -> String {
    format!("{}-{}", meta(set, "name"), revision.hash)
}

fn pod(set: &Value, ordinal: u64, revision: &Revision) -> Value {
    let (name, templates) =
        (format!("{}-{ordinal}", meta(set, "name")), items(&set["spec"]["volumeClaimTemplates"]));
    let own = items(&revision.template["spec"]["volumes"])
        .filter(|volume| templates.clone().all(|claim| volume["name"] != meta(claim, "name")));
    let claims = templates.clone().map(|claim| {
        json!({
            "name": meta(claim, "name"),
            "persistentVolumeClaim": { "claimName": claim_name(set, claim, ordinal) },
        })
    });
    let identity = json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {
            "name": name,
            "namespace": meta(set, "namespace"),
            "ownerReferences": [owner_reference(set)],
            "labels": {
                REVISION_LABEL: revision_name(set, revision),
                "statefulset.kubernetes.io/pod-name": name,
                "apps.kubernetes.io/pod-index": ordinal.to_string(),
            },
        },
        "spec": {
            "hostname": name,
            "subdomain": set["spec"]["serviceName"].as_str().filter(|name| !name.is_empty()),
            "volumes": own.cloned().chain(claims).collect::<Vec<_>>(),
        },
    });
    let mut pod = revision.template.clone();
    json_patch::merge(&mut pod, &identity);
    pod
}

/// Its first pod with the present template, which stands for all in checks.
pub fn sample(set: &Value) -> Value {
    Notes::revisions(set)
        .last()
        .map(|revision| pod(set, ordinals(set).start, revision))
        .unwrap_or_default()
}

#[derive(Debug, PartialEq)]
pub enum Action {
    Adopt {
        name: String,
        owner: Value,
    },
    Create {
        ordinal: u64,
        pod: Value,
    },
    /// A later plan creates it again if it is still wanted.
    Delete {
        name: String,
        is_update: bool,
    },
}

/// A StatefulSet with its pods.
#[derive(Debug)]
pub struct Members<'a> {
    set: &'a Value,
    /// With their status.
    pods: BTreeMap<u64, &'a Value>,
    /// The ordinals of terminating pods, also of an earlier StatefulSet of this name.
    stopping: BTreeSet<u64>,
    /// The pods that have its names and labels, and no controller.
    orphans: Vec<&'a Value>,
    revisions: Vec<Revision>,
    /// The name of the last revision.
    newest: String,
    /// A pod that has been ready since this time is available.
    available_since: Option<String>,
}

impl<'a> Members<'a> {
    pub fn of(set: &'a Value, pods: &'a [Value], now: WallTime) -> Self {
        let (mut own, mut stopping, mut orphans) = (BTreeMap::new(), BTreeSet::new(), Vec::new());
        for pod in pods.iter().filter(|pod| meta(pod, "namespace") == meta(set, "namespace")) {
            let number = meta(pod, "name")
                .strip_prefix(meta(set, "name"))
                .and_then(|rest| rest.strip_prefix('-'));
            let Some(ordinal) = number.and_then(|number| number.parse().ok()) else { continue };
            if is_terminating(pod) {
                stopping.insert(ordinal);
            } else if owner_of(pod).is_some_and(|owner| owner["uid"] == meta(set, "uid")) {
                own.insert(ordinal, pod);
            } else if items(&pod["metadata"]["ownerReferences"])
                .all(|owner| owner["controller"] != true)
                && selects(&set["spec"]["selector"], pod)
            {
                orphans.push(pod);
            }
        }
        let revisions = Notes::revisions(set);
        Self {
            newest: revisions
                .last()
                .map(|revision| revision_name(set, revision))
                .unwrap_or_default(),
            available_since: set["spec"]["minReadySeconds"]
                .as_u64()
                .map(|seconds| timestamp(WallTime(now.0.saturating_sub(seconds * 1000)))),
            set,
            pods: own,
            stopping,
            orphans,
            revisions,
        }
    }

    fn is_available(&self, pod: &Value) -> bool {
        let started =
            pod["status"]["containerStatuses"][0]["state"]["running"]["startedAt"].as_str();
        is_ready(pod) && self.available_since.as_deref().is_none_or(|since| started <= Some(since))
    }

    /// Whether a pod becomes available with time alone.
    pub fn is_maturing(&self) -> bool {
        self.pods.values().any(|pod| is_ready(pod) && !self.is_available(pod))
    }

    fn is_updated(&self, pod: &Value) -> bool {
        revision_of(pod) == self.newest
    }

    /// The first ordinal that an update changes.
    fn partition(&self) -> u64 {
        ordinals(self.set).start
            + self.set["spec"]["updateStrategy"]["rollingUpdate"]["partition"].as_u64().unwrap_or(0)
    }

    fn revision_for(&self, ordinal: u64) -> Option<&Revision> {
        let held = Notes::of(self.set).held;
        self.revisions
            .iter()
            .find(|revision| Some(&revision.hash) == held.as_ref())
            .filter(|_| ordinal < self.partition())
            .or(self.revisions.last())
    }

    /// What to do now.
    pub fn plan(&self) -> Vec<Action> {
        if !self.orphans.is_empty() {
            let adopt = |pod: &&Value| Action::Adopt {
                name: meta(pod, "name").to_owned(),
                owner: owner_reference(self.set),
            };
            return self.orphans.iter().map(adopt).collect();
        }
        let stopping = &self.stopping;
        let (wanted, is_parallel) =
            (ordinals(self.set), self.set["spec"]["podManagementPolicy"] == "Parallel");
        let is_down =
            |ordinal: &u64| self.pods.get(ordinal).is_none_or(|pod| !self.is_available(pod));
        let (down, at_once) = (
            Vec::from_iter(wanted.clone().filter(is_down)),
            if is_parallel { usize::MAX } else { 1 },
        );
        let missing = down
            .iter()
            .take(at_once)
            .filter(|ordinal| !self.pods.contains_key(ordinal) && !stopping.contains(ordinal));
        let mut actions: Vec<_> = missing
            .filter_map(|&ordinal| {
                Some(Action::Create {
                    ordinal,
                    pod: pod(self.set, ordinal, self.revision_for(ordinal)?),
                })
            })
            .collect();
        let delete = |pod: &Value, is_update| Action::Delete {
            name: meta(pod, "name").to_owned(),
            is_update,
        };
        if is_parallel || (down.is_empty() && stopping.is_empty()) {
            let surplus = self.pods.iter().rev().filter(|(ordinal, _)| !wanted.contains(ordinal));
            actions.extend(surplus.take(at_once).map(|(_, pod)| delete(pod, false)));
        }
        let has_failed = down
            .iter()
            .filter_map(|ordinal| self.pods.get(ordinal))
            .any(|pod| self.is_updated(pod));
        if actions.is_empty()
            && stopping.is_empty()
            && !has_failed
            && self.set["spec"]["updateStrategy"]["type"] != "OnDelete"
        {
            // A broken pod goes first, so that a rollback repairs it. One that is lost or stopped stays.
            let next = self.pods.range(self.partition()..).rev().find(|(ordinal, pod)| {
                !self.is_updated(pod)
                    && (down.is_empty() || down.contains(ordinal))
                    && matches!(pod["status"]["phase"].as_str(), Some("Pending" | "Running"))
            });
            actions.extend(next.map(|(_, pod)| delete(pod, true)));
        }
        actions
    }

    pub(super) fn status(&self) -> Value {
        let count =
            |counts: &dyn Fn(&Value) -> bool| self.pods.values().filter(|pod| counts(pod)).count();
        let current = self
            .pods
            .values()
            .find(|pod| !self.is_updated(pod))
            .map_or(self.newest.as_str(), |pod| revision_of(pod));
        json!({
            "observedGeneration": self.set["metadata"]["generation"],
            "replicas": self.pods.len(),
            "readyReplicas": count(&is_ready),
            "availableReplicas": count(&|pod| self.is_available(pod)),
            "currentReplicas": count(&|pod| revision_of(pod) == current),
            "updatedReplicas": count(&|pod| self.is_updated(pod)),
            "currentRevision": current,
            "updateRevision": self.newest,
        })
    }
}

fn revision_of(pod: &Value) -> &str {
    pod["metadata"]["labels"][REVISION_LABEL].as_str().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each letter is a pod: `n` is new and `o` is old, in capitals if ready. `s` is stopping, and
    /// `-` is an orphan.
    fn plan(replicas: u32, pods: &str) -> String {
        let set = json!({
            "kind": "StatefulSet",
            "metadata": { "name": "db", "uid": "1" },
            "spec": { "replicas": replicas, "template": {} },
        });
        let mut all = Vec::new();
        for (ordinal, letter) in (0..).zip(pods.chars()) {
            let mut revision = Notes::revisions(&set).remove(0);
            revision.hash.extend(letter.eq_ignore_ascii_case(&'o').then_some('x'));
            let mut pod = pod(&set, ordinal, &revision);
            let ready = json!({ "type": "Ready", "status": if letter.is_uppercase() { "True" } else { "False" } });
            pod["status"] = json!({ "phase": "Running", "conditions": [ready] });
            match letter {
                's' => pod["metadata"]["deletionTimestamp"] = "2030-01-01T00:00:00Z".into(),
                '-' => pod["metadata"]["ownerReferences"] = Value::Null,
                _ => {}
            }
            all.push(pod);
        }
        let describe = |action| match action {
            Action::Adopt { name, .. } => format!("={name}"),
            Action::Create { ordinal, .. } => format!("+db-{ordinal}"),
            Action::Delete { name, .. } => format!("-{name}"),
        };
        Members::of(&set, &all, WallTime(0)).plan().into_iter().map(describe).collect()
    }

    #[test]
    fn pods_change_one_at_a_time_and_in_order() {
        for (replicas, pods, expected) in [
            (3, "", "+db-0"),
            (3, "n", ""),
            (3, "N", "+db-1"),
            (3, "NNN", ""),
            (1, "NNN", "-db-2"),
            (1, "NNs", ""),
            (3, "OOO", "-db-2"),
            (3, "OOs", ""),
            (3, "Ns", ""),
            (3, "N--", "=db-1=db-2"),
            (3, "OOn", ""),
            (3, "oOn", ""),
            (3, "OON", "-db-1"),
            (3, "NNo", "-db-2"),
            (3, "oOO", "-db-0"),
        ] {
            assert_eq!(plan(replicas, pods), expected, "{pods} of {replicas}");
        }
    }
}
