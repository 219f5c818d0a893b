//! Who lives, where this node cannot hear everybody: those whom it hears, those whom they hear,
//! and so on round the ring.
//!
//!     me ─watch─▶ a ─its bulletin─▶ b ─its bulletin─▶ c …       ✗ ─▶ x ─▶ y: nobody vouches for these
//!
//! It takes evidence to be alive, and none to be lost. So whoever is behind a cut is lost when the
//! watches across it fall silent, though nobody here ever watched it; and nothing is said while
//! nothing changes. Where the ring is open, a word of a member's own begins another chain.
//!
//! *Invariant:* what a member says of others counts only while somebody vouches for that member.
//! One that lies can keep a dead member's work from being placed anew, until it is removed; its
//! bulletin is signed.

use std::sync::Arc;
use std::time::Duration;

use super::Watch;
use super::member::{BEAT, Line, Member};
use crate::by_node::ByNode;
use crate::id::NodeId;
use crate::moment::Moment;
use crate::protocol::bulletin::NAMED_MAX;
use crate::replica::log::LogId;

/// How long a word vouches for its speaker. Who is not vouched for says one every second.
const WORD_FOR: Duration = Duration::from_millis(2500);

/// A sign of life that is later than this is overdue.
const LEEWAY: Duration = Duration::from_millis(250);

/// Nobody waits for the answer of one that was not heard of for so long.
const GIVEN_UP: Duration = Duration::from_secs(10);

/// How this node knows that a member lives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Known {
    /// A chain of watches leads there from this node.
    Round,
    /// It spoke lately, or a chain leads there from one that did.
    Word,
    /// Not since then.
    Lost(Moment),
    /// Not yet, though it is a member since then.
    Never(Moment),
}

impl Known {
    pub(super) fn is_alive(self) -> bool {
        matches!(self, Known::Round | Known::Word)
    }

    /// Whether it is missing, and not for long yet.
    pub(super) fn is_awaited(self, now: Moment) -> bool {
        matches!(self, Known::Lost(since) | Known::Never(since) if now.since(since) < GIVEN_UP)
    }

    pub(super) fn is_lost(self) -> bool {
        matches!(self, Known::Lost(_))
    }
}

/// What was found at the last look.
#[derive(Debug, Default)]
pub(super) struct Hearsay {
    /// Something happened since that may change it.
    pub(super) is_stale: bool,
    /// Whom this node watches and hears.
    hears: Vec<NodeId>,
    /// Somebody who lives says that it hears this node.
    is_heard: bool,
}

impl Watch {
    /// Whom this node watches and hears, for its bulletin; nobody where all are connected.
    pub fn hears(&self) -> &[NodeId] {
        &self.hearsay.hears
    }

    /// Whether others know that this node lives only as long as it keeps saying so.
    pub fn is_unheard(&self) -> bool {
        self.is_sparse() && !self.hearsay.is_heard
    }

    /// Whether a member is known to live, though nothing may come from it.
    pub fn vouches_for(&self, node: &NodeId) -> bool {
        self.members.get(node).is_some_and(|it| self.is_vouched(it))
    }

    /// All of whom that is known; none where all are connected, and speak for themselves.
    pub fn vouched(&self) -> impl Iterator<Item = NodeId> {
        self.members.iter().filter(|(_, it)| self.is_vouched(it)).map(|(node, _)| *node)
    }

    /// Those whose next sign of life is not overdue. This is far quicker than a verdict.
    pub fn punctual(&self, now: Moment) -> impl Iterator<Item = NodeId> {
        let is_punctual = move |member: &Member| match member.line {
            Line::Open { .. } => now.since(member.heard) <= BEAT + LEEWAY,
            _ if self.is_sparse() => self.is_vouched(member),
            _ => member.has_spoken && now.since(member.heard) <= BEAT * 2 + LEEWAY,
        };
        self.members.iter().filter(move |(_, member)| is_punctual(member)).map(|(node, _)| *node)
    }

    fn is_vouched(&self, member: &Member) -> bool {
        self.is_sparse() && member.known.is_alive() && !member.has_left
    }

    pub(super) fn take_hearsay(&mut self, life: LogId, nodes: Arc<[NodeId]>) {
        if let Some(member) = self.members.get_mut(&life.node).filter(|it| it.life == life) {
            self.hearsay.is_stale |= member.hears.as_ref() != Some(&nodes);
            member.hears = Some(nodes);
        }
    }

    /// All are connected: nothing is left of what was found.
    pub(super) fn forget_hearsay(&mut self) {
        self.hearsay = Hearsay { is_stale: true, ..Hearsay::default() };
    }

    /// Finds out anew who lives, where that may have changed.
    pub(super) fn survey(&mut self, now: Moment) {
        let is_heard = |it: &Member| {
            let has_answered = match it.line {
                Line::Open { .. } => true,
                Line::Dialing { .. } | Line::Blind { .. } => it.heard >= it.listened,
                Line::Unwatched | Line::Ended => false,
            };
            has_answered && !it.case.is_accused_by(&self.me.node)
        };
        let hears = self.members.iter().filter(|(_, it)| is_heard(it)).map(|(node, _)| *node);
        let hears: Vec<_> = hears.take(NAMED_MAX).collect();
        if !self.hearsay.is_stale && hears == self.hearsay.hears {
            return;
        }
        self.hearsay = Hearsay { is_stale: false, hears: hears.clone(), is_heard: false };
        let mut found = self.members.filter_map(|_| None);
        self.follow(hears, Known::Round, &mut found);
        let has_spoken = |it: &Member| it.has_spoken && now.since(it.heard) <= WORD_FOR;
        let spoke = self.members.iter().filter(|(_, it)| has_spoken(it)).map(|(node, _)| *node);
        self.follow(spoke.collect(), Known::Word, &mut found);
        for (node, member) in self.members.iter_mut() {
            match found.get(node) {
                Some(known) => member.known = *known,
                None if member.known.is_alive() => {
                    member.known = Known::Lost(now);
                    if member.line == Line::Unwatched {
                        member.listened = now;
                    }
                }
                None => {}
            }
            // Words grow old by themselves.
            self.hearsay.is_stale |= member.known == Known::Word;
        }
    }

    /// Notes all who are not `found` yet and to whom a chain leads from `next`.
    fn follow(&mut self, mut next: Vec<NodeId>, known: Known, found: &mut ByNode<Known>) {
        while let Some(node) = next.pop() {
            self.hearsay.is_heard |= node == self.me.node;
            let Some(member) = self.members.get(&node).filter(|it| !it.has_left) else { continue };
            if !found.contains(&node) {
                found.insert(node, known);
                next.extend(member.hears.iter().flat_map(|nodes| nodes.iter()));
            }
        }
    }
}
