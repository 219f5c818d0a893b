//! What stands for the agent around each node of a crowd: it says what the agent says, as often.
//!
//! A beat to each watcher, an advert when it is another. Among few, records go to all, and every
//! second a sign of life to each and all heads to one. Among many, records go from neighbour to
//! neighbour as the shipped watch chose them, and what is said rarely is counted by its share of a
//! second. What goes to many is one value that they share.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use gossip_core::advert::Advert;
use gossip_core::fact::Update;
use gossip_core::id::NodeId;
use gossip_core::log::LogId;
use gossip_core::moment::{Moment, WallTime};
use gossip_core::resources::Resources;
use gossip_core::sign::Key;
use gossip_core::state::State;
use gossip_core::watch::{self, BEAT, Mesh, Seen, TICK, Watch};
use gossip_core::wire::Frame;
use starling_core::Core;
use starling_core::core::{Finds, Identity};
use starling_core::effect::{Effect, Input, Now};

use super::super::load::WIRE_MS;
use super::super::load::bidding::{DISK_MS, meaning};
use super::Crowd;

/// Among many: seconds between two comparisons with a neighbour, two adverts to each, and two
/// bulletins of all together.
const COMPARED_S: f64 = 60.0;
const REFRESHED_S: f64 = 55.0;
const PUBLISHED_S: f64 = 60.0;

/// QUIC keeps a connection alive once between two adverts, with about so many bytes.
const KEEP_ALIVE_BYTES: usize = 30;

/// About how long a frame with an advert is, and one with a bulletin.
const ADVERT_BYTES: usize = 335;
const BULLETIN_BYTES: usize = 565;

/// From a neighbour's word that it has records until they are on this disk.
const HOP_MS: u64 = 3 * WIRE_MS + DISK_MS;

#[derive(Clone)]
pub(super) enum Mail {
    Core(Box<Input>),
    Watch(Rc<watch::Input>),
}

impl Mail {
    pub(super) fn core(input: Input) -> Self {
        Self::Core(Box::new(input))
    }

    fn seen(node: NodeId, number: u64, seen: Seen) -> Self {
        Self::Watch(Rc::new(watch::Input::Watch(node, number, seen)))
    }
}

/// What a node sent, and how long its cores worked.
#[derive(Default)]
pub(super) struct Spent {
    pub(super) messages: f64,
    pub(super) bytes: f64,
    pub(super) work: Duration,
}

pub(super) struct Node {
    pub(super) log: LogId,
    pub(super) core: Core,
    pub(super) watch: Option<Watch>,
    pub(super) spent: Spent,
    /// Who watches it, and by which number.
    watchers: BTreeMap<usize, u64>,
    advertised: Option<Resources>,
    /// `None` where its core has to be asked anew.
    wake: Option<u64>,
}

fn log_of(node: NodeId) -> LogId {
    LogId { node, start: 1, nonce: u64::MAX }
}

/// What all of them know from the start.
pub(super) fn shared(members: &[(Key, Identity)]) -> (State, Mesh) {
    let mut state = State::default();
    for (_, it) in members {
        state
            .apply(log_of(it.node), Update::Opened { card: it.card.clone(), holdings: Vec::new() });
    }
    (state, Mesh::of(members.iter().map(|(_, it)| log_of(it.node))))
}

impl Crowd {
    /// The next node, which has met all others before.
    pub(super) fn start(&mut self, (key, me): (Key, Identity), state: &State, mesh: Option<&Mesh>) {
        let (log, now) = (log_of(me.node), self.clock());
        let watch = mesh.map(|mesh| mesh.watch(now.moment, key, me.cluster, log));
        let core = Core::start_from(
            now,
            me,
            state.clone(),
            (&Finds::new(), &Default::default()),
            &mut Vec::new(),
        );
        let (spent, watchers, advertised, wake) = Default::default();
        self.nodes.push(Node { log, core, watch, spent, watchers, advertised, wake });
    }

