//! What stands for the agent around each node of a crowd: it says what the agent says, as often.
//!
//! A sign of life to each peer and all heads to one in every second, a beat to each watcher, an
//! advert when it is another, records to all. What goes to many is one value that they share.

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
use gossip_core::watch::{self, BEAT, Seen, TICK, Watch};
use gossip_core::wire::Frame;
use starling_core::Core;
use starling_core::core::{Finds, Identity};
use starling_core::effect::{Effect, Input, Now};

use super::super::load::WIRE_MS;
use super::super::load::bidding::{DISK_MS, meaning};
use super::Crowd;

#[derive(Clone)]
pub(super) enum Mail {
    Core(Rc<Input>),
    Watch(Rc<watch::Input>),
}

impl Mail {
    pub(super) fn core(input: Input) -> Self {
        Self::Core(Rc::new(input))
    }

    fn seen(node: NodeId, number: u64, seen: Seen) -> Self {
        Self::Watch(Rc::new(watch::Input::Watch(node, number, seen)))
    }
}

/// What a node sent, and how long its cores worked.
#[derive(Default)]
pub(super) struct Spent {
    pub(super) messages: usize,
    pub(super) bytes: usize,
    pub(super) work: Duration,
}

pub(super) struct Node {
    pub(super) log: LogId,
    pub(super) core: Core,
    pub(super) watch: Option<Watch>,
    pub(super) knows: Rc<[usize]>,
    pub(super) spent: Spent,
    pub(super) is_dead: bool,
    /// Who watches it, and by which number.
    watchers: BTreeMap<usize, u64>,
    advertised: Option<Resources>,
    /// `None` where its core has to be asked anew.
    wake: Option<u64>,
}

fn log_of(member: &Identity) -> LogId {
    LogId { node: member.node, start: 1, nonce: u64::MAX }
}

impl Crowd {
    /// The next node, which has met those that it knows before.
    pub(super) fn start(&mut self, members: &[(Key, Identity)], knows: Vec<usize>, watches: bool) {
        let place = self.nodes.len();
        let ((key, identity), mut effects) = (members[place].clone(), Vec::new());
        let opened = |at: &usize| {
            let it = &members[*at].1;
            (log_of(it), Update::Opened { card: it.card.clone(), holdings: Vec::new() })
        };
        let (log, past) = (log_of(&identity), knows.iter().chain([&place]).map(opened).collect());
        let watch = watches.then(|| Watch::new(key, identity.cluster, log));
        let core = Core::start(self.clock(), identity, past, &Finds::new(), &mut effects);
        let (spent, watchers, advertised, wake) = Default::default();
        let knows = knows.into();
        self.nodes.push(Node {
            log,
            core,
            watch,
            knows,
            spent,
            is_dead: false,
            watchers,
            advertised,
            wake,
        });
    }

    /// One millisecond.
    pub(super) fn turn(&mut self) {
        self.now += 1;
        for (to, mail) in self.mail.remove(&self.now).unwrap_or_default() {
            match mail {
                Mail::Core(input) => self.step(to, Rc::unwrap_or_clone(input)),
                Mail::Watch(input) => self.watch(to, Rc::unwrap_or_clone(input)),
            }
        }
        for place in 0..self.nodes.len() {
            if !self.nodes[place].is_dead {
                self.live(place);
            }
        }
    }

    /// Its kernel closes its watches.
    pub(super) fn kill(&mut self, place: usize) {
        self.nodes[place].is_dead = true;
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
        if now == 1 {
            for log in self.peers(place) {
                self.watch(place, watch::Input::TakesWatches(log));
                self.watch(place, watch::Input::Connected(log.node));
            }
        }
        if is_due(TICK) {
            self.watch(place, watch::Input::Tick);
        }
        if is_due(BEAT) {
            self.tell_watchers(place, Seen::Beat);
        }
        if is_due(Duration::from_secs(1)) {
            let peers = self.peers(place);
            self.count(place, peers.len(), &Frame::Vector(Vec::new()));
            self.count(place, 1, &Frame::Vector(peers.iter().map(|log| (*log, 1)).collect()));
            for log in peers {
                self.watch(place, watch::Input::Heard(log.node));
                self.step(place, Input::Heard(log.node));
            }
        }
        let Node { wake, core, .. } = &mut self.nodes[place];
        if *wake.get_or_insert_with(|| core.deadline(Moment(now)).0) <= now {
            self.step(place, Input::Tick);
        }
    }

