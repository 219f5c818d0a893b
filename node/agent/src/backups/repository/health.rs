//! What the cluster knows of its repository without opening it.

use std::collections::{BTreeMap, BTreeSet};

use gossip_core::id::NodeId;
use gossip_core::moment::WallTime;
use gossip_core::object::{Kind, ObjectName};
use serde::{Deserialize, Serialize};
use starling_api::text::few;
use starling_api::volumes::backups::LastBackup;
use starling_core::Core;
use starling_core::effect::Ack;
use starling_core::problems::{Code, Condition};

use crate::agent::Agent;
use crate::backups::capture::TOO_SLOW_HINT;
use crate::objects::values;

/// It is apart from the status, which a released agent rewrites with only the fields that it knows.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::backups) struct Health {
    /// As the user gave it.
    pub verify_schedule: Option<String>,
    /// When a scheduled check last started, or the repository was configured.
    pub verify_started: u64,
    pub verified: Option<WallTime>,
    /// How many parts of the data have been read.
    pub parts_read: u32,
    /// A restore that meets damage does not say in which pack it is.
    pub needs_full_read: bool,
    /// What the last check found.
    pub damage: Option<String>,
    /// The packs with wrong content. Only reading them shows that.
    pub packs: BTreeSet<String>,
    /// Whether the next backup may still save again what the `damaged` ones lack.
    pub awaits_repair: bool,
    /// The backups that lack data.
    pub damaged: BTreeSet<String>,
    /// Those of their snapshots that do.
    pub lost: BTreeSet<String>,
    /// The backups that are kept beyond the retention, with the reason.
    pub last_copies: BTreeMap<String, Vec<String>>,
    pub volumes: BTreeMap<String, LastBackup>,
    /// The data that is too busy for the pause.
    pub slow: Vec<String>,
    /// What the members' locks have as their host.
    pub hostnames: BTreeMap<NodeId, String>,
    /// When the lock of an unreachable member was removed.
    pub lock_broken: Option<WallTime>,
    /// Another cluster of the same descent that also writes backups here.
    pub fork: Option<String>,
}

pub(in crate::backups) fn object() -> ObjectName {
    ObjectName::new(Kind::BackupStatus, "", "repository")
}

impl Health {
    pub(in crate::backups) fn of(core: &Core) -> Self {
        core.state().value(&object()).unwrap_or_default()
    }

    pub(in crate::backups) fn verify_cron(&self, has_backup_schedule: bool) -> Option<String> {
        let default = || has_backup_schedule.then(|| "@daily".to_owned());
        self.verify_schedule.clone().or_else(default).filter(|cron| cron != "off")
    }

    /// Each has the form `CAUSE; fix: NEXT STEP`.
    pub(in crate::backups) fn damage_warning(&self) -> Option<String> {
        let found = self.damage.as_ref()?;
        Some(match few(self.damaged.iter().cloned().collect()).join(" ") {
            ids if ids.is_empty() || self.awaits_repair => format!(
                "the backup repository is damaged: {found}; fix: `starling backup run` saves again what is missing; check the repository's disk"
            ),
            ids => format!(
                "these backups have lost data: {ids}; fix: check the repository's disk, and let them expire or run `starling backup rm ID`"
            ),
        })
    }

    pub(in crate::backups) fn slow_warning(&self) -> Option<String> {
        let names = few(self.slow.clone()).join(", ");
        (!names.is_empty()).then(|| {
            format!("a backup cannot capture {names} within its pause and its node's free space; fix: {TOO_SLOW_HINT}")
        })
    }

    pub(in crate::backups) fn conditions(&self) -> impl Iterator<Item = Condition> + use<> {
        let fork = self.fork.as_ref().map(|cluster| format!("after a restore, cluster {cluster:.12} also runs these jobs and backs up into this \
                 repository; fix: shut one of the two down, or give it its own repository"));
        let all = [
            (Code::BackupForked, fork),
            (Code::BackupDamaged, self.damage_warning()),
            (Code::BackupTooSlow, self.slow_warning()),
        ];
        all.into_iter().filter_map(|(code, warning)| {
            Some(Condition::of_warning(code, "backups", warning?, ""))
        })
    }
}

pub(in crate::backups) async fn edit(
    agent: &Agent,
    edit: impl Fn(Health) -> Health + Clone + Send + 'static,
) {
    let next = move |core: &Core| Ok(Some(edit(Health::of(core))));
    if let Err(error) =
        values::update(agent, &agent.own_principal(), object(), Ack::Replicated, next).await
    {
        tracing::warn!(error = error.one_line(), "cannot record the state of the repository");
    }
}
