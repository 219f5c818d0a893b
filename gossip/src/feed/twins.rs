//! The loop's half that is about another agent with this node's key, alive or earlier.
//!
//! An earlier one wrote logs that this disk does not know, where an older copy of it was
//! restored. Others believe the latest log, so that this start's says nothing: another start
//! has a later one.

use std::time::{Duration, Instant};

use gossip_core::id::NodeId;
use gossip_core::twin::Twin;
use gossip_core::wire::Frame;

use super::Feed;
use crate::admission::gatekeeper::Doubt;
use crate::api::Event;

/// After so long without a word of the other one there is none.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(60);

/// What an earlier agent wrote comes in more than one piece.
const OUTRUN_FOR: Duration = Duration::from_secs(1);

impl Feed {
    pub(super) fn on_doubt(&mut self, doubt: Doubt) {
        match doubt {
            Doubt::Ask(node, number) if self.connections.contains_key(&node) => {
                self.send(&node, &Frame::Doubted(number));
                // A copy that knocks without end would meet a silent second one day.
                if !self.gatekeeper.has_twin(&node) {
                    self.doubt(&node, Instant::now());
                }
            }
            // It passed the gate, and nothing came of it.
            Doubt::Ask(node, _) => self.gatekeeper.left(&node),
            // One attempt may be turned away, and the next one be let in before that is read here.
            Doubt::TurnedAway(by) if self.connections.contains_key(&by) => {}
            Doubt::TurnedAway(by) => self.note_twin(Twin::Inside(by)),
        }
    }

    /// Somebody came to a member with this node's key.
    pub(super) fn on_doubted(&mut self, by: NodeId, number: u64) {
        // The question was queued for this node's previous agent, and is about this one.
        if number >> 32 == self.gatekeeper.life().0 >> 32 {
            return;
        }
        self.send(&by, &Frame::Here(number));
        self.note_twin(Twin::Outside(by));
    }

    fn is_turned_away(&self) -> bool {
        matches!(self.twin, Some((Twin::Inside(_), _)))
    }

    fn note_twin(&mut self, twin: Twin) {
        // That this node is kept out somewhere is what matters, whatever others say.
        if self.is_turned_away() && matches!(twin, Twin::Outside(_)) {
            return;
        }
        let before = self.twin.replace((twin, Instant::now()));
        if before.is_none_or(|(before, _)| before != twin) {
            self.outbox.push_back(Event::Twin(Some(twin)));
        }
    }

    /// A member speaks to this node: what it said of another agent is over. One that is only
    /// connected may still turn it away.
    pub(super) fn is_let_in_by(&mut self, node: &NodeId) {
        if self.twin.is_some_and(|(twin, _)| twin == Twin::Inside(*node)) {
            self.twin = None;
            self.outbox.push_back(Event::Twin(None));
        }
    }

    /// Once a second: only one may be left, or there never was another that lives.
    pub(super) fn look_for_twin(&mut self, now: Instant) {
        if self.twin.is_some_and(|(_, heard)| now.duration_since(heard) > FORGOTTEN_AFTER) {
            self.twin = None;
            self.outbox.push_back(Event::Twin(None));
        }
        let is_late = self.outrun.is_some_and(|since| now.duration_since(since) > OUTRUN_FOR);
        // Two that are both heard would outrun each other for ever.
        if is_late && !self.is_turned_away() {
            self.outrun = None;
            self.outbox.push_back(Event::Outrun);
        }
    }
}
