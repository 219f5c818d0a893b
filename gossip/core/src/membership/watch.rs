//! The watch ring: who is thought to be dead, by whose word, and how soon all know.
//!
//!     the ring ─▶ watches on 3 successors ─▶ accusations ─▶ everybody ─▶ verdicts
//!                                               ▲                │
//!                                               └── refutations ◀┘
//!
//! Members stand in a ring, by the hashes of their keys, and each watches the next
//! three that are not thought to be gone. A watch that is closed, and refused when
//! it is asked for again, is evidence at once; silence makes a suspect who may
//! refute. Two accusers make a verdict, or one where nobody else is left.
//!
//! Up to [`FULL_MAX`] others, each is connected with all. Beyond, it keeps to its `neighbours`,
//! and knows of the rest by `indirect_liveness`.
//!
//! *Invariants:* a verdict is an opinion, and nothing stops because of it. Who is
//! late itself accuses nobody of silence. Whoever says that it lives is back at once.

mod dissemination;
mod indirect_liveness;
mod member;
mod mesh;
mod neighbours;
pub mod statement;
mod suspicion;
#[cfg(test)]
mod tests;
mod ticks;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use self::member::{Line, Member, WIDENED_MAX};
use self::statement::{Signed, Statement, Word};
use self::suspicion::JUMP_MAX;
use crate::by_node::ByNode;
use crate::id::{ClusterId, ContentHash, NodeId};
use crate::job::slot::COUNTER_MAX;
use crate::moment::Moment;
use crate::replica::log::LogId;
use crate::sign::Key;

pub use self::member::BEAT;
pub use self::mesh::Mesh;
pub use self::neighbours::{FULL_MAX, Need};
pub use self::ticks::TICK;

/// How many successors each member watches.
pub const WATCHED: usize = 3;

/// An agent that ended may be back within this, its tasks adopted, and was never dead.
pub const RESTART_GRACE: Duration = Duration::from_secs(3);

/// How long a silent one may take to say that it lives, where no way was measured to be long.
const REFUTATION: Duration = Duration::from_millis(700);

/// Why a member is thought to be gone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Cause {
    /// Its agent ended; its host answers, and its tasks most likely go on.
    Ended,
    /// Nothing is heard of it.
    Silent,
}

/// What is thought of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "opinion", content = "cause", rename_all = "kebab-case")]
pub enum Opinion {
    /// Nobody, or nobody but one, says otherwise.
    Alive,
    /// It may be back, or say that it lives.
    Suspect(Cause),
    /// It did not.
    Dead(Cause),
}

impl Opinion {
    /// Whether nobody should wait for an answer: one that is only silent may still give it.
    pub fn is_gone(self) -> bool {
        matches!(self, Opinion::Suspect(Cause::Ended) | Opinion::Dead(_))
    }
}

/// A change of opinion.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verdict {
    /// About whom.
    pub node: NodeId,
    /// What is thought now.
    pub opinion: Opinion,
    /// By whose word.
    pub by: Vec<NodeId>,
}

/// What became of a connection that was asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Seen {
    /// The watched answered, after so long.
    Opened(Duration),
    /// It said something.
    Beat,
    /// It said goodbye.
    Left,
    /// The connection is over.
    Closed,
    /// Nobody listens there.
    Refused,
    /// There was no answer, or no way.
    Failed,
}

/// Something happened.
#[derive(Clone, Debug)]
pub enum Input {
    /// A member signed something in this life.
    Life(LogId),
    /// A member takes watches in this life.
    TakesWatches(LogId),
    /// A member listens elsewhere now.
    Moved(NodeId),
    /// These are no members any more.
    Out(BTreeSet<NodeId>),
    /// There is a stream to that member now.
    Connected(NodeId),
    /// There is none any more.
    Disconnected(NodeId),
    /// It says what it keeps its connection with this node for.
    Needs(NodeId, Need),
    /// A frame came from it, or a bulletin that it has just signed.
    Heard(NodeId),
    /// The newest bulletin of this life says whom it hears.
    Hears(LogId, Arc<[NodeId]>),
    /// It says that its agent ends.
    Leaves(LogId),
    /// Something became of a watch.
    Watch(NodeId, u64, Seen),
    /// A member brought a statement that holds.
    Said(Signed),
    /// Whether links are metered. A node that is connected to all then watches nobody.
    Metered(bool),
    /// The way to a member and back was timed.
    Timed(NodeId, Duration),
    /// [`Watch::next_tick`] has come, or a moment before it.
    Tick,
}

