//! The agent's calls to the daemon. Every method blocks.

use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::control::Request;
use crate::frames::{encode, read_value, write_value};
use crate::{CheckpointStatus, Config, NewCheckpoint, Plan, Presence, Rollback, Status, Store};

/// The daemon may be waiting for its disk.
const REPLY_WITHIN: Duration = Duration::from_secs(30);
/// What programs need to reach a server outside the cluster.
pub const INHERITED: [&str; 11] = [
    "PATH",
    "HOME",
    "TMPDIR",
    "HTTP_PROXY",
    "HTTPS_PROXY",
    "NO_PROXY",
    "http_proxy",
    "https_proxy",
    "no_proxy",
    "SSL_CERT_FILE",
    "SSL_CERT_DIR",
];
pub(crate) const LOG: &str = "daemon.log";

#[derive(Clone, Debug)]
pub struct Client {
    pub store: Store,
    pub config: Config,
}

impl Client {
    /// Starts the daemon if none runs, and replaces an outdated one that serves no volume.
    pub fn apply(&self, plan: Plan) -> io::Result<Status> {
        let request = Request::Apply(plan);
        match self.call(&request) {
            Ok(status) if self.is_outdated(&status) => self.quit(false)?,
            Err(error) if is_absent(&error) => {}
            result => return result,
        }
        self.start()?;
        self.call(&request)
    }

    fn is_outdated(&self, status: &Status) -> bool {
        let is_idle = status.volumes.values().all(|volume| !volume.is_exported);
        status.node != self.config.node
            || status.listen != self.config.listen
            || (is_idle && status.commit != self.config.commit)
    }

    /// Returns the file that stands for the volume's blocks.
    pub(crate) fn export(&self, id: u64) -> io::Result<PathBuf> {
        let name = device_name();
        self.call(&Request::Export(id, name.clone())).map(|_| self.store.directory(id).join(name))
    }

    /// Returns the file that stands for the volume's present blocks.
    pub(crate) fn snapshot(&self, id: u64) -> io::Result<PathBuf> {
        let name = device_name();
        self.call(&Request::Snapshot(id, name.clone()))?;
        Ok(self.store.snapshot_directory(id).join(name))
    }

    pub(crate) fn check_snapshot(&self, id: u64) -> io::Result<()> {
        self.call(&Request::CheckSnapshot(id)).map(drop)
    }

    pub(crate) fn commit_snapshot(&self, id: u64) -> io::Result<()> {
        self.call(&Request::CommitSnapshot(id)).map(drop)
    }

    pub fn checkpoints(&self, id: u64) -> io::Result<Vec<CheckpointStatus>> {
        // After a start, a copy that is not open yet must not seem to have none.
        let status = self.call(&Request::Status)?.volumes.remove(&id);
        let status = status.filter(|own| own.size.is_some());
        Ok(status.ok_or_else(|| io::Error::other("its copy is not open"))?.checkpoints)
    }

    pub fn add_checkpoint(&self, id: u64, new: NewCheckpoint) -> io::Result<()> {
        self.call(&Request::Checkpoint(id, new)).map(drop)
    }

    pub fn remove_checkpoint(&self, id: u64, checkpoint: u64) -> io::Result<()> {
        self.call(&Request::RemoveCheckpoint(id, checkpoint)).map(drop)
    }

    /// The volume must not be mounted. The inner error is final, and has changed nothing.
    pub fn roll_back(&self, id: u64, rollback: Rollback) -> io::Result<Result<(), String>> {
        self.call(&Request::RollBack(id, rollback)).map(|status| status.refusal.map_or(Ok(()), Err))
    }

    pub fn promote(&self, id: u64) -> io::Result<Status> {
        self.call(&Request::Promote(id))
    }

    pub fn discard(&self, id: u64) -> io::Result<Status> {
        self.call(&Request::Discard(id))
    }

    pub fn verify(&self, id: u64) -> io::Result<Status> {
        self.call(&Request::Verify(id))
    }

    /// Tells the other nodes of each volume how far this node's shutdown has come.
    pub fn announce(&self, presence: Presence) -> io::Result<Status> {
        self.call(&Request::Announce(presence))
    }

    pub fn quit(&self, hands_over: bool) -> io::Result<()> {
        self.call(&Request::Quit { hands_over })
            .err()
            .filter(|error| !is_absent(error))
            .map_or(Ok(()), Err)
    }

    fn call(&self, request: &Request) -> io::Result<Status> {
        let mut stream = self.store.with_socket(UnixStream::connect)?;
        let is_long = matches!(request, Request::RollBack(..));
        stream.set_read_timeout((!is_long).then_some(REPLY_WITHIN))?;
        stream.set_write_timeout(Some(REPLY_WITHIN))?;
        write_value(&mut stream, request)?;
        read_value::<Result<Status, String>>(&mut stream)?.map_err(io::Error::other)
    }

    fn start(&self) -> io::Result<()> {
        self.store.create()?;
        let log = File::options().create(true).append(true).open(self.store.root().join(LOG))?;

        let mut command = Command::new("/proc/self/exe");
        command
            .arg0("starling")
            .arg("mirror-daemon")
            .arg(self.store.runtime())
            .env_clear()
            .envs(std::env::vars_os().filter(|(name, _)| INHERITED.iter().any(|own| name == own)))
            .current_dir("/");
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(log).spawn()?;
        child.stdin.take().map(|mut stdin| stdin.write_all(&encode(&self.config)?)).transpose()?;
        match child.wait_with_output()?.stdout.as_slice() {
            [] => Ok(()),
            reason => Err(io::Error::other(String::from_utf8_lossy(reason))),
        }
    }
}

/// `mount` would reuse the loop device of a dead export with the same name.
fn device_name() -> String {
    format!("{}{:08x}", crate::store::DEVICE, rand::random::<u32>())
}

fn is_absent(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionRefused, ConnectionReset, NotFound, UnexpectedEof};
    matches!(
        error.kind(),
        NotFound | ConnectionRefused | ConnectionReset | BrokenPipe | UnexpectedEof
    )
}
