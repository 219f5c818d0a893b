//! An admin's requests to upgrade. Any node accepts them, and each checks the release again itself.

use std::collections::BTreeSet;

use gossip_core::id::NodeId;
use gossip_core::mirror::Mirror;
use gossip_core::spec::{JobSpec, OnLoss, reference};
use gossip_core::upgrade::{Action, BuildId, MIRROR_DAEMON, SignedManifest, Step, Upgrade};
use starling_api::remote::{Manifest, ReleaseFile};
use starling_api::text::few;
use starling_api::types::upgrade::{UpgradePreview, UpgradeRequest, UpgradeState, UpgradeView};
use starling_api::types::{Accepted, Complaint};
use starling_core::Core;
use starling_core::effect::Ack;
use starling_core::upgrade::Order;

use super::view::{current, manifest, view};
use super::{Upgrades, archives, staging};
use crate::access::Principal;
use crate::agent::stream::ByteStream;
use crate::error::{ErrorKind, Gone, ServiceError};
use crate::objects::values;

const TRIAL_S: u64 = 60;
const TRIAL_RANGE_S: std::ops::RangeInclusive<u32> = 5..=3600;

fn refused(message: &str) -> ServiceError {
    ServiceError::conflict(
        Complaint::new("upgrade_state", message)
            .hint("`starling upgrade` shows the state of each node"),
    )
}

fn bad_release() -> Complaint {
    Complaint::new("bad_release", "cannot upgrade to this release")
        .hint("fix that, or choose another release; nothing was changed")
}

/// The archives that the members need.
fn check_release(core: &Core, release: &SignedManifest) -> Result<Vec<ReleaseFile>, ServiceError> {
    let (mut files, mut refusal) = (Vec::new(), bad_release());
    if (release.manifest.len() + release.signature.len()) as u64 > Manifest::BYTES_MAX {
        return Err(ServiceError::invalid(refusal.because("its manifest is too large")));
    }
    for (_, card) in core.state().nodes() {
        let software = card
            .software
            .as_ref()
            .ok_or_else(|| "its release cannot upgrade itself; upgrade it by hand".to_owned());
        match software
            .and_then(|software| staging::archive_for(release, &BuildId::of(card), software))
        {
            Ok(file) => files.push(file),
            Err(why) => refusal = refusal.because(format!("{}: {why}", card.name)),
        }
    }
    files.sort_by(|a, b| a.name.cmp(&b.name));
    files.dedup_by(|a, b| a.name == b.name);
    if refusal.why.is_empty() { Ok(files) } else { Err(ServiceError::invalid(refusal)) }
}

fn plan(core: &Core, request: UpgradeRequest) -> Result<(Upgrade, Vec<ReleaseFile>), ServiceError> {
    let invalid = |why| {
        ServiceError::invalid(
            Complaint::new("bad_request", why).hint("see `starling upgrade --help`"),
        )
    };
    let trial_s = u32::try_from(request.trial_s.unwrap_or(TRIAL_S))
        .ok()
        .filter(|seconds| TRIAL_RANGE_S.contains(seconds))
        .ok_or_else(|| invalid("a trial lasts from 5 s to 1 h"))?;
    let UpgradeView { state, action: last_action, release: last_build, .. } = view(core);
    let open = current(core)
        .filter(|_| state != UpgradeState::Finalized)
        .and_then(|upgrade| upgrade.release);
    let (files, release) = match (request.action, request.release) {
        (Action::Install, Some(release)) => (check_release(core, &release)?, Some(release)),
        (Action::Install, None) | (_, Some(_)) => {
            return Err(invalid("install needs a release, and the other actions take none"));
        }
        (Action::Undo, None)
            if open.is_none()
                || (state == UpgradeState::Complete && last_action == Some(Action::Undo)) =>
        {
            return Err(refused("there is no upgrade to undo, or it is finalized"));
        }
        (Action::Daemons, None)
            if matches!(state, UpgradeState::Running | UpgradeState::Failed)
                && last_action != Some(Action::Daemons) =>
        {
            return Err(refused("an upgrade has not finished"));
        }
        (_, None) => (Vec::new(), open),
    };
    let mut earlier = current(core).map(|last| last.earlier).unwrap_or_default();
    // The same build may come with another signature or more architectures.
    let build =
        release.as_ref().and_then(|signed| Manifest::parse(signed.manifest.as_bytes()).ok());
    let is_same = build.map(|manifest| manifest.build) == last_build;
    earlier.finalized += u32::from(state == UpgradeState::Finalized);
    earlier.complete += u32::from(
        state == UpgradeState::Finalized || (state == UpgradeState::Complete && !is_same),
    );
    Ok((
        Upgrade {
            attempt: rand::random(),
            is_forced: request.force,
            earlier,
            action: request.action,
            release,
            trial_s,
            is_finalized: false,
        },
        files,
    ))
}

