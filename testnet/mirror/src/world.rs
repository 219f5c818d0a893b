//! Hosts and their network. It does for the machine what the daemon does, one step at a time.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use mirror_core::{
    Acceptor, Effect, Era, Goal, Input, Message, Millis, PROMOTE_AFTER, Progress, Record, Stored,
    TRUST_FOR, TiebreakerUse,
};

use crate::checker::Checker;
use crate::host::{Frame, Host, Id, Stream, Writes};
use crate::store::{Lane, Store};
use crate::{Mutant, Violation};

/// From one host to another.
pub(crate) type Path = (Id, Id);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Deliver(usize),
    Connect(Path),
    Compare(Path),
    Apply(Path),
    Confirm(Path),
    Disconnect(Path),
    Sync(Id),
    Wait(Millis),
    Write(Id),
    Lose(usize),
    Repeat(usize),
    /// Starts or ends a one-way partition.
    Toggle(Path),
    JumpClock(Id),
    PowerCut(Id),
    /// The page cache survives.
    Kill(Id),
    ReplaceDisk(Id),
    /// The primary and its copies should be on this host and the following ones.
    Move(Id),
    Force(Id),
    /// The next step of a call to the tie-breaker.
    Call(Lane),
    FailCall(Lane),
    /// Starts or ends a partition between a host and the tie-breaker.
    ToggleStore(Id),
    RestoreStore,
    EmptyStore,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct World {
    pub(crate) hosts: Vec<Arc<Host>>,
    pub(crate) messages: Vec<(Path, Arc<Message<Id>>)>,
    pub(crate) streams: BTreeMap<Path, Stream>,
    pub(crate) blocked: BTreeSet<Path>,
    pub(crate) store: Option<Store>,
    /// The hosts that do not reach it.
    pub(crate) without_store: BTreeSet<Id>,
    pub(crate) checker: Checker,
    pub(crate) mutant: Option<Mutant>,
    pub(crate) writes: u32,
    home: Id,
    copies: usize,
    nonce: u64,
}

impl World {
    /// A healthy volume whose primary is host 0.
    pub(crate) fn new(hosts: usize, copies: usize) -> Self {
        let boot = |node| {
            let record = (node == 0).then(|| Record::first(Era(0, 0), 0, 1));
            Arc::new(Host::boot(node, 0, 1 + 100 * node as u64, Stored::new(0, record), 0))
        };
        let mut world = Self {
            hosts: (0..hosts).map(boot).collect(),
            messages: Vec::new(),
            streams: BTreeMap::new(),
            blocked: BTreeSet::new(),
            store: None,
            without_store: BTreeSet::new(),
            checker: Checker::default(),
            mutant: None,
            writes: 0,
            home: 0,
            copies,
            nonce: 1000,
        };
        world.run(4);
        world.step(Step::Write(0));
        world.run(1);
        world
    }

    /// The same on two hosts, for which a tie-breaker votes.
    pub(crate) fn pair() -> Self {
        let mut world = Self { store: Some(Store::default()), ..Self::new(2, 2) };
        world.run(3);
        world
    }

    /// Runs for some seconds without new faults.
    pub(crate) fn run(&mut self, seconds: u32) {
        for _ in 0..seconds * 2 {
            self.step(Step::Wait(500));
            while let Some(step) =
                self.pending().first().filter(|_| self.checker.violation.is_none())
            {
                self.step(*step);
            }
        }
    }

    pub(crate) fn goal(&self) -> Goal<Id> {
        let count = self.hosts.len();
        let first = |many: usize| (0..many).map(|offset| (self.home + offset) % count).collect();
        Goal {
            primary: self.home,
            holders: first(self.copies),
            voters: first(if count < 3 { 0 } else { 3 }),
            tiebreaker: self
                .store
                .as_ref()
                .map_or(TiebreakerUse::Unused, |_| TiebreakerUse::Wanted),
            min_copies: 1,
        }
    }

