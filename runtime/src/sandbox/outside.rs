//! The supervisor's part of starting a container: what needs the host's rights.
//!
//! Handles are made before the clone and inherited by it, or sent to a process that was
//! made before them: showing a tree's owners through the new user namespace changes the
//! mount that both sides hold.

use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;

use rustix::fs::{AtFlags, FileType, Gid, Mode, OFlags, ResolveFlags, Uid, openat2};
use rustix::io::Errno;
use rustix::mount::{OpenTreeFlags, open_tree};
use rustix::process::{Pid, Signal, WaitOptions, kill_process, umask, waitpid};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use super::chamber::Chamber;
use super::changes::{CHANGES, prepare_changes};
use super::place::is_procfs;
use super::program::Program;
use super::report::{self, Failure, Heard, Outcome};
use super::standby::{self, Standby};
use super::{Connect, NotStarted, Order, Spawned, rlimit, special};
use crate::container::Access;
use crate::plan::{IdMap, MapWriter, Namespaces, Owners, Plan, Source, Step, Tree};
use crate::sys::clone;
use crate::sys::mount::{MountAttributes, Reach, change_attributes, set_attributes};
use crate::sys::{self, Fork};

/// Files that the runtime wrote for the container, below the task's directory.
const TEXTS: &str = "etc";

/// The first port that needs no right to bind, in the network of whoever opens it.
const LOW_PORTS: &str = "sys/net/ipv4/ip_unprivileged_port_start";

struct Outside<'a> {
    plan: &'a Plan,
    order: &'a Order<'a>,
    /// What `Open` opened, in its order; none for a file that is not there.
    trees: Vec<Option<OwnedFd>>,
    /// The supervisor's own network namespace, while it is in another task's.
    own_network: Option<OwnedFd>,
    proc: OwnedFd,
}

struct Child<'a> {
    pid: Pid,
    made: &'a Made,
    users: Option<OwnedFd>,
    mounts: Option<OwnedFd>,
}

/// Where a container's process comes from.
enum Made {
    /// It was there before its order, and does nothing until all is ready for it.
    Ahead(Standby),
    /// It goes about its steps, and is talked to over this.
    Now(OwnedFd),
}

pub(super) fn spawn(
    plan: &Plan,
    mut order: Order<'_>,
    connect: Connect<'_>,
) -> Result<Spawned, NotStarted> {
    let standby = order.standby.take();
    let system = |what: &str, error: Errno| NotStarted::system(what, error);
    let failed = |at: usize, failure: Failure| report::in_words(plan, at, &failure);
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let proc = rustix::fs::open("/proc", flags, Mode::empty())
        .map_err(|error| system("cannot open /proc", error))?;
    let mut outside = Outside { plan, order: &order, trees: Vec::new(), own_network: None, proc };
    let mut steps = plan.steps().iter().enumerate();
    let (at, namespaces) = loop {
        match steps.next() {
            Some((at, Step::Clone(namespaces))) => break (at, *namespaces),
            Some((at, step)) => {
                let done = outside.before(step);
                if done.is_err() {
                    let _ = outside.leave_network();
                }
                done.map_err(|failure| failed(at, failure))?;
            }
            None => return Err(NotStarted::system("cannot start", "the plan makes no process")),
        }
    };
    let ahead = standby::container(plan, order.launch, order.facts);
    let standby = standby.filter(|it| it.suits(ahead, &order));
    // One that is made only now still spares a copy of our memory.
    let standby = standby.or_else(|| Standby::make(ahead?, order.join.as_ref()));
    let (pid, made) = match standby {
        Some(standby) => (standby.pid(), Made::Ahead(standby)),
        None => {
            let (pid, socket) = outside.clone_into(namespaces).map_err(|f| failed(at, f))?;
            (pid, Made::Now(socket))
        }
    };
    let mut done = outside.leave_network().map_err(|failure| (at, failure));
    let mut child = Child { pid, made: &made, users: None, mounts: None };
    for (at, step) in steps.take_while(|(_, step)| step.is_supervisors()) {
        done = done.and_then(|()| {
            outside.after(step, &mut child, connect).map_err(|failure| (at, failure))
        });
    }
    let Child { mounts, .. } = child;
    let socket = match (made, &done) {
        (Made::Now(socket), _) => socket,
        (Made::Ahead(standby), Ok(())) => {
            let lived = standby.live(plan, &order, &mut outside.trees);
            return lived.map_err(|(at, failure)| failed(at, failure));
        }
        (Made::Ahead(killed), Err(ours)) => {
            let (at, failure) = killed.failure().unwrap_or_else(|| ours.clone());
            return Err(failed(at, failure));
        }
    };
    let outcome = done.and_then(|()| report::receive(&socket).map_err(|e| (at, e.into())));
    match outcome {
        Ok(Heard { outcome: Outcome::Failed(at, failure), .. }) => {
            end(pid);
            Err(failed(at, failure))
        }
        Ok(Heard { outcome, terminal, .. }) => {
            let held = matches!(outcome, Outcome::Held).then_some(socket);
            Ok(Spawned { ahead, terminal, mounts, held, ..Spawned::of(pid) })
        }
        Err((at, failure)) => {
            // If the process failed first, that is why, and it has said so.
            let said = rustix::fs::fcntl_setfl(&socket, OFlags::NONBLOCK)
                .and_then(|()| report::receive(&socket));
            end(pid);
            match said {
                Ok(Heard { outcome: Outcome::Failed(at, first), .. }) => Err(failed(at, first)),
                _ => Err(failed(at, failure)),
            }
        }
    }
}

