//! Where an agent is reached: opens the byte stream of one HTTP connection.
//!
//! The Unix socket of this host's agent, or a peer's door over QUIC, where each
//! HTTP connection is a stream of one connection that is made at the first
//! need, or an SSH or HTTPS endpoint. Nothing above this file knows the difference.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use gossip_core::id::ClusterId;
use starling_api::types::Complaint;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::UnixStream;
use tokio::sync::OnceCell;

use crate::cli::errors::Failed;
use crate::client::contexts;
use crate::client::endpoint::{Endpoint, Endpoints};
use crate::client::login::Context;
use crate::client::remote::Remote;

/// Both directions of one connection.
pub(crate) trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

/// Where an agent is reached.
#[derive(Clone, Debug)]
pub(crate) enum Door {
    /// The agent of this host.
    Unix(PathBuf),
    /// A socket that an agent has given to a task, whose files no node has.
    Task(PathBuf),
    /// A peer, from afar.
    Peer(Arc<Peer>),
    /// A cluster behind SSH or HTTPS.
    Endpoints(Arc<Dialer>),
}

#[derive(Debug)]
pub(crate) struct Dialer {
    all: Endpoints,
    cluster: Option<ClusterId>,
    chosen: OnceCell<Endpoint>,
}

/// A remote cluster, and the connection to it once there is one.
#[derive(Debug)]
pub(crate) struct Peer {
    /// `None` is the current one.
    pub(super) context: Option<String>,
    /// `None` is any member that answers.
    pub(super) address: Option<String>,
    pub(super) remote: OnceCell<Remote>,
}

impl Peer {
    async fn connect(&self) -> Result<Remote, Complaint> {
        let Context::Operator(login) = contexts::load(self.context.as_deref())? else {
            return Err(Complaint::new(
                "usage",
                "--peer needs an operator's login, and this context uses SSH or HTTPS",
            )
            .hint("leave --peer out, or choose a context that `starling login` saved"));
        };
        match &self.address {
            Some(address) => Remote::connect(&login, address).await,
            None => Remote::connect_any(&login).await,
        }
    }
}

impl Door {
    /// The same destination, without its connection.
    pub(crate) fn unconnected(&self) -> Self {
        match self {
            Door::Unix(_) | Door::Task(_) => self.clone(),
            Door::Endpoints(dialer) => Self::endpoints(dialer.all.clone(), dialer.cluster),
            Door::Peer(peer) => Self::remote(peer.context.as_deref(), peer.address.as_deref()),
        }
    }

    pub(crate) fn endpoints(all: Endpoints, cluster: Option<ClusterId>) -> Self {
        Self::Endpoints(Arc::new(Dialer { all, cluster, chosen: OnceCell::new() }))
    }

    /// Adds the headers that the open connection needs.
    pub(crate) fn authorized<B>(&self, mut request: hyper::Request<B>) -> hyper::Request<B> {
        if let Door::Endpoints(dialer) = self
            && let Some(Endpoint::Https(https)) = dialer.chosen.get()
        {
            request.headers_mut().extend(https.headers.clone());
        }
        request
    }

    /// Another host's agent, by the login of a context.
    pub(crate) fn remote(context: Option<&str>, address: Option<&str>) -> Self {
        if let (Ok(Context::Endpoints { endpoints, cluster }), None) =
            (contexts::load(context), address)
        {
            return Self::endpoints(endpoints, Some(cluster));
        }
        let (context, address) = (context.map(str::to_owned), address.map(str::to_owned));
        Self::Peer(Arc::new(Peer { context, address, remote: OnceCell::new() }))
    }

    /// Opens one connection.
    pub(crate) async fn open(&self) -> Result<Box<dyn Duplex>, Failed> {
        match self {
            Door::Unix(path) | Door::Task(path) => match UnixStream::connect(path).await {
                Ok(stream) => Ok(Box::new(stream)),
                Err(error) => Err(unreachable(path, &error).into()),
            },
            Door::Endpoints(dialer) => {
                let mut first = None;
                let connect = async || {
                    let (endpoint, stream) = dialer.all.connect(dialer.cluster).await?;
                    first = Some(stream);
                    Ok::<_, Complaint>(endpoint)
                };
                let endpoint = dialer.chosen.get_or_try_init(connect).await?;
                match first {
                    Some(stream) => Ok(stream),
                    None => Ok(endpoint.open().await?),
                }
            }
            Door::Peer(peer) => {
                let remote = peer.remote.get_or_try_init(|| peer.connect()).await?;
                Ok(Box::new(remote.open().await?))
            }
        }
    }

    /// The agent's socket on this host, if that is what the door is.
    pub(crate) fn local(&self) -> Option<&Path> {
        match self {
            Door::Unix(path) => Some(path),
            Door::Task(_) | Door::Peer(_) | Door::Endpoints(_) => None,
        }
    }
}

pub(super) fn unreachable(path: &Path, error: &io::Error) -> Complaint {
    let complaint = Complaint::new("unreachable", "cannot connect to an agent on this host");
    let at = path.display();
    match error.kind() {
        io::ErrorKind::NotFound => complaint
            .because(format!("there is no socket at {at}"))
            .hint("starling up   starts an agent; --socket PATH selects another socket"),
        io::ErrorKind::ConnectionRefused => complaint
            .because(format!("nothing is listening at {at}; the agent has exited"))
            .hint("starling up   restarts the agent, which adopts running tasks"),
        io::ErrorKind::PermissionDenied => {
            Complaint::new("unreachable", "permission to access the agent was denied")
                .because(format!("this user cannot open {at}"))
                .hint("sudo starling …, or become a member of the group `starling`")
        }
        _ => complaint.because(format!("{at}: {error}")).hint("starling up"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(flavor = "current_thread")]
    async fn a_missing_socket_and_a_deserted_one_are_both_unreachable() {
        let dir = tempfile::tempdir().expect("dir");
        let path = dir.path().join("api.sock");
        let code = async || match Door::Unix(path.clone()).open().await {
            Ok(_) => panic!("nobody listens"),
            Err(failed) => (failed.exit(), failed.code().map(str::to_owned)),
        };
        assert_eq!(code().await, (69, Some("unreachable".into())));
        // Closing alone would not do: a program that another test starts just now holds the
        // listener, too, until it is executed.
        let listener = std::os::unix::net::UnixListener::bind(&path).expect("binds");
        rustix::net::shutdown(&listener, rustix::net::Shutdown::Both).expect("deserts it");
        assert_eq!(code().await, (69, Some("unreachable".into())));
    }
}
