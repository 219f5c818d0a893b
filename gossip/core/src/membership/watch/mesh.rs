//! Members that have all met: where a simulation of thousands begins.
//!
//! Meeting one by one takes time by the cube of their number. Must never give a watch anything
//! but what the inputs of a cluster at rest would.

use std::sync::Arc;

use super::indirect_liveness::Known;
use super::member::Member;
use super::{Need, Ring, WATCHED, Watch, place};
use crate::by_node::ByNode;
use crate::id::{ClusterId, NodeId};
use crate::moment::Moment;
use crate::replica::log::LogId;
use crate::sign::Key;

/// What all their watches have in common, and share.
#[derive(Debug)]
pub struct Mesh {
    /// With whom each hears.
    lives: ByNode<(LogId, Arc<[NodeId]>)>,
    ring: Ring,
}

impl Mesh {
    /// Of these.
    pub fn of(lives: impl Iterator<Item = LogId>) -> Self {
        let mut all: Vec<_> = lives.collect();
        all.sort_by_cached_key(|life| place(&life.node));
        let mut lives = ByNode::default();
        for (at, life) in all.iter().enumerate() {
            let next = (1..=WATCHED).map(|step| all[(at + step) % all.len()].node);
            lives.insert(life.node, (*life, next.collect()));
        }
        Self { lives, ring: Arc::new(all.iter().map(|life| place(&life.node)).collect()) }
    }

    /// The watch of one of them, which dials at its first tick.
    pub fn watch(&self, now: Moment, key: Key, cluster: ClusterId, me: LogId) -> Watch {
        let members = self.lives.filter_map(|(life, hears)| {
            let mut member = Member::new(*life, now);
            (member.takes_watches, member.known) = (true, Known::Round);
            member.hears = Some(Arc::clone(hears));
            (*life != me).then_some(member)
        });
        let mut watch =
            Watch { members, ring: Arc::clone(&self.ring), ..Watch::new(key, cluster, me) };
        watch.look_round(now);
        let connected: Vec<_> = watch.members.nodes().filter(|it| watch.is_near(it)).collect();
        let need = if watch.is_sparse() { Need::News } else { Need::All };
        connected.into_iter().for_each(|node| watch.connected.insert(node, need));
        watch
    }
}
