//! `why`: why a job is not running, node by node, asked now; and who bid what for what runs.

use std::collections::BTreeSet;

use gossip_core::health::HealthState;
use gossip_core::id::NodeId;
use gossip_core::round::{Bid, Round};
use gossip_core::spec::PRIORITY;
use starling_agent::host::clock::wall_now;
use starling_api::times;
use starling_api::types::{Placed, Why};
use starling_core::view::{TaskState, TaskView};

use crate::cli::errors::Failed;
use crate::cli::job::advice;
use crate::cli::job::ps::{kind_word, last_end, state_word};
use crate::cli::output::table::Table;
use crate::cli::output::{Format, Output};
use crate::client::Client;
use crate::client::jobs::job_path;

/// `starling why`.
pub(crate) async fn run(job: &str, client: &mut Client, out: Output) -> Result<u8, Failed> {
    let answer = client.get(&format!("{}/why", job_path(job))).await?;
    if out.format == Format::Json {
        out.json(answer.bytes())?;
        return Ok(0);
    }
    let why: Why = answer.parse()?;
    out.line(&headline(&why))?;
    if let Some(obstacle) = &why.schedule_obstacle {
        out.line(&format!("no run starts: {obstacle}"))?;
    }
    let tasks = tasks(&why);
    if !tasks.is_empty() {
        out.table(&tasks)?;
    }
    if let Some((line, bids)) = bids(&why) {
        out.line(&line)?;
        out.table(&bids)?;
    }
    if why.job.state.is_live() {
        let opinions = opinions(&why);
        if !opinions.is_empty() {
            out.table(&opinions)?;
        }
        advice::of(&why).iter().for_each(|hint| out.note(&format!(" hint: {hint}")));
    }
    Ok(0)
}

fn headline(why: &Why) -> String {
    let job = &why.job;
    if let Some(schedule) = &job.schedule {
        let (name, cron, zone) = (job.reference(), &schedule.cron, &schedule.time_zone);
        if schedule.is_never() {
            return format!("{name}  runs when it is dispatched; each run requests {}", why.asks);
        }
        return format!("{name}  runs at {cron} {zone}; each run requests {}", why.asks);
    }
    let mut text = format!(
        "{}  {}, {}: {} of {} running",
        job.reference(),
        kind_word(job.kind),
        job.state_word(),
        job.running,
        job.wanted
    );
    if job.succeeded + job.failed > 0 {
        text.push_str(&format!(", {} succeeded, {} failed", job.succeeded, job.failed));
    }
    text.push_str(&format!("; each requests {}", why.asks));
    if job.priority != PRIORITY {
        text.push_str(&format!("; priority {}", job.priority));
    }
    if !why.witnesses.is_empty() {
        text.push_str(&format!("; witnesses {}", why.witnesses.join(", ")));
    }
    if let Some(updating) = &job.updating {
        text.push_str(&format!("; {} of {} updated", updating.updated, job.wanted));
        if updating.held {
            text.push_str(&format!(", paused: starling rollout resume {}", job.reference()));
        } else if !updating.waits_for.is_empty() {
            text.push_str(&format!(", the next waits for {}", updating.waits_for));
        }
    }
    text
}

/// The tasks that are not simply running, and well.
fn tasks(why: &Why) -> Table {
    let mut table = Table::new(["TASK", "NODE", "STATE", "DETAIL"]);
    let ill = |task: &&TaskView| {
        task.health.as_ref().filter(|health| health.state == HealthState::Unhealthy).cloned()
    };
    // A slot that is listed for an earlier attempt also shows its current task.
    let ended = why.tasks.iter().filter(|task| task.ended && task.state != TaskState::Succeeded);
    let retried: BTreeSet<_> = ended.map(|task| &task.slot).collect();
    let odd = why.tasks.iter().filter(|task| {
        let is_ailing = task.state == TaskState::Running && !task.detail.is_empty();
        is_ailing
            || task.last_end.is_some()
            || retried.contains(&task.slot)
            || ill(task).is_some()
            || !(task.state.is_alive() || task.state == TaskState::Succeeded)
    });
    for task in odd {
        let mut state = state_word(task);
        let detail = match (task.detail.as_str(), task.state, &task.fetching) {
            (_, _, Some(fetching)) => {
                state = task.state.to_string();
                let from = fetching.from.join(", ");
                let from = if from.is_empty() { from } else { format!(" from {from}") };
                format!("{fetching}{from}")
            }
            ("", TaskState::Pending, None) => "not placed yet".to_owned(),
            (detail, _, None) => match ill(&task).filter(|_| detail.is_empty()) {
                Some(health) if health.output.is_empty() => "its check failed".to_owned(),
                Some(health) => format!("its check failed: {}", health.output),
                None => detail.to_owned(),
            },
        };
        let restart = last_end(task, wall_now()).filter(|_| task.state != TaskState::Restarting);
        let details = Some(detail).filter(|detail| !detail.is_empty()).into_iter().chain(restart);
        let detail = details.collect::<Vec<_>>().join("; ");
        table.row([task.task.clone(), task.node_name.clone(), state, detail]);
    }
    table
}

