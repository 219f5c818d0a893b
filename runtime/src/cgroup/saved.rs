//! The cgroup layout that the agent, keeper and supervisors of one runtime directory share.
//!
//! A layout depends on the cgroup in which the agent was started, so the agent probes it at every
//! start. It keeps the previous layout only while a keeper or a task still uses that one.
//!
//! Invariant: the node advertises the effective layout, and supervisors refuse a task whose
//! advertised limits they cannot set.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::path::Path;

use rustix::fs::{AtFlags, FlockOperation, Mode, OFlags, flock};
use serde::{Deserialize, Serialize};

use super::group::Group;
use super::layout::TOP;
use super::{Controller, Layout, Standing, Tree, Version};
use crate::{order, proc};

const FILE: &str = "groups.json";

/// The file holds a few dozen paths.
const FILE_BYTES_MAX: u64 = 64 << 10;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Saved {
    boot: String,
    /// The layout as probed.
    layout: Layout,
    /// The part of it that could be set up. Older agents do not write this.
    #[serde(default)]
    effective: Option<Layout>,
}

impl Saved {
    /// Returns `None` if the file is missing, damaged or from another boot.
    fn read(dir: BorrowedFd<'_>) -> Option<Self> {
        let mut text = Vec::new();
        open(dir, FILE)?.take(FILE_BYTES_MAX).read_to_end(&mut text).ok()?;
        let saved: Self = serde_json::from_slice(&text).ok()?;
        (saved.boot == proc::boot_id().ok()?).then_some(saved)
    }

    fn write(&self, dir: BorrowedFd<'_>) -> io::Result<()> {
        let temporary = format!(".{FILE}");
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::TRUNC | OFlags::CLOEXEC;
        let file = rustix::fs::openat(dir, &temporary, flags, Mode::RUSR | Mode::WUSR)?;
        File::from(file).write_all(&serde_json::to_vec(self)?)?;
        Ok(rustix::fs::renameat(dir, &temporary, dir, FILE)?)
    }

    fn into_effective(self) -> Layout {
        self.effective.unwrap_or(self.layout)
    }
}

impl Layout {
    /// The layout that applies to the tasks of a runtime directory opened in this boot.
    pub fn in_use(runtime_dir: &Path) -> Option<Self> {
        let dir = File::open(runtime_dir).ok()?;
        Saved::read(dir.as_fd()).map(Saved::into_effective)
    }

    /// Whether the tree with this tag contains a process. Creates no cgroup.
    fn has_tasks(&self, tag: &str) -> bool {
        let unified = self.usable().map(|v2| match &v2.standing {
            Standing::Delegated { base } => base.clone(),
            _ => v2.mount.join(TOP),
        });
        let legacy = self.legacy.iter().filter_map(|v1| v1.base.clone());
        unified.into_iter().chain(legacy).any(|base| {
            let Ok(tree) = Group::open(&base.join(format!("{TOP}-{tag}"))) else { return false };
            let mut populated = false;
            let visited = tree.visit(&mut |group| {
                populated |= !group.has_no_process();
                Ok(())
            });
            populated || visited.is_err()
        })
    }
}

impl Tree {
    /// Revalidates and saves the layout, and opens its tree. `None` if no cgroup is usable.
    pub(crate) fn for_agent(dir: BorrowedFd<'_>) -> Option<Self> {
        let (tag, previous) = (tag(dir)?, Saved::read(dir));
        let layout = choose(previous.as_ref(), Layout::probe().unwrap_or_default(), |layout| {
            keeper_is_running(dir) || layout.has_tasks(&tag)
        });
        // Needed at every start: systemd recreates a unit's cgroup with the agent directly in it.
        if let Err(error) = layout.settle() {
            complain!("starling: cannot move the agent to a leaf cgroup: {error}");
        }
        let tree = Self::open(&layout, &tag).ok()?;
        for shortfall in tree.shortfalls() {
            complain!("starling: cgroup setup is incomplete: {shortfall}");
        }
        let effective = Some(tree.effective_layout());
        let saved = Saved { boot: proc::boot_id().ok()?, layout, effective };
        if previous.as_ref() != Some(&saved)
            && let Err(error) = saved.write(dir)
        {
            complain!("starling: cannot save the cgroup layout: {error}");
            if previous.is_some_and(|previous| previous.layout != saved.layout) {
                // Without the stale file, the keeper probes the same layout as the agent did.
                let _ = rustix::fs::unlinkat(dir, FILE, AtFlags::empty());
            }
        }
        (!tree.is_bare()).then_some(tree)
    }