/// What the replacement of a node's mirror daemon does to the jobs of one volume.
fn handover_notice(core: &Core, node: &NodeId, volume: &str) -> String {
    let (state, name) = (core.state(), core.node_name(node));
    let jobs = || state.held_by(node).filter_map(|claim| state.spec(&claim.generation.spec));
    let mounts =
        |spec: &JobSpec, mirror: &Mirror| spec.mounts_volume(&mirror.namespace, &mirror.name);
    let pinning = jobs()
        .filter(|spec| spec.runs_once())
        .find(|spec| state.mirrors().any(|mirror| mounts(spec, mirror)));
    if let Some(job) = pinning.map(JobSpec::reference) {
        let why = format!("{job} has no restart policy");
        return format!("volume {volume} keeps the old mirror daemon of {name}, because {why}");
    }
    let mirror =
        state.mirrors().find(|mirror| reference(&mirror.namespace, &mirror.name) == volume);
    let restarted = jobs().filter(|spec| mirror.is_some_and(|mirror| mounts(spec, mirror)));
    let restarted = Vec::from_iter(BTreeSet::from_iter(restarted.map(JobSpec::reference)));
    let restarted =
        if restarted.is_empty() { "no task".to_owned() } else { few(restarted).join(", ") };
    format!(
        "volume {volume} is handed to a new mirror daemon on {name}, which restarts {restarted}"
    )
}

fn notices(core: &Core, upgrade: &Upgrade) -> Vec<String> {
    let (order, release) =
        (Order::of(core, upgrade), manifest(upgrade).map(|manifest| manifest.build));
    let pauses = order.volumes.iter().filter_map(|(name, volume)| {
        let primary = volume.primary?;
        let card = core.state().node(&primary)?;
        let has_release = release == Some(BuildId::of(card));
        let is_old = card.software.as_ref()?.old_daemons.contains(MIRROR_DAEMON);
        let pauses = match upgrade.action {
            Action::Install => is_old || !has_release,
            Action::Undo => is_old != has_release,
            Action::Daemons => is_old,
        };
        pauses.then(|| handover_notice(core, &primary, name))
    });
    let live = core.state().unfinished_jobs().filter(|_| upgrade.action != Action::Daemons);
    let leased = live
        .filter_map(|(job, _)| Some(core.state().spec_of(job)?.1))
        .filter(|spec| spec.on_loss == OnLoss::NeverTwice);
    let leased = leased.map(|spec| {
        format!(
            "{} is never-twice, so it stops if its agent is away for longer than its lease",
            spec.reference()
        )
    });
    let offline = order.members.values().filter(|member| !member.is_reachable).map(|member| {
        let others = "nodes that share a replicated volume with it may wait for it";
        format!("{} is unreachable and follows when it returns; {others}", member.name)
    });
    let strict = core
        .state()
        .mirrors()
        .filter(|mirror| mirror.replication.min_copies == mirror.replication.copies);
    let strict = strict.map(|mirror| {
        format!(
            "volume {} needs all its copies, so writes wait briefly for each of their nodes",
            mirror.name
        )
    });
    pauses.chain(strict).chain(leased).chain(offline).collect()
}

impl Upgrades {
    pub(crate) async fn status(&self) -> Result<UpgradeView, Gone> {
        self.agent.store.look(|core, _| view(core)).await
    }

    /// The new attempt replaces any other.
    pub(crate) async fn start(
        &self,
        principal: &Principal,
        request: UpgradeRequest,
    ) -> Result<UpgradePreview, ServiceError> {
        let dry_run = request.dry_run;
        let look = |core: &Core, _| {
            plan(core, request).map(|(upgrade, files)| {
                let preview = UpgradePreview {
                    attempt: upgrade.attempt,
                    nodes: view(core).nodes,
                    missing: Default::default(),
                    notices: notices(core, &upgrade),
                };
                (upgrade, files, preview)
            })
        };
        let (upgrade, files, mut preview) = self.agent.store.look(look).await??;
        for file in files {
            let path = self.installation.archive(&file.sha256);
            if !path.exists() || (dry_run && archives::verify(&path, &file.sha256).await.is_err()) {
                preview.missing.insert(file.name);
            }
        }
        if dry_run {
            return Ok(preview);
        }
        if let Some(name) = preview.missing.first() {
            return Err(ServiceError::conflict(
                bad_release().because(format!("{name} has not been uploaded to this node")),
            ));
        }
        let target = format!(
            "{:?} {}",
            upgrade.action,
            manifest(&upgrade).map(|manifest| manifest.build.to_string()).unwrap_or_default()
        );
        values::put(&self.agent, principal, Upgrade::object(), Ack::Replicated, Some(upgrade))
            .await?;
        self.agent.audit(principal, "start_upgrade", target.to_lowercase().trim());
        Ok(preview)
    }

    pub(crate) async fn upload(&self, sha256: &str, bytes: ByteStream) -> Result<(), ServiceError> {
        self.receive(sha256, bytes).await.map_err(|error| match error.kind() {
            std::io::ErrorKind::StorageFull => ServiceError::new(
                ErrorKind::DiskFull,
                Complaint::new("disk_full", "this node cannot store the release")
                    .because(error)
                    .hint("free disk space, for example with `starling image prune`"),
            ),
            _ => ServiceError::invalid(bad_release().because(error)),
        })
    }

    pub(crate) async fn finalize(&self, principal: &Principal) -> Result<Accepted, ServiceError> {
        let next = |core: &Core| {
            let upgrade =
                current(core).ok_or_else(|| refused("there is no upgrade to finalize"))?;
            if view(core).state != UpgradeState::Finalized
                && Order::of(core, &upgrade).slowest() < Step::Done
            {
                return Err(refused("some nodes are not upgraded; wait for them, or remove them"));
            }
            Ok(Some(Upgrade { is_finalized: true, ..upgrade }))
        };
        let accepted =
            values::update(&self.agent, principal, Upgrade::object(), Ack::Replicated, next)
                .await?;
        self.agent.audit(principal, "finalize_upgrade", "cluster");
        Ok(accepted)
    }
}
