//! The other members' daemons: their addresses and keys, and a queue of messages for each.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, TcpStream};
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use gossip_core::id::NodeId;
use gossip_core::sign::x25519_public_key;

use crate::channel::Channel;
use crate::frames::{Hello, write_value};
use crate::{Config, locked};

/// A protocol message and its volume.
pub(crate) type Envelope = (u64, Box<mirror_core::Message<NodeId>>);

const CONNECT_WITHIN: Duration = Duration::from_secs(1);
/// Without this limit, TCP's backoff would prolong a partition.
const UNACKNOWLEDGED_MS: u32 = 3000;
/// The sender closes an idle connection after this long, and the receiver after twice as long.
pub(crate) const IDLE_FOR: Duration = Duration::from_secs(15);
/// Further messages are dropped. The protocol repeats them.
const QUEUED_MAX: usize = 1024;

pub(crate) struct Peers {
    pub(crate) config: Config,
    members: Mutex<BTreeMap<NodeId, Member>>,
}

#[derive(Default)]
struct Member {
    key: Option<[u8; 32]>,
    addresses: Vec<SocketAddr>,
    last_good: Option<SocketAddr>,
    queue: Option<mpsc::SyncSender<Envelope>>,
}

impl Peers {
    pub(crate) fn new(config: Config) -> Self {
        Self { config, members: Mutex::default() }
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

    pub(crate) fn connect(&self, node: NodeId, hello: &Hello) -> io::Result<Channel> {
        let (mut addresses, last_good) = locked(&self.members)
            .get(&node)
            .map(|member| (member.addresses.clone(), member.last_good))
            .unwrap_or_default();
        addresses.sort_by_key(|address| Some(*address) != last_good);
        let mut failure = None;
        for address in addresses {
            match TcpStream::connect_timeout(&address, CONNECT_WITHIN)
                .and_then(|stream| Channel::connect(stream, &self.config, &node))
            {
                Ok(mut channel) => {
                    locked(&self.members)
                        .entry(node)
                        .and_modify(|member| member.last_good = Some(address));
                    return write_value(&mut channel.output, hello).map(|()| channel);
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
            let ((queue, envelopes), peers) = (mpsc::sync_channel(QUEUED_MAX), Arc::clone(self));
            std::thread::spawn(move || {
                while let Ok(first) = envelopes.recv() {
                    if peers.forward(node, first, &envelopes).is_err() {
                        envelopes.try_iter().for_each(drop);
                    }
                }
            });
            queue
        };
        if let Some(member) = locked(&self.members).get_mut(&node) {
            let _dropped = member.queue.get_or_insert_with(start).try_send(envelope);
        }
    }

    fn forward(
        &self,
        node: NodeId,
        first: Envelope,
        later: &mpsc::Receiver<Envelope>,
    ) -> io::Result<()> {
        let mut channel = self.connect(node, &Hello::Messages)?;
        rustix::net::sockopt::set_tcp_user_timeout(&*channel.socket.0, UNACKNOWLEDGED_MS)?;
        let mut all =
            std::iter::once(first).chain(std::iter::from_fn(|| later.recv_timeout(IDLE_FOR).ok()));
        all.try_for_each(|envelope| write_value(&mut channel.output, &envelope))
    }
}
