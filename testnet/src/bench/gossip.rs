//! Who knows what how soon, and at what price: a crowd of agents on this machine, and as many
//! of Debian's `serf`, in turns.
//!
//! Both are asked the same and heard in the same way, by what each agent says as it learns
//! something. One crowd runs at a time: the other one's work would be in its figures.

mod crowd;
mod lines;
mod ours;
mod serf;

use std::io;
use std::net::{Ipv4Addr, UdpSocket};
use std::path::PathBuf;
use std::time::{Duration, Instant};

pub(super) use self::crowd::{Crowd, Fault, cpu_ms, memory_mib, on_loopback};
pub(super) use self::ours::Ours;

use self::crowd::Use;
use super::cluster::Cluster;
use super::figures::{self, Figure, Must};
use super::{Measured, peers, percentile};

/// The peer's package, and its program.
const SERF: &str = "serf";

/// They are left alone for so long before each next thing: the last one is not to be in its time.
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
    invited: Vec<Duration>,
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
    let Options { members, rounds, .. } = *options;
    let (mut samples, mut floor) = (Samples::default(), Vec::new());
    let mut theirs = peers::is_installed(SERF).then(Samples::default);
    for round in 1..=rounds {
        eprintln!("round {round} of {rounds}: {members} agents of ours");
        let (ours, invited) = Ours::start(Cluster::of(&options.starling, members)?)?;
        samples.invited.push(invited);
        samples.take(ours, round == rounds)?;
        floor.push(fan_out(members)?);
        if let Some(theirs) = &mut theirs {
            eprintln!("round {round} of {rounds}: {members} agents of serf");
            theirs.take(serf::Serf::start(members)?, round == rounds)?;
        }
    }
    let mut figures = vec![timed("floor: a datagram to each socket", &floor)];
    figures.extend(compared(members, &samples, theirs.as_ref()));
    let setting = format!("{members} agents on loopback, each crowd in its turn");
    let text = format!("bench gossip: {setting}\n{}", figures::table(&figures));
    let holds = figures.iter().all(|figure| figure.holds() != Some(false));
    let json = figures::json("gossip", &setting, options.rounds, &figures);
    Ok(Measured { name: "gossip", text, json, holds })
}

impl Samples {
    /// One round, after which the crowd ends; in the last it is watched at rest, too.
    fn take(&mut self, mut crowd: impl Crowd, is_last: bool) -> io::Result<()> {
        self.join.push(crowd.join_at_once()?);
        std::thread::sleep(SETTLE);
        // Before any death: both kinds go on telling of one for half a minute.
        self.idle = is_last.then(|| crowd.idle(IDLE)).transpose()?;
        self.announced.push(crowd.announce()?);
        for (fault, all) in [(Fault::Killed, &mut self.killed), (Fault::Frozen, &mut self.frozen)] {
            std::thread::sleep(SETTLE);
            all.push(crowd.lose(fault)?);
        }
        Ok(())
    }
}

/// How long this machine takes to bring a datagram to each of so many sockets.
fn fan_out(members: usize) -> io::Result<Duration> {
    let bind = |_| UdpSocket::bind((Ipv4Addr::LOCALHOST, 0));
    let (from, all) = (bind(0)?, (1..members).map(bind).collect::<io::Result<Vec<_>>>()?);
    all.iter().try_for_each(|it| it.set_read_timeout(Some(SETTLE)))?;
    let (began, mut news) = (Instant::now(), [0; serf::NEWS_BYTES]);
    all.iter().try_for_each(|it| from.send_to(&news, it.local_addr()?).map(drop))?;
    all.iter().try_for_each(|it| it.recv(&mut news).map(drop))?;
    Ok(began.elapsed())
}

fn timed(what: &str, samples: &[Duration]) -> Figure {
    let ms = |at| Some(percentile(&mut samples.to_vec(), at));
    Figure::new(what, "ms", ms(50)).with_p90(ms(90))
}

fn compared(members: usize, ours: &Samples, serf: Option<&Samples>) -> Vec<Figure> {
    type Part = fn(&Samples) -> &[Duration];
    let times: [(&str, Part, f64); 4] = [
        ("all start at once, until the last knows all", |it| &it.join, 0.25),
        ("something new, until the last knows it", |it| &it.announced, 0.05),
        ("an agent is killed, until all others know", |it| &it.killed, 0.01),
        ("an agent is stopped, until all others know", |it| &it.frozen, 0.25),
    ];
    let mut figures: Vec<_> = times
        .into_iter()
        .flat_map(|(what, part, most)| {
            let theirs = serf.map(|serf| timed(&format!("{SERF}: {what}"), part(serf)));
            let against = theirs.as_ref().and_then(|it| it.value);
            let ours = timed(what, part(ours)).against(SERF, against);
            theirs.into_iter().chain([ours.must(Must::RatioAtMost(most))])
        })
        .collect();
    type Amount = fn(&Use) -> f64;
    let uses: [(&str, &str, Amount, f64); 2] = [
        ("an idle agent's processor time in a second", "ms", |it| it.cpu_ms, 0.35),
        ("an idle agent's memory", "MiB", |it| it.memory_mib, 1.3),
    ];
    figures.extend(uses.into_iter().map(|(what, unit, part, most)| {
        Figure::new(what, unit, ours.idle.as_ref().map(part))
            .note("the median of all agents, in the last round")
            .against(SERF, serf.and_then(|serf| serf.idle.as_ref()).map(part))
            .must(Must::RatioAtMost(most))
    }));
    let what = format!("{} invitations redeemed, with the agents' starts", members - 1);
    figures.push(timed(&what, &ours.invited).must(Must::Below(2000.0)));
    figures
}
