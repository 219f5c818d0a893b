//! Keeps earlier values of secrets, configs and networks for as long as something can run with them.
//!
//! A value is copied to an object of its own before it is replaced or removed. Old replicas and
//! rollbacks read that copy. A removal that turns out to have met a concurrent use is undone from it.

use std::time::Duration;

use gossip_core::object::{Kind, ObjectName};
use gossip_core::object_ref::{ObjectRef, Retained};
use gossip_core::spec::{JobKind, JobSpec};
use starling_core::Core;

use super::StoredValue;
use super::write::store_managed;
use crate::agent::Agent;
use crate::error::ServiceError;
use crate::store::Reader;
use crate::usage::{Ignoring, Item, Usage, confirm};

/// The least time between two reviews.
const INTERVAL: Duration = Duration::from_secs(2);

/// The value that a task of this spec gets, and the kind that it is stored as.
pub(super) fn value_for(
    core: &Core,
    spec: &JobSpec,
    reference: &ObjectRef,
) -> Option<(Kind, StoredValue)> {
    let name = reference.object(&spec.namespace);
    let retained =
        |why: Retained| Some((Kind::Retained, StoredValue::named(core, &why.object(&name))?));
    let own = retained(Retained::Version(reference.version));
    own.filter(|_| spec.kind == JobKind::Service)
        .or_else(|| Some((reference.kind, StoredValue::named(core, &name)?)))
        .or_else(|| retained(Retained::Removed))
}

/// Keeps the current value for the services that have it.
pub(crate) async fn before_update(
    agent: &Agent,
    kind: Kind,
    name: &ObjectName,
) -> Result<(), ServiceError> {
    let original = name.clone();
    let wanted = move |reader @ Reader { core, .. }: Reader<'_>| {
        let state = core.state();
        let versions = state.version_of(&original).into_iter().flat_map(|now| [Some(now), None]);
        let mut copies: Vec<_> =
            versions.map(|version| Retained::Version(version).object(&original)).collect();
        copies.retain(|copy| state.version_of(copy).is_none());
        let items: Vec<_> = copies.iter().cloned().map(Item::Object).collect();
        let usage = Usage::of_items(reader, &items);
        copies.retain(|copy| usage.is_used(&Item::Object(copy.clone())));
        copies
    };
    for retained in agent.store.read(wanted).await? {
        copy_value(agent, (kind, name), (Kind::Retained, retained)).await?;
    }
    Ok(())
}

/// Keeps the value unless all members confirm that it is unused. Returns a notice if it does.
pub(crate) async fn before_removal(
    agent: &Agent,
    usage: &Usage,
    kind: Kind,
    name: &ObjectName,
) -> Result<Option<String>, ServiceError> {
    let item = Item::Object(name.clone());
    if !usage.is_used(&item)
        && confirm::ask(agent, &vec![item.clone()], |_| true).await?.unconfirmed(&item).is_empty()
    {
        return Ok(None);
    }
    copy_value(agent, (kind, name), (Kind::Retained, Retained::Removed.object(name))).await?;
    Ok(Some(format!("{name} returns if a rollback or an unreachable member needs it")))
}

/// Does nothing if this node cannot decrypt the value: replacing such a value must stay possible.
async fn copy_value(
    agent: &Agent,
    (kind, from): (Kind, &ObjectName),
    to: (Kind, ObjectName),
) -> Result<(), ServiceError> {
    let from = from.clone();
    let stored = agent.store.look(move |core, _| StoredValue::named(core, &from)).await?;
    match stored.and_then(|stored| stored.plaintext(kind, &agent.facts.key)) {
        Some(value) => store_managed(agent, to.0, to.1, Some(&value)).await,
        None => Ok(()),
    }
}

#[derive(Default)]
struct Review {
    /// Removed objects that have a user.
    restore: Vec<(Kind, ObjectName)>,
    /// Retained values, each with the item that no member may use if it is to go.
    unused: Vec<(ObjectName, Item)>,
}

/// Of the reachable members, the one with the lowest id does the work.
fn review(reader: Reader<'_>) -> Review {
    let core = reader.core;
    let (state, mut review) = (core.state(), Review::default());
    if core.role_candidates(|_| true).first() != Some(&core.me()) {
        return review;
    }
    let retained = || state.objects_of(Kind::Retained).filter_map(|object| object.current());
    let names = retained().flat_map(|(_, body)| {
        let original = Retained::original(&body.object).map(|(_, original)| original);
        original.into_iter().chain([body.object.clone()])
    });
    let usage = Usage::of_items(reader, &Vec::from_iter(names.map(Item::Object)));
    for (_, body) in retained() {
        let Some((kind, original)) = Retained::original(&body.object) else { continue };
        let is_removed = state.version_of(&original).is_none();
        let is_removal = body.object == Retained::Removed.object(&original);
        let needed = if is_removal && is_removed { &original } else { &body.object };
        let item = Item::Object(needed.clone());
        let is_forced =
            is_removed && state.version_of(&Retained::Removed.object(&original)).is_none();
        // As in Docker, a stopped container does not keep its network.
        let ignoring = if kind == Kind::Network { Ignoring::Inactive } else { Ignoring::Rollbacks };
        if is_removal && is_removed && usage.users_but(&item, ignoring).count() > 0 {
            review.restore.push((kind, original));
        } else if is_forced || !usage.is_used(&item) {
            review.unused.push((body.object.clone(), item));
        }
    }
    review.unused.truncate(confirm::ITEMS_MAX);
    review
}

/// Returns whether nothing is left waiting.
async fn settle(agent: &Agent) -> Result<bool, ServiceError> {
    let look = |reader @ Reader { core, .. }: Reader<'_>| {
        (review(reader), confirm::all_are_reachable(core))
    };
    let (Review { restore, unused }, can_confirm) = agent.store.read(look).await?;
    for (kind, original) in restore {
        tracing::info!(%original, "restoring a removed value that is in use");
        let retained = Retained::Removed.object(&original);
        copy_value(agent, (Kind::Retained, &retained), (kind, original)).await?;
    }
    if can_confirm {
        let items = unused.iter().map(|(_, item)| item.clone()).collect();
        let answers = confirm::ask(agent, &items, |_| true).await?;
        for (retained, item) in &unused {
            if answers.unconfirmed(item).is_empty() {
                store_managed(agent, Kind::Retained, retained.clone(), None).await?;
            }
        }
    }
    Ok(unused.is_empty())
}

/// Runs until the agent stops.
pub(super) async fn run(agent: Agent) {
    let mut changes = agent.store.changes();
    let forever = async {
        loop {
            tokio::time::sleep(INTERVAL).await;
            let is_done = settle(&agent).await.unwrap_or_else(|error| {
                tracing::debug!(error = error.one_line(), "cannot update the retained values");
                false
            });
            if is_done && changes.changed().await.is_err() {
                return;
            }
        }
    };
    agent.stop.run_until_cancelled(forever).await;
}
