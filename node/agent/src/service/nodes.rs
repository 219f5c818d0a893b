//! Members: who they are, one of them in full, and the end of a membership.
//!
//! Whoever removes a node must have said what becomes of those whom it
//! admitted, and that its tasks may go: both are asked for here, before the
//! core is. Nothing of it is guessed where it matters.

use std::time::Instant;

use gossip::{Peer, Transport};
use gossip_core::fact::Grants;
use gossip_core::id::{ContentHash, NodeId};
use gossip_core::removal::{Removal, Standing};
use starling_api::access::Role;
use starling_api::member_types::{NodeDetail, NodeName, RemovalQuery, RemovedBy, RemovedNode};
use starling_api::query::NodesQuery;
use starling_api::text::few;
use starling_api::types::{Complaint, Paths};
use starling_core::Core;
use starling_core::effect::{Ack, Ask, Now, Reply};
use starling_core::view::{Listing, NodeView};

use super::Service;
use crate::access::Principal;
use crate::error::{ErrorKind, ServiceError, refusal};
use crate::host::clock::wall_now;
use crate::jobs::Completion;
use crate::peer::members::find;

impl Service {
    /// `GET /v1/nodes`.
    pub async fn list_nodes(
        &self,
        principal: &Principal,
        query: NodesQuery,
    ) -> Result<Listing<NodeView>, ServiceError> {
        principal.authorize(Role::Viewer, "list_nodes")?;
        let caller = principal.clone();
        let mut listing = self
            .parts
            .agent
            .store
            .look(move |core, now| {
                let mut items = core.node_views(now.moment);
                if query.all {
                    items.extend(core.former_node_views(now.moment));
                }
                for view in items.iter_mut().filter(|_| caller.namespace.is_some()) {
                    let claims = core.state().held_by(&view.id);
                    let specs =
                        claims.filter_map(|claim| core.state().spec(&claim.generation.spec));
                    let own = specs.filter(|spec| caller.sees(&spec.namespace)).count();
                    view.tasks = own.try_into().unwrap_or(u32::MAX);
                }
                Listing { items, as_of: wall_now(), view: core.freshness(now.moment) }
            })
            .await?;
        let peers = self.parts.agent.gossip.peers();
        for view in &mut listing.items {
            if let Some(peer) = peers.iter().find(|peer| peer.node == view.id) {
                note_path(view, peer);
            }
        }
        Ok(listing)
    }

    /// `GET /v1/nodes/{node}`.
    pub async fn inspect_node(
        &self,
        principal: &Principal,
        text: String,
    ) -> Result<NodeDetail, ServiceError> {
        principal.authorize_cluster(Role::Viewer, "inspect_node")?;
        let detail = self
            .parts
            .agent
            .store
            .look(move |core, now| {
                let view = find(core, now.moment, &text)?;
                Ok::<_, ServiceError>(detail(core, view))
            })
            .await?;
        let mut detail = detail?;
        let id = detail.view.id;
        let peer = || self.parts.agent.gossip.peers().into_iter().find(|peer| peer.node == id);
        if peer().is_none() {
            // Among many it may be no neighbour, and is dialed.
            let _or_not_reached = self.parts.agent.gossip.open_stream(id).await;
        }
        if let Some(peer) = peer() {
            note_path(&mut detail.view, &peer);
            detail.connected_at = Some(peer.address);
            let asked = Instant::now();
            if self.parts.agent.gossip.open_stream(peer.node).await.is_ok() {
                detail.answered_us = u64::try_from(asked.elapsed().as_micros()).ok();
            }
        }
        Ok(detail)
    }

