//! The loop's half that is about connections to agents which have most likely ended.
//!
//! ```text
//! its watch breaks, the ring says so, a later start is known, another comes with its key
//!     ─▶ it is asked with each tick ─┬─ it goes on answering, or a watch is open: nothing
//!                                    └─ it is silent: disconnected
//! ```
//!
//! Over QUIC nothing says that a process has crashed. While its connection stands the next agent is
//! neither let in nor dialed, and plain silence ends it only when both sides have placed the other's
//! work anew. Must never close one whose peer answers.

use std::ops::Range;
use std::time::{Duration, Instant};

use gossip_core::id::NodeId;
use gossip_core::log::LogId;
use gossip_core::wire::Frame;
use libp2p::swarm::Swarm;

use super::{Feed, TICK, peers};
use crate::transport::swarm::Behaviour;

/// How long one that is doubted may say nothing, beside four round trips.
const ANSWER: Duration = Duration::from_secs(1);

/// Whether the agent at the other end of one connection is in doubt.
#[derive(Debug, Default)]
pub(super) struct Doubting {
    since: Option<Instant>,
    /// For how long this node has listened in vain.
    silence: Duration,
    /// The member's last known start when it proved the ring wrong: that one may be a copy's.
    refuted: Option<LogId>,
}

#[derive(Debug, PartialEq, Eq)]
enum Finding {
    There,
    Unclear,
    Gone,
}

impl Doubting {
    pub(super) fn is_open(&self) -> bool {
        self.since.is_some()
    }

    /// From one tick to the next, of a peer that was last `heard` then; nothing without a doubt.
    fn step(
        &mut self,
        ticks: Range<Instant>,
        heard: Instant,
        patience: Duration,
    ) -> Option<Finding> {
        let since = self.since?;
        // One word is no answer: it may have been under way.
        if heard > since + patience {
            return Some(Finding::There);
        }
        // While this node stands still it neither asks nor hears.
        let listened = self.silence + (ticks.end - ticks.start).min(TICK * 2);
        self.silence = listened.min(ticks.end.saturating_duration_since(since.max(heard)));
        Some(if self.silence > patience { Finding::Gone } else { Finding::Unclear })
    }
}

impl Feed {
    /// Something says that the agent has ended to which that member's connection leads.
    pub(super) fn doubt(&mut self, node: &NodeId, now: Instant) {
        if let Some(peer) = self.connections.get_mut(node) {
            peer.doubting.since.get_or_insert(now);
            self.stirred = now;
        }
    }

    /// With each tick, for the time since the one before.
    pub(super) fn settle_doubts(&mut self, ticks: Range<Instant>, swarm: &mut Swarm<Behaviour>) {
        let (now, mut asked) = (ticks.end, Vec::new());
        for (node, peer) in &mut self.connections {
            let rumour =
                self.watching.watch.life_of(node).filter(|_| self.watching.thinks_ended(node));
            // What is said of it as it connects is most often about the agent before it.
            if rumour > peer.doubting.refuted && !peer.is_new(now) {
                peer.doubting.since.get_or_insert(now);
            }
            let patience = ANSWER + peer.echoes.round_trip.unwrap_or_default() * 4;
            match peer.doubting.step(ticks.clone(), peer.heard, patience) {
                None => {}
                Some(Finding::There) => {
                    peer.doubting = Doubting { refuted: rumour, ..Doubting::default() }
                }
                Some(_) if self.watching.lines.is_open(node) => peer.doubting = Doubting::default(),
                Some(Finding::Unclear) => {
                    asked.push(*node);
                    self.stirred = now;
                }
                Some(Finding::Gone) => {
                    tracing::info!(node = %node.short(), "its agent seems to have ended, disconnected");
                    peers::disconnect(node, swarm);
                }
            }
        }
        self.send_all(&asked, &Frame::Ping);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silence_counts_from_the_last_word_and_only_while_this_node_listens() {
        let began = Instant::now();
        // In ticks: when the first one comes, until when the peer speaks, what is found and when.
        for (first, speaks, found) in [
            (1, 0, (Finding::Gone, 6)),
            (1, 2, (Finding::Gone, 8)),
            (1, 99, (Finding::There, 6)),
            (9, 0, (Finding::Gone, 13)),
        ] {
            let mut doubting = Doubting { since: Some(began), ..Doubting::default() };
            let (at, mut before) = (|tick: u32| began + TICK * tick, 0);
            let end = (first..99).find_map(|tick| {
                let ticks = at(std::mem::replace(&mut before, tick))..at(tick);
                let finding = doubting.step(ticks, at(tick.min(speaks)), TICK * 5)?;
                (finding != Finding::Unclear).then_some((finding, tick))
            });
            assert_eq!(end, Some(found), "{first}, {speaks}");
        }
    }
}