/// Leaves nothing of a process that will not run its program.
pub(crate) fn end(pid: Pid) {
    let _ = kill_process(pid, Signal::KILL);
    let _ = rustix::io::retry_on_intr(|| waitpid(Some(pid), WaitOptions::empty()));
}

impl Outside<'_> {
    /// Makes the container's process; returns it and what it is talked to by.
    fn clone_into(&mut self, namespaces: Namespaces) -> Result<(Pid, OwnedFd), Failure> {
        let forked = report::channel().map_err(Failure::at("a socket")).and_then(|pair| {
            Ok((pair, clone::fork_into(namespaces.bits(), self.order.birthplace())?))
        });
        let ((socket, theirs), (side, birth)) = match forked {
            Ok(forked) => forked,
            Err(failure) => {
                let _ = self.leave_network();
                return Err(failure);
            }
        };
        match side {
            Fork::Parent(pid) => Ok((pid, socket)),
            // It stays in the namespaces that it was born in.
            Fork::Child => {
                drop(socket);
                let (plan, order, trees) = (self.plan, self.order, &mut self.trees);
                Chamber::new(plan, order, trees, Some(theirs), birth).live()
            }
        }
    }

    fn before(&mut self, step: &Step) -> Result<(), Failure> {
        match step {
            Step::Open(tree) => {
                let opened = self.open(tree)?;
                self.trees.push(opened);
                Ok(())
            }
            Step::PrepareChanges { owner } => prepare_changes(self.layer()?.as_fd(), *owner),
            Step::JoinNetwork => {
                let other = self.order.network_of;
                let other = other.ok_or_else(|| Failure::because("the other task does not run"))?;
                self.join_network(other)?;
                // The network belongs to the other's root, so ours could bind no low port.
                // Kernels before 4.11 have no such switch.
                let switch =
                    rustix::fs::openat(&self.proc, LOW_PORTS, OFlags::WRONLY, Mode::empty());
                let _ = switch.map(|switch| rustix::io::write(&switch, b"0"));
                Ok(())
            }
            _ => Err(Failure::because("this is not the supervisor's to do")),
        }
    }

    fn after(
        &mut self,
        step: &Step,
        child: &mut Child<'_>,
        connect: &mut dyn FnMut(OwnedFd) -> Result<(), String>,
    ) -> Result<(), Failure> {
        match step {
            Step::MapIds(map) => {
                self.map_ids(map, child.pid)?;
                child.users = Some(self.of_process(child.pid, "ns/user", OFlags::RDONLY)?);
                Ok(())
            }
            Step::ShowOwners { tree, owners } => self.show_owners(*tree, *owners, child),
            Step::RaiseLimit(limit) => Ok(rlimit::raise(child.pid, limit)?),
            Step::ScoreIt(score) => {
                let file = self.of_process(child.pid, "oom_score_adj", OFlags::WRONLY)?;
                Ok(rustix::io::write(file, score.to_string().as_bytes()).map(drop)?)
            }
            Step::Connect => {
                let network = self.of_process(child.pid, "ns/net", OFlags::RDONLY)?;
                connect(network).map_err(Failure::because)
            }
            Step::Go => match child.made {
                // It has no mounts of its own yet, and will hand them over.
                Made::Ahead(_) => Ok(()),
                Made::Now(socket) => {
                    child.mounts = Some(self.of_process(child.pid, "ns/mnt", OFlags::RDONLY)?);
                    Ok(report::send_go(socket)?)
                }
            },
            _ => Err(Failure::because("this is not the supervisor's to do")),
        }
    }

    /// A node of the same device that belongs to the container's root: the host's own
    /// belongs to a user it does not have. Where none can be made, the host's.
    fn own_device(&self, device: OwnedFd) -> Result<OwnedFd, Failure> {
        let Some(base) = self.order.launch.id_base() else { return Ok(device) };
        let stat = rustix::fs::fstat(&device)?;
        match rustix::fs::mkdirat(self.order.dir, DEVICES, Mode::RWXU) {
            Ok(()) | Err(Errno::EXIST) => {}
            Err(error) => return Err(error.into()),
        }
        let nodes = below(self.order.dir, DEVICES, OFlags::PATH | OFlags::DIRECTORY)?;
        let name = self.trees.len().to_string();
        let kind = FileType::from_raw_mode(stat.st_mode);
        // As on the host; but groups that may use it there are none in the container, so that
        // all of its users may what they may.
        let may = stat.st_mode & 0o666;
        let mode = Mode::from_raw_mode(0o600 | may | (may & 0o060) >> 3);
        if rustix::fs::mknodat(&nodes, &name, kind, mode, stat.st_rdev).is_err() {
            return Ok(device);
        }
        let (uid, gid) = (Uid::from_raw(base), Gid::from_raw(base));
        rustix::fs::chownat(&nodes, &name, Some(uid), Some(gid), AtFlags::SYMLINK_NOFOLLOW)?;
        // Whatever the umask took away.
        rustix::fs::chmodat(&nodes, &name, mode, AtFlags::empty())?;
        Ok(below(nodes.as_fd(), &name, OFlags::PATH)?)
    }

    fn open(&self, tree: &Tree) -> Result<Option<OwnedFd>, Failure> {
        let path = OFlags::PATH | OFlags::CLOEXEC;
        let source = match &tree.source {
            Source::Layer(layer) => open_host(layer, path | OFlags::DIRECTORY)?,
            Source::Host(source) => open_host(source, path)?,
            Source::Device(source) => self.own_device(open_device(source, path)?)?,
            Source::Volume(name) => self.open_volume(name)?,
            Source::Changes => below(self.layer()?.as_fd(), CHANGES, path | OFlags::DIRECTORY)?,
            Source::Sysfs => {
                return Ok(Some(special::make("sysfs", &[], special::STILL_READ_ONLY)?));
            }
            Source::Text(name) => match open_text(self.order.dir, name) {
                Err(Errno::NOENT) => return Ok(None),
                found => found?,
            },
        };
        if !self.order.facts.privileged() {
            // It cannot be cloned here; the process opens it again where it can.
            return Ok(Some(source));
        }
        let clone = clone_tree(source.as_fd(), reach(&tree.source))?;
        if tree.options.is_staged {
            let (base, (uid, gid)) = (self.order.launch.id_base().unwrap_or(0), tree.options.owner);
            let (uid, gid) = (Uid::from_raw(base + uid), Gid::from_raw(base + gid));
            crate::volume::ownership::give(&source, uid, gid)?;
            // The flag is locked where the agent itself runs in a user namespace.
            let _ =
                change_attributes(clone.as_fd(), (0, MountAttributes::NO_EXEC.bits()), Reach::This);
        }
        if tree.owners == Owners::Disk {
            set_attributes(clone.as_fd(), attributes(tree), None, reach(&tree.source))?;
        }
        Ok(Some(clone))
    }

    /// The directory that contains the writable layer.
    fn layer(&self) -> std::io::Result<OwnedFd> {
        match self.order.container().and_then(|it| it.layer.as_ref()) {
            Some(layer) => layer.open(self.order.dir),
            None => self.order.dir.try_clone_to_owned(),
        }
    }

    fn open_volume(&self, name: &str) -> Result<OwnedFd, Failure> {
        let none = || Failure::because("this runtime keeps no volumes");
        let volumes = self.order.volumes.ok_or_else(none)?;
        Ok(crate::volume::subtree::open_at(volumes, name, OFlags::PATH)?)
    }

    fn show_owners(&self, tree: usize, owners: Owners, child: &Child<'_>) -> Result<(), Failure> {
        let Some(mount) = self.trees.get(tree).and_then(Option::as_ref) else { return Ok(()) };
        let Some(opened) = self.plan.trees().nth(tree) else {
            return Err(Failure::because("there is no such tree"));
        };
        let attributes = attributes(opened);
        let users = child.users.as_ref().map(AsFd::as_fd);
        let reach = reach(&opened.source);
        match set_attributes(mount.as_fd(), attributes, users, reach) {
            Err(error) if owners == Owners::MappedIfPossible => {
                let refused = [libc::EINVAL, libc::EPERM].map(Some);
                if !refused.contains(&error.raw_os_error()) {
                    return Err(error.into());
                }
                // One mount below it may be what refuses. The kernel maps a tree's top, or all of it.
                let is_top_mapped =
                    set_attributes(mount.as_fd(), attributes, users, Reach::This).is_ok();
                if opened.access == Access::Write {
                    let below = if is_top_mapped { "a file system below " } else { "" };
                    let warning = format!(
                        "starling: warning: {below}{} does not support idmapped mounts, so its \
                         files appear to belong to nobody; use --userns host to keep their owners\n",
                        opened.source
                    );
                    // The pipe is not read yet, and must not fill up.
                    if rustix::io::ioctl_fionread(&self.order.ends.stderr) == Ok(0) {
                        let _ = rustix::io::write(&self.order.ends.stderr, warning.as_bytes());
                    }
                }
                Ok(set_attributes(mount.as_fd(), attributes, None, reach)?)
            }
            Err(error) => {
                let hint = format!("{} (its file system may not map owners)", opened.source);
                let errno = error.raw_os_error().unwrap_or(libc::EIO);
                Err(Failure { errno, detail: hint })
            }
            Ok(()) => Ok(()),
        }
    }

    /// Enters the network namespace in which the process is to be created.
    fn join_network(&mut self, other: BorrowedFd<'_>) -> Result<(), Failure> {
        let flags = OFlags::RDONLY | OFlags::CLOEXEC;
        let own = rustix::fs::openat(&self.proc, "self/ns/net", flags, Mode::empty())?;
        move_into_link_name_space(other, Some(LinkNameSpaceType::Network))?;
        self.own_network = Some(own);
        Ok(())
    }

    /// Returns to the supervisor's own network namespace, if it left it.
    fn leave_network(&mut self) -> Result<(), Failure> {
        let Some(own) = self.own_network.take() else { return Ok(()) };
        Ok(move_into_link_name_space(own.as_fd(), Some(LinkNameSpaceType::Network))?)
    }

    /// A file of `/proc/PID`; the process is our unreaped child, so it is this one.
    fn of_process(&self, pid: Pid, name: &str, flags: OFlags) -> Result<OwnedFd, Failure> {
        is_procfs(&self.proc)?;
        let path = format!("{}/{name}", pid.as_raw_nonzero());
        Ok(rustix::fs::openat(&self.proc, path, flags | OFlags::CLOEXEC, Mode::empty())?)
    }

    fn map_ids(&self, map: &IdMap, pid: Pid) -> Result<(), Failure> {
        if map.writer == MapWriter::Helpers {
            return map_by_helpers(map, pid).map_err(Failure::because);
        }
        let write = |name: &str, text: &str| -> Result<(), Failure> {
            let file = self.of_process(pid, name, OFlags::WRONLY)?;
            is_procfs(&file)?;
            rustix::io::write(&file, text.as_bytes()).map_err(Failure::at(name))?;
            Ok(())
        };
        if map.writer == MapWriter::Owner {
            write("setgroups", "deny")?;
        }
        for (name, lines) in [("uid_map", &map.uids), ("gid_map", &map.gids)] {
            let lines = lines.iter();
            let text: String = lines
                .map(|[inside, outside, count]| format!("{inside} {outside} {count}\n"))
                .collect();
            write(name, &text)?;
        }
        Ok(())
    }
}

