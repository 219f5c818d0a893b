//! `testnet chaos N`: a cluster comes up, is tormented, judged, and taken away.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use serde_json::json;
use starling_core::promise::HEALED_WITHIN;
use testnet::complaint::Complaint;
use testnet::fabric::netns;

use super::table::{columns, row, seconds};
use super::{Report, results, up};
use crate::chaos::{self, Verdict, nemesis};
use crate::cli::{Chaos, Up};
use crate::rig::Rig;
use crate::script;

/// Violations are shown up to this many; `--json` has all.
const SHOWN_MAX: usize = 30;

pub(crate) fn run(dir: &Path, args: &Chaos) -> Result<Report, Complaint> {
    let Chaos { hosts, minutes, nat, .. } = *args;
    let seed = args.seed.unwrap_or_else(up::fresh_seed);
    let (lines, faults) = match &args.script {
        Some(file) => (script::read(file)?, format!("--script {}", file.display())),
        None => (
            script::parse(&nemesis::script(seed, hosts, minutes * 60))?,
            format!("--minutes {minutes}"),
        ),
    };
    let replay = format!("cargo testnet chaos {hosts} --nat {nat} --seed {seed} {faults}");
    netns::available().map_err(|error| {
        Complaint::caused("there can be no chaos here", &error, "`testnet sim` needs no root")
    })?;
    eprintln!("{replay}");
    let flags = vec!["--cpus=4".to_owned(), format!("--memory={}", chaos::HOST_BYTES)];
    let (starling, seed) = (args.starling.clone(), Some(seed));
    let up = Up {
        hosts: hosts.into(),
        starling,
        seed,
        nat,
        disks: true,
        clocks: true,
        flags,
        ..Up::default()
    };
    let rig = Rig::start(dir, &up)?;
    script::fits(&lines, &rig.fabric)?;
    let failed = |error: io::Error| {
        Complaint::caused(
            "there is no verdict",
            &error,
            "`starling doctor` says what this machine lacks",
        )
    };
    // Most faults are shorter than the default delays, and cause more failovers without them.
    if rig.fabric.seed % 2 == 1 {
        eprintln!("odd seed: the isolation and flap delays are off");
        let words = ["configure", "--isolation-delay=0s", "--flap-delay=0s"];
        rig.run(&rig.hosts()[0], "cluster", &words).map_err(failed)?;
    }
    let kept = results().join(format!("chaos-{hosts}-{}", rig.fabric.seed));
    let verdict = chaos::run(&rig, &lines).map_err(failed)?;
    let mut text = text(&verdict, lines.len());
    let json =
        json!({"replay": replay, "figures": verdict.figures, "violations": verdict.violations});
    if verdict.violations.is_empty() {
        return Ok(Report::new(text, json));
    }
    let kept = keep_logs(&rig, kept).map_err(failed)?;
    text.push_str(&format!("the agents' logs: {}\nthe same faults: {replay}", kept.display()));
    Ok(Report::new(text, json).failed())
}

fn keep_logs(rig: &Rig, kept: PathBuf) -> io::Result<PathBuf> {
    fs::create_dir_all(&kept)?;
    for host in rig.hosts() {
        let _lost_with_its_power = fs::copy(host.data.join("agent.log"), kept.join(&host.name));
    }
    Ok(kept)
}

fn text(Verdict { figures: it, violations }: &Verdict, played: usize) -> String {
    let both =
        |(truth, counted)| format!("{}; the agents counted {}", seconds(truth), seconds(counted));
    let bounded = |ms| format!("{}, of {} s at most", seconds(ms), HEALED_WITHIN.as_secs());
    let mut text = columns(&[
        row("played", format!("{played} lines")),
        row(
            "work",
            format!(
                "{} jobs acknowledged, {} tasks, {} lines",
                it.acknowledged, it.tasks, it.lines
            ),
        ),
        row("fullest host", format!("{} % by its control groups", it.fullest_percent)),
        row("longest gap", seconds(it.gap_ms)),
        row("gap once mended", bounded(it.gap_when_mended_ms)),
        row("overlap once mended", bounded(it.overlap_when_mended_ms)),
        row("doubled in a split", it.doubled_in_split_ms.map_or("-".to_owned(), both)),
        row("doubled in all", both(it.doubled_ms)),
        row("done twice", format!("{} tasks of batches", it.done_twice)),
        row("violations", violations.len().to_string()),
    ]);
    text.extend(
        violations.iter().take(SHOWN_MAX).map(|it| format!("  {}: {}\n", it.judge, it.what)),
    );
    text
}
