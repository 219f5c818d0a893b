//! A directory on an SFTP server, reached through the `ssh` program.
//!
//! A file is uploaded under a random name and then linked to its own, which fails if that is taken.

use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use openssh_sftp_client::error::SftpErrorKind;
use openssh_sftp_client::{Error, Sftp, SftpOptions};
use runtime::ssh::Login;
use tokio::io::AsyncReadExt as _;
use tokio::process::{Child, Command};

use super::SftpAddress;
use super::remote::OBJECT_BYTES_MAX;
use super::store::unfit;

const MESSAGE_BYTES_MAX: u64 = 4096;

pub(super) struct Session {
    sftp: Sftp,
    destination: String,
    directory: PathBuf,
    _ssh: (Child, Login),
}

fn ssh() -> Command {
    let mut command = Command::new("ssh");
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    command
}

fn is_absent(error: &Error) -> bool {
    matches!(error, Error::SftpError(SftpErrorKind::NoSuchFile, _))
}

fn failed(action: &str, path: &Path, error: Error) -> io::Error {
    let cause = match error {
        Error::SftpError(_, message) => message.get().0.to_owned(),
        Error::BackgroundTaskFailure(_) => "the connection was closed".to_owned(),
        other => other.to_string(),
    };
    io::Error::other(format!("cannot {action} {}: {cause}", path.display()))
}

impl Session {
    pub(super) async fn open(address: &SftpAddress) -> io::Result<Self> {
        let SftpAddress { destination, directory, key, known_hosts } = address;
        let login = Login::new(key.as_ref().map(|key| &*key.0), known_hosts.as_deref())?;
        let options = ["-oConnectTimeout=4", "-oServerAliveInterval=15", "-oControlPath=none"];
        let started =
            ssh().args(&login.options).args(options).args([destination, "-s", "sftp"]).spawn();
        let mut child = started.map_err(|error| {
            io::Error::other(format!("cannot start ssh: {error}; install the OpenSSH client"))
        })?;
        let ((input, output), mut errors) = (child.stdin.take().zip(child.stdout.take()))
            .zip(child.stderr.take())
            .ok_or(io::ErrorKind::BrokenPipe)?;
        let sftp = match Sftp::new(input, output, SftpOptions::default()).await {
            Ok(sftp) => sftp,
            Err(error) => {
                let mut text = Vec::new();
                (&mut errors).take(MESSAGE_BYTES_MAX).read_to_end(&mut text).await?;
                let text = String::from_utf8_lossy(&text);
                // The line before the refusal may say that the key is unusable.
                let lines =
                    Vec::from_iter(text.lines().map(str::trim).filter(|own| !own.is_empty()));
                let last = lines[lines.len().saturating_sub(2)..].join("; ");
                return Err(io::Error::other(if last.is_empty() {
                    error.to_string()
                } else {
                    last
                }));
            }
        };
        tokio::spawn(async move { tokio::io::copy(&mut errors, &mut tokio::io::sink()).await });
        if !sftp.support_hardlink() || !sftp.support_fsync() {
            return Err(unfit("its SFTP server lacks OpenSSH's hardlink or fsync extension"));
        }
        let (destination, directory) = (destination.clone(), directory.into());
        Ok(Self { sftp, destination, directory, _ssh: (child, login) })
    }

    /// The destination may be an alias of the user's configuration.
    pub(super) async fn host(&self) -> io::Result<String> {
        let output = ssh().args(["-G", &self.destination]).output().await?;
        let text = String::from_utf8_lossy(&output.stdout);
        let host = text.lines().find_map(|line| line.strip_prefix("hostname "));
        host.map(str::to_owned).ok_or_else(|| io::Error::other("`ssh -G` does not name its host"))
    }

    pub(super) async fn read(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        let (path, mut bytes) = (self.directory.join(name), Vec::new());
        let read = async {
            let mut file = self.sftp.open(&path).await?;
            while bytes.len() <= OBJECT_BYTES_MAX
                && let Some(part) = file.read(OBJECT_BYTES_MAX as u32, Default::default()).await?
                && !part.is_empty()
            {
                bytes.extend(part);
            }
            Ok(())
        };
        match read.await {
            Ok(()) => Ok(Some(bytes)),
            Err(error) if is_absent(&error) => Ok(None),
            Err(error) => Err(failed("read", &path, error)),
        }
    }

    pub(super) async fn create(&self, name: &str, bytes: &[u8]) -> io::Result<bool> {
        let upload = self.directory.join(format!("upload-{:016x}", rand::random::<u64>()));
        let result = self.link_upload(&upload, &self.directory.join(name), bytes).await;
        let _only_litter = self.sftp.fs().remove_file(&upload).await;
        result
    }

    async fn link_upload(&self, upload: &Path, path: &Path, bytes: &[u8]) -> io::Result<bool> {
        let cannot_write = |error| failed("write to", &self.directory, error);
        let mut file = match self.sftp.create(upload).await {
            Err(error) if is_absent(&error) => {
                self.create_directory().await?;
                self.sftp.create(upload).await
            }
            opened => opened,
        }
        .map_err(cannot_write)?;
        file.write_all(bytes).await.map_err(cannot_write)?;
        file.sync_all().await.map_err(cannot_write)?;
        if let Err(error) = self.sftp.fs().hard_link(upload, path).await {
            // Version 3 of the protocol has no code for a name that is taken.
            return match self.sftp.fs().metadata(path).await {
                Ok(_) => Ok(false),
                Err(_) => Err(failed("make a hard link in", &self.directory, error)),
            };
        }
        file.sync_all().await.map(|()| true).map_err(cannot_write)
    }

    async fn create_directory(&self) -> io::Result<()> {
        for path in Vec::from_iter(self.directory.ancestors()).into_iter().rev().skip(1) {
            if let Err(error) = self.sftp.fs().create_dir(path).await
                && self.sftp.fs().metadata(path).await.is_err()
            {
                return Err(failed("create", path, error));
            }
        }
        Ok(())
    }

    pub(super) async fn remove(&self, name: &str) -> io::Result<()> {
        let path = self.directory.join(name);
        match self.sftp.fs().remove_file(&path).await {
            Err(error) if !is_absent(&error) => Err(failed("delete", &path, error)),
            _ => Ok(()),
        }
    }
}