/// Opens what a launch names of the host. Whoever launches has resolved the path and
/// judged what it leads to: a link that somebody puts there since is not followed.
fn open_host(path: &Path, flags: OFlags) -> Result<OwnedFd, Failure> {
    let resolve = ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_MAGICLINKS;
    match openat2(rustix::fs::CWD, path, flags, Mode::empty(), resolve) {
        Err(Errno::LOOP) => Err(Failure::because(format!(
            "{} contains a symbolic link; use the resolved path",
            path.display()
        ))),
        opened => Ok(opened?),
    }
}

/// The names of device nodes that a task has of its own.
const DEVICES: &str = "devices";

fn open_device(path: &Path, flags: OFlags) -> Result<OwnedFd, Failure> {
    let device = open_host(path, flags)?;
    match FileType::from_raw_mode(rustix::fs::fstat(&device)?.st_mode) {
        FileType::CharacterDevice | FileType::BlockDevice => Ok(device),
        _ => Err(Failure::because("it is not a device")),
    }
}

fn open_text(dir: BorrowedFd<'_>, name: &str) -> Result<OwnedFd, Errno> {
    let texts = below(dir, TEXTS, OFlags::PATH | OFlags::DIRECTORY)?;
    below(texts.as_fd(), name, OFlags::PATH)
}

