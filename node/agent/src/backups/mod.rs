//! Backs the cluster up into a restic repository, and restores it.
//!
//! ```text
//! coordinator ─▶ each node: one snapshot per volume, directory and new image
//!             └▶ last, the manifest: jobs, objects, and the ids of those snapshots
//! ```
//!
//! Invariant: a backup exists only once its manifest does.

mod capture;
mod catalog;
mod drill;
mod history;
pub(crate) mod inventory;
mod manifest;
mod moves;
mod node_map;
mod operation;
mod relay;
mod repository;
mod restic;
mod restic_errors;
mod restore;
mod restore_jobs;
mod run;
mod stall;
pub(crate) mod status;
mod unpack;

use std::sync::Arc;

use axum::Router;
use axum::routing::{get, post};
use gossip_core::container::Use;
use gossip_core::id::NodeId;
use gossip_core::object::{Kind, ObjectName};
use serde::{Deserialize, Serialize};
use starling_api::types::{Accepted, Complaint};
use starling_api::volumes::backups::{Backend, BackupSettings, BackupSettingsView, Repository};
use starling_core::effect::Ack;
use tokio::sync::{Mutex, MutexGuard};

pub(crate) use self::drill::refuse_in_drill;
use self::operation::Progress;
use self::repository::KnownItems;
use self::repository::health::{self, Health};
use self::restic::Site;
use crate::access::Principal;
use crate::agent::Agent;
use crate::error::{Gone, ServiceError};
use crate::host::grants::{Grants, resolve};
use crate::images::ImageManager;
use crate::network::NetworkManager;
use crate::objects::write::Write;
use crate::store::Commit;
use crate::volumes::VolumeManager;

#[derive(Clone, Debug)]
pub(crate) struct Backups {
    agent: Agent,
    images: ImageManager,
    volumes: VolumeManager,
    network: NetworkManager,
    known_items: KnownItems,
    /// Held while this node coordinates a backup or a restore.
    coordinating: Arc<Mutex<()>>,
    /// Held while it saves its own data.
    capturing: Arc<Mutex<()>>,
}

/// The value of the settings object, as JSON.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Configured {
    settings: BackupSettings,
    /// The node whose path the repository is.
    node: Option<NodeId>,
}

impl Configured {
    fn site(&self) -> Site {
        Site { repository: self.settings.repository.clone(), node: self.node }
    }
}

pub(crate) fn routes() -> Router<Backups> {
    Router::new()
        .route(operation::PATH, post(operation::called))
        .route(relay::PATH, get(relay::serve))
}

fn failed(why: impl ToString) -> ServiceError {
    ServiceError::conflict(Complaint::new("backup_failed", "the operation failed")).because(why)
}

/// The cause of an error, for a list of failures.
fn cause(error: ServiceError) -> String {
    match error.code() {
        "backup_failed" => error.complaint().why.join("; "),
        _ => error.one_line(),
    }
}

/// The file that records that this node allows a path as a repository. No other member can create it.
fn permit(agent: &Agent, path: &str) -> std::path::PathBuf {
    agent
        .facts
        .data
        .join(format!("backup-path-{}", gossip_core::id::ContentHash::of(path.as_bytes())))
}

fn check_permit(agent: &Agent, path: &str) -> Result<(), ServiceError> {
    let refusal = || {
        failed(format!(
            "{} has not allowed {path} as a repository; run `starling backup configure` there",
            agent.facts.name
        ))
    };
    permit(agent, path).exists().then_some(()).ok_or_else(refusal)
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> std::io::Result<T> + Send + 'static,
) -> Result<T, ServiceError> {
    tokio::task::spawn_blocking(work).await.map_err(|_cancelled| Gone)?.map_err(failed)
}

impl Backups {
    pub(crate) fn new(
        agent: &Agent,
        images: &ImageManager,
        volumes: &VolumeManager,
        network: &NetworkManager,
    ) -> Self {
        Self {
            agent: agent.clone(),
            images: images.clone(),
            volumes: volumes.clone(),
            network: network.clone(),
            known_items: KnownItems::default(),
            coordinating: Arc::default(),
            capturing: Arc::default(),
        }
    }

