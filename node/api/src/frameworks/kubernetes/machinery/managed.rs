//! Server-side apply, and the record of who set each field: `metadata.managedFields`.
//!
//! An update takes the fields that it changes from their managers. An apply does so only if it is
//! forced. An object without a record gets one at its next apply.

use serde_json::{Value, json};

use super::defaults::{self, JOB_LABELS, remove};
use super::field_set::FieldSet;
use super::merge::{self, Changes};
use super::schema;
use crate::decode::value_count::{self, VALUES_MAX};
use crate::frameworks::json::{Bad, entries, items};
use crate::frameworks::kubernetes::Resource;

const LAST_APPLIED: &str =
    "/metadata/annotations/kubectl.kubernetes.io~1last-applied-configuration";
/// The manager that may take over what `kubectl apply` set without `--server-side`.
const KUBECTL: &str = "kubectl";
/// Kubernetes' limit. The oldest entries beyond it are combined under [`COMBINED_UPDATES`].
const UPDATE_ENTRIES_MAX: usize = 10;
const COMBINED_UPDATES: &str = "ancient-changes";
/// How many conflicts are reported. Each path repeats the keys of its parents.
const CONFLICTS_MAX: usize = 32;
const UNMANAGED_METADATA: [&str; 7] =
    ["creationTimestamp", "generation", "name", "namespace", "resourceVersion", "selfLink", "uid"];

#[derive(Clone, Debug)]
pub struct Manager {
    pub name: String,
    pub subresource: Option<&'static str>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ApplyError {
    Bad(Bad),
    /// The path of each field, such as `.spec.replicas`, and the name of its manager.
    Conflict(Vec<(String, String)>),
}

/// Merges `config` into the live object. The result is neither normalized nor defaulted.
pub fn apply(
    resource: Resource,
    live: Option<&Value>,
    config: &Value,
    manager: &Manager,
    force: bool,
    now: &str,
) -> Result<Value, ApplyError> {
    let config = checked(resource, config).map_err(ApplyError::Bad)?;
    let (root, old) = (schema::root(resource), content(resource, live));
    let mut record = live.and_then(Record::decode).unwrap_or_default();
    if record.0.is_empty() {
        let first = Manager { name: "before-first-apply".to_owned(), subresource: None };
        record.update(&first, merge::compare(root, &content(resource, None), &old), now);
    }
    let mut entry = Entry::new(manager, Operation::Apply, merge::fields(root, &config), now);
    let mut new = merge::merge(root, &old, &config);
    if let Some(previous) = record.take(&entry) {
        let mut owned = FieldSet::of_path(&["metadata", "name"]);
        record.0.iter().chain([&entry]).for_each(|owner| owned.include(&owner.fields));
        let has_same_fields = previous.fields == entry.fields;
        new = merge::prune(root, &new, previous.fields, owned);
        if has_same_fields
            && defaults::completed(resource, &new) == defaults::completed(resource, &old)
        {
            entry.time = previous.time;
        }
    }
    let changes = merge::compare(root, &old, &new);
    let mut contested = changes.written.clone();
    if manager.name == KUBECTL {
        contested.exclude(&applied_client_side(resource, &old).unwrap_or_default());
        refresh_last_applied(&mut new, config);
    }
    let conflicts = record.owners(&contested);
    if !force && !conflicts.is_empty() {
        return Err(ApplyError::Conflict(conflicts));
    }
    record.release(&changes);
    record.0.push(entry);
    record.store(resource, &mut new);
    Ok(new)
}

/// Records a write that is not an apply. `new` has its defaults, and the `managedFields` that the
/// client sent: valid entries replace the record, and `[{}]` clears it.
pub fn update(
    resource: Resource,
    old: Option<&Value>,
    new: &mut Value,
    manager: &Manager,
    now: &str,
) {
    let sent = match manager.subresource {
        Some(_) => None,
        None if new["metadata"]["managedFields"] == json!([{}]) => Some(Record::default()),
        None => Record::decode(new),
    };
    let mut record = sent.or_else(|| old.and_then(Record::decode)).unwrap_or_default();
    if old.is_none() || !record.0.is_empty() {
        let (before, mut after) = (content(resource, old), content(resource, Some(&*new)));
        if resource == Resource::Job && old.is_none() {
            remove_generated_selector(&mut after);
        }
        let mut changes = merge::compare(schema::root(resource), &before, &after);
        // kube-apiserver sets these after it has recorded the write.
        for name in ["finalizers", "ipFamilies", "ipFamilyPolicy"] {
            changes.written.exclude(&FieldSet::of_path(&["spec", name]));
        }
        // A Scale omits zero, and has no record unless someone owns the replicas.
        if manager.subresource == Some("scale")
            && (after["spec"]["replicas"] == 0 || record.owners(&changes.written).is_empty())
        {
            record.release(&changes);
        } else {
            record.update(manager, changes, now);
        }
    }
    record.store(resource, new);
}