    fn peers(&self, place: usize) -> Vec<LogId> {
        let known = self.nodes[place].knows.iter().map(|other| &self.nodes[*other]);
        known.filter(|it| !it.is_dead).map(|it| it.log).collect()
    }

    fn count(&mut self, place: usize, times: usize, frame: &Frame) {
        let spent = &mut self.nodes[place].spent;
        spent.messages += times;
        spent.bytes += times * frame.encode().map_or(0, |bytes| bytes.len());
    }

    fn tell_watchers(&mut self, place: usize, seen: Seen) {
        let Node { log, watchers, spent, .. } = &mut self.nodes[place];
        spent.messages += watchers.len();
        spent.bytes += watchers.len();
        let node = log.node;
        for (watcher, number) in watchers.clone() {
            self.post(WIRE_MS, watcher, Mail::seen(node, number, seen));
        }
    }

    fn tell_all(&mut self, after_ms: u64, from: usize, mail: &Mail) {
        Rc::clone(&self.nodes[from].knows)
            .iter()
            .for_each(|to| self.post(after_ms, *to, mail.clone()));
    }

    fn step(&mut self, place: usize, input: Input) {
        let (clock, began, mut effects) = (self.clock(), Instant::now(), Vec::new());
        let Some(node) = self.nodes.get_mut(place).filter(|it| !it.is_dead) else { return };
        node.core.handle(clock, &mut self.dice, input, &mut effects);
        node.spent.work += began.elapsed();
        node.wake = None;
        effects.into_iter().for_each(|effect| self.perform(place, effect));
    }

    fn perform(&mut self, place: usize, effect: Effect) {
        let Node { log, advertised, .. } = self.nodes[place];
        match effect {
            Effect::Append { ticket, entries } => {
                let updates = entries.into_iter().filter_map(|it| Some((log, meaning(log, it)?)));
                let updates = Mail::core(Input::Updates(updates.collect()));
                self.tell_all(DISK_MS + WIRE_MS + DISK_MS, place, &updates);
                self.post(DISK_MS, place, updates);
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
                let (number, wall) = (self.now, WallTime(self.now));
                let advert =
                    Advert { log, next: 0, number, free, capacity, running, bidding, wall };
                self.tell_all(WIRE_MS, place, &Mail::core(Input::Advert(advert)));
            }
            Effect::Launch(launch) => {
                self.launched += 1;
                self.post(1, place, Mail::core(Input::Started(launch.id)));
            }
            _ => {}
        }
    }

    fn watch(&mut self, place: usize, input: watch::Input) {
        let Node { watch: Some(watch), spent, is_dead: false, .. } = &mut self.nodes[place] else {
            return;
        };
        let (began, mut effects) = (Instant::now(), Vec::new());
        watch.handle(Moment(self.now), input, &mut effects);
        spent.work += began.elapsed();
        for effect in effects {
            match effect {
                watch::Effect::Dial { node, number, .. } => {
                    let watched = &mut self.nodes[self.places[&node]];
                    watched.watchers.insert(place, number);
                    let way = Duration::from_millis(2 * WIRE_MS);
                    let seen = if watched.is_dead { Seen::Refused } else { Seen::Opened(way) };
                    self.post(2 * WIRE_MS, place, Mail::seen(node, number, seen));
                }
                watch::Effect::Hang(node) => {
                    _ = self.nodes[self.places[&node]].watchers.remove(&place)
                }
                watch::Effect::Tell(nodes, signed) => {
                    let said = Mail::Watch(Rc::new(watch::Input::Said(signed)));
                    nodes.iter().for_each(|to| self.post(WIRE_MS, self.places[to], said.clone()));
                }
                watch::Effect::Judged(verdict) => self.step(place, Input::Judged(verdict)),
            }
        }
    }
}
