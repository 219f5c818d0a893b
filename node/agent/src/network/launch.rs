//! Gives a task that is about to start its address or its name server.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::net::Ipv4Addr;
use std::os::unix::fs::{FileExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use gossip_core::id::JobId;
use gossip_core::origin::drill_obstacle;
use runtime::net::RESOLV_CONF;
use runtime::net::overlay::{DOMAIN, resolv_conf};
use runtime::{Network, OverlayPort, Place};
use starling_core::effect::Launch;

use super::{NetworkManager, locked, update};
use crate::error::Gone;
use crate::store::{Interest, Reader};

/// Below the data directory.
const RESOLVER_FILES: &str = "run/resolv";

const REPLICATED_WITHIN: std::time::Duration = std::time::Duration::from_secs(5);

/// What the replicated state says of one launch.
struct Facts {
    namespace: String,
    number: Option<u16>,
    /// Whether it needs no route through the bridge.
    is_internal: bool,
    floating: Vec<Ipv4Addr>,
    is_replicated: bool,
    /// Whether a NetworkPolicy or a drill may restrict it. It must then not start with the bridge alone.
    is_restricted: bool,
}

/// `Err` says why the task cannot run on this node.
pub(crate) async fn provide(
    manager: &NetworkManager,
    launch: &Launch,
    request: &mut runtime::Launch,
) -> Result<(), String> {
    let hub = &manager.hub;
    let is_drill = is_drill(manager, launch.id.slot.job).await.map_err(|gone| gone.to_string())?;
    if is_drill && let Some(why) = drill_obstacle(&launch.task, hub.obstacle.is_none()) {
        return Err(why);
    }

    let networking =
        launch.task.run.container().map(|it| it.networking.clone()).unwrap_or_default();
    let has_name_server = locked(&hub.seen).name_server.is_some();
    let is_concerned = match &request.place {
        Place::Container(it) => matches!(it.network, Network::Bridge { .. } | Network::Host),
        // A service may outlive the start of the first container.
        Place::Process(it) => it.home.is_some() && (has_name_server || !launch.is_batch),
    };
    if !networking.lans.is_empty() {
        hub.lans.starts.notify_one();
        if let Some(why) = &hub.obstacle {
            return Err(format!("this node cannot put a container on the LAN: {why}"));
        }
    }
    if !is_concerned || hub.obstacle.is_some() {
        return Ok(());
    }
    let (id, hash, asked) = (launch.id.clone(), launch.generation.spec, networking.clone());
    let is_pod = launch.task.pod.is_some();
    let look = move |reader: Reader<'_>| {
        let core = reader.core;
        let namespace = core.state().spec(&hash).map(|it| it.namespace.clone()).unwrap_or_default();
        let is_internal = super::attachments::lacks_bridge_route(core, &asked, &namespace);
        Facts {
            floating: core.state().floating_addresses().collect(),
            namespace,
            number: core.allocations().get(&id).and_then(|it| it.claim.address),
            is_internal,
            is_replicated: core.state().spec_of(&id.slot.job).is_some(),
            is_restricted: is_drill
                || (is_pod && super::policies::may_select(reader, core.state().spec(&hash))),
        }
    };
    if is_drill || is_pod || !networking.is_default() {
        wait_for_job(manager, launch.id.slot.job).await;
    }
    let facts = manager.agent.store.read(look).await.map_err(|gone| gone.to_string())?;
    if !launch.is_batch || matches!(request.place, Place::Container(_)) {
        update(manager).await.map_err(|gone| gone.to_string())?;
    }
    if let Place::Container(own) = &mut request.place
        && let Network::Bridge { publish } = &mut own.network
    {
        for port in publish {
            port.is_floating = facts.floating.iter().any(|own| port.host_ip == Some((*own).into()));
        }
    }
    let seen = locked(&hub.seen).clone();
    match &mut request.place {
        Place::Process(process) => {
            let file =
                hub.resolvers.file(&manager.agent.facts.data, &facts.namespace, seen.name_server);
            let file = file.map_err(|error| format!("cannot write its resolv.conf: {error}"))?;
            process.home.iter_mut().for_each(|home| home.resolv_conf = Some(file.clone()));
        }
        Place::Container(it) if it.network == Network::Host => {
            if let Some(server) = seen.name_server.filter(|_| it.names.servers.is_empty()) {
                let text = text(&host_resolv_conf(), &facts.namespace, Some(server));
                it.names.servers =
                    values(&text, "nameserver").filter_map(|it| it.parse().ok()).collect();
                if it.names.search.is_empty() {
                    it.names.search = values(&text, "search").map(str::to_owned).collect();
                }
            }
        }
        Place::Container(_) if facts.is_restricted && !facts.is_replicated => {
            return Err(
                "its job has not reached this node, which needs it for NetworkPolicies".into()
            );
        }
        Place::Container(it) => match (seen.status, facts.number) {
            (Some(Ok(_)), Some(number)) => {
                // As under Docker, `--dns` replaces the cluster's name server on the default network.
                let resolves = it.names.servers.is_empty() || !networking.networks.is_empty();
                it.overlay = Some(OverlayPort { number, resolves, is_internal: facts.is_internal });
            }
            // It has the bridge alone, as under earlier releases, and `status` has the reason.
            _ if networking.is_default() && !facts.is_restricted => {}
            (Some(Err(why)), _) => {
                return Err(format!("the cluster network is not available: {why}"));
            }
            _ => return Err("this node has no free address in the cluster network".to_owned()),
        },
    }
    Ok(())
}

