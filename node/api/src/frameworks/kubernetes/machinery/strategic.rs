//! The strategic merge patch: a merge patch with directives, which merges some lists by a key.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value, json};

use super::patch::malformed;
use super::types::Field;
use crate::frameworks::json::{Bad, entries, items};

const PATCH: &str = "$patch";
const RETAIN_KEYS: &str = "$retainKeys";
const SET_ORDER: &str = "$setElementOrder/";
const DELETE_VALUES: &str = "$deleteFromPrimitiveList/";
/// How often a patch may name one item. Each time costs as much as that item is large.
const REPEATS_MAX: usize = 8;

/// `patch` is an object.
pub(super) fn merge(field: Field, target: &mut Value, patch: &Value) -> Result<(), Bad> {
    if let Some(directive) = patch.get(PATCH) {
        let rest = members_of(patch).map(|(name, value)| (name.clone(), value.clone()));
        *target = match directive.as_str() {
            Some("replace") => Value::Object(rest.collect()),
            Some("delete") => json!({}),
            _ => return Err(unknown_directive()),
        };
        return Ok(());
    }
    let mut members = target.as_object_mut().map(std::mem::take).unwrap_or_default();
    retain_keys(&mut members, patch)?;
    for (name, change) in members_of(patch) {
        let child = field.child(name).unwrap_or_default();
        let merged = match (members.remove(name), change, child.option("merge")) {
            (Some(mut old @ Value::Object(_)), Value::Object(_), _) if !child.has("replace") => {
                merge(child, &mut old, change)?;
                Some(old)
            }
            (Some(Value::Array(old)), Value::Array(changes), Some(key)) => {
                let order = patch.get(format!("{SET_ORDER}{name}"));
                Some(Value::Array(List { field: child, key }.merge(old, changes, order)?))
            }
            (Some(Value::Array(_) | Value::Object(_)), _, _) if !change.is_null() => {
                Some(change.clone())
            }
            _ => without_directives(change),
        };
        members.extend(merged.map(|value| (name.clone(), value)));
    }
    for (directive, values) in entries(patch) {
        if let Some(name) = directive.strip_prefix(DELETE_VALUES)
            && let Some(Value::Array(list)) = members.get_mut(name)
        {
            let deleted: BTreeSet<String> = items(values).map(Value::to_string).collect();
            list.retain(|item| !deleted.contains(&item.to_string()));
        }
        if let Some(name) = directive.strip_prefix(SET_ORDER)
            && patch.get(name).is_none()
            && let Some(Value::Array(list)) = members.get_mut(name)
            && let Some(child) = field.child(name)
            && let Some(key) = child.option("merge")
        {
            *list = List { field: child, key }.merge(std::mem::take(list), &[], Some(values))?;
        }
    }
    *target = Value::Object(members);
    Ok(())
}

fn unknown_directive() -> Bad {
    malformed("$patch must be replace or delete")
}

/// The members that are not directives.
fn members_of(patch: &Value) -> impl Iterator<Item = (&String, &Value)> {
    entries(patch).filter(|(name, _)| {
        ![PATCH, RETAIN_KEYS, SET_ORDER, DELETE_VALUES].iter().any(|start| name.starts_with(*start))
    })
}

fn retain_keys(members: &mut Map<String, Value>, patch: &Value) -> Result<(), Bad> {
    let Some(names) = patch.get(RETAIN_KEYS) else { return Ok(()) };
    let kept: BTreeSet<&str> = items(names).filter_map(Value::as_str).collect();
    if !names.is_array()
        || members_of(patch).any(|(name, value)| !value.is_null() && !kept.contains(name.as_str()))
    {
        return Err(malformed("$retainKeys must list each field that the patch sets"));
    }
    members.retain(|name, _| kept.contains(name.as_str()));
    Ok(())
}

/// What a patch sets where the target has nothing.
fn without_directives(patch: &Value) -> Option<Value> {
    match patch {
        Value::Null => None,
        Value::Object(members) if members.contains_key(PATCH) => None,
        Value::Object(_) => {
            let members = members_of(patch)
                .filter_map(|(name, value)| Some((name.clone(), without_directives(value)?)));
            Some(Value::Object(members.collect()))
        }
        Value::Array(all) => {
            Some(Value::Array(all.iter().filter_map(without_directives).collect()))
        }
        scalar => Some(scalar.clone()),
    }
}

