//! A set of paths into an object, and its FieldsV1 encoding.
//!
//! A step of a path is `f:NAME` for a member, `k:{KEYS}` for a list's item, or `v:VALUE` for a
//! set's. A path can be in the set without its parent. Invariant: no child is empty.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

use crate::frameworks::json::entries;

/// Deeper than any Kubernetes type.
const DEPTH_MAX: usize = 32;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct FieldSet {
    /// Whether the path to this node is in the set.
    pub(super) is_member: bool,
    children: BTreeMap<String, FieldSet>,
}

impl FieldSet {
    pub(super) fn decode(encoded: &Value) -> Option<Self> {
        Self::decode_at(encoded, 0)
    }

    fn decode_at(encoded: &Value, depth: usize) -> Option<Self> {
        let steps = encoded.as_object().filter(|_| depth < DEPTH_MAX)?;
        let is_member = depth > 0 && (steps.is_empty() || steps.contains_key("."));
        let mut set = Self { is_member, ..Self::default() };
        for (step, child) in steps.iter().filter(|(step, _)| *step != ".") {
            set.insert(step.clone(), Self::decode_at(child, depth + 1)?);
        }
        Some(set)
    }

    pub(super) fn encode(&self) -> Value {
        let mut steps: Map<String, Value> =
            self.children.iter().map(|(step, child)| (step.clone(), child.encode())).collect();
        if self.is_member && !steps.is_empty() {
            steps.insert(".".to_owned(), json!({}));
        }
        Value::Object(steps)
    }

    /// The set of one path of member names.
    pub(super) fn of_path(names: &[&str]) -> Self {
        let mut set = Self { is_member: names.is_empty(), ..Self::default() };
        if let [name, rest @ ..] = names {
            set.insert(format!("f:{name}"), Self::of_path(rest));
        }
        set
    }

    pub(super) fn is_empty(&self) -> bool {
        !self.is_member && self.children.is_empty()
    }

    pub(super) fn child(&self, step: &str) -> Option<&Self> {
        self.children.get(step)
    }

    pub(super) fn insert(&mut self, step: String, child: Self) {
        if !child.is_empty() {
            self.children.insert(step, child);
        }
    }

    pub(super) fn include(&mut self, other: &Self) {
        self.is_member |= other.is_member;
        for (step, child) in &other.children {
            self.children.entry(step.clone()).or_default().include(child);
        }
    }

    pub(super) fn exclude(&mut self, other: &Self) {
        self.is_member &= !other.is_member;
        self.children.retain(|step, child| {
            if let Some(excluded) = other.child(step) {
                child.exclude(excluded);
            }
            !child.is_empty()
        });
    }

    pub(super) fn intersection(&self, other: &Self) -> Self {
        let mut shared = Self { is_member: self.is_member && other.is_member, ..Self::default() };
        for (step, child) in &self.children {
            if let Some(counterpart) = other.child(step) {
                shared.insert(step.clone(), child.intersection(counterpart));
            }
        }
        shared
    }

    /// Adds each named field that has a path of the set below it.
    pub(super) fn with_parents(mut self) -> Self {
        for (step, child) in &mut self.children {
            *child = std::mem::take(child).with_parents();
            child.is_member |= step.starts_with("f:");
        }
        self
    }

    /// The first paths, spelled like `.spec.containers[name="web"].image`.
    pub(super) fn paths(&self, limit: usize) -> Vec<String> {
        let mut paths = Vec::new();
        if self.is_member && limit > 0 {
            paths.push(String::new());
        }
        for (step, child) in &self.children {
            let (start, below) = (spelling(step), child.paths(limit - paths.len()));
            paths.extend(below.iter().map(|rest| format!("{start}{rest}")));
        }
        paths
    }
}

pub(super) fn spelling(step: &str) -> String {
    match step.split_once(':').unwrap_or_default() {
        ("k", keys) => {
            let keys: Value = serde_json::from_str(keys).unwrap_or_default();
            let pairs: Vec<_> =
                entries(&keys).map(|(key, value)| format!("{key}={value}")).collect();
            format!("[{}]", pairs.join(","))
        }
        ("v", value) => format!("[={value}]"),
        (_, name) => format!(".{name}"),
    }
}
