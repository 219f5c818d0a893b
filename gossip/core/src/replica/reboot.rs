//! The rolling reboot that an admin has requested, and how far each node has come.
//!
//! Each node writes only its own progress, so a cancellation never conflicts with a step.

use serde::{Deserialize, Serialize};

use crate::id::NodeId;
use crate::moment::WallTime;
use crate::object::{Kind, ObjectName};
use crate::state::State;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reboot {
    /// Random. Progress of other attempts does not count.
    pub attempt: u32,
    /// In the order of their turns.
    pub nodes: Vec<NodeId>,
    /// A step that takes longer halts the reboot.
    pub timeout_s: u64,
    /// Tasks that cannot move are down while their node is.
    pub allows_downtime: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    pub attempt: u32,
    pub step: Step,
    pub since: WallTime,
    /// What it waits for, or why it has failed.
    pub note: Option<String>,
    /// Names the boot in which its turn began.
    pub boot: String,
    /// A node that was cordoned before stays so.
    pub was_cordoned: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Step {
    Draining,
    Rebooting,
    /// It waits for its copies and votes.
    Recovering,
    Done,
    Failed,
}

impl Progress {
    pub fn object(node: &NodeId) -> ObjectName {
        ObjectName::new(Kind::Reboot, "", &node.to_string())
    }
}

impl Reboot {
    pub fn object() -> ObjectName {
        ObjectName::new(Kind::Reboot, "", "")
    }

    pub fn of(state: &State) -> Option<Self> {
        state.value(&Self::object())
    }

    pub fn progress(&self, state: &State, node: &NodeId) -> Option<Progress> {
        state.value::<Progress>(&Progress::object(node)).filter(|own| own.attempt == self.attempt)
    }

    /// The members that have not finished. It is the first one's turn.
    pub fn remaining<'a>(&'a self, state: &'a State) -> impl Iterator<Item = NodeId> + 'a {
        self.nodes.iter().copied().filter(|node| {
            !state.is_out(node)
                && self.progress(state, node).is_none_or(|own| own.step != Step::Done)
        })
    }
}

/// Whether work that moves to this node would soon have to move again.
pub fn is_due(state: &State, node: &NodeId) -> bool {
    Reboot::of(state).is_some_and(|reboot| {
        let mut remaining = reboot.remaining(state).peekable();
        let first = remaining.peek().and_then(|first| reboot.progress(state, first));
        first.is_none_or(|own| own.step != Step::Failed) && remaining.any(|other| other == *node)
    })
}