/// A list that is merged.
struct List {
    field: Field,
    /// Empty for a list of scalars.
    key: &'static str,
}

impl List {
    fn identity(&self, item: &Value) -> String {
        if self.key.is_empty() { item.to_string() } else { item[self.key].to_string() }
    }

    /// The first index of each identity.
    fn positions<'a>(&self, all: impl Iterator<Item = &'a Value>) -> BTreeMap<String, usize> {
        let mut positions = BTreeMap::new();
        for (index, item) in all.enumerate() {
            positions.entry(self.identity(item)).or_insert(index);
        }
        positions
    }

    fn merge(
        &self,
        mut list: Vec<Value>,
        patch: &[Value],
        order: Option<&Value>,
    ) -> Result<Vec<Value>, Bad> {
        let Self { field: Field { name, .. }, key } = *self;
        let changes = patch.iter().filter(|item| item.get(PATCH).is_none());
        let mut deleted = BTreeSet::new();
        for item in patch {
            match item.get(PATCH).map(Value::as_str) {
                Some(Some("replace")) => return Ok(changes.cloned().collect()),
                _ if !key.is_empty() && item.get(key).is_none() => {
                    return Err(malformed(format!("each item of {name} needs the field {key}")));
                }
                Some(Some("delete")) => _ = deleted.insert(self.identity(item)),
                Some(_) => return Err(unknown_directive()),
                None => {}
            }
        }
        let old_length = list.len();
        list.retain(|item| !deleted.contains(&self.identity(item)));
        let kept_length = list.len();
        self.upsert(&mut list, changes.clone())?;
        let Some(order) = order else {
            return Ok(self.sorted(list, &self.positions(changes), kept_length));
        };
        let mut listed = items(order).map(|item| self.identity(item));
        let mut changed = changes.map(|item| self.identity(item));
        if order.get(0).is_some() && !changed.all(|change| listed.any(|item| item == change)) {
            return Err(malformed(format!(
                "{SET_ORDER}{name} must list the patch's items in order"
            )));
        }
        // Here kube-apiserver treats one new item as an old one for each item that was deleted.
        Ok(self.sorted(list, &self.positions(items(order)), old_length))
    }

    fn upsert<'a>(
        &self,
        list: &mut Vec<Value>,
        changes: impl Iterator<Item = &'a Value>,
    ) -> Result<(), Bad> {
        let mut positions = self.positions(list.iter());
        let mut repeats = BTreeMap::<usize, usize>::new();
        for change in changes {
            let index = *positions.entry(self.identity(change)).or_insert(list.len());
            let count = repeats.entry(index).or_default();
            *count += 1;
            if *count > REPEATS_MAX {
                return Err(malformed(format!("it may name an item at most {REPEATS_MAX} times")));
            }
            if index == list.len() {
                list.push(change.clone());
            } else if change.is_object() {
                merge(self.field.item(), &mut list[index], change)?;
            }
        }
        Ok(())
    }

    /// Puts the items that `order` names in that order. Another item stays ahead of those old items
    /// that it preceded. The first `old_length` items are old.
    fn sorted(
        &self,
        list: Vec<Value>,
        order: &BTreeMap<String, usize>,
        old_length: usize,
    ) -> Vec<Value> {
        let (mut named, mut others) = (Vec::new(), Vec::new());
        for (index, item) in list.into_iter().enumerate() {
            match order.get(&self.identity(&item)) {
                Some(rank) => named.push((*rank, index, item)),
                None => others.push((index, item)),
            }
        }
        named.sort_by_key(|(rank, ..)| *rank);
        let (mut sorted, mut others) = (Vec::new(), others.into_iter().peekable());
        for (_, index, item) in named {
            while let Some((_, other)) = others.next_if(|(at, _)| *at < index && index < old_length)
            {
                sorted.push(other);
            }
            sorted.push(item);
        }
        sorted.extend(others.map(|(_, other)| other));
        sorted
    }
}
