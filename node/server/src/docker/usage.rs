//! `docker stats` and `docker top`.

use std::time::Duration;

use serde_json::{Value, json};
use starling_agent::containers::Container;
use starling_api::query::NodesQuery;

use super::{Call, Reply, items, json_lines, ok};
use crate::streams::{produced, send_line};

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

pub(super) async fn top(call: &Call, it: &Container) -> Reply {
    let all = call
        .service
        .inspect_task(&call.principal, (it.running_task()?, "processes".to_owned()))
        .await?;
    let row = |it: &Value| {
        let seconds = it["cpu_ms"].as_u64().unwrap_or(0) / 1000;
        json!([
            it["uid"].to_string(),
            it["pid"].to_string(),
            it["state"],
            format!("{:02}:{:02}:{:02}", seconds / 3600, seconds / 60 % 60, seconds % 60),
            it["command"]
        ])
    };
    ok(json!({
        "Titles": ["UID", "PID", "STAT", "TIME", "CMD"],
        "Processes": items(&all["items"]).map(row).collect::<Vec<_>>(),
    }))
}

/// The traffic of all interfaces is reported as that of `eth0`.
pub(super) async fn stats(call: &Call, it: Container) -> Reply {
    let nodes = call.service.list_nodes(&call.principal, NodesQuery { all: false }).await?.items;
    let node = nodes
        .into_iter()
        .find(|node| it.task.as_ref().is_some_and(|it| it.view.node == Some(node.id)))
        .map(|it| it.capacity)
        .unwrap_or_default();
    let limit = it
        .job
        .as_ref()
        .and_then(|it| it.main_task()?.limits.memory_bytes)
        .unwrap_or(node.memory_bytes);
    let (call, cores) = (call.clone(), node.cpu_milli.div_ceil(1000));
    json_lines(produced(&call.service.clone(), async move |to| {
        let (is_stream, mut before) =
            (call.value("stream").is_none() || call.flag("stream"), Value::Null);
        loop {
            let usage = match it.running_task() {
                Ok(task) => call
                    .service
                    .inspect_task(&call.principal, (task, "stats".to_owned()))
                    .await
                    .unwrap_or_default(),
                Err(_stopped) => Value::Null,
            };
            let (now, number) =
                (jiff::Timestamp::now(), |name: &str| usage[name].as_u64().unwrap_or(0));
            // Clients divide by the growth of this counter: the time of all of the node's cores.
            let all_cores =
                u64::try_from(now.as_nanosecond() - i128::from(it.created().0) * 1_000_000)
                    .unwrap_or(0)
                    .saturating_mul(cores);
            let throttling = json!({
                "throttled_periods": number("throttled_periods"),
                "throttled_time": number("throttled_ns"),
            });
            let networks = usage.get("sent_bytes").map(|sent| {
                json!({ "eth0": { "rx_bytes": number("received_bytes"), "tx_bytes": sent } })
            });
            let sample = json!({
                "id": it.id,
                "name": format!("/{}", it.name),
                "read": now.to_string(),
                "preread": before["read"].as_str().unwrap_or("0001-01-01T00:00:00Z"),
                "cpu_stats": {
                    "cpu_usage": { "total_usage": number("cpu_ns") },
                    "system_cpu_usage": all_cores,
                    "online_cpus": cores,
                    "throttling_data": throttling,
                },
                "precpu_stats": before.get("cpu_stats")
                    .unwrap_or(&json!({ "cpu_usage": { "total_usage": 0 } })),
                "memory_stats": {
                    "usage": number("memory_bytes"),
                    "max_usage": number("memory_peak"),
                    "limit": limit,
                    "stats": { "inactive_file": number("inactive_file_bytes") },
                },
                "networks": networks,
                "pids_stats": { "current": number("pids") },
                "blkio_stats": {
                    "io_service_bytes_recursive": [
                        { "op": "read", "value": number("read_bytes") },
                        { "op": "write", "value": number("write_bytes") },
                    ],
                },
            });
            let is_last =
                usage.is_null() || (!is_stream && (!before.is_null() || call.flag("one-shot")));
            let has_left = (is_stream || is_last) && send_line(&to, &sample).await.is_none();
            if has_left || is_last {
                return;
            }
            before = sample;
            tokio::time::sleep(SAMPLE_INTERVAL).await;
        }
    }))
}
