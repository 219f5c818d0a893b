//! With whom a member keeps connections where there are too many for all.
//!
//!     the ring, by hashes of keys:   three before and three after: those it watches, and who watch it
//!     a second ring, by the keys:    one before and one after: chords across the first
//!
//! The two orders have nothing to do with each other, so eight connections bring news to all in
//! rounds that grow with the logarithm of their number, and who comes or goes changes them for its
//! own neighbours alone. Whoever is not known to live is dialed and does not count: so the mesh
//! closes over the dead, and two halves find each other when a cut is over.
//!
//! Must never have all dial all at once: that takes the processor from those who would answer.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::indirect_liveness::Known;
use super::member::{Line, Member};
use super::{WATCHED, Watch};
use crate::id::NodeId;
use crate::moment::Moment;

/// With up to so many others, each member is connected to all.
pub const FULL_MAX: usize = 16;

/// Neighbours on each side in the order of the keys.
const CHORDS: u32 = 1;

/// How long the nearest get to answer before the next one is dialed too.
const PATIENCE: Duration = Duration::from_millis(500);

/// The same for one that was never heard: when the power is back, it is starting too.
const FIRST_PATIENCE: Duration = Duration::from_millis(1200);

/// In this time as many more are dialed on one side as are wanted there.
const WIDENING: Duration = Duration::from_millis(450);

/// One that lives has refuted an accusation by then; if this node missed that, it asks itself.
const REFUTED_BY: Duration = Duration::from_secs(7);

/// What one end keeps a connection for. It is closed when neither has a use for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Need {
    /// For nothing.
    Nothing,
    /// For what it has to say to that member.
    Work,
    /// For all news: they are neighbours.
    News,
    /// For all news and a sign of life each second, as where all are connected. Taken for granted
    /// until something else is said.
    All,
}

impl Watch {
    /// Whether there are too many members for each to be connected with all.
    pub fn is_sparse(&self) -> bool {
        self.near.is_some()
    }

    /// Whether connections are quiet to save traffic. A larger cluster needs its watches.
    pub fn is_metered(&self) -> bool {
        self.is_metered && !self.is_sparse()
    }

    /// The median of the ways there and back to those that are watched; `None` while nobody is.
    pub fn round_trip(&self) -> Option<Duration> {
        let watched = self.members.iter().filter(|(_, it)| matches!(it.line, Line::Open { .. }));
        let mut ways: Vec<_> = watched.map(|(_, it)| it.way()).collect();
        ways.sort_unstable();
        ways.get(ways.len() / 2).copied()
    }

    /// Whether a connection with that member is to be made, whatever there is to say to it.
    pub fn is_near(&self, node: &NodeId) -> bool {
        self.near.as_ref().is_none_or(|near| near.contains(node))
    }

    /// What the ring needs a connection with that member for.
    pub fn need_of(&self, node: &NodeId) -> Need {
        let is_round = self.members.get(node).is_some_and(|it| it.known == Known::Round);
        match &self.near {
            None if self.is_metered => Need::News,
            None => Need::All,
            Some(near) if near.contains(node) || !is_round => Need::News,
            Some(_) => Need::Nothing,
        }
    }

    /// What a member that is connected said that it needs.
    pub fn need_at(&self, node: &NodeId) -> Need {
        self.connected.get(node).copied().unwrap_or(Need::All)
    }

    /// Whether nothing has to come from a member: watches tell that it lives.
    pub fn may_be_quiet(&self, node: &NodeId) -> bool {
        let is_seen = |it: &Member| matches!(it.line, Line::Unwatched | Line::Open { .. });
        let member = self.members.get(node).filter(|_| self.is_sparse());
        self.is_metered() || member.is_some_and(|it| it.known == Known::Round && is_seen(it))
    }

    /// Those to whom news is handed on.
    pub fn spreads_to(&self) -> impl Iterator<Item = NodeId> {
        let all = self.connected.iter();
        all.filter(|(node, theirs)| self.need_of(node).max(**theirs) >= Need::News)
            .map(|(node, _)| *node)
    }

    /// Those of them to whom a bulletin of another is handed on at once: among many the next in each
    /// ring. The others get it a [`super::TICK`] later, unless they have brought it by then.
    pub fn hurries_to(&self) -> BTreeSet<NodeId> {
        let all: BTreeSet<_> = self.spreads_to().collect();
        if !self.is_sparse() {
            return all;
        }
        let by_key = all.range(self.me.node..).chain(&all).next().copied();
        self.after_me().find(|node| all.contains(node)).into_iter().chain(by_key).collect()
    }

    /// With each tick: who lives, and whom to be connected with.
    pub(super) fn look_round(&mut self, now: Moment) {
        if self.ring.len() - usize::from(self.ring.contains(&self.place)) <= FULL_MAX {
            self.near = None;
            return self.forget_hearsay();
        }
        self.survey(now);
        let near = self.neighbours(now);
        for node in &near {
            if !(self.is_sparse() && self.is_near(node))
                && let Some(member) = self.members.get_mut(node)
                && member.line == Line::Unwatched
            {
                member.listened = now;
            }
        }
        self.near = Some(near);
    }

    fn neighbours(&self, now: Moment) -> BTreeSet<NodeId> {
        let by_key = || self.members.around(&self.me.node).map(|(node, _)| *node);
        let (mut near, watched) = (BTreeSet::new(), WATCHED as u32);
        self.walk(now, self.after_me(), watched, &mut near);
        self.walk(now, self.after_me().rev(), watched, &mut near);
        self.walk(now, by_key(), CHORDS, &mut near);
        self.walk(now, by_key().rev(), CHORDS, &mut near);
        let is_wronged = |it: &Member| {
            let is_accused = it.case.accusers().next().is_some();
            is_accused && it.known.is_alive() && now.since(it.case.changed) > REFUTED_BY
        };
        let others = self.members.iter();
        let others = others.filter(|(_, it)| it.line != Line::Unwatched || is_wronged(it));
        near.extend(others.map(|(node, _)| *node));
        near
    }

    /// Takes those along one way until `wanted` of them live. The more are still being waited
    /// for, the longer the next one has to be missing.
    fn walk(
        &self,
        now: Moment,
        way: impl Iterator<Item = NodeId>,
        wanted: u32,
        near: &mut BTreeSet<NodeId>,
    ) {
        let (mut alive, mut awaited) = (0_u32, 0);
        for (node, member) in way.filter_map(|node| Some((node, self.members.get(&node)?))) {
            let beyond = (alive + awaited).checked_sub(wanted);
            match member.known {
                Known::Round | Known::Word => alive += 1,
                Known::Lost(since) | Known::Never(since) => {
                    let missing = now.since(since);
                    let patience = if member.known.is_lost() { PATIENCE } else { FIRST_PATIENCE };
                    if beyond.is_some_and(|more| missing < patience + WIDENING * more / wanted) {
                        return;
                    }
                    awaited += u32::from(member.known.is_awaited(now));
                }
            }
            near.insert(node);
            if alive == wanted {
                return;
            }
        }
    }
}