/// The configuration without its status.
fn checked(resource: Resource, config: &Value) -> Result<Value, Bad> {
    let (names, (_, unknown)) = (resource.names(), schema::normalize(resource, config)?);
    let mut config = config.clone();
    remove(&mut config, "status");
    let cause = if Resource::of_object(&config) != Some(resource) {
        format!("apiVersion and kind must be {} and {}", names.api_version, names.kind)
    } else if !config["metadata"]["managedFields"].is_null() {
        "metadata.managedFields: cannot be applied; remove it".to_owned()
    } else if let Some(path) = unknown.first() {
        format!("strict decoding error: unknown field \"{path}\"")
    } else if let Some(path) = merge::duplicate(schema::root(resource), &config) {
        format!("{}: duplicate entries; remove one", path.trim_start_matches('.'))
    } else {
        return Ok(config);
    };
    Err(Bad::Malformed(cause))
}

/// The object as it is compared. One that does not exist has its type's zero value.
fn content(resource: Resource, object: Option<&Value>) -> Value {
    let mut content = schema::with_nulls(resource, object.unwrap_or(&json!({})));
    if let Some(metadata) = content.get_mut("metadata") {
        remove(metadata, "managedFields");
    }
    content
}

fn remove_generated_selector(job: &mut Value) {
    let Some(spec) = job.get_mut("spec").filter(|spec| spec["manualSelector"] != true) else {
        return;
    };
    remove(spec, "selector");
    for pointer in ["/metadata", "/spec/template/metadata"] {
        let Some(metadata) = job.pointer_mut(pointer) else { continue };
        let mut labels = remove(metadata, "labels");
        for (label, _) in JOB_LABELS {
            remove(&mut labels, label);
        }
        if entries(&labels).next().is_some() {
            metadata["labels"] = labels;
        }
    }
}

/// The fields that still have the value of the last client-side apply.
fn applied_client_side(resource: Resource, live: &Value) -> Option<FieldSet> {
    let text = live.pointer(LAST_APPLIED)?.as_str()?;
    if value_count::of_json(text.as_bytes()) > VALUES_MAX {
        return None;
    }
    let (root, applied) = (schema::root(resource), serde_json::from_str::<Value>(text).ok()?);
    let (mut fields, changes) =
        (merge::fields(root, &applied), merge::compare(root, &applied, live));
    fields.exclude(&changes.written);
    fields.exclude(&changes.removed);
    Some(fields)
}

