//! Describes the difference between two revisions in the terms of a Compose file.
//!
//! Invariant: a line has no value of a variable, a command or a secret, so viewers may read it.

use std::collections::{BTreeMap, BTreeSet};

use gossip_core::spec::JobSpec;
use serde_json::{Map, Value};

use super::definition::{comparable, image_ids};
use super::{Definition, Service};
use crate::file::difference::between;
use crate::file::project::Home;

const LINES_MAX: usize = 200;

/// Each key that differs, with how it does.
fn differing<'a, V: PartialEq + 'a>(
    old: impl IntoIterator<Item = (&'a String, &'a V)>,
    new: impl IntoIterator<Item = (&'a String, &'a V)>,
) -> Vec<(&'a String, &'static str)> {
    let (old, new) = (BTreeMap::from_iter(old), BTreeMap::from_iter(new));
    let how = |key: &'a String| match (old.get(key), new.get(key)) {
        (None, _) => Some((key, "added")),
        (_, None) => Some((key, "removed")),
        (old, new) => (old != new).then_some((key, "changed")),
    };
    BTreeSet::from_iter(old.keys().chain(new.keys()).copied()).into_iter().filter_map(how).collect()
}

pub(super) fn image_name(spec: &JobSpec) -> Option<&str> {
    let task = spec.groups.first()?.tasks.first()?;
    Some(&task.run.container()?.image()?.name)
}

pub(super) fn replicas(spec: &JobSpec) -> u32 {
    spec.groups.iter().map(|group| group.count).sum()
}

pub(super) fn variables(spec: &JobSpec) -> impl Iterator<Item = (&String, &String)> {
    spec.groups.iter().flat_map(|group| group.tasks.first()).flat_map(|task| &task.env)
}

fn image_change(old: &JobSpec, new: &JobSpec) -> Option<String> {
    let (from, to) = (image_name(old)?, image_name(new)?);
    let ids = [old, new].map(image_ids);
    let short = |at: usize| ids[at].first().map(|id| format!("{:.12}", id.to_string()));
    match from == to {
        true if ids[0].is_disjoint(&ids[1]) => {
            Some(format!("image {to} {} -> {}", short(0)?, short(1)?))
        }
        true => None,
        false => Some(format!("image {from} -> {to}")),
    }
}

fn shipped(spec: &JobSpec) -> BTreeMap<&String, &gossip_core::container::Provided> {
    let tasks = spec.groups.iter().flat_map(|group| &group.tasks);
    let mounts = tasks.filter_map(|task| task.run.container()).flat_map(|own| &own.provided);
    mounts.map(|mount| (&mount.target, &mount.source)).collect()
}

/// The home's node or directory, if that differs between two revisions.
fn moved(old: &Home, new: &Home) -> Option<String> {
    match (&old.directory, &new.directory) {
        _ if old.node != new.node => Some("the home node changed".to_owned()),
        (Some(old), Some(new)) if old != new => {
            Some(format!("directory {} -> {}", old.display(), new.display()))
        }
        _ => None,
    }
}

fn file_keys(service: &Service) -> Option<&Map<String, Value>> {
    service.keys.as_ref().filter(|_| !service.is_edited)
}

impl Definition {
    /// One line for each change.
    pub fn changes_since(&self, old: &Self) -> Vec<String> {
        let mut lines = Vec::from_iter(moved(&old.home, &self.home));
        lines.extend(
            (old.copies != self.copies && !old.services.is_empty())
                .then(|| format!("copies {} -> {}", old.copies, self.copies)),
        );
        for name in BTreeSet::from_iter(old.services.keys().chain(self.services.keys())) {
            let changes = match (old.services.get(name), self.services.get(name)) {
                (Some(before), Some(after)) => self.service_changes((old, before), after),
                (None, Some(after)) => {
                    let image = image_name(&after.spec).map(|image| format!(", image {image}"));
                    vec![format!("added{}", image.unwrap_or_default())]
                }
                (_, None) => vec!["removed".to_owned()],
            };
            lines.extend(changes.into_iter().map(|change| format!("{name}: {change}")));
        }
        let before = BTreeMap::from_iter(old.values());
        for (name, value) in self.values() {
            if before.get(&name).is_some_and(|before| before.0 != value.0) {
                lines.push(format!("{} {}: changed", name.kind, name.name));
            }
        }
        for kind in ["networks", "volumes"] {
            let Some((old, new)) = old.resources.get(kind).zip(self.resources.get(kind)) else {
                continue;
            };
            let changed = differing(old, new)
                .into_iter()
                .filter(|(key, _)| old.contains_key(*key) && new.contains_key(*key));
            lines.extend(
                changed.map(|(key, how)| format!("{} {key}: {how}", kind.trim_end_matches('s'))),
            );
        }
        if lines.len() > LINES_MAX {
            let more = lines.split_off(LINES_MAX).len();
            lines.push(format!("{more} more changes"));
        }
        lines
    }

    fn service_changes(&self, (before, old): (&Self, &Service), new: &Service) -> Vec<String> {
        let mut all = Vec::from_iter(image_change(&old.spec, &new.spec));
        // Docker Compose makes a job of each replica, and adds settings of its own.
        if old.is_container() || new.is_container() {
            let is_other = old.spec.document_id() != new.spec.document_id();
            all.extend((all.is_empty() && is_other).then(|| "recreated".to_owned()));
            return all;
        }
        let counts = (replicas(&old.spec), replicas(&new.spec));
        all.extend(
            (counts.0 != counts.1).then(|| format!("replicas {} -> {}", counts.0, counts.1)),
        );
        let changed = differing(variables(&old.spec), variables(&new.spec));
        all.extend(changed.into_iter().map(|(name, how)| format!("environment {name} {how}")));
        let (specs, files) = (
            [comparable(&old.spec, before.home.node), comparable(&new.spec, self.home.node)],
            [shipped(&old.spec), shipped(&new.spec)],
        );
        let replaced = files[1]
            .iter()
            .filter(|(target, new)| files[0].get(*target).is_some_and(|old| old != *new));
        all.extend(replaced.map(|(target, _)| format!("files at {target} changed")));
        if let Some((old, new)) = file_keys(old).zip(file_keys(new)) {
            let others = differing(old, new).into_iter().filter(|(key, _)| *key != "image");
            all.extend(others.map(|(key, how)| format!("{key} {how}")));
            if !all.is_empty()
                || before.copies != self.copies
                || moved(&before.home, &self.home).is_some()
            {
                return all;
            }
        }
        let fields = between(&specs[0], &specs[1]).into_iter().map(|change| change.field);
        let names = BTreeSet::from_iter(
            fields.filter_map(|field| Some(field.split('.').next()?.to_owned())),
        );
        let is_described =
            |name: &String| ["image", "replicas", "env", "provided"].contains(&name.as_str());
        all.extend(
            names
                .into_iter()
                .filter(|name| !is_described(name))
                .map(|name| format!("{name} changed")),
        );
        all
    }
}