/// Something to do.
#[derive(Clone, Debug)]
pub enum Effect {
    /// Connect to a member, in place of any earlier connection; answered by [`Input::Watch`].
    Dial {
        /// Whom.
        node: NodeId,
        /// For the answers.
        number: u64,
        /// One was open until now: ask there, and soon again until it is clear.
        was_open: bool,
    },
    /// This one is watched no more.
    Hang(NodeId),
    /// Say this to these.
    Tell(Vec<NodeId>, Signed),
    /// The opinion changed.
    Judged(Verdict),
}

/// One member's part in the ring.
#[derive(Debug)]
pub struct Watch {
    key: Key,
    cluster: ClusterId,
    me: LogId,
    members: ByNode<Member>,
    ring: Ring,
    /// This node's own place in it.
    place: (ContentHash, NodeId),
    /// Those to whom a stream leads, and what they need it for.
    connected: ByNode<Need>,
    /// Those to keep connections with; `None` where that is everybody.
    near: Option<BTreeSet<NodeId>>,
    is_metered: bool,
    hearsay: indirect_liveness::Hearsay,
    dials: u64,
    round: u64,
    owes_refutation: bool,
    refuted: Option<(Moment, Duration)>,
    /// What was said last by that.
    refutation: Option<Signed>,
    rhythm: ticks::Rhythm,
    retold: Moment,
    retold_to: Option<NodeId>,
    /// The last of whom it was retold.
    retold_of: Option<NodeId>,
}

type Ring = Arc<BTreeSet<(ContentHash, NodeId)>>;

fn place(node: &NodeId) -> (ContentHash, NodeId) {
    (ContentHash::of(node.as_bytes()), *node)
}

impl Watch {
    /// This node's part, in the start that `me` names.
    pub fn new(key: Key, cluster: ClusterId, me: LogId) -> Self {
        Self {
            key,
            cluster,
            me,
            members: ByNode::default(),
            ring: Ring::default(),
            place: place(&me.node),
            connected: ByNode::default(),
            near: None,
            is_metered: false,
            hearsay: indirect_liveness::Hearsay::default(),
            dials: 0,
            round: 0,
            owes_refutation: false,
            refuted: None,
            refutation: None,
            rhythm: ticks::Rhythm::default(),
            retold: Moment::default(),
            retold_to: None,
            retold_of: None,
        }
    }

    /// Whether a statement, should it hold, would change anything: what is no news need not be
    /// verified.
    pub fn is_news(&self, signed: &Signed) -> bool {
        let said = &signed.statement;
        if said.about == self.me {
            let is_possible = said.round <= (self.round + JUMP_MAX).min(COUNTER_MAX);
            return said.word != Word::Alive && is_possible;
        }
        let is_member = signed.by == said.about.node || self.members.contains(&signed.by);
        let member = self.members.get(&said.about.node);
        // Among many each one more is checked and handed on by all.
        let is_spare = |it: &Member| self.is_sparse() && it.case.has_enough_like(said);
        let is_new = |it: &Member| it.case.is_news(&signed.by, said) && !is_spare(it);
        is_member && member.is_some_and(|it| it.life == said.about && is_new(it))
    }

    /// The last start of a member of which anything is known.
    pub fn life_of(&self, node: &NodeId) -> Option<LogId> {
        self.members.get(node).map(|member| member.life)
    }

    /// What is thought of a member.
    pub fn opinion(&self, node: &NodeId) -> Option<Opinion> {
        self.members.get(node).map(|member| member.case.opinion)
    }

