//! The directory of an export while it is written. Only root can enter it, because it has secrets.

use std::fs::{self, File, Permissions};
use std::io::{self, PipeWriter};
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use runtime::volume::subtree::{self, Staging};
use starling_api::types::Complaint;
use tokio::io::AsyncWriteExt as _;
use tokio::task::JoinHandle;

use super::refused;
use crate::cli::errors::Failed;
use crate::client::Download;

/// Dropping it deletes it.
pub(super) struct Directory {
    draft: tempfile::TempDir,
    wanted: PathBuf,
}

fn unwritten(path: impl AsRef<Path>, error: io::Error) -> Failed {
    let complaint = Complaint::new("output", format!("cannot export {}", path.as_ref().display()));
    complaint.because(error).hint("check the destination and its free space").into()
}

async fn joined(work: JoinHandle<io::Result<()>>) -> io::Result<()> {
    work.await.map_err(io::Error::other).flatten()
}

impl Directory {
    pub(super) fn new(wanted: PathBuf) -> Result<Self, Failed> {
        if wanted.symlink_metadata().is_ok() {
            return Err(refused(format!("{} exists", wanted.display()), "name a new directory"));
        }
        let draft = tempfile::Builder::new()
            .prefix(".starling-export-")
            .permissions(Permissions::from_mode(0o700))
            .tempdir_in(wanted.with_file_name(""));
        Ok(Self { draft: draft.map_err(|error| unwritten(&wanted, error))?, wanted })
    }

    pub(super) fn path(&self) -> &Path {
        self.draft.path()
    }

    /// Fails for a link, which Docker would follow on the host.
    pub(super) fn has(&self, path: &str) -> Result<bool, Failed> {
        let found = File::open(self.path()).and_then(|root| subtree::open(root.as_fd(), path));
        Ok(found.map_err(|error| unwritten(path, error))?.is_some())
    }

    /// Any user of a container can read the file.
    pub(super) fn write(&self, path: &str, text: &str) -> Result<(), Failed> {
        let file = self.path().join(path);
        fs::create_dir_all(file.with_file_name(""))
            .and_then(|()| fs::write(&file, text))
            .and_then(|()| fs::set_permissions(&file, Permissions::from_mode(0o644)))
            .map_err(|error| unwritten(path, error))
    }

    /// Returns a pipe for the archive that becomes this path.
    fn receive(
        &self,
        path: &str,
        is_file: bool,
    ) -> io::Result<(PipeWriter, JoinHandle<io::Result<()>>)> {
        let ((reader, writer), root, path) =
            (io::pipe()?, File::open(self.path())?, path.to_owned());
        let work = move || {
            let (mut staging, mut reader) =
                (Staging::new(root.as_fd())?, io::BufReader::new(reader));
            staging.unpack(&mut reader, is_file)?;
            io::copy(&mut reader, &mut io::sink())?;
            staging.exchange(&path)
        };
        Ok((writer, tokio::task::spawn_blocking(work)))
    }

    pub(super) async fn unpack(&self, mut archive: Download, path: &str) -> Result<(), Failed> {
        let (writer, unpacking) = self.receive(path, false)?;
        let mut writer = tokio::fs::File::from_std(OwnedFd::from(writer).into());
        // The unpacking reports why it has stopped reading.
        let feed = async move {
            while let Some(piece) = archive.next().await?
                && writer.write_all(&piece).await.is_ok()
            {}
            let _reported = writer.flush().await;
            Ok::<_, Failed>(())
        };
        let (fed, unpacked) = (feed.await, joined(unpacking).await);
        fed.and(unpacked.map_err(|error| unwritten(path, error)))
    }

    /// Copies a file or a directory of this machine.
    pub(super) async fn copy(&self, source: &Path, path: &str) -> Result<(), Failed> {
        let real = source.canonicalize().map_err(|error| unwritten(source, error))?;
        if self.path().canonicalize()?.starts_with(&real) {
            let why = format!("the project mounts {}", source.display());
            return Err(refused(why, "name a directory outside it"));
        }
        let (writer, unpacking) = self.receive(path, real.is_file())?;
        let pack = move || {
            let (parent, name) = (File::open(real.with_file_name(""))?, real.file_name());
            let name = name.unwrap_or_default().to_string_lossy();
            subtree::export(parent.as_fd(), &name, io::BufWriter::new(writer))
        };
        let (packed, unpacked) =
            (joined(tokio::task::spawn_blocking(pack)).await, joined(unpacking).await);
        match packed {
            Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error),
            packed => unpacked.and(packed),
        }
        .map_err(|error| unwritten(source, error))
    }

    pub(super) fn finish(self) -> Result<(), Failed> {
        let name = || {
            let root = File::open(self.path())?;
            rustix::fs::syncfs(&root)?;
            fs::rename(self.path(), &self.wanted)?;
            Ok(rustix::fs::syncfs(&root)?)
        };
        name().map_err(|error| unwritten(&self.wanted, error))
    }
}
