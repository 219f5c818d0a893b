//! A simulated store for the tie-breaker. A call takes time before and after its effect.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};

use futures::FutureExt as _;
use futures::future::BoxFuture;
use mirror::host::Objects;
use mirror::tiebreaker::{Address, Secret, Settings, SftpAddress};

use super::executor::Executor;
use super::locked;

#[derive(Default)]
pub(super) struct Store {
    pub(super) objects: BTreeMap<String, Vec<u8>>,
    /// The hosts that do not reach it.
    pub(super) cut: BTreeSet<usize>,
    pub(super) overwrites: bool,
    pub(super) is_full: bool,
    pub(super) writes: u64,
}

pub(super) fn settings() -> Settings {
    let (destination, directory, key, known_hosts) = Default::default();
    let address = Address::Sftp(SftpAddress { destination, directory, key, known_hosts });
    Settings { address, secret: Secret([7; 32]) }
}

pub(super) struct Connection {
    pub(super) host: usize,
    pub(super) store: Arc<Mutex<Store>>,
    pub(super) executor: Executor,
}

impl Connection {
    async fn travel(&self) -> io::Result<()> {
        self.executor.sleep(1 + self.executor.below(self.executor.pick(&[3, 3, 60]))).await;
        if locked(&self.store).cut.contains(&self.host) {
            self.executor.sleep(1000).await;
            return Err(io::ErrorKind::TimedOut.into());
        }
        Ok(())
    }

    fn call<T: Send + 'static>(
        &self,
        effect: impl FnOnce(&mut Store) -> T + Send + 'static,
    ) -> BoxFuture<'_, io::Result<T>> {
        Box::pin(async move {
            self.travel().await?;
            let result = effect(&mut locked(&self.store));
            self.travel().await.map(|()| result)
        })
    }
}

impl Objects for Connection {
    fn locate(&self) -> BoxFuture<'_, io::Result<Vec<IpAddr>>> {
        self.call(|_| Vec::new())
    }

    fn read(&self, name: String) -> BoxFuture<'_, io::Result<Option<Vec<u8>>>> {
        self.call(move |store| store.objects.get(&name).cloned())
    }

    fn create(&self, name: String, bytes: Vec<u8>) -> BoxFuture<'_, io::Result<bool>> {
        if locked(&self.store).is_full {
            return Box::pin(self.travel().map(|_| Err(io::ErrorKind::StorageFull.into())));
        }
        self.call(move |store| {
            store.writes += 1;
            let is_free = store.overwrites || !store.objects.contains_key(&name);
            store.objects.extend(is_free.then_some((name, bytes)));
            is_free
        })
    }

    fn remove(&self, name: String) -> BoxFuture<'_, io::Result<()>> {
        self.call(move |store| _ = store.objects.remove(&name))
    }
}
