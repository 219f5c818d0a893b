//! Runs the calls to a real store on one thread of their own, and limits their time.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::sync::Mutex;
use tokio::time::timeout;

use super::Address;
use super::s3::Bucket;
use super::sftp::Session;
use super::store::unfit;
use crate::host::Objects;

/// Short enough that a second try, on a new connection, still keeps the store trusted.
const READ_WITHIN: Duration = Duration::from_secs(4);
const CONNECT_WITHIN: Duration = Duration::from_secs(10);
/// The disks of a NAS may have to spin up.
const WRITE_WITHIN: Duration = Duration::from_secs(30);
pub(super) const OBJECT_BYTES_MAX: usize = 64 << 10;

static RUNTIME: LazyLock<io::Result<tokio::runtime::Runtime>> = LazyLock::new(|| {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    builder.worker_threads(1).thread_name("tiebreaker").enable_all().build()
});

enum Connection {
    Sftp(Box<Session>),
    S3(Box<Bucket>),
}

#[derive(Clone)]
struct Remote {
    address: Arc<Address>,
    connection: Arc<Mutex<Option<Arc<Connection>>>>,
}

pub fn connect(address: &Address) -> Box<dyn Objects> {
    Box::new(Remote { address: address.clone().into(), connection: Arc::default() })
}

async fn within<T>(limit: Duration, call: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let late = || io::Error::new(io::ErrorKind::TimedOut, format!("no answer within {limit:?}"));
    timeout(limit, call).await.unwrap_or_else(|_| Err(late()))
}

impl Remote {
    async fn open(&self) -> io::Result<Arc<Connection>> {
        let mut slot = self.connection.lock().await;
        let connection = match (slot.take(), &*self.address) {
            (Some(open), _) => open,
            (None, Address::Sftp(address)) => {
                Connection::Sftp(Session::open(address).await?.into()).into()
            }
            (None, Address::S3(address)) => Connection::S3(Bucket::open(address)?.into()).into(),
        };
        Ok(Arc::clone(slot.insert(connection)))
    }

    fn call<T: Send + 'static, F: Future<Output = io::Result<T>> + Send>(
        &self,
        limit: Duration,
        call: impl FnOnce(Arc<Connection>) -> F + Send + 'static,
    ) -> BoxFuture<'static, io::Result<T>> {
        let this = self.clone();
        let task = async move {
            let connection = within(CONNECT_WITHIN, this.open()).await?;
            let result = within(limit, call(Arc::clone(&connection))).await;
            if result.is_err() {
                this.connection.lock().await.take_if(|own| Arc::ptr_eq(own, &connection));
            }
            result
        };
        Box::pin(async move {
            RUNTIME.as_ref().map_err(|error| io::Error::from(error.kind()))?.spawn(task).await?
        })
    }
}

/// The kernel gives a packet for one of its own addresses that address as its source.
fn is_own(address: IpAddr) -> bool {
    let any: IpAddr =
        if address.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let source = UdpSocket::bind((any, 0))
        .and_then(|socket| socket.connect((address, 9)).and_then(|()| socket.local_addr()));
    address.is_loopback()
        || address.is_unspecified()
        || source.is_ok_and(|source| source.ip() == address)
}

impl Objects for Remote {
    fn locate(&self) -> BoxFuture<'_, io::Result<Vec<IpAddr>>> {
        self.call(CONNECT_WITHIN, async |connection| {
            let host = match &*connection {
                Connection::Sftp(session) => session.host().await?,
                Connection::S3(bucket) => bucket.host(),
            };
            // Behind a proxy, a name need not resolve here.
            let found = tokio::net::lookup_host((host.trim_matches(['[', ']']), 0)).await;
            let all =
                Vec::from_iter(found.into_iter().flatten().map(|own| own.ip().to_canonical()));
            match all.iter().find(|address| is_own(**address)) {
                Some(address) => Err(unfit(format!("its address {address} belongs to this node"))),
                None => Ok(all),
            }
        })
    }

    fn read(&self, name: String) -> BoxFuture<'_, io::Result<Option<Vec<u8>>>> {
        self.call(READ_WITHIN, async move |connection| match &*connection {
            Connection::Sftp(session) => session.read(&name).await,
            Connection::S3(bucket) => bucket.read(&name).await,
        })
    }

    fn create(&self, name: String, bytes: Vec<u8>) -> BoxFuture<'_, io::Result<bool>> {
        self.call(WRITE_WITHIN, async move |connection| match &*connection {
            Connection::Sftp(session) => session.create(&name, &bytes).await,
            Connection::S3(bucket) => bucket.create(&name, bytes).await,
        })
    }

    fn remove(&self, name: String) -> BoxFuture<'_, io::Result<()>> {
        self.call(WRITE_WITHIN, async move |connection| match &*connection {
            Connection::Sftp(session) => session.remove(&name).await,
            Connection::S3(bucket) => bucket.remove(&name).await,
        })
    }
}
