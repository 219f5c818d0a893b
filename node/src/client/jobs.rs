//! Calls the routes that change jobs.

use gossip_core::id::JobId;
use gossip_core::spec::JobSpec;
use starling_api::actions::{DispatchRequest, JobAction, ScaleRequest};
use starling_api::deploy::{ApplyReport, ApplyRequest};
use starling_api::text::segment;
use starling_api::types::{Change, JobDetail};

use crate::cli::errors::Failed;
use crate::client::{Answer, Client, Patience};

/// A job as users name it, as a path of the API.
pub(crate) fn job_path(reference: &str) -> String {
    format!("/v1/jobs/{}", segment(reference))
}

/// Lets a service go on with another spec.
pub(crate) async fn change_to(
    job: JobId,
    change: Change,
    client: &mut Client,
) -> Result<Answer, Failed> {
    // Its image may have to be pulled by an agent that cannot tell how far that is.
    client.post(&format!("/v1/jobs/{job}/update"), &change, Patience::Unlimited).await
}

pub(crate) async fn act(
    detail: &JobDetail,
    action: JobAction,
    client: &mut Client,
) -> Result<Answer, Failed> {
    let path = |verb: &str| format!("/v1/jobs/{}/{verb}", detail.view.id);
    match action {
        JobAction::Scale(replicas) => {
            client.post(&path("scale"), &ScaleRequest { replicas }, Patience::Unlimited).await
        }
        JobAction::Restart => client.post_slowly(&path("restart")).await,
        JobAction::Pause => client.post_slowly(&path("pause")).await,
        JobAction::Resume => client.post_slowly(&path("resume")).await,
        JobAction::Rollback => client.post_slowly(&path("rollback")).await,
    }
}

pub(crate) async fn dispatch(
    template: &JobDetail,
    request: &DispatchRequest,
    client: &mut Client,
) -> Result<Answer, Failed> {
    let path = format!("/v1/jobs/{}/dispatch", template.view.id);
    client.post(&path, request, Patience::Unlimited).await
}

/// What to do with the jobs of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FileMode {
    Diff,
    Check,
    Apply,
}

/// Sends the specs of a file, which must be in dependency order.
pub(crate) async fn send_file(
    specs: Vec<JobSpec>,
    mode: FileMode,
    client: &mut Client,
) -> Result<ApplyReport, Failed> {
    let path = match mode {
        FileMode::Diff => "/v1/diff",
        FileMode::Check => "/v1/apply?check=true",
        FileMode::Apply => "/v1/apply",
    };
    let request = ApplyRequest { specs, ..ApplyRequest::default() };
    client.post(path, &request, Patience::Unlimited).await?.parse()
}
