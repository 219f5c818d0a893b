//! The primary's connections to its replicas. Requests travel in the stream of writes, so both sides
//! of a comparison see the same moment.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;

use gossip_core::id::NodeId;
use mirror_core::Millis;
use tokio::sync::{mpsc, oneshot};

use crate::frames::{Frame, Kind, Protocol};
use crate::host::{Host, Output};
use crate::storage::blocks::to_bytes;

/// A replica that takes longer for a step of a resync has a stalled disk.
pub(crate) const REPLY_WITHIN: Millis = 120_000;

/// A reply's number and bytes.
pub(crate) type Reply = (u64, Vec<u8>);

pub(crate) struct Pending(oneshot::Receiver<Reply>);

impl Pending {
    pub(crate) async fn within(self, host: &dyn Host, time: Millis) -> io::Result<Reply> {
        let reply = host.timeout(time, self.0).await.ok_or(io::ErrorKind::TimedOut)?;
        Ok(reply.ok().ok_or(io::ErrorKind::BrokenPipe)?)
    }
}

pub(crate) struct Connection {
    pub(crate) output: Box<dyn Output>,
    /// The link's reader answers these in order.
    pub(crate) requests: mpsc::UnboundedSender<oneshot::Sender<Reply>>,
    /// The replica has every acknowledged write, or had when it connected.
    pub(crate) is_trusted: bool,
    pub(crate) protocol: Protocol,
}

impl Connection {
    pub(crate) async fn send(&mut self, frame: Frame<'_>) -> io::Result<()> {
        frame.send(&mut *self.output).await
    }

    pub(crate) async fn ask(&mut self, frame: Frame<'_>) -> io::Result<Pending> {
        let (sender, reply) = oneshot::channel();
        self.requests.send(sender).ok().ok_or(io::ErrorKind::BrokenPipe)?;
        self.send(frame).await.map(|()| Pending(reply))
    }

    pub(crate) async fn discard(&mut self, blocks: Range<u64>) -> io::Result<()> {
        let bytes = &to_bytes([blocks.end]);
        self.send(Frame { kind: Kind::Discard, number: blocks.start, bytes }).await
    }
}

#[derive(Default)]
pub(crate) struct Stream(pub(crate) BTreeMap<NodeId, Connection>);

impl Stream {
    pub(crate) fn to(&mut self, node: NodeId) -> io::Result<&mut Connection> {
        Ok(self.0.get_mut(&node).ok_or(io::ErrorKind::BrokenPipe)?)
    }

    pub(super) async fn broadcast(&mut self, frame: Frame<'_>) {
        for connection in self.0.values_mut() {
            let _reported_by_its_link = connection.send(frame).await;
        }
    }
}
