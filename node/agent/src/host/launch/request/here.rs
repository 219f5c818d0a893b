//! What of a launch only this host can tell: what its paths lead to, who its users are,
//! which disks and processors it has.
//!
//! Invariant: a path is judged by what it leads to, and what is judged is what the
//! isolator is given.

use std::fs::{FileType, Metadata};
use std::io;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use gossip_core::container::{ContainerSpec, MountSpec, PARTS_MAX, RootSpec, Use, is_guarded};
use gossip_core::limits::IoSpec;
use gossip_core::spec::{GroupSpec, Program, TaskSpec};
use runtime::gpu::Gpus;
use runtime::{Container, Device, Mount, Place, Root, cgroup};
use starling_core::effect::Launch;
use starling_core::ledger::Ledger;

use crate::host;
use crate::host::grants::{Grant, Grants};
use crate::host::launch::naming;
use crate::host::launch::words::{Fault, Word, word};

/// What of this host a launch depends on.
#[derive(Clone, Debug)]
pub struct Here {
    /// What people call it.
    pub(crate) name: String,
    /// The agent's own directory, which even a task of root has no business in.
    pub(super) data: PathBuf,
    /// Where its user's session is reached, if that is an ordinary user: this agent, and
    /// a service manager that starts what it is asked to outside of any task.
    session: Option<PathBuf>,
    /// Whether jobs may take the host over.
    trusts_jobs: bool,
    /// What this node allows the job that is being launched.
    grant: Option<Grant>,
    /// Its GPUs when the agent started.
    gpus: Arc<Gpus>,
    /// Where those are described.
    cdi: Vec<PathBuf>,
}

impl Here {
    /// This host, for the agent of this directory.
    pub fn new(name: String, data: &Path, trusts_jobs: bool) -> Self {
        let real = |path: &Path| path.canonicalize().unwrap_or_else(|_absent| path.to_owned());
        let user = rustix::process::geteuid();
        let session = std::env::var_os("XDG_RUNTIME_DIR").map(PathBuf::from);
        let session = session.filter(|dir| dir.is_absolute() && dir.parent().is_some());
        let session = session.unwrap_or_else(|| format!("/run/user/{}", user.as_raw()).into());
        let session = (!user.is_root()).then(|| real(&session));
        let (gpus, cdi) = (Arc::default(), Vec::new());
        Self { name, data: real(data), session, trusts_jobs, grant: None, gpus, cdi }
    }

    /// With these GPUs, which are described there.
    pub fn with_gpus(self, gpus: Gpus, cdi: Vec<PathBuf>) -> Self {
        Self { gpus: Arc::new(gpus), cdi, ..self }
    }

    pub(crate) fn with_grant(self, grant: Option<Grant>) -> Self {
        Self { grant, ..self }
    }

    /// Waits for GPUs that were missing when the agent started. False if none appear.
    pub(crate) async fn gpus_added(&self) -> bool {
        host::gpus_added(&self.gpus, &self.cdi).await
    }

    /// Those that a job would get if nobody else had any.
    pub(super) fn gpus_for(&self, group: &GroupSpec) -> Result<Vec<String>, Flaw> {
        let (each, which) = (group.ask(), group.gpus());
        let ledger = Ledger::new(each, self.gpus.all.iter().map(host::gpu).collect());
        match ledger.decline(&each, &which) {
            Some(decline) => Err(Flaw::new("container.gpus", decline.to_string())),
            None => Ok(ledger.gpus_for(&each, &which)),
        }
    }

    /// Whether a task could mount this path, by itself or with a grant that exists.
    pub(crate) async fn check_path(&self, path: &str, how: Use) -> Result<(), Flaw> {
        let Err(flaw) = resolve("container.mounts", path, how, self).await else { return Ok(()) };
        let (grants, path) = (Grants::of(&self.data), PathBuf::from(path));
        let is_granted =
            move || path.canonicalize().is_ok_and(|real| grants.has_allowed(&real, how));
        tokio::task::spawn_blocking(is_granted).await.unwrap_or(false).then_some(()).ok_or(flaw)
    }

    /// Whether a task could use this device.
    pub(crate) async fn check_device(&self, path: &str) -> Result<(), Flaw> {
        for below in below(path).await? {
            let device = PathBuf::from_iter(Path::new(path).components().chain(below.components()));
            open_to_jobs(&device, self).await?;
        }
        Ok(())
    }

    /// What nobody who runs as the agent's user shall see.
    fn private(&self) -> impl Iterator<Item = &PathBuf> {
        std::iter::once(&self.data).chain(&self.session)
    }
}

