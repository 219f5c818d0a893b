//! The Unix socket. Its file permissions decide who may connect.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use starling_agent::service::Principal;
use starling_api::types::Complaint;
use tokio::net::UnixListener;
use tokio::sync::Semaphore;

use super::{Routes, connect};

/// The most local connections at once.
const CONNECTIONS_MAX: usize = 512;

/// Who may use the local door: the owner and the group.
const SOCKET_MODE: u32 = 0o660;

/// Whose members may use a root agent's local door, where a host has such a group.
const SOCKET_GROUP: &str = "starling";

fn group_id(name: &str) -> Option<u32> {
    let groups = fs::read_to_string("/etc/group").ok()?;
    groups.lines().find_map(|line| {
        let mut fields = line.split(':');
        (fields.next() == Some(name)).then(|| fields.nth(1)?.parse().ok())?
    })
}

/// Opens the local door. A socket that nobody listens on is replaced; one that
/// somebody does is another agent.
pub(crate) fn bind(path: &Path) -> Result<UnixListener, Complaint> {
    let failed = |why: io::Error| {
        Complaint::new("socket", format!("cannot listen on the socket {}", path.display()))
            .because(why)
            .hint("choose another path with --socket")
    };
    if let Some(parent) = path.parent() {
        fs::create_dir_all(parent).map_err(failed)?;
    }
    if std::os::unix::net::UnixStream::connect(path).is_ok() {
        let complaint = Complaint::new("socket_in_use", "an agent is already using the socket")
            .because(format!("something listens on {}", path.display()))
            .hint(
                "`starling status` shows that agent; a second agent needs its own --data and \
                --socket",
            );
        return Err(complaint);
    }
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(failed(error)),
        _ => {}
    }
    let listener = UnixListener::bind(path).map_err(failed)?;
    fs::set_permissions(path, fs::Permissions::from_mode(SOCKET_MODE)).map_err(failed)?;
    if let Some(group) = group_id(SOCKET_GROUP).filter(|_| rustix::process::geteuid().is_root()) {
        std::os::unix::fs::chown(path, None, Some(group)).map_err(failed)?;
    }
    Ok(listener)
}

/// Whether a task of an ordinary user's agent has found the door, wherever that is: it
/// is of the same user, in a user namespace of its own. Who left since has no more to say.
fn is_a_task(stream: &tokio::net::UnixStream) -> bool {
    if rustix::process::geteuid().is_root() {
        return false;
    }
    let space = |of: &str| fs::read_link(format!("/proc/{of}/ns/user")).ok();
    let peer = stream.peer_cred().ok().and_then(|peer| peer.pid());
    space("self").is_some_and(|own| peer.and_then(|pid| space(&pid.to_string())) != Some(own))
}

/// Whether the caller may have reached the socket through a container's mount. One without a process
/// id is outside the agent's own PID namespace, where no task is.
fn is_in_container(stream: &tokio::net::UnixStream) -> bool {
    let namespaces =
        |of: &str| ["pid", "user"].map(|kind| fs::read_link(format!("/proc/{of}/ns/{kind}")).ok());
    let peer = stream.peer_cred().ok().and_then(|peer| peer.pid());
    peer.is_none_or(|pid| pid != 0 && namespaces(&pid.to_string()) != namespaces("self"))
}

/// Whether the caller is `starling dial-stdio`.
fn is_relay(stream: &tokio::net::UnixStream) -> bool {
    let prefix = starling_api::remote::RELAY_PREFIX.as_bytes();
    stream
        .peer_addr()
        .is_ok_and(|peer| peer.as_abstract_name().is_some_and(|name| name.starts_with(prefix)))
}

/// Serves the local door until the agent goes down.
pub(crate) async fn unix(listener: UnixListener, routes: Routes) {
    let service = routes.service.clone();
    accept(listener, &service, false, |stream, caller| connect(stream, routes.clone(), caller))
        .await;
}

/// Hands each connection to `serve`, with its user, until the agent goes down.
pub(crate) async fn accept<F: Future<Output = ()> + Send + 'static>(
    listener: UnixListener,
    service: &starling_agent::service::Service,
    admits_tasks: bool,
    serve: impl Fn(tokio::net::UnixStream, Principal) -> F,
) {
    let room = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    loop {
        let Ok(permit) = room.clone().acquire_owned().await else { return };
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = service.shutdown().cancelled() => return,
        };
        match accepted {
            // A task has no say, whoever it runs as.
            Ok((stream, _)) if !admits_tasks && is_a_task(&stream) => drop((stream, permit)),
            Ok((stream, _)) => {
                let peer = stream.peer_cred().ok();
                let caller = Principal::local(peer.map(|peer| peer.uid()))
                    .in_process(peer.and_then(|peer| peer.pid()?.try_into().ok()));
                let is_remote = is_in_container(&stream) || is_relay(&stream);
                let caller = if is_remote { caller.relayed() } else { caller };
                let served = serve(stream, caller);
                service.tracker().spawn(async move {
                    served.await;
                    drop(permit);
                });
            }
            Err(error) => {
                tracing::warn!(%error, "a local connection failed");
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    }
}