    /// The steps that need neither time nor a fault.
    pub(crate) fn pending(&self) -> Vec<Step> {
        let mut all: Vec<_> = (0..self.messages.len()).map(Step::Deliver).collect();
        all.extend(self.store.iter().flat_map(Store::lanes).map(Step::Call));
        for (path, stream) in &self.streams {
            let is_broken = stream.is_closed || self.is_blocked(*path);
            all.extend(stream.confirmations.front().map(|_| Step::Confirm(*path)));
            all.extend(is_broken.then_some(Step::Disconnect(*path)));
            all.extend((!is_broken && !stream.frames.is_empty()).then_some(Step::Apply(*path)));
            all.extend((!is_broken && !stream.is_compared).then_some(Step::Compare(*path)));
        }
        for (from, host) in self.hosts.iter().enumerate() {
            let (Some(tenure), Some(term), Some(record)) =
                (host.machine.tenure(), host.term, host.machine.record())
            else {
                continue;
            };
            all.extend((host.synced < tenure.issued()).then_some(Step::Sync(from)));
            let paths = record
                .holders
                .iter()
                .filter(|to| **to != from && self.hosts[**to].machine.accepts(from, term))
                .map(|to| (from, *to));
            let is_due = |path: &Path| {
                host.machine.may_serve(host.now)
                    && !self.streams.contains_key(path)
                    && !self.is_blocked(*path)
            };
            all.extend(paths.filter(is_due).map(Step::Connect));
        }
        all
    }

    fn is_blocked(&self, (from, to): Path) -> bool {
        self.blocked.contains(&(from, to)) || self.blocked.contains(&(to, from))
    }

    fn has(&self, mutant: Mutant) -> bool {
        self.mutant == Some(mutant)
    }

    fn host(&mut self, node: Id) -> &mut Host {
        Arc::make_mut(&mut self.hosts[node])
    }

    /// A step that is impossible now does nothing.
    pub(crate) fn step(&mut self, step: Step) {
        self.try_step(step);
        self.checker.check(&self.hosts);
    }

