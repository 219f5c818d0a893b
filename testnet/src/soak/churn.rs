//! One round of a soak. All that it makes it takes away again, as a tidy user would.

use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use testnet::fabric::Host;
use testnet::fabric::hosts::{self, Marks};
use testnet::program::{Tiny, run_to_end};

use super::STAYING;
use crate::bench::place::Place;
use crate::rig::{self, Rig};

/// Of each image, so that one that stays is seen on the disk.
const IMAGE_BYTES: usize = 256 << 10;

/// In one of so many rounds the last host is lost until its work has moved; in the others its agent
/// is started again.
const LOST_EVERY: usize = 5;

/// Of each round's service: one for each host.
const COPIES: usize = STAYING + 1;

/// Each fires every second, and appends one byte to [`CRON_RUNS`]. More would outrun the rounds on a
/// busy machine, so that the number of runs would depend on its speed.
const SCHEDULES: usize = 7;
const CRON_RUNS: &str = "cron-runs";

pub(super) struct Churn<'a> {
    rig: &'a Rig,
    place: Place,
}

impl<'a> Churn<'a> {
    pub(super) fn new(rig: &'a Rig) -> io::Result<Self> {
        let place = Place::make("soak")?;
        Tiny::Noop.write(&place.path().join("noop"))?;
        Tiny::Sleeper.write(&place.path().join("sleeper"))?;
        let runs = place.path().join(CRON_RUNS);
        fs::File::create(&runs)?.set_permissions(fs::Permissions::from_mode(0o666))?;
        for number in 0..SCHEDULES {
            let name = format!("--name=cron-{number}");
            let script = ["sh", "-c", r#"echo >>"$0""#, &runs.to_string_lossy()];
            let flags = [&name, "--cron=* * * * * *", "--exec", "--"];
            rig.run(&rig.hosts()[number % STAYING], "run", &[flags, script].concat())?;
        }
        Ok(Self { rig, place })
    }

    /// Waits for at least so many runs in all, and returns their number.
    pub(super) fn until_cron_runs(&self, wanted: u64) -> io::Result<u64> {
        let file = self.place.path().join(CRON_RUNS);
        let runs = || fs::metadata(&file).map_or(0, |file| file.len());
        while let Some(before) = Some(runs()).filter(|runs| *runs < wanted) {
            rig::until("a schedule runs", || runs() > before)?;
        }
        Ok(runs())
    }

    /// Where it `replaces`, a lost host never comes back: it is removed, and a new one joins.
    pub(super) fn round(&self, round: usize, replaces: bool) -> io::Result<()> {
        let host = &self.rig.hosts()[round % STAYING];
        let ask = |verb, words: &str| {
            let words = words.replace('#', &round.to_string());
            self.rig.run(host, verb, &words.split(' ').collect::<Vec<_>>())
        };
        self.import(host, round)?;
        let value = self.place.path().join("value");
        fs::write(&value, format!("secret {round}"))?;
        self.rig.run(
            host,
            "secret",
            &["create", &format!("key-{round}"), &value.to_string_lossy()],
        )?;
        let flags = "--replicas 2 --stop-timeout 0 --update-monitor 0 --secret key-#";
        ask("run", &format!("-d --name web-# {flags} soak:# /sleeper"))?;
        ask("run", "--name boxes-# --array 4 soak:# /noop")?;
        ask("run", "--name sum-# --array 16 --exec -- seq 1000")?;
        ask("update", "web-# -e ROUND=#")?;
        ask("scale", &format!("web-#={COPIES}"))?;
        self.turn_over(host, round, replaces)?;
        ask("rm", "web-# boxes-# sum-#")?;
        // Until the last host has heard that nothing needs them.
        [("secret", "rm key-#"), ("image", "rm --all-nodes soak:#")].into_iter().try_for_each(
            |(verb, words)| {
                let remove = || ask(verb, words).map(drop);
                rig::until(words, || remove().is_ok()).or_else(|_late| remove())
            },
        )
    }

    /// An image that no host has seen.
    fn import(&self, host: &Host, round: usize) -> io::Result<()> {
        let (dir, archive) = (self.place.path(), self.place.path().join("image.tar"));
        fs::write(dir.join("load"), format!("{round:7}\n").repeat(IMAGE_BYTES / 8))?;
        run_to_end(
            Command::new("tar")
                .current_dir(dir)
                .arg("-cf")
                .arg(&archive)
                .args(["noop", "sleeper", "load"]),
        )?;
        self.rig
            .run(host, "image", &["import", &archive.to_string_lossy(), &format!("soak:{round}")])
            .map(drop)
    }

    fn turn_over(&self, by: &Host, round: usize, replaces: bool) -> io::Result<()> {
        let host = &self.rig.hosts()[STAYING];
        let (agent, inviter) = (self.rig.agent(host)?, self.rig.agent(by)?);
        let node = rig::get(host, "/v1/status")?["node"].take();
        let is_lost = replaces || round.is_multiple_of(LOST_EVERY);
        if is_lost {
            hosts::kill(&[Marks::of(host)]).map_err(io::Error::other)?;
            let seen = |path: &str| rig::get(by, path).unwrap_or_default();
            rig::until("its work has moved", || {
                seen("/v1/status")["view"]["heard"] == STAYING
                    && seen(&format!("/v1/jobs/web-{round}"))["running"] == COPIES
            })?;
        } else {
            self.rig.run(host, "down", &[])?;
        }
        if replaces {
            self.rig.run(by, "node", &["rm", "--force", node.as_str().unwrap_or_default()])?;
            // It clears away what its tasks left in this machine's kernel.
            agent.up().and_then(|()| agent.down()).map_err(io::Error::other)?;
            fs::remove_dir_all(&host.data)?;
            inviter.invite(1).and_then(|token| agent.join(&token)).map_err(io::Error::other)?;
        } else {
            agent.up().map_err(io::Error::other)?;
        }
        self.rig.until_together()
    }
}
