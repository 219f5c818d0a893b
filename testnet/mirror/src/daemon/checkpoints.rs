//! The agent's part of a checkpoint and of a rollback, and what the application must find afterwards.

use futures::FutureExt as _;
use mirror::{CheckpointLabel, NewCheckpoint, Rollback};

use super::application::Versions;
use super::cluster::{Cluster, Outcome};
use super::locked;

pub(super) struct Saved {
    pub(super) id: u64,
    versions: Versions,
}

/// The application flushes and waits meanwhile.
pub(super) fn cut(cluster: &mut Cluster) -> Outcome<Saved> {
    locked(&cluster.ledger).is_paused = true;
    cluster.run(5000)?;
    let (id, versions) = (cluster.executor.below(u64::MAX), locked(&cluster.ledger).versions());
    let label = CheckpointLabel { id, expires_s: u64::MAX, ..CheckpointLabel::default() };
    let volume = cluster.volume(cluster.primary()?)?;
    tracing::info!(id, "checkpoint");
    cluster
        .call(async move { volume.add_checkpoint(NewCheckpoint { label, keeps: None }).await })?;
    locked(&cluster.ledger).is_paused = false;
    let saved = Saved { id, versions };
    match cluster.holders.iter().all(|host| saved.is_on(cluster, *host)) {
        true => Ok(saved),
        false => Err("a healthy copy lacks a new checkpoint".to_owned()),
    }
}

fn idle_primary(cluster: &Cluster) -> Option<usize> {
    cluster.hosts().into_iter().find(|host| {
        let status = cluster.status(*host);
        status.may_serve
            && !status.is_exported
            && status.links.len() + 1 == cluster.holders.len()
            && status.links.values().all(|link| link.is_current)
    })
}

/// Ends the application with its daemon.
pub(super) fn unmount(cluster: &mut Cluster) -> Outcome {
    cluster.is_offline = true;
    cluster.kill(cluster.primary()?);
    await_primary(cluster).map(drop)
}

fn await_primary(cluster: &mut Cluster) -> Outcome<usize> {
    cluster.hosts().into_iter().for_each(|host| cluster.boot(host));
    cluster.expect("an idle primary", |cluster| idle_primary(cluster).is_some())?;
    Ok(idle_primary(cluster).ok_or("no host serves")?)
}

impl Saved {
    pub(super) fn is_on(&self, cluster: &Cluster, host: usize) -> bool {
        cluster.status(host).checkpoints.iter().any(|own| own.label.id == self.id)
    }

    fn rollback(&self) -> Rollback {
        Rollback { to: self.id, keeps: None }
    }

    /// It ends with the primary's daemon.
    pub(super) fn begin_rollback(&self, cluster: &Cluster) -> Outcome {
        let host = idle_primary(cluster).ok_or("no host serves")?;
        let (volume, rollback) = (cluster.volume(host)?, self.rollback());
        tracing::info!(host, "begin a rollback");
        cluster.spawn_in(host, async move { _ = volume.roll_back(rollback).await }.boxed());
        Ok(())
    }

    /// Repeats it until it has a result, and mounts the volume. Returns whether it has succeeded.
    /// If it is refused after an interrupted attempt, either state is right.
    pub(super) fn finish_rollback(self, cluster: &mut Cluster, was_begun: bool) -> Outcome<bool> {
        let result = loop {
            let host = await_primary(cluster)?;
            let (volume, rollback) = (cluster.volume(host)?, self.rollback());
            if let Ok(result) = cluster.call(async move { Ok(volume.roll_back(rollback).await) })? {
                break result;
            }
            cluster.run(1000)?;
        };
        tracing::info!(?result, "rollback");
        let mut ledger = locked(&cluster.ledger);
        match &result {
            Ok(()) => ledger.return_to(self.versions),
            Err(_) if was_begun => ledger.allow(self.versions),
            Err(_) => {}
        }
        drop(ledger);
        cluster.is_offline = false;
        cluster.recover().map(|()| result.is_ok())
    }
}
