//! A job's images, ports and nodes, so that a list of jobs needs no request per job.

use std::collections::BTreeSet;

use gossip_core::container::{IngressPort, PortSpec, Route};
use gossip_core::fact::ClaimState;
use gossip_core::id::JobId;
use serde::{Deserialize, Serialize};

use super::View;

/// What a job runs, and where.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct JobOutline {
    /// The images of its containers.
    pub images: BTreeSet<String>,
    /// The ports on each replica's node. Host port 0 is chosen at placement.
    pub ports: Vec<PortSpec>,
    /// The ports on every node.
    pub ingress: Vec<IngressPort>,
    /// Its HTTP routes.
    pub routes: Vec<Route>,
    /// The names of the nodes on which a task starts, runs or waits to restart.
    pub nodes: BTreeSet<String>,
}

impl View<'_> {
    pub(crate) fn job_outline(self, job: &JobId) -> Option<JobOutline> {
        let state = self.cluster.state();
        let (_, spec) = state.spec_of(job)?;
        let mut outline = JobOutline::default();
        for group in &spec.groups {
            for container in group.tasks.iter().filter_map(|task| task.run.container()) {
                outline.images.extend(container.image().map(|image| image.name.clone()));
                outline.ports.extend_from_slice(&container.ports);
                outline.ingress.extend_from_slice(&container.networking.ingress);
                outline.routes.extend_from_slice(&container.networking.routes);
            }
            for (node, claim) in state.claims_in(*job, &group.name) {
                let is_placed = matches!(
                    claim.state,
                    ClaimState::Starting | ClaimState::Running | ClaimState::Waiting { .. }
                );
                if is_placed && !self.cluster.is_claim_lost(node, claim) {
                    outline.nodes.insert(self.cluster.node_name(node));
                }
            }
        }
        Some(outline)
    }
}
