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
//! *Invariants:* a verdict is an opinion, and nothing stops because of it. Who is
//! late itself accuses nobody of silence. Whoever says that it lives is back at once.

mod case;
mod member;
mod mesh;
pub mod statement;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use self::case::{Case, JUMP_MAX};
use self::member::{Line, Member, WIDENED_MAX};
use self::statement::{Signed, Statement, Word};
use crate::by_node::ByNode;
use crate::id::{ClusterId, ContentHash, NodeId};
use crate::log::LogId;
use crate::moment::Moment;
use crate::sign::Key;
use crate::slot::COUNTER_MAX;

pub use self::member::BEAT;
pub use self::mesh::Mesh;

/// How many successors each member watches.
pub const WATCHED: usize = 3;

/// [`Input::Tick`] comes this often; what comes later says how late this node is.
pub const TICK: Duration = Duration::from_millis(200);

/// An agent that ended may be back within this, its tasks adopted, and was never dead.
pub const RESTART_GRACE: Duration = Duration::from_secs(3);

/// How long a silent one may take to say that it lives, where no way was measured to be long.
const REFUTATION: Duration = Duration::from_millis(700);

/// Between two refutations of this node, doubled while they follow each other closely.
const REFUTE_GAP: Duration = Duration::from_millis(200);
const REFUTE_GAP_MAX: Duration = Duration::from_secs(6);

/// Up to so many members, news is passed on to all of them; beyond, to so many round the ring.
const RELAYS: usize = 8;

/// What was said is told again for so long, to one member a second: frames may be lost.
const NEWS_FOR: Duration = Duration::from_secs(30);
const RETELL_EVERY: Duration = Duration::from_secs(1);

