//! Calls the routes that change jobs.
//!
//! An agent of an earlier release lacks most of them. For such an agent, the client runs the same
//! rules from `starling_api` itself and sends the resulting specs.

use gossip_core::id::JobId;
use gossip_core::spec::JobSpec;
use starling_api::actions::{DispatchRequest, JobAction, ScaleRequest};
use starling_api::deploy::{ApplyReport, ApplyRequest, JobReport, Step};
use starling_api::text::segment;
use starling_api::types::{Accepted, Change, JobDetail, Submission};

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

/// The job of that name in its namespace, if there is one.
async fn look(spec: &JobSpec, client: &mut Client) -> Result<Option<JobDetail>, Failed> {
    match client.get(&job_path(&format!("{}/{}", spec.namespace, spec.name))).await {
        Ok(answer) => Ok(Some(answer.parse()?)),
        Err(failed) if failed.code() == Some("no_such_job") => Ok(None),
        Err(failed) => Err(failed),
    }
}

fn lacks_route(answer: &Result<Answer, Failed>) -> bool {
    answer.as_ref().is_err_and(|failed| failed.code() == Some("no_such_route"))
}

pub(crate) async fn act(
    detail: &JobDetail,
    action: JobAction,
    client: &mut Client,
) -> Result<Answer, Failed> {
    let path = |verb: &str| format!("/v1/jobs/{}/{verb}", detail.view.id);
    let answer = match action {
        JobAction::Scale(replicas) => {
            client.post(&path("scale"), &ScaleRequest { replicas }, Patience::Unlimited).await
        }
        JobAction::Restart => client.post_slowly(&path("restart")).await,
        JobAction::Pause => client.post_slowly(&path("pause")).await,
        JobAction::Resume => client.post_slowly(&path("resume")).await,
        JobAction::Rollback => client.post_slowly(&path("rollback")).await,
    };
    if lacks_route(&answer) {
        return change_to(detail.view.id, action.change(detail)?, client).await;
    }
    answer
}

pub(crate) async fn dispatch(
    template: &JobDetail,
    request: &DispatchRequest,
    client: &mut Client,
) -> Result<Answer, Failed> {
    let path = format!("/v1/jobs/{}/dispatch", template.view.id);
    let answer = client.post(&path, request, Patience::Unlimited).await;
    if lacks_route(&answer) {
        return client.post("/v1/jobs", &request.submission(template)?, Patience::Unlimited).await;
    }
    answer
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
    // Probe without a body: an agent that lacks the route would hang up during a large one.
    match client.get("/v1/apply").await {
        Err(failed) if failed.code() == Some("no_such_route") => {
            return send_each(specs, mode, client).await;
        }
        Err(failed) if failed.code() != Some("no_such_method") => return Err(failed),
        _ => {}
    }
    let path = match mode {
        FileMode::Diff => "/v1/diff",
        FileMode::Check => "/v1/apply?check=true",
        FileMode::Apply => "/v1/apply",
    };
    let request = ApplyRequest { specs, ..ApplyRequest::default() };
    client.post(path, &request, Patience::Unlimited).await?.parse()
}

async fn send_each(
    specs: Vec<JobSpec>,
    mode: FileMode,
    client: &mut Client,
) -> Result<ApplyReport, Failed> {
    let mut report = ApplyReport::default();
    for spec in specs {
        let name = spec.reference();
        let item = match report.blocked(&spec).filter(|_| mode == FileMode::Apply) {
            Some(blocked) => blocked,
            None => match send_one(spec, mode, client).await {
                Ok(item) => item,
                Err(failed) => JobReport::failed(name, failed.into_item_error()?),
            },
        };
        report.items.push(item);
    }
    Ok(report)
}

async fn send_one(spec: JobSpec, mode: FileMode, client: &mut Client) -> Result<JobReport, Failed> {
    let known = look(&spec, client).await?;
    if mode == FileMode::Diff {
        let mut step = Step::for_diff(spec, known.as_ref());
        if let Some(proposal) = step.proposal() {
            step.report.forecast =
                Some(client.post("/v1/plan", &proposal, Patience::Ordinary).await?.parse()?);
        }
        return Ok(step.report);
    }
    let Step { spec, replaces, report } = Step::for_apply(spec, known.as_ref());
    if mode == FileMode::Check || !report.is_change() {
        return Ok(report);
    }
    let answer = match replaces {
        Some((job, over)) => change_to(job, Change { spec, over }, client).await?,
        None => client.post("/v1/jobs", &Submission::new(spec, None), Patience::Unlimited).await?,
    };
    let accepted: Accepted = answer.parse()?;
    Ok(report.written(answer.is_news().then_some(accepted)))
}
