//! The host paths that this node allows to one version of one job. All file access blocks.
//!
//! A record is a file of this node, named by the fingerprint of what may run. It is never replicated,
//! so no other node can make or widen one.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder, File};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, FileTypeExt as _, MetadataExt as _};
use std::path::{Component, Path, PathBuf};
use std::time::{Duration, SystemTime};

use gossip_core::container::{ImageSpec, MountSpec, RootSpec, Use, is_guarded};
use gossip_core::id::{ContentHash, NodeId};
use gossip_core::spec::{GroupSpec, Program, TaskSpec};
use runtime::mountinfo::{self, MountInfo};
use rustix::fs::Mode;
use serde::{Deserialize, Serialize};

/// A record is written before its job, which may wait this long for its dependencies.
const UNUSED_FOR: Duration = Duration::from_secs(600);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Grant {
    pub(crate) job: String,
    /// Who asked.
    pub(crate) uid: u32,
    /// The newest record of a Compose service outlives its job, for the next `up`.
    pub(crate) is_kept: bool,
    /// The paths without links, and whether each may be written.
    pub(crate) paths: BTreeMap<PathBuf, bool>,
}

impl Grant {
    pub(crate) fn allows(&self, path: &Path, how: Use) -> bool {
        self.paths.get(path).is_some_and(|is_writable| *is_writable || how == Use::Read)
    }
}

/// The tasks as this node would launch them.
fn tasks_on(node: &NodeId, group: &GroupSpec) -> Vec<TaskSpec> {
    let mut tasks = group.tasks.clone();
    for task in &mut tasks {
        if let Program::Container(container) = &mut task.run {
            container.use_live_paths(node);
        }
    }
    tasks
}

/// The paths of a node that a group uses.
pub(crate) fn paths(node: &NodeId, group: &GroupSpec) -> Vec<(String, Use)> {
    let mut all = Vec::new();
    for container in tasks_on(node, group).iter().filter_map(|task| task.run.container()) {
        if let RootSpec::Path(root) = &container.root {
            all.push((root.clone(), Use::Read));
        }
        for mount in &container.mounts {
            if let MountSpec::Bind { source, read_only, .. } = mount {
                all.push((source.clone(), if *read_only { Use::Read } else { Use::Write }));
            }
        }
    }
    all
}

/// Covers all that decides which programs run. Replicas, resources, names in DNS and the versions of
/// secrets and configs are left out.
pub(crate) fn fingerprint(node: &NodeId, job: &str, group: &GroupSpec) -> ContentHash {
    let program = |mut task: TaskSpec| {
        if let Some(image) = task.run.image_mut() {
            *image = ImageSpec {
                id: image.id,
                pins: image.pins.take(),
                ..ImageSpec::named(String::new())
            };
        }
        if let Program::Container(container) = &mut task.run {
            let names = &mut container.networking;
            (names.aliases, names.alias_networks, names.publish_not_ready) = Default::default();
        }
        task.unknown.extend(
            task.backup_command.map(|command| ("backup_command".to_owned(), command.into())),
        );
        let hooks = task.hooks.map(|own| serde_json::json!(own).to_string());
        task.unknown.extend(hooks.map(|text| ("hooks".to_owned(), text.into())));
        let sandbox = task.sandbox.map(|own| serde_json::json!(own).to_string());
        task.unknown.extend(sandbox.map(|text| ("sandbox".to_owned(), text.into())));
        task.object_refs.iter_mut().for_each(|used| used.version = None);
        (
            task.run,
            task.env,
            task.health,
            task.readiness,
            task.object_refs,
            task.framework,
            task.marathon,
            task.unknown,
        )
    };
    let programs: Vec<_> = tasks_on(node, group).into_iter().map(program).collect();
    ContentHash::of(&gossip_core::codec::to_cbor(&(job, programs)).unwrap_or_default())
}

/// The path with the links of its existing part resolved.
pub(crate) fn resolve(path: &Path) -> PathBuf {
    let real = |above: &Path| {
        let mut real = above.canonicalize().ok()?;
        real.extend(path.strip_prefix(above).ok()?);
        Some(real)
    };
    path.ancestors().find_map(real).unwrap_or_else(|| path.to_owned())
}

