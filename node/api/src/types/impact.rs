//! What the loss of each node would do, and the verdict that sums it up for some jobs.

use gossip_core::id::NodeId;
use gossip_core::spec::reference;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
pub use starling_core::view::impact::{JobImpact, Outcome};

const CAUSES_MAX: usize = 3;

#[derive(Clone, Debug, Deserialize, JsonSchema)]
pub struct ImpactQuery {
    /// Only this node.
    pub node: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Impact {
    pub items: Vec<NodeImpact>,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct NodeImpact {
    pub node: String,
    #[schemars(with = "String")]
    pub node_id: NodeId,
    #[schemars(with = "Vec<serde_json::Map<String, serde_json::Value>>")]
    pub jobs: Vec<JobImpact>,
    /// What no other node has.
    pub data: Vec<LostData>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct LostData {
    /// `volume` or `path`.
    pub kind: String,
    pub namespace: String,
    pub name: String,
    /// The time of its last backup, in milliseconds.
    pub backup: Option<u64>,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Verdict {
    /// Whether no job stops with any one node, or lacks something after its move.
    pub survives: bool,
    /// Whether a resync or an image transfer is under way that changes it.
    pub pending: bool,
    /// It follows the name of a project or a file, and includes the fix.
    pub text: String,
}

impl Impact {
    /// `None` if no node affects these jobs.
    pub fn verdict(&self, is_own: impl Fn(&JobImpact) -> bool) -> Option<Verdict> {
        self.items.iter().flat_map(|item| &item.jobs).find(|job| is_own(job))?;
        let jobs = self.items.iter().flat_map(|item| item.jobs.iter().map(|job| (&item.node, job)));
        let mut stopped = Vec::from_iter(
            jobs.clone().filter(|(_, job)| job.outcome == Outcome::Stops && is_own(job)),
        );
        stopped.sort_by_key(|(_, job)| job.pending);
        let Some(&(node, first)) = stopped.first() else {
            let mut moved = jobs.filter(|(_, job)| job.outcome == Outcome::Moves && is_own(job));
            let lack = moved.find_map(|(node, job)| {
                let (reason, fix) = job.reason.as_ref().zip(job.fix.as_ref())?;
                Some(format!(
                    "does not fully survive the loss of {node}, because {reason}; fix: {fix}"
                ))
            });
            return Some(Verdict {
                survives: lack.is_none(),
                pending: false,
                text: lack.unwrap_or_else(|| "survives the loss of any node".to_owned()),
            });
        };
        let mut causes =
            Vec::from_iter(stopped.iter().filter(|(other, _)| *other == node).map(|(_, job)| job));
        let (count, mut reasons) = (causes.len(), std::collections::BTreeSet::new());
        causes.retain(|job| {
            job.pending == first.pending
                && reasons.len() < CAUSES_MAX
                && reasons.insert(&job.reason)
        });
        let more = if count > causes.len() {
            format!(" and {} more (see `starling node impact`)", count - causes.len())
        } else {
            String::new()
        };
        let (mut fixes, mut seen) = (Vec::new(), std::collections::BTreeSet::new());
        fixes.extend(
            causes.iter().filter_map(|job| job.fix.as_deref()).filter(|fix| seen.insert(*fix)),
        );
        let causes = causes.iter().map(|job| {
            format!(
                "{} ({})",
                reference(&job.namespace, &job.name),
                job.reason.as_deref().unwrap_or_default()
            )
        });
        let text = format!(
            "does not{} survive the loss of {node}, which stops {}{more}; fix: {}",
            if first.pending { " yet" } else { "" },
            Vec::from_iter(causes).join(", "),
            fixes.join("; ")
        );
        Some(Verdict { survives: false, pending: stopped.iter().any(|(_, job)| job.pending), text })
    }
}
