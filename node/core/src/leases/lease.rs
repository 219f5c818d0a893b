//! Leases: how a copy that must never run twice has leave to run, and who gives it.
//!
//! ```text
//! ask most witnesses ─▶ run until LEASE_FOR after the question ─▶ ask again, long before
//!                                  └─ most do not answer: told to end, then killed
//! ```
//!
//! Any two majorities share a witness, and each witness has one holder at a time. The holder counts
//! from before it asked, a witness from when it heard, and both leave a margin for clocks that run
//! wrong; so one may begin only after the other ended. A witness writes nothing down: one that
//! started anew lets nobody begin for as long as a lease lasts, and believes whoever holds one. So does
//! one that hears of another panel: leases of the one before may go on.
//!
//! Must never: count an answer to another question than the last, or prolong a lease that lapsed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use gossip_core::fact::TaskEnd;
use gossip_core::id::NodeId;
use gossip_core::lease::Refusal;
use gossip_core::moment::Moment;
use gossip_core::panel::Panel;
use gossip_core::slot::{Epoch, SlotId};

/// How long most witnesses may be silent before a copy is stopped, and how long another one waits
/// at the most where its host is gone. An agent may start anew meanwhile.
pub const LEASE_FOR: Duration = Duration::from_secs(10);

/// Clocks of two hosts may differ by twice that in the time of a lease: by 6 %, a hundred times as
/// much as they do.
pub(crate) const MARGIN: Duration = Duration::from_millis(300);

/// How often a lease is renewed: two rounds may be lost.
const RENEW_EVERY: Duration = Duration::from_secs(2);

/// An unanswered question is asked again after this.
const ASK_AGAIN: Duration = Duration::from_millis(1000);

/// For so long it is the same question, and late answers count: links may be slow. What is granted
/// counts from when it was asked first.
const ROUND_FOR: Duration = Duration::from_secs(5);

/// The same for one that was refused.
const ASK_REFUSED: Duration = Duration::from_millis(500);

/// A witness that does not know the claim yet does so in a moment.
const ASK_SOON: Duration = Duration::from_millis(50);

/// A copy whose lease is not renewed is told to end so long before it is killed.
const END_BEFORE: Duration = Duration::from_secs(3);

/// Whoever is to end is told so much later: an agent that was held has yet to hear of those that
/// ended by themselves meanwhile.
const TELL_AFTER: Duration = Duration::from_millis(100);

/// What is said of a copy that was stopped for want of leave.
const UNHEARD: &str = "lease expired: a majority of witnesses was unreachable";

/// One copy's leave to run, as its holder knows it.
#[derive(Clone, Debug)]
pub struct Lease {
    panel: Panel,
    until: Option<Moment>,
    /// It runs since before this start of the agent: only its supervisor knows until when.
    is_found: bool,
    ending: Ending,
    round: Option<Round>,
    next: Moment,
}

/// Whether a copy is to end for want of leave.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ending {
    No,
    /// Since then.
    Due(Moment),
    Told,
}

#[derive(Clone, Debug)]
struct Round {
    number: u64,
    began: Moment,
    renews: bool,
    /// Those witnesses that were members then.
    asked: BTreeSet<NodeId>,
    granted: BTreeSet<NodeId>,
}

impl Lease {
    /// Of a copy that is to run with leave of most of these.
    pub fn new(witnesses: Vec<NodeId>) -> Self {
        let (until, is_found, ending) = (None, false, Ending::No);
        Self {
            panel: Panel::first(witnesses),
            until,
            is_found,
            ending,
            round: None,
            next: Moment(0),
        }
    }

    /// The same for one that was found running after a restart.
    pub fn found(witnesses: Vec<NodeId>) -> Self {
        Self { is_found: true, ..Self::new(witnesses) }
    }

    /// Whose leave it takes.
    pub fn panel(&self) -> &Panel {
        &self.panel
    }

    /// From now on it takes theirs. What was granted holds for as long as it did.
    pub fn seat(&mut self, panel: &Panel) {
        if self.panel != *panel {
            (self.panel, self.round, self.next) = (panel.clone(), None, Moment(0));
        }
    }

