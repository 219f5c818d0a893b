//! What a container has changed in its image, read from the upper directory of its overlay.
//!
//! The container may be running, so that directory is read only through [`tree::walk`].

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs;
use std::io::{self, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use crate::container::{Changes, Container, IDS, Ids};
use crate::order::open_below;
use crate::sandbox::CHANGES;
use crate::volume::Archiver;
use crate::volume::tree::{self, Entry, Metadata};

const OVERLAY_ATTRIBUTES: &[u8] = b"user.overlay.";
const OPAQUE: &str = "user.overlay.opaque";
const CAPABILITY: &[u8] = b"security.capability";
/// What the runtime mounts in every container.
const SYSTEM_MOUNTS: [&str; 6] =
    ["/dev", "/proc", "/sys", "/etc/hostname", "/etc/hosts", "/etc/resolv.conf"];
/// The most paths that one list has.
const PATHS_MAX: usize = 1_000_000;

/// The form in which a container's changes are read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiffFormat {
    /// For each path `A` (added), `C` (changed) or `D` (deleted), the path, and a NUL byte.
    List,
    /// An image layer: a tar archive with whiteouts.
    Layer,
}

#[derive(Debug)]
pub(crate) struct Diff {
    /// None if the root is read-only.
    upper: Option<OwnedFd>,
    /// Lowest first.
    layers: Vec<PathBuf>,
    mount_points: BTreeSet<PathBuf>,
    ids: Ids,
}

impl Diff {
    /// `task` is the directory of the container's task.
    pub(crate) fn open(task: BorrowedFd<'_>, container: &Container) -> io::Result<Self> {
        let path = format!("{CHANGES}/upper");
        let upper = match (container.changes, &container.layer) {
            (Changes::Refused, _) => None,
            (Changes::Memory { .. }, _) => {
                return Err(io::Error::other("its changes are in memory"));
            }
            (Changes::Disk, Some(layer)) => Some(open_below(layer.open(task)?, &path)?),
            (Changes::Disk, None) => Some(open_below(task, &path)?),
        };
        let mounts = container.mounts.iter().map(|it| it.target().to_owned());
        let devices = container.devices.iter().map(|it| it.target.clone());
        Ok(Self {
            upper,
            layers: container.root.directories().to_vec(),
            mount_points: mounts.chain(devices).chain(SYSTEM_MOUNTS.map(PathBuf::from)).collect(),
            ids: container.ids,
        })
    }

    /// Blocks.
    pub(crate) fn write(&self, format: DiffFormat, mut output: impl Write) -> io::Result<()> {
        if format == DiffFormat::Layer {
            return self.write_layer(output);
        }
        for (path, kind) in self.list()? {
            output.write_all(&[&[kind], path.as_os_str().as_bytes(), b"\0"].concat())?;
        }
        output.flush()
    }

    /// Visits each entry with its absolute path in the container.
    fn walk(&self, mut visit: impl FnMut(&Path, Entry) -> io::Result<()>) -> io::Result<()> {
        let Some(upper) = &self.upper else { return Ok(()) };
        let mut path = PathBuf::from("/");
        tree::walk(upper.as_fd(), &mut |entry| {
            match &entry {
                Entry::Leave(_) => {}
                Entry::Enter(name, _)
                | Entry::File(name, ..)
                | Entry::HardLink(name, _)
                | Entry::Special(name, _) => path.push(OsStr::from_bytes(name)),
            }
            let is_entered = matches!(entry, Entry::Enter(..));
            visit(&path, entry)?;
            if !is_entered {
                path.pop();
            }
            Ok(())
        })
    }

