//! Alert receivers, and which node sends to them.
//!
//! The sender keeps its role while it is reachable and can deliver. It replicates what is firing and
//! what is queued, so that its successor continues there. Each side of a partition has a sender.
//!
//! Invariant: a receiver's URL appears in no reply, log line or error.

mod damping;
mod delivery;
mod payload;
mod queue;
mod sender;
mod silence;
pub(super) mod test_message;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use gossip_core::id::NodeId;
use gossip_core::object::{Kind, ObjectName};
use gossip_core::sign::Key;
use gossip_core::slot::Generation;
use starling_api::types::monitoring::{AddAlert, AlertView, Receiver};
use starling_api::types::{Accepted, Complaint};
use starling_core::Core;
use starling_core::effect::{Ack, Now};
use starling_core::problems::{Code, Condition};
use starling_core::view::Listing;

use self::queue::{Progress, Queue};
use super::{Problems, REPLY_BYTES_MAX, locked};
use crate::access::Principal;
use crate::agent::Agent;
use crate::error::{ErrorKind, Gone, ServiceError};
use crate::objects::StoredValue;
use crate::objects::write::Write;
use crate::peer;
use crate::store::Commit;

pub(super) const PATH: &str = "/v1/local/alerts";

const RECEIVERS_MAX: usize = 16;
/// A receiver is a problem once it has failed for this long.
const UNDELIVERED_AFTER: Duration = Duration::from_secs(30);
const ASK_SENDER_FOR: Duration = Duration::from_secs(2);

#[derive(Clone, Debug)]
pub(crate) struct Alerts {
    agent: Agent,
    problems: Problems,
    /// Set while this node sends. It is newer than the replicated one.
    queue: Arc<Mutex<Option<Queue>>>,
}

fn queue_object() -> ObjectName {
    ObjectName::new(Kind::AlertState, "", "")
}

/// The replicated queues. There are several after a partition.
fn stored_queues(core: &Core) -> Vec<(Generation, Queue)> {
    let heads =
        core.state().object(&queue_object().id()).into_iter().flat_map(|object| object.heads());
    heads.filter_map(|(version, body)| Some((version, body.value()?))).collect()
}

fn stored_receivers(core: &Core) -> BTreeMap<String, StoredValue> {
    let all =
        core.state().objects_of(Kind::Alert).filter_map(|object| StoredValue::of(core, object));
    all.map(|value| (value.body.object.name.clone(), value)).collect()
}

fn decrypt(value: &StoredValue, key: &Key) -> Option<Receiver> {
    let request: AddAlert = serde_json::from_slice(&value.plaintext(Kind::Alert, key)?).ok()?;
    request.try_into().ok()
}

/// The reachable nodes that can send, by id.
fn candidates(core: &Core) -> Vec<NodeId> {
    let is_up = |node: &NodeId| {
        !core.is_lost(node) && !core.judged_of(node).is_some_and(|judged| judged.opinion.is_gone())
    };
    let able = core.state().nodes().filter(|(node, card)| !card.is_outdated() && is_up(node));
    let mut all: Vec<_> = able.map(|(node, _)| *node).collect();
    all.sort_unstable();
    all
}

/// The node that the queue names if it is reachable and fit, or else the first fit candidate.
fn sender(core: &Core, queues: &[(Generation, Queue)]) -> Option<NodeId> {
    let is_named = |node: &NodeId| queues.iter().any(|(_, queue)| queue.sender == Some(*node));
    // An unfit node may be the only one that can deliver.
    let is_searching = queues.iter().any(|(_, queue)| queue.handovers > 0);
    let able = if is_searching { candidates(core) } else { core.fittest(candidates(core)) };
    able.into_iter().min_by_key(|node| !is_named(node))
}

/// The candidate after this node.
fn successor(core: &Core) -> Option<NodeId> {
    let others = candidates(core).into_iter().filter(|node| *node != core.me());
    others.min_by_key(|node| *node < core.me())
}

/// The receivers that the sender cannot reach.
pub(super) fn undelivered(core: &Core) -> Vec<Condition> {
    let mut failing = BTreeMap::new();
    for (name, progress) in stored_queues(core).into_iter().flat_map(|(_, queue)| queue.receivers) {
        let exists = core.state().version_of(&ObjectName::new(Kind::Alert, "", &name)).is_some();
        failing.extend(progress.error.filter(|_| exists).map(|error| (name, error)));
    }
    let describe = |(name, error): (String, String)| {
        let cause = format!("the alert receiver {name} cannot be reached: {error}");
        let hint = "check the uplink and the receiver; see `starling alert ls`";
        Condition::new(Code::AlertUndelivered, &name, cause, hint).after(UNDELIVERED_AFTER)
    };
    failing.into_iter().map(describe).collect()
}

