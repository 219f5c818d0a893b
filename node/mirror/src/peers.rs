//! The other members' daemons: their addresses and keys, and a queue of messages for each.

pub(crate) mod heartbeats;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use gossip_core::id::NodeId;
use gossip_core::sign::x25519_public_key;
use mirror_core::{Millis, PING_EVERY};
use tokio::sync::mpsc;

use self::heartbeats::Encoder;
use crate::frames::{Hello, receive_value, send_value};
use crate::host::{Channel, Host};
use crate::locked;

/// A protocol message and its volume.
pub(crate) type Envelope = (u64, Box<mirror_core::Message<NodeId>>);

/// The batch of pings leaves this long after they were due.
const BATCH_DELAY: Millis = 250;
/// Without this limit, TCP's backoff would prolong a partition.
const UNACKNOWLEDGED_MS: Millis = 3000;
/// The sender closes an idle connection after this long, and the receiver after twice as long.
pub(crate) const IDLE_FOR: Millis = 15_000;
/// Further messages are dropped. The protocol repeats them.
const QUEUED_MAX: usize = 1024;

pub(crate) struct Peers {
    pub(crate) me: NodeId,
    host: Arc<dyn Host>,
    members: Mutex<BTreeMap<NodeId, Member>>,
}

#[derive(Default)]
struct Member {
    key: Option<[u8; 32]>,
    addresses: Vec<SocketAddr>,
    last_good: Option<SocketAddr>,
    queue: Option<mpsc::Sender<Envelope>>,
}

impl Peers {
    pub(crate) fn new(me: NodeId, host: Arc<dyn Host>) -> Self {
        Self { me, host, members: Mutex::default() }
    }

    pub(crate) fn update(&self, all: BTreeMap<NodeId, Vec<SocketAddr>>) {
        let mut members = locked(&self.members);
        members.retain(|node, _| all.contains_key(node));
        for (node, addresses) in all {
            members
                .entry(node)
                .or_insert_with(|| Member { key: x25519_public_key(&node), ..Member::default() })
                .addresses = addresses;
        }
    }

    pub(crate) fn is_member(&self, node: &NodeId) -> bool {
        locked(&self.members).contains_key(node)
    }

    pub(crate) fn identify(&self, key: &[u8]) -> Option<NodeId> {
        locked(&self.members)
            .iter()
            .find(|(_, member)| member.key.is_some_and(|own| own == key))
            .map(|(node, _)| *node)
    }

    pub(crate) async fn connect(&self, node: NodeId, hello: &Hello) -> io::Result<Channel> {
        let (mut addresses, last_good) = locked(&self.members)
            .get(&node)
            .map(|member| (member.addresses.clone(), member.last_good))
            .unwrap_or_default();
        addresses.sort_by_key(|address| Some(*address) != last_good);
        let mut failure = None;
        for address in addresses {
            match self.host.connect(node, address).await {
                Ok(mut channel) => {
                    locked(&self.members)
                        .entry(node)
                        .and_modify(|member| member.last_good = Some(address));
                    return send_value(&mut *channel.output, hello).await.map(|()| channel);
                }
                Err(error) => {
                    _ = failure.get_or_insert(format!("cannot connect to {address}: {error}"))
                }
            }
        }
        Err(io::Error::other(failure.unwrap_or_else(|| "it has no known address".to_owned())))
    }

    /// Never blocks.
    pub(crate) fn send(self: &Arc<Self>, node: NodeId, envelope: Envelope) {
        let start = || {
            let ((queue, mut envelopes), peers) = (mpsc::channel(QUEUED_MAX), Arc::clone(self));
            self.host.spawn(Box::pin(async move {
                while let Some(first) = envelopes.recv().await {
                    if peers.forward(node, first, &mut envelopes).await.is_err() {
                        while envelopes.try_recv().is_ok() {}
                    }
                }
            }));
            queue
        };
        if let Some(member) = locked(&self.members).get_mut(&node) {
            let _dropped = member.queue.get_or_insert_with(start).try_send(envelope);
        }
    }

    async fn forward(
        &self,
        node: NodeId,
        first: Envelope,
        later: &mut mpsc::Receiver<Envelope>,
    ) -> io::Result<()> {
        let mut channel = self.connect(node, &Hello::Packets).await?;
        receive_value::<()>(&mut *channel.input).await?;
        channel.socket.set_delivery_timeout(UNACKNOWLEDGED_MS)?;
        let (mut encoder, mut next, mut used, mut due) = (Encoder::default(), Some(first), 0, 0);
        loop {
            let now = self.host.now();
            if let Some(envelope) = next {
                used = now;
                if let Some(packet) = encoder.push(envelope) {
                    send_value(&mut *channel.output, &packet).await?;
                }
            } else if now >= used + IDLE_FOR || later.is_closed() {
                return Ok(());
            }
            if now >= due {
                due = (now + PING_EVERY - BATCH_DELAY) / PING_EVERY * PING_EVERY + BATCH_DELAY;
                if let Some(batch) = encoder.take_batch() {
                    send_value(&mut *channel.output, &batch).await?;
                }
            }
            next = self.host.timeout(due - now, later.recv()).await.flatten();
        }
    }
}