    /// Until when a copy may run that begins now; `None` where it must not begin, or would have to
    /// end at once.
    pub fn begins(&self, now: Moment) -> Option<Moment> {
        self.until.filter(|until| now + END_BEFORE < *until)
    }

    /// Until when its copy may run.
    pub fn until(&self) -> Option<Moment> {
        self.until
    }

    /// When it wants to be looked at.
    pub fn deadline(&self) -> Moment {
        let end = match self.ending {
            Ending::No => self.until.map(|until| until - END_BEFORE),
            Ending::Due(since) => Some(since + TELL_AFTER),
            Ending::Told => None,
        };
        end.map_or(self.next, |end| end.min(self.next))
    }

    /// A copy waits for it: it is asked for at once.
    pub fn seek(&mut self) {
        self.next = Moment(0);
    }

    /// Asks all witnesses that are members, if it is time to. Answers the number of the question,
    /// which is `number` for a new one, and whether it holds a lease.
    pub fn ask(
        &mut self,
        now: Moment,
        number: u64,
        is_member: impl Fn(&NodeId) -> bool,
    ) -> Option<(u64, bool)> {
        if now < self.next {
            return None;
        }
        self.next = now + ASK_AGAIN;
        let renews = self.holds(now);
        let goes_on = |round: &&Round| {
            let is_enough = self.until >= Some(round.began + (LEASE_FOR - MARGIN));
            !is_enough && round.renews == renews && now < round.began + ROUND_FOR
        };
        if let Some(round) = self.round.as_ref().filter(goes_on) {
            return Some((round.number, renews));
        }
        let asked = self.panel.witnesses.iter().copied().filter(is_member).collect();
        self.round = Some(Round { number, began: now, renews, asked, granted: BTreeSet::new() });
        Some((number, renews))
    }

    /// Who is asked.
    pub fn asked(&self) -> impl Iterator<Item = &NodeId> {
        self.round.iter().flat_map(|round| &round.asked)
    }

    fn holds(&self, now: Moment) -> bool {
        self.is_found || self.until.is_some_and(|until| now < until)
    }

    /// A witness lets it run. Answers until when, if that is later than before.
    pub fn granted(&mut self, now: Moment, by: NodeId, number: u64) -> Option<Moment> {
        let holds = self.holds(now);
        let round = self.round.as_mut().filter(|round| round.number == number)?;
        if !round.asked.contains(&by) || (round.renews && !holds) {
            return None;
        }
        round.granted.insert(by);
        let until = round.began + (LEASE_FOR - MARGIN);
        let is_enough = round.granted.len() >= self.panel.most(round.asked.len()) && now < until;
        if !is_enough || self.until >= Some(until) {
            return None;
        }
        self.next = round.began + RENEW_EVERY;
        // A copy whose lease lapsed ends, whatever is granted since.
        if round.renews && self.ending != Ending::Told {
            self.ending = Ending::No;
        }
        (self.until, self.is_found) = (Some(until), false);
        Some(until)
    }

    /// A witness does not let it run, as things are.
    pub fn refused(&mut self, now: Moment, number: u64, why: Refusal) {
        let again = if why == Refusal::Unknown { ASK_SOON } else { ASK_REFUSED };
        if self.round.as_ref().is_some_and(|it| it.number == number) && !self.holds(now) {
            self.next = self.next.min(now + again);
        }
    }

    /// Whether its copy is to be told to end now, and how long it may take.
    pub fn ends(&mut self, now: Moment) -> Option<Duration> {
        let until = self.until?;
        match self.ending {
            Ending::No if until - END_BEFORE <= now => self.ending = Ending::Due(now),
            Ending::Due(since) if since + TELL_AFTER <= now => {
                self.ending = Ending::Told;
                return Some(until.since(now).min(END_BEFORE));
            }
            _ => {}
        }
        None
    }

    /// Nothing runs by it: what is left is too short to begin with.
    pub fn lapse(&mut self, now: Moment) {
        self.until = self.begins(now);
    }

