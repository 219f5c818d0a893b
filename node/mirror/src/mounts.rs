//! Formats, mounts and grows file systems for the agent. Every function blocks.
//!
//! The system's own programs do it. One that waits for a held flush cannot keep the agent from exiting.

use std::ffi::OsStr;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use rustix::fs::{Mode, OFlags, StatVfs, openat};
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, UnmountFlags, fsconfig_create, fsmount, fsopen,
};

use crate::offline::{self, Change};
use crate::storage::blocks::{BLOCK, BLOCK_BYTES};
use crate::storage::{IMAGE, superblock};
use crate::store::{DEVICE, or_absent};
use crate::{Client, Store, Usage};

/// What a host needs to keep a copy, each with its package.
const PROGRAMS: [(&str, &str); 6] = [
    ("mke2fs", "e2fsprogs"),
    ("e2fsck", "e2fsprogs"),
    ("resize2fs", "e2fsprogs"),
    ("losetup", "util-linux"),
    ("mount", "util-linux"),
    ("umount", "util-linux"),
];
/// That of an elastic volume. The default would let an idle one take up to 1 GiB.
const JOURNAL_BYTES: u64 = 32 << 20;
const INODE_BYTES: u64 = 256;
/// ext4's default, which it needs for its own metadata.
pub(crate) const RESERVED_BLOCKS_MIN: u64 = 4096;

fn find(program: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let directories = std::env::split_paths(&path)
        .chain(["/usr/sbin", "/sbin", "/usr/bin", "/bin"].map(PathBuf::from));
    directories.map(|directory| directory.join(program)).find(|path| path.is_file())
}

/// Why this host cannot keep a copy, with the remedy.
pub fn obstacle() -> Option<String> {
    if !rustix::process::geteuid().is_root() {
        return Some("its agent does not run as root".to_owned());
    }
    for (device, module, minor) in [("/dev/fuse", "fuse", 229), ("/dev/loop-control", "loop", 237)]
    {
        let found =
            File::options().read(true).write(true).open(device).and_then(|file| file.metadata());
        if !found.is_ok_and(|found| found.rdev() == rustix::fs::makedev(10, minor)) {
            return Some(format!(
                "it cannot open {device}; run `modprobe {module}` and restart its agent"
            ));
        }
    }
    let (program, package) = PROGRAMS.into_iter().find(|(program, _)| find(program).is_none())?;
    Some(format!("it lacks {program}; install {package} and restart its agent"))
}

pub(crate) fn output(program: &str, flags: &[&str], paths: &[&Path]) -> io::Result<Output> {
    Command::new(find(program).unwrap_or_else(|| program.into()))
        .args(flags)
        .args(paths)
        .stdin(Stdio::null())
        .output()
}

pub(crate) fn failure(program: &str, output: &Output) -> io::Error {
    let text = String::from_utf8_lossy(if output.stderr.is_empty() {
        &output.stdout
    } else {
        &output.stderr
    });
    io::Error::other(format!(
        "{program} failed: {}",
        Vec::from_iter(text.split_whitespace()).join(" ")
    ))
}

pub(crate) fn run(program: &str, flags: &[&str], paths: &[&Path]) -> io::Result<Vec<u8>> {
    let output = output(program, flags, paths)?;
    if output.status.success() { Ok(output.stdout) } else { Err(failure(program, &output)) }
}

/// The features are named, so that a host with an older kernel or e2fsprogs can take over.
pub(crate) fn format(image: &Path, is_elastic: bool) -> io::Result<()> {
    let features = "none,has_journal,ext_attr,dir_index,filetype,extent,64bit,flex_bg,sparse_super,large_file,huge_file,dir_nlink,extra_isize,metadata_csum";
    let on_zeros = "nodiscard,lazy_itable_init=1,lazy_journal_init=1";
    let layout = ["-q", "-F", "-t", "ext4", "-b", "4096", "-I", "256", "-i", "8192", "-m", "0"];
    let mut flags = [&layout[..], &["-O", features, "-E", on_zeros]].concat();
    let journal = format!("-Jsize={}", JOURNAL_BYTES >> 20);
    // Large groups keep the metadata of a large file system in few places, so its first resync is short.
    let own: &[&str] = if is_elastic { &[&journal, "-G", "512"] } else { &["-O", "resize_inode"] };
    flags.extend(own);
    run("mke2fs", &flags, &[image]).map(drop)
}

