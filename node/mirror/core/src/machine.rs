//! One node's part in a volume: it votes, follows the newest record, and may be the primary.
//!
//! Messages may be lost, repeated and reordered. Each carries its sender's newest record.

mod asking;
mod voting;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::consensus::Proposal;
use crate::presence::loses_majority;
use crate::{
    Acceptor, Era, Goal, Incarnation, Lineage, Millis, Node, PROMOTE_AFTER, Position, Presence,
    Progress, Question, Record, Tenure, Term, Version, Vote,
};

/// Pings are due at multiples of this, so those of all volumes can travel together.
pub const PING_EVERY: Millis = 1_000;
/// A peer that was heard this recently can get a copy or a vote.
const RECENT: Millis = 3_000;
/// How long a new primary waits to hear whether an in-sync replica is ahead of it. One that has lost
/// its position has lost its checksums too, so any replica is the better copy.
const WAIT_POSITIONS: Millis = 3_000;
const WAIT_WITHOUT_POSITION: Millis = 30_000;

/// What a node keeps on disk.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Stored<N: Node> {
    pub incarnation: Incarnation,
    pub record: Option<Record<N>>,
    pub acceptor: Acceptor<N>,
    /// Its copy may hold acknowledged writes that the primary lacks.
    pub is_diverged: bool,
    /// Rises while its copy is written. A peer that has seen a greater one proves a restored disk.
    pub stamp: u64,
    stamps: BTreeMap<N, (Incarnation, u64)>,
    /// That of the last primary that it heard.
    #[serde(default)]
    pub lineage: Lineage,
}

impl<N: Node> Stored<N> {
    pub fn new(incarnation: Incarnation, record: Option<Record<N>>) -> Self {
        Self {
            incarnation,
            record,
            acceptor: Acceptor::default(),
            is_diverged: false,
            stamp: 0,
            stamps: BTreeMap::new(),
            lineage: Lineage::default(),
        }
    }

