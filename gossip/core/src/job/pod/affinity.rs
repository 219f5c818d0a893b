//! Where a pod may run, by the labels of nodes and of other pods. It counts only at placement.

use serde::{Deserialize, Serialize};

use super::label_selector::LabelSelector;
use crate::labels::Labels;
use crate::spec::JobSpec;

pub const HOSTNAME: &str = "kubernetes.io/hostname";

/// Each term is compared with all tasks for each bid.
const TERMS_MAX: usize = 32;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Affinity {
    /// A node must match one of these, if there are any.
    pub nodes: Vec<LabelSelector>,
    /// Each with its weight.
    pub preferred_nodes: Vec<(u8, LabelSelector)>,
    pub pods: Vec<PodTerm>,
}

/// A rule about the pods in a domain: the nodes that have one value of the label `topology`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PodTerm {
    pub relation: Relation,
    pub topology: String,
    pub selector: LabelSelector,
    /// `None` is all.
    pub namespaces: Option<Vec<String>>,
    /// `None` makes it a requirement.
    pub weight: Option<u8>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Relation {
    Near,
    Apart,
    Spread { max_skew: u32, min_domains: u32 },
}

/// A node's labels, with those that Kubernetes gives every node.
pub fn node_labels(name: &str, own: &Labels, architecture: &str) -> Labels {
    let standard =
        [(HOSTNAME, name), ("kubernetes.io/os", "linux"), ("kubernetes.io/arch", architecture)];
    own.clone()
        .into_iter()
        .chain(standard.map(|(key, value)| (key.to_owned(), value.to_owned())))
        .collect()
}

impl Affinity {
    /// Without an architecture, any that would match counts.
    pub fn allows(&self, name: &str, labels: &Labels, architecture: Option<&str>) -> bool {
        let matches = |architecture| {
            let labels = node_labels(name, labels, architecture);
            self.nodes.iter().any(|term| term.matches(&labels))
        };
        self.nodes.is_empty()
            || architecture.map_or_else(
                || ["amd64", "arm64", "arm", "riscv64"].into_iter().any(matches),
                matches,
            )
    }

    pub(super) fn check(&self) -> Result<(), String> {
        if self.nodes.len() + self.preferred_nodes.len() + self.pods.len() > TERMS_MAX {
            return Err(format!("a pod has at most {TERMS_MAX} affinity and spreading terms"));
        }
        Ok(())
    }
}

impl PodTerm {
    pub fn selects(&self, job: &JobSpec) -> bool {
        self.namespaces.as_ref().is_none_or(|listed| listed.contains(&job.namespace))
            && self.selector.matches(&job.labels)
    }
}