    /// Takes one input whole.
    pub fn handle(&mut self, now: Moment, input: Input, out: &mut Vec<Effect>) {
        let is_tick = matches!(input, Input::Tick);
        if is_tick && self.skim(now) {
            return;
        }
        let may_matter = self.take(now, input, out);
        if may_matter {
            self.refute(now, out);
            self.judge(now, out);
            if self.tend(now, out) {
                self.judge(now, out);
            }
        }
        if is_tick {
            self.look_round(now);
            self.plan(now);
        } else if may_matter || (self.is_sparse() && self.hearsay.is_stale) {
            self.rhythm.hurry(now);
        }
    }

    /// Answers whether a verdict or a watch may follow from it.
    fn take(&mut self, now: Moment, input: Input, out: &mut Vec<Effect>) -> bool {
        match input {
            // It comes with every advert, and is rarely news.
            Input::Life(life) => return self.learn(now, life, out),
            Input::TakesWatches(life) => {
                let _was_known = self.learn(now, life, out);
                if let Some(member) = self.members.get_mut(&life.node).filter(|it| it.life == life)
                {
                    member.takes_watches = true;
                    self.hear(now, &life.node);
                }
            }
            Input::Moved(node) => {
                let may_be_lost = |line| {
                    matches!(line, Line::Blind { .. } | Line::Dialing { was_open: false, .. })
                };
                if let Some(member) = self.members.get_mut(&node)
                    && may_be_lost(member.line)
                {
                    member.line = Line::Unwatched;
                }
            }
            Input::Out(nodes) => nodes.iter().for_each(|node| self.forget(node, out)),
            Input::Connected(node) => {
                self.connected.insert(node, Need::All);
                self.hear(now, &node);
                // What concerns others it hears soon enough, and may know better.
                let own = self.members.get(&node).into_iter().flat_map(|it| it.case.statements());
                let own = own.chain(&self.refutation);
                out.extend(own.map(|signed| Effect::Tell(vec![node], signed.clone())));
            }
            Input::Disconnected(node) => {
                self.connected.remove(&node);
                return false;
            }
            Input::Needs(node, need) => {
                self.connected.get_mut(&node).into_iter().for_each(|theirs| *theirs = need);
                return false;
            }
            Input::Heard(node) => {
                self.hear(now, &node);
                return false;
            }
            Input::Hears(life, nodes) => {
                self.take_hearsay(life, nodes);
                return false;
            }
            Input::Metered(is_metered) => {
                self.is_metered = is_metered;
                self.members.iter_mut().for_each(|(_, member)| member.listened = now);
            }
            Input::Timed(node, way) => {
                self.members.get_mut(&node).into_iter().for_each(|member| member.timed(way));
                return false;
            }
            Input::Leaves(life) if self.life_of(&life.node) != Some(life) => return false,
            Input::Leaves(life) => self.let_go(now, &life.node),
            Input::Watch(node, number, seen) => {
                self.seen(now, node, number, seen, out);
                return seen != Seen::Beat;
            }
            Input::Said(signed) => self.said(now, signed, out),
            Input::Tick => self.tick(now, out),
        }
        true
    }

    fn hear(&mut self, now: Moment, node: &NodeId) {
        if let Some(member) = self.members.get_mut(node) {
            (member.heard, member.has_spoken) = (now, true);
            self.hearsay.is_stale |= !member.known.is_alive();
        }
    }

    /// Answers whether nobody had told of that life yet.
    fn learn(&mut self, now: Moment, life: LogId, out: &mut Vec<Effect>) -> bool {
        let node = life.node;
        let before = self.members.get(&node);
        if node == self.me.node || before.is_some_and(|before| before.life >= life) {
            return false;
        }
        let mut member = Member::new(life, now);
        if let Some(before) = before {
            // It is told of again only so often, however often it starts.
            member.case.succeed(&before.case);
            member.known = before.known;
            if before.number().is_some() {
                out.push(Effect::Hang(node));
            }
        }
        self.members.insert(node, member);
        Arc::make_mut(&mut self.ring).insert(place(&node));
        self.hearsay.is_stale = true;
        true
    }

