//! The one list of problems, which `status`, `/v1`, the metrics and the alerts all show.
//!
//! ```text
//! replicated state ─▶ cluster conditions ─▶ tracker ─┐
//! this host ────────▶ host conditions ────▶ tracker ─┼─▶ list
//! other hosts ──────▶ their listed problems ─────────┘
//! ```
//!
//! A node advertises a digest of its host's problems, and members fetch them when it changes. A
//! healthy cluster therefore sends nothing, and a node can report that its disk is full.

mod cluster;
mod host;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use axum::Json;
use axum::extract::State;
use futures::future::join_all;
use gossip_core::id::{ContentHash, NodeId};
use starling_core::Core;
use starling_core::problems::{self, Condition, Problem, Tracker};

use super::{REPLY_BYTES_MAX, Syslog, locked};
use crate::access::Principal;
use crate::agent::Agent;
use crate::agent::flaws::Flaws;
use crate::error::Gone;
use crate::host::clock::wall_now;
use crate::network::NetworkManager;
use crate::network::certificates::{self, Expiries};
use crate::peer;
use crate::store::Reader;
use crate::volumes::VolumeManager;

pub(super) const PATH: &str = "/v1/local/problems";

const STEP_EVERY: Duration = Duration::from_secs(3);
/// After an observation the loop rests this many times as long, which bounds its share of the CPU.
const REST_FACTOR: u32 = 50;
const REST_MAX: Duration = Duration::from_secs(9);
const FETCH_WITHIN: Duration = Duration::from_secs(4);
/// The most problems that one host reports.
const HOST_PROBLEMS_MAX: usize = 100;

#[derive(Clone, Debug)]
pub(crate) struct Problems {
    agent: Agent,
    flaws: Flaws,
    volumes: VolumeManager,
    network: NetworkManager,
    syslog: Syslog,
    /// Held during an observation, so that the trackers see them in order.
    observer: Arc<tokio::sync::Mutex<Observer>>,
    reports: Arc<Mutex<Reports>>,
}

#[derive(Debug, Default)]
struct Observer {
    cluster: Tracker,
    host: Tracker,
    expiries: Expiries,
}

/// The listed problems of each host, with their digest.
#[derive(Debug, Default)]
struct Reports {
    own: Vec<Problem>,
    own_digest: Option<u64>,
    others: BTreeMap<NodeId, (u64, Vec<Problem>)>,
}

/// The result of one observation.
#[derive(Debug)]
pub(crate) struct Observed {
    pub(super) problems: Vec<Problem>,
    host: Vec<Condition>,
    cluster: Vec<Condition>,
}

fn sees(caller: &Principal, problem: &Problem) -> bool {
    problem.namespace.as_deref().map_or(caller.namespace.is_none(), |own| caller.sees(own))
}

impl Observed {
    pub(crate) fn problems_for(self, caller: &Principal) -> Vec<Problem> {
        self.problems.into_iter().filter(|problem| sees(caller, problem)).collect()
    }

    /// The `warnings` of `status`, which have no delay and cover no other host.
    pub(crate) fn warnings_for(&self, caller: &Principal) -> impl Iterator<Item = String> {
        let visible = self.cluster.iter().filter(|condition| sees(caller, condition.problem()));
        self.host.iter().chain(visible).filter_map(Condition::warning).map(str::to_owned)
    }
}

fn digest(problems: &[Problem]) -> Option<u64> {
    problems.first()?;
    let hash = ContentHash::of(&serde_json::to_vec(problems).ok()?);
    // JSON clients read it as a number.
    hash.as_bytes().first_chunk().map(|bytes| u64::from_be_bytes(*bytes) >> 16)
}

pub(super) async fn local(State(problems): State<Problems>) -> Json<Vec<Problem>> {
    Json(locked(&problems.reports).own.clone())
}