    /// One millisecond.
    pub(super) fn turn(&mut self) {
        self.now += 1;
        if let Some(all) = self.to_all.remove(&self.now) {
            for to in 0..self.nodes.len() {
                self.step(to, all.iter().filter(|(from, _)| *from != to).map(|(_, it)| it.clone()));
            }
        }
        for (to, mail) in self.mail.remove(&self.now).unwrap_or_default() {
            match mail {
                Mail::Core(input) => self.step(to, [*input]),
                Mail::Watch(input) => self.watch(to, [Rc::unwrap_or_clone(input)]),
            }
        }
        for place in 0..self.nodes.len() {
            if self.dead != Some(place) {
                self.live(place);
            }
        }
    }

    /// Its kernel closes its watches.
    pub(super) fn kill(&mut self, place: usize) {
        self.dead = Some(place);
        self.tell_watchers(place, Seen::Closed);
    }

    pub(super) fn post(&mut self, after_ms: u64, to: usize, mail: Mail) {
        self.mail.entry(self.now + after_ms).or_default().push((to, mail));
    }

    fn clock(&self) -> Now {
        Now { moment: Moment(self.now), wall: WallTime(self.now) }
    }

    /// What a node does by its own timers, which are not in step with the others'.
    fn live(&mut self, place: usize) {
        let now = self.now;
        let is_due =
            |every: Duration| (now + place as u64).is_multiple_of(every.as_millis() as u64);
        if is_due(TICK) {
            self.watch(place, [watch::Input::Tick]);
        }
        if is_due(BEAT) {
            self.tell_watchers(place, Seen::Beat);
        }
        if is_due(Duration::from_secs(1)) {
            self.speak(place);
        }
        let Node { wake, core, .. } = &mut self.nodes[place];
        if *wake.get_or_insert_with(|| core.deadline(Moment(now)).0) <= now {
            self.step(place, [Input::Tick]);
        }
    }

    /// What a node says in each second, and hears.
    fn speak(&mut self, place: usize) {
        let others = self.places.iter().filter(|(_, at)| **at != place && Some(**at) != self.dead);
        let mut heard: Vec<_> = others.map(|(node, _)| *node).collect();
        let bytes = |frame: Frame| frame.encode().map_or(0, |bytes| bytes.len());
        let heads = bytes(Frame::Vector(heard.iter().map(|it| (log_of(*it), 1)).collect()));
        match self.nodes[place].watch.as_ref().filter(|it| it.is_sparse()) {
            Some(watch) => {
                let neighbours = watch.spreads_to().count() as f64;
                heard = watch.vouched().collect();
                let each = [
                    (2.0 / COMPARED_S, heads),
                    (neighbours / REFRESHED_S, ADVERT_BYTES),
                    (neighbours / PUBLISHED_S, BULLETIN_BYTES),
                ];
                self.count(place, neighbours / REFRESHED_S, KEEP_ALIVE_BYTES);
                for (times, length) in each {
                    self.count(place, times, length);
                    // At worst each is followed by a question and its answer: whether it came, or
                    // how long the way is.
                    self.count(place, 2.0 * times, bytes(Frame::Ping));
                }
            }
            None => {
                self.count(place, heard.len() as f64, bytes(Frame::Vector(Vec::new())));
                self.count(place, 1.0, heads);
                self.watch(place, heard.iter().copied().map(watch::Input::Heard));
            }
        }
        self.step(place, heard.into_iter().map(Input::Heard));
    }

    fn count(&mut self, place: usize, times: f64, bytes: usize) {
        let spent = &mut self.nodes[place].spent;
        spent.messages += times;
        spent.bytes += times * bytes as f64;
    }

    /// Those who have news from that node after one round, after two, and so on.
    pub(super) fn rounds(&self, from: usize) -> Vec<Vec<usize>> {
        let (mut rounds, mut last) = (Vec::new(), vec![from]);
        let mut knows: Vec<_> = (0..self.nodes.len()).map(|at| at == from).collect();
        loop {
            let watches = last.iter().filter_map(|at| self.nodes[*at].watch.as_ref());
            let told = watches.flat_map(Watch::spreads_to).map(|node| self.places[&node]);
            last = told.filter(|at| !std::mem::replace(&mut knows[*at], true)).collect();
            if last.is_empty() {
                return rounds;
            }
            rounds.push(last.clone());
        }
    }

