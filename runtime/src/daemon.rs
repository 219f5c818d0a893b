//! Turns a helper process of the agent into a daemon that outlives it.

use std::ffi::CStr;
use std::io;
use std::os::fd::AsFd as _;
use std::path::Path;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::cgroup::Tree;
use crate::order::{self, chain};
use crate::sys::{self, Fork};

/// Returns `true` in the daemon and `false` in its parent, which must exit. The process must have no
/// other thread, and no open file but its standard streams.
pub fn daemonize(runtime: &Path, name: &CStr) -> io::Result<bool> {
    sys::close_all()?;
    let directory = order::open_directory(runtime)?;
    if let Fork::Parent(_) = sys::fork()? {
        return Ok(false);
    }
    rustix::process::setsid()?;
    rustix::thread::set_name(name)?;
    // Threads share all state. The agent starts a new daemon sooner than this one could recover.
    std::panic::set_hook(Box::new(|panic| {
        complain!("starling: {panic}");
        sys::exit_now(70);
    }));
    if let Some(Err(error)) =
        Tree::for_keeper(directory.as_fd()).as_ref().map(Tree::leave_systemd_unit)
    {
        complain!("starling: cannot leave the agent's cgroup: {}", chain(&error));
    }
    let files = getrlimit(Resource::Nofile).maximum;
    let _ = setrlimit(Resource::Nofile, Rlimit { current: files, maximum: files });
    Ok(true)
}
