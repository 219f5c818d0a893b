//! What the watch ring thinks of the others, as last told.
//!
//! A dead agent is not a dead host: its tasks go on, and it may be back before
//! anybody misses it. So a verdict never makes a node lost, which would run its
//! work twice: only [`crate::cluster::liveness`] does that, after the same silence as ever.
//! What it changes is that nobody waits for an answer that cannot come.

use std::collections::BTreeMap;

use gossip_core::id::NodeId;
use gossip_core::moment::WallTime;
use gossip_core::watch::{Cause, Opinion, Verdict};
use serde::{Deserialize, Serialize};

/// The verdicts that stand.
#[derive(Clone, Debug, Default)]
pub struct Verdicts(BTreeMap<NodeId, (Verdict, WallTime)>);

/// A verdict that stands, for people.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Judged {
    /// What is thought, and why.
    #[serde(flatten)]
    pub opinion: Opinion,
    /// Since when, by the clock of the node that answers.
    pub since: WallTime,
    /// The names of those by whose word.
    pub by: Vec<String>,
}

impl Verdicts {
    /// Takes a change of opinion.
    pub fn take(&mut self, verdict: Verdict, at: WallTime) {
        if verdict.opinion == Opinion::Alive {
            self.0.remove(&verdict.node);
        } else {
            self.0.insert(verdict.node, (verdict, at));
        }
    }

    /// Forgets a node that is no member any more.
    pub fn forget(&mut self, node: &NodeId) {
        self.0.remove(node);
    }

    /// Whether `node` cannot answer: its agent ended, or is not heard by anybody.
    pub fn cannot_answer(&self, node: &NodeId) -> bool {
        self.0.get(node).is_some_and(|(verdict, _)| verdict.opinion.is_gone())
    }

    /// What stands against `node`, its accusers named by `name`.
    pub fn of(&self, node: &NodeId, name: impl Fn(&NodeId) -> String) -> Option<Judged> {
        let (verdict, since) = self.0.get(node)?;
        let by = verdict.by.iter().map(name).collect();
        Some(Judged { opinion: verdict.opinion, since: *since, by })
    }
}

/// `suspect`, or another word of that kind.
pub fn word(opinion: Opinion) -> &'static str {
    match opinion {
        Opinion::Alive => "alive",
        Opinion::Suspect(_) => "suspect",
        Opinion::Dead(_) => "dead",
    }
}

/// Why, and by whose word: `agent exited, reported by h1, h2`.
pub fn reason(opinion: Opinion, by: &[String]) -> String {
    let what = match opinion {
        Opinion::Alive => return "self-reported".to_owned(),
        Opinion::Suspect(Cause::Ended) | Opinion::Dead(Cause::Ended) => "agent exited",
        Opinion::Suspect(Cause::Silent) | Opinion::Dead(Cause::Silent) => "no response",
    };
    format!("{what}, reported by {}", by.join(", "))
}
