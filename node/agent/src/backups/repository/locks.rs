//! Removes the locks that this cluster's own restic processes have left.
//!
//! `restic unlock` knows only its own host, and probes a lock's process with SIGHUP. After a reboot
//! that pid is another program's.

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use futures::future::join_all;
use gossip_core::id::NodeId;
use gossip_core::moment::WallTime;
use serde::{Deserialize, Serialize};
use starling_core::Core;
use starling_core::effect::Now;
use tokio::time::{Instant, sleep, timeout};

use super::Repository;
use crate::backups::failed;
use crate::backups::operation::{Call, Progress};
use crate::error::ServiceError;
use crate::host::clock::wall_now;

/// restic's own limit.
const STALE_AFTER_MS: u64 = 30 * 60_000;
/// A running restic writes its lock again every five minutes.
const RENEWED_WITHIN_MS: u64 = 6 * 60_000;
/// A node's last message may be this much older than its last lock.
const HEARD_WITHIN_MS: u64 = 10_000;
const ANSWER_WITHIN: Duration = Duration::from_secs(5);
const WAIT_FOR: Duration = Duration::from_secs(30);
const RETRY_AFTER: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Need {
    Shared,
    Exclusive,
}

#[derive(Deserialize)]
struct Lock {
    time: String,
    exclusive: bool,
    hostname: String,
    pid: u32,
}

/// A host's name, and its restic processes, including other users'.
#[derive(Debug, Serialize, Deserialize)]
pub(in crate::backups) struct Processes(String, BTreeSet<u32>);

impl Processes {
    /// Blocks.
    pub(in crate::backups) fn of_this_host() -> std::io::Result<Self> {
        let is_restic = |pid: &u32| {
            fs::read(format!("/proc/{pid}/comm")).is_ok_and(|name| name.starts_with(b"restic"))
        };
        let pids = fs::read_dir("/proc")?
            .flatten()
            .filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        Ok(Self(
            rustix::system::uname().nodename().to_string_lossy().into_owned(),
            pids.filter(is_restic).collect(),
        ))
    }
}

pub(super) enum Member {
    Running(BTreeSet<u32>),
    LostSince(u64),
    Unknown,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Verdict {
    Stale,
    /// Its node has been lost since, and may only be partitioned.
    Orphaned,
    Held,
}

impl Lock {
    fn verdict(&self, members: &[(String, Member)], now: WallTime) -> Verdict {
        let written =
            starling_api::times::parse_moment(&self.time, now).map_or(now.0, |ns| ns / 1_000_000);
        let namesakes = members.iter().filter(|(hostname, _)| *hostname == self.hostname);
        let verdicts = namesakes.map(|(_, member)| match member {
            Member::Running(pids) if !pids.contains(&self.pid) => Verdict::Stale,
            Member::LostSince(heard)
                if written <= heard + HEARD_WITHIN_MS || written + RENEWED_WITHIN_MS < now.0 =>
            {
                Verdict::Orphaned
            }
            _ => Verdict::Held,
        });
        match written + STALE_AFTER_MS < now.0 {
            true => Verdict::Stale,
            false => verdicts.max().unwrap_or(Verdict::Held),
        }
    }
}

impl Repository<'_> {
    /// If a lock stays, the next command reports who has it.
    pub(super) async fn clear_locks(&mut self, need: Need) -> Result<(), ServiceError> {
        let deadline = Instant::now() + WAIT_FOR;
        while self.is_blocked(need).await? && Instant::now() < deadline {
            self.progress.say("waiting for a lock of the repository".to_owned());
            sleep(RETRY_AFTER).await;
        }
        if need == Need::Exclusive && self.may_be_pruned() {
            return Err(failed("an unreachable node may still be deleting from the repository")
                .hint("try again in six minutes"));
        }
        Ok(())
    }

    /// Two prunes at once can destroy old backups. A backup beside one risks only itself, and is checked.
    pub(in crate::backups) fn may_be_pruned(&self) -> bool {
        self.health.lock_broken.is_some_and(|at| at.0.abs_diff(wall_now().0) < RENEWED_WITHIN_MS)
    }

