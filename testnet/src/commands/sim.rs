//! `testnet sim`: seeds in, one table out, and how to repeat what failed.

mod mirror;
mod ring;
mod trial;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use serde_json::{Value, json};
use testnet::complaint::{Complaint, USAGE};
use testnet::sim::{self, Options, SITUATIONS, Summary, Violation, Weather};

use super::table::{cells, columns, row, seconds};
use super::{Report, up};
use crate::cli::Sim;

/// Failing seeds and violations are shown up to this many.
const SHOWN_MAX: usize = 10;

/// So many of them are shrunk: each takes some hundred runs.
const SHRUNK_MAX: usize = 3;

pub(crate) fn run(args: &Sim) -> Result<Report, Complaint> {
    if args.mirror {
        return Ok(mirror::run(args));
    }
    if args.ring {
        return Ok(ring::run(args));
    }
    let options = options(args)?;
    let faults = sim::faults(args.first, &options);
    if let Some(number) = options.only.iter().flatten().find(|number| **number >= faults) {
        let what = format!("seed {} has no fault {number}", args.first);
        let why = format!("it has {faults}, counted from 0");
        return Err(
            Complaint::new(what, why, "copy the whole line that was printed").with_code(USAGE)
        );
    }
    let (began, count) = (Instant::now(), if args.trace { 1 } else { args.seeds });
    let summary = sim::run_many(args.first, count, &options);
    let took = began.elapsed().as_secs_f64();
    let cores = std::thread::available_parallelism().map_or(1, |it| it.get() as u64).min(count);
    let speed = summary.simulated_ms() as f64 / 1000.0 / took / cores as f64;
    let mixed =
        sim::MIXED_SITUATIONS.into_iter().filter(|_| matches!(options.weather, Weather::Mixed));
    let reached: Vec<_> = SITUATIONS
        .into_iter()
        .chain(mixed)
        .map(|(it, words)| (words, summary.reached.get(&it).copied().unwrap_or(0)))
        .collect();
    let mut text = text(args, &summary, took, speed) + "\n";
    let mut is_clean = summary.failed.is_empty();
    if let Weather::Trial(specs) = &options.weather {
        is_clean &= summary.worst.len() == specs.len();
        text += &(trial::table(specs, &summary) + "\n");
    }
    let rows = reached.iter().map(|(words, seeds)| row(words, seeds.to_string()));
    text += &columns(&Vec::from_iter([cells(["REACHED", "SEEDS"])].into_iter().chain(rows)));
    let failed =
        summary.failed.iter().enumerate().map(|(nth, it)| failure(args, &options, nth, it));
    let (told, failed): (Vec<_>, Vec<_>) = failed.unzip();
    text.extend(told.into_iter().take(SHOWN_MAX));
    let json = json!({
        "seeds": summary.seeds,
        "nodes": args.nodes,
        "mutant": args.mutant.map(sim::Mutant::name),
        "seconds": took,
        "times_real_time": speed,
        "simulated_ms": summary.simulated_ms(),
        "messages": summary.packets,
        "acknowledged": summary.promised,
        "worst_copies": summary.worst_copies.0,
        "worst_heal_ms": summary.worst_heal_ms.0,
        "reached": BTreeMap::from_iter(reached),
        "jobs": summary.worst,
        "failed": failed,
    });
    let report = Report::new(text, json);
    Ok(if is_clean { report } else { report.failed() })
}

fn options(args: &Sim) -> Result<Options, Complaint> {
    if !(1..=sim::NODES_MAX).contains(&args.nodes) {
        return Err(Complaint::new(
            format!("cannot simulate {} nodes", args.nodes),
            format!("a run has 1 to {} nodes", sim::NODES_MAX),
            "try `testnet sim --nodes 5`, and `testnet scale` for thousands",
        )
        .with_code(USAGE));
    }
    let weather = match &args.job {
        Some(file) => Weather::Trial(trial::read(&up::starling(args.starling.as_deref())?, file)?),
        None if args.calm => Weather::Calm,
        None if args.mixed => Weather::Mixed,
        None => Weather::Storm,
    };
    let only = args.only.clone().map(BTreeSet::from_iter);
    Ok(Options { nodes: args.nodes, weather, only, mutant: args.mutant, trace: args.trace })
}

/// A seed that failed, for people and for programs.
fn failure(
    args: &Sim,
    options: &Options,
    nth: usize,
    (seed, violations): &(u64, Vec<Violation>),
) -> (String, Value) {
    let first = violations.first().filter(|_| nth < SHRUNK_MAX && !args.trace);
    let shrunk = first.map(|first| sim::shrink(*seed, options, first.judge));
    let replay = replay(args, *seed, shrunk.as_ref().map(|it| &it.only).or(options.only.as_ref()));
    let mut text = format!("\n{replay}\n");
    if let Some(shrunk) = &shrunk {
        text += &format!("  it takes {} of {} faults\n", shrunk.only.len(), shrunk.of);
        text.extend(shrunk.faults.iter().map(|fault| format!("    {fault}\n")));
    }
    let violations = shrunk.as_ref().map_or(violations, |it| &it.violations).iter();
    for it in violations.clone().take(SHOWN_MAX) {
        text += &format!("  {:.3} {}: {}\n", it.at as f64 / 1000.0, it.judge, it.what);
    }
    let one =
        |it: &Violation| json!({"judge": it.judge.to_string(), "at_ms": it.at, "what": it.what});
    let (violations, faults) = (Vec::from_iter(violations.map(one)), shrunk.map(|it| it.faults));
    (text, json!({"seed": seed, "replay": replay, "violations": violations, "faults": faults}))
}

fn replay(args: &Sim, seed: u64, only: Option<&BTreeSet<usize>>) -> String {
    let mut line = format!("cargo testnet sim --first {seed} --nodes {} --trace", args.nodes);
    line.extend(args.mutant.map(|mutant| format!(" --mutant {}", mutant.name())));
    line.extend(args.calm.then_some(" --calm"));
    line.extend(args.mixed.then_some(" --mixed"));
    line.extend(args.job.as_ref().map(|file| format!(" --job {}", file.display())));
    let only = only.map(|only| Vec::from_iter(only.iter().map(usize::to_string)).join(","));
    line.extend(only.map(|only| format!(" --only {only}")));
    line
}

fn text(args: &Sim, summary: &Summary, took: f64, speed: f64) -> String {
    let violations: usize = summary.failed.iter().map(|(_, violations)| violations.len()).sum();
    let hours = summary.simulated_ms() as f64 / 3_600_000.0;
    let ((copies, copies_seed), (heal_ms, heal_seed)) =
        (summary.worst_copies, summary.worst_heal_ms);
    let mut rows = vec![
        row("seeds", format!("{} of {} nodes, in {took:.1} s", summary.seeds, args.nodes)),
        row("simulated", format!("{hours:.1} hours, {speed:.0} times real time on a core")),
        row("messages", summary.packets.to_string()),
        row("acknowledged", format!("{} asks", summary.promised)),
        row("worst copies", format!("{copies} of one slot (seed {copies_seed})")),
    ];
    if args.job.is_none() && !args.mixed {
        rows.push(row("worst heal", format!("{} (seed {heal_seed})", seconds(heal_ms))));
    }
    rows.extend(args.mutant.map(|mutant| row("mutant", mutant.name().to_owned())));
    rows.push(row("violations", format!("{violations} in {} seeds", summary.failed.len())));
    columns(&rows)
}