/// Lets a later client-side apply see what was applied on the server.
fn refresh_last_applied(object: &mut Value, mut config: Value) {
    let Some(annotation) = object.pointer_mut(LAST_APPLIED) else { return };
    if let Some(annotations) = config.pointer_mut("/metadata/annotations") {
        remove(annotations, "kubectl.kubernetes.io/last-applied-configuration");
    }
    *annotation = format!("{config}\n").into();
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Operation {
    Apply,
    Update,
}

struct Entry {
    manager: String,
    operation: Operation,
    subresource: Option<String>,
    time: Option<String>,
    fields: FieldSet,
}

impl Entry {
    fn new(manager: &Manager, operation: Operation, mut fields: FieldSet, now: &str) -> Self {
        for name in ["apiVersion", "kind", "metadata"] {
            fields.exclude(&FieldSet::of_path(&[name]));
        }
        for name in UNMANAGED_METADATA {
            fields.exclude(&FieldSet::of_path(&["metadata", name]));
        }
        // Clients send times back in whole seconds.
        let time =
            now.split_once('.').map_or_else(|| now.to_owned(), |(whole, _)| format!("{whole}Z"));
        let subresource = manager.subresource.map(str::to_owned);
        Self { manager: manager.name.clone(), operation, subresource, time: Some(time), fields }
    }

    fn identity(&self) -> (&str, Operation, Option<&str>) {
        (self.manager.as_str(), self.operation, self.subresource.as_deref())
    }

    fn decode(entry: &Value) -> Option<Self> {
        let text = |name: &str| entry[name].as_str().map(str::to_owned);
        let operation = match entry["operation"].as_str()? {
            "Apply" => Operation::Apply,
            "Update" => Operation::Update,
            _ => return None,
        };
        Some(Self {
            manager: text("manager").unwrap_or_default(),
            operation,
            subresource: text("subresource"),
            time: text("time"),
            fields: FieldSet::decode(&entry["fieldsV1"])?,
        })
    }

    fn encode(&self, resource: Resource) -> Value {
        let operation = match self.operation {
            Operation::Apply => "Apply",
            Operation::Update => "Update",
        };
        let mut entry = json!({
            "apiVersion": resource.names().api_version,
            "fieldsType": "FieldsV1",
            "manager": self.manager,
            "operation": operation,
        });
        entry["fieldsV1"] = self.fields.encode();
        for (name, text) in [("subresource", &self.subresource), ("time", &self.time)] {
            if let Some(text) = text {
                entry[name] = text.as_str().into();
            }
        }
        entry
    }
}

#[derive(Default)]
struct Record(Vec<Entry>);

impl Record {
    /// `None` if the object has no entries, or an invalid one.
    fn decode(object: &Value) -> Option<Self> {
        let all: Option<Vec<Entry>> =
            items(&object["metadata"]["managedFields"]).map(Entry::decode).collect();
        all.filter(|all| !all.is_empty()).map(Self)
    }

    /// Removes the entry that `successor` replaces.
    fn take(&mut self, successor: &Entry) -> Option<Entry> {
        let index = self.0.iter().position(|entry| entry.identity() == successor.identity())?;
        Some(self.0.remove(index))
    }

    /// The path and the manager of each of these fields that has one.
    fn owners(&self, fields: &FieldSet) -> Vec<(String, String)> {
        let mut owners = Vec::new();
        for entry in &self.0 {
            let paths = entry.fields.intersection(fields).paths(CONFLICTS_MAX - owners.len());
            owners.extend(paths.into_iter().map(|path| (path, entry.manager.clone())));
        }
        owners
    }

    fn release(&mut self, changes: &Changes) {
        for entry in &mut self.0 {
            entry.fields.exclude(&changes.written);
            entry.fields.exclude(&changes.removed);
        }
    }

    fn update(&mut self, manager: &Manager, changes: Changes, now: &str) {
        self.release(&changes);
        self.combine(Entry::new(manager, Operation::Update, changes.written, now));
        self.sort();
        let is_update = |entry: &Entry| entry.operation == Operation::Update;
        while self.0.iter().filter(|entry| is_update(entry)).count() > UPDATE_ENTRIES_MAX {
            let is_separate = |entry: &Entry| is_update(entry) && entry.manager != COMBINED_UPDATES;
            let Some(index) = self.0.iter().position(is_separate) else { break };
            let oldest = self.0.remove(index);
            self.combine(Entry {
                manager: COMBINED_UPDATES.to_owned(),
                subresource: None,
                ..oldest
            });
        }
    }

    /// Adds the fields to those that the entry's manager already has.
    fn combine(&mut self, mut entry: Entry) {
        if entry.fields.is_empty() {
            return;
        }
        if let Some(mut previous) = self.take(&entry) {
            previous.fields.include(&entry.fields);
            entry.fields = previous.fields;
        }
        self.0.push(entry);
    }

    /// Also drops the entries that own nothing.
    fn sort(&mut self) {
        self.0.retain(|entry| !entry.fields.is_empty());
        self.0.sort_by(|left, right| {
            (left.operation, &left.time, left.identity()).cmp(&(
                right.operation,
                &right.time,
                right.identity(),
            ))
        });
    }

    fn store(mut self, resource: Resource, object: &mut Value) {
        let Some(Value::Object(metadata)) = object.get_mut("metadata") else { return };
        self.sort();
        if self.0.is_empty() {
            metadata.remove("managedFields");
        } else {
            let all = self.0.iter().map(|entry| entry.encode(resource)).collect();
            metadata.insert("managedFields".to_owned(), Value::Array(all));
        }
    }
}
