//! That nobody is thought dead who lives: a crowd on the fabric, idle, on lossy links, and short of
//! processors. At the end one host is cut off, which shows that a death would have been counted.
//!
//! Must never leave its fabric behind, unless it is killed: `testnet down` removes it then.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

use serde_json::Value;
use testnet::fabric::Fabric;
use testnet::fabric::http::Http;
use testnet::program::run_to_end;

use super::crowd::beside_burners;
use super::{events, wall_clock};
use crate::bench::figures::{self, Figure, Must};
use crate::bench::{Measured, PATIENCE, until};

/// For so long nothing happens, and for so long each hardship lasts.
const IDLE: Duration = Duration::from_secs(600);
const HARD: Duration = Duration::from_secs(180);

/// Percent of frames that vanish, on every link and in each direction.
const LOSS: &str = "5";

/// Burners for each processor.
const OVERSUBSCRIBED: usize = 4;

/// Agents have forgotten how late they were in the last trial by then.
const RECOVERY: Duration = Duration::from_secs(30);

/// Agents that start together on one machine saturate it, which is counted by itself.
const STARTUP: Duration = Duration::from_secs(60);

/// Verdicts about one node belong to one incident until none follows for this long.
const INCIDENT_GAP_MS: u64 = 10_000;

/// A fabric of this benchmark's.
struct Ground(PathBuf);

impl Ground {
    fn order(&self, words: &[&str]) -> io::Result<()> {
        let mut command = Command::new(std::env::current_exe()?);
        run_to_end(command.arg("--data").arg(&self.0).args(words)).map(drop)
    }
}

impl Drop for Ground {
    fn drop(&mut self) {
        if let Err(error) = self.order(&["down"]) {
            eprintln!("the fabric in {} stays: {error}", self.0.display());
        }
    }
}

/// Measures; it takes root.
pub(crate) fn run(starling: &Path, members: usize) -> io::Result<Measured> {
    let ground = Ground(std::env::temp_dir().join(format!("starling-calm-{}", std::process::id())));
    eprintln!("{members} agents; the fabric is in {}", ground.0.display());
    ground.order(&["up", &members.to_string(), "--starling", &starling.to_string_lossy()])?;
    let fabric = Fabric::open(&ground.0).map_err(io::Error::other)?;
    let burners = OVERSUBSCRIBED * std::thread::available_parallelism()?.get();

    let mut all = Vec::from(trial(&fabric, "after starting", STARTUP)?);
    all.extend(trial(&fabric, "idle", IDLE)?);
    ground.order(&["link", "*", "*", "--loss", LOSS])?;
    all.extend(trial(&fabric, &format!("at {LOSS} % loss"), HARD)?);
    ground.order(&["link", "*", "*", "--loss", "0"])?;
    let how = format!("beside {burners} burners");
    all.extend(beside_burners(burners, || trial(&fabric, &how, HARD))?);
    sleep(RECOVERY);
    all.push(cut_off(&ground, &fabric)?);
    Ok(figures::report("calm", &format!("{members} agents on the fabric"), 1, &all))
}

fn now_ms() -> u64 {
    u64::try_from(wall_clock().as_millis()).unwrap_or(u64::MAX)
}

/// What one agent said of that kind since then.
fn said(socket: &Path, kind: &str, since: u64) -> io::Result<Vec<Value>> {
    let mut all = events(&mut Http::with_patience(socket, PATIENCE)?, kind)?;
    all.retain(|it| it["at"].as_u64() >= Some(since));
    Ok(all)
}

/// Counts an incident once, however many members report it.
fn incidents(events: &[Value]) -> usize {
    let verdicts =
        events.iter().map(|event| (event["node"].as_str(), event["at"].as_u64().unwrap_or(0)));
    let verdicts = Vec::from_iter(BTreeSet::from_iter(verdicts));
    verdicts.chunk_by(|a, b| a.0 == b.0 && b.1 - a.1 < INCIDENT_GAP_MS).count()
}

/// Counts how often an agent was thought dead or lost, and how often suspect.
fn trial(fabric: &Fabric, how: &str, lasts: Duration) -> io::Result<[Figure; 2]> {
    let (what, began) = (format!("in {} minutes {how}", lasts.as_secs() / 60), now_ms());
    eprintln!("counting false deaths {what}");
    sleep(lasts);
    let (mut dead, mut suspect) = (Vec::new(), Vec::new());
    for host in &fabric.hosts {
        let judged = said(&host.socket, "node-judged", began)?;
        let saying = |word: &'static str| {
            judged.iter().filter(move |event| event["opinion"] == word).cloned()
        };
        dead.extend(saying("dead").chain(said(&host.socket, "node-lost", began)?));
        suspect.extend(saying("suspect"));
    }
    let figure = |kind, events: &[Value]| {
        Figure::new(format!("{kind} {what}"), "", Some(incidents(events) as f64))
    };
    Ok([figure("false deaths", &dead).must(Must::AtMost(0.0)), figure("suspicions", &suspect)])
}

fn cut_off(ground: &Ground, fabric: &Fabric) -> io::Result<Figure> {
    let (lost, others) = fabric.hosts.split_last().ok_or_else(|| io::Error::other("no hosts"))?;
    let began = now_ms();
    ground.order(&["link", &lost.name, "*", "--loss", "100"])?;
    let mut last = began;
    for host in others {
        until(&format!("{} knows of the cut", host.name), Duration::from_secs(1), || {
            let judged = said(&host.socket, "node-judged", began)?;
            let at = judged.iter().find(|it| it["opinion"] == "dead").map(|it| it["at"].as_u64());
            last = last.max(at.flatten().unwrap_or(last));
            Ok(at.is_some())
        })?;
    }
    let what = "a host is cut off, until all others know";
    Ok(Figure::new(what, "ms", Some((last - began) as f64)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    #[test]
    fn an_incident_counts_once_for_all_observers() {
        let verdict = |(node, at): (&str, u64)| json!({"node": node, "at": at});
        let verdicts = [("a", 5000), ("b", 1000), ("a", 1000), ("a", 1000), ("a", 60_000)];
        assert_eq!(super::incidents(&verdicts.map(verdict)), 3);
        assert_eq!(super::incidents(&[]), 0);
    }
}
