//! What is said against one life of one member, and what follows from it.
//!
//!     Alive ──enough accusers──▶ Suspect ──no refutation in time──▶ Dead
//!       ▲                           │                                 │
//!       └──────── the member says that it lives, or starts anew ──────┘
//!
//! A case knows no ring and no connections: it counts accusers. Whoever turns up
//! again is back at once; turning bad is told only so often, however much a
//! member comes and goes.

use std::collections::BTreeMap;
use std::time::Duration;

use super::statement::{Signed, Statement, Word};
use super::{Cause, Opinion};
use crate::id::NodeId;
use crate::job::slot::COUNTER_MAX;
use crate::moment::Moment;

/// The most accusers that are remembered; two are enough for a verdict.
const ACCUSERS_MAX: usize = 8;

/// A round so far ahead of the last one known was never opened.
pub(super) const JUMP_MAX: u64 = 64;

/// How often in a row a member is said to have turned bad.
const TOLD_MAX: u32 = 6;

/// After this long it may be said once more.
const TOLD_EVERY: Duration = Duration::from_secs(10);

#[derive(Clone, Debug)]
pub(super) struct Case {
    /// Opened by the member itself; accusations for an earlier one are void.
    pub(super) round: u64,
    alive: Option<Box<Signed>>,
    charges: BTreeMap<NodeId, Signed>,
    pub(super) opinion: Opinion,
    since: Moment,
    told: Opinion,
    /// Until when so many tellings are paid for.
    paid_until: Moment,
    /// When something new was said last.
    pub(super) changed: Moment,
}

impl Case {
    pub(super) fn new(now: Moment) -> Self {
        Self {
            round: 0,
            alive: None,
            charges: BTreeMap::new(),
            opinion: Opinion::Alive,
            since: now,
            told: Opinion::Alive,
            paid_until: now,
            changed: now,
        }
    }

    /// What was told of an earlier life stays told, until it is told that this one lives.
    pub(super) fn succeed(&mut self, earlier: &Case) {
        (self.told, self.paid_until) = (earlier.told, earlier.paid_until);
    }

    /// Nobody says anything against it, and nothing was left untold.
    pub(super) fn is_calm(&self) -> bool {
        self.charges.is_empty() && self.opinion == Opinion::Alive && self.told == Opinion::Alive
    }

    /// Whether a statement about this life would change anything.
    pub(super) fn is_news(&self, by: &NodeId, said: &Statement) -> bool {
        // What it says of itself counts however much was missed.
        let is_far = said.word != Word::Alive && said.round > self.round + JUMP_MAX;
        let is_possible = !is_far && said.round <= COUNTER_MAX;
        is_possible
            && match (said.word, self.charges.get(by)) {
                (Word::Alive, _) => *by == said.about.node && said.round > self.round,
                _ if *by == said.about.node || said.round < self.round => false,
                (word, Some(before)) => {
                    (said.round, word) > (before.statement.round, before.statement.word)
                }
                (_, None) => self.charges.len() < ACCUSERS_MAX,
            }
    }

    /// Whether two say already what this one accuses it of, or worse.
    pub(super) fn has_enough_like(&self, said: &Statement) -> bool {
        let is_like =
            |it: &&Signed| it.statement.round == said.round && it.statement.word >= said.word;
        said.word != Word::Alive && self.charges.values().filter(is_like).count() >= 2
    }

    /// Takes a statement that is news and holds.
    pub(super) fn take(&mut self, now: Moment, signed: Signed) {
        self.changed = now;
        if signed.statement.word == Word::Alive {
            self.round = signed.statement.round;
            self.charges.retain(|_, charge| charge.statement.round >= signed.statement.round);
            self.alive = Some(Box::new(signed));
        } else {
            self.charges.insert(signed.by, signed);
        }
    }

    pub(super) fn is_accused_by(&self, by: &NodeId) -> bool {
        self.charges.contains_key(by)
    }

    pub(super) fn is_suspect(&self) -> bool {
        matches!(self.opinion, Opinion::Suspect(_))
    }

    /// Whether somebody saw its agent end.
    pub(super) fn has_witness(&self) -> bool {
        self.charges.values().any(|charge| charge.statement.word == Word::Ended)
    }

    pub(super) fn accusers(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.charges.keys().copied()
    }

    /// All that whoever comes anew has to know.
    pub(super) fn statements(&self) -> impl Iterator<Item = &Signed> {
        self.alive.as_deref().into_iter().chain(self.charges.values())
    }

    /// Judges anew, where `needed` accusers make a suspect who may take `patience` to say that
    /// it lives. Whom this node `hears` is not silent, whoever says so. Answers what is to be told.
    pub(super) fn step(
        &mut self,
        now: Moment,
        needed: usize,
        hears: bool,
        patience: impl Fn(Cause) -> Duration,
    ) -> Option<Opinion> {
        let words = self.charges.values().map(|charge| charge.statement.word);
        let cause = if words.filter(|word| *word == Word::Ended).count() >= needed {
            Some(Cause::Ended)
        } else {
            (self.charges.len() >= needed && !hears).then_some(Cause::Silent)
        };
        let next = match (self.opinion, cause) {
            (_, None) => Opinion::Alive,
            (Opinion::Alive, Some(cause)) => Opinion::Suspect(cause),
            // Of a silent one it may turn out that its agent ended, and will be back.
            (Opinion::Suspect(Cause::Silent), Some(Cause::Ended)) => Opinion::Suspect(Cause::Ended),
            (Opinion::Suspect(was), _) if now.since(self.since) >= patience(was) => {
                Opinion::Dead(was)
            }
            (same, _) => same,
        };
        if next != self.opinion {
            (self.opinion, self.since) = (next, now);
        }
        self.tell(now)
    }

    /// When a suspect is dead, unless it says otherwise.
    pub(super) fn verdict_at(&self, patience: impl Fn(Cause) -> Duration) -> Option<Moment> {
        let Opinion::Suspect(cause) = self.opinion else { return None };
        // Moments are whole milliseconds.
        Some(self.since + patience(cause) + Duration::from_millis(1))
    }

    fn tell(&mut self, now: Moment) -> Option<Opinion> {
        if self.told == self.opinion {
            return None;
        }
        if self.told == Opinion::Alive {
            let paid = self.paid_until.max(now) + TOLD_EVERY;
            if paid > now + TOLD_EVERY * TOLD_MAX {
                return None;
            }
            self.paid_until = paid;
        }
        self.told = self.opinion;
        Some(self.told)
    }
}