    fn forget(&mut self, node: &NodeId, out: &mut Vec<Effect>) {
        if self.members.remove(node).is_some_and(|member| member.number().is_some()) {
            out.push(Effect::Hang(*node));
        }
        self.hearsay.is_stale |= Arc::make_mut(&mut self.ring).remove(&place(node));
    }

    fn seen(&mut self, now: Moment, node: NodeId, number: u64, seen: Seen, out: &mut Vec<Effect>) {
        let Some(member) = self.members.get_mut(&node) else { return };
        if member.number() != Some(number) {
            // Of a connection that was given up.
            return;
        }
        match (seen, member.line) {
            (Seen::Opened(way), Line::Dialing { .. }) => member.opened(now, number, way),
            (Seen::Beat, _) => member.beat(now),
            (Seen::Left, _) => {
                member.line = Line::Unwatched;
                self.let_go(now, &node);
            }
            (Seen::Refused, Line::Dialing { was_open: true, .. }) => {
                member.line = Line::Ended;
                self.accuse(now, node, Word::Ended, out);
            }
            (Seen::Closed, Line::Open { since, .. }) if member.broke(now, since) => {
                self.dial(node, true, out);
            }
            (seen, _) => member.go_blind(now, seen == Seen::Refused),
        }
    }

    fn dial(&mut self, node: NodeId, was_open: bool, out: &mut Vec<Effect>) {
        let Some(member) = self.members.get_mut(&node) else { return };
        self.dials += 1;
        let number = self.dials;
        member.line = Line::Dialing { number, was_open };
        out.push(Effect::Dial { node, number, was_open });
    }

    fn accuse(&mut self, now: Moment, node: NodeId, word: Word, out: &mut Vec<Effect>) {
        let Some(member) = self.members.get_mut(&node) else { return };
        let statement = Statement { about: member.life, round: member.case.round, word };
        if !member.case.is_news(&self.me.node, &statement) {
            return;
        }
        let Some(signed) = Signed::seal(&self.key, &self.cluster, statement) else { return };
        member.case.take(now, signed.clone());
        self.tell_everybody(signed, out);
    }

