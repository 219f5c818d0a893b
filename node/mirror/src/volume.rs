//! Drives one volume's machine, and makes the source, links and export follow it after every input.
//!
//! Any disk error closes the volume. To its peers that is a crash, which the protocol survives.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::time::{Duration, Instant};

use gossip_core::id::NodeId;
use mirror_core::{Effect, Incarnation, Input, Machine, Progress};

use crate::frames::{Greeting, Welcome};
use crate::image::{Image, Writer, fenced};
use crate::link::{Handle, Link};
use crate::peers::Peers;
use crate::snapshot::Snapshot;
use crate::source::Source;
use crate::state_file::StateFile;
use crate::{Goal, Term, VolumePlan, VolumeStatus, locked, now, unix_seconds};

const TICK: Duration = Duration::from_millis(100);
const STAMP_EVERY: Duration = Duration::from_secs(10);
const VERIFY_EVERY_S: u64 = 7 * 24 * 3600;

pub(crate) struct Volume {
    pub(crate) id: u64,
    pub(crate) directory: PathBuf,
    pub(crate) peers: Arc<Peers>,
    /// When and why it was closed.
    pub(crate) closed: OnceLock<(Instant, String)>,
    this: Weak<Self>,
    state: Mutex<State>,
    /// Signalled when a flush is released or the export ends.
    changed: Condvar,
    is_written: AtomicBool,
}

struct State {
    machine: Machine<NodeId>,
    file: StateFile,
    image: Option<Arc<Image>>,
    source: Option<Arc<Source>>,
    links: BTreeMap<NodeId, Arc<Handle>>,
    export: Option<u64>,
    snapshot: Weak<Snapshot>,
}

impl State {
    fn has_source(&self, source: &Arc<Source>) -> bool {
        self.source.as_ref().is_some_and(|own| Arc::ptr_eq(own, source))
    }

    fn released(&self) -> u64 {
        self.machine.tenure().map_or(0, |tenure| tenure.released())
    }

    fn end_term(&mut self) {
        self.links
            .values()
            .filter_map(|link| locked(&link.socket).take())
            .for_each(|socket| socket.close());
        (self.source, self.export, self.links) = (None, None, BTreeMap::new());
        self.image.iter().for_each(|image| image.fence());
    }

    fn set_image(&mut self, image: Option<Arc<Image>>) -> io::Result<()> {
        self.image.iter().for_each(|old| old.fence());
        (self.file.header.image, self.image) = (image.as_deref().map(Image::fingerprint), image);
        self.file.save(self.machine.stored())
    }
}

impl Volume {
    pub(crate) fn open(id: u64, directory: PathBuf, peers: &Arc<Peers>) -> io::Result<Arc<Self>> {
        crate::store::create_directory(&directory)?;
        let image = Image::open(&directory)?;
        let (file, stored) = StateFile::open(&directory, peers.config.node, image.as_deref())?;
        let machine = Machine::start(peers.config.node, now(), rand::random(), stored);
        let state = State {
            machine,
            file,
            image,
            source: None,
            links: BTreeMap::new(),
            export: None,
            snapshot: Weak::new(),
        }
        .into();
        let volume = Arc::new_cyclic(|this| Self {
            id,
            directory,
            peers: Arc::clone(peers),
            closed: OnceLock::new(),
            this: this.clone(),
            state,
            changed: Condvar::new(),
            is_written: false.into(),
        });
        let ticking = Arc::clone(&volume);
        std::thread::spawn(move || ticking.check(ticking.tick()));
        Ok(volume)
    }

    pub(crate) fn name(&self) -> String {
        format!("{:016x}", self.id)
    }

