//! Gives a plain process what a login would: a user name, a home and a usable working directory.
//!
//! Variables that the job sets are never overridden.

use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use runtime::{Home, Launch, Place};

/// The name of a user that the host does not know.
const TEMPORARY_USER: &str = "starling-task";

/// Completes a launch whose user is already chosen. `data` is the agent's data directory.
pub(super) fn give(launch: &mut Launch, data: &Path) {
    let Place::Process(process) = &mut launch.place else { return };
    let uid = process.user.map_or_else(|| rustix::process::geteuid().as_raw(), |user| user.uid);
    let (name, home) = find(uid).unzip();
    if let Some(user) = process.user.filter(|_| uid != 0) {
        let search_bit = |it: &Metadata| {
            if it.uid() == uid {
                0o100
            } else if it.gid() == user.gid {
                0o010
            } else {
                0o001
            }
        };
        let is_closed =
            |dir: &&Path| dir.metadata().is_ok_and(|it| it.mode() & search_bit(&it) == 0);
        let closed = data.ancestors().filter(is_closed).last().unwrap_or(data).to_owned();
        process.home = Some(Home {
            closed,
            resolv_conf: None,
            account: name.is_none().then(|| TEMPORARY_USER.to_owned()),
        });
    }
    let scratch = launch.id.scratch(&data.join("run"));
    let home = home.filter(|it| it.is_dir()).unwrap_or(scratch).display().to_string();
    let name = name.unwrap_or_else(|| TEMPORARY_USER.to_owned());
    for (variable, value) in [("HOME", home), ("USER", name.clone()), ("LOGNAME", name)] {
        launch.env.entry(variable.to_owned()).or_insert(value);
    }
}

/// The name and home directory of a user of this host.
fn find(uid: u32) -> Option<(String, PathBuf)> {
    std::fs::read_to_string("/etc/passwd").ok()?.lines().find_map(|line| {
        match line.split(':').collect::<Vec<_>>()[..] {
            [name, _, id, _, _, home, ..] if id.parse() == Ok(uid) => {
                Some((name.into(), home.into()))
            }
            _ => None,
        }
    })
}
