//! The loop's half that is about records: what the scribe stored, what peers say they hold.
//!
//! A commit is told to the agent first, then confirmed to its author, then
//! pushed on. What peers hold is only ever learned from what they say.

use std::collections::BTreeSet;
use std::time::Instant;

use bytes::Bytes;
use gossip_core::fact::Update;
use gossip_core::id::NodeId;
use gossip_core::log::{Batch, LogId};
use gossip_core::room::Room;
use gossip_core::watch::Input;
use gossip_core::wire::Frame;

use crate::api::{Event, Failure};
use crate::store::writer::{Committed, Order, Report};
use crate::transport::link::Heard;

use super::Feed;
use super::beating::ALIVE;

impl Feed {
    pub(super) fn on_report(&mut self, report: Option<Report>) {
        let failure = match report {
            Some(Report::Committed(committed)) => return self.on_committed(committed),
            Some(Report::Chunk { to, frame }) => {
                if let Some(connection) = self.connections.get_mut(&to) {
                    let bytes = frame.as_ref().map_or(0, Bytes::len);
                    connection.serving.answered(bytes, Instant::now());
                    if let Some(frame) = frame {
                        connection.link.send(frame);
                    }
                }
                return;
            }
            Some(Report::Room(room)) => {
                if room == Room::Enough {
                    self.sync.ask_again();
                }
                return self.outbox.push_back(Event::Room(room));
            }
            Some(Report::Failed(failure)) => failure,
            None => Failure::Writer,
        };
        self.failed = true;
        self.outbox.push_back(Event::Failed(failure));
    }

    fn on_committed(&mut self, mut committed: Committed) {
        let now = Instant::now();
        (self.stirred, self.changed) = (now, now);
        for (log, update) in &committed.updates {
            if let Update::Opened { card, .. } | Update::Card(card) = update {
                if !self.notice.read().out.contains(&log.node) {
                    self.watch(Input::Life(*log));
                }
                self.on_card(log.node, &card.addresses);
                self.ruled |= self.gatekeeper.note_card(*log, card);
            }
        }
        self.ruled |= committed.ruling.is_some();
        if committed.is_outrun {
            self.outrun.get_or_insert(now);
        }
        if let Some(untold) = committed.untold.take() {
            self.untold = Some(untold);
            self.outbox.extend(committed.events());
        }
        for (peer, logs) in &committed.done {
            self.sync.answered(peer, logs);
        }
        for log in committed.refused {
            self.sync.refused(log, now);
        }
        let mut own = Vec::new();
        let mut stored: BTreeSet<LogId> = committed.known.into_iter().collect();
        for (from, batch) in committed.fresh {
            let (log, end) = (batch.log, batch.end());
            self.sync.committed(log, end);
            match from {
                None => own.push(batch),
                Some(_) => _ = stored.insert(log),
            }
        }
        for (node, covered) in committed.covered {
            self.sync.cover(node, covered);
        }
        if let Some(pending) = committed.pending {
            stored.extend(self.sync.wait(pending));
        }
        let is_awaited = !committed.appends.is_empty();
        for (ticket, written) in committed.appends {
            if let Ok(end) = written {
                self.receipts.expect(ticket, end, now);
                self.outbox.extend(self.receipts.confirmed(ticket, end));
            }
        }
        for log in stored {
            self.send(&log.node, &Frame::Persisted(log, self.sync.confirmed(&log)));
        }
        // Among many, what nobody waits for goes with the news: admissions come by the dozen.
        if is_awaited || !self.watching.watch.is_sparse() {
            self.push(own);
        }
        for (author, reason) in committed.rejected {
            tracing::warn!(author = %author.short(), reason, "rejected");
            self.tell_softly(Event::Rejected { author, reason });
        }
        for flawed in committed.flawed {
            self.tell_softly(Event::Flawed(flawed));
        }
        for (peer, _) in committed.done {
            self.pull(peer, now);
        }
    }

