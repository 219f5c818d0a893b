//! `inspect`: the spec, status and tasks of jobs, as one JSON array.

use serde_json::{Map, Value};
use starling_api::text::segment;

use crate::cli::errors::Failed;
use crate::cli::job::stop::first;
use crate::cli::output::Output;
use crate::client::Client;
use crate::client::jobs::job_path;

/// `starling inspect`. As with Docker, the jobs that exist are printed even if others do not.
pub(crate) async fn run(jobs: &[String], client: &mut Client, out: Output) -> Result<u8, Failed> {
    let (mut found, mut exit) = (Vec::new(), 0);
    for job in jobs {
        match inspect(job, client).await {
            Ok(detail) => found.push(detail),
            Err(failed) => exit = first(exit, failed.report_one(out.format.failures())?),
        }
    }
    out.json(format!("{:#}", Value::from(found)).as_bytes())?;
    Ok(exit)
}

async fn inspect(job: &str, client: &mut Client) -> Result<Map<String, Value>, Failed> {
    let mut detail: Map<_, _> = client.get(&job_path(job)).await?.parse()?;
    let id = segment(detail.get("id").and_then(Value::as_str).unwrap_or(job));
    let mut tasks: Map<_, _> =
        client.get(&format!("/v1/tasks?all=true&job={id}")).await?.parse()?;
    detail.insert("tasks".to_owned(), tasks.remove("items").unwrap_or_default());
    Ok(detail)
}