/// A request that this host cannot turn into a launch.
#[derive(Debug, thiserror::Error)]
#[error("{what}")]
pub struct Flaw {
    /// Which of the job's words it is about.
    pub word: &'static Word,
    /// What is wrong, without that word.
    pub what: String,
    /// What helps here, where the word's own hint is not it.
    pub hint: Option<String>,
    /// Whether another host may well run it.
    pub is_hosts: bool,
}

impl Flaw {
    pub(super) fn new(field: &str, what: impl Into<String>) -> Self {
        Self { word: word(field), what: what.into(), hint: None, is_hosts: false }
    }

    pub(super) fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }

    /// What a launch cannot be, wherever it would run.
    pub(super) fn of(fault: Fault) -> Self {
        let (word, what) = fault.parts();
        Self { word, what, hint: None, is_hosts: false }
    }

    /// Neither the job nor its image says what runs.
    pub(super) fn no_command() -> Self {
        Self::new("argv", "neither the job nor its image specifies a command")
            .hint("add a command after the image: starling run IMAGE CMD")
    }

    /// A path that cannot be used.
    pub(super) fn path(field: &str, path: &str, error: &io::Error) -> Self {
        if error.kind() == io::ErrorKind::NotFound {
            return Self::new(field, format!("there is no {path} on this node")).hint(
                "paths refer to the node that runs the task; create it on every eligible node",
            );
        }
        Self::new(field, format!("{path} of this node cannot be used: {error}"))
    }

    /// The job says little of it, but it leads to the node itself.
    fn guarded(field: &str, path: &str, what: &str) -> Self {
        Self::new(field, format!("{path} is {what}, and this node has no --trust-jobs"))
            .hint("keep shared data under /srv, or start the node with --trust-jobs")
    }
}

/// Fills in what a drafted launch lacks of this host.
pub(super) async fn settle(
    launch: &mut runtime::Launch,
    of: &Launch,
    here: &Here,
) -> Result<(), Flaw> {
    limits(&mut launch.limits, &of.task).await?;
    match (&mut launch.place, &of.task.run) {
        (Place::Process(process), Program::Process { user: Some(user), .. }) => {
            let found = host::user(user)
                .ok_or_else(|| Flaw::new("process.user", format!("this node has no {user:?}")))?;
            process.user = Some(found);
            process.hidden = vec![here.data.clone()];
        }
        (Place::Process(process), _) if rustix::process::geteuid().is_root() => {
            process.user = Some(if of.task.is_mesos_task() {
                naming::namespace_user(&of.namespace)
            } else {
                naming::user(&of.id)
            });
        }
        (Place::Process(process), _) => process.hidden = here.private().cloned().collect(),
        (Place::Container(container), Program::Container(spec)) => {
            of_container(container, spec, here).await?;
        }
        (Place::Container(_), Program::Process { .. }) => {}
    }
    super::account::give(launch, &here.data);
    gpus(launch, of, here).await
}

/// Gives it the GPUs that the ledger set aside for it. What their driver needs is looked up
/// again: an update of the driver changes it.
async fn gpus(launch: &mut runtime::Launch, of: &Launch, here: &Here) -> Result<(), Flaw> {
    let mut gpus = here.gpus.clone();
    if !of.gpus.is_empty() {
        let directories = here.cdi.clone();
        let found = tokio::task::spawn_blocking(move || Gpus::find(&directories)).await;
        gpus = Arc::new(found.unwrap_or_default());
    }
    gpus.give(&of.gpus, launch, &of.task.env).map_err(|missing| Flaw {
        is_hosts: true,
        ..Flaw::new("container.gpus", missing.to_string()).hint(
            "run `starling doctor` on that node to list its GPUs and see how to \
                regenerate the CDI spec",
        )
    })
}

async fn of_container(
    container: &mut Container,
    spec: &ContainerSpec,
    here: &Here,
) -> Result<(), Flaw> {
    if let RootSpec::Path(path) = &spec.root {
        let (root, found) = resolve("container.root", path, Use::Read, here).await?;
        container.root = if found.is_dir() {
            Root::Directory(root)
        } else if found.is_file() {
            Root::Tar(root)
        } else {
            return Err(Flaw::new(
                "container.root",
                format!("{path} is neither a directory nor a file"),
            ));
        };
    }
    for (wanted, mount) in spec.mounts.iter().zip(&mut container.mounts) {
        match (wanted, mount) {
            (MountSpec::Bind { source: path, read_only, .. }, Mount::Bind { source, .. }) => {
                let how = if *read_only { Use::Read } else { Use::Write };
                *source = resolve("container.mounts", path, how, here).await?.0;
                if wanted.options().propagate {
                    super::sources::check_shared(source).await?;
                }
            }
            (MountSpec::Tmpfs { bytes: None, .. }, Mount::Tmpfs { bytes, .. }) => {
                *bytes = host::memory_bytes() / 2;
            }
            _ => {}
        }
    }
    let mut devices = Vec::new();
    for (wanted, device) in spec.devices.iter().zip(std::mem::take(&mut container.devices)) {
        for below in below(&wanted.source).await? {
            // Joined with nothing, a path would end with a slash.
            let join =
                |path: &Path| path.components().chain(below.components()).collect::<PathBuf>();
            let source = open_to_jobs(&join(&device.source), here).await?;
            let target = join(&device.target);
            devices.push(Device { source, target, ..device });
        }
    }
    container.devices = devices;
    Ok(())
}

