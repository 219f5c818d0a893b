//! All hosts but one join at the same moment, from processes that run and wait for their token.
//!
//! Each has yet to make its key and its journal, and to be granted. When each knew what is read from
//! its events afterwards: must never ask them often, which would be in the figure.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::process::{Child, Stdio};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use testnet::fabric::http::Http;

use crate::bench::cluster::Cluster;
use crate::bench::until;

/// Between two looks at one agent.
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// How long it took from the tokens.
#[derive(Clone, Debug, Default)]
pub(in crate::bench) struct Joined {
    /// Until the last was a member, and knew the one that let it in.
    pub(in crate::bench) redeemed: Duration,
    /// Until each knew all, the quickest first.
    pub(in crate::bench) knew: Vec<Duration>,
}

/// Founds the cluster, and has all others join.
pub(super) fn all_at_once(cluster: &Cluster) -> io::Result<Joined> {
    cluster.run(0, &["up"])?;
    let token = cluster.run(0, &["-q", "invite", "--uses", &cluster.hosts.to_string()])?;
    let start = |host| {
        let log = File::create(cluster.data(host).with_extension("log"))?;
        let mut command = cluster.command(host, &["join", "--foreground", "-"]);
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(log).spawn()
    };
    let mut all: Vec<Child> = (1..cluster.hosts).map(start).collect::<io::Result<_>>()?;
    let sleeps = |it: &Child| {
        fs::read_to_string(format!("/proc/{}/stat", it.id())).is_ok_and(|it| it.contains(") S "))
    };
    until("all wait for their token", LOOK_EVERY, || Ok(all.iter().all(sleeps)))?;
    let mut inputs: Vec<_> = all.iter_mut().filter_map(|it| it.stdin.take()).collect();
    // They end with the cluster.
    all.into_iter().for_each(|mut agent| drop(std::thread::spawn(move || agent.wait())));
    let begun = SystemTime::now().duration_since(UNIX_EPOCH).map_err(io::Error::other)?;
    inputs.drain(..).try_for_each(|mut input| input.write_all(token.as_bytes()))?;
    let mut joined = Joined::default();
    for host in 0..cluster.hosts {
        let mut met = Vec::new();
        until(&format!("h{host} knows all"), LOOK_EVERY, || {
            let Ok(mut api) = cluster.api(host) else { return Ok(false) };
            let is_other = |it: &serde_json::Value| it["name"] != format!("h{host}");
            let others = events(&mut api, "node-joined")?.into_iter().filter(is_other);
            met = others.filter_map(|it| it["at"].as_u64()).collect();
            Ok(met.len() + 1 >= cluster.hosts)
        })?;
        let after = |at: Option<&u64>| {
            at.map(|at| Duration::from_millis(*at).saturating_sub(begun)).unwrap_or_default()
        };
        joined.redeemed = joined.redeemed.max(after(met.first()));
        joined.knew.push(after(met.last()));
    }
    joined.knew.sort_unstable();
    Ok(joined)
}

/// All events of one kind that an agent remembers.
pub(super) fn events(api: &mut Http, kind: &str) -> io::Result<Vec<serde_json::Value>> {
    let feed = api.bytes("GET", "/v1/events", "")?;
    let feed = String::from_utf8_lossy(&feed);
    let all = feed.lines().filter_map(|it| serde_json::from_str(it.strip_prefix("data: ")?).ok());
    Ok(all.filter(|it: &serde_json::Value| it["event"] == kind).collect())
}
