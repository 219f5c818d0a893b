//! One volume on one node. After every input of its machine, the source, links and export follow it.
//!
//! The lock on the state is never held during I/O. A failed write or sync closes the volume. To its
//! peers that is a crash, which the protocol survives.

pub(crate) mod access;
mod asking;
mod checkpoints;
mod pace;
pub(crate) mod scrub;
pub(crate) mod space;
mod state;
mod upkeep;
mod voter;

use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, Weak};

use gossip_core::id::NodeId;
use mirror_core::{Era, Input, Machine, Millis, Presence, Progress, Stored};
use tokio::sync::{Notify, RwLock};

use self::access::Writer;
use self::state::State;
use self::upkeep::Upkeep;
use self::voter::{Message, Voter};
use crate::frames::Greeting;
use crate::host::{Host, Socket};
use crate::peers::Peers;
use crate::source::Source;
use crate::storage::checkpoint::Checkpoints;
use crate::storage::copy::{LocalCopy, Summary};
use crate::storage::disk::{Directory, Disk};
use crate::storage::state_file::StateFile;
use crate::storage::{IMAGE, SPARSE};
use crate::tiebreaker::Tiebreaker;
use crate::{Goal, Record, Term, VolumePlan, VolumeStatus, fenced, locked};

pub struct Volume {
    pub(crate) id: u64,
    pub(crate) peers: Arc<Peers>,
    /// When and why it was closed.
    pub(crate) closed: OnceLock<(Millis, String)>,
    /// Held while a stream is admitted, so that those to a hung disk do not pile up.
    pub(crate) admission: tokio::sync::Mutex<()>,
    pub(crate) checkpoints: Checkpoints,
    tiebreaker: Arc<Tiebreaker>,
    directory: Directory,
    state: Mutex<State>,
    copy: RwLock<Option<LocalCopy>>,
    /// Signalled when a flush is released, a save ends, or the lease or the export changes.
    changed: Notify,
    unsaved: Notify,
    needs_upkeep: Notify,
    this: Weak<Self>,
    /// Its background tasks own this.
    in_use: Weak<()>,
}

impl std::fmt::Debug for Volume {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Volume").field("id", &self.id).finish_non_exhaustive()
    }
}

/// Records a node as the primary of a new volume, whose image is in the directory.
pub async fn create_first_state(
    host: Arc<dyn Host>,
    path: PathBuf,
    node: NodeId,
    min_copies: u8,
) -> io::Result<()> {
    let (incarnation, directory) = (host.random(), Directory { disk: Disk::new(host), path });
    let image = directory.open(IMAGE).await?;
    match directory.exists(SPARSE).await? {
        true => image.sync().await?,
        // Formatting may have punched holes.
        false => image.allocate(image.metadata().await?.length).await?,
    }
    let (mut file, header, _) = StateFile::open(&directory, node, Some(&image)).await?;
    let record = Record::first(Era(0, node), incarnation, min_copies);
    file.save(header, &Stored::new(incarnation, Some(record))).await
}

impl Volume {
    pub(crate) async fn open(
        id: u64,
        directory: Directory,
        peers: Arc<Peers>,
        tiebreaker: Arc<Tiebreaker>,
    ) -> io::Result<Arc<Self>> {
        directory.create().await?;
        let image = match directory.exists(IMAGE).await? {
            true => Some(directory.reopen(IMAGE).await?),
            false => None,
        };
        let (mut file, mut header, stored) =
            StateFile::open(&directory, peers.me, image.as_ref()).await?;
        let checkpoints = Checkpoints::default();
        let copy = match image {
            Some(image) => Some(
                LocalCopy::open((&directory, &checkpoints), image, id, header.has_checksums)
                    .await?,
            ),
            None => None,
        };
        header.has_checksums = true;
        file.save(header, &stored).await?;
        let (host, in_use) = (Arc::clone(&directory.disk.host), Arc::new(()));
        let machine = Machine::start(peers.me, host.now(), host.random(), stored);
        let (summary, image) = copy.as_ref().map(|copy| (copy.summary(), copy.file())).unzip();
        let volume = Arc::new_cyclic(|this| Self {
            id,
            peers,
            closed: OnceLock::new(),
            admission: ().into(),
            checkpoints,
            tiebreaker,
            directory,
            state: State::new(Voter::new(machine, header, host.now())).into(),
            copy: copy.into(),
            changed: Notify::new(),
            unsaved: Notify::new(),
            needs_upkeep: Notify::new(),
            this: this.clone(),
            in_use: Arc::downgrade(&in_use),
        });
        volume.note_summary(summary)?;
        volume.state()?.space.image = image;
        let (own, token, state_file) =
            (Arc::clone(&volume), Arc::clone(&in_use), file.file.clone());
        host.spawn(Box::pin(async move {
            Upkeep::default().run(&own, state_file).await;
            drop(token);
        }));
        let own = Arc::clone(&volume);
        host.spawn(Box::pin(async move {
            let _closed = upkeep::save_state(&own, file).await;
            drop(in_use);
        }));
        Ok(volume)
    }