/// What one device stands for, from its path on: itself, or as with Docker those in a directory.
async fn below(path: &str) -> Result<Vec<PathBuf>, Flaw> {
    let failed = |error| Flaw::path(DEVICES, path, &error);
    let is_device = |kind: &FileType| kind.is_block_device() || kind.is_char_device();
    if !tokio::fs::metadata(path).await.map_err(failed)?.is_dir() {
        return Ok(vec![PathBuf::new()]);
    }
    let (mut found, mut directories, mut at) = (Vec::new(), vec![PathBuf::new()], 0);
    while let Some(directory) = directories.get(at).cloned() {
        at += 1;
        let mut entries =
            tokio::fs::read_dir(Path::new(path).join(&directory)).await.map_err(failed)?;
        while let Some(entry) = entries.next_entry().await.map_err(failed)? {
            let kind = entry.file_type().await.map_err(failed)?;
            let below = directory.join(entry.file_name());
            if kind.is_dir() {
                directories.push(below);
            } else if is_device(&kind) {
                found.push(below);
            }
            if found.len().max(directories.len()) > PARTS_MAX {
                let what = format!("{path} has more than {PARTS_MAX} devices or directories");
                return Err(Flaw::new(DEVICES, what));
            }
        }
    }
    if found.is_empty() {
        return Err(Flaw::new(DEVICES, format!("there is no device in {path}"))
            .hint("use --volume to mount files and directories"));
    }
    found.sort();
    Ok(found)
}

/// What a path of this host leads to, which is what the isolator opens, links or no links in
/// between; refused if that is the node itself and the node does not trust its jobs.
async fn resolve(
    field: &str,
    path: &str,
    how: Use,
    here: &Here,
) -> Result<(PathBuf, Metadata), Flaw> {
    let failed = |error| Flaw::path(field, path, &error);
    let (leads_to, found) = follow(path.into()).await.map_err(failed)?;
    let how = (!found.file_type().is_socket()).then_some(how);
    authorize((field, path), &leads_to, how, here)?;
    Ok((leads_to, found))
}

/// Refuses a resolved path that needs `--trust-jobs`. `how` is none for a socket, which always does.
pub(super) fn authorize(
    (field, path): (&str, &str),
    leads_to: &Path,
    how: Option<Use>,
    here: &Here,
) -> Result<(), Flaw> {
    let own = here.private().any(|dir| leads_to.starts_with(dir) || dir.starts_with(leads_to));
    // Whoever listens there takes orders from whoever may open it: Docker's, or this agent's.
    let guarded = leads_to.to_str().zip(how).is_none_or(|(text, how)| is_guarded(text, how));
    let is_granted = here.grant.as_ref().is_some_and(|grant| {
        grant.allows(leads_to, how.unwrap_or(Use::Read)) && (grant.uid == 0 || !own)
    });
    if (own || guarded) && !here.trusts_jobs && !is_granted {
        return Err(if own {
            Flaw::guarded(field, path, "the agent's own data")
        } else {
            let what = format!("a system path of the node ({})", leads_to.display());
            Flaw::guarded(field, path, &what).hint("deploy the job on that node as root or as the path's owner, or start the node with --trust-jobs")
        });
    }
    Ok(())
}

/// Where a path leads, and what is there.
async fn follow(path: PathBuf) -> std::io::Result<(PathBuf, Metadata)> {
    let look = move || {
        let leads_to = path.canonicalize()?;
        leads_to.metadata().map(|found| (leads_to, found))
    };
    tokio::task::spawn_blocking(look).await?
}

/// Devices that are the machine's memory, its ports or its log: character devices 1:1, 1:2,
/// 1:4, 1:11 and 1:12 of Linux.
const MACHINE: [u32; 5] = [1, 2, 4, 11, 12];

const DEVICES: &str = "container.devices";

