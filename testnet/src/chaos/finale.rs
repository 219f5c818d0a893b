//! What is tried when the faults are over: that all hold the same, also from their disks alone, that
//! a host restarts its work alone, and that nothing is left of what was removed.
//! Each answers what is wrong, in words.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use serde_json::Value;
use testnet::fabric::Host;
use testnet::fabric::hosts::Census;

use super::pulse::{Life, Stage, now};
use crate::commands::dispatch;
use crate::rig::{self, Rig};
use crate::script;

/// What is still wrong after it had its time.
fn lasting(mut look: impl FnMut() -> Vec<String>) -> Vec<String> {
    let mut wrong = Vec::new();
    let _is_told = rig::until("", || {
        wrong = look();
        wrong.is_empty()
    });
    wrong
}

fn replica(host: &Host) -> Value {
    rig::get(host, "/v1/state").unwrap_or_default()
}

/// Hosts whose heads or hash are not those of the first.
pub(super) fn unequal(rig: &Rig) -> Vec<String> {
    lasting(|| {
        let all: Vec<_> = rig.hosts().iter().map(replica).collect();
        let differs = |(host, its): (&Host, &Value)| {
            let part = ["heads", "hash"]
                .into_iter()
                .find(|part| its[part].is_null() || its[part] != all[0][part])?;
            Some(format!("{} has the {part} {}, h1 {}", host.name, its[part], all[0][part]))
        };
        rig.hosts().iter().zip(&all).filter_map(differs).collect()
    })
}

fn play(rig: &Rig, text: &str) -> Vec<String> {
    let lines = script::parse(text).unwrap_or_default();
    let failed = lines.iter().filter_map(|line| dispatch(&rig.fabric.dir, &line.command).err());
    failed.map(|complaint| complaint.to_string()).collect()
}

/// Cuts the links and the power of the host of these tasks: those that it does not start again alone.
pub(super) fn stranded(rig: &Rig, stage: &Stage, held: &[&Life]) -> Vec<String> {
    let Some(Life { host, .. }) = held.first() else { return vec!["nothing ran".to_owned()] };
    let mut wrong = play(rig, &format!("0 isolate {host}\n0 kill {host}\n"));
    let since = now();
    wrong.extend(play(rig, &format!("0 restart {host}\n")));
    wrong.extend(lasting(|| {
        let mut anew = stage.lives(since).unwrap_or_default();
        anew.retain(|it| it.first > 0 && it.host == *host);
        let is_back =
            |life: &Life| anew.iter().any(|it| it.job == life.job && it.index == life.index);
        held.iter().filter(|it| !is_back(it)).map(|it| format!("{it} is not back")).collect()
    }));
    wrong.extend(play(rig, "0 heal\n"));
    wrong.extend(rig.until_together().err().map(|error| error.to_string()));
    wrong
}

/// Stops every job; what is left of their tasks.
pub(super) fn residue(rig: &Rig, stage: &Stage) -> Vec<String> {
    let first = &rig.hosts()[0];
    let jobs = rig::get(first, "/v1/jobs?all=true").unwrap_or_default();
    let jobs = jobs["items"].as_array().into_iter().flatten();
    let live = jobs.filter(|job| job["state"] == "running" || job["state"] == "pending");
    let live: Vec<_> = live.filter_map(|job| job["id"].as_str()).collect();
    // `stop` fails until the host that was just healed counts as reachable again.
    let stop = || rig.run(first, "stop", &live).err().map(|error| error.to_string());
    let refusals = lasting(|| stop().into_iter().collect());
    if !refusals.is_empty() {
        return refusals;
    }
    lasting(|| {
        let tasks = stage.processes().into_iter().map(|at| format!("{} runs", at.display()));
        tasks.chain(rig.hosts().iter().flat_map(left_on)).collect()
    })
}

fn left_on(host: &Host) -> Vec<String> {
    let status = rig::get(host, "/v1/status").unwrap_or_default();
    let of_agent =
        |file| fs::read_to_string(format!("/proc/{}/{file}", status["pid"])).unwrap_or_default();
    let (links, mounts, data) =
        (of_agent("net/dev"), of_agent("mountinfo"), host.data.display().to_string());
    let links = links.lines().filter_map(|line| Some(line.split_once(':')?.0.trim()));
    // Its bridge is the host's own.
    let links = links.filter(|name| !["lo", "eth0"].contains(name) && !name.starts_with("star-"));
    // So is one port of it, for the router of the cluster network.
    let links = links.skip(usize::from(Census::take().has_network_daemon(host)));
    let mounts = mounts.lines().filter(|line| line.contains(&data));
    let held = (status["free"] != status["capacity"]).then_some("something in its ledger");
    links.chain(mounts).chain(held).map(|what| format!("{} has {what}", host.name)).collect()
}

/// Cuts the power of all and starts each alone: those that do not hold what they did.
pub(super) fn forgotten(rig: &Rig) -> Vec<String> {
    let mut wrong = unequal(rig);
    let before = replica(&rig.hosts()[0]);
    let each = rig.hosts().iter().map(|host| format!("0 kill {0}\n0 restart {0}\n", host.name));
    wrong.extend(play(rig, &format!("0 cut * *\n{}", each.collect::<String>())));
    let changed = rig.hosts().iter().filter(|host| replica(host)["hash"] != before["hash"]);
    wrong.extend(changed.map(|host| format!("{} reads another state from its disk", host.name)));
    wrong
}

/// Ends all agents; those of their tasks' control groups that are left.
pub(super) fn groups_left(rig: &Rig, groups: &BTreeSet<PathBuf>) -> Vec<String> {
    let down = |host| rig.run(host, "down", &["--stop-tasks"]).err().map(|it| it.to_string());
    let mut wrong: Vec<_> = rig.hosts().iter().filter_map(down).collect();
    let left =
        || groups.iter().filter(|it| it.exists()).map(|it| it.display().to_string()).collect();
    wrong.extend(lasting(left));
    wrong
}
