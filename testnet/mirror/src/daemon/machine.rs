//! The simulated host that one process of the daemon runs on.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, Mutex};

use futures::future::BoxFuture;
use gossip_core::id::NodeId;
use mirror::Node;
use mirror::host::{self, Channel, DiskSpace, FileSystem, Host};
use mirror::tiebreaker::Address;
use mirror_core::Millis;

use super::disk::{Condition, Disk, File};
use super::executor::{Executor, Process};
use super::locked;
use super::network::{self, Network};
use super::store::{Connection, Store};

pub(super) type Daemons = Arc<Mutex<BTreeMap<usize, (Process, Arc<Node>)>>>;

pub(super) fn node_id(host: usize) -> NodeId {
    NodeId::new([host as u8; 32])
}

pub(super) struct Machine {
    pub(super) index: usize,
    pub(super) process: Process,
    /// What its clock is ahead.
    pub(super) offset: Millis,
    pub(super) executor: Executor,
    pub(super) disk: Arc<Mutex<Disk>>,
    pub(super) network: Arc<Mutex<Network>>,
    pub(super) daemons: Daemons,
    pub(super) store: Arc<Mutex<Store>>,
}

impl Machine {
    fn is(&self, condition: Condition) -> bool {
        locked(&self.disk).condition == condition
    }
}

impl Host for Machine {
    fn now(&self) -> Millis {
        self.executor.now() + self.offset
    }

    fn unix_seconds(&self) -> u64 {
        1_000_000_000 + self.executor.now() / 1000
    }

    fn random(&self) -> u64 {
        self.executor.below(u64::MAX)
    }

    fn sleep(&self, time: Millis) -> BoxFuture<'static, ()> {
        self.executor.sleep(time)
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        let span = tracing::info_span!(parent: None, "host", index = self.index);
        self.executor.spawn(self.process, Box::pin(tracing::Instrument::instrument(task, span)));
    }

    fn connect(&self, _: NodeId, address: SocketAddr) -> BoxFuture<'_, io::Result<Channel>> {
        Box::pin(async move {
            let hosts @ [me, peer] = [self.index, address.port().into()];
            self.sleep(1 + self.executor.below(5)).await;
            if !locked(&self.network).is_open(hosts) {
                self.sleep(1000).await;
                return Err(io::ErrorKind::TimedOut.into());
            }
            let daemon = locked(&self.daemons).get(&peer).cloned();
            let (process, node) = daemon.ok_or(io::ErrorKind::ConnectionRefused)?;
            let [own, other] = network::connect(&self.executor, &self.network, hosts);
            let serve = async move { _ = node.serve(node_id(me), other, ()).await };
            let span = tracing::info_span!(parent: None, "host", index = peer);
            self.executor.spawn(process, Box::pin(tracing::Instrument::instrument(serve, span)));
            Ok(own)
        })
    }

    fn open_store(&self, _: &Address) -> Box<dyn host::Objects> {
        let (store, executor) = (Arc::clone(&self.store), self.executor.clone());
        Box::new(Connection { host: self.index, store, executor })
    }
}

impl FileSystem for Machine {
    fn queue(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let until = self.now() + if self.executor.one_in(20) { 30_000 } else { 1 };
            while self.is(Condition::Hung) || (self.is(Condition::Slow) && self.now() < until) {
                self.sleep(100).await;
            }
            self.sleep(if self.is(Condition::Worn) { 100 } else { self.executor.below(2) }).await;
        })
    }

    fn completed_requests(&self) -> Option<u64> {
        Some(if self.is(Condition::Hung) { 0 } else { self.now() })
    }

    fn space(&self) -> io::Result<DiskSpace> {
        Ok(DiskSpace { total: 0, free: if self.is(Condition::Full) { 0 } else { 1 << 50 } })
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn host::File>> {
        Ok(Box::new(File::open(Arc::clone(&self.disk), path, self.executor.clone())))
    }

    fn open_in_memory(&self) -> io::Result<Box<dyn host::File>> {
        Ok(Box::new(File::open(Arc::default(), Path::new(""), self.executor.clone())))
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        Ok(locked(&self.disk).files.get(path).is_some())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        locked(&self.disk).files.remove(path);
        Ok(())
    }

    /// Directories exist only as parts of names here.
    fn create_directory(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn sync_directory(&self, _: &Path) -> io::Result<()> {
        locked(&self.disk).files.sync_names();
        Ok(())
    }
}
