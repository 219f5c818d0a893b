//! Coordinates one backup of the whole cluster.

use std::collections::BTreeMap;

use data_encoding::BASE64;
use futures::StreamExt as _;
use gossip_core::id::NodeId;
use starling_api::volumes::backups::{
    BackupReport, BackupSettings, BackupState, BackupSummary, Repository,
};

use super::catalog::{self, Catalog};
use super::manifest::{Item, Manifest, Outcome};
use super::operation::{Call, Progress};
use super::restic::Restic;
use super::{Backups, Configured, capture, cause, failed, inventory, status};
use crate::access::Principal;
use crate::agent::stream::ByteStream;
use crate::error::ServiceError;
use crate::host::clock::wall_now;

/// They share the repository's link and disk.
const NODES_AT_ONCE: usize = 4;

impl Backups {
    /// Has the coordinator run a backup now.
    pub(crate) async fn run(&self, principal: &Principal) -> Result<ByteStream, ServiceError> {
        self.configured().await?;
        let node = self.agent.store.look(|core, _| status::coordinator(core)).await?;
        self.agent.audit(principal, "run_backup", "");
        Ok(self.stream(move |backups, progress| async move {
            match backups.call::<BackupReport>(node, Call::Coordinate, &progress).await {
                // It has died, and this node did not know yet.
                Err(error)
                    if error.code() == "unreachable_node" && node != backups.agent.facts.node =>
                {
                    backups.coordinate(&progress).await
                }
                result => result,
            }
        }))
    }

    pub(super) async fn coordinate(
        &self,
        progress: &Progress,
    ) -> Result<BackupReport, ServiceError> {
        let (_alone, configured) = (self.turn(progress).await, self.configured().await?);
        status::note_start(&self.agent).await;
        let (result, problem) = match Box::pin(self.back_up(&configured, progress)).await {
            Ok((report, _)) if report.summary.state == BackupState::Partial => {
                let problem = format!("is partial: {}", report.failures.join("; "));
                (Ok(report), Some(problem))
            }
            Ok((report, not_expired)) => (
                Ok(report),
                not_expired
                    .map(|why| format!("is complete, but expired ones were not deleted (a stale lock expires after 30 minutes): {why}")),
            ),
            Err(error) => {
                let complaint = error.complaint();
                (
                    Err(ServiceError::conflict(complaint.clone())),
                    Some(format!("failed: {}", cause(ServiceError::conflict(complaint)))),
                )
            }
        };
        let complete = result
            .as_ref()
            .ok()
            .filter(|report| report.failures.is_empty())
            .map(|report| report.summary.time);
        status::note_end(&self.agent, complete, problem).await;
        result
    }

    /// Also returns why the retention failed.
    async fn back_up(
        &self,
        configured: &Configured,
        progress: &Progress,
    ) -> Result<(BackupReport, Option<String>), ServiceError> {
        let (id, cluster) =
            (format!("{:012x}", rand::random::<u64>() >> 16), self.agent.facts.cluster.to_string());
        let mut summary =
            BackupSummary { id, time: wall_now(), cluster, state: BackupState::Complete };
        let restic = Restic::new(&self.agent, &configured.site()).await?;
        progress.say("opening the repository".to_owned());

        let (catalog, _, images) =
            tokio::try_join!(Catalog::read(&restic), restic.unlock(), self.images.list_images())?;
        let (catalog, mut manifest) =
            (catalog.of_cluster(&summary.cluster), self.desired_state(&configured.settings).await?);
        inventory::add_images(&mut manifest, self.agent.facts.node, images, &catalog.images());

        let mut planned = BTreeMap::<NodeId, Vec<&mut Item>>::new();
        manifest
            .items
            .iter_mut()
            .filter(|item| matches!(item.outcome, Outcome::Planned))
            .for_each(|item| planned.entry(item.node).or_default().push(item));
        let captures = Vec::from_iter(
            planned
                .into_iter()
                .map(|of_node| self.capture(configured, &summary, of_node, progress)),
        );
        futures::stream::iter(captures).buffer_unordered(NODES_AT_ONCE).count().await;

        if !manifest.report(summary.clone()).failures.is_empty() {
            summary.state = BackupState::Partial;
        }
        catalog::publish(&restic, &summary, &manifest, progress).await?;
        let (keep, mut not_expired) = (configured.settings.keep, None);
        if catalog.backups().len() >= keep.last.max(1) as usize {
            not_expired = catalog::expire(&restic, &summary, keep, progress).await.err().map(cause);
            not_expired
                .iter()
                .for_each(|why| progress.say(format!("cannot delete expired backups: {why}")));
        }
        Ok((manifest.report(summary), not_expired))
    }

    async fn desired_state(&self, settings: &BackupSettings) -> Result<Manifest, ServiceError> {
        let excluded = settings.exclude.clone();
        let taken = self
            .agent
            .store
            .read(move |reader| {
                (!reader.core.is_rescued()).then(|| inventory::take(reader, &excluded))
            })
            .await?;
        let (mut manifest, values) =
            taken.ok_or_else(|| failed("this node is recovering its journal"))?;
        manifest.settings =
            Some(BackupSettings { repository: Repository::default(), ..settings.clone() });
        for value in values {
            let name = value.body.object.clone();
            match inventory::restorable_kind(&name)
                .map(|kind| value.plaintext(kind, &self.agent.facts.key))
            {
                Some(Some(plaintext)) => manifest.objects.push((name, BASE64.encode(&plaintext))),
                Some(None) => manifest
                    .failures
                    .push(format!("{name}: {} has no key for it yet", self.agent.facts.name)),
                None => {}
            }
        }
        Ok(manifest)
    }

    async fn capture(
        &self,
        configured: &Configured,
        summary: &BackupSummary,
        (node, items): (NodeId, Vec<&mut Item>),
        progress: &Progress,
    ) {
        let sources = items.iter().map(|item| item.source.clone()).collect();
        let request = capture::Request {
            site: configured.site(),
            tags: catalog::tags(summary),
            max_pause_ms: configured.settings.max_pause_ms,
            sources,
        };
        let outcomes = self
            .call(node, Call::Capture(request), progress)
            .await
            .unwrap_or_else(|error| vec![Outcome::Failed(cause(error)); items.len()]);
        items.into_iter().zip(outcomes).for_each(|(item, outcome)| item.outcome = outcome);
    }
}
