//! Redeeming a token: ask its addresses until a member lets this node in.
//!
//! Must never give up on one that is only busy, as one is that lets dozens in at once. Its kernel
//! takes a TCP connection that then stays silent; where nobody listens it refuses.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use futures::StreamExt as _;
use gossip_core::grant::Chain;
use gossip_core::id::NodeId;
use gossip_core::invite::{Refused, Token};
use gossip_core::wire::gate::Refusal;
use libp2p::swarm::dial_opts::DialOpts;
use libp2p::swarm::{Swarm, SwarmEvent};
use tokio::sync::mpsc;
use tokio::time::sleep_until;

use crate::admission::gatekeeper::{Gatekeeper, Verdict};
use crate::admission::seed_addresses::Leads;
use crate::alarm;
use crate::api::Transport;
use crate::transport::address;
use crate::transport::swarm::{Behaviour, BehaviourEvent, HANDSHAKE};

/// A member that was not ready is asked again after this.
const AGAIN: Duration = Duration::from_millis(300);

/// How long members may take to become ready, or to find the time: no round begins later.
const READY_BY: Duration = Duration::from_secs(14);

/// Why nobody let this node in. It belongs to no cluster, as before.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// A member said no, or none was ready.
    #[error("cannot join: {0}")]
    Refused(Refusal),
    /// This host's key was removed from that cluster, which is for ever.
    #[error("cannot join: this host's key was removed from the cluster by {}", .0.short())]
    Removed(NodeId),
    /// Nobody answered.
    #[error(
        "none of the token's {addresses} addresses answers ({last}); check that a member is \
             up and that UDP or TCP reaches it, or ask for a new token"
    )]
    Unreachable {
        /// How many were tried.
        addresses: usize,
        /// What the last one led to.
        last: String,
    },
    /// Somebody answered who is no member.
    #[error("the host at the token's address is not a member of its cluster: {0}")]
    Impostor(String),
}

/// What was learned so far in one round.
#[derive(Debug, Default)]
struct Round {
    refusal: Option<Refusal>,
    impostor: Option<String>,
    removed: Option<NodeId>,
    /// A dial over TCP ran out of time.
    was_silent: bool,
    last: String,
}

/// How telling a refusal is, for the one that is shown.
fn weight(refusal: Refusal) -> u8 {
    match refusal {
        Refusal::NotReady | Refusal::Elsewhere => 0,
        Refusal::NotAMember | Refusal::Version(_) | Refusal::Taken | Refusal::Disk => 1,
        // Whoever answers there may just be somebody else by now.
        Refusal::Invitation(Refused::OtherCluster) => 2,
        Refusal::Invitation(_) => 3,
    }
}

impl Round {
    /// The grant, if that is one.
    fn take(&mut self, verdict: Verdict) -> Option<Chain> {
        match verdict {
            Verdict::Granted(chain) => return Some(chain),
            Verdict::Refused(refusal) => self.refused(refusal),
            Verdict::Removed(by) => self.removed = Some(by),
            Verdict::Impostor(error) => self.impostor = Some(error.to_string()),
        }
        None
    }

    fn refused(&mut self, refusal: Refusal) {
        if self.refusal.is_none_or(|known| weight(known) < weight(refusal)) {
            self.refusal = Some(refusal);
        }
    }
}

/// Dials until a grant is here; what else the swarm says meanwhile is kept in `early`.
pub(crate) async fn join(
    swarm: &mut Swarm<Behaviour>,
    gatekeeper: &Gatekeeper,
    token: Token,
    early: &mut Vec<SwarmEvent<BehaviourEvent>>,
) -> Result<Chain, JoinError> {
    let texts = token.addresses.clone();
    let mut verdicts = gatekeeper.invite(token);
    let give_up = Instant::now() + READY_BY;
    loop {
        let mut round = Round::default();
        let leads = Leads::new(&texts, |_| true, Instant::now());
        let addresses = leads.len();
        if let Some(chain) = ask_all(swarm, leads, &mut verdicts, &mut round, early).await {
            return Ok(chain);
        }
        if let Some(by) = round.removed {
            return Err(JoinError::Removed(by));
        }
        match round.refusal {
            Some(Refusal::NotReady) if Instant::now() < give_up => {}
            None if round.was_silent && Instant::now() < give_up => {}
            Some(refusal) => return Err(JoinError::Refused(refusal)),
            None => {
                return Err(match round.impostor {
                    Some(what) => JoinError::Impostor(what),
                    None => JoinError::Unreachable { addresses, last: round.last },
                });
            }
        }
        let again = Instant::now() + AGAIN;
        loop {
            tokio::select! {
                () = sleep_until(again.into()) => break,
                event = swarm.select_next_some() => early.push(event),
            }
        }
    }
}

/// One dial of each address, until one leads in or all have failed.
async fn ask_all(
    swarm: &mut Swarm<Behaviour>,
    mut leads: Leads,
    verdicts: &mut mpsc::Receiver<Verdict>,
    round: &mut Round,
    early: &mut Vec<SwarmEvent<BehaviourEvent>>,
) -> Option<Chain> {
    // With when it began, where it is over TCP.
    let mut dialing = BTreeMap::<_, Option<Instant>>::new();
    while !dialing.is_empty() || leads.next().is_some() {
        let due = leads.next();
        tokio::select! {
            biased;
            Some(verdict) = verdicts.recv() => if let Some(chain) = round.take(verdict) {
                return Some(chain);
            },
            event = swarm.select_next_some() => match event {
                SwarmEvent::OutgoingConnectionError { connection_id, error, .. } => {
                    let began = dialing.remove(&connection_id).flatten();
                    round.was_silent |= began.is_some_and(|it| it.elapsed() >= HANDSHAKE);
                    round.last = error.to_string();
                    leads.failed(Instant::now());
                }
                other => early.push(other),
            },
            () = alarm::until(due) => {
                let Some(address) = leads.take(Instant::now()) else { continue };
                let is_tcp = address::transport_of(&address) == Some(Transport::Tcp);
                let dial = DialOpts::unknown_peer_id().address(address).allocate_new_port().build();
                let (id, began) = (dial.connection_id(), is_tcp.then(Instant::now));
                match swarm.dial(dial) {
                    Ok(()) => _ = dialing.insert(id, began),
                    Err(error) => round.last = error.to_string(),
                }
            }
        }
    }
    std::iter::from_fn(|| verdicts.try_recv().ok()).find_map(|verdict| round.take(verdict))
}
