//! Updates a project from the branch and the tags that it follows. Its sequencer does the checks.
//!
//! Invariant: the agent opens no repository and no Compose file of one. An unprivileged task does, and it
//! deploys through the API with a deployer's rights.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::FutureExt as _;
use gossip_core::container::{ImageSpec, Pull};
use gossip_core::id::NodeId;
use gossip_core::moment::WallTime;
use gossip_core::object::{Kind, ObjectName};
use gossip_core::schedule::Schedule;
use starling_api::access::Role;
use starling_api::file::project::follow::{
    Follow, FollowOrder, FollowOutcome, FollowRequest, Followed, GitSecrets, GitSource, split_login,
};
use starling_api::file::project::{Home, ProjectRecord, UpRequest};
use starling_api::file::revision::{Definition, Source};
use starling_api::objects::{Base64, CreateObject};
use starling_api::types::Complaint;
use starling_core::effect::Ack;
use starling_core::view::JobState;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::not_deployed;
use super::resume::is_sequencer;
use super::rollback::Return;
use crate::access::Principal;
use crate::error::validation::bad;
use crate::error::{ErrorKind, Gone, ServiceError};
use crate::host::clock::wall_now;
use crate::images::manage;
use crate::objects::StoredValue;
use crate::projects::Projects;
use crate::projects::inventory::ProjectName;
use crate::store::Reader;
use crate::store::projects::is_ordered;
use crate::tasks::{Launcher, follower};
use crate::usage::Ignoring;

const INTERVAL: Duration = Duration::from_millis(500);
/// A check of the images that has failed is repeated after this many milliseconds.
const RETRY_AFTER_MS: u64 = 300_000;

fn secret(project: &ProjectName) -> ObjectName {
    ObjectName::new(Kind::Secret, &project.namespace, &format!("{}_starling-follow", project.name))
}

fn secret_name(project: &ProjectName) -> String {
    format!("{}/{}", project.namespace, secret(project).name)
}

fn followed<T>(source: T, id: u32) -> Followed<T> {
    Followed { source, id, is_checked: false, failure: None }
}

fn main_images(definition: &Definition) -> impl Iterator<Item = &ImageSpec> {
    let groups = definition.services.values().flat_map(|service| &service.spec.groups);
    groups.flat_map(|group| &group.tasks).filter_map(|task| task.run.container()?.image())
}

/// When a project's sources were last checked here, each with the id of its settings.
#[derive(Default)]
struct Checks {
    git: Option<(u32, WallTime)>,
    images: Option<(u32, WallTime)>,
    running: Option<AbortOnDropHandle<()>>,
}

impl Checks {
    /// Returns whether the branch and whether the images are due.
    fn take_due(&mut self, follow: &Follow, now: WallTime) -> (bool, bool) {
        let git = follow.git.as_ref().filter(|own| {
            let every = u64::from(own.source.every_s) * 1000;
            self.git.is_none_or(|(id, at)| id != own.id || now.0.abs_diff(at.0) >= every)
        });
        git.iter().for_each(|own| self.git = Some((own.id, now)));
        let images = follow.images.as_ref().filter(|own| {
            // A new sequencer waits for the next time, so that updates keep to their window.
            let (id, at) = *self.images.get_or_insert((own.id, now));
            let next = follow.schedule().and_then(|schedule| schedule.next(at));
            (id != own.id || !own.is_checked)
                || next.is_some_and(|next| next <= now)
                || (own.failure.is_some() && now.0.abs_diff(at.0) >= RETRY_AFTER_MS)
        });
        images.iter().for_each(|own| self.images = Some((own.id, now)));
        (git.is_some(), images.is_some())
    }
}

/// The first deployment moves the sequencer, so the home checks until there is one.
fn is_checker(reader: Reader<'_>, project: &ProjectName, record: &ProjectRecord) -> bool {
    let is_there = |node: &NodeId| !(reader.core.is_lost(node) || reader.core.state().is_out(node));
    let is_first = record.history.number() == 0
        || record.follow.git.as_ref().is_some_and(|own| !own.is_checked);
    let home = record.home.as_ref().map(|home| home.node).filter(|node| is_first && is_there(node));
    home.map_or_else(|| is_sequencer(reader, project), |home| home == reader.core.me())
}

/// Runs until the agent stops.
pub(crate) async fn run(projects: Projects, launcher: Launcher) -> Result<(), Gone> {
    let (mut changes, mut all) = (projects.agent.store.changes(), BTreeMap::<_, Checks>::new());
    loop {
        let own = |reader: Reader<'_>| {
            let records = ProjectName::records(reader);
            BTreeMap::from_iter(records.filter(|(project, record)| {
                record.follow.is_active() && is_checker(reader, project, record)
            }))
        };
        let own = projects.agent.store.read(own).await?;
        all.values_mut().for_each(|checks| _ = checks.running.take_if(|task| task.is_finished()));
        all.retain(|project, checks| own.contains_key(project) || checks.running.is_some());
        for (project, record) in own.into_iter().filter(|(_, own)| own.history.rollouts.is_empty())
        {
            let checks = all.entry(project.clone()).or_default();
            if checks.running.is_none()
                && let due @ ((true, _) | (_, true)) = checks.take_due(&record.follow, wall_now())
            {
                let (projects, launcher) = (projects.clone(), launcher.clone());
                let check = async move {
                    _ = Box::pin(projects.check_sources(&launcher, &project, due)).await
                };
                checks.running = Some(AbortOnDropHandle::new(tokio::spawn(check)));
            }
        }
        sleep(INTERVAL).await;
        let limit = if all.is_empty() { Duration::from_secs(60) } else { Duration::ZERO };
        let _next_pass = timeout(limit, changes.changed().map(drop)).await;
    }
}

