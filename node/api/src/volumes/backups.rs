//! Requests and replies for the backups of a cluster.

mod configure;

use std::collections::BTreeMap;

use gossip_core::moment::WallTime;
use gossip_core::origin::Ancestor;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::configure::{ConfigureBackups, RepositoryChange, RetentionChange};
use crate::types::Complaint;

/// What restic may be given. Other variables could make it run programs on every node.
pub const VARIABLES: [&str; 7] = [
    "AWS_ACCESS_KEY_ID",
    "AWS_SECRET_ACCESS_KEY",
    "AWS_SESSION_TOKEN",
    "AWS_DEFAULT_REGION",
    "AWS_REGION",
    "RESTIC_COMPRESSION",
    "RESTIC_PACK_SIZE",
];
const VALUE_BYTES_MAX: usize = 32 << 10;

/// A restic repository with its credentials.
#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Repository {
    /// An absolute path, `sftp:USER@HOST:PATH` or `s3:URL`.
    pub location: String,
    pub password: String,
    #[serde(default)]
    pub env: BTreeMap<String, String>,
    /// The contents of a private key and of a `known_hosts` file. Without them, ssh uses each node's own.
    pub ssh_key: Option<String>,
    pub ssh_known_hosts: Option<String>,
}

impl std::fmt::Debug for Repository {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Repository").finish_non_exhaustive()
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Backend {
    Path,
    Sftp {
        /// As ssh takes it.
        destination: String,
        path: String,
    },
    S3,
}

impl Repository {
    /// Validates it.
    pub fn backend(&self) -> Result<Backend, Complaint> {
        let invalid = |why: &str| {
            Complaint::new("bad_repository", "invalid repository")
                .because(why)
                .hint("see `starling backup configure --help`")
        };
        let mut values = [&self.location, &self.password]
            .into_iter()
            .chain(self.env.values())
            .chain(&self.ssh_key)
            .chain(&self.ssh_known_hosts);
        if values
            .any(|value| value.is_empty() || value.len() > VALUE_BYTES_MAX || value.contains('\0'))
        {
            return Err(invalid(
                "its password and its other settings must each have 1 byte to 32 KiB, and no NUL",
            ));
        } else if self.env.keys().any(|name| !VARIABLES.contains(&name.as_str())) {
            return Err(invalid(&format!("the supported variables are {}", VARIABLES.join(", "))));
        }
        match self.location.split_once(':') {
            Some(("sftp", rest)) => {
                let (scheme, parts) = rest
                    .strip_prefix("//")
                    .map_or(("", rest.split_once(':')), |url| ("ssh://", url.split_once('/')));
                let is_plain = |host: &str| {
                    host.split('@').all(|part| !part.is_empty() && !part.starts_with('-'))
                        && host
                            .bytes()
                            .all(|byte| byte.is_ascii_alphanumeric() || b"@._-:[]".contains(&byte))
                };
                let (host, path) = parts.filter(|(host, _)| is_plain(host)).ok_or_else(|| {
                    invalid("write sftp:USER@HOST:PATH or sftp://USER@HOST:PORT/PATH")
                })?;
                Ok(Backend::Sftp { destination: format!("{scheme}{host}"), path: path.to_owned() })
            }
            _ if self.ssh_key.is_some() || self.ssh_known_hosts.is_some() => {
                Err(invalid("only a repository that starts with sftp: has ssh settings"))
            }
            Some(("s3", _)) if VARIABLES[..2].iter().all(|name| self.env.contains_key(*name)) => {
                Ok(Backend::S3)
            }
            Some(("s3", _)) => Err(invalid("S3 needs AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")),
            _ if self.location.starts_with('/') => Ok(Backend::Path),
            _ => Err(invalid("it must be an absolute path, or start with sftp: or s3:")),
        }
    }
}

/// How many backups stay, as for `restic forget`. Complete and partial ones are counted apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Retention {
    pub last: u32,
    pub daily: u32,
    pub weekly: u32,
    pub monthly: u32,
}

impl Default for Retention {
    fn default() -> Self {
        Self { last: 3, daily: 7, weekly: 4, monthly: 0 }
    }
}

/// As they are stored.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BackupSettings {
    pub repository: Repository,
    /// A cron expression in UTC. Without one, backups run only on request.
    pub schedule: Option<String>,
    #[serde(default)]
    pub keep: Retention,
    /// When a thirtieth of the repository's data is read: a cron expression, or `off`. The default is
    /// daily if backups have a schedule.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verify_schedule: Option<String>,
    /// The longest that a task is paused.
    pub max_pause_ms: u64,
    /// The volumes, host paths, shares and jobs' anonymous volumes to leave out.
    #[serde(default)]
    pub exclude: Vec<String>,
}

