//! Who runs a job's tenders, and when.
//!
//! Any node can drive any job. Whoever took the submission does so at once;
//! the others rank themselves by rendezvous hash, and rank r steps in after
//! r + 1 delays in which nobody said that it drives. Who did is left to it for
//! as long as it is there, for a job may wait for days and ten thousand others
//! with it. A driver that hears a better-ranked one stands down. Nothing is
//! elected and nothing is agreed: two drivers at once cost a doubled claim at
//! worst, which the order of claims resolves.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use gossip_core::id::NodeId;
use gossip_core::market::Call;
use gossip_core::moment::Moment;
use gossip_core::slot::{Epoch, Generation, GroupName, SlotId};

use crate::effect::Dice;
use crate::policy::preemption::Seek;
use crate::scheduler::tender::Tender;

/// How often a driver says that it drives, while it may not be known.
pub const ANNOUNCE_EVERY: Duration = Duration::from_millis(300);

/// How often it says so without calling for bids, which says it too.
const ANNOUNCEMENTS: u32 = 3;

/// The delay between one heir's turn and the next: two announcements may be lost.
pub const HEIR_DELAY: Duration = Duration::from_millis(700);

/// Random extra of each heir, so that equals do not step in together.
const HEIR_JITTER_MS: u64 = 150;

/// One job's tenders, as this node sees them.
#[derive(Clone, Debug, Default)]
pub struct Drive {
    /// This node took the submission, or the last update, in this start.
    pub own: bool,
    /// Which generation that was.
    taken: Option<Generation>,
    /// It knows of every award: the job is new, or no other driver was heard since it asked all.
    pub is_sure: bool,
    /// Set while its view is complete, so that a replica without recorded data has none. These peers
    /// must answer the call: a node that only hears them may lack their records.
    pub caught_up_with: Option<BTreeSet<NodeId>>,
    /// It alone took the job, and until then nobody else can have begun to place it.
    pub hurries_until: Option<Moment>,
    /// Since when slots are open.
    pub need_since: Option<Moment>,
    /// The other driver heard last.
    pub other: Option<(NodeId, Moment)>,
    /// When this node last said that it drives, and how often it did.
    announced: Option<(Moment, u32)>,
    /// The group that was called last, at which generation.
    pub called: Option<(GroupName, Generation)>,
    /// The tender that runs.
    pub tender: Option<Tender>,
    /// What the last one left to be drawn.
    pub offer: Option<Offer>,
    /// Slots awarded without an answer, and claims that are not in the log yet: not to be called before then.
    /// With the epoch under which each was awarded.
    pub pending: BTreeMap<SlotId, (Moment, Epoch)>,
    /// Whom it asked to make room.
    pub seek: Seek,
    /// The newest generation that was seen.
    pub generation: Option<Generation>,
    /// So many of an array's first slots have come to their end, for good.
    pub done: u32,
    /// Calls went up to this epoch counter, own ones too: the next must go beyond it.
    pub floor: u64,
    jitter: Option<u64>,
}

/// Slots that all were asked for, and for which nobody had room.
#[derive(Clone, Debug)]
pub struct Offer {
    /// What those were told who may draw them.
    pub call: Call,
    /// Which are still there.
    pub left: VecDeque<u32>,
    /// When the first node left off, as one does where another job waits for its room.
    pub left_off: Option<Moment>,
    /// The number of each node's last draw, and when that was unless it has left off.
    drawers: BTreeMap<NodeId, (u64, Option<Moment>)>,
}

impl Offer {
    /// Of these slots.
    pub fn new(call: Call, left: &[u32]) -> Self {
        Self {
            call,
            left: left.iter().copied().collect(),
            left_off: None,
            drawers: BTreeMap::new(),
        }
    }

    /// Notes a node's draw, unless it was heard before.
    pub fn is_news(&mut self, node: NodeId, number: u64, at: Option<Moment>) -> bool {
        let last = self.drawers.entry(node).or_default();
        let is_news = last.0 < number;
        if is_news {
            *last = (number, at);
        }
        is_news
    }

    /// When a node drew last.
    pub fn drawn_by(&self, node: &NodeId) -> Option<Moment> {
        self.drawers.get(node)?.1
    }

    /// When any did.
    pub fn drawn_last(&self) -> Option<Moment> {
        self.drawers.values().filter_map(|(_, at)| *at).max()
    }
}

