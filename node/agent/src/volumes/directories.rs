//! The one place that creates volume directories, and that checks them before every use.
//!
//! Invariant: a directory is created only for a copy that is recorded as planned, or for a cache.
//! Its identity is on disk before anything uses it. Any other copy without its directory is missing.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self};
use std::os::fd::OwnedFd;
use std::time::Duration;

use gossip_core::volume::{CopyState, Missing, OnDisk, VolumeCopy, anonymous_owner};
use runtime::Mount;
use runtime::volume::Store;
use starling_api::types::Complaint;
use starling_core::Core;
use starling_core::effect::VolumeChange;
use starling_core::ledger::AllocationId;

use super::identity::{self, Holder, Label, Verdict};
use super::{VolumeManager, blocking, change, disk_error, no_copy, summary};
use crate::error::ServiceError;

/// How often all directories are checked, so that `status` is true and waiting tasks recover.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// A copy with the result of its check.
pub(super) struct Checked {
    pub(super) directory: String,
    pub(super) copy: VolumeCopy,
    may_create: bool,
    label: Option<Vec<u8>>,
}

impl Checked {
    /// Updates the copy from the disk. Returns the result if it differs from the record. Blocks.
    fn run(
        &mut self,
        store: &Store,
        expects_labels: bool,
    ) -> io::Result<Option<Result<u64, Missing>>> {
        let Self { directory, copy, .. } = self;
        let mut found = store.identify(directory)?;
        if self.may_create && (found.is_none() || copy.on_disk == OnDisk::Planned) {
            if found.is_none() {
                store.create(directory)?;
            }
            store.sync()?;
            found = store.identify(directory)?;
        }
        let result = match &found {
            None => Err(Missing::Absent),
            Some(found) => match identity::compare(copy, found, expects_labels) {
                _ if self.may_create => Ok(found.fingerprint),
                Verdict::Original => Ok(found.fingerprint),
                Verdict::OriginalUnlessEmpty if store.has_files(directory)? => {
                    Ok(found.fingerprint)
                }
                Verdict::OriginalUnlessEmpty | Verdict::Foreign => Err(Missing::Replaced),
            },
        };
        self.label = found.and_then(|found| found.label);
        Ok(copy.note_check(result).then_some(result))
    }

    /// The directory's name, unless the data is missing.
    fn present(&self, manager: &VolumeManager) -> Result<String, ServiceError> {
        let Some(cause) = self.copy.missing else { return Ok(self.directory.clone()) };
        let message =
            format!("volume {} is missing on {}", self.copy.name, manager.agent.facts.name);
        let complaint = Complaint::new("volume_missing", message).because(cause);
        Err(ServiceError::conflict(complaint.hint("`starling status` shows how to recover it")))
    }
}

fn holder(manager: &VolumeManager) -> Holder {
    (manager.agent.facts.cluster, manager.agent.facts.node)
}

/// Checks these copies, or all if none is named, and records the results.
async fn check_all(
    manager: &VolumeManager,
    ids: BTreeSet<u64>,
) -> Result<BTreeMap<u64, Checked>, ServiceError> {
    let _alone = manager.busy_copies.checking.lock().await;
    let is_survey = ids.is_empty();
    let select = move |core: &Core, _| -> Vec<Checked> {
        let selected = core.volume_copies().iter().filter(|(_, copy)| match copy.state {
            CopyState::Deleting => false,
            _ if copy.mirror.is_some() => false,
            _ if !is_survey => ids.contains(&copy.id),
            // Its task or transfer creates it, and may yet be called off.
            CopyState::Provisional | CopyState::Incoming(_) => copy.on_disk != OnDisk::Planned,
            _ => true,
        });
        let unchecked = |(directory, copy): (&String, &VolumeCopy)| {
            let settings = |namespace: &String| core.state().volume_settings(namespace, &copy.name);
            let is_cache = copy.namespaces.first().and_then(settings).is_some_and(|set| set.cache);
            let may_create = is_cache || copy.on_disk == OnDisk::Planned;
            Checked { directory: directory.clone(), copy: copy.clone(), may_create, label: None }
        };
        selected.map(unchecked).collect()
    };
    let (selected, store) =
        (manager.agent.store.look(select).await?, manager.agent.runtime.volume_store());
    if selected.is_empty() {
        return Ok(BTreeMap::new());
    }
    let creates = selected.iter().any(|one| one.copy.on_disk == OnDisk::Planned);
    let run = move || {
        let (is_labelled, mut all, mut changes) =
            (store.is_labelled()?, Vec::new(), BTreeMap::new());
        for mut one in selected {
            match one.run(&store, is_labelled) {
                // One unreadable directory must not hide the state of the others.
                Err(error) if is_survey => tracing::debug!(%error, one.directory, "cannot check"),
                result => {
                    changes.extend(result?.map(|result| (one.copy.id, result)));
                    all.push(one);
                }
            }
        }
        Ok((store, is_labelled, all, changes))
    };
    let (store, is_labelled, all, changes) =
        blocking(run).await.map_err(|error| disk_error(manager, &error))?;
    let by_id = |all: Vec<Checked>| all.into_iter().map(|one| (one.copy.id, one)).collect();
    if !changes.is_empty()
        && let Err(error) = change(manager, VolumeChange::Checked(changes)).await
    {
        // Existing data stays readable while the journal's disk is full.
        return if creates { Err(error) } else { Ok(by_id(all)) };
    }
    let holder = holder(manager);
    // Without labels the fingerprints still identify the directories, so failures are ignored.
    let write_labels = move || {
        for one in all.iter().filter(|one| one.copy.missing.is_none()) {
            let label = Label::encode(holder, &one.directory, &one.copy);
            if one.label.as_ref() != Some(&label) {
                let _unsupported = store.set_label(&one.directory, &label);
            }
        }
        // The first volume of a new store is as good as a survey.
        if !is_labelled && (is_survey || store.names()?.len() == all.len()) {
            let _unsupported = store.mark_labelled();
        }
        Ok(by_id(all))
    };
    blocking(write_labels).await.map_err(|error| disk_error(manager, &error))
}

