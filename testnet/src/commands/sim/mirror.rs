//! `testnet sim --mirror`: seeded runs of the mirror daemon and its protocol, and the model check.

use serde_json::json;

use crate::cli::Sim;
use crate::commands::Report;
use crate::commands::table::{columns, row};

pub(super) fn run(args: &Sim) -> Report {
    let (mut writes, mut failed) = (0, Vec::new());
    for seed in args.first..args.first.saturating_add(args.seeds) {
        match mirror_model::simulate_daemon(seed, args.trace) {
            Ok(count) => writes += count,
            Err(violation) => failed.push(format!("seed {seed} of the daemon: {violation}")),
        }
        match mirror_model::simulate(seed, None) {
            Ok(count) => writes += u64::from(count),
            Err(violation) => failed.push(format!("seed {seed}: {violation:?}")),
        }
    }
    let states = mirror_model::explore(args.deviations, None)
        .map_err(|steps| failed.insert(0, format!("stateright: {steps:?}")))
        .unwrap_or(0);
    let rows = [
        row("seeds", format!("{}, with {writes} acknowledged writes", args.seeds)),
        row("stateright", format!("{states} states with up to {} deviations", args.deviations)),
        row("violations", failed.len().to_string()),
    ];
    let text = failed
        .iter()
        .take(super::SHOWN_MAX)
        .fold(columns(&rows), |text, line| format!("{text}\n{line}"));
    let report = Report::new(
        text,
        json!({ "seeds": args.seeds, "writes": writes, "states": states, "failed": failed }),
    );
    if failed.is_empty() { report } else { report.failed() }
}