    /// Returns whether it is new. The stamp of an incarnation is kept while that could be promoted,
    /// because another restore may bring it back.
    fn note_stamp(&mut self, node: N, incarnation: Incarnation, stamp: u64) -> bool {
        let is_new = self.stamps.get(&node).is_none_or(|(of, seen)| match *of == incarnation {
            true => *seen < stamp,
            false => !self.record.as_ref().is_some_and(|record| record.is_in_sync(node, *of)),
        });
        if is_new {
            self.stamps.insert(node, (incarnation, stamp));
        }
        is_new
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Message<N: Node> {
    incarnation: Incarnation,
    is_diverged: bool,
    record: Record<N>,
    /// It must be on the sender's disk.
    pub stamp: u64,
    your_stamp: Option<(Incarnation, u64)>,
    /// Daemons of 0.2.0 send none.
    history: Option<History>,
    /// Daemons of 0.2.0 send neither, so nobody waits for them.
    #[serde(default)]
    presence: Presence,
    #[serde(default)]
    needs_you: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    tiebreaker: Option<Incarnation>,
    pub body: Body<N>,
}

impl<N: Node> Message<N> {
    /// Changes when the sender restarts.
    pub fn process(&self) -> Option<u64> {
        self.history.as_ref().map(|history| history.process)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
struct History {
    process: u64,
    count: u64,
    /// Set by a primary that has begun to serve.
    lineage: Option<Lineage>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Body<N: Node> {
    /// With the sender's time, and the name of its process.
    Ping(Millis, u64),
    /// Without the time, it grants no lease.
    Pong(Option<Millis>, u64),
    /// Only the record and the stamps matter.
    Newer,
    Vote(Vote<N>),
}

#[derive(Clone, Debug)]
pub enum Input<N: Node> {
    Tick,
    Message(N, Box<Message<N>>),
    Goal(Goal<N>),
    Progress(Progress<N>),
    /// This node's copy has stored a flush.
    Position(Position),
    /// The copy was written since the last such input.
    Stamp,
    /// An operator makes this copy the primary, whatever it lacks. A later command has a greater number.
    Force(u32),
    /// This node has left the cluster for good.
    Removed(N),
    Presence(Presence),
    /// The incarnation of the tie-breaker, while this node can use it.
    Tiebreaker(Option<Incarnation>),
    /// The tie-breaker has answered a question about this version, and has forgotten nothing that
    /// earlier answers showed.
    Answer(Version<N>, Option<Vote<N>>),
}

/// They are performed in order. If `Save` fails, the machine must be dropped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect<N: Node> {
    /// Write [`Machine::stored`] to disk, before acting on anything else that the machine reports.
    Save,
    Send(N, Box<Message<N>>),
    Ask(Question<N>),
}

/// The last message of another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Peer {
    pub heard: Millis,
    pub incarnation: Incarnation,
    pub is_diverged: bool,
    pub presence: Presence,
    /// The incarnation of the tie-breaker that it can use.
    pub tiebreaker: Option<Incarnation>,
    /// Only a primary clears it, to let this node exit.
    needs_me: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Machine<N: Node> {
    me: N,
    /// Random for each start.
    nonce: u64,
    stored: Stored<N>,
    is_dirty: bool,
    position: Position,
    presence: Presence,
    /// Whether the record's primary has shown its lineage.
    knows_lineage: bool,
    tenure: Option<Tenure<N>>,
    /// A sole voter that restarts waits for the other holders, since one may have been promoted.
    /// With a tie-breaker it does not, because a single loss then needs no operator.
    awaited: BTreeSet<N>,
    peers: BTreeMap<N, Peer>,
    primary_heard: Millis,
    proposal: Option<Proposal<N>>,
    highest_round: u64,
    next_ping: Millis,
    next_try: Millis,
    outbox: Vec<(N, Body<N>)>,
    tiebreaker: Option<Incarnation>,
    /// When the trust in the tie-breaker was last renewed, and when it is read next.
    trusted_at: Option<Millis>,
    next_read: Millis,
    /// The voters that have left the cluster for good.
    removed: BTreeSet<N>,
    questions: Vec<Question<N>>,
}

impl<N: Node> Machine<N> {
    pub fn start(me: N, now: Millis, nonce: u64, stored: Stored<N>) -> Self {
        let own = stored
            .record
            .as_ref()
            .filter(|record| record.is_primary(me, stored.incarnation) && !stored.is_diverged);
        let holders = own
            .filter(|record| record.voters.len() == 1 && record.tiebreaker.is_none())
            .into_iter()
            .flat_map(|record| &record.holders);
        let (tenure, awaited) =
            (own.map(|_| Tenure::resume()), holders.copied().filter(|node| *node != me).collect());
        let mut machine = Self {
            me,
            nonce,
            stored,
            is_dirty: false,
            position: Position::default(),
            presence: Presence::Staying,
            knows_lineage: false,
            tenure,
            awaited,
            peers: BTreeMap::new(),
            primary_heard: now,
            proposal: None,
            highest_round: 0,
            next_ping: now,
            next_try: now,
            outbox: Vec::new(),
            tiebreaker: None,
            trusted_at: None,
            next_read: now,
            removed: BTreeSet::new(),
            questions: Vec::new(),
        };
        machine.announce_stamp(now);
        machine
    }

    pub fn stored(&self) -> &Stored<N> {
        &self.stored
    }

    pub fn record(&self) -> Option<&Record<N>> {
        self.stored.record.as_ref()
    }

    /// Set on the primary. Another term has another tenure.
    pub fn tenure(&self) -> Option<&Tenure<N>> {
        self.tenure.as_ref()
    }

    pub fn peers(&self) -> &BTreeMap<N, Peer> {
        &self.peers
    }

    pub fn presence(&self) -> Presence {
        self.presence
    }

    pub fn tiebreaker(&self) -> Option<Incarnation> {
        self.tiebreaker
    }

    /// Whether the primary is another node, which is up and has not released this one.
    pub fn is_needed(&self, now: Millis) -> bool {
        let primary = self.record().map(|record| record.primary).filter(|node| *node != self.me);
        now < self.primary_heard + RECENT
            && primary.is_some_and(|node| self.peers.get(&node).is_none_or(|peer| peer.needs_me))
    }

    fn releases(&self, now: Millis, node: N) -> bool {
        let Some(record) = self.tenure().and(self.record()) else { return false };
        match self.presence {
            Presence::Staying => {
                self.peers.get(&node).is_some_and(|peer| peer.presence == Presence::Leaving)
                    && !loses_majority(record, &self.recent_peers(now))
            }
            Presence::Closing => false,
            Presence::Leaving => true,
        }
    }

    /// Whether this node may read and write the volume, and connect to replicas.
    pub fn may_serve(&self, now: Millis) -> bool {
        self.tenure().is_some_and(|tenure| {
            tenure.is_settled && tenure.has_lease(now) && tenure.start().is_some()
        })
    }

    /// Whether this copy may take writes from a connection. Ask again after every input.
    pub fn accepts(&self, from: N, term: Term<N>) -> bool {
        let is_primary = |record: &Record<N>| {
            record.primary == from && record.term() == term && record.holders.contains(&self.me)
        };
        self.record().is_some_and(is_primary) && !self.stored.is_diverged
    }

    /// Both ends of a block stream handle the other's greeting first, which reveals a restored disk.
    pub fn greeting(&self, to: N) -> Option<Box<Message<N>>> {
        self.message(to, Body::Newer)
    }

    fn message(&self, to: N, body: Body<N>) -> Option<Box<Message<N>>> {
        let Stored { incarnation, is_diverged, stamp, .. } = self.stored;
        let (record, your_stamp) = (self.record()?.clone(), self.stored.stamps.get(&to).copied());
        let lineage = self.tenure().and_then(Tenure::start).map(|_| self.stored.lineage.clone());
        let history = Some(History { process: self.nonce, count: self.position.count, lineage });
        Some(Box::new(Message {
            incarnation,
            is_diverged,
            record,
            stamp,
            your_stamp,
            history,
            presence: self.presence,
            needs_you: true,
            tiebreaker: self.tiebreaker,
            body,
        }))
    }

    /// Whether other copies have replaced this node's, so that it can be deleted.
    pub fn is_surplus(&self) -> bool {
        !self.stored.is_diverged
            && (self.knows_lineage || self.position == Position::default())
            && self.record().is_some_and(|record| !record.holders.contains(&self.me))
    }

    pub fn is_in_sync(&self) -> bool {
        !self.stored.is_diverged
            && self
                .record()
                .is_some_and(|record| record.is_in_sync(self.me, self.stored.incarnation))
    }

    pub fn handle(&mut self, now: Millis, input: Input<N>, out: &mut Vec<Effect<N>>) {
        let is_routine = matches!(input, Input::Progress(_) | Input::Position(_));
        match input {
            Input::Tick => {}
            Input::Message(from, message) => self.receive(now, from, *message),
            Input::Goal(goal) => {
                let known = self.contacts();
                self.tenure.iter_mut().for_each(|tenure| tenure.goal = Some(goal.clone()));
                // A node gets a copy or a vote only once it has answered.
                if !self.contacts().is_subset(&known) {
                    self.next_ping = now;
                }
            }
            Input::Progress(progress) => {
                self.tenure.iter_mut().for_each(|tenure| tenure.note_progress(now, progress))
            }
            Input::Position(position) => self.position = position,
            Input::Stamp => {
                (self.stored.stamp, self.is_dirty) = (self.stored.stamp + 1, true);
                self.announce_stamp(now);
            }
            Input::Force(number) => self.force(now, number),
            Input::Removed(node) => {
                self.awaited.remove(&node);
                let is_voter = self.record().is_some_and(|own| own.voters.contains_key(&node));
                self.removed.extend(is_voter.then_some(node));
                self.tenure.iter_mut().for_each(|tenure| tenure.note_removal(node));
            }
            Input::Presence(presence) => {
                self.presence = presence;
                self.broadcast(now, self.contacts(), Body::Newer);
            }
            Input::Tiebreaker(tiebreaker) => self.tiebreaker = tiebreaker,
            Input::Answer(version, vote) => self.note_answer(now, version, vote),
        }
        if !is_routine {
            self.watch_tiebreaker(now);
            self.propose(now);
            self.ping(now);
            self.open(now);
        }
        out.extend(std::mem::take(&mut self.is_dirty).then_some(Effect::Save));
        out.extend(self.questions.drain(..).map(Effect::Ask));
        let Some(record) = &self.stored.record else { return };
        self.tenure.iter_mut().for_each(|tenure| tenure.release(now, record));
        for (to, body) in std::mem::take(&mut self.outbox) {
            let Some(mut message) = self.message(to, body) else { continue };
            message.needs_you = !self.releases(now, to);
            out.push(Effect::Send(to, message));
        }
    }

    fn receive(&mut self, now: Millis, from: N, message: Message<N>) {
        let Message { presence, needs_you: needs_me, tiebreaker, .. } = message;
        let Message { incarnation, is_diverged, record, stamp, your_stamp, history, body, .. } =
            message;
        if your_stamp
            .is_some_and(|(of, seen)| of == self.stored.incarnation && seen > self.stored.stamp)
        {
            // A snapshot with memory restores the nonce too, so that alone may not be new.
            self.stored.incarnation = self.stored.incarnation.rotate_left(23) ^ self.nonce;
            (self.tenure, self.proposal, self.is_dirty) = (None, None, true);
        }
        self.is_dirty |= self.stored.note_stamp(from, incarnation, stamp);
        self.tenure.iter_mut().for_each(|tenure| tenure.note_incarnation(from, incarnation));
        self.review_trust(now);
        let peer = Peer { heard: now, incarnation, is_diverged, presence, tiebreaker, needs_me };
        self.peers.insert(from, peer);
        self.awaited.remove(&from);
        match self.record().map(|own| own.version).cmp(&Some(record.version)) {
            std::cmp::Ordering::Less => self.adopt(now, record),
            std::cmp::Ordering::Equal => {}
            std::cmp::Ordering::Greater => return self.outbox.push((from, Body::Newer)),
        }
        let seen = self.stored.stamps.get(&from);
        let is_restored = seen.is_some_and(|(of, seen)| *of == incarnation && *seen > stamp);
        let is_ahead = history.as_ref().is_some_and(|peer| peer.count > self.position.count);
        self.tenure.iter_mut().for_each(|own| own.note_position(from, is_ahead && !is_restored));
        if self.record().is_some_and(|record| record.is_primary(from, incarnation)) {
            self.follow_lineage(history);
        }
        self.deliver(now, (from, incarnation), body);
        // A restored node that learned of it only in a failover would lose its vote just then.
        self.outbox.extend(is_restored.then_some((from, Body::Newer)));
    }

    fn follow_lineage(&mut self, history: Option<History>) {
        let lineage = history.map_or(Some(Lineage::default()), |history| history.lineage);
        let Some(lineage) = lineage else { return };
        let is_diverged = self.stored.is_diverged || lineage.excludes(self.position);
        self.is_dirty |= is_diverged != self.stored.is_diverged || lineage != self.stored.lineage;
        (self.stored.is_diverged, self.stored.lineage) = (is_diverged, lineage);
        self.knows_lineage = true;
    }

    fn open(&mut self, now: Millis) {
        if self.tenure().is_none_or(|tenure| tenure.start().is_some()) {
            return;
        }
        let peers = self.recent_peers(now);
        let (Some(tenure), Some(record)) = (&mut self.tenure, &self.stored.record) else { return };
        let is_lost = self.position.origin == 0 && self.stored.lineage != Lineage::default();
        let patience = if is_lost { WAIT_WITHOUT_POSITION } else { WAIT_POSITIONS };
        tenure.try_open(now, record, &peers, patience, || {
            self.is_dirty = true;
            let name = self.nonce ^ (record.version.1 << 1) ^ (u64::from(record.version.0.0) << 32);
            self.stored.lineage.extend(self.position, name)
        });
    }

    /// The nodes that have replied lately, and this one.
    fn recent_peers(&self, now: Millis) -> BTreeMap<N, Peer> {
        let own = Peer {
            heard: now,
            incarnation: self.stored.incarnation,
            is_diverged: false,
            presence: self.presence,
            tiebreaker: self.tiebreaker,
            needs_me: false,
        };
        let mut peers = self.peers.clone();
        peers.retain(|_, peer| now < peer.heard + RECENT);
        peers.insert(self.me, own);
        peers
    }

    /// Every voter must be able to reveal a restore, since the primary may be down by then.
    fn announce_stamp(&mut self, now: Millis) {
        self.broadcast(now, self.contacts(), Body::Newer);
    }

    fn send(&mut self, now: Millis, to: N, body: Body<N>) {
        match to == self.me {
            true => self.deliver(now, (to, self.stored.incarnation), body),
            false => self.outbox.push((to, body)),
        }
    }

    /// This node comes last, because its own reply may complete the phase.
    fn broadcast(&mut self, now: Millis, to: BTreeSet<N>, body: Body<N>) {
        self.outbox.extend(
            to.into_iter().filter(|node| *node != self.me).map(|node| (node, body.clone())),
        );
        self.send(now, self.me, body);
    }

    /// Handles a message about this node's own record.
    fn deliver(&mut self, now: Millis, (from, incarnation): (N, Incarnation), body: Body<N>) {
        let Some(record) = &self.stored.record else { return };
        let (is_primary, is_voter) =
            (record.is_primary(from, incarnation), record.is_voter(from, incarnation));
        match body {
            Body::Ping(at, nonce) => {
                let is_active = is_primary
                    && self.peers.get(&from).is_none_or(|peer| !peer.is_diverged)
                    && (from != self.me || self.tenure.is_some());
                if is_active {
                    self.primary_heard = now;
                }
                let grants = is_active && self.stored.acceptor.supports(from);
                self.send(now, from, Body::Pong(grants.then_some(at), nonce));
            }
            Body::Pong(at, nonce) if is_voter && nonce == self.nonce => {
                self.tenure.iter_mut().for_each(|tenure| tenure.note_grant(record, from, at));
            }
            Body::Vote(Vote::Prepare(_) | Vote::Accept(..))
                if !is_primary && !self.misses_primary(now) => {}
            Body::Vote(Vote::Prepare(ballot)) => self.vote(now, ballot, None),
            Body::Vote(Vote::Accept(ballot, value)) => self.vote(now, ballot, Some(value)),
            Body::Vote(vote) if is_voter || matches!(vote, Vote::Refused(_)) => {
                self.count(now, Some(from), vote);
            }
            Body::Pong(..) | Body::Newer | Body::Vote(_) => {}
        }
    }

    fn misses_primary(&self, now: Millis) -> bool {
        now >= self.primary_heard + PROMOTE_AFTER
    }

    fn adopt(&mut self, now: Millis, record: Record<N>) {
        let peers = self.recent_peers(now);
        if let Some(old) = &self.stored.record {
            if let Some(tenure) =
                self.tenure.as_mut().filter(|_| self.presence != Presence::Leaving)
            {
                tenure.note_voters(old, &record, &peers);
            }
            self.stored.is_diverged |=
                old.holders.contains(&self.me) && !record.continues(old.version);
            self.tenure.take_if(|_| old.term() != record.term());
        }
        if record.is_primary(self.me, self.stored.incarnation) && !self.stored.is_diverged {
            self.tenure.get_or_insert_with(Tenure::new).note_record(&record);
        }
        (self.stored.record, self.stored.acceptor, self.is_dirty) =
            (Some(record), Acceptor::default(), true);
        (self.proposal, self.highest_round, self.knows_lineage) = (None, 0, false);
        (self.primary_heard, self.next_ping, self.next_try) = (now, now, now);
        self.awaited.clear();
        // These are about the old record, and would be sent with the new one.
        self.outbox.clear();
        self.questions.clear();
    }

    fn force(&mut self, now: Millis, number: u32) {
        let mut record = Record::first(Era(number, self.me), self.stored.incarnation, 1);
        let is_in_sync = self.is_in_sync();
        if let Some(old) = self.stored.record.take() {
            record.version.0.0 = number.max(old.version.0.0.saturating_add(1));
            (record.min_copies, record.covers) =
                (old.min_copies, is_in_sync.then_some(old.version));
            record.holders.extend(old.holders);
        }
        (self.stored.is_diverged, self.tenure) = (false, None);
        self.stored.lineage = Lineage::default();
        self.adopt(now, record);
    }

    fn contacts(&self) -> BTreeSet<N> {
        let goal = self.tenure().and_then(|tenure| tenure.goal.as_ref());
        let wanted = goal.into_iter().flat_map(|goal| goal.holders.union(&goal.voters));
        let recorded = self
            .record()
            .into_iter()
            .flat_map(|record| record.voters.keys().chain(&record.holders));
        recorded.chain(wanted).copied().collect()
    }

    /// The primary renews its lease. A holder that does not hear it asks for a newer record.
    fn ping(&mut self, now: Millis) {
        let is_needed =
            self.tenure.is_some() || (now >= self.primary_heard + RECENT && !self.is_surplus());
        if is_needed && now >= self.next_ping {
            self.next_ping = (now + 1).next_multiple_of(PING_EVERY);
            self.broadcast(now, self.contacts(), Body::Ping(now, self.nonce));
        }
    }
}
