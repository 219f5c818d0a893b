//! The one watcher of all containers. It removes those with `--rm` once they have exited, and repairs
//! documents after concurrent changes. It works from the state, so a restart loses nothing.

use std::collections::BTreeSet;
use std::time::Duration;

use starling_api::frameworks::document::Collection;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::{Container, Containers, find};
use crate::access::Principal;
use crate::error::{ErrorKind, Gone, ServiceError};
use crate::store::commit::displaced_by;
use crate::store::{Changes, Interest, Reader};

/// How long a removal waits for attached clients to read the last output.
const READ_WITHIN: Duration = Duration::from_secs(3600);
/// Lets the rest of another node's log arrive before a repair.
const REPAIR_DELAY: Duration = Duration::from_secs(1);
const RETRY_AFTER: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Chore {
    RemoveExited,
    /// Its job was removed concurrently with a change of its document, or by a released agent.
    RemoveOrphan,
    /// Another container has the same key.
    Separate,
    /// Its program has exited after a `docker update`.
    FinishUpdate,
}

/// What this node must do for a container.
fn chore(reader: Reader<'_>, agent: &Principal, id: &str) -> Option<(Chore, Container)> {
    let (state, document) = (reader.core.state(), reader.documents.get(id)?);
    let container = || find::with_job(reader, agent, document);
    let is_orphan = reader.removed_job_of(document).is_some();
    if is_orphan || displaced_by(document).next().is_some() {
        let repair = if is_orphan { Chore::RemoveOrphan } else { Chore::Separate };
        return reader.leads(id).then_some(repair).zip(container());
    }
    if let Some(updated) = document
        .record()?
        .update
        .as_ref()
        .and_then(|_| container())
        .filter(|found| super::update::due(found).is_some())
    {
        return (updated.task.as_ref()?.view.node == Some(reader.core.me()))
            .then_some((Chore::FinishUpdate, updated));
    }
    let exited = document
        .record()?
        .is_removed_at_exit()
        .then(container)?
        .filter(|container| !container.is_active())?;
    let job = exited.job.as_ref()?.view.id;
    if document.record()?.restarts == Some(job) {
        return None;
    }
    // The clients that are attached to it are on the node that started it.
    let starter = state.job(&job)?.authors.values().next();
    let starter = starter.filter(|node| !reader.core.is_lost(node) && !state.is_out(node));
    starter
        .map_or_else(|| reader.leads(id), |node| *node == reader.core.me())
        .then_some((Chore::RemoveExited, exited))
}

/// Runs until the agent stops.
pub(crate) async fn run(containers: Containers) -> Result<(), Gone> {
    let (mut watch, mut under_way, mut busy) =
        (containers.agent.store.watch(Interest::Everything), JoinSet::new(), BTreeSet::new());
    // `None` stands for all containers.
    let mut changed: Option<Vec<String>> = None;
    loop {
        if changed.as_ref().is_none_or(|ids| !ids.is_empty()) {
            let agent = containers.agent.own_principal();
            let due = move |reader: Reader<'_>| {
                let all = || {
                    reader
                        .documents
                        .list(Collection::Containers, None)
                        .map(|document| document.id().to_owned())
                        .collect()
                };
                changed
                    .unwrap_or_else(all)
                    .iter()
                    .filter_map(|id| chore(reader, &agent, id))
                    .collect::<Vec<_>>()
            };
            for (chore, container) in containers.agent.store.read(due).await? {
                if busy.insert(container.id.clone()) {
                    under_way.spawn(attempt(containers.clone(), chore, container));
                }
            }
        }
        changed = tokio::select! {
            changes = watch.next() => containers_of(changes?),
            Some(Ok(id)) = under_way.join_next() => busy.take(&id).map(|id| vec![id]),
        };
    }
}

/// A change of the members may make this node responsible for any container.
fn containers_of(changes: Changes) -> Option<Vec<String>> {
    let containers =
        changes.documents.into_iter().filter(|(name, _)| name.collection == Collection::Containers);
    (!changes.has_lagged && changes.nodes.is_empty())
        .then(|| containers.map(|(_, id)| id).collect())
}

/// Returns the id of the container, which is then checked again.
async fn attempt(containers: Containers, chore: Chore, container: Container) -> String {
    if let Err(error) = perform(&containers, chore, &container).await
        && error.kind() != ErrorKind::NotFound
    {
        tracing::warn!(
            container.name,
            ?chore,
            error = error.one_line(),
            "cannot update a container"
        );
        tokio::time::sleep(RETRY_AFTER).await;
    }
    container.id
}

async fn perform(
    containers: &Containers,
    planned: Chore,
    container: &Container,
) -> Result<(), ServiceError> {
    let (console, agent) = (containers.console_of(container), containers.agent.own_principal());
    if planned == Chore::RemoveExited {
        let _late = timeout(READ_WITHIN, console.started.closed()).await;
    } else if planned != Chore::FinishUpdate {
        tokio::time::sleep(REPAIR_DELAY).await;
    }
    console.starting.closed().await;
    let locked = containers.lock_container(&agent, container).await?;
    let (caller, id) = (agent.clone(), container.id.clone());
    let job = |container: &Container| container.job.as_ref().map(|job| job.view.id);
    let due = containers.agent.store.read(move |reader| chore(reader, &caller, &id)).await?;
    if due.is_none_or(|(chore, now)| chore != planned || job(&now) != job(container))
        || !console.starting.is_closed()
    {
        return Ok(());
    }
    match (planned, &locked.record) {
        (Chore::FinishUpdate, _) => containers.finish_update(&agent, &locked).await,
        (Chore::Separate, Some(record)) => {
            containers.update_container(&agent, &locked, record, None).await
        }
        _ => containers.remove_locked(&agent, &locked, true).await,
    }
}