/// The root of a writable instance of one of the kernel's own file systems.
pub(crate) fn kernel_files(kind: &str) -> io::Result<OwnedFd> {
    let context = fsopen(kind, FsOpenFlags::FSOPEN_CLOEXEC)?;
    fsconfig_create(&context)?;
    Ok(fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::empty())?)
}

/// The number of blocks that a mounted file system lets nobody allocate.
pub(crate) fn open_reserved_blocks(device: &str) -> io::Result<File> {
    let (path, flags) =
        (format!("fs/ext4/{device}/reserved_clusters"), OFlags::WRONLY | OFlags::CLOEXEC);
    Ok(openat(kernel_files("sysfs")?, path, flags, Mode::empty())?.into())
}

/// Lets a mounted file system allocate only this many more bytes.
pub(crate) fn limit(point: &Path, bytes: u64) -> io::Result<()> {
    let blocks = rustix::fs::statvfs(point)?.f_bfree.saturating_sub(bytes / BLOCK);
    let blocks = blocks.max(RESERVED_BLOCKS_MIN).to_string();
    open_reserved_blocks(&loop_name(point)?)?.write_all_at(blocks.as_bytes(), 0)
}

/// Mounts a file through a loop device that ends with the file system.
pub(crate) fn attach(file: &Path, point: &Path, is_direct: bool) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(point)?;
    let name = run("losetup", &["--find", "--show"], &[file])?;
    let device = PathBuf::from(String::from_utf8_lossy(&name).trim());
    // The kernel detaches an open device only when its last user closes it.
    let open = File::open(&device);
    run("losetup", &["--detach"], &[&device])?;
    let _open = open?;
    // Once mounted, this could wait for held I/O, and lock all users of loop devices out meanwhile.
    if is_direct && let Err(error) = run("losetup", &["--direct-io=on"], &[&device]) {
        tracing::warn!(%error, "a replicated volume uses buffered I/O, which is slower");
    }
    let flags = ["-t", "ext4", "-o", "nodev,noinit_itable,errors=remount-ro"];
    run("mount", &flags, &[&device, point]).map(drop)
}

/// The directories in sysfs of the loop devices for a file, or for the files below a directory.
///
/// `losetup` would ask every device of the host, and wait for good if one of them hangs.
fn loop_devices(path: &Path) -> Vec<PathBuf> {
    let Ok(path) = path.canonicalize() else { return Vec::new() };
    let is_for_it = |device: &PathBuf| {
        let file = fs::read_to_string(device.join("loop/backing_file"));
        file.is_ok_and(|file| Path::new(file.trim_end()).starts_with(&path))
    };
    let all = fs::read_dir("/sys/block").into_iter().flatten().flatten();
    all.map(|entry| entry.path()).filter(is_for_it).collect()
}

/// Detaches the loop devices of an agent that was killed in [`attach`]. Call it before mounting.
pub fn release_loop_devices(store: &Store) {
    for device in loop_devices(&store.root()) {
        let flag = fs::read_to_string(device.join("loop/autoclear"));
        let path = Path::new("/dev").join(device.file_name().unwrap_or_default());
        if flag.is_ok_and(|flag| flag.trim() == "0")
            && let Err(error) = run("losetup", &["--detach"], &[&path])
        {
            tracing::warn!(%error, "cannot release an unused loop device");
        }
    }
}