    /// Its copy is gone; answers how that is told where it ended for want of leave.
    pub fn ended(&mut self, end: &TaskEnd) -> Option<TaskEnd> {
        let was_killed = *end == TaskEnd::Expired;
        if was_killed {
            // Its supervisor knows best.
            self.until = None;
        }
        self.is_found = false;
        // Whatever it says: most end well when they are told to, with half of it done.
        let was_told = std::mem::replace(&mut self.ending, Ending::No) == Ending::Told;
        (was_told || was_killed).then(|| TaskEnd::Lost { reason: UNHEARD.to_owned() })
    }

    /// The host slept, and this agent's clock with it: others counted on.
    pub fn slept(&mut self, by: Duration) {
        self.until = self.until.filter(|until| Moment(0) + by < *until).map(|until| until - by);
        (self.round, self.is_found) = (None, false);
    }
}

/// What this node lets others run.
#[derive(Clone, Debug)]
pub struct Witness {
    /// When it started, and forgot all; `None` for one that was never there before.
    since: Option<Moment>,
    granted: BTreeMap<SlotId, Granted>,
}

#[derive(Clone, Debug)]
struct Granted {
    to: NodeId,
    epoch: Epoch,
    until: Moment,
}

impl Witness {
    /// One that started anew then, or for the first time.
    pub fn new(since: Option<Moment>) -> Self {
        Self { since, granted: BTreeMap::new() }
    }

    /// Whether `from` may run its copy; `holds` says that it does, by a lease. `seated` is when this
    /// node heard of the job's panel, where that is not the first.
    pub fn ask(
        &mut self,
        now: Moment,
        from: NodeId,
        (slot, epoch): (&SlotId, Epoch),
        (holds, seated): (bool, Option<Moment>),
    ) -> Result<(), Refusal> {
        let held = self.granted.get(slot).filter(|it| now < it.until);
        let forgot = self.since.max(seated).is_some_and(|since| now < since + LEASE_FOR + MARGIN);
        match held {
            Some(held) if (held.to, held.epoch) != (from, epoch) => {
                return Err(Refusal::Held(held.to));
            }
            None if !holds && forgot => return Err(Refusal::Forgetful),
            _ => {}
        }
        let until = now + LEASE_FOR + MARGIN;
        self.granted.insert(slot.clone(), Granted { to: from, epoch, until });
        Ok(())
    }

    /// A copy runs no more.
    pub fn end(&mut self, from: &NodeId, slot: &SlotId, epoch: Epoch) {
        if self.granted.get(slot).is_some_and(|it| (it.to, it.epoch) == (*from, epoch)) {
            self.granted.remove(slot);
        }
    }

    /// Forgets what lapsed.
    pub fn lapse(&mut self, now: Moment) {
        self.granted.retain(|_, it| now < it.until);
    }
}

#[cfg(test)]
mod tests {
    use gossip_core::id::JobId;
    use gossip_core::slot::GroupName;

    use super::*;

    const A: NodeId = NodeId::new([1; 32]);
    const B: NodeId = NodeId::new([2; 32]);
    const C: NodeId = NodeId::new([3; 32]);

    fn epoch(counter: u64) -> Epoch {
        Epoch { counter, tender: 0 }
    }

    fn slot() -> SlotId {
        SlotId { job: JobId::new([1; 16]), group: GroupName::main(), index: 1 }
    }

    #[test]
    fn most_have_to_grant_the_last_question_and_it_counts_from_when_that_was_asked() {
        let mut lease = Lease::new(vec![A, B, C]);
        assert_eq!(lease.ask(Moment(1000), 7, |_| true), Some((7, false)));
        assert_eq!(lease.granted(Moment(1100), A, 7), None, "one of three");
        assert_eq!(lease.granted(Moment(1100), A, 7), None, "the same one");
        assert_eq!(lease.granted(Moment(1100), B, 6), None, "an earlier question");
        assert_eq!(lease.begins(Moment(1100)), None);
        assert_eq!(lease.granted(Moment(1200), B, 7), Some(Moment(10_700)));
        assert_eq!(lease.begins(Moment(1200)), Some(Moment(10_700)));
        assert_eq!(lease.granted(Moment(1300), C, 7), None, "no longer than before");
    }

