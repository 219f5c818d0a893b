//! The primary's connection to one replica: it resyncs the copy, reports its confirmations, and
//! compares the two again whenever one has found damage.

mod handle;
mod resync;

use std::io;
use std::sync::Arc;

use gossip_core::id::NodeId;
use mirror_core::{Millis, Progress};
use tokio::sync::{mpsc, oneshot};

pub(crate) use self::handle::Handle;
use self::handle::Session;
pub(crate) use self::resync::DIGESTS_MAX;
use self::resync::Resync;
use crate::frames::{Frame, Hello, Kind, Protocol, Welcome, invalid, receive_value};
use crate::host::{Channel, Input};
use crate::source::stream::{Connection, REPLY_WITHIN, Reply};
use crate::source::{Source, repair};
use crate::storage::blocks::{BLOCK, to_words};
use crate::volume::scrub::Pacer;
use crate::{Volume, locked};

pub(crate) const POLL_EVERY: Millis = 500;
/// Pings show that a peer is alive. An idle stream needs traffic only to stay open in firewalls.
pub(crate) const ALIVE_EVERY: Millis = 120_000;
/// Both ends close a stream that has carried nothing for this long.
pub(crate) const IDLE_MAX: Millis = 300_000;
/// The replica may have to wait for its disk.
const WELCOME_WITHIN: Millis = 20_000;
const RECONNECT_AFTER: Millis = 250;

#[derive(Clone)]
pub(crate) struct Link {
    pub(crate) source: Arc<Source>,
    pub(crate) node: NodeId,
    pub(crate) handle: Arc<Handle>,
}

impl Link {
    fn volume(&self) -> &Volume {
        self.source.volume()
    }

    /// Runs for as long as the replica is a holder in this term.
    pub(crate) async fn run(self) {
        while self.volume().keeps_link(&self.source, self.node) {
            let result = self.session().await;
            self.handle.disconnect();
            self.source.stream().await.0.remove(&self.node);
            if let Err(error) = result {
                let (status, error) = (&mut locked(&self.handle.0).status, error.to_string());
                if status.error.is_none() {
                    let (volume, node) = (self.volume().name(), self.node.short());
                    tracing::info!(volume, node, error, "a replica is disconnected");
                }
                (status.percent, status.error) = (None, Some(error));
            }
            self.volume().host().sleep(RECONNECT_AFTER).await;
        }
    }

    async fn connect(&self) -> io::Result<(Channel, Welcome)> {
        let volume = self.volume();
        let hello = Hello::Blocks {
            volume: volume.id,
            term: self.source.term,
            size: volume.summary().size,
            greeting: volume.greeting(self.node).await?.0,
            protocol: Protocol::CURRENT,
            needed: volume.needed(),
        };
        let mut channel = volume.peers.connect(self.node, &hello).await?;
        channel.socket.set_read_timeout(WELCOME_WITHIN)?;
        let (socket, heard) = (Arc::clone(&channel.socket), volume.host().now());
        locked(&self.handle.0).session =
            Some(Session { socket, heard, process: None, is_attached: false, limit: None });
        let reply = receive_value::<Result<Welcome, String>>(&mut *channel.input).await?;
        channel.socket.set_read_timeout(IDLE_MAX)?;
        let mut welcome = reply.map_err(io::Error::other)?;
        welcome.protocol.check(volume.needed().is_some())?;
        welcome.greeting.take().map_or(Ok(()), |message| volume.receive(self.node, message))?;
        Ok((channel, welcome))
    }

    async fn session(&self) -> io::Result<()> {
        let (Channel { input, output, .. }, welcome) = self.connect().await?;
        let record = self.volume().status()?.record;
        let is_trusted = record
            .is_some_and(|record| record.is_in_sync(self.node, welcome.incarnation))
            && welcome.count >= self.source.position().acknowledged.0;
        let (requests, waiting) = mpsc::unbounded_channel();
        let mut connection =
            Connection { output, requests, is_trusted, protocol: welcome.protocol };
        let mut stream = self.source.stream().await;
        if let Some(needed) = self.volume().needed() {
            connection.send(Frame::new(Kind::Space, needed)).await?;
        }
        connection.send(Frame::new(Kind::Grow, self.volume().summary().size)).await?;
        stream.0.insert(self.node, connection);
        drop(stream);
        self.report(Progress::Connected(self.node, welcome.incarnation))?;
        locked(&self.handle.0).session.iter_mut().for_each(|session| session.is_attached = true);

        let (link, (ended, outcome)) = (self.clone(), oneshot::channel());
        self.volume().host().spawn(Box::pin(async move {
            let result = link.read(input, waiting).await;
            link.handle.disconnect();
            let _term_has_ended =
                ended.send(link.report(Progress::Disconnected(link.node)).and(result));
        }));
        let result = self.serve().await;
        self.handle.disconnect();
        outcome.await.unwrap_or(Ok(())).and(result)
    }