pub(super) fn below(dir: BorrowedFd<'_>, name: &str, flags: OFlags) -> Result<OwnedFd, Errno> {
    let flags = flags | OFlags::CLOEXEC | OFlags::NOFOLLOW;
    rustix::fs::openat(dir, name, flags, Mode::empty())
}

/// A detached copy of a mount, which nobody else sees.
pub(super) fn clone_tree(source: BorrowedFd<'_>, reach: Reach) -> Result<OwnedFd, Errno> {
    let flags = OpenTreeFlags::OPEN_TREE_CLONE
        | OpenTreeFlags::OPEN_TREE_CLOEXEC
        | OpenTreeFlags::AT_EMPTY_PATH;
    match reach {
        Reach::This => open_tree(source, c"", flags),
        Reach::All => open_tree(source, c"", flags | OpenTreeFlags::AT_RECURSIVE),
    }
}

/// Whether mounts below a source come with it.
pub(super) fn reach(source: &Source) -> Reach {
    match source {
        Source::Host(_) => Reach::All,
        _ => Reach::This,
    }
}

pub(super) fn attributes(tree: &Tree) -> MountAttributes {
    let has_devices = tree.options.devices || matches!(tree.source, Source::Device(_));
    let optional = [
        (!has_devices, MountAttributes::NO_DEVICES),
        (tree.access == Access::Read, MountAttributes::READ_ONLY),
        (tree.options.no_exec, MountAttributes::NO_EXEC),
        (tree.options.propagate, MountAttributes::SLAVE),
    ];
    let wanted = optional.into_iter().filter_map(|(is_set, it)| is_set.then_some(it));
    wanted.fold(MountAttributes::NO_SETUID, MountAttributes::and)
}

