//! One other member, and the watch on it.
//!
//!     Unwatched ─▶ Dialing ─▶ Open ──closed──▶ Dialing again ──refused──▶ Ended
//!                     │                             │
//!                     └──────── no way ─────────────┴────▶ Blind, and later anew
//!
//! Where no connection leads there, the frames of its stream are all there is to
//! hear, and only silence counts. How long silence may last follows what was
//! measured: the way there and back, bytes that came late before, how late this
//! node itself is, and how often it was wrong about this one.

use std::sync::Arc;
use std::time::Duration;

use super::indirect_liveness::Known;
use super::suspicion::Case;
use crate::id::NodeId;
use crate::moment::Moment;
use crate::replica::log::LogId;

/// The watched says something this often.
pub const BEAT: Duration = Duration::from_millis(500);

/// Silence on an open watch that is no accident, where nothing slower was measured.
const SILENCE: Duration = Duration::from_millis(1300);

/// The same where frames are all there is, which come once a second.
const SILENCE_BLIND: Duration = Duration::from_millis(3300);

/// Whoever hears a member this lately need not believe that it is silent.
const LATELY: Duration = Duration::from_secs(2);

/// The most that measurements add.
pub(super) const WIDENED_MAX: Duration = Duration::from_secs(10);

/// So many accusations that were refuted double the patience each.
const DOUBTS_MAX: u32 = 2;

/// So many bytes in a row undo one of them.
const CALM: u32 = 60;

/// A watch that is closed this soon after another was is not asked for again at once.
const HURRY: Duration = Duration::from_secs(1);

/// Where no connection led, another is tried after this long.
const BLIND_FOR: Duration = Duration::from_secs(30);

/// The watch on one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Line {
    Unwatched,
    Dialing { number: u64, was_open: bool },
    Open { number: u64, since: Moment },
    Blind { until: Moment, refused: bool },
    Ended,
}

#[derive(Clone, Debug)]
pub(super) struct Member {
    pub(super) life: LogId,
    /// It takes watches: older agents do not, and are left in peace.
    pub(super) takes_watches: bool,
    /// It said goodbye.
    pub(super) has_left: bool,
    pub(super) line: Line,
    pub(super) case: Case,
    pub(super) heard: Moment,
    /// `heard` is of a word of its own, and not of when it was learned of.
    pub(super) has_spoken: bool,
    /// Before this it had no reason to say anything to this node.
    pub(super) listened: Moment,
    /// Whom it says that it hears.
    pub(super) hears: Option<Arc<[NodeId]>>,
    pub(super) known: Known,
    beaten: Moment,
    way: Duration,
    late: Duration,
    hurried: bool,
    doubts: u32,
    calm: u32,
}

impl Member {
    pub(super) fn new(life: LogId, now: Moment) -> Self {
        Self {
            life,
            takes_watches: false,
            has_left: false,
            line: Line::Unwatched,
            case: Case::new(now),
            heard: now,
            has_spoken: false,
            listened: Moment::default(),
            hears: None,
            known: Known::Never(now),
            beaten: now,
            way: Duration::ZERO,
            late: Duration::ZERO,
            hurried: false,
            doubts: 0,
            calm: 0,
        }
    }

    /// The number of the connection that is open or being made.
    pub(super) fn number(&self) -> Option<u64> {
        match self.line {
            Line::Dialing { number, .. } | Line::Open { number, .. } => Some(number),
            Line::Unwatched | Line::Blind { .. } | Line::Ended => None,
        }
    }

    /// The way there and back.
    pub(super) fn way(&self) -> Duration {
        self.way
    }

    /// A busy moment at either end makes a way seem long, and nothing makes it seem short.
    pub(super) fn timed(&mut self, way: Duration) {
        self.way = if self.way.is_zero() { way } else { way.min((self.way * 3 + way) / 4) };
    }

    pub(super) fn opened(&mut self, now: Moment, number: u64, way: Duration) {
        self.timed(way);
        self.line = Line::Open { number, since: now };
        (self.heard, self.beaten) = (now, now);
    }

    pub(super) fn beat(&mut self, now: Moment) {
        let late = now.since(self.beaten).saturating_sub(BEAT);
        self.late = late.max(self.late * 7 / 8);
        // It may be told a moment after it came.
        (self.heard, self.beaten) = (self.heard.max(now), now);
        self.calm += 1;
        if self.calm >= CALM {
            self.calm = 0;
            self.doubts = self.doubts.saturating_sub(1);
        }
    }

    /// This node was away for `gap`, and heard nobody in that time.
    pub(super) fn forgive(&mut self, now: Moment, gap: Duration) {
        self.heard = (self.heard + gap).min(now);
        self.beaten = (self.beaten + gap).min(now);
        self.listened = (self.listened + gap).min(now);
    }

    /// This node accused it in vain.
    pub(super) fn doubt(&mut self) {
        self.doubts = (self.doubts + 1).min(DOUBTS_MAX);
        self.calm = 0;
    }

    /// An open connection broke: whether to ask at once what became of it.
    pub(super) fn broke(&mut self, now: Moment, since: Moment) -> bool {
        let is_hurry = now.since(since) < HURRY;
        !(std::mem::replace(&mut self.hurried, is_hurry) && is_hurry)
    }

    pub(super) fn go_blind(&mut self, now: Moment, refused: bool) {
        self.line = Line::Blind { until: now + BLIND_FOR, refused };
    }

    /// Whether something came from it lately, as a node sees it that was up to `own_late` late.
    /// Among many, no frames come by themselves that could still be on their way.
    pub(super) fn is_heard(&self, now: Moment, own_late: Duration, among_many: bool) -> bool {
        let lately = if among_many { SILENCE } else { LATELY };
        now.since(self.heard) <= lately + own_late.min(WIDENED_MAX)
    }

    /// Whether it was silent for too long, by a node that itself was up to `own_late` late.
    pub(super) fn is_silent(&self, now: Moment, own_late: Duration) -> bool {
        self.silent_at(own_late).is_some_and(|then| now >= then)
    }

    /// When it will be, unless something comes.
    pub(super) fn silent_at(&self, own_late: Duration) -> Option<Moment> {
        let base = match self.line {
            Line::Open { .. } => SILENCE,
            Line::Dialing { .. } | Line::Blind { .. } | Line::Unwatched => SILENCE_BLIND,
            Line::Ended => return None,
        };
        let widened = self.way * 4 + self.late * 2 + own_late * 2;
        let patience = base * 2_u32.pow(self.doubts) + widened.min(WIDENED_MAX);
        Some(self.heard.max(self.listened) + patience + Duration::from_millis(1))
    }
}
