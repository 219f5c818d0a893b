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
use super::Measured;
use super::cluster::Cluster;
use super::figures::{self, Figure, Must};
use super::peers::{self, or_without, unless_broken};

/// The peer's package, and its program.
const SERF: &str = "serf";

/// The figure that has a floor.
const NEWS: &str = "something new, until the last knows it";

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
    idle: Use,
}

/// Measures.
pub(crate) fn run(options: &Options) -> io::Result<Measured> {
    if options.install_peers {
        peers::install(&[SERF])?;
    }
    let Options { members, rounds, .. } = *options;
    let (mut samples, mut floor) = (Samples::default(), Vec::new());
    let (mut theirs, mut serf) = (Samples::default(), or_without(SERF, peers::installed(SERF)));
    for round in 1..=rounds {
        eprintln!("round {round} of {rounds}: {members} agents of ours");
        let (ours, invited) = Ours::start(Cluster::of(&options.starling, members)?)?;
        samples.invited.push(invited);
        samples.take(ours, round == rounds)?;
        floor.push(fan_out(members)?);
        unless_broken(SERF, &mut serf, |()| {
            eprintln!("round {round} of {rounds}: {members} agents of serf");
            theirs.take(serf::Serf::start(members)?, round == rounds)
        });
    }
    let floor = Figure::timed("a datagram to each socket", &floor);
    let mut figures = compared(members, &samples, &theirs);
    figures.extend([Figure::timed(NEWS, &samples.announced).beside(&floor), floor]);
    let setting = format!(
        "{members} agents on loopback, each crowd in its turn; ours join with their processes' starts, serf's without"
    );
    Ok(figures::report("gossip", &setting, options.rounds, &figures))
}

impl Samples {
    /// One round, after which the crowd ends; in the last it is watched at rest, too.
    fn take(&mut self, mut crowd: impl Crowd, is_last: bool) -> io::Result<()> {
        self.join.push(crowd.join_at_once()?);
        std::thread::sleep(SETTLE);
        // Before any death: both kinds go on telling of one for half a minute.
        if is_last {
            self.idle = crowd.idle(IDLE)?;
        }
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

fn compared(members: usize, ours: &Samples, serf: &Samples) -> Vec<Figure> {
    type Part = fn(&str, &Samples) -> Figure;
    let parts: [(&str, Part, f64); 6] = [
        ("all start at once, until the last knows all", |w, it| Figure::timed(w, &it.join), 0.25),
        (NEWS, |what, it| Figure::timed(what, &it.announced), 0.05),
        ("an agent is killed, until all others know", |w, it| Figure::timed(w, &it.killed), 0.01),
        ("an agent is stopped, until all others know", |w, it| Figure::timed(w, &it.frozen), 0.25),
        ("an idle agent's processor time", |w, it| Figure::of(w, "ms/s", &it.idle.cpu_ms), 0.35),
        ("an idle agent's memory", |what, it| Figure::of(what, "MiB", &it.idle.memory_mib), 1.3),
    ];
    let both = |(what, part, most): (&str, Part, f64)| {
        let theirs = part(&format!("{SERF}: {what}"), serf);
        let ours = part(what, ours).against(SERF, theirs.value).must(Must::RatioAtMost(most));
        [theirs, ours]
    };
    let what = format!("{} invitations redeemed, with the agents' starts", members - 1);
    let invited = Figure::timed(what, &ours.invited).must(Must::Below(2000.0));
    parts.into_iter().flat_map(both).chain([invited]).collect()
}