/// Whether others may keep their files in a directory. Many systems give each user a private group
/// with the same id and a umask of 002, so that group does not count.
fn is_shared(directory: &fs::Metadata) -> bool {
    let mode = Mode::from_raw_mode(directory.mode());
    mode.intersects(Mode::SVTX | Mode::WOTH)
        || (mode.contains(Mode::WGRP) && directory.gid() != directory.uid())
}

/// The user's nearest directory above a resolved path, if only unshared directories lead from it to
/// the path. A file has none, because it could be a hard link.
fn enclosing_directory(uid: u32, path: &Path) -> Option<&Path> {
    if path.components().any(|part| part == Component::ParentDir) {
        return None;
    }
    for above in path.ancestors() {
        let found = match above.symlink_metadata() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            found => found.ok()?,
        };
        // Some database images make their own directory sticky and world-writable.
        if !found.is_dir() || (above != path && is_shared(&found)) {
            return None;
        }
        if found.uid() == uid {
            return Some(above);
        }
    }
    None
}

/// Whether a mount point below `top` contains `path` or is inside it. Bind mounts are recursive.
fn crosses_mount(mounts: &[MountInfo], top: &Path, path: &Path) -> bool {
    mounts.iter().map(|mount| &mount.mount_point).any(|point| {
        !top.starts_with(point) && (path.starts_with(point) || point.starts_with(path))
    })
}

/// The records in an agent's data directory.
#[derive(Clone, Debug)]
pub(crate) struct Grants {
    data: PathBuf,
}

impl Grants {
    pub(crate) fn of(data: &Path) -> Self {
        Self { data: data.to_owned() }
    }

    fn directory(&self) -> PathBuf {
        self.data.join("host-grants")
    }

    fn file(&self, fingerprint: &ContentHash) -> PathBuf {
        self.directory().join(fingerprint.to_string())
    }

    pub(crate) fn get(&self, fingerprint: &ContentHash) -> Option<Grant> {
        serde_json::from_slice(&fs::read(self.file(fingerprint)).ok()?).ok()
    }

    /// Whether any record allows the path.
    pub(crate) fn has_allowed(&self, path: &Path, how: Use) -> bool {
        self.list()
            .iter()
            .filter_map(|(_, name)| self.get(name))
            .any(|grant| grant.allows(path, how))
    }

    /// Lets backups read a path that no job may mount, if it needs a grant and the user can give it.
    pub(crate) fn allow_backups(&self, uid: u32, path: &str) -> io::Result<()> {
        let paths = self.review(uid, &[(path.to_owned(), Use::Read)]).unwrap_or_default();
        let job = format!("backups of {path}");
        if paths.is_empty() {
            return Ok(());
        }
        self.put(&ContentHash::of(job.as_bytes()), &Grant { job, uid, is_kept: true, paths })
    }

    /// The newest comes first.
    fn list(&self) -> Vec<(SystemTime, ContentHash)> {
        let entries = fs::read_dir(self.directory()).into_iter().flatten().flatten();
        let mut all: Vec<_> = entries
            .filter_map(|entry| {
                Some((
                    entry.metadata().ok()?.modified().ok()?,
                    entry.file_name().to_str()?.parse().ok()?,
                ))
            })
            .collect();
        all.sort_by(|a, b| b.cmp(a));
        all
    }

    /// Those of the paths that need a grant, resolved. `Err` is one that this user may not grant.
    pub(crate) fn review(
        &self,
        uid: u32,
        paths: &[(String, Use)],
    ) -> Result<BTreeMap<PathBuf, bool>, PathBuf> {
        let (data, mut all) = (resolve(&self.data), BTreeMap::new());
        for (written, how) in paths {
            let path = resolve(written.as_ref());
            let is_private = path.starts_with(&data) || data.starts_with(&path);
            let is_socket = path.metadata().is_ok_and(|found| found.file_type().is_socket());
            let is_open = !is_private && !is_socket && !is_guarded(&path.to_string_lossy(), *how);
            if uid != 0 && !is_open && (is_private || !self.is_owner(uid, &path, *how)) {
                return Err(path);
            }
            if !is_open || is_guarded(written, *how) {
                *all.entry(path).or_default() |= *how == Use::Write;
            }
        }
        Ok(all)
    }

