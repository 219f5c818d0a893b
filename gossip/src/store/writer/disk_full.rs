//! The scribe while the disk is full.
//!
//!     Enough ──the reserve is touched──▶ Reserve ──it is used up──▶ Nothing
//!        ▲                                  │ ▲                        │
//!        └────────────it is whole───────────┘ └─────there is room──────┘
//!
//! On the reserve all goes on, except that others' records are left where they
//! are once half of it is used. Where nothing can be written the round that
//! found no room is kept, and made again after a while; nothing of it is told
//! to anybody before. Meanwhile what this node has to say waits behind it, in
//! its order, and whatever else needs the disk is refused or left.
//!
//! Must never: keep those waiting who want something else. Frames of peers come
//! in behind the same queue, and their signs of life with them.

use std::thread;
use std::time::{Duration, Instant};

use gossip_core::log::LogId;
use gossip_core::room::Room;
use gossip_core::wire::gate::Refusal;
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TryRecvError;

use crate::store::disk::RESERVE_BYTES;
use crate::store::journal_error::JournalError;

use super::{Committed, ORDERS_MAX, Order, Report, Round, Scribe};

/// Others' records are taken as long as this much is set aside; the rest is for this node's.
const FOR_OTHERS: u64 = RESERVE_BYTES / 2;

/// How often orders are looked for while the disk is full: nothing else wakes the thread.
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// Before the disk is tried again; it doubles.
const TRY_FIRST: Duration = Duration::from_millis(100);

/// The longest between two tries: so late is everything back at the worst.
const TRY_MAX: Duration = Duration::from_secs(5);

/// When the disk is tried next.
#[derive(Debug)]
pub(super) struct Tries {
    next: Instant,
    pause: Duration,
}

impl Tries {
    pub(super) fn new(now: Instant) -> Self {
        Self { next: now + TRY_FIRST, pause: TRY_FIRST }
    }

    /// Whether it is to be tried now; if so, the next time is later.
    fn is_due(&mut self, now: Instant) -> bool {
        let is_due = self.next <= now;
        if is_due {
            self.pause = (self.pause * 2).min(TRY_MAX);
            self.next = now + self.pause;
        }
        is_due
    }
}

impl Scribe {
    /// The next order, once there is one; `None` if none can come any more.
    pub(super) fn next_order(
        &mut self,
        orders: &mut mpsc::Receiver<Order>,
        reports: &mpsc::Sender<Report>,
    ) -> Option<Order> {
        loop {
            self.look_at_room(reports);
            match self.waiting_order(orders) {
                Ok(order) => return Some(order),
                Err(TryRecvError::Disconnected) => return None,
                Err(TryRecvError::Empty) if self.room == Room::Enough => {
                    return orders.blocking_recv();
                }
                Err(TryRecvError::Empty) => thread::sleep(LOOK_EVERY),
            }
        }
    }

    /// An order that waits already, those that were put off first.
    pub(super) fn waiting_order(
        &mut self,
        orders: &mut mpsc::Receiver<Order>,
    ) -> Result<Order, TryRecvError> {
        self.put_off.pop_front().map_or_else(|| orders.try_recv(), Ok)
    }

    /// Makes the reserve whole again where that is possible, and tells if it got so or was used.
    pub(super) fn look_at_room(&mut self, reports: &mpsc::Sender<Report>) {
        let is_short = self.journal.room() != Room::Enough;
        if is_short && self.tries.is_due(Instant::now()) {
            self.journal.refill();
        }
        self.tell_room(self.journal.room(), reports);
    }

    fn tell_room(&mut self, room: Room, reports: &mpsc::Sender<Report>) {
        if room == self.room {
            return;
        }
        if self.room == Room::Enough || room == Room::Enough {
            self.tries = Tries::new(Instant::now());
        }
        self.room = room;
        let _ended = reports.blocking_send(Report::Room(room));
    }

    /// Whether there is room for what others wrote.
    pub(super) fn takes(&self) -> bool {
        self.journal.reserve_left() >= FOR_OTHERS
    }

