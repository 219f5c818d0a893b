//! Creates replicated volumes on this node, and converts them from and to plain ones.
//!
//! Each has one commit point: the write or deletion of the mirror's object. Before it the old data is
//! the volume, and after it the new.

use std::collections::BTreeSet;
use std::fs::File;
use std::os::fd::{AsFd as _, OwnedFd};
use std::path::PathBuf;
use std::time::Duration;

use gossip_core::mirror::{Mirror, Replication, object};
use gossip_core::volume::VolumeCopy;
use mirror::{Draft, Store};
use runtime::volume::Snapshot;
use starling_api::types::Complaint;
use starling_core::Core;
use starling_core::effect::{Ack, VolumeChange};

use super::calls::client;
use super::elastic;
use crate::error::{Gone, ServiceError};
use crate::host::clock::wall_now;
use crate::host::usage::Space;
use crate::objects::values;
use crate::store::Commit;
use crate::volumes::fill::{self, Fill, RESERVE_BYTES};
use crate::volumes::{Name, VolumeManager, blocking, change, directories, disk_error, on_disk};

const POLL_EVERY: Duration = Duration::from_millis(50);
/// How long the mirrors may take to drop the replicas.
const SHRINK_WITHIN: Duration = Duration::from_secs(20);

/// What a new mirror starts with.
pub(in crate::volumes) enum Content {
    New(Fill),
    /// It takes the place of that mirror.
    Replacing(u64, Fill),
    /// The files of this plain copy.
    Converted(u64),
}

pub(in crate::volumes) async fn build(
    manager: &VolumeManager,
    (namespace, name): Name,
    replication: Replication,
    content: Content,
) -> Result<(), ServiceError> {
    let (store, id, me) = (client(manager)?.store, rand::random(), manager.agent.facts.node);
    let replaces = if let Content::Converted(copy) = content { Some(copy) } else { None };
    let replaced = if let Content::Replacing(old, _) = content { Some(old) } else { None };
    let (own_name, wanted) = (name.clone(), replication);
    let replication = match manager
        .agent
        .store
        .look(move |core, _| wanted.is_elastic || elastic::applies_to(core, &own_name))
        .await?
    {
        true => elastic::on_disk(
            wanted,
            store.space().map_err(|error| disk_error(manager, &error))?.total,
        ),
        false => wanted,
    };
    let mirror =
        Mirror { id, namespace, name, replication, created: wall_now(), replaces, move_to: None };
    let own = mirror.clone();
    let allowed = manager.agent.store.look(move |core, _| core.mirror_allowance(&own)).await?;
    let limit = replication.is_elastic.then(|| allowed.unwrap_or(u64::MAX));
    let (draft_lock, _source) = (
        manager.busy_copies.lock(id),
        replaces.or(replaced).map(|copy| manager.lock_copy(copy)).transpose()?,
    );
    let (drafts, mut commit) = (store.clone(), Commit::default());
    let prepared = async {
        let draft =
            blocking(move || drafts.draft(id, replication.size, limit)).await.map_err(|error| {
                match error.kind() {
                    std::io::ErrorKind::StorageFull => no_space(error),
                    _ => disk_error(manager, &error),
                }
            })?;
        let is_full = || {
            Space::under(&draft.root())
                .is_some_and(|space| space.percent_used >= 95 || space.is_full())
        };
        write(manager, &draft, content).await.map_err(|error| {
            if is_full() { no_space("the files need a larger size") } else { error }
        })?;
        on_disk(manager, move || draft.finish(me, replication.min_copies)).await?;
        commit.put(object(id), None, Some(&mirror))?;
        if let Some(old) = replaced {
            drop_replicas(manager, old).await?;
            change(manager, VolumeChange::Converting(old, true)).await?;
            // A job may have started meanwhile.
            manager
                .refill_node(
                    &manager.volume(&(mirror.namespace.clone(), mirror.name.clone())).await?,
                    None,
                )
                .await?;
        }
        let look = move |core: &Core, _| {
            core.state()
                .mirror_named(&mirror.namespace, &mirror.name)
                .map(|old| (old.id, core.state().version_of(&old.object())))
        };
        match manager.agent.store.look(look).await? {
            Some((old, version)) if Some(old) == replaced => {
                commit.put(object(old), version, None::<Mirror>)
            }
            Some(_) => Err(ServiceError::conflict(Complaint::new(
                "name_taken",
                "the volume was created meanwhile",
            ))),
            None => Ok(()),
        }
    };
    if let Err(error) = prepared.await {
        let _discarded_later = on_disk(manager, move || store.discard_draft(id)).await;
        if let Some(old) = replaced {
            edit(manager, old, move |_, own| own.replication = wanted).await?;
        }
        if let Some(copy) = replaces.or(replaced) {
            change(manager, VolumeChange::Converting(copy, false)).await?;
        }
        return Err(error);
    }
    // A commit that fails on a full disk may yet be written, so the draft and the stop stay until a restart.
    let result =
        manager.agent.commit(&manager.agent.own_principal(), commit, Ack::Replicated).await;
    result.map(drop).map_err(|error| {
        std::mem::forget(draft_lock);
        error.hint("free disk space on that node, and restart its agent")
    })
}

fn no_space(why: impl ToString) -> ServiceError {
    ServiceError::conflict(
        Complaint::new("no_space", "the replicated volume does not fit")
            .hint("free disk space, or give a volume with a fixed size a larger one"),
    )
    .because(why)
}

