//! `node impact`.

use gossip_core::spec::reference;
use starling_agent::host::clock::wall_now;
use starling_api::text::segment;
use starling_api::times;
use starling_api::types::impact::{Impact, JobImpact, LostData, Outcome};

use crate::cli::errors::Failed;
use crate::cli::output::{Format, Output};
use crate::client::Client;

pub(super) async fn run(
    node: Option<String>,
    client: &mut Client,
    out: Output,
) -> Result<u8, Failed> {
    let query = node.map(|node| format!("?node={}", segment(&node))).unwrap_or_default();
    let answer = client.get(&format!("/v1/impact{query}")).await?;
    if out.format == Format::Json {
        return out.json(answer.bytes()).map(|()| 0);
    }
    for item in answer.parse::<Impact>()?.items {
        if out.format == Format::Quiet {
            let mut stopped = item.jobs.iter().filter(|job| job.outcome == Outcome::Stops);
            stopped.try_for_each(|job| out.line(&reference(&job.namespace, &job.name)))?;
            continue;
        }
        let lines = Vec::from_iter(
            item.data.iter().map(data_line).chain(item.jobs.iter().flat_map(job_lines)),
        );
        out.line(&format!(
            "If {} is lost:{}",
            item.node,
            if lines.is_empty() { " nothing stops" } else { "" }
        ))?;
        lines.iter().try_for_each(|(label, text)| out.line(&format!("  {label:<11}{text}")))?;
    }
    Ok(0)
}

fn data_line(LostData { kind, namespace, name, backup }: &LostData) -> (&'static str, String) {
    let age = |time: u64| {
        format!("its backup is {} old", times::show(wall_now().0.saturating_sub(time) / 1000))
    };
    let name = if name.starts_with('/') { name.clone() } else { reference(namespace, name) };
    ("lost", format!("{kind} {name}; {}", backup.map_or("it has no backup".to_owned(), age)))
}

fn job_lines(job: &JobImpact) -> Vec<(&'static str, String)> {
    let name = reference(&job.namespace, &job.name);
    let [to, reason, fix] =
        [&job.to, &job.reason, &job.fix].map(|text| text.as_deref().unwrap_or_default());
    match job.outcome {
        Outcome::Moves if job.reason.is_some() => {
            vec![
                ("moves", format!("{name}, for example to {to}, but {reason}")),
                ("", format!("fix: {fix}")),
            ]
        }
        Outcome::Moves => vec![("moves", format!("{name}, for example to {to}"))],
        Outcome::Continues => vec![("continues", format!("{name}, with fewer replicas: {reason}"))],
        Outcome::Stops => vec![("stops", format!("{name}: {reason}")), ("", format!("fix: {fix}"))],
    }
}
