//! What a translation knows of the cluster and of the caller's machine.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use gossip_core::container::{MountSpec, Use, is_guarded};
use gossip_core::object_ref::FileAccess;

use crate::file::project::{Facilities, Home, Hostnames, ProjectJob};
use crate::file::revision::Definition;
use crate::file::storage::Layout;
use crate::job::Check;

#[derive(Clone, Copy)]
pub struct Site<'a> {
    pub namespace: &'a str,
    pub home: &'a Home,
    /// Whether the caller's files are those of the home node.
    pub is_at_home: bool,
    /// Whether deployed services stay on their nodes, even if those are not the home.
    pub keeps_placement: bool,
    /// Whether a deployed service that was meant to move keeps the paths that it mounts in place.
    pub keeps_released: bool,
    /// Looks at a path of the caller. `None` if it is missing.
    pub inspect: &'a dyn Fn(&Path) -> Option<LocalPath>,
    /// Whether a path of the caller is readable, and small enough to upload at each `up`.
    pub can_ship: &'a dyn Fn(&Path) -> bool,
    pub deployed: &'a [ProjectJob],
    /// The current revision, for a caller that has no files. The project then keeps its own.
    pub stored: Option<&'a Definition>,
    /// The names of the volumes that exist in the namespace.
    pub volumes: &'a BTreeSet<String>,
    /// The host paths that the project mounts, or has written.
    pub paths: &'a BTreeSet<String>,
    pub hostnames: &'a Hostnames,
    pub copies: u8,
    pub layout: &'a Layout,
    pub facilities: &'a Facilities,
    pub check: Check,
}

#[derive(Clone, Copy, Debug)]
pub struct LocalPath {
    pub is_file: bool,
    pub access: FileAccess,
}

impl<'a> Site<'a> {
    /// A new project, for a caller without files.
    pub fn new(namespace: &'a str, home: &'a Home, check: Check) -> Self {
        static NONE: BTreeSet<String> = BTreeSet::new();
        static UNNAMED: Hostnames = BTreeMap::new();
        static BARE: Facilities = Facilities { nodes: BTreeMap::new(), floating: BTreeSet::new() };
        static PLAIN: Layout = Layout(BTreeMap::new());
        Self {
            namespace,
            home,
            is_at_home: false,
            keeps_placement: true,
            keeps_released: true,
            inspect: &|_| None,
            can_ship: &|_| false,
            deployed: &[],
            stored: None,
            volumes: &NONE,
            paths: &NONE,
            hostnames: &UNNAMED,
            copies: 1,
            layout: &PLAIN,
            facilities: &BARE,
            check,
        }
    }

    /// Whether the project fails over, and a node other than its home could stand in for this mount.
    pub(super) fn has_elsewhere(&self, mount: &MountSpec) -> bool {
        let MountSpec::Bind { source, read_only, .. } = mount else { return false };
        let is_open = !is_guarded(source, if *read_only { Use::Read } else { Use::Write });
        let mut others = self.facilities.nodes.iter().filter(|(node, _)| **node != self.home.node);
        self.copies > 1 && mount.is_system_path() && others.any(|(_, trusts)| is_open || *trusts)
    }
}

impl std::fmt::Debug for Site<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Site").field("home", &self.home).finish_non_exhaustive()
    }
}
