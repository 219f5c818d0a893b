//! The loop's half that is about a member which is shown a token: all others may have moved while
//! it was away, and then nothing in its book leads to them.
//!
//! Whoever answers passes the gate like any other. Must never dial where the book leads anyway: a
//! second connection would take the place of the first, and end its streams.

use std::time::{Duration, Instant};

use libp2p::Multiaddr;
use libp2p::swarm::dial_opts::DialOpts;
use libp2p::swarm::{ConnectionId, Swarm};

use super::Feed;
use crate::admission::seed_addresses::Leads;
use crate::transport::swarm::Behaviour;

/// After this the book goes on trying them, for as long as this node is alone.
const LEFT_TO_LEADS: Duration = Duration::from_secs(4);

/// The addresses of the last token.
#[derive(Debug, Default)]
pub(super) struct Seeking {
    leads: Leads,
    dialed: Vec<ConnectionId>,
}

impl Seeking {
    /// A dial came to a connection: one member tells where all others are.
    pub(super) fn has_led(&mut self, id: ConnectionId) {
        if self.dialed.contains(&id) {
            *self = Self::default();
        }
    }

    /// A dial came to nothing.
    pub(super) fn has_failed(&mut self, id: ConnectionId, now: Instant) {
        if self.dialed.contains(&id) {
            self.leads.failed(now);
        }
    }
}

impl Feed {
    /// Looks for members at those of these addresses that are news; answers how many are.
    pub(super) fn seek(&mut self, addresses: &[String], swarm: &mut Swarm<Behaviour>) -> usize {
        let now = Instant::now();
        let leads = Leads::new(addresses, |it| self.is_lead(it), now);
        let count = leads.len();
        self.book.also_try(leads.addresses(), now + LEFT_TO_LEADS);
        self.seeking = Seeking { leads, dialed: Vec::new() };
        self.follow_leads(now, swarm);
        count
    }

    /// Whether nobody is known to live there.
    fn is_lead(&self, address: &Multiaddr) -> bool {
        let lives =
            |node: &_| self.connections.contains_key(node) || self.watching.watch.vouches_for(node);
        let mut theirs = self.book.nodes().filter(lives);
        !self.reach.is_own(address)
            && !theirs.any(|node| self.book.addresses(&node).any(|it| it == address))
    }

    /// With each tick: dials those that are due.
    pub(super) fn follow_leads(&mut self, now: Instant, swarm: &mut Swarm<Behaviour>) {
        while let Some(address) = self.seeking.leads.take(now) {
            self.stirred = now;
            if !self.is_lead(&address) {
                continue;
            }
            let options = DialOpts::unknown_peer_id().address(address).allocate_new_port().build();
            self.seeking.dialed.push(options.connection_id());
            if swarm.dial(options).is_err() {
                self.seeking.leads.failed(now);
            }
        }
    }
}
