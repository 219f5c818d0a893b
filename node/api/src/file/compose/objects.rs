//! Translates the secrets and configs that a service mounts.

use gossip_core::object_ref::FileAccess;

use super::canonical::text;
use super::keys::Keys;
use super::{Site, items};
use crate::file::project::ProjectJob;

pub(super) fn translate(keys: &mut Keys<'_>, site: &Site<'_>, deployed: Option<&ProjectJob>) {
    let project = keys.project;
    for (list, field) in [("secrets", "secret"), ("configs", "config")] {
        for grant in items(&keys.take(list)) {
            keys.warn_of_others(list, grant, "source target uid gid mode");
            let source = grant["source"].as_str().unwrap_or_default();
            let (name, target) =
                (project.resource_name(list, source), grant["target"].as_str().unwrap_or(source));
            let path = project.document.value[list][source]["file"].as_str();
            let file = path.and_then(|path| (site.inspect)(path.as_ref()));
            let is_stored_file = path.is_some() && site.stored.is_some();
            let before =
                deployed.and_then(|job| job.spec.object_refs().find(|used| used.source == name));
            // The owner of a file on another machine means nothing to the container.
            let access = match (file, before) {
                (None, Some(before)) if is_stored_file => before.access.unwrap_or_default(),
                (None, _) => FileAccess::default(),
                (Some(file), _) if site.is_at_home => file.access,
                (Some(_), Some(before)) if site.home.directory.is_some() => {
                    before.access.unwrap_or_default()
                }
                (Some(file), _) => {
                    FileAccess { mode: file.access.mode | 0o444, ..FileAccess::default() }
                }
            };
            let given = |key: &str| text(&grant[key]).ok().filter(|value| !value.is_empty());
            let (uid, gid) = (
                given("uid").unwrap_or(access.uid.to_string()),
                given("gid").unwrap_or(access.gid.to_string()),
            );
            let octal = grant["mode"].as_str().map(|mode| mode.trim_start_matches("0o").to_owned());
            let mode = octal.unwrap_or_else(|| {
                format!("{:o}", grant["mode"].as_u64().unwrap_or(access.mode.into()))
            });
            keys.push(
                list,
                field,
                format!("source={name},target={target},uid={uid},gid={gid},mode={mode}"),
            );
        }
    }
}