    fn try_step(&mut self, step: Step) -> Option<()> {
        match step {
            Step::Deliver(index) => {
                let ((from, to), message) = self.messages.remove(index);
                self.input(to, Input::Message(from, Box::new(Arc::unwrap_or_clone(message))));
            }
            Step::Lose(index) => {
                _ = (index < self.messages.len()).then(|| self.messages.remove(index))
            }
            Step::Repeat(index) => self.messages.push(self.messages.get(index)?.clone()),
            Step::Toggle(path) => _ = self.blocked.remove(&path) || self.blocked.insert(path),
            Step::Connect((from, to)) => {
                let stream = Stream {
                    term: self.hosts[from].term?,
                    frames: VecDeque::new(),
                    confirmations: VecDeque::new(),
                    is_compared: false,
                    is_closed: false,
                };
                self.streams.insert((from, to), stream);
                self.progress(from, Progress::Connected(to, self.hosts[to].saved.incarnation));
            }
            Step::Compare(path) => self.compare(path)?,
            Step::Apply(path) => self.apply(path)?,
            Step::Confirm(path) => {
                let flush = self.streams.get_mut(&path)?.confirmations.pop_front()?;
                self.progress(path.0, Progress::Confirmed(path.1, flush));
            }
            Step::Disconnect((from, to)) => {
                self.streams.remove(&(from, to))?;
                if self.has(Mutant::TimeoutReleasesFlush) {
                    self.progress(
                        from,
                        Progress::Confirmed(to, self.hosts[from].machine.tenure()?.issued()),
                    );
                }
                self.progress(from, Progress::Disconnected(to));
            }
            Step::Sync(node) => {
                let host = self.host(node);
                (host.disk, host.synced) = (host.cache, host.machine.tenure()?.issued());
                self.progress(node, Progress::Synced(self.hosts[node].synced));
            }
            Step::Wait(time) => (0..self.hosts.len()).for_each(|node| self.tick(node, time)),
            Step::JumpClock(node) => {
                self.checker.clocks_jumped = true;
                self.tick(node, PROMOTE_AFTER);
            }
            Step::Write(node) => {
                let write = Writes::checked_shl(1, self.writes)
                    .filter(|_| self.hosts[node].machine.may_serve(self.hosts[node].now))?;
                self.writes += 1;
                self.host(node).cache |= write;
                self.send(node, Frame::Write(write));
                self.flush(node)?;
            }
            Step::PowerCut(node) => self.restart(node),
            Step::Kill(node) => {
                let cache = self.hosts[node].cache;
                self.restart(node);
                self.host(node).cache = cache;
            }
            Step::ReplaceDisk(node) => {
                if !self.has(Mutant::NewDiskKeepsIncarnation) {
                    self.host(node).saved = Stored::new(self.nonce + 1, None);
                }
                self.host(node).disk = 0;
                self.restart(node);
            }
            Step::Move(node) => self.home = node,
            Step::Force(node) => {
                let number = self.checker.newest()?.version.0.0 + 1;
                self.input(node, Input::Force(number));
            }
            Step::Call(lane) if !self.without_store.contains(&lane.0) => {
                let is_exclusive = !self.has(Mutant::StoreIgnoresCondition);
                let (version, vote) = self.store.as_mut()?.advance(lane, is_exclusive)?;
                self.input(lane.0, Input::Answer(version, vote));
            }
            Step::Call(lane) | Step::FailCall(lane) => self.store.as_mut()?.fail(lane),
            Step::ToggleStore(node) => {
                _ = self.without_store.remove(&node) || self.without_store.insert(node);
            }
            Step::RestoreStore => {
                self.store.as_mut()?.restore();
                self.messages.clear();
                if !self.has(Mutant::RestoreKeepsTrust) {
                    (0..self.hosts.len()).for_each(|node| self.tick(node, TRUST_FOR));
                }
            }
            Step::EmptyStore => {
                let is_new = !self.has(Mutant::EmptiedStoreKeepsIncarnation);
                let store = self.store.as_mut()?;
                store.restore();
                store.incarnation += u64::from(is_new);
            }
        }
        Some(())
    }

    fn tick(&mut self, node: Id, time: Millis) {
        self.host(node).now += time;
        let reached = self.store.as_ref().filter(|_| !self.without_store.contains(&node));
        let tiebreaker = reached.map(|store| store.incarnation);
        if self.hosts[node].machine.tiebreaker() != tiebreaker {
            self.input(node, Input::Tiebreaker(tiebreaker));
        }
        self.input(node, Input::Goal(self.goal()));
    }

    fn restart(&mut self, node: Id) {
        let Host { now, mut saved, disk, .. } = Host::clone(&self.hosts[node]);
        match (self.mutant, &mut saved.record) {
            (Some(Mutant::ForgetsVotes), _) => saved.acceptor = Acceptor::default(),
            (Some(Mutant::OverwritesDivergedCopy), _) => saved.is_diverged = false,
            (Some(Mutant::StaleCopyPromotes), Some(record)) => {
                _ = record.in_sync.insert(node, saved.incarnation)
            }
            _ => {}
        }
        self.nonce += 137;
        self.store.iter_mut().for_each(|store| store.forget(node));
        self.hosts[node] = Arc::new(Host::boot(node, now, self.nonce, saved, disk));
        self.streams.retain(|(from, to), stream| {
            stream.is_closed |= *to == node;
            *from != node
        });
        self.input(node, Input::Tick);
    }

    fn send(&mut self, node: Id, frame: Frame) {
        self.streams
            .iter_mut()
            .filter(|(path, _)| path.0 == node)
            .for_each(|(_, stream)| stream.frames.push_back(frame));
    }

