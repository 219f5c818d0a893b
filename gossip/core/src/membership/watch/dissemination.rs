//! How statements travel: to all who are connected, on from each, and once more for a while.
//!
//! Must never hand on what is no news here: it would go round for ever.

use std::collections::BTreeSet;
use std::time::Duration;

use super::member::Line;
use super::statement::{Signed, Statement, Word};
use super::suspicion::Case;
use super::{Effect, Watch};
use crate::id::NodeId;
use crate::moment::Moment;

/// Between two refutations of this node, doubled while they follow each other closely.
const REFUTE_GAP: Duration = Duration::from_millis(200);
const REFUTE_GAP_MAX: Duration = Duration::from_secs(6);

/// Up to so many members, news is passed on to all of them; beyond, to so many round the ring.
const RELAYS: usize = 8;

/// What was said is told again for so long, to one member a second: frames may be lost.
const NEWS_FOR: Duration = Duration::from_secs(30);
const RETELL_EVERY: Duration = Duration::from_secs(1);

/// The most statements that are told at once to one that may have missed some.
const TOLD_AT_ONCE_MAX: usize = 256;

impl Watch {
    pub(super) fn tell_everybody(&self, signed: Signed, out: &mut Vec<Effect>) {
        out.push(Effect::Tell(self.connected.nodes().collect(), signed));
    }

    pub(super) fn said(&mut self, now: Moment, signed: Signed, out: &mut Vec<Effect>) {
        if !self.is_news(&signed) {
            return;
        }
        let said = signed.statement;
        if said.about == self.me {
            if said.round < self.round {
                // Whoever says so missed what this node said to that.
                let answer = self.refutation.clone();
                out.extend(answer.map(|answer| Effect::Tell(vec![signed.by], answer)));
                return;
            }
            self.round = said.round + 1;
            self.owes_refutation = true;
            return;
        }
        let (late, is_sparse) = (self.rhythm.late, self.is_sparse());
        let Some(member) = self.members.get_mut(&said.about.node) else { return };
        let mut to: BTreeSet<NodeId> = BTreeSet::from([said.about.node]);
        // What this node knows better, or what changes nothing here, need not go round.
        let mut goes_round = said.word == Word::Ended || !member.is_heard(now, late, is_sparse);
        if said.word == Word::Alive {
            goes_round = member.case.accusers().next().is_some();
            if member.case.is_accused_by(&self.me.node) {
                member.doubt();
                // A watch from an address that is gone stays open, and silent, for ever.
                if is_sparse && member.number().is_some() {
                    member.line = Line::Unwatched;
                    out.push(Effect::Hang(said.about.node));
                }
            }
            if matches!(member.line, Line::Ended) {
                member.line = Line::Unwatched;
            }
            (member.heard, member.has_left) = (now, false);
            to = member.case.accusers().collect();
        }
        member.case.take(now, signed.clone());
        // Where not all are connected, those behind this node have it from nobody else.
        if is_sparse {
            to.extend(self.spreads_to());
        } else if goes_round {
            to.extend(self.relays());
        }
        to.retain(|node| *node != signed.by && self.connected.contains(node));
        out.push(Effect::Tell(to.into_iter().collect(), signed));
    }

    /// Those to whom news is passed on: the streams may lead nowhere for whoever said it.
    fn relays(&self) -> Vec<NodeId> {
        let after: Vec<_> = self.after_me().filter(|node| self.connected.contains(node)).collect();
        let step = after.len().div_ceil(RELAYS).max(1);
        after.into_iter().step_by(step).collect()
    }

    /// Now and then, the next of those who are connected.
    pub(super) fn retell(&mut self, now: Moment, out: &mut Vec<Effect>) {
        if now.since(self.retold) >= RETELL_EVERY {
            self.retold = now;
            let after = self.connected.nodes().find(|node| Some(*node) > self.retold_to);
            self.retold_to = after.or(self.connected.nodes().next());
            if let Some(node) = self.retold_to {
                self.tell_cases_to(now, node, out);
            }
        }
    }

    /// Tells `node` what was said lately, and what stands against those who are not back.
    fn tell_cases_to(&mut self, now: Moment, node: NodeId, out: &mut Vec<Effect>) {
        let is_new = |at| now.since(at) < NEWS_FOR;
        let own = self.refutation.iter().filter(|_| self.refuted.is_some_and(|(at, _)| is_new(at)));
        out.extend(own.map(|signed| Effect::Tell(vec![node], signed.clone())));
        // Where there is more than is told at once, the next one hears of those that follow.
        let last = self.retold_of;
        let next = self.members.iter().filter(|(about, _)| Some(**about) > last);
        let others = next.chain(self.members.iter().filter(|(about, _)| Some(**about) <= last));
        let counts = |case: &Case| !case.is_calm() || is_new(case.changed);
        let statements = others.filter(|(_, it)| counts(&it.case)).flat_map(|(about, it)| {
            it.case.statements().map(|signed| (*about, Effect::Tell(vec![node], signed.clone())))
        });
        for (about, effect) in statements.take(TOLD_AT_ONCE_MAX) {
            self.retold_of = Some(about);
            out.push(effect);
        }
    }

    /// Says that this node lives, where somebody said otherwise.
    pub(super) fn refute(&mut self, now: Moment, out: &mut Vec<Effect>) {
        let gap = match self.refuted {
            Some((at, gap)) if self.owes_refutation && now.since(at) < gap => return,
            Some((at, gap)) if now.since(at) < REFUTE_GAP_MAX * 2 => (gap * 2).min(REFUTE_GAP_MAX),
            _ => REFUTE_GAP,
        };
        if !std::mem::take(&mut self.owes_refutation) {
            return;
        }
        self.refuted = Some((now, gap));
        let statement = Statement { about: self.me, round: self.round, word: Word::Alive };
        self.refutation = Signed::seal(&self.key, &self.cluster, statement);
        if let Some(signed) = self.refutation.clone() {
            self.tell_everybody(signed, out);
        }
    }
}
