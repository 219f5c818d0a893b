//! The gate's part about two agents with one key: a data directory that was copied.
//!
//! ```text
//! another agent comes with a key that is connected
//!     ─▶ the one that is connected is asked whether it is there
//!          ├─ it says so: who came is turned away
//!          ├─ it is gone, or is known to have ended: who came is its next life
//!          └─ no answer: who came may try again; the loop disconnects one that says nothing at all
//! ```
//!
//! Who was turned away stays out for a while: the other one may only be starting again, and its
//! tasks go on. Among many only neighbours can ask; the others let no second agent in while the
//! ring vouches for the first.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use gossip_core::id::NodeId;
use gossip_core::wire::gate::{Life, Refusal};
use tokio::sync::{mpsc, oneshot};

use super::{Gatekeeper, lock};

/// Words of the gate that wait for the loop.
pub(crate) const DOUBTS_MAX: usize = 64;

/// An agent that starts again, most often with a newer version, is back within this.
const STAYS_OUT: Duration = Duration::from_secs(15);

/// What the gate has to say about two agents with one key.
#[derive(Debug)]
pub(crate) enum Doubt {
    /// Ask that member whether it is there.
    Ask(NodeId, u64),
    /// That member turned this node away.
    TurnedAway(NodeId),
}

#[derive(Debug, Default)]
pub(super) struct Twins {
    doubts: Mutex<Option<mpsc::Sender<Doubt>>>,
    /// Who was asked, by the question's number.
    asked: Mutex<BTreeMap<u64, (NodeId, oneshot::Sender<()>)>>,
    /// Who was turned away last with each key, and until when it is whoever is there.
    out: Mutex<BTreeMap<NodeId, (Life, Instant)>>,
    /// The agents of those who live and are no neighbours.
    elsewhere: Mutex<BTreeMap<NodeId, Life>>,
}

impl Gatekeeper {
    /// From now on those who are connected can be asked.
    pub(crate) fn doubt_through(&self, doubts: mpsc::Sender<Doubt>) {
        *lock(&self.twins.doubts) = Some(doubts);
    }

    fn doubt(&self, doubt: Doubt) {
        if let Some(doubts) = lock(&self.twins.doubts).as_ref() {
            // Who comes tries again, and is turned away again.
            let _enough_wait = doubts.try_send(doubt);
        }
    }

    /// These agents live now, as far as the ring knows, and need not be connected.
    pub(crate) fn live_elsewhere(&self, agents: BTreeMap<NodeId, Life>) {
        *lock(&self.twins.elsewhere) = agents;
    }

    /// Whether another agent with that key is one of them. If it has just ended, the ring knows
    /// that before this one has tried often.
    pub(super) fn is_elsewhere(&self, node: &NodeId, life: Life) -> bool {
        lock(&self.twins.elsewhere).get(node).is_some_and(|theirs| theirs.is_anothers(life))
    }

    /// Whether another agent with that key than the one of this life is there. Takes as long as
    /// that is not clear: a busy one answers late, and a dead one's connection is soon over.
    pub(crate) async fn is_taken(&self, node: &NodeId, life: Life) -> bool {
        let is_other = |it: &super::Passed| !it.has_ended && it.life.is_anothers(life);
        let has_other = lock(&self.passed).get(node).is_some_and(is_other);
        if has_other && self.is_there(node, life).await {
            let now = Instant::now();
            let mut out = lock(&self.twins.out);
            out.retain(|_, (_, until)| now < *until);
            out.insert(*node, (life, now + STAYS_OUT));
            return true;
        }
        let out = lock(&self.twins.out).get(node).copied();
        out.is_some_and(|(out, until)| !out.is_anothers(life) && Instant::now() < until)
    }

    /// Whether a second agent with that key was turned away lately.
    pub(crate) fn has_twin(&self, node: &NodeId) -> bool {
        lock(&self.twins.out).get(node).is_some_and(|(_, until)| Instant::now() < *until)
    }

    /// Asks a member that is connected whether it is there.
    async fn is_there(&self, node: &NodeId, newcomer: Life) -> bool {
        // The upper half names the newcomer, so that it can ignore a question that reaches it.
        let number = (newcomer.0 & !u64::from(u32::MAX)) | u64::from(rand::random::<u32>());
        let (answer, answered) = oneshot::channel();
        {
            let mut asked = lock(&self.twins.asked);
            // Whoever waited for it has lost its patience.
            asked.retain(|_, (_, answer)| !answer.is_closed());
            asked.insert(number, (*node, answer));
        }
        self.doubt(Doubt::Ask(*node, number));
        answered.await.is_ok()
    }

    /// A member says that it is there.
    pub(crate) fn is_here(&self, node: &NodeId, number: u64) {
        let mut asked = lock(&self.twins.asked);
        if asked.get(&number).is_some_and(|(whom, _)| whom == node)
            && let Some((_, answer)) = asked.remove(&number)
        {
            let _too_late = answer.send(());
        }
    }

    /// The agent of a member ended that was there at that time: who comes next with its key need
    /// not wait. If that one has come already, this was not about it.
    pub(crate) fn ended(&self, node: &NodeId, there: Instant) {
        if let Some(passed) = lock(&self.passed).get_mut(node)
            && passed.since < there
        {
            passed.has_ended = true;
            self.is_gone(node);
        }
    }

    /// Whoever waits for an answer of that node's need not.
    pub(super) fn is_gone(&self, node: &NodeId) {
        lock(&self.twins.asked).retain(|_, (whom, _)| whom != node);
    }

    /// A member said why it does not let this node in.
    pub(super) fn hear_refusal(&self, asked: &NodeId, refusal: Refusal) {
        if refusal == Refusal::Taken {
            self.doubt(Doubt::TurnedAway(*asked));
        }
    }
}