    /// This node's own fresh records, to everybody at once.
    fn push(&self, own: Vec<Batch>) {
        for batch in own {
            self.send_all(self.connections.keys(), &Frame::Batches(vec![batch]));
        }
    }

    /// Tells those who may lack it what is on this disk since they were told last.
    pub(super) fn tell_changes(&mut self) {
        for (peer, frame) in self.sync.changes(self.watching.watch.spreads_to()) {
            self.send(&peer, &frame);
        }
    }

    pub(super) fn pull(&mut self, from: NodeId, now: Instant) {
        if let Some(frame) = self.sync.wanted(from, now) {
            self.send(&from, &frame);
        }
    }

    pub(super) fn on_heard(&mut self, from: NodeId, heard: Heard) {
        let now = Instant::now();
        self.watch(Input::Heard(from));
        self.is_let_in_by(&from);
        let Some(connection) = self.connections.get_mut(&from) else {
            // Who says goodbye may be gone before its last words are taken.
            if let Heard::Frame(Frame::Market(message)) = heard {
                self.tell_softly(Event::Market { from, message });
            }
            return;
        };
        (connection.heard, connection.awaited) = (now, None);
        self.heard.insert(from);
        match heard {
            Heard::Alive => {}
            Heard::Records(ends) => self.sync.come(ends, now),
            Heard::Bad(reason) => self.blame(from, reason),
            Heard::Frame(frame) => self.on_frame(from, frame, now),
        }
    }

    fn on_frame(&mut self, from: NodeId, frame: Frame, now: Instant) {
        match frame {
            Frame::Vector(logs) => {
                if from < self.key.id() && self.is_talkative(&from) {
                    self.send(&from, &ALIVE);
                }
                // Whoever holds records of this log has them on its disk.
                let mine = logs.iter().find(|(log, _)| *log == self.log).copied();
                if let Some((log, next)) = mine {
                    self.on_persisted(from, log, next);
                }
                self.hear_of_throng(&logs, now);
                self.sync.told(from, logs);
                self.pull(from, now);
            }
            Frame::Pull(wants) => {
                let Some(connection) = self.connections.get_mut(&from) else { return };
                let read = || self.orders.try_send(Order::Read { to: from, wants }).is_ok();
                connection.serving.pulled(now, read);
            }
            // Readers bring records to the scribe themselves.
            Frame::Batches(_) => {}
            Frame::Persisted(log, next) => {
                self.sync.told(from, [(log, next)]);
                self.on_persisted(from, log, next);
            }
            Frame::Pass(pass) => {
                self.ruled |= pass.log.node == from && self.gatekeeper.note_log(pass.log);
                self.on_pass(from, pass);
            }
            Frame::Said(statement) => self.on_said(from, &statement),
            Frame::Doubted(number) => self.on_doubted(from, number),
            Frame::Here(number) => self.gatekeeper.is_here(&from, number),
            Frame::SeenAt(address) => self.meetings.seen_at(from, address),
            Frame::Meet(places) => self.on_meet(from, places, now),
            Frame::MeetNow => self.on_meet_now(from, now),
            Frame::Advert(advert) => self.on_advert(from, advert),
            Frame::Bulletins(age, all) => {
                all.into_iter().for_each(|sealed| self.on_bulletin(from, age, sealed, now));
            }
            Frame::Numbers(numbers) => self.on_numbers(from, &numbers, now),
            Frame::Need(need) => self.watch(Input::Needs(from, need)),
            Frame::Ping => {
                let need = self.connections.get(&from).map(|peer| peer.need);
                need.into_iter().for_each(|need| self.send(&from, &Frame::Need(need)));
            }
            Frame::Echo(number) => self.on_echo(from, number, now),
            Frame::Echoed(number) => self.on_echoed(from, number, now),
            Frame::Market(message) => self.tell_softly(Event::Market { from, message }),
        }
    }

    fn on_persisted(&mut self, by: NodeId, log: LogId, next: u64) {
        if log == self.log && next <= self.sync.held(&log) {
            self.outbox.extend(self.receipts.persisted(by, next));
        }
    }
}