async fn write(
    manager: &VolumeManager,
    draft: &Draft,
    content: Content,
) -> Result<(), ServiceError> {
    let path = draft.data();
    let target = on_disk(manager, move || File::open(path)).await?.into();
    match content {
        Content::New(files) | Content::Replacing(_, files) => fill::run(files, target).await,
        Content::Converted(copy) => {
            let snapshot = prepare(manager, copy, draft.root().join("pool"), 0).await?;
            finish(manager, copy, snapshot, target).await
        }
    }
}

/// Copies most of the data while the tasks run.
async fn prepare(
    manager: &VolumeManager,
    id: u64,
    pool: PathBuf,
    reserve: u64,
) -> Result<Snapshot, ServiceError> {
    let source = directories::open(manager, id).await?;
    on_disk(manager, move || {
        Snapshot::new(source, pool, reserve)
            .and_then(|snapshot| snapshot.prepare().map(|()| snapshot))
    })
    .await
}

/// Stops the tasks and copies the rest.
async fn finish(
    manager: &VolumeManager,
    id: u64,
    snapshot: Snapshot,
    target: OwnedFd,
) -> Result<(), ServiceError> {
    change(manager, VolumeChange::Converting(id, true)).await?;
    while manager.agent.store.look(move |core, _| core.mounts_any(&[id].into())).await? {
        tokio::time::sleep(POLL_EVERY).await;
    }
    let snapshot = on_disk(manager, move || snapshot.capture(None).map(|_| snapshot)).await?;
    directories::check_same(manager, id, snapshot.source()).await?;
    on_disk(manager, move || {
        snapshot.finish(target.as_fd())?;
        drop(snapshot);
        Ok(rustix::fs::syncfs(target)?)
    })
    .await
}

/// Publishes the drafts whose object exists, and deletes those that a crash left without one. Returns
/// the others. The daemon must not open their volumes.
pub(super) async fn settle_drafts(
    manager: &VolumeManager,
    store: &Store,
) -> Result<BTreeSet<u64>, Gone> {
    for id in store.drafts() {
        let (lock, store) = (manager.busy_copies.lock(id), store.clone());
        let (is_known, is_rescued) = manager
            .agent
            .store
            .look(move |core, _| (core.state().mirror(id).is_some(), core.is_rescued()))
            .await?;
        if is_known || (lock.is_some() && !is_rescued) {
            let _tried_again = on_disk(manager, move || {
                if is_known { store.publish(id) } else { store.discard_draft(id) }
            })
            .await;
        }
    }
    Ok(store.drafts())
}

pub(super) async fn edit(
    manager: &VolumeManager,
    id: u64,
    edit: impl Fn(&Core, &mut Mirror) + Clone + Send + 'static,
) -> Result<(), ServiceError> {
    let next = move |core: &Core| {
        let mut mirror = core.state().mirror(id).cloned().ok_or_else(crate::volumes::no_copy)?;
        edit(core, &mut mirror);
        Ok(Some(mirror))
    };
    values::update(
        &manager.agent,
        &manager.agent.own_principal(),
        object(id),
        Ack::Replicated,
        next,
    )
    .await
    .map(drop)
}

pub(super) async fn delete(manager: &VolumeManager, id: u64) -> Result<(), ServiceError> {
    values::put(
        &manager.agent,
        &manager.agent.own_principal(),
        object(id),
        Ack::Replicated,
        None::<Mirror>,
    )
    .await
    .map(drop)
}

/// Precedes the deletion of a mirror whose volume lives on. A replica could otherwise take over behind
/// a partition, and its writes would be deleted. This needs the voters' majority.
async fn drop_replicas(manager: &VolumeManager, id: u64) -> Result<(), ServiceError> {
    edit(manager, id, |_, mirror| {
        (mirror.replication.copies, mirror.replication.min_copies, mirror.move_to) = (1, 1, None)
    })
    .await?;
    await_sole_copy(manager, id).await
}

async fn await_sole_copy(manager: &VolumeManager, id: u64) -> Result<(), ServiceError> {
    let mut status = manager.mirrors.status.subscribe();
    let alone = status.wait_for(|all| {
        all.get(&id)
            .and_then(|status| status.record.as_ref())
            .is_some_and(|record| record.holders.iter().eq([&manager.agent.facts.node]))
    });
    let complaint =
        Complaint::new("volume", "the volume is changing its primary, or that has no majority")
            .hint("try again when `starling status` shows no warning for it");
    tokio::time::timeout(SHRINK_WITHIN, alone)
        .await
        .map(drop)
        .map_err(|_late| ServiceError::conflict(complaint))
}

/// Makes it a plain volume of this node, which must be its primary.
pub(super) async fn dissolve(manager: &VolumeManager, mirror: Mirror) -> Result<(), ServiceError> {
    let (id, me, _source) = (mirror.id, manager.agent.facts.node, manager.lock_copy(mirror.id)?);
    let plain = VolumeCopy::new(&me, &mirror.name, wall_now()).in_namespace(&mirror.namespace, 0);
    let (plain_id, (lock, target)) = (plain.id, fill::begin(manager, plain).await?);
    let snapshot =
        prepare(manager, id, manager.agent.runtime.volume_store().scratch_path(), RESERVE_BYTES)
            .await?;
    let copied = async {
        drop_replicas(manager, id).await?;
        finish(manager, id, snapshot, target).await?;
        await_sole_copy(manager, id).await?;
        change(manager, VolumeChange::Accept(plain_id)).await
    };
    let Err(error) = copied.await else { return delete(manager, id).await };
    drop(lock);
    edit(manager, id, move |_, own| own.replication = mirror.replication).await?;
    change(manager, VolumeChange::Converting(id, false)).await.and(Err(error))
}
