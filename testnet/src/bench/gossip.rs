//! Who knows what how soon, and at what price: a crowd of agents on this machine, and as many
//! of Debian's `serf`, in turns.
//!
//! Both are asked the same, and heard by what each agent says as it learns something. For a join and an
//! announcement ours say afterwards when that was: to hear fifty at once takes as long as the
//! announcement, while serf's time is that of its timers. One crowd runs at a time: the other one's work would be in its figures.

pub(crate) mod calm;
mod crowd;
mod floors;
mod joining;
mod lines;
mod ours;
mod serf;

use std::io;
use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use testnet::fabric::http::Http;

pub(super) use self::crowd::{Crowd, Fault, Loopback, Use, cpu_ms, memory};
pub(super) use self::ours::Ours;

use self::crowd::beside_burners;
use self::joining::Granted;
use super::Measured;
use super::cluster::Cluster;
use super::figures::{self, Figure, Must};
use super::peers::{self, or_without, unless_broken};
use super::runtime::census::Memory;

/// The peer's package, and its program.
const SERF: &str = "serf";

/// The figures that have a floor.
const JOIN: &str = "all dial one at once, until the last knows all";
const NEWS: &str = "an announcement, until the last knows it";

/// They are left alone for so long before each next thing: the last one is not to be in its time.
const SETTLE: Duration = Duration::from_secs(3);

/// How long an idle crowd is watched: both kinds do some things once or twice a minute.
const IDLE: Duration = Duration::from_secs(60);

/// A join of serf's that takes longer has lost a word, and waits for the exchange that it makes every
/// half minute. To be quicker than that is not what is asked.
const QUIET_JOIN: Duration = Duration::from_secs(5);

/// So many more of serf's joins are tried where none of the rounds had a quiet one.
const MORE_JOINS_MAX: usize = 10;

/// In each round: one takes so little that anything else on the machine shows in it.
const ANNOUNCEMENTS: usize = 2;

/// Threads that want all of a processor, beside one join.
const BURNERS: usize = 8;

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
    idle: Use,
}

/// What is asked of ours alone.
#[derive(Debug, Default)]
struct Own {
    redeemed: Vec<Duration>,
    /// From the tokens until the last knew all.
    invited: Vec<Duration>,
    /// Beside burners: how many times as long as the median the last took to know all.
    stragglers: Vec<f64>,
    jobs: Vec<Duration>,
    restarts: Vec<Duration>,
}

/// Measures.
pub(crate) fn run(options: &Options) -> io::Result<Measured> {
    if options.install_peers {
        peers::install(&[SERF])?;
    }
    let Options { members, rounds, .. } = *options;
    let (mut samples, mut own) = (Samples::default(), Own::default());
    let (mut datagrams, mut proofs) = (Vec::new(), Vec::new());
    let (mut theirs, mut serf) = (Samples::default(), or_without(SERF, peers::installed(SERF)));
    for round in 1..=rounds {
        eprintln!("round {round} of {rounds}: {members} agents of ours");
        own.take(options, &mut samples, round == rounds)?;
        datagrams.push(floors::fan_out(members)?);
        proofs.push(floors::proofs(members)?);
        unless_broken(SERF, &mut serf, |()| {
            eprintln!("round {round} of {rounds}: {members} agents of serf");
            let (mut crowd, joined) = serf::Serf::start(members)?;
            theirs.join.push(joined);
            theirs.take(&mut crowd, round == rounds)
        });
    }
    // Without one quiet join of theirs, ours would be held against nothing.
    for _ in 0..MORE_JOINS_MAX {
        if theirs.join.iter().all(|took| *took >= QUIET_JOIN) {
            let joined = unless_broken(SERF, &mut serf, |()| Ok(serf::Serf::start(members)?.1));
            theirs.join.extend(joined);
        }
    }
    let every = Figure::timed("serf: all dial one, with the rounds that lost a word", &theirs.join);
    theirs.join.retain(|took| *took < QUIET_JOIN);
    let mut figures = compared(&samples, &theirs);
    figures.push(every);
    figures.extend(own.figures(members, &samples.idle));
    for (what, took, floor) in [
        (NEWS, &samples.announced, Figure::timed("a datagram to each socket", &datagrams)),
        (JOIN, &samples.join, Figure::timed("the cards' signatures alone", &proofs)),
    ] {
        figures.extend([Figure::timed(what, took).beside(&floor), floor]);
    }
    let setting = format!("{members} agents on loopback, each crowd in its turn");
    Ok(figures::report("gossip", &setting, options.rounds, &figures))
}

