//! Removes this node's copies without destroying what an unreachable member has started to use.
//!
//! ```text
//! Current ─▶ Deleting, unconfirmed ──all confirm──▶ Deleting ─▶ deleted by housekeeping
//!    ▲                │
//!    └──one of them uses it
//! ```

use std::collections::BTreeSet;

use gossip_core::spec::DEFAULT_NAMESPACE;
use gossip_core::volume::VolumeCopy;
use starling_core::effect::VolumeChange;

use super::{VolumeManager, change, directories};
use crate::error::ServiceError;
use crate::store::Reader;
use crate::usage::{Item, Usage, confirm};

pub(crate) fn item(copy: &VolumeCopy) -> Item {
    Item::volume(copy.namespaces.first().map_or(DEFAULT_NAMESPACE, String::as_str), &copy.name)
}

/// Removes a copy that has no user here. Its data stays until all members agree.
pub(crate) async fn retire(manager: &VolumeManager, id: u64) -> Result<(), ServiceError> {
    let item = item(&directories::check(manager, id).await?.copy);
    let answers = confirm::ask(&manager.agent, &vec![item.clone()], |_| true).await?;
    change(manager, VolumeChange::Retire(id, answers.unconfirmed(&item))).await
}

/// Asks the members that have returned, and reinstates the copies that they use.
pub(super) async fn settle(manager: &VolumeManager) -> Result<(), ServiceError> {
    let pending = |reader @ Reader { core, .. }: Reader<'_>| {
        let due = core.volume_copies().values().filter(|copy| !copy.unconfirmed.is_empty());
        let due: Vec<_> = due.take(confirm::ITEMS_MAX).cloned().collect();
        let items: Vec<_> = due.iter().map(item).collect();
        (!due.is_empty()).then(|| (due, Usage::of_items(reader, &items), items))
    };
    let Some((copies, usage, items)) = manager.agent.store.read(pending).await? else {
        return Ok(());
    };
    let awaited: BTreeSet<_> = copies.iter().flat_map(|copy| &copy.unconfirmed).copied().collect();
    let answers = confirm::ask(&manager.agent, &items, |node| awaited.contains(node)).await?;
    for (copy, item) in copies.iter().zip(&items) {
        // A user that another member accepted came after the removal, and means a new volume.
        let authors: BTreeSet<_> =
            usage.users(item).flat_map(|user| &user.authors).copied().collect();
        let next = match authors.is_disjoint(&copy.unconfirmed) {
            true => VolumeChange::Retire(copy.id, &answers.unconfirmed(item) & &copy.unconfirmed),
            false => VolumeChange::Reinstate(copy.id),
        };
        change(manager, next).await?;
    }
    Ok(())
}
