//! Members that have all met each other: where a simulation of thousands begins.
//!
//! Meeting one by one takes time by the cube of their number. Must never give a watch anything
//! but what [`super::Input::TakesWatches`] and [`super::Input::Connected`] of each would.

use std::sync::Arc;

use super::member::Member;
use super::{Ring, Watch, place};
use crate::by_node::ByNode;
use crate::id::ClusterId;
use crate::log::LogId;
use crate::moment::Moment;
use crate::sign::Key;

/// What all their watches have in common, and share.
#[derive(Debug, Default)]
pub struct Mesh {
    lives: ByNode<LogId>,
    ring: Ring,
}

impl Mesh {
    /// One more.
    pub fn add(&mut self, life: LogId) {
        self.lives.insert(life.node, life);
        Arc::make_mut(&mut self.ring).insert(place(&life.node));
    }

    /// The watch of one of them, which dials at its first tick.
    pub fn watch(&self, now: Moment, key: Key, cluster: ClusterId, me: LogId) -> Watch {
        let members = self.lives.filter_map(|life| {
            let mut member = Member::new(*life, now);
            member.takes_watches = true;
            (*life != me).then_some(member)
        });
        let (connected, ring) = (members.filter_map(|_| Some(())), Arc::clone(&self.ring));
        Watch { members, ring, connected, ..Watch::new(key, cluster, me) }
    }
}
