//! `testnet bench NAME`: measures, prints one table, keeps the same as JSON.
//!
//! One that cannot be measured is said to be so, and must never keep the others from it.

use clap::ValueEnum as _;
use serde_json::json;
use testnet::complaint::Complaint;

use super::{Report, keep, results, up};
use crate::bench;
use crate::bench::market::Part;
use crate::cli::{Bench, Benchmark, StateWork};

pub(crate) fn run(args: &Bench) -> Result<Report, Complaint> {
    use Benchmark::{Calm, Gossip, Images, Market, RunLatency, Runtime, State};
    let names = match args.names.as_slice() {
        [name] => return one(*name, args),
        [] => &[RunLatency, Runtime, Images, State, Gossip, Calm, Market],
        names => names,
    };
    let (mut texts, mut all, mut failed) = (Vec::new(), Vec::new(), false);
    for name in names {
        let word = name.to_possible_value().map(|it| it.get_name().to_owned()).unwrap_or_default();
        eprintln!("bench {word}");
        let report = one(*name, args).unwrap_or_else(|why| {
            let json = json!({"name": word, "error": why.to_string()});
            Report::new(format!("bench {word}\n{why}"), json).failed()
        });
        eprintln!("bench {word}: {}", report.text.lines().last().unwrap_or_default());
        failed |= report.failed;
        texts.push(report.text);
        all.push(report.json);
    }
    Ok(Report { text: texts.join("\n\n"), json: all.into(), failed })
}

fn one(name: Benchmark, args: &Bench) -> Result<Report, Complaint> {
    let starling = || up::starling(args.starling.as_deref());
    let measured = match name {
        Benchmark::RunLatency => {
            bench::run_latency::run(&starling()?, args.rounds, args.install_peers)
        }
        Benchmark::Calm => {
            let members = usize::try_from(args.members).unwrap_or(usize::MAX);
            bench::gossip::calm::run(&starling()?, members)
        }
        Benchmark::Gossip => bench::gossip::run(&bench::gossip::Options {
            rounds: args.rounds,
            members: usize::try_from(args.members).unwrap_or(usize::MAX),
            install_peers: args.install_peers,
            // Most of its figures are about how much code there is.
            starling: up::starling_as("dist", args.starling.as_deref())?,
        }),
        Benchmark::Images => bench::images::run(&bench::images::Options {
            rounds: args.rounds,
            install_peers: args.install_peers,
            starling: starling()?,
            kept: bench::images::kept(&results()),
        }),
        Benchmark::Market | Benchmark::Array => bench::market::run(&bench::market::Options {
            rounds: args.rounds,
            tasks: args.tasks,
            install_peers: args.install_peers,
            starling: starling()?,
            only: if matches!(name, Benchmark::Array) { Some(Part::Array) } else { args.only },
            python: results().join("python"),
        }),
        Benchmark::State => bench::state::run(&bench::state::Options {
            rounds: args.rounds,
            install_peers: args.install_peers,
            starling: starling()?,
        }),
        Benchmark::Runtime => bench::runtime::run(&bench::runtime::Options {
            rounds: args.rounds,
            tasks: args.tasks,
            crowd: args.crowd,
            install_peers: args.install_peers,
            keeper: args.starling.clone(),
        }),
    };
    let hint = match rustix::process::geteuid().is_root() {
        true => "is the machine otherwise idle?",
        false => "`runtime`, `market`, `array` and --install-peers need root",
    };
    let outcome = measured.map_err(|it| Complaint::caused("nothing was measured", &it, hint))?;
    let kept = keep(&format!("bench-{}.json", outcome.name), &format!("{:#}", outcome.json))?;
    let text = format!("{}kept in {}", outcome.text, kept.display());
    let report = Report::new(text, outcome.json);
    Ok(if outcome.holds { report } else { report.failed() })
}

/// `testnet state-work`.
pub(crate) fn work(args: &StateWork) -> Result<Report, Complaint> {
    let done = bench::state::work(args.work, &args.data);
    done.map(|said| Report::new(said.to_string(), said)).map_err(|error| {
        Complaint::caused("the state was not put through it", &error, "see its directory")
    })
}
