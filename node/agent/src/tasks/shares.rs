//! Mounts a task's NFS and SMB shares for the time of its launch. Its container then holds them alone.

use std::ffi::CString;
use std::fs::{self, DirBuilder};
use std::io;
use std::net::{IpAddr, TcpStream, ToSocketAddrs as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;
use std::time::Duration;

use gossip_core::container::{MountSpec, Share, ShareKind};
use gossip_core::fact::TaskEnd;
use runtime::{Mount, Place, Runtime};
use rustix::mount::{MountFlags, UnmountFlags};
use starling_core::effect::Launch;

/// The kernel would retry an unreachable server for minutes.
const CONNECT_WITHIN: Duration = Duration::from_secs(3);
/// The options that `mount` takes itself, instead of passing them to the file system.
const FLAGS: [(&str, MountFlags); 15] = [
    ("", MountFlags::empty()),
    ("defaults", MountFlags::empty()),
    ("rw", MountFlags::empty()),
    ("async", MountFlags::empty()),
    ("exec", MountFlags::empty()),
    ("_netdev", MountFlags::empty()),
    ("nofail", MountFlags::empty()),
    ("ro", MountFlags::RDONLY),
    ("sync", MountFlags::SYNCHRONOUS),
    ("noexec", MountFlags::NOEXEC),
    ("nosuid", MountFlags::NOSUID),
    ("nodev", MountFlags::NODEV),
    ("noatime", MountFlags::NOATIME),
    ("nodiratime", MountFlags::NODIRATIME),
    ("relatime", MountFlags::RELATIME),
];

/// Detached when it is dropped.
#[derive(Debug)]
pub(super) struct MountPoint(PathBuf);

impl Drop for MountPoint {
    fn drop(&mut self) {
        let _not_mounted =
            rustix::mount::unmount(&self.0, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW);
        let _never_created = fs::remove_dir(&self.0);
    }
}

fn directory(runtime: &Runtime) -> PathBuf {
    runtime.directory().join("shares")
}

/// Detaches what an agent left that died during a launch.
pub(crate) fn clear(runtime: &Runtime) {
    fs::read_dir(directory(runtime))
        .into_iter()
        .flatten()
        .flatten()
        .for_each(|entry| drop(MountPoint(entry.path())));
}

pub(super) async fn provide(
    runtime: &Runtime,
    launch: &Launch,
    request: &mut runtime::Launch,
) -> Result<Vec<MountPoint>, TaskEnd> {
    let (Some(spec), Place::Container(container)) =
        (launch.task.run.container(), &mut request.place)
    else {
        return Ok(Vec::new());
    };
    let mut all = Vec::new();
    for mount in &mut container.mounts {
        let Mount::Bind { source, target, .. } = mount else { continue };
        let Some(MountSpec::Share { share, .. }) =
            spec.mounts.iter().find(|wanted| target.as_os_str() == wanted.target())
        else {
            continue;
        };
        *source = directory(runtime).join(format!("{:016x}", rand::random::<u64>()));
        let (point, wanted, (done, result)) =
            (MountPoint(source.clone()), share.clone(), tokio::sync::oneshot::channel());
        // The agent's exit must not wait for a server that hangs.
        std::thread::spawn(move || done.send(attach(&wanted, point)));
        let mounted = result.await.map_err(io::Error::other).flatten();
        all.push(mounted.map_err(|error| TaskEnd::of_share(&share.device, &error.to_string()))?);
    }
    Ok(all)
}

fn address(share: &Share) -> io::Result<IpAddr> {
    let usual = if share.kind == ShareKind::Cifs { 445 } else { 2049 };
    let port = share
        .option("port")
        .and_then(|port| port.parse().ok())
        .filter(|port| *port != 0)
        .unwrap_or(usual);
    let is_udp = share.option("udp").is_some() || share.option("proto") == Some("udp");
    let mut failure = io::ErrorKind::NotFound.into();
    for address in (share.server().map_err(io::Error::other)?, port).to_socket_addrs()? {
        match TcpStream::connect_timeout(&address, CONNECT_WITHIN) {
            Err(error) if !is_udp => failure = io::Error::other(format!("{address}: {error}")),
            _ => return Ok(address.ip()),
        }
    }
    Err(failure)
}

fn attach(share: &Share, point: MountPoint) -> io::Result<MountPoint> {
    let (mut flags, mut options) =
        (MountFlags::NOSUID | MountFlags::NODEV, format!("addr={}", address(share)?));
    // Two commas stand for one in the password of an SMB share.
    for option in
        share.options.replace(",,", "\0").split(',').filter(|option| !option.starts_with("addr="))
    {
        match FLAGS.iter().find(|(name, _)| *name == option) {
            Some((_, flag)) => flags |= *flag,
            None => options = format!("{options},{}", option.replace('\0', ",,")),
        }
    }
    DirBuilder::new().recursive(true).mode(0o700).create(&point.0)?;
    // The kernel does not negotiate the version of NFS.
    let negotiates = share.kind != ShareKind::Cifs
        && ["vers", "nfsvers", "v3", "v4"].iter().all(|name| share.option(name).is_none());
    let versions =
        [",vers=4.2", ",vers=4.1", ",vers=4.0"].into_iter().filter(|_| negotiates).chain([""]);
    let mut first = None;
    for version in versions {
        match rustix::mount::mount(
            &share.device,
            &point.0,
            share.kind.as_str(),
            flags,
            &*CString::new(format!("{options}{version}"))?,
        ) {
            Ok(()) => return Ok(point),
            Err(rustix::io::Errno::NODEV) => {
                return Err(io::Error::other("this node's kernel lacks that file system"));
            }
            Err(rustix::io::Errno::PROTONOSUPPORT) => {}
            Err(error) => first = first.or(Some(error)),
        }
    }
    Err(first.unwrap_or(rustix::io::Errno::PROTONOSUPPORT).into())
}