    /// `DELETE /v1/nodes/{node}`.
    pub async fn remove_node(
        &self,
        principal: &Principal,
        text: String,
        query: RemovalQuery,
    ) -> Result<(Completion, RemovedNode), ServiceError> {
        principal.authorize_cluster(Role::Admin, "remove_node")?;
        let caller = principal.name.clone();
        let candidate = move |core: &Core, now: Now| {
            candidate(core, now, find(core, now.moment, &text)?, query)
        };
        let Candidate { view, outranks, volumes, mut notices } =
            self.parts.agent.store.look(candidate).await??;
        let node = view.id;
        let paths = self
            .parts
            .agent
            .store
            .read(move |reader| crate::projects::impact::written_paths(reader, node))
            .await?;
        let paths = few(paths.into_iter().map(|(_, path)| path).collect()).join(", ");
        notices.extend(
            (!paths.is_empty())
                .then(|| format!("the data in these paths stays on {}: {paths}", view.name)),
        );
        let admitted = self.parts.agent.gossip.admitted_by(view.id).await;
        let grants = grants(self, &view, &admitted, query.grants).await?;
        if outranks {
            notices.push(format!(
                "{} is closer to the founder than {}: anyone with its key can undo this by \
                 removing {1}; a removal by a member above it cannot be undone",
                view.name, self.parts.agent.facts.name
            ));
        }
        let ask = Ask::RemoveNode { node: view.id, grants };
        let (durable, on) = match self.parts.agent.store.ask(ask, Ack::default()).await? {
            Reply::NodeRemoved { kept, .. } => self.parts.agent.store.kept_on(kept).await?,
            other => return Err(refusal(&other)),
        };
        tracing::info!(node = %view.id.short(), name = view.name, caller, "removed from the cluster");
        self.parts.agent.audit(principal, "remove_node", &view.name);
        let removed = RemovedNode { node: view.id, name: view.name, durable, on, volumes, notices };
        Ok((Completion::Done, removed))
    }
}

fn note_path(view: &mut NodeView, peer: &Peer) {
    view.over = Some(transport(peer.transport).to_owned());
    view.round_trip_us = round_trip_us(peer);
}

fn round_trip_us(peer: &Peer) -> Option<u64> {
    peer.round_trip?.as_micros().try_into().ok()
}

/// How this node is connected.
pub(crate) fn paths(peers: &[Peer]) -> Paths {
    let relayed = peers.iter().filter(|peer| peer.transport == Transport::Relayed).count();
    let mut ways: Vec<_> = peers.iter().filter_map(round_trip_us).collect();
    ways.sort_unstable();
    Paths {
        direct: peers.len() - relayed,
        relayed,
        round_trip_us: ways.get(ways.len() / 2).copied(),
        slowest_us: ways.last().copied(),
    }
}

fn transport(transport: Transport) -> &'static str {
    match transport {
        Transport::Quic => "quic",
        Transport::Tcp => "tcp",
        Transport::Relayed => "relay",
    }
}

fn detail(core: &Core, view: NodeView) -> NodeDetail {
    let card = core.state().node(&view.id);
    let links = card.map_or(&[][..], |card| card.chain.links());
    NodeDetail {
        chain: links.iter().map(|link| name(core, link.subject)).collect(),
        trusts_jobs: card.is_some_and(|card| card.trusts_jobs),
        witness: card.is_some_and(|card| card.witness),
        listeners: card.map(|card| card.listeners.clone()).unwrap_or_default(),
        commit: card.and_then(|card| card.commit.clone()),
        connected_at: None,
        answered_us: None,
        removed: core.state().standing_of(&view.id).against().map(|it| removed_by(core, it)),
        view,
    }
}

/// A node with its name.
pub(crate) fn name(core: &Core, id: NodeId) -> NodeName {
    NodeName { id, name: core.node_name(&id) }
}

/// What a removal says, with names.
pub(crate) fn removed_by(core: &Core, removal: &Removal) -> RemovedBy {
    let by = removal.issuer().unwrap_or(removal.subject);
    RemovedBy { whom: name(core, removal.subject), by: name(core, by), at: removal.at }
}

/// What is known of a node that somebody wants to remove.
struct Candidate {
    view: NodeView,
    /// Whether it is nearer to the founder than whoever removes it.
    outranks: bool,
    volumes: Vec<String>,
    notices: Vec<String>,
}