/// Removing the mount point also detaches it from other mount namespaces.
pub(crate) fn detach(point: &Path) -> io::Result<()> {
    if or_absent(fs::remove_dir(point)).is_ok() {
        return Ok(());
    }
    // A lazy unmount writes nothing back while an export or a backup has a file open.
    let _has_failed = run("sync", &["-f"], &[point]);
    run("umount", &["--lazy"], &[point])?;
    or_absent(fs::remove_dir(point))
}

pub(crate) fn await_release(image: &Path) -> io::Result<()> {
    // These pauses add up to 10 s.
    for pause in 1..=140 {
        if loop_devices(image).is_empty() {
            return Ok(());
        }
        std::thread::sleep(Duration::from_millis(pause));
    }
    Err(io::Error::other("another program keeps the new file system open"))
}

fn loop_name(point: &Path) -> io::Result<String> {
    let device = point.metadata()?.dev();
    let link = fs::read_link(format!(
        "/sys/dev/block/{}:{}",
        rustix::fs::major(device),
        rustix::fs::minor(device)
    ))?;
    let name = link.file_name().and_then(OsStr::to_str).filter(|name| name.starts_with("loop"));
    Ok(name.ok_or(io::ErrorKind::NotFound)?.to_owned())
}

/// Whether the file system is mounted, and has not stopped after an error.
pub fn is_mounted(store: &Store, id: u64) -> bool {
    let point = store.mount_point(id);
    let device = |path: &Path| path.metadata().ok().map(|found| found.dev());
    // Since Linux 6.12 such a file system is not reported as read-only.
    let errors = || fs::read_to_string(format!("/sys/fs/ext4/{}/errors_count", loop_name(&point)?));
    device(&point).is_some_and(|own| Some(own) != point.parent().and_then(device))
        && rustix::fs::statvfs(&point)
            .is_ok_and(|found| !found.f_flag.contains(rustix::fs::StatVfsMountFlags::RDONLY))
        && !errors().is_ok_and(|count| count.trim() != "0")
}

/// The block and inode counts of a mounted file system.
pub fn statistics(store: &Store, id: u64) -> Option<StatVfs> {
    rustix::fs::statvfs(store.mount_point(id)).ok().filter(|_| is_mounted(store, id))
}

/// It includes what tasks have allocated, but not yet written. With the name of the loop device.
pub fn usage(store: &Store, id: u64) -> Option<(Usage, String)> {
    let found = statistics(store, id)?;
    let files = (found.f_blocks - found.f_bfree) * BLOCK;
    let metadata = JOURNAL_BYTES + (found.f_files - found.f_ffree) * INODE_BYTES;
    let needed = gossip_core::mirror::disk_bytes(files + metadata);
    let device = loop_name(&store.mount_point(id)).ok()?;
    Some((Usage { needed, free: found.f_bfree * BLOCK, allowed: None }, device))
}

/// The space that this node's image takes on the disk.
pub fn image_bytes(store: &Store, id: u64) -> u64 {
    store.directory(id).join(IMAGE).metadata().map_or(0, |found| found.blocks() * 512)
}

pub fn has_mount_point(store: &Store, id: u64) -> bool {
    store.mount_point(id).try_exists().unwrap_or(true)
}

fn first_block(image: &Path) -> io::Result<[u8; BLOCK_BYTES]> {
    let mut block = [0; _];
    File::open(image)?.read_exact_at(&mut block, 0).map(|()| block)
}

/// The size in the image's superblock. It may lag behind an online resize.
pub fn file_system_bytes(store: &Store, id: u64) -> io::Result<Option<u64>> {
    let block = first_block(&store.directory(id).join(IMAGE))?;
    Ok(superblock::file_system_bytes(&block).filter(|_| superblock::is_valid(&block)))
}