    fn state(&self) -> io::Result<MutexGuard<'_, State>> {
        Some(locked(&self.state)).filter(|_| self.closed.get().is_none()).ok_or_else(fenced)
    }

    pub(crate) fn close(&self, reason: &str) {
        self.close_locked(&mut locked(&self.state), reason);
    }

    fn close_locked(&self, state: &mut State, reason: &str) {
        if self.closed.set((Instant::now(), reason.to_owned())).is_ok() {
            tracing::warn!(volume = self.name(), reason, "closed a volume");
            state.end_term();
            state.image = None;
            // It would not see the writes to the image once that is opened again.
            if let Some(snapshot) = state.snapshot.upgrade() {
                snapshot.fail(reason);
            }
            self.changed.notify_all();
        }
    }

    /// Takes the result of a disk operation.
    pub(crate) fn check<T>(&self, result: io::Result<T>) -> io::Result<T> {
        result.inspect_err(|error| {
            if error.kind() != io::ErrorKind::ConnectionAborted {
                self.close(&error.to_string());
            }
        })
    }

    fn tick(&self) -> io::Result<()> {
        let mut stamped = Instant::now();
        loop {
            let mut state = self.state()?;
            if state.file.is_deleted()?
                || state.image.as_deref().map_or(Ok(false), Image::is_damaged)?
            {
                return Err(io::Error::other("its files were deleted or truncated"));
            }
            let is_due =
                stamped.elapsed() >= STAMP_EVERY && self.is_written.swap(false, Ordering::Relaxed);
            stamped = if is_due { Instant::now() } else { stamped };
            self.drive(&mut state, if is_due { Input::Stamp } else { Input::Tick })?;
            let verifies = !state.links.is_empty()
                && unix_seconds().abs_diff(state.file.header.verified) > VERIFY_EVERY_S;
            drop(state);
            if verifies {
                self.verify()?;
            }
            std::thread::sleep(TICK);
        }
    }

    pub(crate) fn note_write(&self) {
        self.is_written.store(true, Ordering::Relaxed);
    }

    pub(crate) fn input(&self, input: Input<NodeId>) -> io::Result<()> {
        self.drive(&mut *self.state()?, input)
    }

    fn drive(&self, state: &mut State, input: Input<NodeId>) -> io::Result<()> {
        let (before, version, mut effects) = (
            (state.released(), state.export),
            state.machine.record().map(|record| record.version),
            Vec::new(),
        );
        let incarnation = state.machine.stored().incarnation;
        state.machine.handle(now(), input, &mut effects);
        let result = self
            .check_incarnation(state, incarnation)
            .and_then(|()| self.perform(state, effects))
            .and_then(|()| self.follow(state));
        if let Some(record) =
            state.machine.record().filter(|record| Some(record.version) != version)
        {
            let in_sync = Vec::from_iter(record.in_sync.keys().map(NodeId::short)).join(",");
            tracing::info!(
                volume = self.name(),
                version = record.version.1,
                primary = record.primary.short(),
                in_sync,
                voters = record.voters.len(),
                "new record"
            );
        }
        if before != (state.released(), state.export) {
            self.changed.notify_all();
        }
        result.inspect_err(|error| self.close_locked(state, &error.to_string()))
    }

    fn check_incarnation(&self, state: &State, before: Incarnation) -> io::Result<()> {
        if state.machine.stored().incarnation == before {
            return Ok(());
        }
        tracing::warn!(volume = self.name(), "this disk was restored, so its copy needs a resync");
        state.image.as_deref().map_or(Ok(()), Image::invalidate)
    }

    fn perform(&self, state: &mut State, effects: Vec<Effect<NodeId>>) -> io::Result<()> {
        for effect in effects {
            match effect {
                Effect::Save => state.file.save(state.machine.stored())?,
                Effect::Send(node, message) => self.peers.send(node, (self.id, message)),
            }
        }
        Ok(())
    }

    fn follow(&self, state: &mut State) -> io::Result<()> {
        let term = state.machine.tenure().and(state.machine.record()).map(crate::Record::term);
        if term != state.source.as_ref().map(|source| source.term) {
            state.end_term();
            if let Some(term) = term {
                let writer = state.image.as_ref().ok_or(io::ErrorKind::NotFound)?.acquire()?;
                // An in-sync copy is valid even if a resync was interrupted: flushes waited for it.
                writer.commit()?;
                state.source = Some(Source::new(term, writer).into());
            }
        }
        if state.image.is_some() && state.machine.is_surplus() {
            state.set_image(None)?;
            Image::delete(&self.directory)?;
        }
        let (Some(source), Some(tenure), Some(record)) =
            (&state.source, state.machine.tenure(), state.machine.record())
        else {
            return Ok(());
        };
        let dropped = state.links.iter().filter(|(node, _)| !tenure.has_link(**node));
        dropped
            .filter_map(|(_, link)| locked(&link.socket).take())
            .for_each(|socket| socket.close());
        if !state.machine.may_serve(now()) {
            if state.export.take().is_some() {
                tracing::warn!(volume = self.name(), "the lease has expired");
            }
            return Ok(());
        }
        for node in record.holders.iter().filter(|node| **node != record.primary) {
            if !state.links.contains_key(node)
                && let Some(volume) = self.this.upgrade()
            {
                let link = Link {
                    volume,
                    source: Arc::clone(source),
                    node: *node,
                    handle: Arc::clone(state.links.entry(*node).or_default()),
                };
                std::thread::spawn(move || link.run());
            }
        }
        Ok(())
    }

    /// A link that gets `false` ends. Only then can another start for its replica.
    pub(crate) fn keeps_link(&self, source: &Arc<Source>, node: NodeId) -> bool {
        let Some(mut state) = self.state().ok().filter(|state| state.has_source(source)) else {
            return false;
        };
        let is_kept = state.machine.may_serve(now())
            && state.machine.record().is_some_and(|record| record.holders.contains(&node));
        state.links.retain(|other, _| is_kept || *other != node);
        is_kept
    }

    /// Returns the number of the last flush that has begun.
    pub(crate) fn report(
        &self,
        source: &Arc<Source>,
        progress: Progress<NodeId>,
    ) -> io::Result<u64> {
        let mut state =
            Some(self.state()?).filter(|state| state.has_source(source)).ok_or_else(fenced)?;
        self.drive(&mut state, Input::Progress(progress))?;
        state.machine.tenure().map(|tenure| tenure.issued()).ok_or_else(fenced)
    }

    /// Syncs this disk while the replicas sync theirs.
    pub(crate) fn begin_flush(&self, source: &Arc<Source>) -> io::Result<u64> {
        let flush = self.report(source, Progress::Flush)?;
        source.send_flush(flush);
        self.check(source.image().sync())?;
        self.report(source, Progress::Synced(flush)).map(|_| flush)
    }

    pub(crate) fn await_flush(&self, export: u64, flush: u64) -> io::Result<()> {
        let is_waiting =
            |state: &mut State| state.export == Some(export) && state.released() < flush;
        let state = self
            .changed
            .wait_while(self.state()?, is_waiting)
            .unwrap_or_else(PoisonError::into_inner);
        (state.export == Some(export)).then_some(()).ok_or_else(fenced)
    }

    pub(crate) fn begin_export(&self) -> io::Result<(Arc<Source>, u64)> {
        let mut state = self.state()?;
        let source =
            state.source.clone().filter(|_| state.machine.may_serve(now())).ok_or_else(fenced)?;
        self.changed.notify_all();
        Ok((source, *state.export.insert(rand::random())))
    }

    pub(crate) fn check_export(&self, export: u64) -> io::Result<()> {
        (self.state()?.export == Some(export)).then_some(()).ok_or_else(fenced)
    }

    pub(crate) fn end_export(&self, export: u64) {
        locked(&self.state).export.take_if(|own| *own == export);
        self.changed.notify_all();
    }

    /// Only a serving primary is known to have every acknowledged write. The snapshot outlives its term.
    pub(crate) fn begin_snapshot(&self) -> io::Result<Arc<Snapshot>> {
        let mut state = self.state()?;
        let image = state.image.as_ref().filter(|_| state.machine.may_serve(now()));
        let snapshot = image
            .ok_or_else(|| io::Error::other("this node is not its active primary"))?
            .snapshot()?;
        state.snapshot = Arc::downgrade(&snapshot);
        Ok(snapshot)
    }

    pub(crate) fn snapshot(&self) -> io::Result<Arc<Snapshot>> {
        self.state()?.snapshot.upgrade().ok_or_else(|| io::Error::other("its snapshot was lost"))
    }

    pub(crate) fn check_primary(&self, (node, term): (NodeId, Term)) -> io::Result<()> {
        (self.state()?.machine.accepts(node, term) && self.peers.is_member(&node))
            .then_some(())
            .ok_or_else(fenced)
    }

    pub(crate) fn is_in_sync(&self) -> io::Result<bool> {
        Ok(self.state()?.machine.is_in_sync())
    }

    pub(crate) fn greeting(&self, to: NodeId) -> io::Result<Greeting> {
        Ok(self.state()?.machine.greeting(to))
    }

    pub(crate) fn take_greeting(&self, from: NodeId, greeting: Greeting) -> io::Result<()> {
        greeting.map_or(Ok(()), |message| self.input(Input::Message(from, message)))
    }

    /// The writer must have synced the image.
    pub(crate) fn save_checkpoint(&self, writer: &Writer, checkpoint: u64) -> io::Result<()> {
        let state = &mut *self.state()?;
        writer.check()?;
        state.file.header.checkpoint = Some(checkpoint);
        state.file.save(state.machine.stored())
    }

    /// Gives the image to a new stream of the primary.
    pub(crate) fn admit(
        &self,
        (node, term): (NodeId, Term),
        size: u64,
        greeting: Greeting,
    ) -> io::Result<(Writer, Welcome)> {
        self.take_greeting(node, greeting)?;
        let mut state = self.state()?;
        if !state.machine.accepts(node, term) {
            return Err(io::Error::other("its copy has diverged, or it has another record"));
        }
        let image = state.image.clone().map_or_else(|| Image::create(&self.directory, size), Ok)?;
        if state.image.is_none() {
            state
                .set_image(Some(Arc::clone(&image)))
                .inspect_err(|error| self.close_locked(&mut state, &error.to_string()))?;
        }
        if image.size() < size {
            image.allocate(size)?;
        }
        let (writer, incarnation) = (image.acquire()?, state.machine.stored().incarnation);
        writer.begin_resync()?;
        Ok((
            writer,
            Welcome {
                incarnation,
                image: image.fingerprint(),
                seal: image.seal(),
                mount_mark: image.mount_mark()?,
                checkpoint: state.file.header.checkpoint,
                greeting: state.machine.greeting(node),
            },
        ))
    }

    pub(crate) fn apply(&self, plan: &VolumePlan) -> io::Result<()> {
        let Some(source) = self.state()?.source.clone() else { return Ok(()) };
        if let Some((_, goal)) = plan.goal.as_ref().filter(|(term, _)| *term == source.term) {
            self.set_goal(&source, goal.clone())?;
        }
        if source.image().size() < plan.size { source.grow(plan.size) } else { Ok(()) }
    }

    fn set_goal(&self, source: &Arc<Source>, goal: Goal) -> io::Result<()> {
        if goal.primary != self.peers.config.node {
            self.seal(source)?;
        }
        let mut state =
            Some(self.state()?).filter(|state| state.has_source(source)).ok_or_else(fenced)?;
        self.drive(&mut state, Input::Goal(goal))
    }

    fn seal(&self, source: &Arc<Source>) -> io::Result<()> {
        self.state()?.export = None;
        self.changed.notify_all();
        if self.check(source.seal())? { self.begin_flush(source).map(drop) } else { Ok(()) }
    }

    /// Starts to hand over to any current replica. Returns whether that is still to be awaited.
    pub(crate) fn step_down(&self) -> io::Result<bool> {
        let state = self.state()?;
        let (Some(source), Some(tenure), Some(record)) =
            (state.source.clone(), state.machine.tenure(), state.machine.record())
        else {
            return Ok(false);
        };
        let Some(primary) = record.in_sync.keys().copied().find(|node| tenure.is_current(*node))
        else {
            return Ok(false);
        };
        let voters = record.voters.keys().copied().filter(|_| record.voters.len() > 1).collect();
        let goal = Goal {
            primary,
            holders: record.holders.clone(),
            voters,
            min_copies: record.min_copies,
        };
        drop(state);
        self.set_goal(&source, goal).map(|()| true)
    }

    pub(crate) fn promote(&self) -> io::Result<()> {
        let mut state = self.state()?;
        let image = state.image.clone().ok_or_else(|| io::Error::other("this node has no copy"))?;
        state.end_term();
        if image.is_incomplete() {
            return Err(io::Error::other("the copy is incomplete"));
        }
        self.drive(&mut state, Input::Force(unix_seconds().try_into().unwrap_or(0)))
    }

    /// Deletes a diverged copy and closes the volume. It opens with a new incarnation.
    pub(crate) fn discard(&self) -> io::Result<()> {
        let mut state = Some(self.state()?)
            .filter(|state| state.machine.stored().is_diverged)
            .ok_or_else(|| io::Error::other("the copy has not diverged"))?;
        self.close_locked(&mut state, "its copy was discarded");
        Image::delete(&self.directory)
    }

    pub(crate) fn verify(&self) -> io::Result<()> {
        let mut state = self.state()?;
        state.links.values().for_each(|link| locked(&link.status).is_verifying = true);
        state.file.header.verified = unix_seconds();
        self.drive(&mut state, Input::Stamp)
    }

    pub(crate) fn status(&self) -> io::Result<VolumeStatus> {
        let state = self.state()?;
        let (machine, image) = (&state.machine, state.image.as_deref());
        let link = |(node, link): (&NodeId, &Arc<Handle>)| {
            let is_current = machine.tenure().is_some_and(|tenure| tenure.is_current(*node));
            (*node, crate::LinkStatus { is_current, ..locked(&link.status).clone() })
        };
        Ok(VolumeStatus {
            record: machine.record().cloned(),
            size: image.map(Image::size),
            is_in_sync: machine.is_in_sync(),
            is_diverged: machine.stored().is_diverged,
            is_incomplete: image.is_some_and(Image::is_incomplete),
            may_serve: machine.may_serve(now()),
            is_exported: state.export.is_some(),
            silence: machine
                .peers()
                .iter()
                .map(|(node, peer)| (*node, now().saturating_sub(peer.heard)))
                .collect(),
            links: state.links.iter().map(link).collect(),
            error: None,
        })
    }
}