impl Own {
    /// One round of ours.
    fn take(&mut self, options: &Options, all: &mut Samples, is_last: bool) -> io::Result<()> {
        let cluster = || Cluster::of(&options.starling, options.members);
        let (mut ours, joined) = Ours::unheard(cluster()?)?;
        self.redeemed.push(joined.redeemed);
        self.invited.extend(joined.knew.last());
        all.take(&mut ours, is_last)?;
        std::thread::sleep(SETTLE);
        self.jobs.push(ours.spread_job()?);
        self.restarts.push(ours.restart_all()?);
        drop(ours);
        all.join.extend(Granted::start(cluster()?)?.dial()?.knew.last());
        let burnt = Granted::start(cluster()?)?;
        let knew = beside_burners(BURNERS, || burnt.dial())?.knew;
        let (median, last) = (knew.get(knew.len() / 2), knew.last());
        self.stragglers.extend(last.zip(median).map(|(last, it)| last.div_duration_f64(*it)));
        Ok(())
    }

    fn figures(&self, members: usize, idle: &Use) -> [Figure; 6] {
        let redeemed = format!("{} invitations redeemed", members - 1);
        let straggler = format!("beside {BURNERS} burners the last knows all, against the median");
        [
            Figure::timed(redeemed, &self.redeemed).must(Must::Below(2000.0)),
            Figure::timed("from the invitations, until the last knows all", &self.invited),
            Figure::of(straggler, "times", &self.stragglers).must(Must::AtMost(2.0)),
            Figure::timed("a job, until the last has it on its disk", &self.jobs),
            Figure::timed("all start again at once, until the last hears all", &self.restarts),
            Figure::of(
                "an agent's memory as it started, at most",
                "MiB",
                &idle.mib(|memory| memory.peak),
            ),
        ]
    }
}

impl Samples {
    /// One round; in the last the crowd is watched at rest, too.
    fn take(&mut self, crowd: &mut impl Crowd, is_last: bool) -> io::Result<()> {
        std::thread::sleep(SETTLE);
        // Before any death: both kinds go on telling of one for half a minute.
        if is_last {
            self.idle = crowd.idle(IDLE)?;
        }
        for _ in 0..ANNOUNCEMENTS {
            self.announced.push(crowd.announce()?);
            std::thread::sleep(SETTLE);
        }
        crowd.listen()?;
        for (fault, all) in [(Fault::Killed, &mut self.killed), (Fault::Frozen, &mut self.frozen)] {
            std::thread::sleep(SETTLE);
            all.push(crowd.lose(fault)?);
        }
        Ok(())
    }
}

/// All events of one kind that an agent remembers.
fn events(api: &mut Http, kind: &str) -> io::Result<Vec<serde_json::Value>> {
    let feed = api.bytes("GET", "/v1/events", "")?;
    let feed = String::from_utf8_lossy(&feed);
    let all = feed.lines().filter_map(|it| serde_json::from_str(it.strip_prefix("data: ")?).ok());
    Ok(all.filter(|it: &serde_json::Value| it["event"] == kind).collect())
}

/// Since 1970, which is how agents say when something happened.
fn wall_clock() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

fn compared(ours: &Samples, serf: &Samples) -> Vec<Figure> {
    type Part = fn(&str, &Samples) -> Figure;
    let parts: [(&str, Part, f64); 6] = [
        (JOIN, |what, it| Figure::timed(what, &it.join), 0.25),
        (NEWS, |what, it| Figure::timed(what, &it.announced), 0.05),
        ("an agent is killed, until all others know", |w, it| Figure::timed(w, &it.killed), 0.01),
        ("an agent is stopped, until all others know", |w, it| Figure::timed(w, &it.frozen), 0.25),
        ("an idle agent's processor time", |w, it| Figure::of(w, "ms/s", &it.idle.cpu_ms), 0.35),
        (
            "an idle agent's memory",
            |what, it| Figure::of(what, "MiB", &it.idle.mib(Memory::total)),
            1.3,
        ),
    ];
    let both = |(what, part, most): (&str, Part, f64)| {
        let theirs = part(&format!("{SERF}: {what}"), serf);
        let ours = part(what, ours).against(SERF, theirs.value).must(Must::RatioAtMost(most));
        [theirs, ours]
    };
    let memory = |what: &str, part: fn(Memory) -> u64| {
        let theirs = Figure::of(format!("{SERF}: {what}"), "MiB", &serf.idle.mib(part));
        let ours = Figure::of(what, "MiB", &ours.idle.mib(part)).against(SERF, theirs.value);
        [theirs, ours]
    };
    let anonymous = memory("of that, anonymous", |memory| memory.anonymous);
    let file_backed = memory("of that, file-backed", |memory| memory.file_backed);
    parts.into_iter().flat_map(both).chain(anonymous).chain(file_backed).collect()
}