    /// All others, round the ring from this node on.
    fn after_me(&self) -> impl DoubleEndedIterator<Item = NodeId> + '_ {
        let all = self.ring.range(self.place..).chain(self.ring.range(..self.place));
        all.map(|(_, node)| *node).filter(|node| *node != self.me.node)
    }

    fn tick(&mut self, now: Moment, out: &mut Vec<Effect>) {
        let late = self.rhythm.tick(now);
        if !late.is_zero() {
            self.members.iter_mut().for_each(|(_, member)| member.forgive(now, late));
        }
        let is_silent = |(node, member): &(&NodeId, &Member)| {
            let is_looked_for = member.line != Line::Unwatched || self.misses(node, member);
            is_looked_for && member.is_silent(now, self.rhythm.late)
        };
        let silent = self.members.iter().filter(is_silent).map(|(node, _)| *node);
        for node in silent.collect::<Vec<_>>() {
            self.accuse(now, node, Word::Silent, out);
        }
        self.retell(now, out);
    }

    /// Whether the silence of one that this node does not watch is its business.
    fn misses(&self, node: &NodeId, member: &Member) -> bool {
        match &self.near {
            // A single accuser is believed by nobody: whoever hears as little says so too.
            None => !self.is_metered && member.case.accusers().count() == 1,
            // Its watchers may be gone with it, and this node never met it.
            Some(near) => {
                let is_open = member.case.opinion == Opinion::Alive && !member.has_left;
                member.known.is_lost() && is_open && near.contains(node)
            }
        }
    }

    fn judge(&mut self, now: Moment, out: &mut Vec<Effect>) {
        let cases = self.members.iter().filter(|(_, member)| !member.case.is_calm());
        let cases: Vec<_> = cases.map(|(node, _)| (*node, self.needed(node))).collect();
        if cases.is_empty() {
            return;
        }
        // What was timed on a connection that is over may have been a busy moment long ago.
        let is_timed = |(node, it): &(&NodeId, &Member)| {
            self.connected.contains(node) || it.line != Line::Unwatched
        };
        let far = self.members.iter().filter(is_timed).map(|(_, it)| it.way()).max();
        let patience = |cause| match cause {
            Cause::Ended => RESTART_GRACE,
            Cause::Silent => REFUTATION + (far.unwrap_or_default() * 4).min(WIDENED_MAX),
        };
        let is_sparse = self.is_sparse();
        for (node, needed) in cases {
            let Some(member) = self.members.get_mut(&node) else { continue };
            let hears = member.is_heard(now, self.rhythm.late, is_sparse);
            let told = member.case.step(now, needed, hears, patience);
            self.rhythm.wake_by(member.case.verdict_at(patience));
            if let Some(opinion) = told {
                let by = match opinion {
                    Opinion::Alive => vec![node],
                    _ => member.case.accusers().collect(),
                };
                out.push(Effect::Judged(Verdict { node, opinion, by }));
            }
        }
    }

    /// How many accusers make a verdict on `about`: two, or whoever is left.
    fn needed(&self, about: &NodeId) -> usize {
        let is_left = |(node, it): &(&NodeId, &Member)| {
            let is_free =
                it.case.opinion == Opinion::Alive && !it.case.is_accused_by(&self.me.node);
            *node != about && it.takes_watches && !it.has_left && is_free
        };
        if self.members.iter().any(|it| is_left(&it)) { 2 } else { 1 }
    }

    /// Those to watch: the next ones in the ring, and as many more as this node alone doubts.
    fn wanted(&self) -> BTreeSet<NodeId> {
        let mut wanted = BTreeSet::new();
        let mut free = 0;
        for node in self.after_me().take_while(|_| !self.is_metered()) {
            let Some(member) = self.members.get(&node) else { continue };
            if !member.takes_watches || member.has_left || member.case.opinion != Opinion::Alive {
                continue;
            }
            // Should no watch lead there, nothing would be heard of it without a stream.
            let is_new = member.line == Line::Unwatched;
            if self.is_sparse() && is_new && !self.connected.contains(&node) {
                continue;
            }
            wanted.insert(node);
            free += usize::from(!member.case.is_accused_by(&self.me.node));
            if free == WATCHED {
                break;
            }
        }
        wanted
    }

    /// Watches whom it should, and nobody else; answers whether somebody was accused.
    fn tend(&mut self, now: Moment, out: &mut Vec<Effect>) -> bool {
        let (wanted, is_sparse) = (self.wanted(), self.is_sparse());
        let mut seconded = Vec::new();
        let mut dialed = Vec::new();
        for (node, member) in self.members.iter_mut() {
            match member.line {
                Line::Unwatched if !wanted.contains(node) => {}
                // What becomes of this watch is evidence too, and others may lack it.
                Line::Dialing { .. } | Line::Open { .. } if member.case.is_suspect() => {}
                _ if !wanted.contains(node) => {
                    if member.number().is_some() {
                        out.push(Effect::Hang(*node));
                    }
                    member.line = Line::Unwatched;
                }
                Line::Unwatched => {
                    if is_sparse {
                        member.listened = now;
                    }
                    dialed.push(*node);
                }
                // Another one's watch was closed, and nobody listens for this node either.
                Line::Blind { refused: true, .. } if member.case.has_witness() => {
                    seconded.push(*node);
                }
                Line::Blind { until, .. } if until <= now => dialed.push(*node),
                _ => {}
            }
        }
        for node in dialed {
            self.dial(node, false, out);
        }
        for node in &seconded {
            self.accuse(now, *node, Word::Ended, out);
        }
        !seconded.is_empty()
    }
}