    fn replicate(&mut self, from: usize, updates: &Input) {
        if self.nodes[from].watch.is_none() {
            return self.tell_all(DISK_MS + WIRE_MS + DISK_MS, from, updates.clone());
        }
        for (hops, round) in (0..).zip(self.rounds(from)) {
            let after_ms = DISK_MS + WIRE_MS + DISK_MS + hops * HOP_MS;
            round.into_iter().for_each(|to| self.post(after_ms, to, Mail::core(updates.clone())));
        }
    }

    fn tell_watchers(&mut self, place: usize, seen: Seen) {
        let Node { log, watchers, spent, .. } = &mut self.nodes[place];
        spent.messages += watchers.len() as f64;
        spent.bytes += watchers.len() as f64;
        let node = log.node;
        for (watcher, number) in watchers.clone() {
            self.post(WIRE_MS, watcher, Mail::seen(node, number, seen));
        }
    }

    fn tell_all(&mut self, after_ms: u64, from: usize, input: Input) {
        self.to_all.entry(self.now + after_ms).or_default().push((from, input));
    }

    fn step(&mut self, place: usize, inputs: impl IntoIterator<Item = Input>) {
        let (clock, began, mut effects) = (self.clock(), Instant::now(), Vec::new());
        let Some(node) = self.nodes.get_mut(place).filter(|_| self.dead != Some(place)) else {
            return;
        };
        inputs.into_iter().for_each(|it| node.core.handle(clock, &mut self.dice, it, &mut effects));
        node.spent.work += began.elapsed();
        node.wake = None;
        effects.into_iter().for_each(|effect| self.perform(place, effect));
    }

    fn perform(&mut self, place: usize, effect: Effect) {
        let Node { log, advertised, .. } = self.nodes[place];
        match effect {
            Effect::Append { ticket, entries } => {
                let updates = entries.into_iter().filter_map(|it| Some((log, meaning(log, it)?)));
                let updates = Input::Updates(updates.collect());
                self.replicate(place, &updates);
                self.post(DISK_MS, place, Mail::core(updates));
                self.post(DISK_MS, place, Mail::core(Input::Durable(ticket)));
            }
            Effect::Send { to, message } => {
                self.post(
                    WIRE_MS,
                    self.places[&to],
                    Mail::core(Input::Market { from: log.node, message }),
                );
            }
            Effect::Publish { free, capacity, running, bidding } if advertised != Some(free) => {
                self.nodes[place].advertised = Some(free);
                let (number, wall, details) = (self.now, WallTime(self.now), None);
                let advert = Advert {
                    log,
                    next: 0,
                    number,
                    free,
                    capacity,
                    running,
                    bidding,
                    wall,
                    details,
                };
                self.tell_all(WIRE_MS, place, Input::Advert(advert.into()));
            }
            Effect::Launch(launch) => {
                self.launched += 1;
                self.post(1, place, Mail::core(Input::Started(launch.id)));
            }
            _ => {}
        }
    }

    fn watch(&mut self, place: usize, inputs: impl IntoIterator<Item = watch::Input>) {
        let node = self.nodes.get_mut(place).filter(|_| self.dead != Some(place));
        let Some(Node { watch: Some(watch), spent, .. }) = node else {
            return;
        };
        let (began, mut effects) = (Instant::now(), Vec::new());
        for input in inputs {
            if !matches!(&input, watch::Input::Said(said) if !watch.is_news(said)) {
                watch.handle(Moment(self.now), input, &mut effects);
            }
        }
        spent.work += began.elapsed();
        for effect in effects {
            match effect {
                watch::Effect::Dial { node, number, .. } => {
                    let watched = self.places[&node];
                    self.nodes[watched].watchers.insert(place, number);
                    let way = Duration::from_millis(2 * WIRE_MS);
                    let seen =
                        if self.dead == Some(watched) { Seen::Refused } else { Seen::Opened(way) };
                    self.post(2 * WIRE_MS, place, Mail::seen(node, number, seen));
                }
                watch::Effect::Hang(node) => {
                    _ = self.nodes[self.places[&node]].watchers.remove(&place)
                }
                watch::Effect::Tell(nodes, signed) => {
                    let said = Mail::Watch(Rc::new(watch::Input::Said(signed)));
                    nodes.iter().for_each(|to| self.post(WIRE_MS, self.places[to], said.clone()));
                }
                watch::Effect::Judged(verdict) => self.step(place, [Input::Judged(verdict)]),
            }
        }
    }
}
