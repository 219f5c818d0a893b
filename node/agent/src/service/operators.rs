//! Lists and removes operators.
//!
//! Both use records that every release has: a redeemed invitation and the removal of a key. Older
//! agents therefore enforce a removal too.

use std::collections::BTreeSet;

use gossip_core::fact::Grants;
use gossip_core::grant;
use gossip_core::id::NodeId;
use starling_api::access::{OperatorView, RemovedOperator, Role};
use starling_api::query::NodesQuery;
use starling_api::types::Complaint;
use starling_core::Core;
use starling_core::effect::{Ack, Ask, Now, Reply};
use starling_core::view::Listing;

use super::Service;
use crate::access::Principal;
use crate::error::{ErrorKind, ServiceError, refusal};
use crate::host::clock::wall_now;
use crate::peer::members::ID_DIGITS_MIN;

impl Service {
    pub async fn list_operators(
        &self,
        principal: &Principal,
        query: NodesQuery,
    ) -> Result<Listing<OperatorView>, ServiceError> {
        principal.authorize_cluster(Role::Admin, "list_operators")?;
        let (invitations, removed, caller) = (
            self.parts.agent.gossip.invitations().await,
            self.removed_keys().await?,
            principal.clone(),
        );
        let list = move |core: &Core, now: Now| {
            let mut items = Vec::new();
            for known in &invitations {
                let invitation = known.invitation.as_ref();
                let is_operator = |key: &&NodeId| {
                    invitation.map_or(core.state().node(key).is_none(), |made| {
                        made.role == grant::Role::Operator
                    })
                };
                items.extend(known.redeemed.iter().filter(is_operator).map(|key| OperatorView {
                    id: *key,
                    invitation: known.id,
                    invited_by: invitation.map(|made| core.node_name(&made.issuer)),
                    me: caller == Principal::operator(key),
                    removed: removed.contains(key),
                }));
            }
            items.retain(|operator| query.all || !operator.removed);
            items.sort_by_key(|operator| operator.id);
            items.dedup_by_key(|operator| operator.id);
            Listing { items, as_of: wall_now(), view: core.freshness(now.moment) }
        };
        Ok(self.parts.agent.store.look(list).await?)
    }

    /// The keys that were removed, and those whose every grant was dropped with its node.
    async fn removed_keys(&self) -> Result<BTreeSet<NodeId>, ServiceError> {
        let agent = &self.parts.agent;
        let read = |core: &Core, _| {
            let state = core.state();
            let members = state.nodes().map(|(node, _)| (*node, true));
            let nodes: Vec<_> =
                members.chain(state.former_nodes().map(|(node, _)| (*node, false))).collect();
            (state.removals().clone(), nodes)
        };
        let (removals, nodes) = agent.store.look(read).await?;
        let (mut kept, mut dropped) = (BTreeSet::new(), BTreeSet::new());
        for (node, is_member) in nodes {
            for key in agent.gossip.admitted_by(node).await {
                let is_kept = is_member
                    || removals.of(&node).is_some_and(|removal| removal.keeps.contains(&key));
                if is_kept { &mut kept } else { &mut dropped }.insert(key);
            }
        }
        Ok(removals.counting().map(|removal| removal.subject).chain(&dropped - &kept).collect())
    }

    /// Also revokes its invitations if they are open, because its machine may still have them.
    pub async fn remove_operator(
        &self,
        principal: &Principal,
        text: &str,
        ack: Ack,
    ) -> Result<RemovedOperator, ServiceError> {
        principal.authorize_cluster(Role::Admin, "remove_operator")?;
        let agent = &self.parts.agent;
        let id =
            find(&self.list_operators(principal, NodesQuery { all: false }).await?.items, text)?;
        let (redeemed, mut notices) = (agent.gossip.invitations().await, Vec::new());
        let mut open = self.list_invitations(principal).await?.items;
        open.retain(|invitation| invitation.state == "open");
        for invitation in open {
            let short = invitation.id.short();
            let is_own = redeemed
                .iter()
                .any(|known| known.id == invitation.id && known.redeemed.contains(&id));
            notices.push(if is_own && self.revoke_invitation(principal, invitation.id.to_string()).await.is_ok() {
                format!("its invitation {short} was still open, and is now revoked")
            } else {
                format!("invitation {short} is open; if the operator may have it, run `starling invite revoke {short}`")
            });
        }
        let (durable, on) =
            match agent.store.ask(Ask::RemoveNode { node: id, grants: Grants::Keep }, ack).await? {
                Reply::NodeRemoved { kept, .. } => agent.store.kept_on(kept).await?,
                other => return Err(refusal(&other)),
            };
        let name = Principal::operator(&id).name;
        agent.audit(principal, "remove_operator", &name);
        let tokens = self.list_tokens(principal).await?.items.into_iter();
        notices.extend(tokens.filter(|token| token.created_by == name).map(|token| {
            format!(
                "a token that it created stays valid; `starling token revoke {}` revokes it",
                token.id
            )
        }));
        Ok(RemovedOperator { id, durable, on, notices })
    }
}

fn find(operators: &[OperatorView], text: &str) -> Result<NodeId, ServiceError> {
    let prefix = text.trim_start_matches("operator:");
    let mut matches = operators.iter().filter(|operator| {
        prefix.len() >= ID_DIGITS_MIN && operator.id.to_string().starts_with(prefix)
    });
    match (matches.next(), matches.next()) {
        (Some(operator), None) if operator.me => Err(ServiceError::conflict(
            Complaint::new("own_removal", "an operator cannot remove itself")
                .hint("run this on a member, or as another operator"),
        )),
        (Some(operator), None) => Ok(operator.id),
        (Some(_), Some(_)) => Err(ServiceError::conflict(
            Complaint::new("ambiguous", format!("{text:?} matches several operators"))
                .hint("use a longer id"),
        )),
        (None, _) => Err(ServiceError::new(
            ErrorKind::NotFound,
            Complaint::new("no_such_operator", format!("there is no operator {text:?}"))
                .hint("`starling operator ls -a` lists the ids"),
        )),
    }
}
