//! The cluster that `node add` joins hosts to, and its creation.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use gossip_core::grant::Role;
use gossip_core::id::ClusterId;
use starling_api::remote::SshAddress;
use starling_api::types::settings::Settings;
use starling_api::types::{Complaint, InvitationReply, InvitationRequest, Status};
use starling_core::problems::Code;
use starling_core::view::{Listing, NodeView};

use super::host::Host;
use crate::cli::cluster::token;
use crate::cli::errors::Failed;
use crate::cli::host::paths::{Places, Surroundings};
use crate::cli::host::settings::label_of;
use crate::cli::output::Output;
use crate::client::door::Door;
use crate::client::endpoint::Endpoints;
use crate::client::login::Context;
use crate::client::{Client, Patience, contexts, remote};

const INVITATION_TTL_S: u64 = 600;
const READY_WITHIN: Duration = Duration::from_secs(60);
const HEARD_WITHIN_MS: u64 = 3000;
/// How long a member that has just stopped may still seem to answer.
const STOP_SEEN_WITHIN: Duration = Duration::from_secs(15);
const POLL_EVERY: Duration = Duration::from_millis(200);

pub(super) struct Cluster {
    client: Client,
    status: Status,
}

fn other_cluster(host: &Host) -> Complaint {
    let address = host.address();
    let cluster = host.status.as_ref().map_or("its agent is down".to_owned(), |status| {
        format!("that is {}", status.cluster.short())
    });
    Complaint::new("other_cluster", "a host is a member of another cluster")
        .because(format!("{address} has the data of a cluster; {cluster}"))
        .hint(format!("to manage that cluster, run `starling context add NAME ssh://{address}`\n\
            to reuse the host, run `starling down --stop-tasks` there, and move /var/lib/starling away"))
}

/// Starting the clone would make the original decline tasks.
fn cloned() -> Complaint {
    Complaint::new("duplicate_identity", "another running node has this host's name or identity")
        .hint("on the clone, never on the original, run `starling down` and move /var/lib/starling away")
}

/// A node stays `ready` for a minute after `starling down`, so its state is not enough.
fn is_taken(nodes: &[NodeView], name: &str) -> bool {
    let is_heard = |node: &NodeView| node.heard_ms.is_some_and(|ms| ms < HEARD_WITHIN_MS);
    let answers = |node: &NodeView| node.me || node.over.is_some() || is_heard(node);
    nodes.iter().any(|node| node.name == name && node.state == "ready" && answers(node))
}

fn given_name(flags: &[String]) -> Option<&str> {
    let at = flags.iter().position(|flag| flag.split('=').next() == Some("--name"))?;
    flags[at].strip_prefix("--name=").or(flags.get(at + 1).map(String::as_str))
}

/// Adds those that this host needs.
fn flags_for(host: &Host, flags: &[String]) -> Vec<String> {
    flags.iter().cloned().chain(host.plan.advertise.map(|ip| format!("--advertise={ip}"))).collect()
}

fn without_new(flags: &[String]) -> Vec<String> {
    flags.iter().filter(|flag| *flag != "--new").cloned().collect()
}

impl Cluster {
    pub(super) async fn connect(door: Door) -> Result<Self, Failed> {
        let mut client = Client::new(door);
        client.connect().await?;
        // A caller who may not invite hosts must not install anything.
        client.get("/v1/invitations").await?;
        Ok(Self { status: client.get("/v1/status").await?.parse()?, client })
    }

    pub(super) fn id(&self) -> ClusterId {
        self.status.cluster
    }

    pub(super) fn version(&self) -> &str {
        &self.status.version
    }

    /// By protocol.
    pub(super) async fn listeners(
        &mut self,
    ) -> Result<BTreeMap<String, Option<SocketAddr>>, Failed> {
        let settings: Settings = self.client.get("/v1/settings").await?.parse()?;
        let shared = settings.nodes.unwrap_or_default();
        Ok(shared.opened().map(|(name, address)| (name.clone(), Some(address))).collect())
    }

    pub(super) async fn has_this_host(&self) -> bool {
        let Ok(places) = Places::choose(None, None, &Surroundings::here()) else { return false };
        let answer =
            Client::new(Door::Unix(places.socket_to_ask().to_owned())).get("/v1/status").await;
        answer.and_then(|answer| answer.parse::<Status>()).is_ok_and(|own| own.cluster == self.id())
    }