    async fn is_blocked(&mut self, need: Need) -> Result<bool, ServiceError> {
        let (ids, mut locks) = (self.restic.list("locks").await?, Vec::<Lock>::new());
        for id in &ids {
            // A power cut can leave one that is empty.
            let text = self.restic.query(&["cat", "lock", "--no-lock", id]).await;
            locks.extend(text.ok().and_then(|text| serde_json::from_slice(&text).ok()));
        }
        let (members, now) = (self.members().await?, wall_now());
        if ids.is_empty() || locks.iter().any(|lock| lock.verdict(&members, now) == Verdict::Held) {
            return Ok(locks.iter().any(|lock| lock.exclusive || need == Need::Exclusive));
        }
        // restic can remove only all of them.
        if self.restic.list("locks").await?.iter().any(|id| !ids.contains(id)) {
            return Ok(true);
        }
        let is_unsure =
            |lock: &Lock| lock.exclusive && lock.verdict(&members, now) == Verdict::Orphaned;
        if locks.len() < ids.len() || locks.iter().any(is_unsure) {
            self.health.lock_broken = Some(now);
            self.save_health().await;
        }
        self.restic.query(&["unlock", "--remove-all"]).await.map(|_| false)
    }

    /// Also records their host names, for when they are lost.
    pub(super) async fn members(&mut self) -> Result<Vec<(String, Member)>, ServiceError> {
        let look = |core: &Core, now: Now| {
            let heard = |node| {
                now.wall.0.saturating_sub(
                    1000 * core.silence(node, now.moment).unwrap_or_default().as_secs(),
                )
            };
            Vec::from_iter(
                core.state()
                    .nodes()
                    .map(|(node, _)| (*node, core.is_lost(node).then(|| heard(node)))),
            )
        };
        let (backups, known) = (self.backups, &self.health.hostnames);
        let ask = async |(node, lost_since): (NodeId, Option<u64>)| {
            let call = timeout(ANSWER_WITHIN, backups.call(node, Call::Processes, &Progress::NONE));
            if lost_since.is_none()
                && let Ok(Ok(Processes(hostname, pids))) = call.await
            {
                return Some((node, (hostname, Member::Running(pids))));
            }
            Some((
                node,
                (known.get(&node)?.clone(), lost_since.map_or(Member::Unknown, Member::LostSince)),
            ))
        };
        let all = Vec::from_iter(
            join_all(backups.agent.store.look(look).await?.into_iter().map(ask))
                .await
                .into_iter()
                .flatten(),
        );
        let hostnames = all.iter().map(|(node, (hostname, _))| (*node, hostname.clone())).collect();
        if self.health.hostnames != hostnames {
            self.health.hostnames = hostnames;
            self.save_health().await;
        }
        Ok(all.into_iter().map(|(_, member)| member).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lock_without_a_process_is_removed() {
        let members = [
            ("up", Member::Running([7].into())),
            ("lost", Member::LostSince(3_000_000)),
            ("mute", Member::Unknown),
        ]
        .map(|(name, member)| (name.to_owned(), member));
        for (hostname, pid, minute, expected) in [
            ("up", 7, 50, Verdict::Held),
            ("up", 8, 50, Verdict::Stale),
            ("lost", 8, 50, Verdict::Orphaned),
            ("lost", 8, 51, Verdict::Held),
            ("mute", 8, 50, Verdict::Held),
            ("laptop", 8, 50, Verdict::Held),
            ("laptop", 8, 20, Verdict::Stale),
        ] {
            let lock = Lock {
                time: format!("1970-01-01T01:{minute}:00.5+01:00"),
                exclusive: true,
                hostname: hostname.into(),
                pid,
            };
            assert_eq!(
                lock.verdict(&members, WallTime(3_100_000)),
                expected,
                "{hostname} {pid} {minute}"
            );
        }
    }
}
