//! `status`: this host's agent and its cluster, on half a screen.

use std::fmt::Write as _;
use std::io::IsTerminal as _;

use starling_api::times::{show_way, timestamp};
use starling_api::types::{Paths, Status};
use starling_core::problems::Problem;
use starling_core::verdicts;

use crate::cli::errors::Failed;
use crate::cli::output::{Format, Output};
use crate::client::Client;

/// `starling status`. With `check`, a problem makes it fail.
pub(crate) async fn run(check: bool, client: &mut Client, out: Output) -> Result<u8, Failed> {
    let answer = client.get("/v1/status").await?;
    let status: Status = answer.parse()?;
    let problems = status.problems.as_deref().unwrap_or_default();
    match out.format {
        Format::Json => out.json(answer.bytes())?,
        Format::Quiet => out.line(&status.name)?,
        Format::Human => {
            for line in text(&status).lines() {
                out.line(line)?;
            }
            if let Some(problems) = &status.problems {
                show_problems(problems, out)?;
            }
            out.freshness(&status.view);
            // Scripts read the warnings from stderr. A person has just read them as problems.
            let is_listed = |warning: &&String| {
                let start = warning.split(';').next().unwrap_or_default();
                std::io::stderr().is_terminal()
                    && problems.iter().any(|problem| problem.cause.contains(start))
            };
            let others = status.warnings.iter().filter(|warning| !is_listed(warning));
            others.for_each(|warning| out.note(&format!("warning: {warning}")));
        }
    }
    Ok(u8::from(check && !problems.is_empty()))
}

fn show_problems(problems: &[Problem], out: Output) -> Result<(), Failed> {
    let count = if problems.is_empty() { "none".to_owned() } else { problems.len().to_string() };
    out.line(&format!("problems {count}"))?;
    for problem in problems {
        let (severity, since) = (problem.severity.as_str(), timestamp(problem.since));
        out.line("")?;
        out.line(&format!("{severity:<9}{}, since {since}", problem.title()))?;
        out.line(&format!("  cause: {}", problem.cause))?;
        out.line(&format!("   next: {}", problem.hint))?;
        if let Some(effects) = problem.effects_text() {
            out.line(&format!("effects: {effects}"))?;
        }
        if let Some(node) = &problem.caused_by {
            out.line(&format!(" due to: the failure of {node}"))?;
        }
    }
    Ok(())
}

fn text(status: &Status) -> String {
    let mut text = String::new();
    let mut line = |word: &str, rest: String| {
        let _infallible = writeln!(text, "{word:<9}{rest}");
    };
    line("node", format!("{} ({})", status.name, status.node.short()));
    line("cluster", format!("{}, {}", status.cluster.short(), members(status)));
    if let Some(removed) = &status.removed {
        let (whom, by) = (&removed.whom, &removed.by.name);
        let whom = if whom.id == status.node { "this host" } else { &whom.name };
        line("removed", format!("{whom}, by {by}, {}", timestamp(removed.at)));
    } else if status.view.known > 1 {
        line("heard", heard(status));
        line("paths", paths(&status.paths));
    }
    for (name, judged) in &status.doubted {
        let (word, reason) =
            (verdicts::word(judged.opinion), verdicts::reason(judged.opinion, &judged.by));
        line("watch", format!("{name} is {word}: {reason}, since {}", timestamp(judged.since)));
    }
    let since = timestamp(status.started);
    line("agent", format!("version {}, process {}, since {since}", status.version, status.pid));
    line("listens", status.addresses.join(" "));
    line("offers", format!("{} ({} free)", status.capacity, status.free));
    line("all", format!("{} ({} free)", status.cluster_capacity, status.cluster_free));
    let (live, pending) = (status.jobs_live, status.jobs_pending);
    line("jobs", format!("{live} live, {pending} pending, {} tasks running", status.tasks_running));
    text
}

fn members(status: &Status) -> String {
    match status.view.known {
        0 | 1 if status.removed.is_none() => "single member".to_owned(),
        _ if status.removed.is_some() => "no longer a member".to_owned(),
        known => format!("{known} members"),
    }
}

/// How fresh the view is.
fn heard(status: &Status) -> String {
    format!("{} of {} nodes reachable", status.view.heard, status.view.known)
}

fn paths(paths: &Paths) -> String {
    let timed = paths.round_trip_us.zip(paths.slowest_us).map(|(median, slowest)| {
        format!("; round trip {}, at most {}", show_way(median), show_way(slowest))
    });
    format!("{} direct, {} relayed{}", paths.direct, paths.relayed, timed.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_status_is_a_few_labelled_lines() {
        let amount = json!({"cpu_milli": 4000, "memory_bytes": 1_u64 << 30});
        let status = json!({
            "node": "0a".repeat(32), "name": "h1", "cluster": "0b".repeat(32),
            "version": "0.1.0", "pid": 7, "started": 0, "addresses": ["/ip4/1.2.3.4/udp/7827"],
            "capacity": amount, "free": amount,
            "view": {"peer": "h1", "heard": 2, "known": 3, "silent": [["h3", 42]]},
            "cluster_capacity": amount, "cluster_free": amount,
            "jobs_live": 2, "jobs_pending": 1, "tasks_running": 5, "warnings": [],
            "paths": {"direct": 3, "relayed": 1, "round_trip_us": 420, "slowest_us": 612_300},
        });
        let text = text(&serde_json::from_value(status).expect("a status"));
        assert!(text.starts_with("node     h1 (0a0a0a0a0a0a)\n"), "{text}");
        assert!(text.contains("cluster  0b0b0b0b0b0b, 3 members\n"), "{text}");
        assert!(text.contains("heard    2 of 3 nodes reachable\n"), "{text}");
        let paths = "paths    3 direct, 1 relayed; round trip 0.4ms, at most 612ms\n";
        assert!(text.contains(paths), "{text}");
        assert!(text.ends_with("jobs     2 live, 1 pending, 5 tasks running\n"), "{text}");
    }
}