impl Projects {
    pub(crate) async fn follow(
        &self,
        principal: &Principal,
        name: &str,
        FollowRequest { mut git, mut secrets, images }: FollowRequest,
    ) -> Result<Follow, ServiceError> {
        let project = ProjectName::parse(principal, name)?;
        if let Some(source) = &mut git {
            let (url, login) = split_login(&source.url);
            (source.url, secrets.login) = (url, login.or(secrets.login));
        }
        git.iter().try_for_each(GitSource::check).map_err(ServiceError::invalid)?;
        images
            .iter()
            .try_for_each(|cron| Schedule::new(cron.clone(), None).check())
            .map_err(bad)?;
        if git.is_some() {
            // Anyone who can push gets a deployer's rights, which outlive any token.
            principal.authorize(Role::Admin, "follow a repository")?;
        } else if images.is_none() {
            return Err(bad("name a repository, or a schedule for the images".to_owned()));
        }
        if !self.agent.store.look(|core, _| is_ordered(core.state())).await? {
            let complaint = Complaint::new("version_skew", "a node runs an earlier release");
            return Err(ServiceError::conflict(complaint.hint("finish `starling upgrade` first")));
        }
        self.catch_up(&project, false).await?;
        if git.is_some() {
            let data =
                Base64::of(&serde_json::to_vec(&secrets).map_err(|error| bad(error.to_string()))?);
            let value = CreateObject { name: secret_name(&project), data };
            self.objects
                .put_object(principal, Kind::Secret, Ack::default(), &value, |_| false)
                .await?;
        } else if self.agent.project(&project).await?.history.number() == 0 {
            return Err(not_deployed(&project));
        }
        let (id, node) = (rand::random(), self.agent.facts.node);
        let change = |record: &mut ProjectRecord| {
            record.home.get_or_insert(Home { node, directory: None, files: Vec::new() });
            let follow = &mut record.follow;
            if let Some(source) = git.clone() {
                (follow.git, follow.commit) = (Some(followed(source, id)), None);
            }
            if let Some(cron) = images.clone() {
                (follow.images, follow.caller) =
                    (Some(followed(cron, id)), Some(principal.identity()));
            }
        };
        self.agent.change_project(principal, &project, change).await?;
        self.agent.audit(principal, "follow", name);
        Ok(self.agent.project(&project).await?.follow.clone())
    }

    /// The services go on running.
    pub(crate) async fn stop_following(
        &self,
        principal: &Principal,
        name: &str,
    ) -> Result<Follow, ServiceError> {
        let project = ProjectName::parse(principal, name)?;
        let before = self.agent.current_project(&project, false).await?.follow.clone();
        let clear = |record: &mut ProjectRecord| record.follow = Follow::default();
        self.agent.change_project(principal, &project, clear).await?;
        if before.git.is_some() {
            let (own, name) = (self.agent.own_principal(), secret_name(&project));
            let removed = self.objects.remove_object(
                &own,
                Kind::Secret,
                &name,
                Ignoring::Nothing,
                Ack::default(),
            );
            removed
                .await
                .err()
                .filter(|error| error.kind() != ErrorKind::NotFound)
                .map_or(Ok(()), Err)?;
        }
        self.agent.audit(principal, "stop_following", name);
        Ok(before)
    }

    /// A tag in the cluster may stand for an image that was rejected. A commit must not deploy that again.
    pub(in crate::projects) async fn keep_followed_images(
        &self,
        project: &ProjectName,
        request: &mut UpRequest,
    ) -> Result<(), ServiceError> {
        let record = self.agent.project(project).await?;
        if record.follow.digests.is_empty()
            || request.origin.as_ref().is_none_or(|own| own.url.is_none())
        {
            return Ok(());
        }
        let Some(current) = self.definition(project, &record).await? else { return Ok(()) };
        let tasks = request.services.values_mut().flat_map(|service| service.spec.tasks_mut());
        for image in tasks.filter_map(|task| task.run.image_mut()) {
            let is_same =
                |own: &&ImageSpec| (&own.name, &own.platform) == (&image.name, &image.platform);
            let running = main_images(&current)
                .find(is_same)
                .filter(|own| record.follow.digests.contains_key(&own.name));
            running.cloned().into_iter().for_each(|own| *image = own);
        }
        Ok(())
    }

