//! Fails a request to end tasks while one of them may still run on an unreachable node.
//!
//! The answer comes from the claims, which outlast a job's removal. A repeated request therefore
//! fails too, until the node returns or is removed.

use std::collections::BTreeSet;

use gossip_core::id::JobId;
use gossip_core::spec::JobSpec;
use gossip_core::state::State;
use starling_api::text::few;
use starling_api::types::Complaint;
use starling_core::Core;

use super::JobManager;
use crate::access::Principal;
use crate::error::ServiceError;

impl JobManager {
    /// Checks the jobs that `selects` accepts.
    pub(crate) async fn confirm_ended(
        &self,
        selects: impl Fn(&State, &JobId, &JobSpec) -> bool + Send + 'static,
    ) -> Result<(), ServiceError> {
        let look = move |core: &Core, _| {
            let (mut tasks, mut nodes) = (BTreeSet::new(), BTreeSet::new());
            for (node, claim) in core.unreachable_claims() {
                if let Some(spec) = core.state().spec(&claim.generation.spec)
                    && selects(core.state(), &claim.slot.job, spec)
                {
                    tasks.insert(spec.task_name(&claim.slot));
                    nodes.insert(core.node_name(node));
                }
            }
            (tasks, nodes)
        };
        let (tasks, nodes) = self.agent.store.look(look).await?;
        let Some(node) = nodes.first() else { return Ok(()) };
        let tasks = few(Vec::from_iter(tasks)).join(", ");
        let complaint = Complaint::new("may_still_run", format!("{tasks} may still run")).hint(
            format!(
                "repeat this command once {node} is back; if it is gone, run `starling node rm {node}`"
            ),
        );
        let cause = |node: &String| {
            format!("node {node} is unreachable, and cannot stop its tasks until it returns")
        };
        Err(ServiceError::conflict(nodes.iter().map(cause).fold(complaint, Complaint::because)))
    }

    /// Checks a job, and those that it continues.
    pub(crate) async fn confirm_job_ended(&self, job: JobId) -> Result<(), ServiceError> {
        self.confirm_ended(move |state, other, _| state.origin(other) == state.origin(&job)).await
    }

    /// Checks the removed jobs with this name or id prefix.
    pub(super) async fn confirm_removed_ended(
        &self,
        principal: &Principal,
        text: &str,
    ) -> Result<(), ServiceError> {
        let (caller, text) = (principal.clone(), text.to_owned());
        let name = principal.qualify(&text);
        self.confirm_ended(move |state, job, spec| {
            let is_named =
                name == spec.reference() || name == format!("{}/{}", spec.namespace, spec.name);
            let has_id =
                text.len() >= super::find::ID_DIGITS_MIN && job.to_string().starts_with(&text);
            (is_named || has_id)
                && caller.sees(&spec.namespace)
                && state.job(job).is_none_or(|intent| intent.removed)
        })
        .await
    }
}