impl Drive {
    /// This node took a job, or a change of it.
    pub fn take(&mut self, generation: Generation) {
        (self.own, self.taken) = (true, Some(generation));
        self.is_sure = generation.counter == 1 && self.generation.is_none();
    }

    /// Somebody else may place it, too: from now on all are asked.
    pub fn end_hurry(&mut self, now: Moment) {
        self.hurries_until = None;
        self.tender.iter_mut().for_each(|tender| tender.end_hurry(now));
    }

    /// The job goes on with this generation: whoever took it drives, and nobody else as its own.
    /// `true` if it was another before.
    pub fn goes_on_with(&mut self, generation: Generation) -> bool {
        if self.generation.replace(generation) == Some(generation) {
            return false;
        }
        self.own &= self.taken == Some(generation);
        self.done = 0;
        true
    }

    /// When this node may drive, being of `rank` among the living; `None` while a better one does.
    ///
    /// `other_is_better` says whether the other driver that was heard ranks before this node.
    pub fn turn(&mut self, rank: usize, other_is_better: bool, dice: &mut dyn Dice) -> Moment {
        let need_since = self.need_since.unwrap_or_default();
        let heard = self.other.map(|(_, at)| at);
        let turns = u32::try_from(rank).unwrap_or(u32::MAX).saturating_add(1);
        if self.own {
            return match heard {
                Some(at) if other_is_better => at + HEIR_DELAY,
                _ => need_since,
            };
        }
        let jitter = *self.jitter.get_or_insert_with(|| dice.below(HEIR_JITTER_MS));
        let silent_since = heard.map_or(need_since, |at| at.max(need_since));
        silent_since + HEIR_DELAY.saturating_mul(turns) + Duration::from_millis(jitter)
    }

    /// Bidders answered a call up to `answered`; whether the next call can be one that they answer.
    pub fn go_beyond(&mut self, answered: u64) -> bool {
        let is_news = answered > self.floor;
        self.floor = self.floor.max(answered);
        is_news
    }

    /// Whether this node is to say now that it drives.
    pub fn announces(&mut self, now: Moment) -> bool {
        let (last, times) = self.announced.unwrap_or_default();
        let is_due = times == 0 || (last + ANNOUNCE_EVERY <= now && self.says_more());
        if is_due {
            self.announced = Some((now, times.saturating_add(1)));
        }
        is_due
    }

    /// Whether it is to say so again later.
    pub fn says_more(&self) -> bool {
        self.tender.is_some() || self.announced.is_none_or(|(_, times)| times < ANNOUNCEMENTS)
    }

    /// The driver that was heard is not there any more: its heirs begin to count.
    pub fn is_left(&mut self, now: Moment) {
        (self.other, self.announced) = (None, None);
        self.need_since = self.need_since.map(|_| now);
    }

    /// All wanted slots are claimed.
    pub fn rest(&mut self) {
        self.caught_up_with = None;
        self.need_since = None;
        self.other = None;
        self.offer = None;
        self.announced = None;
        self.seek = Seek::default();
        self.jitter = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Fixed(u64);
    impl Dice for Fixed {
        fn roll(&mut self) -> u64 {
            self.0
        }
    }

    #[test]
    fn the_taker_drives_at_once_and_heirs_after_silence_by_rank() {
        let need = Some(Moment(1000));
        let mut own = Drive { own: true, need_since: need, ..Drive::default() };
        assert_eq!(own.turn(3, false, &mut Fixed(0)), Moment(1000));
        let mut heir = Drive { need_since: need, ..Drive::default() };
        assert_eq!(heir.turn(0, false, &mut Fixed(0)), Moment(1700));
        assert_eq!(heir.turn(2, false, &mut Fixed(0)), Moment(3100));
        heir.other = Some((NodeId::new([1; 32]), Moment(5000)));
        assert_eq!(heir.turn(0, false, &mut Fixed(0)), Moment(5700), "silence counts, not need");
    }

    #[test]
    fn calls_go_beyond_what_was_answered_once() {
        let mut drive = Drive { floor: 3, ..Drive::default() };
        assert!(drive.go_beyond(7) && !drive.go_beyond(7) && !drive.go_beyond(5));
        assert_eq!(drive.floor, 7);
    }
}
