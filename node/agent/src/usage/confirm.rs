//! Asks the other members before data is destroyed, so that a use wins over a concurrent removal.
//!
//! A member answers for the users that it accepted itself. One that does not answer may have any.

use std::collections::BTreeSet;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use futures::future::join_all;
use gossip_core::id::NodeId;
use starling_core::Core;

use super::{Item, Usage};
use crate::agent::Agent;
use crate::error::ServiceError;
use crate::peer;
use crate::peer::http::decode_reply;

pub(crate) const PATH: &str = "/v1/local/usage";

const ANSWER_WITHIN: Duration = Duration::from_secs(3);

/// The most items of one question. Callers take the others in their next round.
pub(crate) const ITEMS_MAX: usize = 1000;

/// The items that each other member uses, or `None` where it did not answer.
#[derive(Debug)]
pub(crate) struct Answers(Vec<(NodeId, Option<BTreeSet<Item>>)>);

impl Answers {
    /// The members that use the item, or may.
    pub(crate) fn unconfirmed(&self, item: &Item) -> BTreeSet<NodeId> {
        let may_use =
            |used: &Option<BTreeSet<Item>>| used.as_ref().is_none_or(|all| all.contains(item));
        self.0.iter().filter(|(_, used)| may_use(used)).map(|(node, _)| *node).collect()
    }
}

pub(crate) fn all_are_reachable(core: &Core) -> bool {
    core.state().nodes().all(|(node, _)| !core.is_lost(node))
}

/// The images that an unreachable member may need without having them: those of removed jobs,
/// which it can still start.
pub(crate) fn unconfirmed_images(core: &Core) -> BTreeSet<Item> {
    if all_are_reachable(core) {
        return BTreeSet::new();
    }
    let removed = core.state().jobs().filter(|(_, intent)| intent.removed);
    let specs = removed.filter_map(|(job, _)| Some(core.state().spec_of(job)?.1));
    let images = specs.filter(|spec| !spec.remove).flat_map(|spec| spec.images());
    images.flat_map(|image| image.ids()).map(Item::Image).collect()
}

/// Asks the members that `is_asked` selects.
pub(crate) async fn ask(
    agent: &Agent,
    items: &Vec<Item>,
    is_asked: impl Fn(&NodeId) -> bool,
) -> Result<Answers, ServiceError> {
    let members = |core: &Core, _| -> Vec<_> {
        let others = core.state().nodes().filter(|(node, _)| **node != core.me());
        others.map(|(node, _)| (*node, core.is_lost(node))).collect()
    };
    let mut members = agent.store.look(members).await?;
    members.retain(|(node, _)| !items.is_empty() && is_asked(node));
    let ask_one = |(node, is_lost): (NodeId, bool)| async move {
        if is_lost {
            return (node, None);
        }
        match tokio::time::timeout(ANSWER_WITHIN, peer::tell(agent, node, PATH, items)).await {
            Ok(Ok((status, body))) => (node, decode_reply(status, &body).ok()),
            _ => (node, None),
        }
    };
    Ok(Answers(join_all(members.into_iter().map(ask_one)).await))
}

pub(crate) async fn answer(
    State(agent): State<Agent>,
    Json(mut items): Json<Vec<Item>>,
) -> Result<Json<Vec<Item>>, ServiceError> {
    let asked = items.clone();
    let usage = agent.store.read(move |reader| Usage::of_items(reader, &asked)).await?;
    items.retain(|item| usage.users(item).any(|user| user.authors.contains(&agent.facts.node)));
    Ok(Json(items))
}
