//! The loop's half that is about bulletins: what this node says of itself to those who are not
//! connected, and what it hands on of others.
//!
//! ```text
//! a frame ─▶ news by its numbers? ─▶ of a member? ─▶ signed? ─▶ board, watch, agent ─▶ two neighbours
//!                                                            a tick later ─▶ those that have not brought it
//! ```
//!
//! Each costs every member the check of a signature, so few are published: at once what others
//! need to know who lives, after a pause what is free. Must never let one that was kept for a while
//! pass for a sign of life.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use gossip_core::bulletin::{Board, Bulletin, Sealed};
use gossip_core::id::NodeId;
use gossip_core::log::LogId;
use gossip_core::market::Message;
use gossip_core::watch::{Input, TICK};
use gossip_core::wire::gate::Life;
use gossip_core::wire::{Age, Frame, VECTOR_LOGS_MAX};

use super::Feed;
use crate::api::{Event, Say};
use crate::transport::rate_limit::{Budget, Rate};

/// Where nothing changes, all together publish one in so long.
const EACH_ITS_TURN: Duration = Duration::from_secs(60);

/// Where what all have free changes without end, they publish one in so long.
const EACH_ITS_CHANGE: Duration = Duration::from_millis(20);

/// What is free is published when it has been other for so long: most holds are over by then.
const SETTLED: Duration = Duration::from_millis(500);

/// Between two, while somebody cannot hear this node itself and would take it for lost after a few
/// seconds without a word.
const PASSED_ON: Duration = Duration::from_secs(2);

/// The same while no watcher vouches for it, and those whom it hears are known by its word alone.
const UNHEARD: Duration = Duration::from_secs(1);

/// What a member may hand on that is news: each costs the check of a signature.
const CARRIED: Rate = Rate::new(2_000, Duration::from_secs(2));

/// How often a member may ask for the board.
const ASKED: Rate = Rate::new(1, Duration::from_secs(5));

/// Bulletins in one frame.
const AT_ONCE_MAX: usize = 64;

/// Bulletins of those whose card has not come yet.
const EARLY_MAX: usize = 256;

/// How much one member brought, and asked.
#[derive(Default)]
struct Carrier {
    carried: Budget,
    asked: Budget,
}

/// What this node published last.
struct Published {
    at: Instant,
    say: Say,
    hears: Vec<NodeId>,
    seeks: Vec<NodeId>,
    /// Since when something else is free.
    outdated: Option<Instant>,
}

/// What all say of themselves.
#[derive(Default)]
pub(super) struct Bulletins {
    board: Board,
    /// Which agent signed each.
    agents: BTreeMap<NodeId, Life>,
    /// Whose are to be handed on, and who has them.
    news: BTreeMap<NodeId, (Age, BTreeSet<NodeId>)>,
    /// Some of these have gone to nobody yet.
    is_pressing: bool,
    /// When they go to those who are not told at once.
    rest_due: Option<Instant>,
    /// Unchecked, and who brought each.
    early: BTreeMap<NodeId, (NodeId, Sealed)>,
    carriers: BTreeMap<NodeId, Carrier>,
    published: Option<Published>,
    away_ms: Option<u32>,
}

impl Bulletins {
    pub(super) fn has_news(&self) -> bool {
        self.is_pressing
    }

    fn post(&mut self, sealed: Sealed, age: Age, have: BTreeSet<NodeId>) {
        self.news.insert(sealed.log.node, (age, have));
        self.board.pin(sealed);
        self.is_pressing = true;
    }

    /// These are no members any more.
    pub(super) fn keep_out(&mut self, out: &BTreeSet<NodeId>) {
        out.iter().for_each(|node| drop(self.board.remove(node)));
        self.agents.retain(|node, _| !out.contains(node));
    }
}

impl Feed {
    /// A member brought a bulletin, its own or another one's.
    pub(super) fn on_bulletin(&mut self, from: NodeId, age: Age, sealed: Sealed, now: Instant) {
        let (node, Bulletins { board, news, early, .. }) = (sealed.log.node, &mut self.bulletins);
        if node == self.key.id() {
            return;
        }
        if !board.is_news(&sealed) {
            let waits = news.get_mut(&node).filter(|_| board.get(&node) == Some(&sealed));
            return waits.into_iter().for_each(|(_, have)| _ = have.insert(from));
        }
        if !self.connections.contains_key(&node) && !self.book.knows(&node) {
            let is_older = early.get(&node).is_some_and(|(_, it)| it.number > sealed.number);
            if !is_older && sealed.is_bounded() {
                early.insert(node, (from, sealed));
            }
            if early.len() > EARLY_MAX {
                early.pop_first();
            }
            return;
        }
        if let Some(bulletin) = self.check(from, &sealed, now)
            && self.listens_to(&bulletin.advert, now)
        {
            self.bulletins.post(sealed, age, BTreeSet::from([from, node]));
            self.take_bulletin(bulletin, age, now);
        }
    }