impl Problems {
    pub(crate) fn new(
        agent: &Agent,
        flaws: &Flaws,
        volumes: &VolumeManager,
        network: &NetworkManager,
        syslog: &Syslog,
    ) -> Self {
        Self {
            agent: agent.clone(),
            flaws: flaws.clone(),
            volumes: volumes.clone(),
            network: network.clone(),
            syslog: syslog.clone(),
            observer: Arc::default(),
            reports: Arc::default(),
        }
    }

    /// For this node's advert.
    pub(crate) fn digest(&self) -> Option<u64> {
        locked(&self.reports).own_digest
    }

    /// Finds the current problems. It asks no other node.
    pub(crate) async fn observe(&self) -> Result<Observed, Gone> {
        let mut observer = self.observer.lock().await;
        let (agent, flaws) = (self.agent.clone(), self.flaws.all());
        let read = move |reader: Reader<'_>| {
            let host = host::State::of(reader.core, &agent.facts);
            (reader.now, host, cluster::conditions(reader, flaws), certificates::in_use(reader))
        };
        let (now, host, mut cluster, certificates) = self.agent.store.read(read).await?;
        cluster.extend(observer.expiries.conditions(certificates, &self.agent.facts.key));
        cluster.extend(self.network.missing_certificates());
        let host = host
            .conditions(&self.agent, now.wall)
            .into_iter()
            .chain(self.network.conditions())
            .chain(self.volumes.filling().await?)
            .chain(self.volumes.failing_disk())
            .chain(self.syslog.condition());
        let host: Vec<_> =
            host.map(|condition| condition.on_node(&self.agent.facts.name)).collect();
        let mut own = observer.host.observe(now, &host);
        own.truncate(HOST_PROBLEMS_MAX);
        let mut all = observer.cluster.observe(now, &cluster);
        let mut reports = locked(&self.reports);
        all.extend(reports.others.values().flat_map(|(_, problems)| problems).chain(&own).cloned());
        (reports.own_digest, reports.own) = (digest(&own), own);
        let mut problems = problems::merge(all);
        problems::attribute(&mut problems, &cluster);
        Ok(Observed { problems, host, cluster })
    }

    /// Runs until the agent stops.
    pub(crate) async fn run(self) -> Result<(), Gone> {
        let mut due = Instant::now();
        loop {
            let began = Instant::now();
            if began >= due {
                self.observe().await?;
                due = Instant::now() + (began.elapsed() * REST_FACTOR).min(REST_MAX);
            }
            // A fetch is cheap, so a busy node learns of other hosts' problems as soon as an idle one.
            tokio::join!(self.fetch(), tokio::time::sleep(STEP_EVERY)).0?;
        }
    }

    /// Fetches the reports that have changed. A lost node keeps its last one.
    async fn fetch(&self) -> Result<(), Gone> {
        let advertised = |core: &Core, _| {
            let others = core.state().nodes().filter(|(node, _)| **node != core.me());
            let digests = others.filter_map(|(node, card)| {
                let digest = core.advert_of(node)?.details.as_ref()?.problems?;
                Some((*node, (digest, card.name.clone(), core.is_lost(node))))
            });
            digests.collect::<BTreeMap<_, _>>()
        };
        let mut advertised = self.agent.store.look(advertised).await?;
        {
            let known = &mut locked(&self.reports).others;
            known.retain(|node, _| advertised.contains_key(node));
            advertised.retain(|node, (digest, _, is_lost)| {
                !*is_lost && known.get(node).is_none_or(|(own, _)| own != digest)
            });
        }
        let fetches = advertised.into_iter().map(async |(node, (digest, name, _))| {
            let fetch = peer::document::<Vec<Problem>>(&self.agent, node, PATH, REPLY_BYTES_MAX);
            let Ok(Ok(mut problems)) = tokio::time::timeout(FETCH_WITHIN, fetch).await else {
                return;
            };
            problems.truncate(HOST_PROBLEMS_MAX);
            for problem in &mut problems {
                // Its clock may be ahead.
                (problem.node, problem.since) = (Some(name.clone()), problem.since.min(wall_now()));
            }
            locked(&self.reports).others.insert(node, (digest, problems));
        });
        join_all(fetches).await;
        Ok(())
    }
}
