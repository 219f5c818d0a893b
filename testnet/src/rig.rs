//! A cluster for the length of one command, and the ways in which its users reach it.
//!
//! Must never outlive that command, unless it is killed: then `testnet down` takes it away.

use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use serde_json::Value;
use testnet::complaint::Complaint;
use testnet::fabric::agent::Agent;
use testnet::fabric::http::Http;
use testnet::fabric::{Fabric, Host};

use crate::cli::Up;
use crate::commands::{down, up};

/// Longer than an agent waits for another one's disk.
const PATIENCE: Duration = Duration::from_secs(4);

/// Nothing that is waited for takes longer while all is well.
const WAITED_MAX: Duration = Duration::from_secs(60);

const LOOK_EVERY: Duration = Duration::from_millis(100);

/// A fabric whose agents know each other.
#[derive(Debug)]
pub(crate) struct Rig {
    pub(crate) fabric: Fabric,
}

impl Rig {
    pub(crate) fn start(dir: &Path, args: &Up) -> Result<Self, Complaint> {
        let rig = Self { fabric: up::start(dir, args)? };
        rig.until_together().map_err(|error| {
            Complaint::caused("there is no cluster", &error, "try `testnet up --keep`")
        })?;
        Ok(rig)
    }

    pub(crate) fn hosts(&self) -> &[Host] {
        &self.fabric.hosts
    }

    pub(crate) fn agent<'a>(&'a self, host: &'a Host) -> io::Result<Agent<'a>> {
        Agent::of(&self.fabric, host).map_err(io::Error::other)
    }

    /// `starling VERB WORDS…` on a host; what it printed.
    pub(crate) fn run(
        &self,
        host: &Host,
        verb: &'static str,
        words: &[&str],
    ) -> io::Result<String> {
        self.agent(host)?.run(verb, words).map_err(io::Error::other)
    }

    /// Waits until each host hears all others.
    pub(crate) fn until_together(&self) -> io::Result<()> {
        let all = self.hosts().len();
        let hears_all = |host| get(host, "/v1/status").is_ok_and(|it| it["view"]["heard"] == all);
        until("all hosts hear each other", || self.hosts().iter().all(hears_all))
    }
}

impl Drop for Rig {
    fn drop(&mut self) {
        if let Err(complaint) = down::run(&self.fabric.dir) {
            eprintln!("{complaint}");
        }
    }
}

/// A connection to a host's agent.
pub(crate) fn api(host: &Host) -> io::Result<Http> {
    Http::with_patience(&host.socket, PATIENCE)
}

pub(crate) fn get(host: &Host, path: &str) -> io::Result<Value> {
    api(host)?.get(path)
}

/// Looks again and again until something holds.
pub(crate) fn until(what: &str, mut holds: impl FnMut() -> bool) -> io::Result<()> {
    let began = Instant::now();
    while !holds() {
        if began.elapsed() > WAITED_MAX {
            return Err(io::Error::other(format!("not within {WAITED_MAX:?}: {what}")));
        }
        std::thread::sleep(LOOK_EVERY);
    }
    Ok(())
}