    /// A member's card has come: its bulletin may have come before.
    pub(super) fn take_early_bulletin(&mut self, node: &NodeId, now: Instant) {
        if let Some((from, sealed)) = self.bulletins.early.remove(node) {
            self.on_bulletin(from, Age::Kept, sealed, now);
        }
    }

    fn check(&mut self, from: NodeId, sealed: &Sealed, now: Instant) -> Option<Bulletin> {
        let carried = &mut self.bulletins.carriers.entry(from).or_default().carried;
        if !carried.allows(&CARRIED, now) {
            if carried.is_worth_a_line(now) {
                tracing::warn!(node = %from.short(), "hands on too many adverts; some are lost");
            }
            return None;
        }
        let bulletin = sealed.open(&self.cluster);
        if bulletin.is_none() && carried.is_worth_a_line(now) {
            let reason = "an advert that its node did not sign".to_owned();
            self.tell_softly(Event::Rejected { author: from, reason });
        }
        bulletin
    }

    fn take_bulletin(&mut self, bulletin: Bulletin, age: Age, now: Instant) {
        let Bulletin { advert, life: agent, hears, seeks, away_ms } = bulletin;
        let (life, node) = (advert.log, advert.log.node);
        let was_there = age == Age::Fresh || self.watching.watch.vouches_for(&node);
        self.is_gate_behind |= self.bulletins.agents.insert(node, agent) != Some(agent);
        self.take_advert(advert, age, now);
        self.watch(Input::Hears(life, hears.into()));
        if age == Age::Fresh && self.watching.watch.is_sparse() {
            self.watch(Input::Heard(node));
        }
        if seeks.contains(&self.key.id()) {
            self.errands.is_sought_by(node, now);
            self.stirred = now;
        }
        if let Some(for_ms) = away_ms {
            self.watch(Input::Leaves(life));
            self.stirred = now;
            if was_there {
                let message = Message::Away { for_ms };
                self.outbox.push_back(Event::Market { from: node, message });
            }
        }
    }

    /// The gate hears which agents live beyond the neighbours: it could not ask those.
    pub(super) fn tell_gate_of_agents(&mut self) {
        self.is_gate_behind = false;
        let watch = &self.watching.watch;
        let far = watch.vouched().filter(|node| !watch.is_near(node));
        let far = far.filter_map(|node| Some((node, *self.bulletins.agents.get(&node)?)));
        self.gatekeeper.live_elsewhere(far.collect());
    }

    /// Sends what is new to those who are told at once: this node's own to all.
    pub(super) fn hand_on(&mut self, now: Instant) {
        if std::mem::take(&mut self.bulletins.is_pressing) {
            let (me, first) = (self.key.id(), self.watching.watch.hurries_to());
            self.hand_to(|to, of| first.contains(to) || *of == me);
            self.bulletins.rest_due.get_or_insert(now + TICK);
        }
    }

    /// Sends it to all who may lack it still, if that is due; else answers when it is.
    pub(super) fn hand_on_late(&mut self) -> Option<Instant> {
        if self.bulletins.rest_due.take_if(|due| *due <= Instant::now()).is_some() {
            self.hand_to(|_, _| true);
            self.bulletins.news.clear();
        }
        self.bulletins.rest_due
    }

    /// To each neighbour the news that it may lack, and that `goes` to it from that author.
    fn hand_to(&mut self, goes: impl Fn(&NodeId, &NodeId) -> bool) {
        let mut news = std::mem::take(&mut self.bulletins.news);
        for to in self.watching.watch.spreads_to() {
            for age in [Age::Fresh, Age::Kept] {
                let due = news.iter_mut().filter(|(of, it)| it.0 == age && goes(&to, of));
                let lacking = due.filter_map(|(of, (_, have))| have.insert(to).then_some(of));
                self.send_bulletins(
                    &to,
                    age,
                    lacking.filter_map(|of| self.bulletins.board.get(of)),
                );
            }
        }
        self.bulletins.news = news;
    }

