//! Turns several changes into one journal append, so that a crash leaves all of them or none.
//!
//! A large append replicates in several batches, and peers may see a prefix of it. Objects therefore
//! come before jobs. The core only ever sees the ciphertext of a secret.

use std::collections::{BTreeMap, BTreeSet};

use gossip_core::fact::{Entry, Record};
use gossip_core::id::{JobId, NodeId};
use gossip_core::intent::{Edit, JobIntent};
use gossip_core::object::{Blob, Body, Kind, Object, ObjectKeys, ObjectName};
use gossip_core::slot::Generation;
use gossip_core::spec::{JobKind, JobSpec};
use gossip_core::state::State;

use super::requests::{self, Writes, go_to};
use super::{Jobs, cron, gc};
use crate::effect::{Now, Reply};
use crate::outbox::{Change, Outbox};
use crate::view::View;

/// Changes that are stored together. A new value of a secret or config also starts a rolling update
/// of the services that use it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Commit {
    pub objects: Vec<ObjectWrite>,
    pub jobs: Vec<JobEdit>,
    /// The services that new values do not restart.
    pub spared: BTreeSet<JobId>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct ObjectWrite {
    pub name: ObjectName,
    /// The version that must be in effect. `None` if the object must be absent or deleted.
    pub expected: Option<Generation>,
    /// `None` deletes the object.
    pub data: Option<Blob>,
    pub keys: Option<SealedKeys>,
}

/// See [`ObjectKeys`].
#[derive(Clone, Debug, PartialEq)]
pub struct SealedKeys {
    pub sealed: BTreeMap<NodeId, Blob>,
    pub removals: BTreeSet<NodeId>,
}

/// Each does what the [`Ask`](crate::effect::Ask) of its name does.
#[derive(Clone, Debug, PartialEq)]
pub enum JobEdit {
    Submit {
        job: JobId,
        spec: Box<JobSpec>,
    },
    SubmitOnce {
        job: JobId,
        spec: Box<JobSpec>,
        nowhere_else: bool,
    },
    Update {
        job: JobId,
        spec: Box<JobSpec>,
        over: Generation,
    },
    /// Stores a new job as stopped. None of its tasks is placed.
    SubmitStopped {
        job: JobId,
        spec: Box<JobSpec>,
    },
    Stop(JobId),
    Remove(JobId),
}

impl JobEdit {
    pub fn job(&self) -> JobId {
        match self {
            Self::Submit { job, .. }
            | Self::SubmitOnce { job, .. }
            | Self::Update { job, .. }
            | Self::SubmitStopped { job, .. }
            | Self::Stop(job)
            | Self::Remove(job) => *job,
        }
    }
}

impl From<JobEdit> for Commit {
    fn from(edit: JobEdit) -> Self {
        Self { jobs: vec![edit], ..Self::default() }
    }
}

impl Commit {
    /// Whether it only stops and deletes, which a nearly full disk still allows.
    pub(crate) fn only_frees(&self) -> bool {
        self.objects.iter().all(|write| write.data.is_none())
            && self.jobs.iter().all(|edit| matches!(edit, JobEdit::Stop(_) | JobEdit::Remove(_)))
    }

    /// The id that the reply names: that of its last change.
    pub(crate) fn subject(&self) -> Option<JobId> {
        self.jobs.last().map(JobEdit::job).or_else(|| Some(self.objects.last()?.name.id().0))
    }
}

/// The secrets and configs that a commit writes, with their new versions.
#[derive(Default)]
struct Values(BTreeMap<ObjectName, Generation>);

impl Values {
    /// Recreating an object restarts nothing: its users either have a value or wait for one.
    fn restart(&self, state: &State, spec: &JobSpec) -> bool {
        spec.objects().any(|name| self.0.contains_key(&name) && state.version_of(&name).is_some())
    }

    /// Gives a service the new values.
    fn apply(&self, state: &State, spec: &mut JobSpec) {
        if self.0.is_empty() || spec.kind != JobKind::Service {
            return;
        }
        if self.restart(state, spec) {
            (spec.update.anew, spec.update.went_back) = (spec.update.anew.wrapping_add(1), None);
        }
        let old = spec.clone();
        spec.set_versions(|name| self.0.get(name).copied().or_else(|| old.version_of(name)));
    }
}

