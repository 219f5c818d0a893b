//! Whether a service is ready, for the commands that wait for that.

use gossip_core::spec::JobKind;
use starling_api::types::Complaint;
use starling_core::problems::{Code, Problem};
use starling_core::view::{JobView, Listing};

use crate::cli::errors::Failed;
use crate::client::Client;

/// `false` while replicas may still become ready. It fails once they have a problem.
pub(crate) async fn is_ready(
    job: &JobView,
    is_global: bool,
    client: &mut Client,
) -> Result<bool, Failed> {
    if job.kind != Some(JobKind::Service) || !job.state.is_live() {
        return Ok(true);
    }
    if job.paused > 0 {
        let complaint = Complaint::new("not_ready", format!("{} is not ready", job.reference()));
        return Err(complaint
            .because("it has paused replicas")
            .hint("resume them with `starling unpause`")
            .into());
    }
    let problems: Listing<Problem> = client.get("/v1/problems").await?.parse()?;
    let codes = [Code::TaskCrashing, Code::TaskUnhealthy, Code::TaskPending];
    let problem = problems
        .items
        .into_iter()
        .find(|problem| problem.job == Some(job.id) && codes.contains(&problem.code));
    // A global service has no replica on a node that is lost, drained or unsuitable.
    let wanted = if is_global { (job.running + job.restarting).max(1) } else { job.wanted };
    match problem {
        Some(Problem { cause, hint, .. }) if job.ready < wanted => {
            let message =
                format!("{} is not ready: {} of {wanted} replicas", job.reference(), job.ready);
            Err(Complaint::new("not_ready", message).because(cause).hint(hint).into())
        }
        // A crashing replica looks ready between two failures.
        problem => Ok(problem.is_none() && job.ready >= wanted),
    }
}
