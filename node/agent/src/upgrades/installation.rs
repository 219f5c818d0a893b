//! `DATA/releases`: the binaries that upgrades have installed, and which of them this node runs.
//!
//! The program that a package or a person installed is never changed. It runs the confirmed binary.
//!
//! Invariant: a trial is recorded as failed before it begins, so that returning needs no write.

use std::collections::BTreeSet;
use std::fs::{self, File, Permissions};
use std::io::{self, Read};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use gossip_core::id::NodeId;
use gossip_core::moment::WallTime;
use gossip_core::slot::SlotId;
use gossip_core::upgrade::{BuildId, Earlier, Formats};
use serde::{Deserialize, Serialize};
use starling_api::remote::is_older;

const RECORD: &str = "state.json";
/// Read if the record is damaged.
const RECORD_COPY: &str = "state.json.copy";
const UPLOAD_KEPT_FOR: Duration = Duration::from_secs(60);

/// An installed program of any age reads it, so fields can only be added.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Record {
    /// The program that the service starts.
    pub installed: Option<(PathBuf, BuildId)>,
    pub confirmed: Option<BuildId>,
    /// Its size and its CRC-32.
    pub confirmed_file: Option<(u64, u32)>,
    /// The identity that the fields below belong to.
    pub node: Option<NodeId>,
    /// What `upgrade --undo` returns to.
    pub previous: Option<BuildId>,
    pub held: Option<Formats>,
    /// The fields below are of this attempt.
    pub attempt: Option<u32>,
    pub earlier: Earlier,
    /// The tasks that were healthy before the trial, each with the auction that placed it.
    pub healthy_tasks: BTreeSet<(SlotId, u64)>,
    pub failure: Option<String>,
    pub done_at: Option<WallTime>,
    pub is_finalized: bool,
}

#[derive(Clone, Debug)]
pub struct Installation(PathBuf);

impl Installation {
    pub fn new(data: &Path) -> Self {
        Self(data.join("releases"))
    }

    pub(super) fn directory(&self) -> &Path {
        &self.0
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.join(name.replace(|c: char| !c.is_ascii_alphanumeric() && !".-+".contains(c), "_"))
    }

    pub fn program(&self, build: &BuildId) -> PathBuf {
        self.path(&format!("{}-{}", build.version, build.commit)).join("starling")
    }

    pub(super) fn archive(&self, sha256: &str) -> PathBuf {
        self.path(&format!("{sha256}.tgz"))
    }

    /// Whether this process runs one of these binaries.
    pub fn is_running(&self) -> bool {
        self.0
            .canonicalize()
            .is_ok_and(|own| std::env::current_exe().is_ok_and(|program| program.starts_with(own)))
    }

    /// Without a readable record the installed program runs.
    pub fn record(&self) -> Record {
        let read = |name| -> io::Result<Record> {
            Ok(serde_json::from_slice(&fs::read(self.path(name))?)?)
        };
        match read(RECORD) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => read(RECORD_COPY),
            found => found,
        }
        .unwrap_or_default()
    }

    pub fn update(&self, change: impl FnOnce(&mut Record)) -> io::Result<()> {
        let before = self.record();
        let mut record = before.clone();
        change(&mut record);
        if record == before {
            return Ok(());
        }
        if record.confirmed != before.confirmed {
            record.confirmed_file = self.open_confirmed(&record).and_then(checksum);
        }
        let bytes = serde_json::to_vec_pretty(&record)?;
        [RECORD_COPY, RECORD].iter().try_for_each(|name| write(&self.path(name), &*bytes, 0o644))
    }

    fn open_confirmed(&self, record: &Record) -> Option<File> {
        File::open(self.program(record.confirmed.as_ref()?)).ok()
    }

    /// Whether the confirmed binary is undamaged. It reads the whole file.
    pub fn is_whole(&self) -> bool {
        let record = self.record();
        self.open_confirmed(&record).and_then(checksum) == record.confirmed_file
    }

    /// The same as far as its size and its header show, which delays no command.
    pub fn seems_whole(&self) -> bool {
        let (record, mut magic) = (self.record(), [0; 4]);
        self.open_confirmed(&record).is_some_and(|mut file| {
            let size = file.metadata().ok().map(|found| found.len());
            size == record.confirmed_file.map(|(size, _)| size)
                && file.read_exact(&mut magic).is_ok_and(|()| magic == *b"\x7fELF")
        })
    }

    /// The binary that should run in place of this installed build. A later installation of the same or a
    /// newer version runs itself.
    pub fn successor(&self, own: &BuildId) -> Option<PathBuf> {
        let record = self.record();
        let confirmed = record.confirmed.filter(|confirmed| confirmed != own)?;
        let is_replaced =
            is_older(own, &confirmed) || record.installed.is_some_and(|(_, build)| build == *own);
        (is_replaced && !self.is_running()).then(|| self.program(&confirmed))
    }

    /// An upgrade by hand has no way back, and holds back no feature.
    pub(super) fn note_start(&self, own: &BuildId) -> io::Result<()> {
        let Some(confirmed) = self.record().confirmed.filter(|_| !self.is_running()) else {
            return Ok(());
        };
        let (program, damaged) = (std::env::current_exe()?, self.successor(own));
        let is_fallback = damaged.is_some();
        // It might still pass its self-check, and then would not be unpacked again.
        let _missing = damaged.map(fs::remove_file);
        self.update(|record| {
            record.installed = Some((program, own.clone()));
            if confirmed != *own {
                (record.confirmed, record.previous, record.held, record.failure) =
                    (None, None, None, None);
            }
            // The confirmed binary is damaged, so this node takes the upgrade again.
            if is_fallback {
                record.attempt = None;
            }
        })
    }

    /// A host with a new identity keeps its binary, and has no part in its former cluster's upgrade.
    pub(super) fn note_identity(&self, own: NodeId) -> io::Result<()> {
        self.update(|record| {
            if record.node.is_some_and(|node| node != own) {
                let Record { installed, confirmed, confirmed_file, .. } = record.clone();
                *record = Record { installed, confirmed, confirmed_file, ..Record::default() };
            }
        })
    }

    /// Copies the running binary, because a package may replace its file.
    pub(super) fn keep_running(&self, own: &BuildId) -> io::Result<()> {
        if self.is_running() || (self.record().confirmed.as_ref() == Some(own) && self.is_whole()) {
            return Ok(());
        }
        self.install(own, File::open("/proc/self/exe")?)?;
        let program =
            std::env::current_exe()?.to_string_lossy().trim_end_matches(" (deleted)").into();
        self.update(|record| {
            (record.installed, record.confirmed) = (Some((program, own.clone())), Some(own.clone()))
        })
    }

    pub(super) fn install(&self, build: &BuildId, binary: impl Read) -> io::Result<()> {
        write(&self.program(build), binary, 0o755)
    }

    /// Deletes all but the recorded binaries and these archives. While there are any, recent uploads stay too.
    pub(super) fn prune(&self, archives: &[String]) -> io::Result<()> {
        let Record { confirmed, previous, .. } = self.record();
        let programs = confirmed.iter().chain(&previous).map(|build| self.program(build));
        let kept =
            Vec::from_iter(programs.chain(archives.iter().map(|hash| self.archive(hash))).chain([
                self.path(RECORD),
                self.path(RECORD_COPY),
                std::env::current_exe()?,
            ]));
        for entry in fs::read_dir(&self.0)? {
            let path = entry?.path();
            let is_upload = path.is_file()
                && path.metadata()?.modified()?.elapsed().is_ok_and(|age| age < UPLOAD_KEPT_FOR);
            if (archives.is_empty() || !is_upload)
                && !kept.iter().any(|kept| kept.starts_with(&path))
            {
                fs::remove_file(&path).or_else(|_| fs::remove_dir_all(&path))?;
            }
        }
        Ok(())
    }
}