    fn send_bulletins<'a>(&self, to: &NodeId, age: Age, all: impl Iterator<Item = &'a Sealed>) {
        let mut all = all.cloned().peekable();
        while all.peek().is_some() {
            self.send(to, &Frame::Bulletins(age, all.by_ref().take(AT_ONCE_MAX).collect()));
        }
    }

    /// Asks a member for what this node lacks, where not all speak for themselves.
    pub(super) fn ask_for_bulletins(&self, of: &NodeId) {
        if self.watching.watch.is_sparse() {
            let mut numbers = self.bulletins.board.numbers();
            numbers.truncate(VECTOR_LOGS_MAX);
            self.send(of, &Frame::Numbers(numbers));
        }
    }

    /// A member says which it has.
    pub(super) fn on_numbers(&mut self, from: NodeId, numbers: &[(LogId, u64)], now: Instant) {
        if self.bulletins.carriers.entry(from).or_default().asked.allows(&ASKED, now) {
            self.send_bulletins(&from, Age::Kept, self.bulletins.board.beyond(numbers));
        }
    }

    /// The agent ends: all are told so once, whoever is connected.
    pub(super) fn publish_absence(&mut self, for_ms: u32, now: Instant) {
        if self.bulletins.away_ms.replace(for_ms).is_none() {
            self.publish(Vec::new(), now);
            self.hand_on(now);
        }
    }

    /// With each tick.
    pub(super) fn publish_if_due(&mut self, now: Instant) {
        let said = self.adverts.said.as_ref();
        let Some(say) = said.filter(|_| !self.holds_bulletins(now)) else { return };
        let (seeks, pause) = (self.seeks(now), self.pause(now));
        let (watch, members) = (&self.watching.watch, self.bulletins.board.members());
        let is_due = self.bulletins.published.as_mut().is_none_or(|last| {
            last.outdated = (last.say != *say).then(|| last.outdated.unwrap_or(now));
            let age = now.duration_since(last.at) + TICK / 2;
            let is_urgent = last.hears != watch.hears()
                || last.seeks != seeks
                || last.say.bidding != say.bidding;
            let is_outdated = last.outdated.is_some_and(|since| now >= since + SETTLED)
                && age >= times(EACH_ITS_CHANGE, members);
            age >= pause || (watch.is_sparse() && (is_urgent || is_outdated))
        });
        if pause < EACH_ITS_TURN {
            self.stirred = now;
        }
        if is_due && self.bulletins.away_ms.is_none() {
            self.publish(seeks, now);
        }
    }

    /// Between two that say the same.
    fn pause(&self, now: Instant) -> Duration {
        let watch = &self.watching.watch;
        // Among many, a neighbour that cannot get here is a watcher that cannot vouch.
        let is_spared = |node: &_| match watch.is_sparse() {
            true => !(watch.is_near(node) && watch.vouches_for(node)),
            false => self.watching.thinks_gone(node),
        };
        // Among few nobody vouches for this node to the next agent of one that is doubted.
        let is_reached = |node: &_| {
            self.connections.get(node).is_some_and(|it| watch.is_sparse() || !it.doubting.is_open())
        };
        if watch.is_unheard() {
            UNHEARD
        } else if self.book.is_apart(now, |it| is_reached(it) || is_spared(it)) {
            PASSED_ON
        } else {
            times(EACH_ITS_TURN, self.bulletins.board.members().max(1))
        }
    }

    fn publish(&mut self, seeks: Vec<NodeId>, now: Instant) {
        let Some((advert, say)) = self.own_advert().zip(self.adverts.said.clone()) else { return };
        let (hears, away_ms) = (self.watching.watch.hears().to_vec(), self.bulletins.away_ms);
        let bulletin = Bulletin { advert, life: self.gatekeeper.life(), hears, seeks, away_ms };
        match bulletin.seal(&self.key, &self.cluster) {
            Ok(sealed) => self.bulletins.post(sealed, Age::Fresh, BTreeSet::new()),
            Err(error) => return tracing::warn!(%error, "a bulletin cannot be sealed"),
        }
        let Bulletin { hears, seeks, .. } = bulletin;
        self.bulletins.published = Some(Published { at: now, say, hears, seeks, outdated: None });
    }
}

fn times(each: Duration, members: usize) -> Duration {
    each.saturating_mul(u32::try_from(members).unwrap_or(u32::MAX))
}