pub(super) async fn check(manager: &VolumeManager, id: u64) -> Result<Checked, ServiceError> {
    check_all(manager, BTreeSet::from([id])).await?.remove(&id).ok_or_else(no_copy)
}

/// The directory of a replicated volume. If this fails, the card has withdrawn its tasks.
async fn mounted(manager: &VolumeManager, id: u64) -> Result<String, ServiceError> {
    manager
        .agent
        .store
        .look(move |core, _| core.state().mirror(id).map(drop))
        .await?
        .ok_or_else(no_copy)?;
    if !manager.mirrors.is_mounted(id) {
        manager.mirrors.refresh().await;
    }
    let complaint = Complaint::new(
        "volume",
        format!("the volume is not mounted on {}", manager.agent.facts.name),
    )
    .hint(format!(
        "to read this copy, copy DATA/run/mirrors/{id:016x}/image and use `mount -o loop`"
    ));
    manager
        .mirrors
        .is_mounted(id)
        .then(|| gossip_core::mirror::directory(id))
        .ok_or_else(|| ServiceError::conflict(complaint))
}

/// Without the lease, the page cache could have data that another primary has changed since.
async fn leased(manager: &VolumeManager, id: u64) -> Result<String, ServiceError> {
    let directory = mounted(manager, id).await?;
    if manager.mirrors.has_lease(id).await {
        return Ok(directory);
    }
    let message = format!("the volume's copy on {} may be outdated", manager.agent.facts.name);
    let complaint = Complaint::new("no_lease", message)
        .because("that node does not reach the volume's other nodes")
        .hint("try again on a node that does; if they are gone, see `starling volume promote`");
    Err(ServiceError::conflict(complaint))
}

/// Waits while one of an allocation's replicated volumes is mounted here without its lease.
pub(crate) async fn await_leases(manager: &VolumeManager, allocation: &AllocationId) {
    if !manager.mirrors.is_in_use() {
        return;
    }
    let allocation = allocation.clone();
    let copies = manager.agent.store.look(move |core, _| core.mounted_copies(&allocation)).await;
    for id in copies.into_iter().flatten().flat_map(BTreeMap::into_values) {
        while manager.mirrors.is_mounted(id) && !manager.mirrors.has_lease(id).await {}
    }
}

/// Opens a copy that passes its check.
pub(crate) async fn open(manager: &VolumeManager, id: u64) -> Result<OwnedFd, ServiceError> {
    let directory = match check_all(manager, [id].into()).await?.get(&id) {
        Some(checked) => checked.present(manager)?,
        None => leased(manager, id).await?,
    };
    let store = manager.agent.runtime.volume_store();
    blocking(move || store.open(&directory)).await.map_err(|error| disk_error(manager, &error))
}

/// Fails if a directory from [`open`] is no longer the copy. A walk of it may then have missed data.
pub(crate) async fn check_same(
    manager: &VolumeManager,
    id: u64,
    opened: impl std::os::fd::AsFd,
) -> Result<(), ServiceError> {
    let identity = |found: rustix::fs::Stat| (found.st_dev, found.st_ino);
    let now = rustix::fs::fstat(open(manager, id).await?).map(identity);
    let is_same = now.is_ok() && now == rustix::fs::fstat(opened).map(identity);
    is_same.then_some(()).ok_or_else(|| {
        disk_error(manager, &io::Error::other("it was replaced or mounted again meanwhile"))
    })
}

