//! Runs a volume's machine while its state is saved in the background.
//!
//! A message waits for the saves before it, except for pings and pongs: a lease promises nothing that
//! must survive a crash, because a voter that starts waits a whole lease before it helps a challenger.

use std::collections::VecDeque;

use gossip_core::id::NodeId;
use mirror_core::{Body, Effect, Input, Machine, Millis, Question, Vote};

use crate::frames::Greeting;
use crate::storage::state_file::{Header, Stored};

pub(super) type Message = Box<mirror_core::Message<NodeId>>;

/// Older messages are dropped. The protocol repeats them.
const WAITING_MAX: usize = 64;
/// A voter that has heard nobody for this long may have been cut off itself. It then gives the
/// primary time to reach it, before it helps a challenger.
const ISOLATED_AFTER: Millis = 7_000;
const GRACE: Millis = 4_000;

/// Saves are numbered. Each field is the last one of its kind.
#[derive(Default)]
struct Saves {
    wanted: u64,
    done: u64,
    /// Changed the record, the lineage or the copy's standing.
    decisive: u64,
    /// Changed what no other node's disk can confirm.
    private: u64,
}

pub(super) struct Voter {
    pub(super) machine: Machine<NodeId>,
    pub(super) header: Header,
    saves: Saves,
    /// The state as of the last wanted save.
    last: Stored,
    saved_stamp: u64,
    waiting: VecDeque<(u64, NodeId, Message)>,
    /// The last read and the last request for the tie-breaker, each with the save that it waits for.
    questions: [Option<(u64, Question<NodeId>)>; 2],
    heard: Millis,
    grace_until: Millis,
    /// The disk hangs, so the lease should lapse.
    pub(super) is_hung: bool,
}

impl Voter {
    /// The machine's state must be on disk.
    pub(super) fn new(machine: Machine<NodeId>, header: Header, now: Millis) -> Self {
        let (last, (saves, waiting, grace_until, is_hung)) =
            (machine.stored().clone(), Default::default());
        Self {
            machine,
            header,
            saves,
            saved_stamp: last.stamp,
            last,
            waiting,
            questions: [None, None],
            heard: now,
            grace_until,
            is_hung,
        }
    }

    /// Whether the data may follow what the machine says.
    pub(super) fn is_durable(&self) -> bool {
        self.saves.done >= self.saves.decisive
    }

    /// Returns the messages to send now.
    pub(super) fn handle(&mut self, now: Millis, input: Input<NodeId>) -> Vec<(NodeId, Message)> {
        let (mut effects, mut ready) = (Vec::new(), Vec::new());
        if !matches!(&input, Input::Message(from, message) if self.is_premature(now, *from, message))
        {
            self.machine.handle(now, input, &mut effects);
        }
        for effect in effects {
            let (to, mut message) = match effect {
                Effect::Send(to, message) => (to, message),
                Effect::Save => {
                    self.note_change();
                    continue;
                }
                Effect::Ask(question) => {
                    let is_request = question.request.is_some();
                    let awaited = if is_request { self.saves.wanted } else { 0 };
                    self.questions[usize::from(is_request)] = Some((awaited, question));
                    continue;
                }
            };
            let awaited = match message.body {
                Body::Ping(..) if self.is_hung => continue,
                Body::Ping(..) | Body::Pong(..) => {
                    message.stamp = self.saved_stamp;
                    self.saves.private
                }
                Body::Newer | Body::Vote(_) => self.saves.wanted,
            };
            if awaited <= self.saves.done {
                ready.push((to, message));
            } else {
                self.waiting.drain(..self.waiting.len().saturating_sub(WAITING_MAX));
                self.waiting.push_back((self.saves.wanted, to, message));
            }
        }
        ready
    }

    pub(super) fn take_question(&mut self, is_request: bool) -> Option<Question<NodeId>> {
        let waiting = &mut self.questions[usize::from(is_request)];
        let (_, question) = waiting.take_if(|(awaited, _)| *awaited <= self.saves.done)?;
        self.machine.record().is_some_and(|own| own.version == question.version).then_some(question)
    }

    fn is_premature(&mut self, now: Millis, from: NodeId, message: &Message) -> bool {
        if now >= std::mem::replace(&mut self.heard, now) + ISOLATED_AFTER {
            self.grace_until = now + GRACE;
        }
        now < self.grace_until
            && matches!(message.body, Body::Vote(Vote::Prepare(_)))
            && self.machine.record().is_some_and(|record| record.primary != from)
    }

    fn note_change(&mut self) {
        let new = self.machine.stored();
        let old = std::mem::replace(&mut self.last, new.clone());
        let era = |stored: &Stored| stored.record.as_ref().map(|record| record.version.0);
        let had_one_voter = old.record.as_ref().is_some_and(|record| record.voters.len() == 1);
        let is_private = (old.incarnation, old.is_diverged, era(&old))
            != (new.incarnation, new.is_diverged, era(new))
            || (old.record != new.record && had_one_voter);
        self.saves.wanted += 1;
        if is_private {
            self.saves.private = self.saves.wanted;
        }
        if is_private || old.record != new.record || old.lineage != new.lineage {
            self.saves.decisive = self.saves.wanted;
        }
    }

    pub(super) fn change_header(&mut self, change: impl FnOnce(&mut Header)) {
        change(&mut self.header);
        self.saves.wanted += 1;
        self.saves.decisive = self.saves.wanted;
    }

    /// Take it only while the state is durable.
    pub(super) fn greeting(&self, to: NodeId) -> Greeting {
        let mut greeting = self.machine.greeting(to)?;
        greeting.stamp = self.saved_stamp;
        Some(greeting)
    }

    pub(super) fn needs_save(&self) -> bool {
        self.saves.done < self.saves.wanted
    }

    pub(super) fn next_save(&self) -> Option<(u64, Header, Stored)> {
        self.needs_save().then(|| (self.saves.wanted, self.header, self.last.clone()))
    }

    /// Returns the messages that have waited for it.
    pub(super) fn note_save(&mut self, number: u64, stored: &Stored) -> Vec<(NodeId, Message)> {
        (self.saves.done, self.saved_stamp) = (number, stored.stamp);
        let count = self.waiting.partition_point(|(awaited, ..)| *awaited <= number);
        self.waiting.drain(..count).map(|(_, to, message)| (to, message)).collect()
    }
}
