//! `run --exec -- true`, from the start of the CLI to its exit.
//!
//! Submit, replicate, tender, bid, award, claim, launch, exit, outcome, answer,
//! on a peer other than the one asked. The floor is what one such process
//! costs on this machine: fork, exec and wait. The peer is Slurm's `srun`, which takes root.

use std::io;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use testnet::fabric::netns;

use super::cluster::{CPUS, Cluster, HOSTS};
use super::figures::{self, Figure, Must};
use super::market::island::Island;
use super::market::slurm::{self, Slurm};
use super::peers::{self, or_without, unless_broken};
use super::place::Place;
use super::{Measured, run_to_end, timed};

/// Samples of each kind in one round.
const SAMPLES: u32 = 10;

/// The median must be below this; `bench market` asks for more.
const MUST_BELOW_MS: f64 = 60.0;

/// Measures.
pub(crate) fn run(starling: &Path, rounds: u32, install_peers: bool) -> io::Result<Measured> {
    if install_peers {
        peers::install(&slurm::PACKAGES)?;
    }
    let figures = if or_without("Slurm", netns::available().map_err(io::Error::other)).is_some() {
        let place = Place::make("latency")?;
        let slurm = || or_without("Slurm", Slurm::start(place.path(), Path::new("true")));
        Island::make()?.within(|| measure(starling, rounds, slurm()))?
    } else {
        measure(starling, rounds, None)?
    };
    let setting = format!(
        "{HOSTS} agents on loopback; the asked one offers 0.05 CPU, the others {CPUS} CPU and 2 GiB each"
    );
    Ok(figures::report("run-latency", &setting, rounds, &figures))
}

fn measure(starling: &Path, rounds: u32, mut slurm: Option<Slurm>) -> io::Result<Vec<Figure>> {
    let cluster = Cluster::start(starling)?;
    let took = |command: &mut Command| timed(|| run_to_end(command));
    let once = || took(&mut cluster.command(0, &["-q", "run", "--exec", "--", "true"]));
    once()?; // The first one starts the keeper.
    let [mut floor, mut version, mut ours, mut srun] = [const { Vec::<Duration>::new() }; 4];
    for _ in 0..rounds * SAMPLES {
        floor.push(took(&mut Command::new("true"))?);
        version.push(took(Command::new(starling).arg("version"))?);
        ours.push(once()?);
        srun.extend(unless_broken("Slurm", &mut slurm, |slurm| slurm.one()));
    }
    let (floor, srun) = (Figure::timed("true", &floor), Figure::timed("srun true", &srun));
    let ours = Figure::timed("run --exec -- true, on a peer", &ours);
    Ok(vec![
        Figure::timed("starling version (CLI alone)", &version).beside(&floor),
        ours.clone().beside(&floor),
        ours.clone().beside(&srun),
        ours.must(Must::Below(MUST_BELOW_MS)),
        floor,
        srun,
    ])
}
