//! Writes a version of an object, and starts a rolling update of the services that use it.
//!
//! Both are one append, so a crash cannot store the value and lose the updates. The core only ever
//! sees the ciphertext of a secret.

use std::collections::BTreeSet;

use gossip_core::fact::{Entry, RETENTION, Record};
use gossip_core::id::JobId;
use gossip_core::intent::Edit;
use gossip_core::object::{Body, Object, ObjectKeys, ObjectName};
use gossip_core::slot::Generation;
use gossip_core::state::State;

use super::Jobs;
use super::requests::go_to;
use crate::cluster::Cluster;
use crate::effect::{Now, Reply};
use crate::outbox::Outbox;

impl Jobs {
    /// The entries to append. Refuses a body that is not the object's next version. The caller
    /// updates the `spared` services itself.
    pub(crate) fn write_object(
        &self,
        cluster: &Cluster,
        now: Now,
        body: &Body,
        keys: Option<ObjectKeys>,
        spared: &BTreeSet<JobId>,
        out: &mut Outbox,
    ) -> Result<Vec<Entry>, Reply> {
        let id = body.object.id();
        let known = cluster.state().object(&id);
        let (generation, bytes) = body.encode().map_err(invalid)?;
        // Recreating an object restarts nothing: its users either have a value or wait for one.
        let restarts = match body.data.as_ref().and(known).and_then(Object::current) {
            Some(_) => restarts(cluster.state(), (&body.object, generation), spared)?,
            None => Vec::new(),
        };
        if body.counter != known.map_or(1, Object::next_counter)
            || self.is_writing(id.0)
            || restarts.iter().any(|(job, ..)| self.is_writing(*job))
        {
            return Err(Reply::ChangedBefore { job: id.0 });
        }
        let over = known.into_iter().flat_map(Object::heads).map(|(version, _)| version).collect();
        let mut entries = vec![Entry::Fact(Record::ObjectBody(bytes))];
        entries.extend(keys.map(Record::ObjectKeys).map(Entry::Fact));
        entries.push(Entry::EditObject(id, Edit::Submit { generation, over, at: now.wall }));
        for (job, generation, blob) in restarts {
            entries.extend(go_to(cluster, now, job, generation, blob, out));
        }
        Ok(entries)
    }
}

/// The next generation and spec of each service that uses `object`. A service with a conflict is
/// left out, because a new generation would resolve the conflict unasked.
fn restarts(
    state: &State,
    (object, version): (&ObjectName, Generation),
    spared: &BTreeSet<JobId>,
) -> Result<Vec<(JobId, Generation, Vec<u8>)>, Reply> {
    let mut all = Vec::new();
    for (job, _) in state.services().filter(|(_, spec)| spec.objects().any(|it| it == *object)) {
        let intent = state.job(job).filter(|it| it.latest().count() == 1 && !spared.contains(job));
        let Some(current) = intent.and_then(|it| it.generation()) else { continue };
        let Some(old) = state.spec(&current.spec) else { continue };
        let mut spec = old.clone();
        spec.update.anew = spec.update.anew.wrapping_add(1);
        spec.update.went_back = None;
        if state.level() >= RETENTION {
            spec.set_versions(
                |name| if name == object { Some(version) } else { old.version_of(name) },
            );
        }
        let (spec, blob) = spec.to_blob().map_err(invalid)?;
        all.push((*job, Generation { counter: current.counter.saturating_add(1), spec }, blob));
    }
    Ok(all)
}

fn invalid(error: impl std::fmt::Display) -> Reply {
    Reply::BadSpec { reason: error.to_string() }
}