    /// A missing path counts as its parent's. A database takes its directory over, so one that was
    /// granted before stays with the owner of a directory above it.
    fn is_owner(&self, uid: u32, path: &Path, how: Use) -> bool {
        let mut owners =
            path.ancestors().filter_map(|above| Some(above.symlink_metadata().ok()?.uid()));
        // The agent creates the parents of a missing path as root.
        let parent = path
            .ancestors()
            .find(|above| above.symlink_metadata().is_ok())
            .filter(|above| *above != path);
        let is_beside = |old: &Grant| {
            old.uid == uid
                && parent
                    .is_some_and(|parent| old.paths.keys().any(|other| other.starts_with(parent)))
        };
        let was_granted = || {
            self.list()
                .iter()
                .filter_map(|(_, name)| self.get(name))
                .any(|old| old.allows(path, how) || is_beside(&old))
        };
        owners.next() == Some(uid)
            || self.may_adopt(uid, path)
            || (owners.any(|owner| owner == uid) && was_granted())
    }

    /// Whether the path is a directory inside one of the user's, such as `./db` after Docker has run
    /// the project. This exposes nothing new: the user may already mount the enclosing directory.
    fn may_adopt(&self, uid: u32, path: &Path) -> bool {
        let Some(top) = enclosing_directory(uid, path) else { return false };
        // The mount table is decoded lossily, so a path that is not UTF-8 would match no mount.
        path.to_str().is_some()
            && !resolve(&self.data).starts_with(top)
            && mountinfo::read().is_ok_and(|mounts| !crosses_mount(&mounts, top, path))
    }

    pub(crate) fn put(&self, fingerprint: &ContentHash, grant: &Grant) -> io::Result<()> {
        if self.get(fingerprint).as_ref() == Some(grant) {
            return File::open(self.file(fingerprint))?.set_modified(SystemTime::now());
        }
        DirBuilder::new().recursive(true).mode(0o700).create(self.directory())?;
        let mut file = tempfile::NamedTempFile::new_in(self.directory())?;
        file.write_all(&serde_json::to_vec(grant)?)?;
        file.as_file().sync_all()?;
        file.persist(self.file(fingerprint))?;
        [&self.directory(), &self.data]
            .into_iter()
            .try_for_each(|directory| File::open(directory)?.sync_all())
    }