/// A node that has just joined learns of a drill before it learns of the drill's jobs.
async fn is_drill(manager: &NetworkManager, job: JobId) -> Result<bool, Gone> {
    let look = |core: &starling_core::Core, _| {
        (core.state().is_drill(), core.state().jobs().next().is_some())
    };
    if let (is_drill, true) = manager.agent.store.look(look).await? {
        return Ok(is_drill);
    }
    wait_for_job(manager, job).await;
    Ok(manager.agent.store.look(look).await?.0)
}

/// An award can overtake replication, and the directory has only the jobs that this node knows.
async fn wait_for_job(manager: &NetworkManager, job: JobId) {
    let mut watch = manager.agent.store.watch(Interest::Job(job));
    let replicated = async {
        while manager.agent.store.look(move |core, _| core.state().spec_of(&job).is_none()).await? {
            watch.next().await?;
        }
        Ok::<_, Gone>(())
    };
    let _late = tokio::time::timeout(REPLICATED_WITHIN, replicated).await;
}

fn host_resolv_conf() -> String {
    fs::read_to_string(RESOLV_CONF).unwrap_or_default()
}

fn values<'a>(text: &'a str, key: &'a str) -> impl Iterator<Item = &'a str> {
    let lines = text.lines().map(str::split_whitespace);
    lines.filter_map(move |mut words| (words.next() == Some(key)).then_some(words)).flatten()
}

/// The host's resolv.conf, with the cluster's name server and the namespace's domain in front.
fn text(host: &str, namespace: &str, server: Option<Ipv4Addr>) -> String {
    let Some(server) = server else { return host.to_owned() };
    let own = values(host, "search").chain(values(host, "domain")).filter(|it| *it != ".");
    let search =
        [format!("{namespace}.{DOMAIN}")].into_iter().chain(own.map(str::to_owned)).collect();
    runtime::net::chosen(
        &resolv_conf(host, server, true),
        &runtime::Names { search, ..Default::default() },
    )
}

/// The resolv.conf files of plain processes, one for each namespace, with what was last written.
///
/// They are mounted into the processes, so they are changed in place and never replaced.
#[derive(Debug, Default)]
pub(super) struct ResolverFiles(Mutex<BTreeMap<String, Option<String>>>);

impl ResolverFiles {
    /// Takes over the files of an earlier agent.
    pub(super) fn adopt(&self, data: &Path) {
        let files = fs::read_dir(data.join(RESOLVER_FILES)).into_iter().flatten().flatten();
        locked(&self.0)
            .extend(files.filter_map(|it| Some((it.file_name().into_string().ok()?, None))));
    }

    pub(super) fn is_used(&self) -> bool {
        !locked(&self.0).is_empty()
    }

    fn file(&self, data: &Path, namespace: &str, server: Option<Ipv4Addr>) -> io::Result<PathBuf> {
        let path = data.join(RESOLVER_FILES).join(namespace);
        let mut all = locked(&self.0);
        write(
            &path,
            all.entry(namespace.to_owned()).or_default(),
            text(&host_resolv_conf(), namespace, server),
        )?;
        path.canonicalize()
    }

    pub(super) fn refresh(&self, data: &Path, server: Option<Ipv4Addr>) {
        let mut all = locked(&self.0);
        let host = if all.is_empty() { String::new() } else { host_resolv_conf() };
        for (namespace, written) in all.iter_mut() {
            let path = data.join(RESOLVER_FILES).join(namespace);
            if let Err(error) = write(&path, written, text(&host, namespace, server)) {
                tracing::debug!(%error, namespace, "cannot update the resolv.conf of processes");
            }
        }
    }
}

fn write(path: &Path, written: &mut Option<String>, text: String) -> io::Result<()> {
    if written.as_ref() != Some(&text) {
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        let file = File::options().write(true).create(true).truncate(false).open(path)?;
        file.set_permissions(fs::Permissions::from_mode(0o644))?;
        file.write_all_at(text.as_bytes(), 0)?;
        file.set_len(text.len() as u64)?;
        *written = Some(text);
    }
    Ok(())
}
