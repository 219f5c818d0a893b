//! Applies the change of a definition to a job that another front end may have changed too. Pure.

use gossip_core::spec::JobSpec;
use serde_json::{Value, json};

use super::json::{Bad, items};

/// Fields that are replaced whole. A mix of two images or of two variants would mean nothing.
const ATOMIC: [&str; 6] = ["pod", "root", "files", "network", "test", "restart"];

/// The warning if there is no old definition to compare with.
pub const REPLACED_WHOLE: &str = "the job is replaced whole, with any change that another front end made; see `starling rollout history`";

/// `current` with what differs between the translations of the old and the new definition. Pinned
/// images and versions of secrets stay, unless the definition names others.
pub fn rebase(old: &JobSpec, new: &JobSpec, current: &JobSpec) -> Result<JobSpec, Bad> {
    let mut current = current.as_asked();
    current.count_no_nodes();
    // Canaries belong to the release that this one replaces.
    if !old.runs_like(new) {
        current.update.canaries = old.update.canaries;
    }
    let merged = merge(&json!(old), &json!(new), &json!(current));
    let mut merged: JobSpec = serde_json::from_value(merged).map_err(|error| {
        let name = current.reference();
        Bad::Invalid(format!(
            "this conflicts with a change of {name} through another front end ({error}); \
             undo that change first, see `starling rollout history {name}`"
        ))
    })?;
    // An update policy may not suit what the other side added, such as a volume.
    for policy in [merged.update, current.update, new.update] {
        merged.update = gossip_core::spec::UpdateSpec {
            anew: merged.update.anew,
            canaries: merged.update.canaries,
            ..policy
        };
        if merged.check().is_ok() {
            break;
        }
    }
    Ok(merged)
}

/// Makes an update resolve the job's images as `new` names them.
pub fn unpin_images(job: &mut JobSpec, new: &JobSpec) {
    for (task, named) in job.tasks_mut().zip(new.groups.iter().flat_map(|group| &group.tasks)) {
        if let Some((image, named)) = task.run.image_mut().zip(named.run.image())
            && image.name == named.name
        {
            image.clone_from(named);
        }
    }
}

/// Makes an update use the current values of the job's secrets and configs.
pub fn unpin_values(job: &mut JobSpec) {
    job.set_versions(|_| None);
    job.update.went_back = None;
}

fn merge(old: &Value, new: &Value, current: &Value) -> Value {
    if old == new {
        return current.clone();
    }
    if !current.is_object() || (old == current) || !(new.is_object() || new.is_null()) {
        return new.clone();
    }
    let names =
        [new, current].into_iter().filter_map(Value::as_object).flat_map(|fields| fields.keys());
    let field = |name: &String| {
        let [old, new, current] = [old, new, current].map(|value| &value[name]);
        let value = match name.as_str() {
            _ if old == new => current.clone(),
            "groups" | "tasks" => merge_named(old, new, current),
            "mounts" | "ports" | "constraints" | "object_refs" => merge_sets(old, new, current),
            name if ATOMIC.contains(&name) => new.clone(),
            _ => merge(old, new, current),
        };
        (!value.is_null()).then(|| (name.clone(), value))
    };
    let fields: serde_json::Map<_, _> = names.filter_map(field).collect();
    if fields.is_empty() && new.is_null() { Value::Null } else { fields.into() }
}

fn merge_named(old: &Value, new: &Value, current: &Value) -> Value {
    let item = |item: &Value| {
        let [old, current] =
            [old, current].map(|all| items(all).find(|other| other["name"] == item["name"]));
        old.zip(current).map_or_else(|| item.clone(), |(old, current)| merge(old, item, current))
    };
    let is_added =
        |item: &&Value| items(old).chain(items(new)).all(|other| other["name"] != item["name"]);
    // The first item is the main one, whatever its name is.
    items(new).map(item).chain(items(current).skip(1).filter(is_added).cloned()).collect()
}

/// The items of `current`, with those that `new` adds, changes or drops.
fn merge_sets(old: &Value, new: &Value, current: &Value) -> Value {
    let is_known =
        |item: &Value| items(old).chain(items(new)).any(|other| identity(other) == identity(item));
    let merged = items(new).filter_map(|item| match items(old).any(|other| other == item) {
        true => items(current).find(|other| identity(other) == identity(item)),
        false => Some(item),
    });
    merged.chain(items(current).filter(|item| !is_known(item))).cloned().collect()
}

/// A mount or a secret is identified by its target.
fn identity(item: &Value) -> &Value {
    item.get("target")
        .or_else(|| item.as_object()?.values().find_map(|variant| variant.get("target")))
        .unwrap_or(item)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::job::{JobRequest, Outside};

    fn job(changes: Value) -> JobSpec {
        let mut fields = json!({ "name": "web", "image": "app:1", "replicas": 1, "env": ["A=1"] });
        json_patch::merge(&mut fields, &changes);
        let request =
            JobRequest::from_fields(fields.as_object().expect("fields")).expect("a request");
        request.spec(&Outside::NONE, |_| Ok(())).expect("a job")
    }

    #[test]
    fn a_replaced_or_removed_mount_does_not_return() {
        let with = |volumes: &[&str]| job(json!({ "volume": volumes }));
        let (old, new) = (with(&["aa:/a"]), with(&["aa:/a", "bb:/b"]));
        assert_eq!(
            rebase(&old, &new, &with(&["cc:/a"])).expect("merged"),
            with(&["cc:/a", "bb:/b"])
        );
        assert_eq!(rebase(&old, &new, &with(&[])).expect("merged"), with(&["bb:/b"]));
    }

    #[test]
    fn an_added_sidecar_stays() {
        let mut current = job(json!({}));
        let sidecar = gossip_core::spec::TaskSpec {
            name: "logs".into(),
            ..current.groups[0].tasks[0].clone()
        };
        current.groups[0].tasks.push(sidecar.clone());
        let merged =
            rebase(&job(json!({})), &job(json!({ "image": "app:2" })), &current).expect("merged");
        assert_eq!(merged.groups[0].tasks[1..], [sidecar]);
    }

    #[test]
    fn changes_that_cannot_be_combined_are_refused() {
        let mut process = job(json!({}));
        process.groups[0].tasks[0].run =
            gossip_core::spec::Program::process(vec!["true".into()], None);
        assert!(rebase(&job(json!({})), &job(json!({ "image": "app:2" })), &process).is_err());
    }

    #[test]
    fn both_sides_keep_their_changes() {
        for (ours, theirs, both) in [
            (
                json!({ "replicas": 3 }),
                json!({ "image": "app:0" }),
                json!({ "replicas": 3, "image": "app:0" }),
            ),
            (json!({ "image": "app:2" }), json!({ "image": "app:0" }), json!({ "image": "app:2" })),
            (json!({ "env": null }), json!({ "env": ["A=1", "B=2"] }), json!({ "env": ["B=2"] })),
            (
                json!({ "volume": ["aa:/a"] }),
                json!({ "volume": ["bb:/b"] }),
                json!({ "volume": ["aa:/a", "bb:/b"] }),
            ),
            (
                json!({ "volume": ["aa:/a"] }),
                json!({ "volume": ["bb:/a"] }),
                json!({ "volume": ["aa:/a"] }),
            ),
            (
                json!({ "secret": ["a"] }),
                json!({ "secret": ["b"] }),
                json!({ "secret": ["a", "b"] }),
            ),
        ] {
            assert_eq!(
                rebase(&job(json!({})), &job(ours), &job(theirs)).expect("merged"),
                job(both)
            );
        }
    }
}