    async fn check_sources(
        &self,
        launcher: &Launcher,
        project: &ProjectName,
        (is_git_due, are_images_due): (bool, bool),
    ) -> Result<(), ServiceError> {
        let (record, own) =
            (self.agent.current_project(project, false).await?, self.agent.own_principal());
        let jobs = self.deployed(&own, project).await?;
        let is_paused =
            jobs.values().any(|job| job.view.state == JobState::Stopped && !job.is_removed)
                && jobs.values().all(|job| !job.view.state.is_live());
        if let Some(git) =
            record.follow.git.as_ref().filter(|own| is_git_due && !(is_paused && own.is_checked))
        {
            let outcome = self
                .check_branch(launcher, project, (&git.source, record.follow.commit.clone()))
                .await;
            let note = |record: &mut ProjectRecord| {
                let Some(now) = record.follow.git.as_mut().filter(|now| now.id == git.id) else {
                    return;
                };
                (now.is_checked, now.failure) = (true, outcome.clone().err());
                if let Ok(commit) = &outcome {
                    (now.source.copies, record.follow.commit) = (None, Some(commit.clone()));
                }
            };
            self.agent.change_project(&own, project, note).await?;
        }
        if let Some(images) = record.follow.images.as_ref().filter(|_| are_images_due) {
            let result =
                if is_paused { Ok(()) } else { Box::pin(self.check_images(project)).await };
            let failure = result.err().map(|error| format!("{:.600}", error.one_line()));
            let note = |record: &mut ProjectRecord| {
                let now = record.follow.images.as_mut().filter(|now| now.id == images.id);
                now.into_iter()
                    .for_each(|now| (now.is_checked, now.failure) = (true, failure.clone()));
            };
            self.agent.change_project(&own, project, note).await?;
        }
        Ok(())
    }

    /// Returns the commit that needs no other attempt.
    async fn check_branch(
        &self,
        launcher: &Launcher,
        project: &ProjectName,
        (source, known): (&GitSource, Option<String>),
    ) -> Result<String, String> {
        let name = secret(project);
        let stored = self.agent.store.look(move |core, _| StoredValue::named(core, &name)).await;
        let secrets = (stored.ok().flatten())
            .and_then(|stored| stored.plaintext(Kind::Secret, &self.agent.facts.key))
            .and_then(|json| serde_json::from_slice::<GitSecrets>(&json).ok())
            .ok_or_else(|| {
                format!(
                    "the secret {} is missing; run `starling compose follow` again",
                    secret(project).name
                )
            })?;
        let ProjectName { namespace, name } = project.clone();
        let order =
            FollowOrder { namespace, project: name, source: source.clone(), secrets, known };
        match follower::run(launcher, &order).await {
            Ok(FollowOutcome::Done(commit)) => Ok(format!("{commit:.64}")),
            Ok(FollowOutcome::Failed(why)) | Err(why) => Err(format!("{why:.600}")),
        }
    }

    async fn check_images(&self, project: &ProjectName) -> Result<(), ServiceError> {
        self.await_cutover(project).await?;
        self.catch_up(project, false).await?;
        let record = self.agent.project(project).await?;
        let (Some(caller), Some(mut target)) =
            (&record.follow.caller, self.definition(project, &record).await?)
        else {
            return Ok(());
        };
        let (principal, mut found) = (Principal::resumed(caller, None), BTreeMap::new());
        for service in target.services.values_mut().filter(|service| !service.is_container()) {
            let mut newest = service.spec.clone();
            for image in newest.tasks_mut().filter_map(|task| task.run.image_mut()) {
                let is_from_registry =
                    image.current_pins().is_some_and(|pins| pins.digest.is_some());
                if is_from_registry && image.pull != Pull::Never && !image.name.contains('@') {
                    (image.id, image.pins, image.pull) = (None, None, Pull::Always);
                }
            }
            manage::pin(&self.images, &principal, &mut newest).await?;
            for (own, new) in service.spec.tasks_mut().zip(newest.tasks_mut()) {
                let Some((own, new)) = own.run.image_mut().zip(new.run.image_mut()) else {
                    continue;
                };
                let Some(id) = new.id.filter(|id| !own.ids().contains(id)) else { continue };
                if record.follow.digests.get(&new.name) != Some(&id) {
                    found.insert(new.name.clone(), id);
                    *own = ImageSpec { pull: own.pull, ..new.clone() };
                }
            }
        }
        if found.is_empty() {
            return Ok(());
        }
        let names = Vec::from_iter(main_images(&target).map(|image| image.name.clone()));
        let cause = Return { source: Source::Images, restores: None, reverts: None };
        let request = self.request_for(&principal, (project, &record), target, cause).await?;
        match Box::pin(self.deploy(&principal, project.clone(), request, Ack::default())).await {
            Err(error) if error.code() != "newer_revision" => return Err(error),
            Err(_rejected_before) => {}
            Ok(mut events) => while events.recv().await.is_some() {},
        }
        let note = |record: &mut ProjectRecord| {
            record.follow.digests.retain(|name, _| names.contains(name));
            record.follow.digests.extend(found.clone());
        };
        self.agent.change_project(&self.agent.own_principal(), project, note).await
    }
}