async fn open_to_jobs(device: &Path, here: &Here) -> Result<PathBuf, Flaw> {
    let shown = device.display().to_string();
    let failed = |error| Flaw::path(DEVICES, &shown, &error);
    let (source, found) = follow(device.into()).await.map_err(failed)?;
    let kind = found.file_type();
    if !kind.is_block_device() && !kind.is_char_device() {
        return Err(Flaw::new(DEVICES, format!("{shown} is not a device"))
            .hint("use --volume to mount files and directories"));
    }
    let (major, minor) = (rustix::fs::major(found.rdev()), rustix::fs::minor(found.rdev()));
    let machine = kind.is_char_device() && major == 1 && MACHINE.contains(&minor);
    if (kind.is_block_device() || machine) && !here.trusts_jobs {
        let what = if machine { "the machine's memory or log" } else { "a whole disk" };
        return Err(Flaw::guarded(DEVICES, &shown, what));
    }
    Ok(source)
}

/// Finds disks by their paths, and looks whether the processors are there.
pub(super) async fn limits(limits: &mut cgroup::Limits, task: &TaskSpec) -> Result<(), Flaw> {
    // Newer kernels have no soft limit in cgroup v1. It is not needed where the scheduler reserves as much.
    limits.memory_low.take_if(|low| {
        *low == task.resources.memory_bytes
            && !Path::new("/sys/fs/cgroup/cgroup.controllers").exists()
    });
    for (wanted, limit) in task.limits.io.iter().zip(&mut limits.io) {
        let field = match wanted {
            IoSpec { read_bps: Some(_), .. } => "limits.io.read_bps",
            IoSpec { write_bps: Some(_), .. } => "limits.io.write_bps",
            IoSpec { read_iops: Some(_), .. } => "limits.io.read_iops",
            _ => "limits.io.write_iops",
        };
        limit.device = disk(field, &wanted.device).await?;
    }
    let Some(list) = &limits.cpuset_cpus else { return Ok(()) };
    let has = host::processors();
    // Version 2 would take any list, and fall back to what there is.
    if let Some(missing) = cgroup::processors(list).find(|cpu| !has.contains(cpu)) {
        let shown = host::show_processors();
        let what = format!("this node has no processor {missing}; it has {shown}");
        return Err(Flaw::new("limits.cpuset_cpus", what));
    }
    Ok(())
}

async fn disk(field: &str, path: &str) -> Result<cgroup::Device, Flaw> {
    let found = tokio::fs::metadata(path).await.map_err(|e| Flaw::path(field, path, &e))?;
    if !found.file_type().is_block_device() {
        return Err(Flaw::new(field, format!("{path} is not a disk"))
            .hint("name a disk, such as /dev/sda: lsblk -dp   lists them"));
    }
    let (major, minor) = (rustix::fs::major(found.rdev()), rustix::fs::minor(found.rdev()));
    let device = cgroup::Device { major, minor };
    if tokio::fs::try_exists(format!("/sys/dev/block/{device}/partition")).await.unwrap_or(false) {
        return Err(Flaw::new(field, format!("{path} is a partition"))
            .hint("the kernel limits whole disks: lsblk -dp   lists them"));
    }
    Ok(device)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_directory_stands_for_the_devices_in_it() {
        assert_eq!(below("/dev/null").await.expect("itself"), [Path::new("")]);
        let terminals = below("/dev/pts").await.expect("some");
        assert!(terminals.iter().any(|below| below == Path::new("ptmx")), "{terminals:?}");
        let told = below("/proc/self/attr").await.expect_err("files alone");
        assert!(told.what.contains("no device in"), "{told}");
    }

    #[tokio::test]
    async fn nothing_that_shows_the_agents_directory_is_bound_into_a_container() {
        let home = tempfile::tempdir().expect("a directory");
        let data = home.path().join("share/starling");
        std::fs::create_dir_all(data.join("run")).expect("made");
        std::fs::create_dir(home.path().join("project")).expect("made");
        std::os::unix::fs::symlink(&data, home.path().join("project/link")).expect("a link");
        let here = |trusts_jobs| Here::new("a".to_owned(), &data, trusts_jobs);
        let bound = |path: PathBuf, here: Here| async move {
            resolve("volume", path.to_str().expect("text"), Use::Read, &here).await.is_ok()
        };
        for place in ["", "share", "share/starling", "share/starling/run", "project/link"] {
            let path = home.path().join(place);
            assert!(!bound(path.clone(), here(false)).await, "{place}");
            assert!(bound(path, here(true)).await, "{place}, on a node that trusts its jobs");
        }
        assert!(bound(home.path().join("project"), here(false)).await);
    }
}
