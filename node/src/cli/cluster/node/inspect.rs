//! `node inspect`: all that the agent asked knows of one node.
//!
//! A line stands only where its value is known: nothing is guessed.

use std::fmt::Write as _;

use gossip_core::advert::{Details, Disk, Images};
use gossip_core::pool::show_amount;
use gossip_core::resources::show_bytes;
use starling_api::member_types::NodeDetail;
use starling_api::text::segment;
use starling_api::times::{self, timestamp};
use starling_core::verdicts;

use crate::cli::errors::Failed;
use crate::cli::output::{Format, Output};
use crate::client::Client;

/// So many ids fit a line; `--json` has more.
const IMAGES_SHOWN: usize = 6;

/// `starling node inspect`.
pub(super) async fn run(node: &str, client: &mut Client, out: Output) -> Result<u8, Failed> {
    let answer = client.get(&format!("/v1/nodes/{}", segment(node))).await?;
    match out.format {
        Format::Json => out.json(answer.bytes())?,
        Format::Quiet => out.line(&answer.parse::<NodeDetail>()?.view.id.to_string())?,
        Format::Human => {
            let detail: NodeDetail = answer.parse()?;
            text(&detail).lines().try_for_each(|line| out.line(line))?;
        }
    }
    Ok(0)
}

fn text(detail: &NodeDetail) -> String {
    let mut text = String::new();
    let mut line = |word: &str, rest: String| {
        let _infallible = writeln!(text, "{word:<10}{rest}");
    };
    let view = &detail.view;
    line("node", format!("{} ({})", view.name, view.id));
    let heard = match view.heard_ms {
        _ if view.me => ", this node".to_owned(),
        None => String::new(),
        Some(0..1000) => ", seen just now".to_owned(),
        Some(millis) => format!(", last seen {} ago", times::show(millis / 1000)),
    };
    line("state", format!("{}{heard}", view.state));
    if let Some(judged) = &view.judged {
        let reason = verdicts::reason(judged.opinion, &judged.by);
        line("watch", format!("{reason}, since {}", timestamp(judged.since)));
    }
    if let Some(removed) = &detail.removed {
        let (whom, by) = (&removed.whom.name, &removed.by.name);
        line("removed", format!("{whom}, by {by}, {}", timestamp(removed.at)));
    }
    line("version", view.version.clone());
    if let Some(commit) = &detail.commit {
        line("commit", commit.clone());
    }
    line(
        "offers",
        match view.free {
            Some(free) => format!("{} ({free} free)", view.capacity),
            None => view.capacity.to_string(),
        },
    );
    let limits = if view.enforces_limits { "enforced" } else { "not enforced" };
    line("limits", limits.to_owned());
    line("trusts", if detail.trusts_jobs { "its jobs" } else { "no privileged jobs" }.to_owned());
    if detail.witness {
        line("witness", "votes for replicated volumes, and keeps no copies".to_owned());
    }
    if view.cordoned {
        line("takes", "no new tasks (cordoned)".to_owned());
    }
    if !view.labels.is_empty() {
        line("labels", crate::cli::cluster::node::describe::lines(&view.labels).join("  "));
    }
    if !view.pools.is_empty() {
        line("has", crate::cli::cluster::node::describe::lines(&view.pools).join("  "));
    }
    for (word, rest) in view.details.iter().flat_map(|it| details(it)) {
        line(word, rest);
    }
    line("tasks", view.tasks.to_string());
    line("listens", view.addresses.join(" "));
    if let (Some(over), Some(at)) = (&view.over, &detail.connected_at) {
        let path = if over == "relay" { "relayed".to_owned() } else { format!("direct, {over}") };
        line("path", format!("{path}, {at}"));
    }
    if let Some(micros) = detail.answered_us {
        line("answers", format!("in {}", times::show_way(micros)));
    }
    let names: Vec<_> = detail.chain.iter().map(|link| link.name.as_str()).collect();
    line(
        "admitted",
        match names.as_slice() {
            [_founder] => "as the cluster's founder".to_owned(),
            chain => format!("{} (rank {})", chain.join(" > "), view.rank),
        },
    );
    text
}

