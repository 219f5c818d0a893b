//! Finds the files that define a project, and lets backups read them. Blocks.
//!
//! Docker Compose does not say which files it has read. So any word of a Compose file that names a
//! small file in the project's directory counts, as `env_file`, `include` and `extends` do.

use std::collections::{BTreeSet, VecDeque};
use std::fs;
use std::path::{Path, PathBuf};

use gossip_core::container::{Use, normalize_path};
use runtime::input;
use starling_api::file::FILE_BYTES_MAX;

use crate::host::grants::Grants;

const FILES_MAX: usize = 64;

pub(super) fn record(
    grants: &Grants,
    uid: u32,
    directory: &Path,
    compose: &[PathBuf],
) -> BTreeSet<String> {
    let is_own = |path: &str| grants.review(uid, &[(path.to_owned(), Use::Read)]).is_ok();
    let all = find(directory, compose, is_own);
    for error in all.iter().filter_map(|path| grants.allow_backups(uid, path).err()) {
        tracing::warn!(%error, "cannot allow backups to read a file of the project");
    }
    all
}

pub(super) fn find(
    directory: &Path,
    compose: &[PathBuf],
    may_read: impl Fn(&str) -> bool,
) -> BTreeSet<String> {
    let is_env = |name: &str| name.starts_with(".env") || name.ends_with(".env");
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let env_files = entries.filter(|entry| entry.file_name().to_str().is_some_and(is_env));
    let mut queue: VecDeque<_> =
        compose.iter().cloned().chain(env_files.map(|entry| entry.path())).collect();
    let mut all = BTreeSet::new();
    while let Some(path) = queue.pop_front().filter(|_| all.len() < FILES_MAX) {
        let text = normalize_path(&path.to_string_lossy());
        let is_small = path
            .metadata()
            .is_ok_and(|found| found.is_file() && found.len() <= FILE_BYTES_MAX as u64);
        let is_yaml = compose.contains(&path) || text.ends_with(".yaml") || text.ends_with(".yml");
        if is_small && path.is_absolute() && may_read(&text) && all.insert(text) && is_yaml {
            let content = input::read_text_file(&path, FILE_BYTES_MAX).unwrap_or_default();
            let words: BTreeSet<_> =
                content.split(|c: char| c.is_whitespace() || "\"',[]{}".contains(c)).collect();
            let bases = [directory, path.parent().unwrap_or(directory)];
            for word in words {
                let named = bases
                    .map(|base| PathBuf::from(normalize_path(&base.join(word).to_string_lossy())));
                let is_meant = |named: &PathBuf| named.starts_with(directory) || is_env(word);
                queue.extend(named.into_iter().filter(|named| is_meant(named) && named.is_file()));
            }
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn named_files_and_env_files_are_found() -> std::io::Result<()> {
        let root = tempfile::tempdir()?;
        let path = |name: &str| root.path().join(name);
        fs::create_dir(path("db"))?;
        let wanted = [
            (
                "compose.yaml",
                "include: [db/db.yml]\nenv_file: './web.vars'\ncommand: cat /etc/passwd",
            ),
            ("db/db.yml", "include: [../compose.yaml]\nenv_file:\n- path: vars"),
            ("db/vars", "notes"),
            ("web.vars", ""),
            (".env", ""),
        ];
        wanted
            .iter()
            .chain(&[("notes", "")])
            .try_for_each(|(name, text)| fs::write(path(name), text))?;
        let expected = wanted.map(|(name, _)| path(name).display().to_string());
        assert_eq!(find(root.path(), &[path("compose.yaml")], |_| true), expected.into());
        Ok(())
    }
}
