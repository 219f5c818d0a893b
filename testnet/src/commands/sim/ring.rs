//! `testnet sim --ring`: the watch ring alone.

use std::time::Instant;

use gossip_core::watch::FULL_MAX;
use serde_json::json;
use testnet::sim::ring;

use super::{Report, SHOWN_MAX, Sim, columns, row};

pub(super) fn run(args: &Sim) -> Report {
    let began = Instant::now();
    let count = if args.trace { 1 } else { args.seeds };
    let (least, many) = if args.many { (FULL_MAX + 2, " --many") } else { (2, "") };
    let options = ring::Options { least, most: ring::MEMBERS_MAX, flaw: None, trace: args.trace };
    let shown = ring::run_many(args.first, count, options);
    let seconds = began.elapsed().as_secs_f64();
    let (mut known, mut verdicts, mut members) = (Vec::new(), 0, 0);
    let mut failed = Vec::new();
    let mut complaints = String::new();
    for (seed, it) in &shown {
        known.extend(it.known_ms);
        verdicts += it.verdicts;
        members = members.max(it.members);
        if it.complaints.is_empty() {
            continue;
        }
        let replay = format!("cargo testnet sim --ring{many} --first {seed} --trace");
        if failed.len() < SHOWN_MAX {
            complaints.push_str(&format!("\n{replay}\n  {}\n", it.complaints.join("\n  ")));
        }
        failed.push(json!({"seed": seed, "replay": replay, "complaints": it.complaints}));
    }
    known.sort_unstable();
    let median = known.get(known.len() / 2).copied().unwrap_or_default();
    let worst = known.last().copied().unwrap_or_default();
    let longest =
        |of: fn(&ring::Shown) -> u64| shown.iter().map(|(_, it)| of(it)).max().unwrap_or(0);
    let (unheard, believed) = (longest(|it| it.unheard_ms), longest(|it| it.believed_ms));
    let rows = [
        row("seeds", format!("{} of up to {members} members, in {seconds:.1} s", shown.len())),
        row("an agent's death", format!("known to all after {median} ms, at worst {worst} ms")),
        row(
            "among many",
            format!(
                "the living go unheard for {unheard} ms at worst, the lost are vouched for {believed} ms"
            ),
        ),
        row("verdicts", verdicts.to_string()),
        row("complaints", format!("in {} seeds", failed.len())),
    ];
    let text = columns(&rows) + &complaints;
    let json = json!({
        "seeds": shown.len(), "members": members, "seconds": seconds, "verdicts": verdicts,
        "known_ms": {"median": median, "worst": worst}, "failed": failed,
        "unheard_ms": unheard, "believed_ms": believed,
    });
    let is_clean = failed.is_empty();
    let report = Report::new(text, json);
    if is_clean { report } else { report.failed() }
}