/// The last call that placed anything.
fn bids(why: &Why) -> Option<(String, Table)> {
    let Placed { by, round, names } = why.placed.as_ref()?;
    let Round { at, asked, declined, silent, bids, declines, .. } = round;
    let name = |node: &NodeId| names.get(node).cloned().unwrap_or_else(|| node.short());
    let mut line =
        format!("last placed by {} at {}: {asked} asked", name(by), times::timestamp(*at));
    for (count, what) in [(declined, "declined"), (silent, "reply not awaited")] {
        line.extend((*count > 0).then(|| format!(", {count} {what}")));
    }
    let mut table = Table::new(["BIDDER", "PRICE", "OFFERED", "WON", "DECLINED"]);
    let none = String::new;
    for Bid { node, price, offered, won } in bids {
        table.row([name(node), price.to_string(), offered.to_string(), won.to_string(), none()]);
    }
    for (node, reason) in declines {
        table.row([name(node), none(), none(), none(), reason.clone()]);
    }
    Some((line, table))
}

fn opinions(why: &Why) -> Table {
    let mut table = Table::new(["NODE", "VERDICT", "REASON"]);
    for opinion in &why.opinions {
        let verdict = if opinion.would_bid { "yes" } else { "no" };
        table.row([opinion.name.clone(), verdict.to_owned(), opinion.reason.clone()]);
    }
    for (node, reason) in &why.unknown {
        table.row([node.clone(), "unknown".to_owned(), reason.clone()]);
    }
    table
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn every_node_has_a_verdict_and_a_reason() {
        let job = "07".repeat(16);
        let opinion = |name: &str, yes: bool, reason: &str| json!({"node": "0a".repeat(32), "name": name, "would_bid": yes, "reason": reason});
        let why = json!({
            "job": {
                "id": job, "name": "train", "namespace": "default", "owner": "", "kind": "batch",
                "state": "pending", "wanted": 1, "running": 0, "succeeded": 0, "failed": 0,
                "submitted": 0, "exit_code": null,
            },
            "asks": {"cpu_milli": 4000, "memory_bytes": 1_u64 << 30},
            "tasks": [{
                "task": "train.1", "job": job, "job_name": "train",
                "slot": {"job": job, "group": "main", "index": 1}, "command": "x", "node": null,
                "node_name": "", "state": "pending", "detail": "", "exit_code": null, "since": 0,
                "restarts": 0, "epoch": 0, "tender": 0, "ended": false,
            }],
            "opinions": [opinion("h1", false, "cpu 1 < 4"), opinion("h2", true, "has room")],
            "unknown": [["h3", "silent for 42s"]],
        });
        let why: Why = serde_json::from_value(why).expect("a why");
        assert_eq!(
            headline(&why),
            "train  batch, pending: 0 of 1 running; each requests 4 cpu, 1GiB"
        );
        assert!(tasks(&why).print(None).contains("train.1  -     pending  not placed yet"));
        let expected = "NODE  VERDICT  REASON\n\
                        h1    no       cpu 1 < 4\n\
                        h2    yes      has room\n\
                        h3    unknown  silent for 42s\n";
        assert_eq!(opinions(&why).print(None), expected);
    }
}
