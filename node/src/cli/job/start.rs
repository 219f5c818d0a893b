//! `start`, and the report of how a detached job started.

use starling_agent::host::launch::words::HINT;
use starling_api::types::{Accepted, Complaint, Launched};

use crate::cli::errors::{Failed, NOT_STARTED};
use crate::cli::job::stop::{JobsNamed, first, tell};
use crate::cli::job::waiting::reasons;
use crate::cli::output::Output;
use crate::client::Client;
use crate::client::jobs::job_path;

/// `starling start`.
pub(crate) async fn run(args: JobsNamed, client: &mut Client, out: Output) -> Result<u8, Failed> {
    client.wait_for_disks(args.ack);
    let mut exit = 0;
    for job in &args.jobs {
        let answer = client.post_slowly(&format!("{}/start", job_path(job))).await;
        let accepted = answer.as_ref().ok().and_then(|it| it.parse().ok());
        exit = first(exit, tell(answer, out)?);
        if let Some(accepted) = accepted
            && let Err(failed) = confirm(&accepted, client, out).await
        {
            exit = first(exit, failed.report_one(out.format.failures())?);
        }
    }
    Ok(exit)
}

/// Fails if an accepted job could not be started, and prints why one is still pending.
pub(crate) async fn confirm(
    job: &Accepted,
    client: &mut Client,
    out: Output,
) -> Result<(), Failed> {
    let (name, path) = (&job.name, format!("/v1/jobs/{}", job.job));
    // The job is accepted even if the agent is too old to answer this, or has just stopped.
    let Ok(answer) = client.get(&format!("{path}/launch")).await else { return Ok(()) };
    match answer.parse()? {
        Launched::Started => {}
        Launched::Starting { node } => {
            out.note(&format!("note: {name} is still starting on {node}; see `starling ps {name}`"))
        }
        Launched::Pending => {
            out.note(&format!("note: {name} is pending; see `starling why {name}`"));
            let why = client.get(&format!("{path}/why")).await.and_then(|it| it.parse());
            why.iter().flat_map(reasons).for_each(|line| out.note(&line));
        }
        Launched::Failed { node, exit_code, reason, will_retry } => {
            let (cause, hint) = reason.split_once(HINT).unwrap_or((&reason, ""));
            let next = match will_retry {
                true => format!("the job stays active; `starling rm {name}` removes it"),
                false => "correct the job and run it again".to_owned(),
            };
            let complaint =
                Complaint::new("start_failed", format!("{name} failed to start on {node}"))
                    .because(cause)
                    .hint(format!("{hint}\n{next}").trim());
            return Err(
                Failed::from(complaint).exiting(u8::try_from(exit_code).unwrap_or(NOT_STARTED))
            );
        }
    }
    Ok(())
}
