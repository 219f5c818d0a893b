//! When the watch wants its next tick, and how late this node is for them.
//!
//! While nothing is in question a tick with each beat is enough, and an idle agent is woken for
//! little else; most of those only skim. A silence that becomes too long and a verdict that falls
//! due get a tick of their own. While the word goes round that somebody's agent is away, the ring is
//! not mended yet: that would be more news in its way. Must never take a rest for lateness, nor
//! lateness for a rest.

use std::time::Duration;

use super::member::{BEAT, Line, Member};
use super::{Opinion, Watch};
use crate::id::NodeId;
use crate::moment::Moment;

/// Between two ticks while something is in question.
pub const TICK: Duration = Duration::from_millis(200);

/// At rest everything is looked at this often all the same: some things follow from time alone.
const LOOK_EVERY: Duration = Duration::from_secs(2);

/// In so many milliseconds two thirds of a lateness are forgotten.
const FORGOTTEN_MS: u32 = 3200;

/// Of those who leave within this, only the first is waited for.
const LEFT_EVERY: Duration = Duration::from_secs(1);

/// The last tick and the next.
#[derive(Debug, Default)]
pub(super) struct Rhythm {
    ticked: Option<Moment>,
    /// After this the next one is late.
    expected: Moment,
    /// Until then ticks skim, unless something happens.
    rests_until: Moment,
    has_skimmed: bool,
    /// Something falls due then.
    alarm: Option<Moment>,
    /// When somebody left, among many.
    left: Option<Moment>,
    /// How late this node was lately, at worst.
    pub(super) late: Duration,
}

impl Rhythm {
    /// Answers how late this one is.
    pub(super) fn tick(&mut self, now: Moment) -> Duration {
        let Some(before) = self.ticked.replace(now) else { return Duration::ZERO };
        let late = now.since(self.expected);
        let passed = now.since(before).min(BEAT).as_millis() as u32;
        let kept = self.late * (FORGOTTEN_MS - passed) / FORGOTTEN_MS;
        (self.late, self.alarm) = (late.max(kept), None);
        late
    }

    /// Something happened that the next tick is to look at.
    pub(super) fn hurry(&mut self, now: Moment) {
        let soonest = self.ticked.map_or(now, |ticked| now.max(ticked + TICK));
        let soonest = soonest.max(self.hushed_until());
        (self.expected, self.rests_until) = (self.expected.min(soonest), Moment::default());
    }

    /// Somebody's agent goes down, and means to be back.
    pub(super) fn hush(&mut self, now: Moment) {
        self.left = self.left.filter(|left| now < *left + LEFT_EVERY).or(Some(now));
    }

    fn hushed_until(&self) -> Moment {
        self.left.map_or(Moment::default(), |left| left + TICK)
    }

    pub(super) fn wake_by(&mut self, then: Option<Moment>) {
        self.alarm = self.alarm.into_iter().chain(then).min();
    }
}

impl Watch {
    /// When [`super::Input::Tick`] is wanted at the latest. Any input may bring that forward.
    pub fn next_tick(&self) -> Moment {
        let Rhythm { expected, alarm, .. } = self.rhythm;
        alarm.map_or(expected, |alarm| alarm.min(expected))
    }

    /// Until when nobody is to be dialed for the ring, and no bulletin published.
    pub fn hushed_until(&self) -> Moment {
        self.rhythm.hushed_until()
    }

    /// A member says goodbye, on its watch or in a bulletin: either may come first.
    pub(super) fn let_go(&mut self, now: Moment, node: &NodeId) {
        if let Some(member) = self.members.get_mut(node) {
            (member.has_left, self.hearsay.is_stale) = (true, true);
        }
        if self.is_sparse() {
            self.rhythm.hush(now);
        }
    }

    /// Whether the last tick found nothing in question, and so nothing is other than before it.
    pub fn has_skimmed(&self) -> bool {
        self.rhythm.has_skimmed
    }

    /// Takes a tick of which nothing can come, and answers whether this is one.
    pub(super) fn skim(&mut self, now: Moment) -> bool {
        let Rhythm { expected, alarm, rests_until, .. } = self.rhythm;
        let is_on_time = now < expected + TICK && alarm.is_none_or(|alarm| now < alarm);
        // Patience shrinks with this very tick, so the alarm alone does not tell.
        let hears_all = || !self.watched().any(|it| it.is_silent(now, Duration::ZERO));
        self.rhythm.has_skimmed = is_on_time && now < rests_until && hears_all();
        if self.rhythm.has_skimmed {
            self.rhythm.tick(now);
            self.rhythm.expected = now + BEAT;
            self.listen_for_silence(now);
        }
        self.rhythm.has_skimmed
    }

    /// At the end of any other tick.
    pub(super) fn plan(&mut self, now: Moment) {
        let is_settled = |it: &Member| {
            let is_judged = it.case.is_calm() || matches!(it.case.opinion, Opinion::Dead(_));
            is_judged && !matches!(it.line, Line::Dialing { .. }) && !it.known.is_awaited(now)
        };
        let is_stale = (self.is_sparse() && self.hearsay.is_stale) || self.is_unheard();
        let rests =
            !self.owes_refutation && !is_stale && self.members.iter().all(|(_, it)| is_settled(it));
        self.rhythm.expected = now + if rests { BEAT } else { TICK };
        self.rhythm.rests_until = if rests { now + (LOOK_EVERY - TICK) } else { now };
        self.listen_for_silence(now);
    }

    fn watched(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().map(|(_, it)| it).filter(|it| it.line != Line::Unwatched)
    }

    fn listen_for_silence(&mut self, now: Moment) {
        let silences = self.watched().filter_map(|it| it.silent_at(self.rhythm.late));
        let next = silences.filter(|then| *then > now).min();
        self.rhythm.wake_by(next);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn those_who_leave_one_after_the_other_hold_no_tick_up_for_long() {
        let mut rhythm = Rhythm::default();
        let held = (10..20).map(|nth| Moment::default() + TICK * nth).map(|now| {
            rhythm.expected = now + BEAT;
            rhythm.hush(now);
            rhythm.hurry(now);
            rhythm.expected.since(now).as_millis()
        });
        assert_eq!(held.collect::<Vec<_>>(), [200, 0, 0, 0, 0, 200, 0, 0, 0, 0]);
    }
}
