//! What the cluster's state costs: a commit, many at once, news for all, and being large and old.
//!
//! Commits and the year are tried on the state alone, as the agent embeds it; a slow disk is a
//! real one whose every sync is held for a while. All else is the shipped binary.

mod etcd;
mod member;
mod work;
mod writes;

use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use serde::de::DeserializeOwned;
use testnet::sys::syncs::{Fault, Watch};

use self::work::{Commits, JOBS, Year};
use super::cluster::{Cluster, pid_in};
use super::figures::{self, Figure, Must};
use super::gossip::{Loopback, Ours, Use, cpu_ms, memory};
use super::place::Place;
use super::runtime::census::Memory;
use super::{Measured, at, peers, percentile};

pub(crate) use self::work::{Work, run as work};

/// How much longer each sync of a slow disk takes.
const SLOW: Duration = Duration::from_millis(5);

/// Who hears of news, and how often it is tried.
const MEMBERS: usize = 16;
const NEWS: u32 = 100;

/// How long a large cluster may take to rest, and for how long it is watched then.
const SETTLE: Duration = Duration::from_secs(10);
const IDLE: Duration = Duration::from_secs(20);

/// How long a second member may take to hear of everything.
const TOLD_WITHIN: Duration = Duration::from_secs(120);

/// What was asked.
#[derive(Clone, Debug)]
pub(crate) struct Options {
    pub(crate) rounds: u32,
    pub(crate) install_peers: bool,
    pub(crate) starling: PathBuf,
}

/// Measures.
pub(crate) fn run(options: &Options) -> io::Result<Measured> {
    if options.install_peers {
        peers::install(&[etcd::PACKAGE])?;
    }
    let mut figures = commits(options.rounds)?;
    figures.extend(writes::figures(options)?);
    figures.extend(news(&options.starling)?);
    figures.extend(Loopback::private(|loopback| large(options, loopback))?);
    figures.extend(old()?);
    let setting = "the state alone, and the shipped agent on loopback; the disk is the floor";
    Ok(figures::report("state", setting, options.rounds, &figures))
}

/// Runs a piece of work in a process of its own; what it says.
fn child<T: DeserializeOwned>(work: &str, data: &Path, slow: Option<Duration>) -> io::Result<T> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["state-work", work]).arg(data).stdout(Stdio::piped());
    let watch = slow.map(|by| Watch::of(&mut command, Fault::Slow(by))).transpose()?;
    let child = command.spawn()?;
    let _slowed = watch.map(|watch| watch.begin(&child)).transpose()?;
    let output = child.wait_with_output()?;
    if !output.status.success() {
        return Err(io::Error::other(format!("{work} ended with {}", output.status)));
    }
    Ok(serde_json::from_slice(&output.stdout)?)
}

fn commits(rounds: u32) -> io::Result<Vec<Figure>> {
    let (mut quick, mut slow) = (Vec::<Commits>::new(), Vec::<Commits>::new());
    for round in 0..rounds {
        eprintln!("commits, round {} of {rounds}", round + 1);
        for (by, into) in [(None, &mut quick), (Some(SLOW), &mut slow)] {
            let place = Place::make("commits")?;
            into.push(child("commits", place.path(), by)?);
        }
    }
    let each = |all: &[Commits], part: fn(&Commits) -> f64| Vec::from_iter(all.iter().map(part));
    let rate = |what: &str, all: &[Commits], least| {
        Figure::of(what, "1/s", &each(all, |it| it.at_once))
            .against("one after the other", at(each(all, |it| it.alone), 50))
            .must(Must::RatioAtLeast(least))
    };
    let commit = |what: &str, all: &[Commits]| {
        Figure::of(what, "ms", &each(all, |it| it.commit_ms))
            .against("one sync", at(each(all, |it| it.sync_ms), 50))
            .must(Must::RatioAtMost(1.5))
    };
    Ok(vec![
        commit("a small change is on the disk", &quick),
        commit("the same where a sync takes 5 ms more", &slow),
        rate("64 submit at once", &quick, 3.0),
        rate("64 at once where a sync takes 5 ms more", &slow, 20.0),
    ])
}