    /// Mount points are left out, and so are directories that changed only to hold one.
    fn list(&self) -> io::Result<BTreeMap<PathBuf, u8>> {
        let mut all = BTreeMap::new();
        let kind = |path: &Path| if self.is_in_image(path) { b'C' } else { b'A' };
        self.walk(|path, entry| {
            let is_for_mount = self.mount_points.iter().any(|it| it.starts_with(path));
            let mut found = Vec::new();
            match entry {
                Entry::Leave(_) => {}
                Entry::Special(_, it) if is_whiteout(&it) => found.push((path.to_owned(), b'D')),
                Entry::Enter(_, it) if is_opaque(&it) && self.is_in_image(path) => {
                    // Those that exist again are found later in the walk.
                    found.extend(self.image_entries(path).into_iter().map(|it| (it, b'D')));
                    found.push((path.to_owned(), b'C'));
                }
                _ if is_for_mount => {}
                _ => found.push((path.to_owned(), kind(path))),
            }
            for (path, change) in found {
                for parent in path.ancestors().skip(1).filter(|it| it.parent().is_some()) {
                    all.entry(parent.to_owned()).or_insert_with(|| kind(parent));
                }
                all.insert(path, change);
            }
            if all.len() > PATHS_MAX {
                return Err(io::Error::other(format!("more than {PATHS_MAX} paths have changed")));
            }
            Ok(())
        })?;
        Ok(all)
    }

    fn is_in_image(&self, path: &Path) -> bool {
        for layer in self.layers.iter().rev() {
            let (mut within, mut hides_lower) = (layer.clone(), false);
            let mut names = path.iter().skip(1).peekable();
            while let Some(name) = names.next() {
                within.push(name);
                let Ok(found) = within.symlink_metadata() else { break };
                if names.peek().is_none() {
                    return !(found.file_type().is_char_device() && found.rdev() == 0);
                }
                if !found.is_dir() {
                    return false;
                }
                hides_lower |= rustix::fs::lgetxattr(&within, OPAQUE, &mut [0_u8; 1]).is_ok();
            }
            if hides_lower {
                break;
            }
        }
        false
    }

    /// What the image has in a directory.
    fn image_entries(&self, directory: &Path) -> BTreeSet<PathBuf> {
        let relative: PathBuf = directory.iter().skip(1).collect();
        let listings = self.layers.iter().filter_map(|it| fs::read_dir(it.join(&relative)).ok());
        let paths = listings.flatten().flatten().map(|it| directory.join(it.file_name()));
        paths.filter(|it| self.is_in_image(it)).collect()
    }

    fn write_layer(&self, output: impl Write) -> io::Result<()> {
        let mut archiver = Archiver::new(output);
        self.walk(|path, mut entry| {
            let hides_lower = match &entry {
                Entry::File(..) if self.mount_points.contains(path) => return Ok(()),
                Entry::Special(name, it) if is_whiteout(it) => {
                    return archiver.add_marker(&[b".wh.", &name[..]].concat());
                }
                Entry::Enter(_, it) => is_opaque(it),
                _ => false,
            };
            if let Entry::Enter(_, it) | Entry::File(_, it, ..) | Entry::Special(_, it) = &mut entry
            {
                self.as_in_container(it).map_err(|why| {
                    io::Error::other(format!("cannot read {}: {why}", path.display()))
                })?;
            }
            archiver.add(entry)?;
            if hides_lower { archiver.add_marker(b".wh..wh..opq") } else { Ok(()) }
        })?;
        archiver.finish()
    }

    /// Replaces the host's ids by the container's, and drops the notes of overlayfs.
    fn as_in_container(&self, it: &mut Metadata) -> Result<(), &'static str> {
        let own = (rustix::process::geteuid().as_raw(), rustix::process::getegid().as_raw());
        (it.uid, it.gid) = match self.ids {
            Ids::Host => (it.uid, it.gid),
            Ids::Own if own.0 == 0 => (it.uid % IDS, it.gid % IDS),
            Ids::Own if (it.uid, it.gid) == own => (0, 0),
            Ids::Own => return Err("only a root agent can keep owners other than root"),
        };
        it.xattrs.retain(|name, _| !name.starts_with(OVERLAY_ATTRIBUTES));
        // Revision 3 ends with the host id of the container's root, which revision 2 lacks.
        if let Some(value) = it.xattrs.get_mut(CAPABILITY).filter(|it| it.len() == 24) {
            value.truncate(20);
            value[3] = 2;
        }
        Ok(())
    }
}

fn is_whiteout(it: &Metadata) -> bool {
    it.kind().is_char_device() && it.device == 0
}

fn is_opaque(it: &Metadata) -> bool {
    it.xattrs.get(OPAQUE.as_bytes()).is_some_and(|value| value == b"y")
}
