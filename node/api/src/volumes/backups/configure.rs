//! A change of the backup settings. What it omits stays as it is.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{BackupSettings, Repository, Retention};
use crate::types::Complaint;
use crate::types::settings::present;

/// Omitted settings keep their values, or get their defaults the first time.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ConfigureBackups {
    /// Required the first time.
    pub repository: Option<RepositoryChange>,
    /// A cron expression in UTC. With null, backups run only on request. The default is `@daily`.
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub schedule: Option<Option<String>>,
    pub keep: RetentionChange,
    /// When a thirtieth of the repository's data is read: a cron expression, or `off`. The default is
    /// daily if backups have a schedule.
    pub verify_schedule: Option<String>,
    /// The longest that a task is paused. The default is 10 s.
    pub max_pause_ms: Option<u64>,
    /// The whole list of volumes, host paths, shares and jobs' anonymous volumes to leave out.
    pub exclude: Option<Vec<String>>,
}

/// Omitted credentials stay if the repository does. An empty value removes one.
#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RepositoryChange {
    /// An absolute path, `sftp:USER@HOST:PATH` or `s3:URL`.
    pub location: String,
    pub password: Option<String>,
    #[serde(default)]
    pub env: BTreeMap<String, String>,
    /// The contents of a private key and of a `known_hosts` file. Without them, ssh uses each node's own.
    pub ssh_key: Option<String>,
    pub ssh_known_hosts: Option<String>,
}

impl std::fmt::Debug for RepositoryChange {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RepositoryChange").finish_non_exhaustive()
    }
}

/// The first time, omitted counts are 0 if any is given.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RetentionChange {
    pub last: Option<u32>,
    pub daily: Option<u32>,
    pub weekly: Option<u32>,
    pub monthly: Option<u32>,
}

impl RetentionChange {
    pub fn over(self, old: Option<Retention>) -> Retention {
        let old = match old {
            Some(old) => old,
            None if self == Self::default() => Retention::default(),
            None => Retention { last: 0, daily: 0, weekly: 0, monthly: 0 },
        };
        Retention {
            last: self.last.unwrap_or(old.last),
            daily: self.daily.unwrap_or(old.daily),
            weekly: self.weekly.unwrap_or(old.weekly),
            monthly: self.monthly.unwrap_or(old.monthly),
        }
    }
}

impl RepositoryChange {
    /// `old` must be the same repository, so that no credential goes to another server.
    pub fn over(self, old: Option<&Repository>) -> Result<Repository, Complaint> {
        let missing = || {
            Complaint::new("bad_repository", "the repository needs a password")
                .hint("use --password-file FILE, or set RESTIC_PASSWORD")
        };
        let password = self.password.or(old.map(|old| old.password.clone())).ok_or_else(missing)?;
        let Repository { mut env, ssh_key, ssh_known_hosts, .. } = old.cloned().unwrap_or_default();
        // A session token is valid only with its own key.
        if self
            .env
            .get("AWS_ACCESS_KEY_ID")
            .is_some_and(|new| Some(new) != env.get("AWS_ACCESS_KEY_ID"))
        {
            env.remove("AWS_SESSION_TOKEN");
        }
        env.extend(self.env);
        env.retain(|_, value| !value.is_empty());
        // ssh cannot read a key with CRLF line ends.
        let merge = |new: Option<String>, old| {
            new.map(|text| text.replace("\r\n", "\n")).or(old).filter(|text| !text.is_empty())
        };
        Ok(Repository {
            location: self.location,
            password,
            env,
            ssh_key: merge(self.ssh_key, ssh_key),
            ssh_known_hosts: merge(self.ssh_known_hosts, ssh_known_hosts),
        })
    }
}

impl ConfigureBackups {
    /// The settings after this change, with the repository that it has led to.
    pub fn over(self, old: Option<BackupSettings>, repository: Repository) -> BackupSettings {
        let keep = self.keep.over(old.as_ref().map(|old| old.keep));
        let (schedule, verify_schedule, max_pause_ms, exclude) = match old {
            Some(old) => (old.schedule, old.verify_schedule, old.max_pause_ms, old.exclude),
            None => (Some("@daily".to_owned()), None, 10_000, Vec::new()),
        };
        BackupSettings {
            repository,
            keep,
            schedule: self.schedule.unwrap_or(schedule),
            verify_schedule: self.verify_schedule.or(verify_schedule),
            max_pause_ms: self.max_pause_ms.unwrap_or(max_pause_ms),
            exclude: self.exclude.unwrap_or(exclude),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    #[test]
    fn a_change_sets_or_clears_only_what_it_names() {
        let apply = |change: Value, old| {
            from_value::<ConfigureBackups>(change).expect("valid").over(old, Repository::default())
        };
        let first = json!({
            "schedule": "@hourly", "verify_schedule": "@weekly", "max_pause_ms": 5,
            "keep": { "last": 30, "monthly": 12 }, "exclude": ["cache"],
        });
        let old = apply(first, None);
        assert_eq!(old.keep, Retention { last: 30, daily: 0, weekly: 0, monthly: 12 });
        for (change, field, value) in [
            (json!({ "schedule": "@daily" }), "/schedule", json!("@daily")),
            (json!({ "schedule": null }), "/schedule", Value::Null),
            (json!({ "verify_schedule": "off" }), "/verify_schedule", json!("off")),
            (json!({ "max_pause_ms": 7 }), "/max_pause_ms", json!(7)),
            (json!({ "keep": { "monthly": 0 } }), "/keep/monthly", json!(0)),
            (json!({ "exclude": [] }), "/exclude", json!([])),
        ] {
            let mut expected = json!(old);
            *expected.pointer_mut(field).expect("a field") = value;
            assert_eq!(json!(apply(change, Some(old.clone()))), expected);
        }
    }

    #[test]
    fn omitted_credentials_stay_and_empty_ones_go() {
        let apply =
            |change: Value, old| from_value::<RepositoryChange>(change).expect("valid").over(old);
        let env = json!({ "AWS_ACCESS_KEY_ID": "a", "AWS_SESSION_TOKEN": "b", "AWS_REGION": "c" });
        let first = json!({ "location": "x", "password": "p", "ssh_key": "k", "env": env });
        let old = apply(first, None).expect("complete");
        assert!(apply(json!({ "location": "x" }), None).is_err());
        assert_eq!(json!(apply(json!({ "location": "x" }), Some(&old)).ok()), json!(old));
        let env = json!({ "AWS_ACCESS_KEY_ID": "d", "AWS_REGION": "" });
        let new = apply(json!({ "location": "x", "ssh_key": "", "env": env }), Some(&old));
        let new = new.expect("complete");
        assert_eq!((new.ssh_key, json!(new.env)), (None, json!({ "AWS_ACCESS_KEY_ID": "d" })));
    }
}
