//! Gives members that joined later the keys of existing secrets.
//!
//! Any holder of a key may do so. Holders wait in turn, so that usually only one of them writes;
//! a duplicate costs only space.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use gossip_core::id::NodeId;
use gossip_core::object::{Object, ObjectId, ObjectKeys};
use starling_core::Core;
use starling_core::effect::{Ack, Ask, Reply};
use tokio::time::sleep;

use super::StoredValue;
use crate::agent::Agent;
use crate::error::Gone;
use crate::store::Interest;

/// The least time between two checks, and between the turns of two members.
const INTERVAL: Duration = Duration::from_millis(500);

/// The most turns that a member waits.
const TURNS_MAX: usize = 10;

/// A key that this node holds and some members lack.
struct Share {
    value: StoredValue,
    members: BTreeSet<NodeId>,
    /// The record to write, still without keys.
    record: ObjectKeys,
}

fn pending_share(core: &Core, object: &Object) -> Option<Share> {
    let (version, body) = object.current()?;
    let members = core.state().members_without_key(object.keyring(&version)?);
    if members.is_empty() || core.own_removal().is_some() {
        return None;
    }
    let value = StoredValue::of(core, object).filter(|it| !it.keys.is_empty())?;
    let (sealed, removals) = (BTreeMap::new(), core.state().removals().subjects());
    let record = ObjectKeys { object: body.object.id(), version, sealed, removals };
    Some(Share { value, members, record })
}

/// The objects to check; `None` for all.
type Selection = Option<BTreeSet<ObjectId>>;

fn pending(core: &Core, selection: &Selection) -> Vec<Share> {
    let share = |object| pending_share(core, object);
    match selection {
        Some(ids) => {
            ids.iter().filter_map(|id| core.state().object(id)).filter_map(share).collect()
        }
        None => core.state().objects().filter_map(share).collect(),
    }
}

/// How long this node leaves the work to others. `None` if there is no work.
fn delay(core: &Core, selection: &Selection) -> Option<Duration> {
    let ahead = core.state().nodes().filter(|(node, _)| **node < core.me() && !core.is_lost(node));
    (!pending(core, selection).is_empty()).then(|| ahead.take(TURNS_MAX).map(|_| INTERVAL).sum())
}

/// Runs until the agent stops.
pub(crate) async fn run(agent: Agent) {
    let (mut watch, mut selection) = (agent.store.watch(Interest::Everything), None);
    let forever = async {
        while let Ok(is_done) = reseal(&agent, selection.take()).await {
            sleep(INTERVAL).await;
            if is_done {
                let Ok(changes) = watch.next().await else { return };
                selection =
                    (changes.nodes.is_empty() && !changes.has_lagged).then_some(changes.objects);
            }
        }
    };
    agent.stop.run_until_cancelled(forever).await;
}

/// Returns false if a write was refused, for example on a full disk.
async fn reseal(agent: &Agent, selection: Selection) -> Result<bool, Gone> {
    let first = move |core: &Core, _| delay(core, &selection).map(|wait| (wait, selection));
    let Some((wait, selection)) = agent.store.look(first).await? else { return Ok(true) };
    sleep(wait).await;
    let shares = agent.store.look(move |core, _| pending(core, &selection)).await?;
    for Share { value, members, record } in shares {
        let key = value.decrypt(&agent.facts.key).map(|(key, _)| key);
        let Some(sealed) = key.and_then(|key| key.seal_for(&members).ok()) else {
            tracing::warn!(object = %value.body.object, "cannot seal the key for new members");
            continue;
        };
        let ask = Ask::ShareKeys(Box::new(ObjectKeys { sealed, ..record }));
        if !matches!(agent.store.ask(ask, Ack::Local).await?, Reply::Noted { .. }) {
            return Ok(false);
        }
    }
    Ok(true)
}
