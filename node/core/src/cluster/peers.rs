//! Judging: what follows from a verdict of the watch ring, which is little.

use gossip_core::id::NodeId;
use gossip_core::watch::{Opinion, Verdict};

use super::Core;
use crate::effect::{Effect, Now};
use crate::event::What;
use crate::verdicts::Judged;

impl Core {
    /// What the watch ring has against a node.
    pub fn judged_of(&self, node: &NodeId) -> Option<Judged> {
        self.verdicts.of(node, |by| self.node_name(by))
    }

    pub(super) fn judged(&mut self, now: Now, verdict: Verdict, out: &mut Vec<Effect>) {
        let Verdict { node, opinion, by } = verdict.clone();
        if node == self.me || self.state.is_out(&node) {
            return;
        }
        self.verdicts.take(verdict, now.wall);
        out.push(Effect::Tell(What::NodeJudged { node, opinion, by }));
        if opinion.is_gone() {
            self.wait_no_more(now, &node, out);
            self.leaves_off(now, &node);
        }
        if opinion == Opinion::Alive {
            // What fitted nowhere may fit there.
            self.poke(now);
        }
    }
}