impl Jobs {
    /// The entries to append, unless a change is stale or invalid. Then `out` stays as it was.
    pub(crate) fn commit(
        &self,
        view: View<'_>,
        now: Now,
        commit: Commit,
        out: &mut Outbox,
    ) -> Result<(Vec<Entry>, Writes), Reply> {
        let (state, mut staged) = (view.cluster.state(), Outbox::new(view.cluster.me()));
        let (mut entries, mut writes, mut values) =
            (Vec::new(), Writes::default(), Values::default());
        for write in commit.objects {
            self.reserve(write.name.id().0, &mut writes)?;
            entries.extend(write_object(state, now, write, &mut values)?);
        }
        for mut edit in commit.jobs {
            match &mut edit {
                JobEdit::Submit { job, spec } | JobEdit::SubmitOnce { job, spec, .. } => {
                    values.apply(state, spec);
                    writes.names.insert((spec.namespace.clone(), spec.name.clone()), *job);
                }
                JobEdit::Update { job, spec, .. } => {
                    values.apply(state, spec);
                    self.reserve(*job, &mut writes)?;
                }
                JobEdit::SubmitStopped { .. } | JobEdit::Stop(_) | JobEdit::Remove(_) => {}
            }
            writes.ids.insert(edit.job());
            entries.extend(self.edit(view, now, edit, &mut staged)?);
        }
        let services = state.services().take_while(|_| !values.0.is_empty());
        for (job, _) in services.filter(|(_, spec)| values.restart(state, spec)) {
            // A new generation would resolve a conflict unasked.
            if state.is_disputed(job) || commit.spared.contains(job) || writes.ids.contains(job) {
                continue;
            }
            let Some((current, mut spec)) = stored(state, job) else { continue };
            self.reserve(*job, &mut writes)?;
            values.apply(state, &mut spec);
            let (spec, blob) = spec.to_blob().map_err(invalid)?;
            let next = Generation { counter: current.counter.saturating_add(1), spec };
            entries.extend(go_to(view.cluster, now, *job, next, blob, &mut staged));
        }
        out.absorb(staged);
        Ok((entries, writes))
    }

    /// The state does not show an append that is under way, so a version check would miss it.
    fn reserve(&self, id: JobId, writes: &mut Writes) -> Result<(), Reply> {
        if self.is_writing(id) || !writes.ids.insert(id) {
            return Err(Reply::ChangedBefore { job: id });
        }
        Ok(())
    }

    fn edit(
        &self,
        view: View<'_>,
        now: Now,
        edit: JobEdit,
        out: &mut Outbox,
    ) -> Result<Vec<Entry>, Reply> {
        let end = |job, edit| {
            view.cluster.state().job(&job).ok_or(Reply::NoSuchJob { job })?;
            Ok([Entry::Edit { job, edit }]
                .into_iter()
                .chain(cron::call_off_runs(view.cluster, &job))
                .collect())
        };
        match edit {
            JobEdit::Submit { job, spec } => self.submission(view, now, job, &spec, out),
            JobEdit::SubmitOnce { job, spec, nowhere_else } => {
                let spec = stored(view.cluster.state(), &job).map_or(*spec, |(_, known)| known);
                let entries = self.submission(view, now, job, &spec, out)?;
                if !nowhere_else {
                    out.request(Change::EndFastPath(now, job));
                }
                Ok(entries)
            }
            JobEdit::SubmitStopped { job, spec } => {
                let mut entries =
                    self.submission(view, now, job, &spec, &mut Outbox::new(view.cluster.me()))?;
                entries.push(Entry::Edit { job, edit: Edit::Stop });
                Ok(entries)
            }
            JobEdit::Update { job, spec, over } => {
                requests::update(view, now, job, &spec, over, out)
            }
            JobEdit::Stop(job) if !gc::is_removed_at_its_end(view.cluster, &job) => {
                end(job, Edit::Stop)
            }
            JobEdit::Stop(job) | JobEdit::Remove(job) => end(job, Edit::Remove),
        }
    }
}

/// The newest spec of a job as it was written.
fn stored(state: &State, job: &JobId) -> Option<(Generation, JobSpec)> {
    let generation = state.job(job).and_then(JobIntent::generation)?;
    Some((generation, state.spec(&generation.spec)?.clone()))
}

/// All bodies of a commit have the same time, which identifies them after a conflict.
fn write_object(
    state: &State,
    now: Now,
    write: ObjectWrite,
    values: &mut Values,
) -> Result<Vec<Entry>, Reply> {
    let (ObjectWrite { name, expected, data, keys }, at) = (write, now.wall);
    let (object, known) = (name.id(), state.object(&name.id()));
    if state.version_of(&name) != expected {
        return Err(Reply::ChangedBefore { job: object.0 });
    }
    let body = Body { object: name, counter: known.map_or(1, Object::next_counter), at, data };
    let (version, bytes) = body.encode().map_err(invalid)?;
    if body.data.is_some()
        && [Kind::Secret, Kind::Config].map(Kind::as_str).contains(&&*body.object.kind)
    {
        values.0.insert(body.object, version);
    }
    let over = known.into_iter().flat_map(Object::heads).map(|(head, _)| head).collect();
    let keys = keys.map(|SealedKeys { sealed, removals }| {
        Record::ObjectKeys(ObjectKeys { object, version, sealed, removals })
    });
    let facts = [Record::ObjectBody(bytes)].into_iter().chain(keys).map(Entry::Fact);
    Ok(facts
        .chain([Entry::EditObject(object, Edit::Submit { generation: version, over, at })])
        .collect())
}

fn invalid(error: impl std::fmt::Display) -> Reply {
    Reply::BadSpec { reason: error.to_string() }
}