    async fn turn(&self, progress: &Progress) -> MutexGuard<'_, ()> {
        if self.coordinating.try_lock().is_err() {
            progress.say("waiting for another backup or restore".to_owned());
        }
        self.coordinating.lock().await
    }

    async fn settings_object(&self) -> Result<Write, ServiceError> {
        Write::of(&self.agent, Kind::Backup, ObjectName::new(Kind::Backup, "", "")).await
    }

    async fn configured(&self) -> Result<Configured, ServiceError> {
        let complaint = Complaint::new("no_repository", "no backup repository is configured")
            .hint("run `starling backup configure`, or name one with --repository");
        serde_json::from_slice(
            &self
                .settings_object()
                .await?
                .value(&self.agent)
                .ok_or_else(|| ServiceError::conflict(complaint))?,
        )
        .map_err(failed)
    }

    pub(crate) async fn repository(&self) -> Option<Repository> {
        self.configured().await.ok().map(|own| own.settings.repository)
    }

    async fn is_configured(&self, site: &Site) -> bool {
        self.configured()
            .await
            .is_ok_and(|own| own.settings.repository.location == site.repository.location)
    }

    pub(crate) async fn settings(&self) -> Result<BackupSettingsView, ServiceError> {
        let Configured { settings, node } = self.configured().await?;
        let BackupSettings { repository, schedule, keep, max_pause_ms, exclude, .. } = settings;
        let (health, node) = self
            .agent
            .store
            .look(move |core, _| (Health::of(core), node.map(|node| core.node_name(&node))))
            .await?;
        let verify_schedule = health.verify_cron(schedule.is_some());
        Ok(BackupSettingsView {
            repository: repository.location,
            node,
            schedule,
            verify_schedule,
            keep,
            max_pause_ms,
            exclude,
        })
    }

    /// Whether this node would let a job of that user have the path.
    async fn allows(&self, user: Option<u32>, path: &str, how: Use) -> Result<bool, Gone> {
        let trusts_jobs = self
            .agent
            .store
            .look(|core, _| core.state().node(&core.me()).is_some_and(|card| card.trusts_jobs))
            .await?;
        let is_own = user.is_some_and(|uid| uid == 0 || uid == rustix::process::geteuid().as_raw());
        Ok(trusts_jobs
            || is_own
            || Grants::of(&self.agent.facts.data)
                .review(u32::MAX, &[(path.to_owned(), how)])
                .is_ok())
    }

    /// Whether the repository is a path of a node that is gone, and this node has it too, as with a NAS.
    async fn is_inherited(&self, site: &Site) -> Result<bool, Gone> {
        let node = site.node;
        let is_gone = self
            .agent
            .store
            .look(move |core, _| {
                node.is_some_and(|node| core.is_lost(&node) || core.state().is_out(&node))
            })
            .await?;
        Ok(is_gone
            && tokio::fs::metadata(format!("{}/config", site.repository.location)).await.is_ok())
    }

    /// A path that the caller gives is one of this node.
    async fn site(
        &self,
        principal: &Principal,
        given: Option<Repository>,
    ) -> Result<Site, ServiceError> {
        let mut repository = match given {
            Some(repository) => repository,
            None => match self.configured().await?.site() {
                site if self.is_inherited(&site).await? => site.repository,
                site => return Ok(site),
            },
        };
        if repository.backend().map_err(ServiceError::invalid)? != Backend::Path {
            return Ok(Site { repository, node: None });
        }
        repository.location = resolve(repository.location.as_ref()).to_string_lossy().into_owned();
        if !self.allows(principal.host_user, &repository.location, Use::Write).await? {
            return Err(crate::jobs::grants::denial(
                "a backup",
                &repository.location,
                &self.agent.facts.name,
            ));
        }
        let (permit, data) =
            (permit(&self.agent, &repository.location), self.agent.facts.data.clone());
        blocking(move || {
            std::fs::File::create(permit).and_then(|_| std::fs::File::open(data)?.sync_all())
        })
        .await?;
        Ok(Site { repository, node: Some(self.agent.facts.node) })
    }

    /// Forgets the settings. The repository stays as it is.
    pub(crate) async fn disable(&self, principal: &Principal) -> Result<Accepted, ServiceError> {
        let mut commit = Commit::default();
        self.configured().await?;
        self.stage_settings(None, &mut commit).await?;
        self.agent.commit(principal, commit, Ack::Replicated).await
    }

    async fn stage(
        &self,
        name: ObjectName,
        value: Option<impl Serialize>,
        commit: &mut Commit,
    ) -> Result<(), ServiceError> {
        let (version, name) =
            self.agent.store.look(move |core, _| (core.state().version_of(&name), name)).await?;
        commit.put(name, version, value)
    }

    /// `new` also has the data that is too busy for its pause.
    async fn stage_settings(
        &self,
        new: Option<(Configured, Vec<String>)>,
        commit: &mut Commit,
    ) -> Result<(), ServiceError> {
        let old = self.agent.store.look(|core, _| Health::of(core)).await?;
        let (configured, health) = match new {
            Some((mut configured, slow)) => {
                let known = if self.is_configured(&configured.site()).await {
                    old
                } else {
                    Health::default()
                };
                // A released agent refuses settings that have this field.
                let verify_schedule = configured.settings.verify_schedule.take();
                (
                    Some(configured),
                    Some(Health {
                        verify_schedule,
                        verify_started: crate::host::clock::wall_now().0,
                        slow,
                        ..known
                    }),
                )
            }
            None => (None, None),
        };
        commit.notices.extend(health.as_ref().and_then(Health::slow_warning));
        self.stage(health::object(), health, commit).await?;
        status::stage(&self.agent, configured.as_ref(), commit).await?;
        self.settings_object()
            .await?
            .stage(configured.as_ref().map(serde_json::to_vec).transpose().map_err(failed)?, commit)
    }
}