    pub(crate) fn name(&self) -> String {
        format!("{:016x}", self.id)
    }

    pub(crate) fn host(&self) -> &dyn Host {
        self.directory.host()
    }

    fn state(&self) -> io::Result<MutexGuard<'_, State>> {
        let state = locked(&self.state);
        self.closed.get().is_none().then_some(state).ok_or_else(fenced)
    }

    async fn wait_for<T>(&self, condition: impl Fn(&State) -> Option<T>) -> io::Result<T> {
        loop {
            let changed = self.changed.notified();
            if let Some(result) = condition(&*self.state()?) {
                return Ok(result);
            }
            changed.await;
        }
    }

    pub(crate) fn close(&self, reason: &str) {
        let mut state = locked(&self.state);
        if self.closed.set((self.host().now(), reason.to_owned())).is_ok() {
            tracing::warn!(volume = self.name(), reason, "closed a volume");
            state.fence();
            state.space.image = None;
            self.changed.notify_waiters();
            self.unsaved.notify_one();
            self.needs_upkeep.notify_one();
        }
    }

    /// Whether it is closed, and none of its writes is still waiting for the disk.
    pub(crate) fn is_released(&self) -> bool {
        self.in_use.strong_count() == 0
    }

    /// Takes the result of a change on disk.
    pub(crate) fn check<T>(&self, result: io::Result<T>) -> io::Result<T> {
        result.inspect_err(|error| {
            if error.kind() != io::ErrorKind::ConnectionAborted {
                self.close(&error.to_string());
            }
        })
    }

    pub(crate) fn tick(&self, is_hung: bool, presence: Presence) -> io::Result<()> {
        let mut state = self.state()?;
        if std::mem::replace(&mut state.voter.is_hung, is_hung) != is_hung {
            let change = if is_hung { "makes no progress" } else { "works again" };
            tracing::warn!(volume = self.name(), "the disk {change}");
        }
        state.links.values().for_each(|link| link.check_silence(self.host().now()));
        let tiebreaker = self.tiebreaker.incarnation();
        if state.machine().tiebreaker() != tiebreaker {
            self.drive(&mut state, Input::Tiebreaker(tiebreaker));
        }
        let is_new = state.machine().presence() != presence;
        self.drive(&mut state, if is_new { Input::Presence(presence) } else { Input::Tick });
        Ok(())
    }

    pub(crate) fn receive(&self, from: NodeId, message: Message) -> io::Result<()> {
        let mut state = self.state()?;
        if let Some(link) = state.links.get(&from) {
            link.hear(self.host().now(), message.process());
        }
        self.drive(&mut state, Input::Message(from, message));
        Ok(())
    }

    pub(crate) fn input(&self, input: Input<NodeId>) -> io::Result<()> {
        self.state().map(|mut state| self.drive(&mut state, input))
    }

    fn send(&self, messages: Vec<(NodeId, Message)>) {
        messages.into_iter().for_each(|(to, message)| self.peers.send(to, (self.id, message)));
    }

    fn drive(&self, state: &mut State, input: Input<NodeId>) {
        let version = state.machine().record().map(|record| record.version);
        let incarnation = state.machine().stored().incarnation;
        self.send(state.voter.handle(self.host().now(), input));
        if state.machine().stored().incarnation != incarnation {
            tracing::warn!(
                volume = self.name(),
                "this disk was restored, so its copy needs a resync"
            );
            state.fence();
        }
        if let Some(record) =
            state.machine().record().filter(|record| Some(record.version) != version)
        {
            let in_sync = Vec::from_iter(record.in_sync.keys().map(NodeId::short)).join(",");
            tracing::info!(
                volume = self.name(),
                version = record.version.1,
                primary = record.primary.short(),
                in_sync,
                voters = record.voters.len(),
                tiebreaker = record.voting_tiebreaker().is_some(),
                "new record"
            );
        }
        self.follow(state);
    }

    /// Call it after every change of the state.
    fn follow(&self, state: &mut State) {
        for link in state.follow(self.host().now()) {
            self.host().spawn(Box::pin(link.run()));
        }
        if state.take_change(self.host().now()) {
            self.changed.notify_waiters();
        }
        self.ask_tiebreaker(state);
        if state.voter.needs_save() {
            self.unsaved.notify_one();
        }
        if state.due_source().is_some() || state.has_surplus_copy() {
            self.needs_upkeep.notify_one();
        }
    }

    pub(crate) fn summary(&self) -> Summary {
        locked(&self.state).summary.unwrap_or_default()
    }

    fn note_summary(&self, summary: Option<Summary>) -> io::Result<()> {
        let mut state = self.state()?;
        let old = std::mem::replace(&mut state.summary, summary).unwrap_or_default();
        let new = summary.unwrap_or_default();
        if new.counts.repaired > old.counts.repaired {
            let now = self.host().unix_seconds();
            let count = state.recent_repairs(now) + new.counts.repaired - old.counts.repaired;
            state.voter.change_header(|header| header.repairs = (count, now));
            self.follow(&mut state);
        }
        if new.counts.found > old.counts.found {
            tracing::warn!(volume = self.name(), blocks = new.counts.found, "this copy has damage");
        }
        if new.position != old.position {
            self.drive(&mut state, Input::Position(new.position));
        }
        Ok(())
    }

    /// Records the image's fingerprint on disk.
    async fn save_image(&self, image: Option<u64>) -> io::Result<()> {
        self.state()?.voter.change_header(|header| header.image = image);
        self.unsaved.notify_one();
        self.await_durable().await
    }

    async fn await_durable(&self) -> io::Result<()> {
        self.wait_for(|state| state.voter.is_durable().then_some(())).await
    }

    pub(crate) fn source(&self) -> Option<Arc<Source>> {
        locked(&self.state).source.clone()
    }

    fn state_of(&self, source: &Source) -> io::Result<MutexGuard<'_, State>> {
        Some(self.state()?).filter(|state| state.writer == source.writer.number).ok_or_else(fenced)
    }

    /// A link that gets `false` ends. Only then can another start for its replica.
    pub(crate) fn keeps_link(&self, source: &Source, node: NodeId) -> bool {
        let Ok(mut state) = self.state_of(source) else { return false };
        let is_kept = state.machine().may_serve(self.host().now())
            && state.machine().record().is_some_and(|record| record.holders.contains(&node));
        state.links.retain(|other, _| is_kept || *other != node);
        is_kept
    }

    /// Returns the number of the last flush that has begun.
    pub(crate) fn report(&self, source: &Source, progress: Progress<NodeId>) -> io::Result<u64> {
        let mut state = self.state_of(source)?;
        self.drive(&mut state, Input::Progress(progress));
        state.machine().tenure().map(|tenure| tenure.issued()).ok_or_else(fenced)
    }

    pub(crate) fn begin_export(&self) -> io::Result<(Arc<Source>, u64)> {
        let (mut state, export) = (self.state()?, self.host().random());
        let source = state
            .source
            .clone()
            .filter(|_| state.may_serve(self.host().now()))
            .ok_or_else(fenced)?;
        state.export = Some(export);
        self.follow(&mut state);
        Ok((source, export))
    }

    pub(crate) fn check_export(&self, export: u64) -> io::Result<()> {
        (self.state()?.export == Some(export)).then_some(()).ok_or_else(fenced)
    }

    /// Waits for the lease, and for a flush to succeed. Fails once the export has ended.
    pub(crate) async fn await_export(&self, export: u64, flush: Option<u64>) -> io::Result<()> {
        let is_ready = |state: &State| {
            let is_flushed = flush.is_none_or(|flush| state.released >= flush);
            let is_ready = is_flushed && state.may_serve(self.host().now());
            (is_ready || state.export != Some(export)).then_some(())
        };
        self.wait_for(is_ready).await?;
        self.check_export(export)
    }

    pub(crate) fn end_export(&self, export: u64) {
        locked(&self.state).export.take_if(|own| *own == export);
        self.changed.notify_waiters();
    }

    pub(crate) fn note_flush_time(&self, node: NodeId, time: Millis) {
        locked(&self.state).pace.note(self.host().now(), node, time);
    }

    /// With this node's incarnation.
    pub(crate) async fn greeting(&self, to: NodeId) -> io::Result<(Greeting, u64)> {
        self.wait_for(|state| {
            let greeting = || (state.voter.greeting(to), state.machine().stored().incarnation);
            state.voter.is_durable().then(greeting)
        })
        .await
    }

    /// Gives the copy to a new stream of the primary, and creates it if there is none.
    pub(crate) async fn admit(
        self: &Arc<Self>,
        primary: (NodeId, Term),
        (size, needed): (u64, Option<u64>),
        socket: Arc<dyn Socket>,
    ) -> io::Result<Writer> {
        let writer =
            Writer { volume: Arc::clone(self), number: self.state()?.admit(primary, socket)? };
        self.await_durable().await?;
        if let Some(needed) = needed {
            self.check_fit(needed).await?;
        }
        let mut slot = self.copy.write().await;
        writer.check()?;
        if slot.is_none() {
            let created = LocalCopy::create(
                (&self.directory, &self.checkpoints),
                size,
                needed.is_some(),
                self.id,
            );
            let copy = slot.insert(created.await?);
            self.note_summary(Some(copy.summary()))?;
            self.state()?.space.image = Some(copy.file());
            let found = self.check(copy.file().metadata().await)?;
            self.save_image(Some(found.fingerprint)).await?;
        }
        Ok(writer)
    }

    pub(crate) fn apply(&self, plan: &VolumePlan) -> io::Result<()> {
        let mut state = self.state()?;
        let wanted = (plan.size, plan.usage.map(|usage| usage.needed));
        if std::mem::replace(&mut state.wanted, wanted) != wanted {
            self.needs_upkeep.notify_one();
        }
        let term = state.source.as_ref().map(|source| source.term);
        if let Some((_, goal)) = plan.goal.as_ref().filter(|(of, _)| Some(*of) == term) {
            self.set_goal(&mut state, goal.clone());
        }
        Ok(())
    }

    /// A handover begins once the last writes are flushed, so its goal must be repeated.
    fn set_goal(&self, state: &mut State, mut goal: Goal) {
        if goal.primary != self.peers.me {
            state.export = None;
            if state.source.as_ref().is_some_and(|source| source.is_written()) {
                goal.primary = self.peers.me;
                self.needs_upkeep.notify_one();
            }
        }
        self.drive(state, Input::Goal(goal));
    }

    /// Starts to hand over to a current replica that stays up. Repeat it for as long as it returns true.
    pub(crate) fn step_down(&self) -> io::Result<bool> {
        let mut state = self.state()?;
        let Some(goal) = state.handover_goal() else {
            let own = state.machine().tenure().zip(state.machine().record());
            let owes_votes = own.is_some_and(|(tenure, record)| tenure.owes_votes(record));
            return Ok(owes_votes || !state.voter.is_durable());
        };
        self.set_goal(&mut state, goal);
        Ok(true)
    }

    /// Makes this copy the primary, whatever it lacks.
    pub async fn promote(&self) -> io::Result<()> {
        self.state()?.summary.ok_or_else(|| io::Error::other("this node has no copy"))?;
        let copy = self.lock_copy().await?;
        if copy.summary().is_incomplete {
            return Err(io::Error::other("the copy is incomplete"));
        }
        self.input(Input::Force(self.host().unix_seconds().try_into().unwrap_or(0)))?;
        self.await_durable().await
    }

    /// Deletes a diverged copy and closes the volume.
    pub(crate) async fn discard(&self) -> io::Result<()> {
        let mut copy = self.copy.write().await;
        if !self.state()?.machine().stored().is_diverged {
            return Err(io::Error::other("the copy has not diverged"));
        }
        self.close("its copy was discarded");
        *copy = None;
        LocalCopy::delete(&self.directory, &self.checkpoints).await
    }

    /// Starts to scrub and repair all connected copies.
    pub fn verify(&self) -> io::Result<()> {
        self.scrub()?;
        self.state()?.links.values().for_each(|link| link.request_verification());
        Ok(())
    }

    /// Starts a scrub of this copy, after the one that may be running.
    pub(crate) fn scrub(&self) -> io::Result<()> {
        let mut state = self.state()?;
        if let Some(volume) = self.this.upgrade().filter(|_| state.scrubs == 0) {
            self.host().spawn(Box::pin(scrub::run(volume)));
        }
        state.scrubs = 2.min(state.scrubs + 1);
        Ok(())
    }

    pub(crate) fn is_scrubbing(&self) -> bool {
        self.state().is_ok_and(|state| state.scrubs > 0)
    }

    pub(crate) fn status(&self) -> io::Result<VolumeStatus> {
        let status = self.state()?.status(self.host().now(), self.host().unix_seconds());
        Ok(VolumeStatus {
            limit: self.limit(),
            checkpoints: self.checkpoints.statuses(),
            tiebreaker_error: self.tiebreaker.error(),
            ..status
        })
    }
}