    fn flush(&mut self, node: Id) -> Option<()> {
        self.progress(node, Progress::Flush);
        let host = self.host(node);
        let flush = host.machine.tenure()?.issued();
        host.flushes.insert(flush, host.cache);
        self.send(node, Frame::Flush(flush));
        Some(())
    }

    fn compare(&mut self, (from, to): Path) -> Option<()> {
        let is_first = self.host(from).known.insert(to);
        let shortcut = match self.hosts[from].machine.record()?.in_sync.contains_key(&to) {
            false => Mutant::JoinsWithoutResync,
            true if is_first => Mutant::RestartSkipsComparison,
            true => Mutant::ReconnectSkipsResend,
        };
        let resync = (!self.has(shortcut)).then_some(Frame::Resync(self.hosts[from].cache));
        let stream = self.streams.get_mut(&(from, to))?;
        stream.frames.extend(resync);
        stream.is_compared = true;
        self.progress(from, Progress::Compared(to));
        self.flush(from)
    }

    fn apply(&mut self, (from, to): Path) -> Option<()> {
        let (ignores_epoch, syncs) =
            (self.has(Mutant::IgnoresEpoch), !self.has(Mutant::ConfirmsWithoutSync));
        let (stream, host) =
            (self.streams.get_mut(&(from, to))?, Arc::make_mut(&mut self.hosts[to]));
        if !host.machine.accepts(from, stream.term) && !ignores_epoch {
            stream.is_closed = true;
            return None;
        }
        self.checker.require(host.term.is_none(), Violation::ForeignWrite);
        match stream.frames.pop_front()? {
            Frame::Write(write) => host.cache |= write,
            Frame::Resync(all) => {
                self.checker.require(
                    self.checker.acknowledged() & host.disk & !all == 0,
                    Violation::Overwritten,
                );
                (host.cache, host.disk) = (all, host.disk & all);
            }
            Frame::Flush(flush) => {
                host.disk = if syncs { host.cache } else { host.disk };
                stream.confirmations.push_back(flush);
            }
        }
        Some(())
    }

    fn progress(&mut self, node: Id, progress: Progress<Id>) {
        self.input(node, Input::Progress(progress));
    }

    fn input(&mut self, node: Id, input: Input<Id>) {
        let (host, mut effects) = (Arc::make_mut(&mut self.hosts[node]), Vec::new());
        host.machine.handle(host.now, input, &mut effects);
        for effect in effects {
            match effect {
                Effect::Save => {
                    let new = host
                        .machine
                        .record()
                        .filter(|record| host.saved.record.as_ref() != Some(record));
                    new.into_iter().for_each(|record| self.checker.note_record(record));
                    host.saved = host.machine.stored().clone();
                }
                Effect::Send(to, _) if self.blocked.contains(&(node, to)) => {}
                Effect::Send(to, message) => self.messages.push(((node, to), message.into())),
                Effect::Ask(question) => {
                    self.store.iter_mut().for_each(|store| store.ask(node, question.clone()));
                }
            }
        }
        let tenure = host.machine.tenure();
        let term = tenure.and(host.machine.record()).map(Record::term);
        if term != host.term {
            (host.term, host.flushes, host.synced, host.known) =
                (term, BTreeMap::new(), 0, BTreeSet::new());
        }
        if host.machine.is_surplus() {
            (host.cache, host.disk) = (0, 0);
        }
        self.streams.retain(|(from, to), stream| {
            stream.is_closed |= *to == node && host.machine.is_surplus();
            *from != node || tenure.is_some_and(|tenure| tenure.has_link(*to))
        });
        if let Some((tenure, term)) = tenure.zip(term) {
            let done = host.flushes.extract_if(..=tenure.released(), |_, _| true);
            done.for_each(|(_, writes)| self.checker.acknowledge(term.0, writes));
        }
    }
}
