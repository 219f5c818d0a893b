//! Says to all watchers that this agent lives, and goodbye when it goes in order.
//!
//! Must never wait for a watcher, nor drift: they reckon when a byte came.

use std::collections::BTreeMap;
use std::io;
use std::time::Instant;

use gossip_core::id::NodeId;
use gossip_core::watch::BEAT;
use tokio::net::TcpStream;

use super::{ALIVE, GOODBYE, Watcher};

/// Those who watch this node: each member has one watch, the last it asked for.
#[derive(Debug)]
pub(crate) struct Beats {
    served: BTreeMap<NodeId, TcpStream>,
    next: Instant,
}

impl Beats {
    pub(crate) fn new(now: Instant) -> Self {
        Self { served: BTreeMap::new(), next: now }
    }

    pub(crate) fn serve(&mut self, (node, stream): Watcher) {
        self.served.insert(node, stream);
    }

    /// When the next is due.
    pub(crate) fn next(&self) -> Instant {
        self.next
    }

    /// If one is due, says it to all that are still `admitted`.
    pub(crate) fn beat(&mut self, now: Instant, admitted: impl Fn(&NodeId) -> bool) {
        let Some(late) = now.checked_duration_since(self.next) else { return };
        let missed = u32::try_from(late.as_millis() / BEAT.as_millis()).unwrap_or(u32::MAX);
        self.next += BEAT * missed + BEAT;
        self.served.retain(|node, stream| say(stream, ALIVE) && admitted(node));
    }

    /// The last word.
    pub(crate) fn leave(&mut self) {
        for stream in std::mem::take(&mut self.served).values() {
            let _gone_already = say(stream, GOODBYE);
        }
    }
}

/// Whether somebody may still listen.
fn say(stream: &TcpStream, byte: u8) -> bool {
    match stream.try_write(&[byte]) {
        Ok(_) => true,
        Err(error) => error.kind() == io::ErrorKind::WouldBlock,
    }
}
