//! All hosts but one come to that one at the same moment: with an invitation, or with their grants.
//!
//! When each knew what is read from its events afterwards: must never ask them meanwhile, which
//! would be in the figure.

use std::fs::File;
use std::io::{self, Write as _};
use std::net::Ipv4Addr;
use std::process::{Child, Stdio};
use std::thread::sleep;
use std::time::Duration;

use gossip::{Config, Purpose};
use gossip_core::invite::Token;
use serde_json::Value;
use testnet::fabric::procfs;

use super::ours::at_once;
use super::{SETTLE, events, wall_clock};
use crate::bench::cluster::Cluster;
use crate::bench::until;

/// Between two looks at one agent.
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// How long it took.
#[derive(Clone, Debug, Default)]
pub(in crate::bench) struct Joined {
    /// Until the last was granted, and had its own card on its disk.
    pub(in crate::bench) redeemed: Duration,
    /// Until each knew all, the quickest first.
    pub(in crate::bench) knew: Vec<Duration>,
}

/// Founds the cluster, and has all others join from processes that wait for their token. Each has yet
/// to make its key and its journal, and to be granted. The processes end with the cluster.
pub(super) fn invited(cluster: &Cluster) -> io::Result<(Joined, Vec<Child>)> {
    cluster.run(0, &["up"])?;
    let token = invite(cluster)?;
    let start = |host| {
        let log = File::create(cluster.data(host).with_extension("log"))?;
        let mut command = cluster.command(host, &["join", "--foreground", "-"]);
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(log).spawn()
    };
    let mut all: Vec<Child> = (1..cluster.hosts).map(start).collect::<io::Result<_>>()?;
    let sleeps = |it: &Child| procfs::sleeps(it.id().cast_signed());
    until("all wait for their token", LOOK_EVERY, || Ok(all.iter().all(sleeps)))?;
    let inputs: Vec<_> = all.iter_mut().filter_map(|it| it.stdin.take()).collect();
    let begun = wall_clock();
    inputs.into_iter().try_for_each(|mut input| input.write_all(token.as_bytes()))?;
    Ok((afterwards(cluster, begun)?, all))
}

/// Agents that run and have their grants, and have met nobody but the founder, which has moved since.
#[derive(Debug)]
pub(super) struct Granted {
    cluster: Cluster,
    /// Where the founder is now.
    addresses: Vec<String>,
}

impl Granted {
    pub(super) fn start(cluster: Cluster) -> io::Result<Self> {
        cluster.run(0, &["up", "--listen", "127.0.0.1:0"])?;
        let token = read(&invite(&cluster)?)?;
        // An agent would show its card at once, and the next one would hear of it.
        let runtime = tokio::runtime::Runtime::new()?;
        for data in (1..cluster.hosts).map(|host| cluster.data(host)) {
            let key = gossip::load_identity(&data).map_err(io::Error::other)?;
            let config = Config::new(data, vec![(Ipv4Addr::LOCALHOST, 0).into()]);
            let started =
                runtime.block_on(gossip::start(config, key, Purpose::Join(token.clone())));
            runtime.block_on(started.map_err(io::Error::other)?.gossip.shut_down());
        }
        cluster.run(0, &["down"])?;
        at_once(0..cluster.hosts, |host| cluster.command(host, &["up"]))?;
        let addresses = read(&invite(&cluster)?)?.addresses;
        sleep(SETTLE);
        Ok(Self { cluster, addresses })
    }

    /// All are told where the founder is, as `starling join` tells a member that runs.
    pub(super) fn dial(&self) -> io::Result<Joined> {
        let Self { cluster, addresses } = self;
        let mut all: Vec<_> =
            (1..cluster.hosts).map(|host| cluster.api(host)).collect::<io::Result<_>>()?;
        for api in &mut all {
            if api.get("/v1/status")?["view"]["known"].as_u64().is_none_or(|known| known > 2) {
                return Err(io::Error::other("the agents have met before their time"));
            }
        }
        let body = serde_json::json!({ "addresses": addresses }).to_string();
        let begun = wall_clock();
        all.iter_mut().try_for_each(|api| api.send("POST", "/v1/seek", &body))?;
        afterwards(cluster, begun)
    }
}

fn invite(cluster: &Cluster) -> io::Result<String> {
    cluster.run(0, &["-q", "invite", "--uses", &cluster.hosts.to_string()])
}

fn read(token: &str) -> io::Result<Token> {
    Token::from_text(token.trim()).map_err(io::Error::other)
}

/// Waits until each knows all.
fn afterwards(cluster: &Cluster, begun: Duration) -> io::Result<Joined> {
    sleep(SETTLE);
    let mut joined = Joined::default();
    for host in 0..cluster.hosts {
        until(&format!("h{host} knows all"), LOOK_EVERY, || {
            let Ok(mut api) = cluster.api(host) else { return Ok(false) };
            Ok(api.get("/v1/status")?["view"]["known"] == cluster.hosts)
        })?;
        let all = events(&mut cluster.api(host)?, "node-joined")?;
        let after =
            |it: &Value| Some(Duration::from_millis(it["at"].as_u64()?).saturating_sub(begun));
        // One that was granted before says nothing of itself.
        let own = all.iter().find(|it| it["name"] == format!("h{host}")).and_then(after);
        joined.redeemed = joined.redeemed.max(own.unwrap_or_default());
        let last = all.last().and_then(after);
        joined.knew.push(last.ok_or_else(|| io::Error::other(format!("h{host} tells of nobody")))?);
    }
    joined.knew.sort_unstable();
    Ok(joined)
}