    #[test]
    fn slow_answers_count_and_who_was_removed_is_not_waited_for() {
        let mut lease = Lease::new(vec![A, B, C]);
        assert_eq!(lease.ask(Moment(0), 1, |_| true), Some((1, false)));
        assert_eq!(lease.ask(Moment(3000), 2, |_| true), Some((1, false)), "the same question");
        lease.granted(Moment(3100), A, 1);
        assert_eq!(lease.granted(Moment(4000), B, 1), Some(Moment(9700)));
        let mut lease = Lease::new(vec![A, B, C]);
        assert_eq!(lease.ask(Moment(0), 1, |node| *node == A), Some((1, false)));
        assert_eq!(lease.granted(Moment(10), B, 1), None);
        assert!(lease.granted(Moment(10), A, 1).is_some(), "the others are no members any more");
        let mut lease = Lease::new(vec![B, C]);
        assert_eq!(lease.ask(Moment(0), 1, |_| false), Some((1, false)));
        assert_eq!(lease.granted(Moment(10), B, 1), None, "nobody is left to say so");
    }

    #[test]
    fn what_lapsed_is_asked_for_anew_and_never_prolonged() {
        let mut lease = Lease::new(vec![A, B, C]);
        lease.ask(Moment(0), 1, |_| true);
        assert!([A, B].map(|by| lease.granted(Moment(0), by, 1))[1].is_some());
        assert_eq!(lease.ask(Moment(9000), 2, |_| true), Some((2, true)));
        assert_eq!(lease.ends(Moment(8900)), None, "it may have ended by itself");
        assert_eq!((lease.deadline(), lease.ends(Moment(8999))), (Moment(9000), None));
        assert_eq!(lease.ends(Moment(9000)), Some(Duration::from_millis(700)));
        assert_eq!(lease.ends(Moment(9000)), None, "it is told once");
        // The answers come after its end.
        assert_eq!([A, B].map(|by| lease.granted(Moment(9800), by, 2)), [None, None]);
        // Most programs end well when they are told to.
        let told = lease.ended(&TaskEnd::Exited { code: 0 });
        assert!(matches!(told, Some(TaskEnd::Lost { .. })), "{told:?}");
        assert_eq!(lease.ended(&TaskEnd::Exited { code: 0 }), None);
        lease.seek();
        assert_eq!(lease.ask(Moment(9800), 3, |_| true), Some((3, false)));
        assert!([A, B].map(|by| lease.granted(Moment(9900), by, 3))[1].is_some());
    }

    #[test]
    fn a_host_that_slept_has_no_leave_left_from_before() {
        let mut lease = Lease::new(vec![A, B, C]);
        lease.ask(Moment(0), 1, |_| true);
        lease.granted(Moment(0), A, 1);
        lease.slept(Duration::from_secs(3600));
        assert_eq!(lease.granted(Moment(10), B, 1), None, "that was asked an hour ago");
    }

    #[test]
    fn a_witness_has_one_holder_at_a_time_and_starts_without_a_memory() {
        let (mut witness, at) = (Witness::new(Some(Moment(0))), slot());
        let ask = |witness: &mut Witness, now, from, counter, holds| {
            witness.ask(Moment(now), from, (&at, epoch(counter)), (holds, None))
        };
        assert_eq!(ask(&mut witness, 0, A, 1, false), Err(Refusal::Forgetful));
        assert_eq!(ask(&mut witness, 0, A, 1, true), Ok(()), "it runs, so nobody else does");
        assert_eq!(ask(&mut witness, 9000, A, 1, false), Ok(()));
        assert_eq!(ask(&mut witness, 19_000, B, 2, false), Err(Refusal::Held(A)));
        assert_eq!(ask(&mut witness, 19_300, B, 2, false), Ok(()), "it lapsed");
        witness.end(&A, &at, epoch(1));
        assert_eq!(ask(&mut witness, 19_400, C, 3, false), Err(Refusal::Held(B)));
        witness.end(&B, &at, epoch(2));
        assert_eq!(ask(&mut witness, 19_400, C, 3, false), Ok(()));
        let seated = (false, Some(Moment(30_000)));
        let mut ask = |now| witness.ask(Moment(now), A, (&at, epoch(4)), seated);
        assert_eq!([ask(40_299), ask(40_300)], [Err(Refusal::Forgetful), Ok(())]);
    }
}
