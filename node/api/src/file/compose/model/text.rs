//! A Compose file that is sent as text. It can name no new file, but keeps those that its project has.
//!
//! Invariant: a stored image, shipped copy or value stands in only for the keys that it was made from.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use gossip_core::container::Provided;
use gossip_core::object::{Kind, ObjectName};
use serde_json::{Map, Value};

use crate::file::compose::{
    LocalMount, LocalUse, Options, Project, Stack, StackJob, invalid, items,
};
use crate::file::revision::{Definition, Model, SourceFile};
use crate::file::{FILE_BYTES_MAX, Files};
use crate::objects::Base64;
use crate::types::Complaint;

/// It gives a project no name, and holds no path of a node.
const NO_DIRECTORY: &str = "/-";

fn mount_source<'a>(keys: &'a Map<String, Value>, target: &str) -> Option<&'a Value> {
    items(keys.get("volumes")?).find(|mount| mount["target"] == target)?.get("source")
}

/// Reads from a directory that has only the file and its `.env`.
fn with_files<T>(
    SourceFile { text, env_file }: &SourceFile,
    options: Options,
    directory: Option<&Path>,
    read: fn(&Options, Files<'_>) -> Result<T, Complaint>,
) -> Result<T, Complaint> {
    if text.len() > FILE_BYTES_MAX {
        return Err(invalid("it is larger than 1 MiB").hint("split it into several projects"));
    }
    let directory = directory.unwrap_or(NO_DIRECTORY.as_ref()).to_owned();
    let (path, dotenv) = (PathBuf::from("compose.yaml"), directory.join(".env"));
    let wants_other = Cell::new(false);
    let files = |wanted: &Path, _| match wanted {
        _ if wanted == path => Ok(text.as_str().into()),
        _ if wanted == dotenv && !env_file.is_empty() => Ok(env_file.as_str().into()),
        _ => {
            wants_other.set(wants_other.get() || wanted != dotenv);
            Err(io::ErrorKind::NotFound.into())
        }
    };
    read(&Options { files: vec![path.clone()], directory, ..options }, &files).map_err(
        |mut error| {
            error
                .why
                .iter_mut()
                .for_each(|why| *why = why.replace(&format!("{NO_DIRECTORY}/"), ""));
            let hint = "the agent has only this file and its `.env`; use `starling compose up`";
            error.hint = error.hint.take().or(wants_other.get().then(|| hint.to_owned()));
            error
        },
    )
}

impl Project {
    /// Relative paths start at the `directory` of the project that it updates.
    pub fn of_text(
        file: &SourceFile,
        options: Options,
        directory: Option<&Path>,
    ) -> Result<Self, Complaint> {
        with_files(file, options, directory, Self::load)
    }

    /// The name that the file or its `.env` gives the project.
    pub fn name_in_text(file: &SourceFile) -> Result<Option<String>, Complaint> {
        with_files(file, Options::default(), None, Self::stated_name)
    }

    /// The stored value of a secret or config, if the file defines it as that revision did.
    pub(in crate::file::compose) fn stored_value(
        &self,
        stored: &Definition,
        (section, key): (&str, &str),
    ) -> Option<Base64> {
        let before = stored.resources.get(section)?.get(key)?;
        let mut keys = self.document.value[section][key].clone();
        self.make_portable(section, &mut keys);
        let is_same = ["file", "environment"].iter().all(|own| keys.get(*own) == before.get(*own));
        let kind = if section == "secrets" { Kind::Secret } else { Kind::Config };
        let name = self.resource_name(section, key);
        let (_, value) = stored
            .values()
            .find(|(own, _)| *own == ObjectName::new(kind, &own.namespace, &name))?;
        is_same.then(|| value.clone())
    }
}

impl Stack {
    /// Refuses a build or a path that the `stored` revision does not have, because the agent cannot
    /// read the caller's files.
    pub fn check_self_contained(
        &self,
        model: &Model,
        stored: &Definition,
        volumes: &BTreeSet<String>,
    ) -> Result<(), Complaint> {
        let none = Map::new();
        for job @ StackJob { service, .. } in &self.jobs {
            let keys = model.services.get(service).unwrap_or(&none);
            let before = stored.services.get(service).and_then(|own| own.keys.as_ref());
            let before = before.unwrap_or(&none);
            let is_new = |mount: &&LocalMount| match &mount.how {
                LocalUse::Bound | LocalUse::Replicated { is_new: false } => false,
                LocalUse::Replicated { is_new: true } => true,
                LocalUse::Seeded(volume) => !volumes.contains(volume),
                LocalUse::Shipped | LocalUse::Live => {
                    job.lacks_files()
                        || mount_source(keys, &mount.target) != mount_source(before, &mount.target)
                }
            };
            let what = match job.local.iter().find(is_new) {
                Some(mount) => format!("mounts a path of the project at {}", mount.target),
                None if keys.get("build").is_some_and(|own| Some(own) != before.get("build")) => {
                    "has a new or changed build".to_owned()
                }
                None => continue,
            };
            let why = format!("{service} {what}, and the agent cannot read the caller's files");
            return Err(invalid(why).hint("use `starling compose up`, or follow a Git repository"));
        }
        Ok(())
    }
}

impl StackJob {
    /// Whether it ships files that have not been uploaded.
    fn lacks_files(&self) -> bool {
        let tasks = self.spec.groups.iter().flat_map(|group| &group.tasks);
        let mut mounts =
            tasks.filter_map(|task| task.run.container()).flat_map(|own| &own.provided);
        mounts.any(|mount| matches!(&mount.source, Provided::Files(files) if files.id.is_none()))
    }
}