/// Mounts a volume of which this node is the primary, after a change if it needs one.
pub fn mount(client: &Client, id: u64, change: Option<Change>) -> io::Result<()> {
    unmount(&client.store, id)?;
    if let Some(change) = change {
        offline::apply(client, id, change)?;
    }
    let (device, point) = (client.export(id)?, client.store.mount_point(id));
    // The kernel replays the journal. A crash in that only makes it start again.
    let result = first_block(&device).and_then(|block| match superblock::has_errors(&block) {
        true => Err(io::Error::new(io::ErrorKind::InvalidData, "its file system has errors")),
        false => attach(&device, &point, true),
    });
    // The loop device alone holds the export now, so the export ends with the file system.
    remove_devices(&client.store.directory(id));
    if result.is_err() && change.is_none() {
        mount(client, id, Some(Change::Check))
    } else {
        result
    }
}

/// How many files a repair has found no name for, and where they are.
pub fn lost_files(store: &Store, id: u64) -> (usize, PathBuf) {
    let directory = store.mount_point(id).join("lost+found");
    (fs::read_dir(&directory).map_or(0, Iterator::count), directory)
}

pub fn write_back(store: &Store, id: u64) -> io::Result<()> {
    run("sync", &["-f"], &[&store.mount_point(id).join("data")]).map(drop)
}

/// Does nothing unless it is mounted. Fails with `TimedOut` at the deadline.
pub fn write_back_by(store: &Store, id: u64, deadline: Instant) -> io::Result<()> {
    if !is_mounted(store, id) {
        return Ok(());
    }
    let ((sender, result), store) = (mpsc::sync_channel(1), store.clone());
    std::thread::spawn(move || sender.send(write_back(&store, id)));
    result.recv_timeout(deadline.saturating_duration_since(Instant::now())).map_err(|_late| {
        io::Error::new(io::ErrorKind::TimedOut, "its writes are waiting for a disk or a replica")
    })?
}

/// Discards the free space. ext4 skips what has not changed since the last time.
pub fn trim(store: &Store, id: u64) -> io::Result<()> {
    // Deleted blocks are free only once the journal has been committed.
    write_back(store, id)?;
    run("fstrim", &[], &[&store.mount_point(id).join("data")]).map(drop)
}

pub fn unmount(store: &Store, id: u64) -> io::Result<()> {
    remove_devices(&store.directory(id));
    detach(&store.mount_point(id))
}

pub(crate) fn remove_devices(directory: &Path) {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    for entry in entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(DEVICE)) {
        let _not_mounted =
            rustix::mount::unmount(entry.path(), UnmountFlags::DETACH | UnmountFlags::NOFOLLOW);
        let _removed_later = fs::remove_file(entry.path());
    }
}

/// The kernel resizes a mounted file system only with this capability.
pub fn can_grow_online() -> bool {
    rustix::thread::capabilities(None)
        .is_ok_and(|sets| sets.effective.contains(rustix::thread::CapabilitySet::SYS_RESOURCE))
}

/// Extends a mounted file system to the size of its image.
pub fn grow_online(store: &Store, id: u64, size: u64) -> io::Result<()> {
    let device = Path::new("/dev").join(loop_name(&store.mount_point(id))?);
    // Reading its status makes the kernel ask for the file's size.
    run("losetup", &[], &[&device])?;
    run("losetup", &["--set-capacity"], &[&device])?;
    run("resize2fs", &[], &[&device, format!("{}K", size >> 10).as_ref()]).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_its_own_leaked_loop_devices_are_released() -> io::Result<()> {
        if let Some(obstacle) = obstacle() {
            eprintln!("SKIPPED: no loop devices for us: {obstacle}");
            return Ok(());
        }
        let directory = tempfile::tempdir()?;
        let [own, other] = ["own", "other"].map(|name| Store::new(&directory.path().join(name)));
        for store in [&own, &other] {
            fs::create_dir_all(store.root())?;
            File::create(store.root().join(IMAGE))?.set_len(1 << 20)?;
            run("losetup", &["--find"], &[&store.root().join(IMAGE)])?;
        }
        release_loop_devices(&own);
        let kept = loop_devices(&other.root().join(IMAGE));
        release_loop_devices(&other);
        assert!(!kept.is_empty());
        await_release(&own.root().join(IMAGE))
    }
}