/// The lines of an advert.
fn details(said: &Details) -> impl Iterator<Item = (&'static str, String)> {
    let pools = said.pools.iter().map(|(name, free)| format!("{name}={}", show_amount(*free)));
    let pools = (!said.pools.is_empty()).then(|| pools.collect::<Vec<_>>().join("  "));
    let disk = |it: Disk| format!("{} ({} free)", show_bytes(it.all), show_bytes(it.free));
    let Images { count, named } = &said.images;
    let ids: Vec<_> = named.iter().take(IMAGES_SHOWN).map(|id| format!("{id:08x}")).collect();
    let more = if *count as usize > ids.len() { " …" } else { "" };
    let lines = [
        ("platform", said.platform.as_ref().map(|it| it.escape_debug().to_string())),
        ("left", pools),
        ("disk", said.disk.map(disk)),
        ("images", (*count > 0).then(|| format!("{count}: {}{more}", ids.join(" ")))),
        ("fetches", said.bandwidth.map(|it| format!("{}/s", show_bytes(it)))),
        (
            "link",
            said.round_trip_us
                .map(|it| format!("{} round trip to its neighbours", times::show_way(it))),
        ),
    ];
    lines.into_iter().filter_map(|(word, rest)| Some((word, rest?)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn what_is_known_is_a_line_and_what_is_not_is_none() {
        let amount = json!({"cpu_milli": 4000, "memory_bytes": 1_u64 << 30});
        let name = |name: &str| json!({"id": "0a".repeat(32), "name": name});
        let mut detail = json!({
            "id": "0a".repeat(32), "name": "h3", "me": false, "state": "ready",
            "capacity": amount, "free": null, "tasks": 2, "heard_ms": 42_000,
            "addresses": ["/ip4/1.2.3.4/udp/7827/quic-v1"], "version": "0.1.0",
            "enforces_limits": true, "rank": 2, "trusts_jobs": false,
            "chain": [name("h1"), name("h2"), name("h3")],
        });
        let told = |detail: &serde_json::Value| {
            text(&serde_json::from_value(detail.clone()).expect("a detail"))
        };
        let text = told(&detail);
        assert!(text.contains("state     ready, last seen 42s ago\n"), "{text}");
        assert!(text.contains("admitted  h1 > h2 > h3 (rank 2)\n"), "{text}");
        for word in ["path", "answers", "removed"] {
            assert!(!text.contains(word), "{word}: {text}");
        }
        detail["over"] = json!("quic");
        detail["connected_at"] = json!("/ip4/1.2.3.4/udp/7827/quic-v1");
        detail["answered_us"] = json!(1_300);
        detail["removed"] = json!({"whom": name("h3"), "by": name("h1"), "at": 0});
        let text = told(&detail);
        assert!(text.contains("path      direct, quic, /ip4/1.2.3.4/udp/7827/quic-v1\n"), "{text}");
        assert!(text.contains("answers   in 1.3ms\n"), "{text}");
        assert!(text.contains("removed   h3, by h1, 1970-01-01T"), "{text}");
        detail["over"] = json!("relay");
        detail["details"] = json!({
            "pools": {"port": 7}, "disk": {"free": 1 << 20, "all": 1 << 30}, "bandwidth": 1 << 20,
            "images": {"count": 3, "named": [10, 255]}, "round_trip_us": 40_500,
        });
        let text = told(&detail);
        let lines = "left      port=7\ndisk      1GiB (1MiB free)\n\
            images    3: 0000000a 000000ff …\nfetches   1MiB/s\nlink      41ms round trip to its neighbours\n";
        assert!(text.contains(lines) && text.contains("path      relayed, /ip4"), "{text}");
    }
}