    /// Keeps `round` until it is on the disk; `false` if told to end before. Whoever asked for
    /// a yes or no in it is told no: what was written for them is told to all once it is there.
    pub(super) fn commit(
        &mut self,
        round: &mut Round,
        orders: &mut mpsc::Receiver<Order>,
        reports: &mpsc::Sender<Report>,
    ) -> Result<bool, JournalError> {
        if self.journal.commit_ahead(&round.writes)? {
            return Ok(true);
        }
        self.held.release(reports);
        self.sign(&mut round.writes)?;
        loop {
            match self.journal.commit(&round.writes) {
                Ok(()) => return Ok(true),
                Err(JournalError::Full { path, source }) => {
                    let path = path.display();
                    tracing::debug!(%path, why = super::describe(&source), "no room");
                }
                Err(error) => return Err(error),
            }
            refuse(round);
            self.tell_room(Room::Nothing, reports);
            if round.stop || !self.wait(orders, reports)? {
                return Ok(false);
            }
        }
    }

    /// Waits until there is some room; `false` if told to end before.
    fn wait(
        &mut self,
        orders: &mut mpsc::Receiver<Order>,
        reports: &mpsc::Sender<Report>,
    ) -> Result<bool, JournalError> {
        loop {
            if self.tries.is_due(Instant::now()) && self.journal.refill() {
                return Ok(true);
            }
            // Beyond it they wait in the queue, whose senders know what to do then.
            let is_full = self.put_off.len() >= ORDERS_MAX;
            match if is_full { Err(TryRecvError::Empty) } else { orders.try_recv() } {
                Ok(Order::Stop) | Err(TryRecvError::Disconnected) => return Ok(false),
                Ok(order) => self.do_without(order, reports)?,
                Err(TryRecvError::Empty) => thread::sleep(LOOK_EVERY),
            }
        }
    }

    /// Does what needs no disk, and puts off or refuses the rest.
    fn do_without(
        &mut self,
        order: Order,
        reports: &mpsc::Sender<Report>,
    ) -> Result<(), JournalError> {
        match order {
            Order::Append { .. } | Order::Stop => self.put_off.push_back(order),
            Order::Take { batches, permit, .. } => {
                // Whoever hears of it may send again at once.
                drop(permit);
                let refused = batches.iter().map(|batch| batch.log).collect();
                let left = Committed { refused, ..Committed::default() };
                let _ended = reports.blocking_send(Report::Committed(left));
            }
            Order::Redeem { answer, .. } => {
                let _joiner_is_gone = answer.send(Err(Refusal::Disk));
            }
            Order::Note { answer, .. } | Order::Heed { answer: Some(answer), .. } => {
                let _asker_is_gone = answer.send(false);
            }
            Order::Heed { answer: None, .. } => {}
            Order::Invitations(answer) => {
                let _asker_is_gone = answer.send(self.invited());
            }
            Order::AdmittedBy { member, answer } => {
                let _asker_is_gone = answer.send(self.admitted_by(&member));
            }
            Order::Snapshot(answer) => self.show(answer)?,
            Order::Read { to, wants } => {
                let frame = self.chunk(&wants).unwrap_or_default();
                let _ended = reports.blocking_send(Report::Chunk { to, frame });
            }
        }
        Ok(())
    }

    /// What a peer wants; nothing where the journal cannot be opened for want of room.
    pub(super) fn chunk(
        &mut self,
        wants: &[(LogId, u64)],
    ) -> Result<Option<bytes::Bytes>, JournalError> {
        match self.read(wants) {
            Err(JournalError::Full { .. }) => Ok(None),
            done => done,
        }
    }
}

/// Answers those who wait for a yes or no, and lets go what holds others up.
fn refuse(round: &mut Round) {
    for (answer, _) in round.admitted.drain(..) {
        let _joiner_is_gone = answer.send(Err(Refusal::Disk));
    }
    for answer in round.noted.drain(..) {
        let _asker_is_gone = answer.send(false);
    }
    round.permits.clear();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_disk_is_tried_ever_less_often_up_to_a_bound() {
        let start = Instant::now();
        let mut tries = Tries::new(start);
        let mut now = start;
        let mut gaps = Vec::new();
        for _ in 0..10 {
            assert!(!tries.is_due(tries.next - Duration::from_millis(1)));
            gaps.push((tries.next - now).as_millis());
            now = tries.next;
            assert!(tries.is_due(now));
        }
        assert_eq!(gaps, [100, 200, 400, 800, 1600, 3200, 5000, 5000, 5000, 5000]);
    }
}