    /// Deletes the old records that no job uses.
    pub(crate) fn collect(&self, used: &BTreeSet<ContentHash>, now: SystemTime) {
        let mut services = BTreeSet::new();
        for (_, name) in self.list().into_iter().filter(|(written, _)| *written + UNUSED_FOR < now)
        {
            let is_kept =
                self.get(&name).is_some_and(|grant| grant.is_kept && services.insert(grant.job));
            if !is_kept
                && !used.contains(&name)
                && let Err(error) = fs::remove_file(self.file(&name))
            {
                tracing::debug!(%error, "cannot delete an unused grant of host paths");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt as _, chown, symlink};

    use gossip_core::container::ContainerSpec;
    use gossip_core::spec::{JobKind, JobSpec};

    use super::*;

    #[test]
    fn a_fingerprint_changes_with_the_program_but_not_with_its_size() {
        let container = |word: &str| {
            Program::Container(
                ContainerSpec::new(RootSpec::Path("/srv/root".into()), vec![word.into()]).into(),
            )
        };
        let group =
            JobSpec::of_task("db".into(), JobKind::Service, 1, TaskSpec::of(container("db")))
                .groups
                .remove(0);
        let of = |job, change: &dyn Fn(&mut GroupSpec)| {
            let mut changed = group.clone();
            change(&mut changed);
            fingerprint(&NodeId::new([1; 32]), job, &changed)
        };
        let granted = of("db", &|_| ());
        assert_eq!(
            granted,
            of("db", &|group| (group.count, group.tasks[0].limits.pids) = (3, Some(9)))
        );
        assert_ne!(granted, of("other", &|_| ()));
        assert_ne!(granted, of("db", &|group| group.tasks[0].run = container("sh")));
        assert_ne!(
            granted,
            of("db", &|group| group.tasks[0].env = [("LD_PRELOAD".into(), "x".into())].into())
        );
        assert_ne!(granted, of("db", &|group| group.tasks.push(TaskSpec::of(container("sh")))));
    }

    #[test]
    fn only_root_grants_the_agents_data_and_what_others_own() {
        let data = tempfile::tempdir().expect("a directory");
        let grants = Grants::of(data.path());
        for path in ["/etc", "/etc/missing/below", data.path().to_str().expect("UTF-8")] {
            let wanted = [(path.to_owned(), Use::Write)];
            assert_eq!(grants.review(0, &wanted), Ok([(path.into(), true)].into()));
            assert_eq!(grants.review(4242, &wanted), Err(path.into()));
        }
        assert_eq!(grants.review(4242, &[("/srv/open".into(), Use::Write)]), Ok(BTreeMap::new()));
    }

    #[test]
    fn a_user_adopts_only_directories_inside_an_unshared_directory_of_their_own() {
        let temporary = tempfile::tempdir().expect("a directory");
        let root = resolve(temporary.path());
        let (grants, project) = (Grants::of(&root.join("agent")), root.join("project"));
        let set_mode = |name: &str, mode| {
            fs::set_permissions(project.join(name), fs::Permissions::from_mode(mode)).expect("set");
        };
        for name in ["", "db", "data", "data/db", "../foreign"] {
            fs::create_dir(project.join(name)).expect("created");
            set_mode(name, 0o755);
        }
        if chown(&project, Some(4242), Some(4242)).is_err() {
            eprintln!("skipped: changing owners needs root");
            return;
        }
        fs::write(root.join("foreign/file"), "").expect("written");
        fs::hard_link(root.join("foreign/file"), project.join("hard")).expect("linked");
        symlink("../foreign", project.join("link")).expect("linked");
        symlink("../absent", project.join("dangling")).expect("linked");
        let allows =
            |uid, name: &str| grants.is_owner(uid, &resolve(&project.join(name)), Use::Write);
        for name in ["db", "data/db", "data/missing"] {
            assert!(allows(4242, name) && !allows(4243, name), "{name}");
        }
        for name in ["hard", "link", "dangling", "../foreign", "db/missing/../../../foreign"] {
            assert!(!allows(4242, name), "{name}");
        }
        assert!(!Grants::of(&project.join("agent")).may_adopt(4242, &project.join("db")));
        set_mode("data", 0o1777);
        assert!(!allows(4242, "data/db"));
        for (group, mode, expected) in
            [(4242, 0o775, true), (100, 0o775, false), (4242, 0o757, false), (4242, 0o1755, false)]
        {
            chown(&project, None, Some(group)).expect("changed");
            set_mode("", mode);
            assert_eq!(allows(4242, "db"), expected, "group {group}, mode {mode:o}");
        }
    }

    #[test]
    fn adoption_stops_at_mount_points() {
        let top = Path::new("/home/my app");
        for (below, expected) in [
            ("", false),
            ("/media", false),
            ("/data", true),
            ("/data/db", true),
            ("/data/db/inner", true),
        ] {
            let line = format!(r"30 1 8:1 / /home/my\040app{below} rw - ext4 /dev/sda1 rw");
            let mounts = [mountinfo::parse_line(&line).expect("a mount")];
            assert_eq!(crosses_mount(&mounts, top, &top.join("data/db")), expected, "{below}");
        }
    }

    #[test]
    fn collection_keeps_used_and_new_records_and_one_for_each_service() {
        let data = tempfile::tempdir().expect("a directory");
        let (grants, name) = (Grants::of(data.path()), |number: u8| ContentHash::new([number; 32]));
        for (number, is_kept) in [(1, false), (2, false), (3, true), (4, true)] {
            grants.put(&name(number), &Grant { is_kept, ..Grant::default() }).expect("written");
        }
        grants.collect(&BTreeSet::new(), SystemTime::now());
        assert_eq!(grants.list().len(), 4);
        grants.collect(&[name(1)].into(), SystemTime::now() + 2 * UNUSED_FOR);
        assert_eq!(
            [1, 2, 3, 4].map(|number| grants.get(&name(number)).is_some()),
            [true, false, false, true]
        );
    }
}
