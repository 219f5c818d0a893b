//! Finds what the cluster uses and this host lacks, and puts it on the node's card.
//!
//! Every node checks, also one that has no work yet, so that a failover or a backup is not the first sign.

use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use gossip_core::fact::Lack;
use gossip_core::object::{Kind, ObjectName};
use runtime::Protocol;
use runtime::net::{InputRules, PortAccess};
use starling_api::volumes::backups::Backend;
use starling_core::effect::Input;

use crate::agent::{Agent, SharedListeners};
use crate::backups::Backups;
use crate::error::Gone;
use crate::host::launch::naming::short;
use crate::host::programs::{self, RESTIC_FIX};
use crate::store::Reader;
use crate::store::layouts::ProjectName;

const CHECK_EVERY: Duration = Duration::from_secs(10);
const ADD_AGAIN: &str = "or repeat `starling node add` for that host";

/// What the cluster uses.
struct Uses {
    backups: bool,
    replication: bool,
    git: bool,
    git_over_ssh: bool,
}

impl Uses {
    fn of(reader: Reader<'_>) -> Self {
        let state = reader.core.state();
        let url = |(_, record): (_, std::sync::Arc<starling_api::file::project::ProjectRecord>)| {
            Some(record.follow.git.as_ref()?.source.url.clone())
        };
        let urls = Vec::from_iter(ProjectName::records(reader).filter_map(url));
        Self {
            backups: state.version_of(&ObjectName::new(Kind::Backup, "", "")).is_some(),
            replication: state.mirrors().next().is_some(),
            git: !urls.is_empty(),
            git_over_ssh: urls.iter().any(|url| url.starts_with("ssh://") || !url.contains("://")),
        }
    }
}

fn lack(what: &str, fix: &str) -> Lack {
    Lack { what: short(what), fix: fix.to_owned() }
}

/// The file that has passed its check, and the time of its last change.
#[derive(Default)]
struct Restic(Option<(PathBuf, Option<SystemTime>)>);

impl Restic {
    async fn lack(&mut self) -> Option<Lack> {
        let Some(path) = programs::find("restic") else {
            return Some(lack(
                "has no restic, which backups need",
                &format!("{RESTIC_FIX}, {ADD_AGAIN}"),
            ));
        };
        let modified = path.metadata().and_then(|own| own.modified()).ok();
        let file = Some((path, modified));
        if self.0 != file
            && let Some(defect) = programs::restic_defect().await
        {
            return Some(lack(&format!("has {defect}"), RESTIC_FIX));
        }
        self.0 = file;
        None
    }
}

/// Reads the firewall's rules, and so blocks.
fn of_listeners(SharedListeners { open, failed, .. }: SharedListeners) -> Vec<Lack> {
    let failed = failed.iter().map(|(name, why)| {
        let fix = format!("free the port, or run `starling up --{name}-listen ADDR` or `--{name}-listen off` there");
        lack(&format!("lacks the cluster's {name} listener: {why}"), &fix)
    });
    let rules = std::cell::LazyCell::new(|| InputRules::read().ok());
    let public = open.iter().filter(|(_, address)| !address.ip().is_loopback());
    let blocked = public.filter_map(|(name, address)| {
        let PortAccess::Blocked { fix, .. } = rules.as_ref()?.access(Protocol::Tcp, *address)
        else {
            return None;
        };
        let what = format!("has a firewall that blocks the cluster's {name} listener");
        Some(lack(&what, &format!("run `{fix}` there")))
    });
    failed.chain(blocked).collect()
}

async fn find(agent: &Agent, backups: &Backups, restic: &mut Restic) -> Result<Vec<Lack>, Gone> {
    let (uses, mut all) = (agent.store.read(Uses::of).await?, Vec::new());
    if uses.backups {
        all.extend(restic.lack().await);
    }
    if (uses.backups || uses.git_over_ssh) && programs::find("ssh").is_none() {
        let backend = backups.repository().await.and_then(|own| own.backend().ok());
        if uses.git_over_ssh || matches!(backend, Some(Backend::Sftp { .. })) {
            let fix = format!("install the OpenSSH client, {ADD_AGAIN}");
            all.push(lack("has no ssh, which SFTP backups and Git over SSH need", &fix));
        }
    }
    if uses.git && programs::find("git").is_none() {
        all.push(lack(
            "has no git, which `compose follow` needs",
            &format!("install git, {ADD_AGAIN}"),
        ));
    }
    // An agent without root never can, by its owner's choice.
    if let Err(obstacle) = &agent.facts.mirror_listener
        && uses.replication
        && rustix::process::geteuid().is_root()
    {
        let what = format!("can hold no replicated volume: {obstacle}");
        all.push(lack(&what, "see `starling doctor` there"));
    }
    let listeners = agent.shared_listeners.borrow().clone();
    if !listeners.open.is_empty() || !listeners.failed.is_empty() {
        all.extend(
            tokio::task::spawn_blocking(|| of_listeners(listeners)).await.unwrap_or_default(),
        );
    }
    Ok(all)
}

/// Runs until the agent stops.
pub(crate) async fn run(agent: Agent, backups: Backups) -> Result<(), Gone> {
    let (mut restic, mut reported) = (Restic::default(), None);
    let backup = ObjectName::new(Kind::Backup, "", "").id();
    let mut changes = agent.store.watch(crate::store::Interest::Objects([backup].into()));
    let mut listeners = agent.shared_listeners.subscribe();
    loop {
        let lacks = find(&agent, &backups, &mut restic).await?;
        if reported.as_ref() != Some(&lacks) {
            agent.store.report(Input::Lacks(lacks.clone().into())).await;
            reported = Some(lacks);
        }
        tokio::select! {
            changed = changes.next() => drop(changed?),
            _ = listeners.changed() => {}
            () = tokio::time::sleep(CHECK_EVERY) => {}
        }
    }
}
