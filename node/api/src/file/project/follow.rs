//! The sources from which a project updates itself.

use std::collections::BTreeMap;
use std::path::{Component, PathBuf};

use gossip_core::id::ContentHash;
use gossip_core::schedule::Schedule;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::access::Identity;
use crate::types::Complaint;

const TEXT_BYTES_MAX: usize = 2048;
const EVERY_S: std::ops::RangeInclusive<u32> = 1..=24 * 3600;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GitSource {
    /// The agent moves a password or token in it to the secrets.
    pub url: String,
    /// Null for the repository's default branch.
    pub branch: Option<String>,
    /// The project's directory in the repository.
    #[serde(default)]
    pub path: PathBuf,
    /// Its Compose files, relative to that directory. The default is Docker Compose's.
    #[serde(default)]
    pub files: Vec<PathBuf>,
    #[serde(default)]
    pub profiles: Vec<String>,
    /// The seconds between two checks.
    pub every_s: u32,
    /// For the first deployment from this source.
    pub copies: Option<u8>,
}

/// Returns an HTTP address without its login, and that login.
pub fn split_login(url: &str) -> (String, Option<String>) {
    let parts = url.split_once("://").filter(|(scheme, _)| scheme.starts_with("http"));
    let split = parts.and_then(|(scheme, rest)| {
        let (login, _) = rest.split('/').next()?.rsplit_once('@')?;
        Some((format!("{scheme}://{}", &rest[login.len() + 1..]), Some(login.to_owned())))
    });
    split.unwrap_or_else(|| (url.to_owned(), None))
}

impl GitSource {
    pub fn check(&self) -> Result<(), Complaint> {
        let invalid = |why: &str| Complaint::new("bad_request", "invalid Git source").because(why);
        let is_word = |text: &String| {
            (1..=TEXT_BYTES_MAX).contains(&text.len())
                && !text.starts_with('-')
                && !text.contains(|own: char| own.is_control() || own.is_whitespace())
        };
        let is_inside = |path: &PathBuf| {
            path.as_os_str().len() <= TEXT_BYTES_MAX
                && path
                    .components()
                    .all(|part| matches!(part, Component::Normal(_) | Component::CurDir))
        };
        let is_remote = match self.url.split_once("://") {
            Some((scheme, _)) => ["https", "http", "ssh", "git"].contains(&scheme),
            None => self.url.split_once(':').is_some_and(|(host, path)| {
                !(host.is_empty() || host.contains('/') || path.starts_with(':'))
            }),
        };
        if !is_word(&self.url) || !is_remote {
            return Err(invalid("any node must be able to fetch from its address").hint(
                "use https://HOST/PATH, ssh://HOST/PATH, git://HOST/PATH or USER@HOST:PATH",
            ));
        }
        if !self.branch.iter().chain(&self.profiles).all(is_word) {
            return Err(invalid(
                "a branch or a profile has no spaces, and does not start with a hyphen",
            ));
        }
        if !self.files.iter().chain([&self.path]).all(is_inside) {
            return Err(invalid("its paths must be relative, and stay in the repository"));
        }
        if !EVERY_S.contains(&self.every_s)
            || self.copies.is_some_and(|own| !(1..=3).contains(&own))
        {
            return Err(invalid("the interval is 1 s to 24 h, and a project has 1 to 3 copies"));
        }
        Ok(())
    }
}

/// What the repository does not have. It is stored as a secret.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct GitSecrets {
    /// `USER:PASSWORD` or a token, as in a URL.
    pub login: Option<String>,
    pub ssh_key: Option<String>,
    pub ssh_known_hosts: Option<String>,
    /// The contents of env files, which stand in for `.env`.
    pub env_files: Vec<String>,
}

impl std::fmt::Debug for GitSecrets {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("GitSecrets").finish_non_exhaustive()
    }
}

/// What is left out stays as it is.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct FollowRequest {
    pub git: Option<GitSource>,
    /// They belong to `git`.
    pub secrets: GitSecrets,
    /// A cron expression, in UTC.
    pub images: Option<String>,
}

/// A source, and the result of its last check.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Followed<T> {
    pub source: T,
    /// Changes with each request.
    pub id: u32,
    pub is_checked: bool,
    /// Why the last check has failed.
    pub failure: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Follow {
    pub git: Option<Followed<GitSource>>,
    /// The last commit that was deployed or rejected.
    pub commit: Option<String>,
    /// A cron expression.
    pub images: Option<Followed<String>>,
    /// Images are updated with the rights of this caller.
    pub caller: Option<Identity>,
    /// By name, the last image that was deployed or rejected.
    #[schemars(with = "BTreeMap<String, String>")]
    pub digests: BTreeMap<String, ContentHash>,
}

impl Follow {
    pub fn is_active(&self) -> bool {
        self.git.is_some() || self.images.is_some()
    }

    pub fn schedule(&self) -> Option<Schedule> {
        self.images.as_ref().map(|images| Schedule::new(images.source.clone(), None))
    }
}

/// What the agent tells `starling follower`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct FollowOrder {
    pub namespace: String,
    pub project: String,
    pub source: GitSource,
    pub secrets: GitSecrets,
    /// The commit to skip.
    pub known: Option<String>,
}

impl FollowOrder {
    /// The order and the agent's socket, in the follower's directory.
    pub const FILE: &str = "order.json";
    pub const SOCKET: &str = "api.sock";
}

/// What the follower prints last.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FollowOutcome {
    /// This commit needs no other attempt.
    Done(String),
    Failed(String),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_login_leaves_only_http_addresses() {
        let split = split_login("https://ci:p@ss@git.example/a@b.git");
        assert_eq!(split, ("https://git.example/a@b.git".to_owned(), Some("ci:p@ss".to_owned())));
        for url in ["https://git.example/a@b", "ssh://git@host/a", "git@host:a"] {
            assert_eq!(split_login(url), (url.to_owned(), None));
        }
    }

    #[test]
    fn only_remote_repositories_and_paths_inside_them_are_accepted() {
        let is_valid = |url: &str, path: &str| {
            let (branch, files, profiles, copies) = Default::default();
            let (url, path) = (url.to_owned(), path.into());
            GitSource { url, branch, path, files, profiles, every_s: 30, copies }.check().is_ok()
        };
        for url in ["https://h/a.git", "git://h/a", "ssh://git@h:22/a", "git@h:a/b.git"] {
            assert!(is_valid(url, "deploy/shop") && is_valid(url, "."), "{url}");
            assert!(!is_valid(url, "../x") && !is_valid(url, "/etc"), "{url}");
        }
        for url in ["", "/srv/a", "./a:b", "file:///a", "ext::sh", "-oProxyCommand=x:y", "h:a b"] {
            assert!(!is_valid(url, ""), "{url}");
        }
    }
}
