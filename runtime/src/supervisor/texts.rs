//! The three files that name a container and its neighbours: `/etc/hostname`,
//! `/etc/hosts`, `/etc/resolv.conf`.
//!
//! Made in the task's directory before its root is built, which shows them inside.
//! What the bridge knows, its address, the agent writes into them later. Who shares another
//! task's network has what that one knows of it.
//!
//! Invariant: the host's own files are read, bounded, and never shown themselves.

use std::fs::File;
use std::io::{self, Write};
use std::net::Ipv4Addr;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;

use crate::container::{Container, Network};
use crate::input::{self, Text};
use crate::launch::TaskId;
use crate::net::{self, RESOLV_CONF};
use crate::order;
use crate::spare;

/// Where they lie in a task's directory.
pub(crate) const ETC: &str = "etc";

/// The largest file of a host. Its `/etc/hosts` may list many blocked names.
const TEXT_BYTES_MAX: usize = 16 << 20;

/// Makes the files of a container; `tasks` is where the others are.
pub(super) fn make(
    dir: BorrowedFd<'_>,
    tasks: &OwnedFd,
    id: &TaskId,
    container: &Container,
) -> io::Result<()> {
    let hostname = container.hostname.as_deref().unwrap_or(id.as_str());
    let names = &container.names;
    let own = names.hosts(Ipv4Addr::LOCALHOST.into());
    let (hosts, resolv) = match &container.network {
        Network::None => (net::hosts(hostname, None, &own), net::resolv_conf("", None, names)),
        Network::Of(other) => match shared(tasks, other)? {
            Some((hosts, resolv)) => (net::host_network_hosts(hosts, hostname, &[]), resolv),
            None => return Ok(()),
        },
        Network::Host => {
            let resolv = net::chosen(&host_file(RESOLV_CONF)?, names);
            (net::host_network_hosts(host_file("/etc/hosts")?, hostname, &own), resolv)
        }
        Network::Bridge { .. } if container.overlay.is_some_and(|it| it.resolves) => {
            let resolv = net::bridge_resolv_conf(names);
            (
                net::hosts(hostname, None, &own),
                net::overlay::resolv_conf(&resolv, net::overlay::GATEWAY, false),
            )
        }
        Network::Bridge { .. } => {
            (net::hosts(hostname, None, &own), net::bridge_resolv_conf(names))
        }
    };
    match rustix::fs::mkdirat(dir, ETC, Mode::RWXU) {
        Ok(()) | Err(Errno::EXIST) => {}
        Err(error) => return Err(error.into()),
    }
    let etc = order::open_below(&dir.try_clone_to_owned()?, ETC)?;
    for (name, text) in
        [("hostname", format!("{hostname}\n")), ("hosts", hosts), ("resolv.conf", resolv)]
    {
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::TRUNC | OFlags::CLOEXEC;
        let mode = Mode::from_raw_mode(0o644);
        let file = rustix::fs::openat(etc.as_fd(), name, flags, mode)?;
        // The umask has no say here.
        rustix::fs::fchmod(&file, mode)?;
        File::from(file).write_all(text.as_bytes())?;
    }
    Ok(())
}

/// What another task's `hosts` and `resolv.conf` say; none if it has none.
fn shared(tasks: &OwnedFd, other: &TaskId) -> io::Result<Option<(String, String)>> {
    let etc = spare::hold(tasks, other).and_then(|dir| order::open_below(&dir, ETC));
    let etc = match etc {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        etc => etc?,
    };
    let text = |name: &str| {
        let flags = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NOFOLLOW;
        text_of(File::from(rustix::fs::openat(&etc, name, flags, Mode::empty())?))
    };
    Ok(Some((text("hosts")?, text("resolv.conf")?)))
}

/// A file that cannot be read is empty, but one that is too large fails the start.
fn host_file(path: &str) -> io::Result<String> {
    match File::open(path).and_then(text_of) {
        Err(error) if error.kind() == io::ErrorKind::FileTooLarge => {
            Err(io::Error::new(error.kind(), format!("{path}: {error}")))
        }
        text => Ok(text.unwrap_or_default()),
    }
}

fn text_of(file: File) -> io::Result<String> {
    Ok(Text::decode(&input::read(file, TEXT_BYTES_MAX)?).lossy().to_owned())
}