    /// If the host's agent is down, `join` checks this.
    pub(super) fn admits(&self, host: &Host) -> Result<(), Complaint> {
        let is_foreign = host.status.as_ref().is_some_and(|status| status.cluster != self.id());
        if is_foreign { Err(other_cluster(host)) } else { Ok(()) }
    }

    async fn nodes(&mut self) -> Result<Vec<NodeView>, Failed> {
        Ok(self.client.get("/v1/nodes").await?.parse::<Listing<NodeView>>()?.items)
    }

    async fn is_clone(&mut self, host: &Host) -> Result<bool, Failed> {
        let Some(name) = host.name().filter(|_| host.is_member()) else { return Ok(false) };
        if let Some(status) = &host.status {
            let mut problems = status.problems.iter().flatten();
            return Ok(problems.any(|problem| {
                problem.code == Code::DuplicateIdentity && problem.subject == name
            }));
        }
        let began = Instant::now();
        while is_taken(&self.nodes().await?, name) {
            if began.elapsed() > STOP_SEEN_WITHIN {
                return Ok(true);
            }
            tokio::time::sleep(POLL_EVERY).await;
        }
        Ok(false)
    }

    /// The inner error concerns only this host.
    pub(super) async fn join(
        &mut self,
        host: &mut Host,
        flags: &[String],
    ) -> Result<Result<(), Complaint>, Failed> {
        let flags = &flags_for(host, flags);
        let is_ready = |host: &Host, nodes: &[NodeView]| {
            let id = host.status.as_ref().map(|status| status.node);
            nodes.iter().any(|node| Some(node.id) == id && node.state == "ready")
        };
        if self.is_clone(host).await? {
            return Ok(Err(cloned()));
        }
        let nodes = self.nodes().await?;
        if is_ready(host, &nodes) {
            // `up` applies the flags that a running agent can take, and reports the others.
            let flags = without_new(flags);
            return Ok(if flags.is_empty() {
                Ok(())
            } else {
                host.starling::<Status>("up", &flags, "").await.map(drop)
            });
        }
        if let Some(Status { removed: Some(removed), node, .. }) = &host.status {
            if removed.whom.id == *node && !flags.iter().any(|flag| flag == "--new") {
                return Ok(Err(Complaint::new(
                    "removed",
                    "the host was removed from this cluster",
                )
                .hint("end the command with `-- --new` to give it a new identity")));
            }
            if let Err(error) = host.starling::<serde_json::Value>("down", &[], "").await {
                return Ok(Err(error));
            }
        }
        if let Some(name) = given_name(flags).filter(|name| is_taken(&nodes, name)) {
            let taken = Complaint::new("usage", format!("the cluster has a node named {name}"));
            return Ok(Err(taken.hint("choose another --name")));
        }
        host.note(&format!("joining cluster {}", self.id().short()));
        let mut flags = flags.to_vec();
        if let Some(hostname) = host.hostname()
            && given_name(&flags).is_none()
        {
            // Hosts that were set up from one disk image have the same hostname.
            let first = label_of(hostname);
            let is_other = |node: &&NodeView| node.state == "ready" || !host.is_member();
            let is_free =
                |name: &String| nodes.iter().filter(is_other).all(|node| node.name != *name);
            let numbered = (2..).map(|number| format!("{first:.56}-{number}"));
            let name =
                [first.clone()].into_iter().chain(numbered).find(is_free).unwrap_or_default();
            if nodes.iter().filter(is_other).any(|node| node.name == first && node.state != "ready")
            {
                let command = format!("starling node replace {first} {name}");
                host.note(&format!("if it replaces the unreachable {first}, run `{command}` next"));
            }
            flags.push(format!("--name={name}"));
        }
        let request = InvitationRequest { role: Role::Member, uses: 1, ttl_s: INVITATION_TTL_S };
        let invitation: InvitationReply =
            self.client.post("/v1/invitations", &request, Patience::Ordinary).await?.parse()?;
        let mut joined = host.starling("join -", &flags, &invitation.token).await;
        // `--new` was meant for another host. This one is still a member, and its agent was down.
        if joined.as_ref().is_err_and(|error| error.code == "not_anew") {
            joined = host.starling("join -", &without_new(&flags), &invitation.token).await;
        }
        match joined {
            Ok(status) => host.status = Some(status),
            Err(error) if error.code == "other_cluster" => return Ok(Err(other_cluster(host))),
            Err(error) => return Ok(Err(error)),
        }
        let deadline = Instant::now() + READY_WITHIN;
        while !is_ready(host, &self.nodes().await?) {
            if Instant::now() > deadline {
                return Ok(Err(Complaint::new(
                    "port_closed",
                    "its agent runs, but the cluster does not reach it",
                )
                .hint("open UDP and TCP port 7827 between the hosts, and repeat the command")));
            }
            tokio::time::sleep(POLL_EVERY).await;
        }
        contexts::learn_members(&mut self.client).await.map(Ok)
    }
}