/// Whether the directory is new. Then it has these permissions, whatever the mask is.
pub(super) fn make_directory(dir: BorrowedFd<'_>, name: &str, mode: u32) -> Result<bool, Errno> {
    let mask = umask(Mode::empty());
    let made = rustix::fs::mkdirat(dir, name, Mode::from_raw_mode(mode));
    umask(mask);
    match made {
        Ok(()) => Ok(true),
        Err(Errno::EXIST) => Ok(false),
        Err(error) => Err(error),
    }
}

/// Gives a child's namespace the ids that its user was granted, by those who may; why not,
/// in words.
pub(crate) fn map_by_helpers(map: &IdMap, pid: Pid) -> Result<(), String> {
    let lines = [("newuidmap", &map.uids), ("newgidmap", &map.gids)];
    lines.into_iter().try_for_each(|(name, lines)| {
        run_helper(name, pid, lines).map_err(|failure| failure.detail)
    })
}

/// Runs `newuidmap` or its twin, which writes a map that only root may.
fn run_helper(name: &str, pid: Pid, lines: &[[u32; 3]]) -> Result<(), Failure> {
    let mut argv = vec![name.to_owned(), pid.as_raw_nonzero().to_string()];
    argv.extend(lines.iter().flatten().map(u32::to_string));
    let program = Program::new(&argv, &std::collections::BTreeMap::new());
    let program = program.ok_or_else(|| Failure::because("no program"))?;
    let helper = match sys::fork()? {
        Fork::Parent(helper) => helper,
        Fork::Child => {
            sys::default_dispositions();
            program.execute();
            sys::exit_now(127)
        }
    };
    let status = rustix::io::retry_on_intr(|| waitpid(Some(helper), WaitOptions::empty()))?;
    match status.and_then(|(_, status)| status.exit_status()) {
        Some(0) => Ok(()),
        Some(code) => Err(Failure::because(format!("{name} exited with {code}"))),
        None => Err(Failure::because(format!("{name} was killed"))),
    }
}
