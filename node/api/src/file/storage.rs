//! The layout of a project volume, and which data of a project is in it.
//!
//! A part is a volume or a relative path of the project. Its name is its path in the project volume.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use gossip_core::container::ProjectVolume;
use gossip_core::id::{ContentHash, NodeId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::types::Complaint;
use crate::volumes::replication::COPIES_MAX;

/// The parts for relative paths start with this.
pub const FILES: &str = "files";
pub const VOLUMES: &str = "volumes/";
pub const PARTS_MAX: usize = 1000;
/// For a live file that is read whole.
pub const EDITED_BYTES_MAX: usize = 16 << 20;

pub fn check_copies(copies: u64) -> Result<u8, Complaint> {
    u8::try_from(copies).ok().filter(|copies| (1..=COPIES_MAX).contains(copies)).ok_or_else(|| {
        Complaint::new("bad_request", format!("a project cannot have {copies} copies"))
            .hint(format!("use 1 to {COPIES_MAX}"))
    })
}

/// The project of a project volume, unless its name was too long for that.
pub fn project_of(volume: &str) -> Option<&str> {
    volume.strip_suffix(ProjectVolume::SUFFIX)
}

pub fn volume_name(project: &str) -> String {
    super::compose::shortened(project, crate::volumes::NAME_BYTES_MAX - ProjectVolume::SUFFIX.len())
        + ProjectVolume::SUFFIX
}

pub fn volume_part(volume: &str) -> String {
    format!("{VOLUMES}{volume}")
}

/// The directory of a service's anonymous volumes.
pub fn service_part(service: &str) -> String {
    format!("{}{service}", ProjectVolume::ANONYMOUS)
}

pub fn anonymous_part(service: &str, target: &str) -> String {
    format!("{}/{:.16}", service_part(service), ContentHash::of(target.as_bytes()).to_string())
}

/// `./data` is `files/data`, and `../data` is `files-1/data`. A directory above the project has none.
pub fn file_part(directory: &Path, path: &Path) -> Option<String> {
    let mut inside = directory
        .ancestors()
        .enumerate()
        .filter_map(|(up, above)| Some((up, path.strip_prefix(above).ok()?.to_str()?)));
    match inside.next()? {
        (0, "") => Some(FILES.to_owned()),
        (0, rest) => Some(format!("{FILES}/{rest}")),
        (_, "") => None,
        (up, rest) => Some(format!("{FILES}-{up}/{rest}")),
    }
}

pub fn is_part(name: &str) -> bool {
    ProjectVolume::is_valid_path(name)
        && [FILES, VOLUMES, ProjectVolume::ANONYMOUS].iter().any(|start| name.starts_with(start))
}

pub fn is_within(part: &str, outer: &str) -> bool {
    Path::new(part).starts_with(outer)
}

/// Where a part is while it is outside the project volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Original {
    Volume(String),
    Path(#[schemars(with = "String")] NodeId, PathBuf),
}

impl std::fmt::Display for Original {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Volume(name) => write!(f, "volume {name}"),
            Self::Path(_, path) => path.display().fmt(f),
        }
    }
}

/// Where the services of an `up` expect a part.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Part {
    pub is_inside: bool,
    /// Null if there is nothing to copy.
    pub original: Option<Original>,
}

pub type Parts = BTreeMap<String, Part>;

/// Whether the live data of each part is in the project volume. The innermost entry decides.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Layout(pub BTreeMap<String, bool>);

/// A copy into the project volume, or out of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Move {
    pub part: String,
    pub original: Original,
    pub is_inward: bool,
}

impl Layout {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn has(&self, part: &str) -> bool {
        Path::new(part).ancestors().find_map(|outer| self.0.get(outer.to_str()?)) == Some(&true)
    }

    pub fn inside(&self) -> impl Iterator<Item = &String> {
        self.0.iter().filter(|(_, is_inside)| **is_inside).map(|(part, _)| part)
    }

    pub fn inside_below(&self, outer: &str) -> BTreeSet<String> {
        self.inside().filter(|part| is_within(part, outer)).cloned().collect()
    }