/// The most statements that are told at once to one that may have missed some.
const TOLD_AT_ONCE_MAX: usize = 256;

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
    /// A frame came from it.
    Heard(NodeId),
    /// Something became of a watch.
    Watch(NodeId, u64, Seen),
    /// A member brought a statement that holds.
    Said(Signed),
    /// [`TICK`] has passed.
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
    /// Those to whom a stream leads.
    connected: ByNode<()>,
    dials: u64,
    round: u64,
    owes_refutation: bool,
    refuted: Option<(Moment, Duration)>,
    /// What was said last by that.
    refutation: Option<Signed>,
    ticked: Option<Moment>,
    late: Duration,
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
            connected: ByNode::default(),
            dials: 0,
            round: 0,
            owes_refutation: false,
            refuted: None,
            refutation: None,
            ticked: None,
            late: Duration::ZERO,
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
        is_member
            && member.is_some_and(|it| it.life == said.about && it.case.is_news(&signed.by, said))
    }

    /// What is thought of a member.
    pub fn opinion(&self, node: &NodeId) -> Option<Opinion> {
        self.members.get(node).map(|member| member.case.opinion)
    }

    /// Takes one input whole.
    pub fn handle(&mut self, now: Moment, input: Input, out: &mut Vec<Effect>) {
        match input {
            // It comes with every advert, and is rarely news.
            Input::Life(life) => {
                if !self.learn(now, life, out) {
                    return;
                }
            }
            Input::TakesWatches(life) => {
                let _was_known = self.learn(now, life, out);
                if let Some(member) = self.members.get_mut(&life.node).filter(|it| it.life == life)
                {
                    member.takes_watches = true;
                    member.heard = now;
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
                self.connected.insert(node, ());
                self.hear(now, &node);
                // What concerns others it hears soon enough, and may know better.
                let own = self.members.get(&node).into_iter().flat_map(|it| it.case.statements());
                let own = own.chain(&self.refutation);
                out.extend(own.map(|signed| Effect::Tell(vec![node], signed.clone())));
            }
            Input::Disconnected(node) => {
                self.connected.remove(&node);
                return;
            }
            Input::Heard(node) => return self.hear(now, &node),
            Input::Watch(node, number, seen) => {
                self.seen(now, node, number, seen, out);
                if seen == Seen::Beat {
                    return;
                }
            }
            Input::Said(signed) => self.said(now, signed, out),
            Input::Tick => self.tick(now, out),
        }
        self.refute(now, out);
        self.judge(now, out);
        if self.tend(now, out) {
            self.judge(now, out);
        }
    }

    fn hear(&mut self, now: Moment, node: &NodeId) {
        if let Some(member) = self.members.get_mut(node) {
            member.heard = now;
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
            if before.number().is_some() {
                out.push(Effect::Hang(node));
            }
        }
        self.members.insert(node, member);
        Arc::make_mut(&mut self.ring).insert(place(&node));
        true
    }

    fn forget(&mut self, node: &NodeId, out: &mut Vec<Effect>) {
        if self.members.remove(node).is_some_and(|member| member.number().is_some()) {
            out.push(Effect::Hang(*node));
        }
        Arc::make_mut(&mut self.ring).remove(&place(node));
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
                member.has_left = true;
                member.line = Line::Unwatched;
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

    fn tell_everybody(&self, signed: Signed, out: &mut Vec<Effect>) {
        out.push(Effect::Tell(self.connected.nodes().collect(), signed));
    }

    fn said(&mut self, now: Moment, signed: Signed, out: &mut Vec<Effect>) {
        if !self.is_news(&signed) {
            return;
        }
        let said = signed.statement;
        if said.about == self.me {
            if said.round < self.round {
                // Whoever says so missed what this node said to that.
                let answer = self.refutation.clone();
                out.extend(answer.map(|answer| Effect::Tell(vec![signed.by], answer)));
                return;
            }
            self.round = said.round + 1;
            self.owes_refutation = true;
            return;
        }
        let late = self.late;
        let Some(member) = self.members.get_mut(&said.about.node) else { return };
        let mut to: BTreeSet<NodeId> = BTreeSet::from([said.about.node]);
        // What this node knows better, or what changes nothing here, need not go round.
        let mut goes_round = said.word == Word::Ended || !member.is_heard(now, late);
        if said.word == Word::Alive {
            goes_round = member.case.accusers().next().is_some();
            if member.case.is_accused_by(&self.me.node) {
                member.doubt();
            }
            if matches!(member.line, Line::Ended) {
                member.line = Line::Unwatched;
            }
            (member.heard, member.has_left) = (now, false);
            to = member.case.accusers().collect();
        }
        member.case.take(now, signed.clone());
        if goes_round {
            to.extend(self.relays());
        }
        to.retain(|node| *node != signed.by && self.connected.contains(node));
        out.push(Effect::Tell(to.into_iter().collect(), signed));
    }

    /// Those to whom news is passed on: the streams may lead nowhere for whoever said it.
    fn relays(&self) -> Vec<NodeId> {
        let after: Vec<_> = self.after_me().filter(|node| self.connected.contains(node)).collect();
        let step = after.len().div_ceil(RELAYS).max(1);
        after.into_iter().step_by(step).collect()
    }

    /// All others, round the ring from this node on.
    fn after_me(&self) -> impl Iterator<Item = NodeId> + '_ {
        let me = place(&self.me.node);
        let all = self.ring.range(me..).chain(self.ring.range(..me));
        all.map(|(_, node)| *node).filter(|node| *node != self.me.node)
    }

    fn tick(&mut self, now: Moment, out: &mut Vec<Effect>) {
        let gap = self.ticked.replace(now).map_or(Duration::ZERO, |before| now.since(before));
        let late = gap.saturating_sub(TICK);
        self.late = late.max(self.late * 15 / 16);
        if !late.is_zero() {
            self.members.iter_mut().for_each(|(_, member)| member.forgive(now, late));
        }
        let is_silent = |member: &Member| member.is_silent(now, self.late);
        let silent = self.members.iter().filter(|(_, it)| is_silent(it)).map(|(node, _)| *node);
        for node in silent.collect::<Vec<_>>() {
            self.accuse(now, node, Word::Silent, out);
        }
        if now.since(self.retold) >= RETELL_EVERY {
            self.retold = now;
            let after = self.connected.nodes().find(|node| Some(*node) > self.retold_to);
            self.retold_to = after.or(self.connected.nodes().next());
            if let Some(node) = self.retold_to {
                self.tell_cases_to(now, node, out);
            }
        }
    }

    /// Tells `node` what was said lately, and what stands against those who are not back.
    fn tell_cases_to(&mut self, now: Moment, node: NodeId, out: &mut Vec<Effect>) {
        let is_new = |at| now.since(at) < NEWS_FOR;
        let own = self.refutation.iter().filter(|_| self.refuted.is_some_and(|(at, _)| is_new(at)));
        out.extend(own.map(|signed| Effect::Tell(vec![node], signed.clone())));
        // Where there is more than is told at once, the next one hears of those that follow.
        let last = self.retold_of;
        let next = self.members.iter().filter(|(about, _)| Some(**about) > last);
        let others = next.chain(self.members.iter().filter(|(about, _)| Some(**about) <= last));
        let counts = |case: &Case| !case.is_calm() || is_new(case.changed);
        let statements = others.filter(|(_, it)| counts(&it.case)).flat_map(|(about, it)| {
            it.case.statements().map(|signed| (*about, Effect::Tell(vec![node], signed.clone())))
        });
        for (about, effect) in statements.take(TOLD_AT_ONCE_MAX) {
            self.retold_of = Some(about);
            out.push(effect);
        }
    }

    /// Says that this node lives, where somebody said otherwise.
    fn refute(&mut self, now: Moment, out: &mut Vec<Effect>) {
        let gap = match self.refuted {
            Some((at, gap)) if self.owes_refutation && now.since(at) < gap => return,
            Some((at, gap)) if now.since(at) < REFUTE_GAP_MAX * 2 => (gap * 2).min(REFUTE_GAP_MAX),
            _ => REFUTE_GAP,
        };
        if !std::mem::take(&mut self.owes_refutation) {
            return;
        }
        self.refuted = Some((now, gap));
        let statement = Statement { about: self.me, round: self.round, word: Word::Alive };
        self.refutation = Signed::seal(&self.key, &self.cluster, statement);
        if let Some(signed) = self.refutation.clone() {
            self.tell_everybody(signed, out);
        }
    }

    fn judge(&mut self, now: Moment, out: &mut Vec<Effect>) {
        let cases = self.members.iter().filter(|(_, member)| !member.case.is_calm());
        let cases: Vec<_> = cases.map(|(node, _)| (*node, self.needed(node))).collect();
        if cases.is_empty() {
            return;
        }
        let far = self.members.iter().map(|(_, it)| it.way()).max().unwrap_or_default();
        for (node, needed) in cases {
            let Some(member) = self.members.get_mut(&node) else { continue };
            let patience = |cause| match cause {
                Cause::Ended => RESTART_GRACE,
                Cause::Silent => REFUTATION + (far * 4).min(WIDENED_MAX),
            };
            let hears = member.is_heard(now, self.late);
            if let Some(opinion) = member.case.step(now, needed, hears, patience) {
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
        for node in self.after_me() {
            let Some(member) = self.members.get(&node) else { continue };
            if !member.takes_watches || member.has_left || member.case.opinion != Opinion::Alive {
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
        let wanted = self.wanted();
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
                Line::Unwatched => dialed.push(*node),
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