    fn report(&self, progress: Progress<NodeId>) -> io::Result<()> {
        self.volume().report(&self.source, progress).map(drop)
    }

    async fn read(
        &self,
        mut input: Box<dyn Input>,
        mut waiting: mpsc::UnboundedReceiver<oneshot::Sender<Reply>>,
    ) -> io::Result<()> {
        let mut buffer = Vec::new();
        loop {
            let Frame { kind, number, bytes } = Frame::receive(&mut *input, &mut buffer).await?;
            self.handle.hear(self.volume().host().now(), None);
            match kind {
                Kind::Alive => locked(&self.handle.0).rechecks += number.min(1),
                Kind::Flush => {
                    self.report(Progress::Confirmed(self.node, number))?;
                    if let [time] = to_words(bytes)[..] {
                        self.volume().note_flush_time(self.node, time);
                    }
                }
                Kind::Space => {
                    let session = &mut locked(&self.handle.0).session;
                    session.iter_mut().for_each(|session| session.limit = Some(number));
                }
                _ => _ = waiting.try_recv().map_err(invalid)?.send((number, bytes.to_vec())),
            }
        }
    }

    /// Returns the number of the reply.
    async fn ask(&self, kind: Kind, number: u64) -> io::Result<u64> {
        let reply = self.source.stream().await.to(self.node)?.ask(Frame::new(kind, number)).await?;
        Ok(reply.within(self.volume().host(), REPLY_WITHIN).await?.0)
    }

    async fn compare(&self, is_complete: bool) -> io::Result<u64> {
        let resync = Resync { link: self, is_complete };
        repair::repair_all(&self.source).await?;
        resync.run().await
    }

    async fn resync(&self) -> io::Result<()> {
        let bytes = self.compare(false).await? * BLOCK;
        let mut pacer = Pacer::new(self.volume());
        while self.ask(Kind::Commit, 0).await? != 0 {
            pacer.pause().await;
        }
        self.source.stream().await.to(self.node)?.is_trusted = true;
        self.report(Progress::Compared(self.node))?;
        self.source.begin_flush().await?;
        let (volume, node) = (self.volume().name(), self.node.short());
        tracing::info!(volume, node, bytes, "resynced a replica");
        self.handle.set_percent(None);
        Ok(())
    }

    fn findings(&self) -> ([u64; 4], u64) {
        let own = self.volume().summary().findings();
        (own, locked(&self.handle.0).rechecks)
    }

    async fn serve(&self) -> io::Result<()> {
        let (host, mut compared) = (self.volume().host(), self.findings());
        self.resync().await?;
        let (mut alive, mut scrubbing) = (host.now(), None);
        while self.handle.is_attached() {
            if host.now() >= alive + ALIVE_EVERY {
                self.source.stream().await.to(self.node)?.send(Frame::new(Kind::Alive, 0)).await?;
                alive = host.now();
            }
            let request = locked(&self.handle.0).verifications;
            let mut is_scrubbed = false;
            if self.handle.status().is_verifying {
                let starts = scrubbing.replace(request) != Some(request);
                is_scrubbed = self.ask(Kind::Scrub, starts.into()).await? == 0
                    && !self.volume().is_scrubbing();
            }
            if is_scrubbed || self.findings() != compared {
                compared = self.findings();
                self.compare(true).await?;
                // The reply shows that the repairs before the flush are on the replica's disk.
                self.source.begin_flush().await?;
                self.ask(Kind::Commit, 0).await?;
                let shared = &mut *locked(&self.handle.0);
                shared.status.is_verifying &= !is_scrubbed || shared.verifications != request;
            }
            host.sleep(POLL_EVERY).await;
        }
        Ok(())
    }
}