    /// The copies that these wishes need, and the layout after them.
    pub fn plan(&self, wanted: &Parts) -> (Vec<Move>, Self) {
        let mut all = wanted.clone();
        // A directory takes along what was mounted from it before.
        for (outer, Part { is_inside, original }) in wanted {
            let Some(Original::Path(node, path)) = original else { continue };
            for inner in self.0.keys() {
                if let Ok(rest) = Path::new(inner).strip_prefix(outer) {
                    all.entry(inner.clone()).or_insert(Part {
                        is_inside: *is_inside,
                        original: Some(Original::Path(*node, path.join(rest))),
                    });
                }
            }
        }
        let (mut moves, mut next) = (Vec::<Move>::new(), self.clone());
        for (part, Part { is_inside, original }) in all {
            next.0.insert(part.clone(), is_inside);
            let is_covered = moves.iter().any(|outer| {
                matches!(outer.original, Original::Path(..)) && is_within(&part, &outer.part)
            });
            let original = original.filter(|original| {
                self.has(&part) != is_inside
                    && !(is_covered && matches!(original, Original::Path(..)))
            });
            moves.extend(original.map(|original| Move { part, original, is_inward: is_inside }));
        }
        let inside = Vec::from_iter(next.inside().cloned());
        next.0.retain(|part, _| inside.iter().any(|outer| is_within(part, outer)));
        (moves, next)
    }
}

/// Creates a project's volume if it is missing, and makes room in it.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Reservation {
    pub copies: u8,
    pub bytes: u64,
    /// A new volume's primary is the project's home, not the least loaded node.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stays_home: bool,
}

#[derive(Clone, Debug, Deserialize, JsonSchema)]
pub struct FileQuery {
    /// Relative to the volume.
    pub path: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn paths(parts: &[&str], is_inside: bool) -> Parts {
        let original =
            |part| Some(Original::Path(NodeId::new([1; 32]), Path::new("/app").join(part)));
        parts
            .iter()
            .map(|part| ((*part).to_owned(), Part { is_inside, original: original(part) }))
            .collect()
    }

    #[test]
    fn only_an_admin_of_the_home_makes_its_paths_outdated() {
        let mut record = crate::file::project::StorageRecord::default();
        let all = ["files/a/own", "files/a/other", "files/b"];
        for (wanted, is_admin, outdated) in [
            ("files/a/own", true, &all[..1]),
            ("files/a", false, &all[..1]),
            ("files/a/other", false, &all[..1]),
            ("files/a/own", false, &all[..1]),
            ("files", false, &all[..1]),
            ("files/a", true, &all[..2]),
            ("files", true, &all[..]),
        ] {
            let parts = paths(&[wanted], true);
            record.note_parts(&parts, is_admin);
            record.layout = record.layout.plan(&parts).1;
            let is_outdated = |part: &&str| record.layout.has(part) && !record.remote.has(part);
            assert_eq!(Vec::from_iter(all.into_iter().filter(is_outdated)), outdated, "{wanted}");
        }
    }

    #[test]
    fn data_is_copied_once_and_only_if_it_is_elsewhere() {
        for (before, wanted, is_inside, copied) in [
            (
                &[][..],
                &["files/a", "files/a/b", "files/ab"][..],
                true,
                &["files/a", "files/ab"][..],
            ),
            (&["files/a"], &["files/a", "files/a/b"], true, &[]),
            (&["files/a", "files/a/b"], &["files/a"], false, &["files/a"]),
            (&["files/a/b"], &["files/a"], false, &["files/a/b"]),
            (&["files/a"], &["files/a/b"], false, &["files/a/b"]),
        ] {
            let (_, layout) = Layout::default().plan(&paths(before, true));
            let (moves, next) = layout.plan(&paths(wanted, is_inside));
            assert_eq!(Vec::from_iter(moves.iter().map(|step| &step.part)), copied);
            assert!(wanted.iter().all(|part| next.has(part) == is_inside));
            assert_eq!(next.plan(&paths(wanted, is_inside)), (Vec::new(), next));
        }
    }
}