fn candidate(
    core: &Core,
    now: Now,
    view: NodeView,
    RemovalQuery { force, accept_loss, .. }: RemovalQuery,
) -> Result<Candidate, ServiceError> {
    let conflict = |complaint| ServiceError::new(ErrorKind::Conflict, complaint);
    if core.own_removal().is_some() {
        return Err(refusal(&Reply::Outcast));
    }
    let name = &view.name;
    if view.me {
        let other = core.node_views(now.moment).into_iter().find(|other| !other.me);
        return Err(conflict(match other {
            Some(other) => Complaint::new("own_removal", format!("{name} cannot remove itself"))
                .because("a node must be removed by another member")
                .hint(format!("run this on another member, such as {}", other.name)),
            None => Complaint::new("only_member", format!("{name} is the only member"))
                .because("no other member exists to remove it")
                .hint("starling down --stop-tasks   stops its agent and its tasks"),
        }));
    }
    if let Standing::Removed(removal) = core.state().standing_of(&view.id) {
        let by = removed_by(core, removal).by.name;
        let complaint = Complaint::new("removed_before", format!("{name} was already removed"));
        return Err(conflict(complaint.because(format!("{by} removed it permanently"))));
    }
    let relying = core.relying_on(&view.id);
    if !relying.is_empty() && view.state != "ready" && !force {
        let jobs = few(relying).join(", ");
        let complaint = Complaint::new("node_witness", format!("{name} may only be partitioned"))
            .because(format!(
                "it is a witness of {jobs}, which could run twice if the node is still up"
            ))
            .hint("use --force to confirm that the node is down");
        return Err(conflict(complaint));
    }
    let volumes = starling_api::volumes::given_up_with(view.id, &core.volume_views());
    let mut notices = Vec::new();
    if view.tasks > 0 {
        if matches!(view.state.as_str(), "ready" | "suspect") && !force {
            let complaint = Complaint::new("node_busy", format!("{name} has running tasks"))
                .because(format!("{} of them; a removed node stops them", view.tasks))
                .hint("--force removes it anyway and reschedules its tasks");
            return Err(conflict(match volumes.is_empty() {
                true => complaint,
                false => complaint
                    .because(format!("it also has the volumes {}", few(volumes).join(", "))),
            }));
        }
        notices.push(format!("{} of its tasks are rescheduled if their policy allows", view.tasks));
    }
    if !volumes.is_empty() && !force && !accept_loss {
        return Err(conflict(starling_api::volumes::unaccepted_loss(name, volumes)));
    }
    if view.rank == 0 {
        notices.push(format!("{name} founded this cluster, which continues without it"));
    }
    let own_rank = core.state().node(&core.me()).map_or(u32::MAX, |card| card.chain.rank());
    let place = |rank: u32, id: &NodeId| (rank, ContentHash::of(id.as_bytes()));
    let outranks = place(view.rank, &view.id) < place(own_rank, &core.me());
    Ok(Candidate { view, outranks, volumes, notices })
}

/// What becomes of those whom it admitted: nobody guesses where it matters.
async fn grants(
    service: &Service,
    view: &NodeView,
    admitted: &[NodeId],
    said: Option<Grants>,
) -> Result<Grants, ServiceError> {
    match said {
        Some(grants) => return Ok(grants),
        None if admitted.is_empty() => return Ok(Grants::Keep),
        None => {}
    }
    let ids = admitted.to_vec();
    let names = service
        .parts
        .agent
        .store
        .look(move |core, _| {
            let known = |id: &NodeId| core.state().node(id).map(|card| card.name.clone());
            let mut names: Vec<_> = ids.iter().filter_map(known).collect();
            let others = ids.len() - names.len();
            names.sort();
            let mut names = few(names);
            if others > 0 {
                names.push(format!("{others} operators or hosts that are not known here"));
            }
            names.join(", ")
        })
        .await?;
    let name = &view.name;
    let complaint = Complaint::new("grants_undecided", format!("{name} invited other members"))
        .because(format!("it admitted: {names}"))
        .hint("--keep-grants keeps them; --drop-grants requires new invitations");
    Err(ServiceError::new(ErrorKind::Conflict, complaint))
}
