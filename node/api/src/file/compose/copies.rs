//! Decides which mounts and services of a project go with its project volume.

use std::collections::BTreeSet;
use std::path::Path;

use serde_json::Value;

use super::canonical::{IN_HOME, text};
use super::{Project, Site, entries, invalid, items};
use crate::file::storage;
use crate::types::Complaint;
use crate::volumes::replication::ReplicationRequest;

/// Reads an `x-starling` whose only key is `copies`.
fn copies_in(table: &Value) -> Result<Option<u8>, String> {
    if table.is_null() {
        return Ok(None);
    }
    let number = text(&table["copies"])
        .ok()
        .and_then(|text| text.parse().ok())
        .filter(|_| entries(table).count() == 1);
    let number = number.ok_or("it takes only the number of copies, as in {copies: 2}")?;
    storage::check_copies(number).map(Some).map_err(|complaint| complaint.one_line())
}

pub(super) fn opts_out(mount: &Value) -> Result<bool, String> {
    match copies_in(&mount["x-starling"])? {
        Some(2..) => Err("a mount can only opt out, with {copies: 1}".to_owned()),
        copies => Ok(copies.is_some()),
    }
}

pub(super) fn overlap(one: &Path, other: &Path) -> bool {
    one.starts_with(other) || other.starts_with(one)
}

impl Project {
    /// What its top-level `x-starling` asks for.
    pub fn copies(&self) -> Result<Option<u8>, Complaint> {
        copies_in(&self.document.value["x-starling"])
            .map_err(|why| invalid(self.document.locate("x-starling", &why)))
    }

    /// Whether the file declares the mount's volume as replicated by itself.
    pub(super) fn has_own_copies(&self, mount: &Value) -> bool {
        let volume = &self.document.value["volumes"][mount["source"].as_str().unwrap_or_default()];
        ["x-starling", "driver_opts"].iter().any(|table| {
            let copies = super::canonical::text(&volume[table]["copies"]).unwrap_or_default();
            copies.parse::<u8>().is_ok_and(|copies| copies > 1)
        })
    }

    /// All services must find a source in the same place, so one mount decides for the others.
    pub(super) fn opted_out(&self) -> BTreeSet<String> {
        let has_own_storage = |volume: &Value| {
            volume["external"] == true
                || ["x-starling", "driver_opts"]
                    .iter()
                    .any(|key| entries(&volume[key]).next().is_some())
        };
        let volumes =
            entries(&self.document.value["volumes"]).filter(|(_, volume)| has_own_storage(volume));
        volumes.map(|(key, _)| key.clone()).chain(self.opted_out_by_mounts()).collect()
    }

    /// What an external volume becomes together with the project.
    pub(super) fn external_copies(&self, site: &Site<'_>, key: &str) -> Option<ReplicationRequest> {
        let follows = site.copies > 1
            && !site.facilities.nodes.is_empty()
            && !self.opted_out_by_mounts().contains(key);
        follows.then(|| ReplicationRequest { copies: Some(site.copies), ..Default::default() })
    }

    fn opted_out_by_mounts(&self) -> BTreeSet<String> {
        let mut all = BTreeSet::new();
        for (_, service) in self.services() {
            let is_global =
                service["deploy"]["mode"] == "global" || service["x-starling"]["global"] == true;
            let mounts =
                items(&service["volumes"]).filter(|mount| is_global || opts_out(mount) == Ok(true));
            all.extend(mounts.filter_map(|mount| Some(mount["source"].as_str()?.to_owned())));
        }
        all
    }

    /// `source` is the key of a volume, or a host path.
    pub(super) fn replicates(&self, site: &Site<'_>, source: &str) -> bool {
        site.copies > 1 && !self.unreplicated.contains(source)
    }

    pub(super) fn file_part(&self, mount: &Value, path: &Path) -> Option<String> {
        storage::file_part(&self.directory, path)
            .filter(|_| mount[IN_HOME] != true || path.starts_with(&self.directory))
    }

    /// For a path that goes into the project volume.
    pub(super) fn check_separate(&self, path: &Path) -> Result<(), String> {
        let mut others = self
            .unreplicated
            .iter()
            .map(Path::new)
            .filter(|other| storage::file_part(&self.directory, other).is_some());
        others.find(|other| overlap(other, path)).map_or(Ok(()), |other| {
            Err(format!(
                "{} overlaps {}, which is not replicated; move one of them, or let both opt out",
                path.display(),
                other.display()
            ))
        })
    }
}
