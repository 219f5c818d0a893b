//! Formats, mounts and grows file systems for the agent. Every function blocks.
//!
//! The system's own programs do it. One that waits for a held flush cannot keep the agent from exiting.

use std::ffi::OsStr;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use rustix::mount::UnmountFlags;

use crate::storage::{IMAGE, superblock};
use crate::store::{DEVICE, or_absent};
use crate::{Client, Store};

const PROGRAMS: [(&str, &str); 6] = [
    ("mke2fs", "e2fsprogs"),
    ("e2fsck", "e2fsprogs"),
    ("resize2fs", "e2fsprogs"),
    ("losetup", "util-linux"),
    ("mount", "util-linux"),
    ("umount", "util-linux"),
];
/// `e2fsck` exits with less than this if the file system is now consistent.
const UNCORRECTED: i32 = 4;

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

fn output(program: &str, flags: &[&str], paths: &[&Path]) -> io::Result<Output> {
    Command::new(find(program).unwrap_or_else(|| program.into()))
        .args(flags)
        .args(paths)
        .stdin(Stdio::null())
        .output()
}

fn failure(program: &str, output: &Output) -> io::Error {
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

fn run(program: &str, flags: &[&str], paths: &[&Path]) -> io::Result<Vec<u8>> {
    let output = output(program, flags, paths)?;
    if output.status.success() { Ok(output.stdout) } else { Err(failure(program, &output)) }
}

/// The features are named, so that a host with an older kernel or e2fsprogs can take over.
pub(crate) fn format(image: &Path) -> io::Result<()> {
    let features = "none,has_journal,ext_attr,resize_inode,dir_index,filetype,extent,64bit,flex_bg,sparse_super,large_file,huge_file,dir_nlink,extra_isize,metadata_csum";
    let on_zeros = "nodiscard,lazy_itable_init=1,lazy_journal_init=1";
    let layout = ["-q", "-F", "-t", "ext4", "-b", "4096", "-I", "256", "-i", "8192", "-m", "0"];
    run("mke2fs", &[&layout[..], &["-O", features, "-E", on_zeros]].concat(), &[image]).map(drop)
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

/// Detaches the loop devices of an agent that was killed in [`attach`]. Call it before mounting.
pub fn release_loop_devices(store: &Store) {
    let Ok(root) = store.root().canonicalize() else { return };
    for device in fs::read_dir("/sys/block").into_iter().flatten().flatten() {
        let read = |name| fs::read_to_string(device.path().join("loop").join(name)).ok();
        let is_leaked = read("autoclear").is_some_and(|flag| flag.trim() == "0")
            && read("backing_file").is_some_and(|file| Path::new(&file).starts_with(&root));
        let path = Path::new("/dev").join(device.file_name());
        if is_leaked && let Err(error) = run("losetup", &["--detach"], &[&path]) {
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
        if run("losetup", &["--associated"], &[image])?.is_empty() {
            return Ok(());
        }
        std::thread::sleep(Duration::from_millis(pause));
    }
    Err(io::Error::other("another program keeps the new file system open"))
}

fn loop_device(point: &Path) -> io::Result<PathBuf> {
    let device = point.metadata()?.dev();
    let link = fs::read_link(format!(
        "/sys/dev/block/{}:{}",
        rustix::fs::major(device),
        rustix::fs::minor(device)
    ))?;
    let name = link.file_name().and_then(OsStr::to_str).filter(|name| name.starts_with("loop"));
    Ok(Path::new("/dev").join(name.ok_or(io::ErrorKind::NotFound)?))
}

/// Whether the file system is mounted, and has not turned read-only after an error.
pub fn is_mounted(store: &Store, id: u64) -> bool {
    let point = store.mount_point(id);
    let device = |path: &Path| path.metadata().ok().map(|found| found.dev());
    device(&point).is_some_and(|own| Some(own) != point.parent().and_then(device))
        && rustix::fs::statvfs(&point)
            .is_ok_and(|found| !found.f_flag.contains(rustix::fs::StatVfsMountFlags::RDONLY))
}

/// The block and inode counts of a mounted file system.
pub fn statistics(store: &Store, id: u64) -> Option<rustix::fs::StatVfs> {
    rustix::fs::statvfs(store.mount_point(id)).ok().filter(|_| is_mounted(store, id))
}

pub fn has_mount_point(store: &Store, id: u64) -> bool {
    store.mount_point(id).try_exists().unwrap_or(true)
}

/// The size in the image's superblock. It may lag behind an online resize.
pub fn file_system_bytes(store: &Store, id: u64) -> io::Result<Option<u64>> {
    let mut block = [0; 4096];
    File::open(store.directory(id).join(IMAGE))?.read_exact_at(&mut block, 0)?;
    Ok(superblock::file_system_bytes(&block).filter(|_| superblock::is_valid(&block)))
}

/// Checks and mounts a volume of which this node is the primary. With `grows`, it is resized first.
pub fn mount(client: &Client, id: u64, grows: bool) -> io::Result<()> {
    unmount(&client.store, id)?;
    let (device, point) = (client.export(id)?, client.store.mount_point(id));
    let steps = || {
        let check = output("e2fsck", &[if grows { "-fp" } else { "-p" }], &[&device])?;
        if check.status.code().is_none_or(|code| code >= UNCORRECTED) {
            return Err(failure("e2fsck", &check));
        }
        if grows {
            run("resize2fs", &[], &[&device])?;
        }
        attach(&device, &point, true)
    };
    let result = steps();
    // The loop device alone holds the export now, so the export ends with the file system.
    remove_devices(&client.store.directory(id));
    result
}

pub fn write_back(store: &Store, id: u64) -> io::Result<()> {
    run("sync", &["-f"], &[&store.mount_point(id).join("data")]).map(drop)
}

/// Discards the free space. ext4 skips what has not changed since the last time.
pub fn trim(store: &Store, id: u64) -> io::Result<()> {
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
    let device = loop_device(&store.mount_point(id))?;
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
        let kept = run("losetup", &["--associated"], &[&other.root().join(IMAGE)]);
        release_loop_devices(&other);
        assert!(!kept?.is_empty());
        await_release(&own.root().join(IMAGE))
    }
}