fn news(starling: &Path) -> io::Result<[Figure; 2]> {
    eprintln!("{MEMBERS} agents");
    let (mut ours, _) = Ours::start(Cluster::of(starling, MEMBERS)?)?;
    ours.restart_all()?;
    sleep(SETTLE);
    let news = (0..NEWS).map(|_| ours.spread_job()).collect::<io::Result<Vec<_>>>()?;
    let slowest = Some(percentile(&mut news.clone(), 99));
    Ok([
        Figure::timed("a change reaches all of 16", &news),
        Figure::new("the same, the 99th of 100", "ms", slowest).must(Must::Below(50.0)),
    ])
}

fn large(options: &Options, loopback: Option<&Loopback>) -> io::Result<Vec<Figure>> {
    eprintln!("{JOBS} jobs");
    let cluster = Cluster::of(&options.starling, 2)?;
    child::<()>("fill", &cluster.data(0), None)?;
    let (mut starts, mut used) = (Vec::new(), Use::default());
    for round in 0..options.rounds {
        eprintln!("{JOBS} jobs, start {} of {}", round + 1, options.rounds);
        if round > 0 {
            cluster.run(0, &["down"])?;
        }
        let begun = Instant::now();
        cluster.run(0, &["up"])?;
        starts.push(begun.elapsed());
        sleep(SETTLE);
        used.memory.push(memory(pid(&cluster, 0)?)?);
    }
    eprintln!("a second member hears of them, and both rest");
    let token = cluster.run(0, &["-q", "invite"])?;
    cluster.run(1, &["join", token.trim()])?;
    let until = Instant::now() + TOLD_WITHIN;
    while status(&cluster, 1)?["jobs_live"].as_u64() < Some(JOBS) {
        if Instant::now() > until {
            return Err(io::Error::other("the second member does not hear of all"));
        }
        sleep(Duration::from_millis(200));
    }
    // It calls for bids on each waiting job until it hears that the first one drives it.
    let mut last = None;
    while Instant::now() < until {
        let events = Some(cluster.run(1, &["--json", "events"])?);
        if std::mem::replace(&mut last, events) == last {
            break;
        }
        sleep(SETTLE);
    }
    let pids = [pid(&cluster, 0)?, pid(&cluster, 1)?];
    let work = || pids.iter().map(|pid| cpu_ms(*pid)).collect::<io::Result<Vec<_>>>();
    let traffic = || loopback.map(Loopback::traffic).transpose();
    let (before, sent) = (work()?, traffic()?);
    sleep(IDLE);
    let (after, bytes) = (work()?, traffic()?.zip(sent).map(|(now, then)| now.0 - then.0));
    let seconds = IDLE.as_secs_f64();
    let most = before.iter().zip(&after).map(|(a, b)| (b - a) / seconds).fold(0.0, f64::max);
    Ok(vec![
        Figure::timed("10,000 jobs, 100,000 facts: start to ready", &starts)
            .must(Must::Below(3000.0)),
        Figure::of("its memory", "MiB", &used.mib(Memory::total)).must(Must::Below(250.0)),
        Figure::of("of that, anonymous", "MiB", &used.mib(|memory| memory.anonymous)),
        Figure::of("of that, file-backed", "MiB", &used.mib(|memory| memory.file_backed)),
        Figure::new("its idle processor time in a second", "ms", Some(most))
            .must(Must::Below(10.0)),
        Figure::new(
            "its idle traffic with a neighbour in a second",
            "KiB",
            bytes.map(|bytes| bytes as f64 / 1024.0 / seconds),
        )
        .note(if bytes.is_some() { "" } else { "counting it needs root" })
        .must(Must::Below(2.0)),
    ])
}

fn old() -> io::Result<Vec<Figure>> {
    let place = Place::make("year")?;
    let Year { disk, memory } = child("year", place.path(), None)?;
    let figure = |what, (first, most): (u64, u64)| {
        Figure::new(what, "KiB", Some(most as f64))
            .against("the first day's", Some(first as f64))
            .must(Must::RatioAtMost(1.1))
    };
    Ok(vec![
        figure("a change each minute for a year: its journal at most", disk),
        figure("the same: its memory at most", memory),
    ])
}

fn status(cluster: &Cluster, host: usize) -> io::Result<serde_json::Value> {
    Ok(serde_json::from_str(&cluster.run(host, &["--json", "status"])?)?)
}

fn pid(cluster: &Cluster, host: usize) -> io::Result<i32> {
    pid_in(&status(cluster, host)?)
}
