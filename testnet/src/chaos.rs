//! The shipped binary at work under a nemesis, judged by what its tasks wrote down.
//!
//!     nemesis ─▶ script ─▶ hosts ◀── users submit, scale, stop
//!                            │ a beat of each task every 10 ms, control groups, counters
//!                            ▼
//!             all is mended ─▶ judges ─▶ all is removed ─▶ power cut ─▶ finale
//!
//! A seed repeats the faults, and not what the agents make of them. Must never take an agent's
//! word for what ran.

mod finale;
mod judges;
pub(crate) mod nemesis;
mod onlooker;
pub(crate) mod pulse;
mod users;
mod weather;

use std::fs::File;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use serde::Serialize;
use starling_core::promise::HEALED_WITHIN;
use testnet::fabric::hosts::Census;

use self::judges::{Evidence, Figures};
use self::pulse::{Stage, now};
use self::users::Users;
use self::weather::Weather;
use crate::commands::dispatch;
use crate::rig::Rig;
use crate::script::{self, Line};

/// What each host offers: room for so many tasks, which the work of all overfills in a split.
pub(crate) const HOST_BYTES: u64 = 10 * TASK_BYTES;
const TASK_BYTES: u64 = 64 << 20;

/// For so long it is watched whether what was placed, or has healed, stays so.
const WATCHED_FOR: Duration = Duration::from_secs(3);

/// A broken promise.
#[derive(Debug, Serialize)]
pub(crate) struct Violation {
    pub(crate) judge: &'static str,
    pub(crate) what: String,
}

/// What a run came to.
#[derive(Debug, Serialize)]
pub(crate) struct Verdict {
    pub(crate) figures: Figures,
    pub(crate) violations: Vec<Violation>,
}

/// Tells a thread to end when it is dropped, be that by a panic.
struct Raised<'a>(&'a AtomicBool);

impl Drop for Raised<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Gives a cluster work, lets the script befall it, and judges.
pub(crate) fn run(rig: &Rig, lines: &[Line]) -> io::Result<Verdict> {
    let stage = Stage::set()?;
    let mut users = Users::begin(rig, &stage)?;
    thread::sleep(WATCHED_FOR);
    let (began, mut weather, mut agents) = (now(), Weather::default(), Vec::new());
    let [is_mended, is_over] = [false; 2].map(AtomicBool::new);
    let (capacity, counted) = thread::scope(|scope| {
        let [mended, over] = [&is_mended, &is_over].map(Raised);
        let capacity = scope.spawn(|| onlooker::capacity(&stage, &is_over));
        let counted = scope.spawn(|| onlooker::counters(rig, began, &is_over));
        scope.spawn(|| users.work(&is_mended));
        agents.extend(play(rig, lines, began, &mut weather));
        let mending = script::parse(&weather.mending()).unwrap_or_default();
        agents.extend(play(rig, &mending, began, &mut weather));
        drop(mended);
        eprintln!("all is mended");
        thread::sleep(HEALED_WITHIN + WATCHED_FOR);
        drop(over);
        (joined(capacity), joined(counted))
    });
    agents.extend(deserters(rig, &weather));
    let unkept = users.unkept();
    let ended = now() - began;
    let mut replicas = finale::unequal(rig);
    // Lives first: a line that was printed by then is in the logs.
    let lives = stage.lives(began)?;
    let evidence =
        Evidence { lives, logs: users.logs(), asked: users.asked, weather, counted, ended };
    let mut found = evidence.judge();
    let stranded = finale::stranded(rig, &stage, &evidence.held_by_one());
    let mut residue = finale::residue(rig, &stage);
    replicas.extend(finale::forgotten(rig));
    residue.extend(finale::groups_left(rig, &capacity.groups));
    found.extend([
        ("agents stay up", agents),
        ("no lost promise", unkept),
        ("capacity", capacity.excesses()),
        ("equal replicas", replicas),
        ("a host alone restarts its work", stranded),
        ("no residue", residue),
    ]);
    let named =
        |(judge, all): (_, Vec<_>)| all.into_iter().map(move |what| Violation { judge, what });
    let violations = found.into_iter().flat_map(named).collect();
    Ok(Verdict { figures: evidence.figures(capacity.fullest()), violations })
}

/// What agents did not survive of it.
fn play(rig: &Rig, lines: &[Line], began: u64, weather: &mut Weather) -> Vec<String> {
    let (since, mut wrong) = (Instant::now(), Vec::new());
    for line in lines {
        line.wait(since);
        wrong.extend(deserters(rig, weather));
        let from = now() - began;
        if let Err(complaint) = dispatch(&rig.fabric.dir, &line.command) {
            wrong.push(format!("{line}: {}", complaint.to_string().replace('\n', "; ")));
        }
        weather.note(&line.command, from..now() - began);
        // Left to itself a kernel may take half a minute for that, or ten.
        for host in rig.hosts().iter().filter(|_| weather.is_calm()) {
            let synced = File::open(&host.data).and_then(|data| Ok(rustix::fs::syncfs(data)?));
            wrong.extend(synced.err().map(|error| format!("{} is not synced: {error}", host.name)));
        }
    }
    wrong
}

/// Agents that ended though nothing was done to them; they are started again.
fn deserters(rig: &Rig, weather: &Weather) -> Vec<String> {
    let census = Census::take();
    let spared = rig.hosts().iter().filter(|host| !weather.is_harmed(&host.name));
    let gone = spared.filter(|host| census.agent(host).is_none());
    gone.map(|host| {
        let _named_again_if_not = rig.agent(host).map(|agent| agent.up());
        format!("that of {} ended by itself", host.name)
    })
    .collect()
}

fn joined<T>(thread: thread::ScopedJoinHandle<'_, T>) -> T {
    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}