pub(super) async fn local(State(alerts): State<Alerts>) -> Json<Option<Queue>> {
    Json(locked(&alerts.queue).clone())
}

fn no_such_alert(name: &str) -> ServiceError {
    let complaint = Complaint::new("no_such_alert", format!("there is no alert receiver {name:?}"));
    ServiceError::new(ErrorKind::NotFound, complaint.hint("`starling alert ls` lists them"))
}

impl Alerts {
    pub(crate) fn new(agent: &Agent, problems: &Problems) -> Self {
        Self { agent: agent.clone(), problems: problems.clone(), queue: Arc::default() }
    }

    /// Runs until the agent stops.
    pub(crate) async fn run(self) -> Result<(), Gone> {
        sender::run(&self).await
    }

    async fn object(&self, name: &str) -> Result<Write, ServiceError> {
        Write::of(&self.agent, Kind::Alert, ObjectName::new(Kind::Alert, "", name)).await
    }

    async fn count(&self) -> Result<usize, Gone> {
        self.agent.store.look(|core, _| stored_receivers(core).len()).await
    }

    pub(crate) async fn add(
        &self,
        principal: &Principal,
        request: AddAlert,
    ) -> Result<Accepted, ServiceError> {
        let receiver = Receiver::try_from(request).map_err(ServiceError::invalid)?;
        let (name, object) = (receiver.name.clone(), self.object(&receiver.name).await?);
        if object.exists() {
            let complaint = Complaint::new("exists", format!("the alert receiver {name} exists"))
                .hint(format!("choose another --name, or run `starling alert rm {name}` first"));
            return Err(ServiceError::conflict(complaint));
        }
        if self.count().await? >= RECEIVERS_MAX {
            let complaint =
                Complaint::new("too_many", format!("there are {RECEIVERS_MAX} alert receivers"))
                    .hint("remove one with `starling alert rm NAME`");
            return Err(ServiceError::conflict(complaint));
        }
        let mut commit = Commit::default();
        object.stage(serde_json::to_vec(&AddAlert::from(receiver)).ok(), &mut commit)?;
        Ok(Accepted { name, ..self.agent.commit(principal, commit, Ack::Replicated).await? })
    }

    pub(crate) async fn remove(
        &self,
        principal: &Principal,
        name: String,
    ) -> Result<Accepted, ServiceError> {
        let object = self.object(&name).await?;
        if !object.exists() {
            return Err(no_such_alert(&name));
        }
        let mut commit = Commit::default();
        object.stage(None, &mut commit)?;
        Ok(Accepted { name, ..self.agent.commit(principal, commit, Ack::Replicated).await? })
    }

    pub(crate) async fn list(&self) -> Result<Listing<AlertView>, Gone> {
        let look = |core: &Core, now: Now| {
            let mut queues = stored_queues(core);
            let sender = sender(core, &queues).unwrap_or(core.me());
            let stored = queues.pop().map(|(_, queue)| queue);
            let listing =
                Listing { items: Vec::new(), as_of: now.wall, view: core.freshness(now.moment) };
            (stored_receivers(core), (sender, core.node_name(&sender)), stored, listing)
        };
        let (receivers, (node, sender), stored, listing) = self.agent.store.look(look).await?;
        let live = if node == self.agent.facts.node {
            locked(&self.queue).clone()
        } else {
            let asked = peer::document::<Option<Queue>>(&self.agent, node, PATH, REPLY_BYTES_MAX);
            tokio::time::timeout(ASK_SENDER_FOR, asked).await.ok().and_then(Result::ok).flatten()
        };
        let queue = live.or(stored).unwrap_or_default();
        let silenced_until =
            self.agent.store.look(|core, now| silence::until(core, now.wall)).await?;
        let view = |(name, value): (String, StoredValue)| {
            let receiver = decrypt(&value, &self.agent.facts.key);
            let Progress { dropped, last_delivery, error, .. } =
                queue.receivers.get(&name).cloned().unwrap_or_default();
            AlertView {
                format: receiver.as_ref().map(|receiver| receiver.format),
                host: receiver
                    .as_ref()
                    .and_then(|receiver| receiver.url.host_str())
                    .unwrap_or_default()
                    .to_owned(),
                interval_s: receiver.and_then(|receiver| receiver.interval_s),
                sender: sender.clone(),
                silenced_until: silenced_until.map(|time| time.0),
                queued: queue.waiting(&name).count() as u64,
                dropped,
                last_delivery: last_delivery.map(|time| time.0),
                error,
                name,
            }
        };
        Ok(Listing { items: receivers.into_iter().map(view).collect(), ..listing })
    }
}
