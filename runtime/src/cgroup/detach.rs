//! Moves root's keeper out of the systemd unit or login session that started the agent.
//!
//! systemd signals, counts and limits a unit's processes by cgroup. The keeper and its supervisors
//! must outlive the agent, so they run in `/starling/supervisors`, beside the tasks' cgroups.

use std::path::Path;

use super::group::{Group, recreate_if_removed};
use super::layout::TOP;
use super::{CgroupError, Standing, Tree};

const SUPERVISORS: &str = "supervisors";

/// Exists only on a host that was booted with systemd; see sd_booted(3).
const SYSTEMD_MARKER: &str = "/run/systemd/system";

/// Where systemd tracks units on a cgroup v1 host.
const SYSTEMD_V1: &str = "/sys/fs/cgroup/systemd";

impl Tree {
    /// Moves the calling process. Does nothing without systemd or root, or in a delegated cgroup.
    pub(crate) fn leave_systemd_unit(&self) -> Result<(), CgroupError> {
        let layout = &self.0.layout;
        let is_delegated = layout.usable().is_some_and(|v2| v2.standing != Standing::Top);
        if !layout.root || is_delegated || !Path::new(SYSTEMD_MARKER).exists() {
            return Ok(());
        }
        let unified = layout.usable().map(|v2| v2.mount.as_path());
        let named = Some(Path::new(SYSTEMD_V1)).filter(|path| path.join("tasks").exists());
        for mount in unified.into_iter().chain(named) {
            let mount = Group::open(mount)?;
            let (supervisors, _) = recreate_if_removed(|| mount.make(TOP)?.0.make(SUPERVISORS))?;
            supervisors.write("cgroup.procs", "0")?;
        }
        for base in layout.legacy.iter().filter_map(|v1| v1.base.as_ref()) {
            Group::open(base)?.write("cgroup.procs", "0")?;
        }
        Ok(())
    }
}
