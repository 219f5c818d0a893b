//! Who knows what how soon, and at what price: a crowd of agents on this machine, and as many
//! of Debian's `serf` after them.
//!
//! Both are asked the same and heard in the same way, by what each agent says as it learns
//! something. One crowd runs at a time: the other one's work would be in its figures.

mod crowd;
mod lines;
mod ours;
mod serf;

use std::io;
use std::path::PathBuf;
use std::time::Duration;

pub(super) use self::crowd::{Crowd, Fault, cpu_ms, memory_mib, on_loopback};
pub(super) use self::ours::Ours;

use self::crowd::Use;
use super::cluster::Cluster;
use super::figures::{self, Figure, Must};
use super::{Measured, peers, percentile};

/// The peer's package, and its program.
const SERF: &str = "serf";

/// After all were started at once they are left alone for so long before the next thing happens.
const SETTLE: Duration = Duration::from_secs(3);

/// How long an idle crowd is watched.
const IDLE: Duration = Duration::from_secs(20);

/// What was asked.
#[derive(Clone, Debug)]
pub(crate) struct Options {
    pub(crate) rounds: u32,
    pub(crate) members: usize,
    pub(crate) install_peers: bool,
    pub(crate) starling: PathBuf,
}

/// What one kind of crowd took.
#[derive(Debug, Default)]
struct Samples {
    join: Vec<Duration>,
    announced: Vec<Duration>,
    killed: Vec<Duration>,
    frozen: Vec<Duration>,
    idle: Option<Use>,
}

/// Measures.
pub(crate) fn run(options: &Options) -> io::Result<Measured> {
    if options.install_peers {
        peers::install(&[SERF])?;
    }
    eprintln!("{} agents of ours", options.members);
    let (mut ours, invited) =
        ours::Ours::start(Cluster::of(&options.starling, options.members)?, options.members)?;
    let samples = measure(&mut ours, options.rounds)?;
    drop(ours);
    let theirs = if peers::is_installed(SERF) {
        eprintln!("{} agents of serf", options.members);
        Some(measure(&mut serf::Serf::start(options.members)?, options.rounds)?)
    } else {
        None
    };
    let figures = figures(options.members, invited, &samples, theirs.as_ref());
    let setting = format!("{} agents on loopback, one after the other", options.members);
    let text = format!("bench gossip: {setting}\n{}", figures::table(&figures));
    let holds = figures.iter().all(|figure| figure.holds() != Some(false));
    let json = figures::json("gossip", &setting, options.rounds, &figures);
    Ok(Measured { name: "gossip", text, json, holds })
}

fn measure(crowd: &mut impl Crowd, rounds: u32) -> io::Result<Samples> {
    let mut samples = Samples::default();
    for round in 0..rounds {
        eprintln!("round {} of {rounds}", round + 1);
        samples.join.push(crowd.join_at_once()?);
        std::thread::sleep(SETTLE);
        samples.announced.push(crowd.announce()?);
        samples.killed.push(crowd.lose(crowd::Fault::Killed)?);
        samples.frozen.push(crowd.lose(crowd::Fault::Frozen)?);
    }
    samples.idle = Some(crowd.idle(IDLE)?);
    Ok(samples)
}

fn figures(
    members: usize,
    invited: Duration,
    ours: &Samples,
    serf: Option<&Samples>,
) -> Vec<Figure> {
    let ms = |samples: &[Duration], at| percentile(&mut samples.to_vec(), at);
    type Part = fn(&Samples) -> &[Duration];
    let times: [(&str, Part, f64); 4] = [
        ("all start at once, until the last knows all", |it| &it.join, 0.25),
        ("something new, until the last knows it", |it| &it.announced, 0.05),
        ("an agent is killed, until all others know", |it| &it.killed, 0.01),
        ("an agent is stopped, until all others know", |it| &it.frozen, 0.25),
    ];
    let mut figures: Vec<_> = times
        .into_iter()
        .map(|(what, part, most)| {
            Figure::new(what, "ms", Some(ms(part(ours), 50)))
                .with_p90(Some(ms(part(ours), 90)))
                .against(SERF, serf.map(|serf| ms(part(serf), 50)))
                .must(Must::RatioAtMost(most))
        })
        .collect();
    type Amount = fn(&Use) -> f64;
    let uses: [(&str, &str, Amount, f64); 2] = [
        ("an idle agent's processor time in a second", "ms", |it| it.cpu_ms, 0.35),
        ("an idle agent's memory", "MiB", |it| it.memory_mib, 1.3),
    ];
    figures.extend(uses.into_iter().map(|(what, unit, part, most)| {
        Figure::new(what, unit, ours.idle.as_ref().map(part))
            .against(SERF, serf.and_then(|serf| serf.idle.as_ref()).map(part))
            .must(Must::RatioAtMost(most))
    }));
    let what = format!("{} invitations redeemed, with the agents' starts", members - 1);
    let invited = Figure::new(what, "ms", Some(invited.as_secs_f64() * 1000.0));
    figures.push(invited.must(Must::Below(2000.0)));
    figures
}
