//! Verifies a release, and puts its binary beside the running one.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use flate2::read::GzDecoder;
use gossip_core::fact::{LEVEL, LEVEL_MIN, PREVIOUS_RELEASE};
use gossip_core::upgrade::{Action, BuildId, SignedManifest, Software, Upgrade};
use starling_api::remote::{FileKind, Manifest, ReleaseFile, is_older};
use tokio::process::Command;

use super::archives::check_space;
use super::{Error, Installation, Record, Upgrades, blocking};

const CHECK_WITHIN: Duration = Duration::from_secs(60);

/// The key of the running agent's feature level among the formats. 6799d1ba does not send it.
const LEVEL_KEY: &str = "level";

pub(super) enum Unstaged {
    /// It may work later, as after a full disk or a partition.
    Delayed(Error),
    /// This host's keys or architecture rule it out. It is checked again, because root may add a key.
    Untrusted(String),
    Refused(Error),
}

/// The formats of a node's own files.
fn formats() -> BTreeMap<&'static str, u32> {
    [("journal", gossip::JOURNAL_FORMAT), ("mirror state", mirror::STATE_FORMAT)]
        .into_iter()
        .chain(runtime::FORMATS)
        .collect()
}

/// Whether a build with these formats could read what this one writes. A build that changes a format
/// must keep writing the old one while [`Record::held`] is set, and accept it here.
pub fn check_formats(json: &str) -> Result<(), String> {
    let theirs: BTreeMap<String, u32> =
        serde_json::from_str(json).map_err(|error| error.to_string())?;
    let newer = formats().into_iter().find(|(name, own)| theirs.get(*name) < Some(own));
    newer.map_or(Ok(()), |(name, own)| {
        Err(format!("the running release cannot read format {own} of the {name}"))
    })
}

/// Whether this build can follow the agent that sent these formats, and its mirror daemon.
pub fn check_previous(json: &str, data: &Path) -> Result<(), String> {
    let theirs: BTreeMap<String, u32> =
        serde_json::from_str(json).map_err(|error| error.to_string())?;
    match theirs.get(LEVEL_KEY) {
        Some(level) if *level < LEVEL_MIN => {
            Err(format!("the running release is too old; install {PREVIOUS_RELEASE} first"))
        }
        // Later agents also check their own build, for `--daemons`, and that must pass.
        None if mirror::Store::new(&data.join("run")).has_outdated_daemon() => {
            Err("the mirror daemon is older than its agent; run `starling upgrade --undo`, \
                then `starling upgrade --daemons`, and upgrade again"
                .to_owned())
        }
        _ => Ok(()),
    }
}

/// The archive that a node with this build and these keys would install.
pub(super) fn archive_for(
    release: &SignedManifest,
    build: &BuildId,
    software: &Software,
) -> Result<ReleaseFile, String> {
    let manifest = Manifest::verify(release, &software.release_keys).map_err(|error| {
        format!("{error}; root sets a node's keys with `starling up --release-key`")
    })?;
    if is_older(&manifest.build, build) {
        return Err(format!("{} is older than its {build}", manifest.build));
    }
    manifest
        .file(FileKind::Archive, &software.architecture)
        .cloned()
        .ok_or_else(|| format!("the release has no archive for {}", software.architecture))
}

fn unpack(installation: &Installation, file: &ReleaseFile, build: &BuildId) -> io::Result<()> {
    let mut archive =
        tar::Archive::new(GzDecoder::new(File::open(installation.archive(&file.sha256))?));
    for entry in archive.entries()? {
        let entry = entry?;
        if entry.path()?.ends_with("bin/starling") {
            check_space(installation.directory(), entry.size())?;
            return installation.install(build, entry);
        }
    }
    Err(io::Error::other("the archive has no bin/starling"))
}

impl Upgrades {
    pub(super) async fn stage(self, upgrade: Upgrade, target: BuildId) -> Result<(), Unstaged> {
        let on_disk = |error: io::Error| match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
                Unstaged::Delayed(error.into())
            }
            _ => Unstaged::Refused(error.into()),
        };
        if let Some(release) = upgrade.release.filter(|_| upgrade.action == Action::Install) {
            let software = super::software(&Record::default(), &self.agent.facts.release_keys);
            let file =
                archive_for(&release, &self.build, &software).map_err(Unstaged::Untrusted)?;
            self.fetch(&file).await.map_err(Unstaged::Delayed)?;
            let (installation, build) = (self.installation.clone(), target.clone());
            if self.check_program(&build).await.is_err() {
                blocking(move || unpack(&installation, &file, &build)).await.map_err(on_disk)?;
            }
        }
        let Self { installation, build, .. } = self.clone();
        let keep = move || {
            if !installation.program(&build).exists() {
                check_space(installation.directory(), std::fs::metadata("/proc/self/exe")?.len())?;
            }
            installation.keep_running(&build)
        };
        blocking(keep).await.map_err(on_disk)?;
        // Last, because it also brings the binary into the page cache.
        self.check_program(&target).await.map_err(|why| {
            Unstaged::Refused(format!("{target} failed its self-check: {why}").into())
        })
    }

    async fn check_program(&self, build: &BuildId) -> Result<(), Error> {
        let mut formats = formats();
        formats.insert(LEVEL_KEY, LEVEL);
        let mut command = Command::new(self.installation.program(build));
        command
            .arg("--data")
            .arg(&self.agent.facts.data)
            .arg("upgrade-check")
            .arg(serde_json::to_string(&formats)?)
            .stdin(Stdio::null())
            .kill_on_drop(true);
        let output = tokio::time::timeout(CHECK_WITHIN, command.output()).await??;
        if !output.status.success() {
            return Err(format!(
                "{}: {}",
                output.status,
                String::from_utf8_lossy(&output.stderr).trim()
            )
            .into());
        }
        let found: BuildId = serde_json::from_slice(&output.stdout)?;
        if found == *build { Ok(()) } else { Err(format!("the binary is {found}").into()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_build_refuses_to_follow_an_outdated_agent_or_mirror_daemon() -> io::Result<()> {
        let data = tempfile::tempdir()?;
        let check = |json: &str| check_previous(json, data.path());
        let at_level = |level: u32| check(&serde_json::json!({ "level": level }).to_string());
        assert!(at_level(LEVEL_MIN - 1).is_err());

        let volume = data.path().join("run/mirrors/0000000000000001");
        std::fs::create_dir_all(&volume)?;
        assert_eq!(check("{}"), Ok(()));
        // A directory on another file system counts as mounted.
        std::fs::create_dir(data.path().join("run/volumes"))?;
        std::os::unix::fs::symlink(
            "/proc",
            data.path().join("run/volumes/.mirror-0000000000000001"),
        )?;
        assert!(check("{}").is_err_and(|why| why.contains("starling upgrade --daemons")));
        assert_eq!(at_level(LEVEL), Ok(()));
        File::create(volume.join("checksums"))?;
        assert_eq!(check("{}"), Ok(()));
        Ok(())
    }

    #[test]
    fn a_build_refuses_to_follow_one_that_cannot_read_its_files() {
        let check = |formats| check_formats(&serde_json::json!(formats).to_string());
        assert_eq!(check(formats()), Ok(()));
        for (name, own) in formats() {
            let mut older = formats();
            older.insert(name, own - 1);
            assert!(check(older).is_err(), "{name}");
        }
    }
}