/// A cluster that has no context yet.
pub(super) struct Founding {
    name: Option<String>,
    ssh_flags: Vec<String>,
    /// Names the first host until the context is saved, so that a repeated command knows its own cluster.
    marker: PathBuf,
    begun_on: Option<SshAddress>,
}

impl Founding {
    pub(super) fn load(
        name: Option<String>,
        ssh_flags: &[String],
        named: &[SshAddress],
    ) -> Result<Self, Complaint> {
        name.iter().try_for_each(|name| contexts::check_free(name, None))?;
        let marker = contexts::directory()?.join("founding");
        let begun_on = fs::read_to_string(&marker)
            .ok()
            .and_then(|text| text.parse().ok())
            .filter(|address| named.contains(address));
        Ok(Self { name, ssh_flags: ssh_flags.to_vec(), marker, begun_on })
    }

    /// A user who names a member does not want a new cluster, so this fails the whole command.
    pub(super) fn check(&self, hosts: &[Host]) -> Result<(), Complaint> {
        let member = hosts
            .iter()
            .find(|host| host.is_member() && self.begun_on.as_ref() != Some(host.address()));
        member.map(other_cluster).map_or(Ok(()), Err)
    }

    /// Starts the cluster on a host, and moves that to the front. Returns `None` if the host that
    /// must be the first one has failed.
    pub(super) async fn start_first(
        &self,
        hosts: &mut [Host],
        flags: &[String],
    ) -> Option<Result<(), Complaint>> {
        let is_first =
            |host: &Host| self.begun_on.as_ref().is_none_or(|first| first == host.address());
        hosts.swap(0, hosts.iter().position(is_first)?);
        let first = &mut hosts[0];
        first.note("creating a cluster");
        let start = async {
            fs::create_dir_all(contexts::directory()?)
                .and_then(|()| fs::write(&self.marker, first.address().to_string()))
                .map_err(contexts::not_saved)?;
            first.status = Some(first.starling("up", &flags_for(first, flags), "").await?);
            Ok(())
        };
        Some(start.await)
    }

    /// Saves a context for the cluster of the first host.
    pub(super) async fn log_in(&self, hosts: &[Host], out: Output) -> Result<Cluster, Failed> {
        let (first, urls) =
            (&hosts[0], hosts.iter().map(|host| format!("ssh://{}", host.address())).collect());
        let cluster = first.starling::<Status>("status", &[], "").await?.cluster;
        let invitation: InvitationReply = first
            .starling(&format!("invite --operator --ttl {INVITATION_TTL_S}s"), &[], "")
            .await?;
        let context = match remote::login(&token::read(invitation.token)?.0).await {
            Ok(login) => Context::Operator(login),
            Err(error) if error.code == "unreachable" && first.shell.needs_password() => {
                let message = format!("the operator port of {} does not answer", first.address());
                return Err(Complaint { why: error.why, ..Complaint::new("port_closed", message) }
                    .because("the context cannot use SSH instead, because sudo needs a password")
                    .hint(
                        "open UDP port 7828 from this machine to the hosts, and repeat the command",
                    )
                    .into());
            }
            Err(error) if error.code == "unreachable" => {
                first.note(
                    "its operator port (UDP 7828) does not answer, so the context will use SSH",
                );
                let endpoints =
                    Endpoints { urls, ssh_flags: self.ssh_flags.clone(), ..Endpoints::default() };
                Client::new(Door::endpoints(endpoints.clone(), Some(cluster))).connect().await?;
                Context::Endpoints { cluster, endpoints }
            }
            Err(error) => return Err(error.into()),
        };
        let name = self.name.clone().unwrap_or_else(|| cluster.short());
        contexts::add(&name, &context)?;
        contexts::choose(&name)?;
        fs::remove_file(&self.marker).map_err(contexts::not_saved)?;
        out.note(&format!("saved the context {name}; commands now use it"));
        Cluster::connect(Door::remote(Some(&name), None)).await
    }
}
