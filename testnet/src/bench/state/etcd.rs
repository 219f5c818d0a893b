//! Debian's etcd, with three members as k3s has it. They speak over sockets in a directory, so
//! nobody else reaches them.

use std::io;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use serde_json::json;
use testnet::fabric::http::Http;

use crate::bench::cluster::HOSTS;
use crate::bench::peers::installed;
use crate::bench::{PATIENCE, until};

pub(super) const PACKAGE: &str = "etcd-server";

const LOOK_EVERY: Duration = Duration::from_millis(100);

/// Asked at its leader, where it is fastest.
#[derive(Debug)]
pub(super) struct Etcd {
    api: Http,
    _members: Vec<Member>,
}

#[derive(Debug)]
struct Member(Child);

impl Etcd {
    pub(super) fn start(dir: &Path) -> io::Result<Self> {
        installed("etcd")?;
        let members = (0..HOSTS).map(|nth| Member::start(dir, nth)).collect::<io::Result<_>>()?;
        let leading = |nth| {
            let mut api = Http::with_patience(&dir.join(format!("client:{nth}")), PATIENCE).ok()?;
            let status = api.ask("POST", "/v3/maintenance/status", "{}").ok()?;
            (status["leader"].is_string() && status["leader"] == status["header"]["member_id"])
                .then_some(api)
        };
        let mut api = None;
        until("etcd has a leader", LOOK_EVERY, || {
            api = (0..HOSTS).find_map(leading);
            Ok(api.is_some())
        })?;
        Ok(Self { api: api.ok_or(io::ErrorKind::NotFound)?, _members: members })
    }

    /// Returns when about so many bytes are on the disks of a majority, under a key of that number.
    pub(super) fn put(&mut self, number: u32, bytes: usize) -> io::Result<()> {
        // Both are read as base64, which any four digits are.
        let body = json!({"key": format!("{number:012}"), "value": "0000".repeat(bytes / 3)});
        self.api.ask("POST", "/v3/kv/put", &body.to_string()).map(drop)
    }
}

impl Member {
    fn start(dir: &Path, nth: usize) -> io::Result<Self> {
        let all: Vec<_> = (0..HOSTS).map(|it| format!("e{it}=unix://peer:{it}")).collect();
        let (client, peer) = (format!("unix://client:{nth}"), format!("unix://peer:{nth}"));
        let mut command = Command::new("etcd");
        command.args(["--name", &format!("e{nth}"), "--initial-cluster", &all.join(",")]);
        command.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
        command.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
        command.current_dir(dir).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        command.spawn().map(Self)
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        // One that is gone already is as it should be.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
