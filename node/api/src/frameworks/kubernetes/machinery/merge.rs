//! Compares, merges and prunes objects by their list and map types, for server-side apply.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value};

use super::field_set::{FieldSet, spelling};
use super::schema;
use super::types::{Field, Form};
use crate::frameworks::json::{entries, items};

/// A member or item that can have its own field manager.
struct Part<'a> {
    /// See [`FieldSet`].
    step: String,
    field: Field,
    value: &'a Value,
}

/// A scalar or an atomic value has none.
fn parts(field: Field, value: &Value) -> Vec<Part<'_>> {
    if !field.is_granular() {
        Vec::new()
    } else if field.form == Form::List {
        items(value)
            .map(|value| Part { step: item_step(field, value), field: field.item(), value })
            .collect()
    } else {
        entries(value)
            .map(|(name, value)| Part {
                step: format!("f:{name}"),
                field: field.child(name).unwrap_or_default(),
                value,
            })
            .collect()
    }
}

fn item_step(list: Field, item: &Value) -> String {
    let names = list.option("keys").unwrap_or_default();
    if names.is_empty() {
        return format!("v:{item}");
    }
    let mut keys = Map::new();
    for name in names.split(',') {
        let key = list.item().child(name).unwrap_or_default();
        let value = match (&item[name], key.option("default")) {
            (Value::Null, Some(default)) => Value::from(default),
            (value, _) => schema::scalar(key.element, value).unwrap_or_default(),
        };
        keys.insert(name.to_owned(), value);
    }
    format!("k:{}", Value::Object(keys))
}

/// The reverse of [`parts`]. Null if there are none.
fn assemble(field: Field, parts: Vec<(&str, Value)>) -> Value {
    if parts.is_empty() {
        Value::Null
    } else if field.form == Form::List {
        Value::Array(parts.into_iter().map(|(_, item)| item).collect())
    } else {
        let members = parts.into_iter().map(|(step, value)| (step["f:".len()..].to_owned(), value));
        Value::Object(members.collect())
    }
}

/// The path of an item that has the same keys as an earlier one.
pub(super) fn duplicate(field: Field, value: &Value) -> Option<String> {
    let mut seen = BTreeSet::new();
    parts(field, value).into_iter().find_map(|part| {
        let is_first = seen.insert(part.step.clone());
        let rest = if is_first { duplicate(part.field, part.value)? } else { String::new() };
        Some(format!("{}{rest}", spelling(&part.step)))
    })
}

/// The fields that a manager owns after applying the value.
pub(super) fn fields(field: Field, value: &Value) -> FieldSet {
    let mut set = FieldSet::default();
    for part in parts(field, value) {
        let mut child = fields(part.field, part.value);
        let is_blank = part.value.is_null() || part.value.as_object().is_some_and(Map::is_empty);
        child.is_member = is_blank || !field.is_struct() || !part.field.is_granular();
        set.insert(part.step, child);
    }
    set
}

#[derive(Default)]
pub(super) struct Changes {
    /// Added or modified.
    pub(super) written: FieldSet,
    pub(super) removed: FieldSet,
}

pub(super) fn compare(field: Field, old: &Value, new: &Value) -> Changes {
    compare_all(field, &[old], &[new])
}

/// Each side has all values at one path. Items that share their keys count as one atomic value.
fn compare_all(field: Field, old: &[&Value], new: &[&Value]) -> Changes {
    let mut changes = Changes::default();
    if old == new {
        return changes;
    }
    let mut pairs = BTreeMap::<String, (Field, [Vec<&Value>; 2])>::new();
    for (side, values) in [old, new].into_iter().enumerate() {
        let [value] = values else { continue };
        for part in parts(field, value) {
            let (child, sides) = pairs.entry(part.step).or_default();
            *child = part.field;
            sides[side].push(part.value);
        }
    }
    changes.removed.is_member = new.is_empty();
    changes.written.is_member = !new.is_empty() && (old.len() != new.len() || pairs.is_empty());
    for (step, (child, [old, new])) in pairs {
        let below = compare_all(child, &old, &new);
        changes.written.insert(step.clone(), below.written);
        changes.removed.insert(step, below.removed);
    }
    changes
}

/// Applied items take the order of `config`. Other items stay ahead of the applied item that they
/// preceded.
pub(super) fn merge(field: Field, live: &Value, config: &Value) -> Value {
    let (old, new) = (parts(field, live), parts(field, config));
    if old.is_empty() {
        return config.clone();
    }
    let existing: BTreeMap<&str, &Value> =
        old.iter().map(|part| (part.step.as_str(), part.value)).collect();
    let applied: BTreeSet<&str> = new.iter().map(|part| part.step.as_str()).collect();
    let mut shared =
        new.iter().map(|part| part.step.as_str()).filter(|step| existing.contains_key(*step));
    let (mut next_shared, mut unvisited) = (shared.next(), old.iter().peekable());
    let mut merged = Vec::new();
    for part in new.iter().map(Some).chain([None]) {
        while let Some(other) = unvisited.next_if(|other| Some(other.step.as_str()) != next_shared)
        {
            if !applied.contains(other.step.as_str()) {
                merged.push((other.step.as_str(), other.value.clone()));
            }
        }
        let Some(part) = part else { break };
        let value = match existing.get(part.step.as_str()) {
            Some(before) => {
                next_shared = shared.next();
                merge(part.field, before, part.value)
            }
            None => part.value.clone(),
        };
        merged.push((part.step.as_str(), value));
    }
    assemble(field, merged)
}

/// Removes what a manager had applied `before`, unless it is still `owned` by any manager. A struct
/// or item in which nothing is owned goes as a whole, with its defaults.
pub(super) fn prune(field: Field, merged: &Value, before: FieldSet, owned: FieldSet) -> Value {
    let (before, all) = (before.with_parents(), fields(field, merged).with_parents());
    let lost_with = |removed: &FieldSet| {
        let mut lost = all.clone();
        lost.exclude(&fields(field, &without(field, merged, removed)).with_parents());
        lost
    };
    let mut unowned = lost_with(&before);
    unowned.exclude(&owned.with_parents());
    without(field, merged, &lost_with(&unowned).intersection(&before))
}

fn without(field: Field, value: &Value, removed: &FieldSet) -> Value {
    if !field.is_granular() {
        return value.clone();
    }
    let all = parts(field, value);
    let kept = all.iter().filter_map(|part| match removed.child(&part.step) {
        Some(below) if below.is_member => None,
        Some(below) => Some((part.step.as_str(), without(part.field, part.value, below))),
        None => Some((part.step.as_str(), part.value.clone())),
    });
    assemble(field, kept.collect())
}
