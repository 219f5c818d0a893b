//! Deletes the writable layers and anonymous volumes of removed jobs, except the volumes that were kept.
//!
//! A member that was unreachable may have started such a job again, so the members are asked first.

use std::collections::BTreeSet;
use std::time::Duration;

use gossip_core::id::JobId;
use gossip_core::spec::JobSpec;
use gossip_core::volume::{CopyState, anonymous_owner};

use super::Launcher;
use crate::error::ServiceError;
use crate::store::Reader;
use crate::usage::{Item, Usage, confirm};
use crate::volumes::removal;

/// The least time between two searches.
const INTERVAL: Duration = Duration::from_secs(2);

/// How soon storage that waits for a member is looked at again if nothing changes.
const RETRY_AFTER: Duration = Duration::from_secs(10);

/// Runs until the agent stops.
pub(crate) async fn run(launcher: Launcher) {
    let mut changes = launcher.agent.store.changes();
    let forever = async {
        loop {
            let is_done = collect(&launcher).await.unwrap_or_else(|error| {
                tracing::warn!(
                    error = error.one_line(),
                    "cannot delete the storage of removed jobs"
                );
                false
            });
            tokio::time::sleep(INTERVAL).await;
            let limit = if is_done { Duration::MAX } else { RETRY_AFTER };
            if let Ok(Err(_stopped)) = tokio::time::timeout(limit, changes.changed()).await {
                return;
            }
        }
    };
    launcher.agent.stop.run_until_cancelled(forever).await;
}

#[derive(Default)]
struct Garbage {
    /// The ids of recorded anonymous volumes.
    copies: Vec<u64>,
    /// Origins whose jobs nobody can start again.
    ephemeral: Vec<JobId>,
    restartable: Vec<JobId>,
    /// Origins with a volume that stays. They lose only their layers.
    keeping: BTreeSet<JobId>,
    can_confirm: bool,
}

fn garbage(
    reader: Reader<'_>,
    mut owners: BTreeSet<JobId>,
    with_layer: &BTreeSet<String>,
) -> Garbage {
    let (core, state) = (reader.core, reader.core.state());
    let recorded = || {
        core.volume_copies().values().filter_map(|copy| Some((anonymous_owner(&copy.name)?, copy)))
    };
    owners.extend(recorded().map(|(origin, _)| origin));
    // An unknown job is not a removed one: the journal may still be catching up.
    let is_gone = |job: &JobId| {
        state.job(job).is_some_and(|intent| intent.removed)
            && core.allocations().keys().all(|id| id.slot.job != *job)
    };
    owners.retain(|origin| state.lineage(origin).iter().all(is_gone));
    if owners.is_empty() {
        return Garbage::default();
    }
    let volumes = recorded().filter(|(origin, _)| owners.contains(origin));
    let volumes = volumes.map(|(_, copy)| removal::item(copy));
    let items: Vec<_> = owners.iter().copied().map(Item::Storage).chain(volumes).collect();
    let usage = Usage::of_items(reader, &items);
    let unused = recorded().filter(|(origin, copy)| {
        owners.contains(origin)
            && copy.state != CopyState::Deleting
            && !copy.inherited
            && !usage.is_used(&removal::item(copy))
    });
    let copies = unused.map(|(_, copy)| copy.id).collect();
    // The runtime deletes all directories of an owner, so the recorded ones must be gone first.
    let mut keeping = BTreeSet::new();
    for (origin, copy) in recorded() {
        if copy.inherited && with_layer.contains(&origin.to_string()) {
            keeping.insert(origin);
        } else {
            owners.remove(&origin);
        }
    }
    owners.retain(|origin| !usage.is_used(&Item::Storage(*origin)));
    let is_ephemeral = |spec: &JobSpec| spec.remove || spec.run_of.is_some();
    let (ephemeral, restartable) = owners
        .into_iter()
        .partition(|origin| state.spec_of(origin).is_some_and(|(_, spec)| is_ephemeral(spec)));
    Garbage {
        copies,
        ephemeral,
        restartable,
        keeping,
        can_confirm: confirm::all_are_reachable(core),
    }
}

/// Returns whether nothing is left waiting.
async fn collect(launcher: &Launcher) -> Result<bool, ServiceError> {
    let failed = |error| crate::volumes::disk_error(&launcher.volumes, &error);
    let owners = launcher.agent.runtime.storage_owners().await.map_err(failed)?;
    let owners = owners.iter().filter_map(|owner| owner.parse().ok()).collect();
    let with_layer = launcher.agent.runtime.layer_owners().await.map_err(failed)?;
    let Garbage { copies, ephemeral: mut doomed, mut restartable, keeping, can_confirm } =
        launcher.agent.store.read(move |reader| garbage(reader, owners, &with_layer)).await?;
    if can_confirm {
        let asked = restartable.len().min(confirm::ITEMS_MAX);
        let items = restartable[..asked].iter().copied().map(Item::Storage).collect();
        let answers = confirm::ask(&launcher.agent, &items, |_| true).await?;
        let is_unused =
            |origin: &mut JobId| answers.unconfirmed(&Item::Storage(*origin)).is_empty();
        doomed.extend(restartable.extract_if(..asked, is_unused));
    } else if !restartable.is_empty() && crate::images::is_short(&launcher.agent.facts.data) {
        // The layers of removed jobs must not fill the disk while a member is away.
        let with_data = launcher.agent.runtime.volume_owners().await.map_err(failed)?;
        doomed
            .extend(restartable.extract_if(.., |origin| !with_data.contains(&origin.to_string())));
    }
    let layers: BTreeSet<_> = doomed
        .extract_if(.., |origin| keeping.contains(origin))
        .map(|origin| origin.to_string())
        .collect();
    if !layers.is_empty() {
        launcher.agent.runtime.remove_layers(layers).await.map_err(failed)?;
    }
    if !doomed.is_empty() {
        let owners = doomed.iter().map(JobId::to_string).collect();
        launcher.agent.runtime.remove_storage(owners).await.map_err(failed)?;
    }
    for id in copies {
        removal::retire(&launcher.volumes, id).await?;
    }
    Ok(restartable.is_empty())
}