/// Replaces the name of each volume of a launch by that of its checked directory.
pub(crate) async fn provide(
    manager: &VolumeManager,
    allocation: &AllocationId,
    request: &mut runtime::Launch,
) -> Result<(), ServiceError> {
    let names = request.place.mounts_mut().iter_mut().filter_map(|mount| match mount {
        Mount::Volume { name, .. } => Some(name),
        _ => None,
    });
    let (names, allocation): (Vec<_>, _) = (names.collect(), allocation.clone());
    if names.is_empty() {
        return Ok(());
    }
    let recorded =
        manager.agent.store.look(move |core, _| core.mounted_copies(&allocation)).await?;
    let recorded = recorded.ok_or_else(no_copy)?;
    let ids: BTreeSet<_> = names.iter().filter_map(|name| recorded.get(*name)).copied().collect();
    let checked = if ids.is_empty() { BTreeMap::new() } else { check_all(manager, ids).await? };
    for name in names {
        match recorded.get(name) {
            Some(id) => {
                *name = match checked.get(id) {
                    Some(checked) => checked.present(manager)?,
                    None => mounted(manager, *id).await?,
                }
            }
            None => {
                let created = create_unlisted(manager, name.clone()).await;
                created.map_err(|error| disk_error(manager, &error))?;
            }
        }
    }
    Ok(())
}

/// Creates a sandbox, or an anonymous volume that has no record. It is deleted with its job.
pub(crate) async fn create_unlisted(manager: &VolumeManager, name: String) -> io::Result<()> {
    anonymous_owner(&name).ok_or_else(|| io::Error::other("the volume has no record"))?;
    let store = manager.agent.runtime.volume_store();
    blocking(move || match store.identify(&name)? {
        Some(_) => Ok(()),
        None => store.create(&name).map(drop),
    })
    .await
}

/// Replaces a copy's data all at once, and only if the new data is complete.
/// Without `replace`, only missing data is replaced. Returns the notices for the user.
pub(super) async fn refill(
    manager: &VolumeManager,
    (id, replace): (u64, bool),
    files: super::fill::Fill,
) -> Result<Vec<String>, ServiceError> {
    let _lock = manager.lock_copy(id)?;
    let Checked { directory, copy, .. } = check(manager, id).await?;
    if manager.agent.store.look(move |core, _| core.mounts_any(&BTreeSet::from([id]))).await? {
        let complaint = Complaint::new("in_use", format!("a task is using volume {}", copy.name));
        return Err(ServiceError::conflict(complaint.hint("stop its job first")));
    }
    let (store, name) = (manager.agent.runtime.volume_store(), directory.clone());
    let label = Label::encode(holder(manager), &directory, &copy);
    let staged = blocking(move || store.stage(&name, &label)).await;
    let staged = staged.map_err(|error| disk_error(manager, &error))?;
    let result = async {
        super::fill::run(files, staged).await?;
        swap(manager, (id, replace)).await
    }
    .await;
    discard_staged(manager, directory).await;
    result
}

async fn swap(
    manager: &VolumeManager,
    (id, replace): (u64, bool),
) -> Result<Vec<String>, ServiceError> {
    let Checked { directory, copy, .. } = check(manager, id).await?;
    // A task that is claimed from here on waits for this lock before it mounts anything.
    let _alone = manager.busy_copies.checking.lock().await;
    change(manager, VolumeChange::Refill { id, replace }).await?;
    let store = manager.agent.runtime.volume_store();
    let swap = move || {
        let mut notices = Vec::new();
        if copy.missing.is_some() && store.has_files(&directory)? {
            let aside = store.set_aside(&directory)?;
            notices
                .push(format!("the files that were in its place are in DATA/run/volumes/{aside}"));
        }
        store.swap_staged(&directory)?;
        Ok((store.identify(&directory)?, notices))
    };
    let (found, notices) = blocking(swap).await.map_err(|error| disk_error(manager, &error))?;
    let result = found.map(|found| found.fingerprint).ok_or(Missing::Absent);
    change(manager, VolumeChange::Checked(BTreeMap::from([(id, result)]))).await.map(|()| notices)
}

async fn discard_staged(manager: &VolumeManager, directory: String) {
    let store = manager.agent.runtime.volume_store();
    if let Err(error) = blocking(move || store.discard_staged(&directory)).await {
        tracing::warn!(%error, "cannot delete what an import left");
    }
}

/// Checks all directories now.
pub(super) async fn survey(manager: &VolumeManager) {
    if let Err(error) = check_all(manager, BTreeSet::new()).await {
        tracing::debug!(error = summary(error), "cannot check the volumes");
    }
}

/// Runs until the agent stops.
pub(super) async fn run(manager: VolumeManager) {
    let mut changes = manager.agent.store.changes();
    let forever = async {
        survey(&manager).await;
        let own = manager.agent.store.look(|core, _| core.volume_copies().clone()).await;
        for (directory, copy) in
            own.unwrap_or_default().into_iter().filter(|(_, copy)| copy.mirror.is_none())
        {
            if let Some(_lock) = manager.busy_copies.lock(copy.id) {
                discard_staged(&manager, directory).await;
            }
        }
        while let Ok(is_idle) =
            manager.agent.store.look(|core, _| core.volume_copies().is_empty()).await
        {
            if is_idle && changes.changed().await.is_err() {
                return;
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
            survey(&manager).await;
            if let Err(error) = super::removal::settle(&manager).await {
                tracing::debug!(error = summary(error), "cannot finish the removal of a volume");
            }
        }
    };
    manager.agent.stop.run_until_cancelled(forever).await;
}