fn checksum(file: File) -> Option<(u64, u32)> {
    let mut sum = flate2::CrcWriter::new(io::sink());
    let size = io::copy(&mut io::BufReader::with_capacity(1 << 20, file), &mut sum).ok()?;
    Some((size, sum.crc().sum()))
}

/// After a power cut the file is the old one, or whole.
fn write(path: &Path, mut content: impl Read, mode: u32) -> io::Result<()> {
    let directory = path.parent().unwrap_or(path);
    fs::create_dir_all(directory)?;
    fs::set_permissions(directory, Permissions::from_mode(0o755))?;
    let mut file = tempfile::NamedTempFile::new_in(directory)?;
    io::copy(&mut content, file.as_file_mut())?;
    file.as_file().set_permissions(Permissions::from_mode(mode))?;
    file.as_file().sync_all()?;
    file.persist(path)?;
    directory.ancestors().take(2).try_for_each(|changed| File::open(changed)?.sync_all())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_installed_program_yields_unless_it_came_later_and_is_not_older() {
        let data = tempfile::tempdir().expect("a directory");
        let installation = Installation::new(data.path());
        let build = |version: &str, commit: &str| BuildId {
            version: version.into(),
            commit: commit.into(),
        };
        let (first, confirmed) = (build("0.10.0", "a"), build("0.10.0", "../b"));
        assert_eq!(installation.successor(&first), None);
        let record = Record {
            installed: Some((PathBuf::new(), first.clone())),
            confirmed: Some(confirmed.clone()),
            held: Some(Formats::OWN),
            ..Record::default()
        };
        installation.update(|stored| *stored = record).expect("stored");
        for replaced in [first, build("0.9.0", "c"), build("0.10.0-rc.1", "c")] {
            assert_eq!(
                installation.successor(&replaced),
                Some(data.path().join("releases/0.10.0-.._b/starling"))
            );
        }
        for later in [confirmed.clone(), build("0.10.0", "c"), build("1.0.0", "c")] {
            assert_eq!(installation.successor(&later), None);
        }
        fs::write(installation.path(RECORD), "{").expect("damaged");
        installation.note_start(&confirmed).expect("stored");
        assert!(installation.record().held.is_some());
        installation.note_start(&build("1.0.0", "c")).expect("stored");
        assert_eq!(installation.record().held, None);
    }

    #[test]
    fn a_new_identity_keeps_only_the_binary() {
        let data = tempfile::tempdir().expect("a directory");
        let installation = Installation::new(data.path());
        let [old, new] = [1, 2].map(|byte| NodeId::new([byte; 32]));
        let binary = Record { confirmed: Some(super::super::build("a")), ..Record::default() };
        let upgraded = Record {
            node: Some(old),
            held: Some(Formats::OWN),
            attempt: Some(1),
            ..binary.clone()
        };
        installation.update(|stored| *stored = upgraded.clone()).expect("stored");
        for (node, expected) in [(old, upgraded), (new, binary)] {
            installation.note_identity(node).expect("stored");
            assert_eq!(installation.record(), expected);
        }
    }
}