    /// Opens the tree that the agent chose. `None` if the agent advertises no cgroups.
    pub(crate) fn for_keeper(dir: BorrowedFd<'_>) -> Option<Self> {
        let Some(layout) = Saved::read(dir).map(Saved::into_effective) else {
            return Self::for_agent(dir);
        };
        Self::open(&layout, &tag(dir)?).ok().filter(|_| layout.enforces().tracked.holds())
    }

    /// Whether the layout that this tree was opened with includes the controller.
    pub(crate) fn advertises(&self, controller: Controller) -> bool {
        self.0.layout.limited(controller).holds()
    }

    /// The layout without the hierarchies and controllers that could not be set up.
    fn effective_layout(&self) -> Layout {
        let (mut layout, branches) = (self.0.layout.clone(), &self.0.branches);
        // A kernel without CONFIG_CFS_BANDWIDTH has the cpu controller but no quota file.
        let has_quota = branches.iter().any(|branch| {
            ["cpu.max", "cpu.cfs_quota_us"].iter().any(|file| branch.dir.has_file(file))
        });
        let works = |controller: &Controller| {
            self.0.branch_of(*controller).is_some() && (*controller != Controller::Cpu || has_quota)
        };
        let lost_unified =
            layout.usable().is_some() && branches.iter().all(|it| it.version != Version::V2);
        if let Some(v2) = &mut layout.unified {
            v2.controllers.retain(works);
            if lost_unified {
                v2.standing = Standing::Refused { why: self.shortfalls().join("; ") };
            }
        }
        for v1 in &mut layout.legacy {
            if v1.controllers.iter().any(works) {
                v1.controllers.retain(works);
            } else {
                v1.base = None;
            }
        }
        layout
    }
}

fn choose(previous: Option<&Saved>, probed: Layout, in_use: impl Fn(&Layout) -> bool) -> Layout {
    match previous {
        Some(saved) if saved.layout != probed && in_use(&saved.layout) => saved.layout.clone(),
        _ => probed,
    }
}

/// Identifies a runtime directory on this host by device and inode.
fn tag(dir: BorrowedFd<'_>) -> Option<String> {
    let stat = rustix::fs::fstat(dir).ok()?;
    Some(format!("{:x}-{:x}", stat.st_dev, stat.st_ino))
}

fn open(dir: BorrowedFd<'_>, name: &str) -> Option<File> {
    let flags = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NOFOLLOW;
    rustix::fs::openat(dir, name, flags, Mode::empty()).ok().map(File::from)
}

fn keeper_is_running(dir: BorrowedFd<'_>) -> bool {
    open(dir, order::LOCK)
        .is_some_and(|lock| flock(&lock, FlockOperation::NonBlockingLockShared).is_err())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cgroup::Unified;

    /// A runtime directory whose saved layout names a cgroup that no longer exists.
    fn stale_directory() -> (tempfile::TempDir, File, Layout) {
        let home = tempfile::tempdir().expect("a directory");
        let unified = Unified {
            mount: home.path().to_owned(),
            standing: Standing::Delegated { base: home.path().join("gone.scope") },
            controllers: vec![Controller::Memory],
        };
        let layout = Layout { unified: Some(unified), ..Layout::default() };
        let old_format =
            serde_json::json!({"boot": proc::boot_id().expect("id"), "layout": layout});
        std::fs::write(home.path().join(FILE), old_format.to_string()).expect("written");
        let dir = File::open(home.path()).expect("opened");
        (home, dir, layout)
    }

    #[test]
    fn an_unused_layout_is_replaced_at_start() {
        let (home, dir, stale) = stale_directory();
        assert_eq!(Layout::in_use(home.path()), Some(stale));
        if let Some(tree) = Tree::for_agent(dir.as_fd()) {
            tree.remove_if_empty().expect("removed");
        }
        let saved = Saved::read(dir.as_fd()).expect("saved");
        assert_eq!(saved.layout, Layout::probe().expect("probed"));
    }

    #[test]
    fn a_running_keepers_layout_is_kept_and_its_lost_limits_are_not_advertised() {
        let (home, dir, stale) = stale_directory();
        let lock = File::create(home.path().join(order::LOCK)).expect("created");
        flock(&lock, FlockOperation::NonBlockingLockExclusive).expect("locked");
        assert!(Tree::for_agent(dir.as_fd()).is_none());
        assert_eq!(Saved::read(dir.as_fd()).expect("saved").layout, stale);
        assert!(!Layout::in_use(home.path()).expect("saved").enforces().memory.holds());
    }

    #[test]
    fn a_keeper_knows_what_was_advertised_even_if_the_cgroup_is_gone() {
        let (_home, dir, _) = stale_directory();
        let tree = Tree::for_keeper(dir.as_fd()).expect("a tree");
        assert!(tree.is_bare() && tree.advertises(Controller::Memory));
    }
}
