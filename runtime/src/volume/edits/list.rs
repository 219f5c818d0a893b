//! The list of a delivery's files, which is the first entry of its tar archive. The contents of the
//! files and links follow in order.
//!
//! Invariant: decoding stops at a limit, so a list cannot exhaust the memory of the volume's node.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io::{self, Read};
use std::marker::PhantomData;

use serde::de::{MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

use super::{FILES_MAX, Version, too_large};

const LIST_BYTES_MAX: u64 = 64 << 20;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Edits {
    pub(super) at: i64,
    /// The paths that containers mount.
    #[serde(deserialize_with = "paths")]
    pub(super) mounts: BTreeSet<String>,
    #[serde(deserialize_with = "files")]
    pub(super) files: BTreeMap<String, Edit>,
    /// Some of the paths that the checkout lacks, and may not delete.
    #[serde(deserialize_with = "paths")]
    pub(super) deleted: BTreeSet<String>,
    /// The paths that the checkout has deleted.
    #[serde(default, deserialize_with = "paths")]
    pub(super) removed: BTreeSet<String>,
    /// The unchanged files whose records get this checkout as a holder, each with its commit.
    #[serde(default, deserialize_with = "files")]
    pub(super) held: BTreeMap<String, Option<u64>>,
    pub(super) checkout: Option<u32>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Edit {
    pub(super) version: Version,
    pub(super) owner: (u32, u32),
    pub(super) action: Action,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) committed: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Action {
    Record,
    Write,
    /// Even if a task has changed it.
    Overwrite,
    /// Only if the live file has this hash. The history treats it as a task's write.
    Rewrite(u64),
}

impl Edit {
    pub(super) fn has_content(&self) -> bool {
        self.action != Action::Record && !self.version.kind().is_dir()
    }
}

impl Edits {
    pub(super) fn check_size(bytes: u64) -> io::Result<()> {
        let why = || format!("the list of its files is larger than {} MiB", LIST_BYTES_MAX >> 20);
        let too_large = || io::Error::new(io::ErrorKind::FileTooLarge, why());
        (bytes <= LIST_BYTES_MAX).then_some(()).ok_or_else(too_large)
    }

    /// The size of the input must have been checked.
    pub(super) fn read(input: impl Read, prefix: &str) -> io::Result<Self> {
        let edits: Self = serde_json::from_reader(io::BufReader::new(input))?;
        let is_plain = |path: &str| {
            path.is_empty() || path.split('/').all(|name| !["", ".", ".."].contains(&name))
        };
        let mut changed = edits.files.keys().chain(&edits.removed);
        match changed.find(|path| !path.starts_with(prefix) || !is_plain(path)) {
            Some(path) => Err(io::Error::other(format!("{path:.200} is no path of a checkout"))),
            None => Ok(edits),
        }
    }
}

/// Decodes the list of a delivery and encodes it again, for the fuzzer.
pub fn reencode_list(bytes: &[u8]) -> io::Result<Vec<u8>> {
    Ok(serde_json::to_vec(&Edits::read(bytes, "")?)?)
}

fn paths<'de, D: Deserializer<'de>>(input: D) -> Result<BTreeSet<String>, D::Error> {
    input.deserialize_seq(Bounded::<BTreeSet<String>>(PhantomData))
}

fn files<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    input: D,
) -> Result<BTreeMap<String, T>, D::Error> {
    input.deserialize_map(Bounded::<BTreeMap<String, T>>(PhantomData))
}

/// Decodes a collection of at most [`FILES_MAX`] items.
struct Bounded<C>(PhantomData<C>);

fn collect<T, C: Default + Extend<T>, E: serde::de::Error>(
    mut next: impl FnMut() -> Result<Option<T>, E>,
) -> Result<C, E> {
    let mut all = C::default();
    for _ in 0..=FILES_MAX {
        let Some(item) = next()? else { return Ok(all) };
        all.extend([item]);
    }
    Err(E::custom(too_large("the delivery has")))
}

impl<'de> Visitor<'de> for Bounded<BTreeSet<String>> {
    type Value = BTreeSet<String>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list of paths")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Self::Value, A::Error> {
        collect(|| items.next_element::<String>())
    }
}

impl<'de, T: Deserialize<'de>> Visitor<'de> for Bounded<BTreeMap<String, T>> {
    type Value = BTreeMap<String, T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("edits by path")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Self::Value, A::Error> {
        collect(|| entries.next_entry::<String, T>())
    }
}