/// The settings without their secrets.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct BackupSettingsView {
    pub repository: String,
    /// The node whose path the repository is.
    pub node: Option<String>,
    pub schedule: Option<String>,
    pub verify_schedule: Option<String>,
    pub keep: Retention,
    pub max_pause_ms: u64,
    pub exclude: Vec<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct PruneRequest {
    /// The backups to delete. Without any, the retention decides.
    pub ids: Vec<String>,
    /// Also delete the last good copy of some data.
    pub force: bool,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct PruneReport {
    pub removed: Vec<String>,
    pub notices: Vec<String>,
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct PromoteRequest {
    /// Go on although the original cluster answers, or has made a newer backup.
    pub force: bool,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ReplaceRequest {
    /// The node that takes over. The default is the least used one.
    pub new: Option<String>,
    /// The default is the configured one.
    pub repository: Option<Repository>,
    pub dry_run: bool,
    /// Go on although some data has no backup.
    pub accept_loss: bool,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ReplaceReport {
    pub old: String,
    pub new: String,
    pub data: Vec<ReplacedData>,
    /// The jobs that were tied to the old node.
    pub jobs: Vec<String>,
    pub notices: Vec<String>,
}

/// A volume or a path of the old node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReplacedData {
    pub name: String,

    /// The one that is restored. Later changes are lost.
    pub backup: Option<LastBackup>,
    /// One that has the data, but would replace that of a job on the new node. Without either, all is lost.
    #[serde(default)]
    pub unused_backup: Option<LastBackup>,
}

impl ReplacedData {
    pub fn lost(name: String) -> Self {
        Self { name, backup: None, unused_backup: None }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LastBackup {
    pub id: String,
    #[schemars(with = "u64")]
    pub time: WallTime,
}

/// Selects a backup.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BackupQuery {
    /// The default is the configured one.
    pub repository: Option<Repository>,
    /// The start of an id. The default is the newest backup, and for a restore the newest complete one.
    pub id: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RestoreRequest {
    #[serde(default)]
    pub backup: BackupQuery,
    /// Without it, the whole cluster is restored.
    pub volume: Option<VolumeRestore>,
    /// The volumes, paths and images that a whole restore leaves out. Jobs without their data are stopped.
    #[serde(default)]
    pub exclude: Vec<String>,
    /// The restored cluster has no effect outside itself until it is promoted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub drill: bool,
    /// Become production although the original cluster answers.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct VolumeRestore {
    /// Its name in the backup, or the path of a project's directory.
    pub name: String,
    pub new_name: Option<String>,
    /// Overwrite the data of an existing volume that no task is using.
    #[serde(default)]
    pub replace: bool,
    pub node: Option<String>,
    /// The node whose copy is meant, if the backup has several.
    pub from: Option<String>,
    /// Put only this file or directory back in its place. It is relative to `name`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum BackupState {
    Complete,
    Partial,
}

impl BackupState {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Complete => "complete",
            Self::Partial => "partial",
        }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct BackupSummary {
    pub id: String,
    #[schemars(with = "u64")]
    pub time: WallTime,
    pub cluster: String,
    pub state: BackupState,
    /// The backup that its cluster was restored from, followed by that one's ancestors.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(with = "Vec<serde_json::Map<String, serde_json::Value>>")]
    pub restored_from: Vec<Ancestor>,
    /// In a list: whether the last check found that it lacks data.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub damaged: bool,
    /// In a list: the data for whose sake it has not expired.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub last_copy_of: Vec<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct BackupList {
    /// The oldest comes first.
    pub items: Vec<BackupSummary>,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct BackupReport {
    #[serde(flatten)]
    pub summary: BackupSummary,
    pub volumes: Vec<String>,
    pub directories: Vec<String>,
    /// The Compose and env files.
    #[serde(default)]
    pub project_files: Vec<String>,
    /// What should be in it, and is not.
    pub failures: Vec<String>,
    /// What backups leave out.
    pub omitted: Vec<String>,
    pub longest_pause_ms: u64,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct RestoreReport {
    pub id: String,
    /// That of the backup.
    pub time: Option<WallTime>,
    #[serde(default)]
    pub drill: bool,
    pub volumes: Vec<String>,
    pub jobs: Vec<String>,
    /// Those of the jobs that were not started.
    pub stopped: Vec<String>,
    pub notices: Vec<String>,
}

/// One line of a long operation's reply. The last is `done` or `error`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum BackupEvent<T> {
    Progress(String),
    Done(T),
    Error(Complaint),
}

/// `GET /v1/backups/status`. Times are in Unix milliseconds.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct BackupStatus {
    pub configured: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schedule: Option<String>,
    /// The node that is coordinating a backup now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub running: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_complete: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<u64>,
    /// Why the last backup is not complete.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub damage: Option<String>,
    /// When data of the repository was last read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verified: Option<u64>,
    /// The last good backup of each volume and directory.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub volumes: BTreeMap<String, LastBackup>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restored_from: Option<LastBackup>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub drill: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_location_cannot_add_options_or_programs() {
        let backend = |location: &str| {
            Repository { location: location.into(), password: "x".into(), ..Repository::default() }
                .backend()
                .ok()
        };
        assert_eq!(backend("/mnt/a:b"), Some(Backend::Path));
        let sftp =
            |host: &str| Some(Backend::Sftp { destination: host.into(), path: "/srv".into() });
        assert_eq!(backend("sftp:u@nas:/srv"), sftp("u@nas"));
        assert_eq!(backend("sftp://u@[::1]:2222//srv"), sftp("ssh://u@[::1]:2222"));
        for refused in [
            "backups",
            "rclone:a:b",
            "sftp:-oX:/a",
            "sftp:u@-x:/a",
            "sftp:a b:/c",
            "sftp:nas",
            "s3:host/bucket",
        ] {
            assert_eq!(backend(refused), None, "{refused}");
        }
    }
}
