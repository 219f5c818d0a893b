//! Moves a project's data to where an `up` expects it: stop its users, copy, commit.
//!
//! The commit is one write of the project's layout. Before it the old places are live, and after it the
//! new. The rollout in the project's record has the plan, so it is repeated after a crash or a partition.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use futures::future::join_all;
use gossip_core::spec::{JobSpec, SERVICE_LABEL};
use serde::Deserialize;
use starling_api::access::Role;
use starling_api::file::project::{ProjectRecord, Replace, StorageRecord, UpRequest};
use starling_api::file::revision::ConversionPlan;
use starling_api::file::storage::{self, Layout, Move, Original, Reservation};
use starling_api::volumes::replication::ReplicationRequest;
use starling_core::view::JobState;

use super::Projects;
use super::actions::Operator;
use super::inventory::{Member, ProjectName};
use super::transfer::{Transfer, failed};
use crate::access::Principal;
use crate::error::ServiceError;
use crate::error::validation::bad;
use crate::host::grants::resolve;
use crate::objects::projects::changed_before;
use crate::store::Reader;
use crate::store::layouts::mounts_part;

/// A request with the moves of data that it needs. The previous release saved it in this form.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct Conversion {
    /// Also that of its rollout.
    pub(super) id: u32,
    pub(super) principal: Principal,
    pub(super) project: ProjectName,
    pub(super) request: UpRequest,
    #[serde(flatten)]
    pub(super) plan: ConversionPlan,
}

fn uses(spec: &JobSpec, Move { part, original, .. }: &Move) -> bool {
    let is_own = |(_, service)| storage::is_within(part, &storage::service_part(service));
    mounts_part(spec, part)
        || spec.project_service().is_some_and(is_own)
        || match original {
            Original::Volume(name) => {
                spec.groups.iter().flat_map(|group| group.volumes()).any(|(own, _)| own == name)
            }
            Original::Path(node, path) => {
                spec.groups.iter().all(|group| group.pinned_node().is_none_or(|own| own == *node))
                    && spec.binds().any(|(own, is_written)| {
                        Path::new(own).starts_with(path) || (is_written && path.starts_with(own))
                    })
            }
        }
}

fn copies_in(moves: &[Move], path: &Path) -> bool {
    moves.iter().any(|step| {
        step.is_inward && matches!(&step.original, Original::Path(_, top) if path.starts_with(top))
    })
}

/// Two names of one directory would become two copies.
fn check_links(directory: &Path, moves: &[Move], layout: &Layout) -> Result<(), ServiceError> {
    for Move { part, original, .. } in moves.iter().filter(|step| step.is_inward) {
        let Original::Path(_, path) = original else { continue };
        let real = storage::file_part(directory, &resolve(path)).filter(|real| real != part);
        if real.is_some_and(|real| layout.has(&real) || !layout.inside_below(&real).is_empty()) {
            return Err(failed(original, "it is a link to a path that is in the project volume")
                .hint("mount that path by its own name"));
        }
    }
    Ok(())
}

impl Projects {
    pub(super) async fn end_replication(
        &self,
        principal: &Principal,
        project: &ProjectName,
    ) -> Result<(), ServiceError> {
        let _alone = self.converting.lock().await;
        // Another `up` may have asked for copies during the wait.
        if self.agent.project(project).await?.storage.copies.is_some() {
            return Ok(());
        }
        let plain = ReplicationRequest { copies: Some(1), ..ReplicationRequest::default() };
        self.volumes.update_volume(principal, &project.qualified_volume(), plain).await.map(drop)
    }
}

impl Conversion {
    /// Refuses what it can before anything stops, and provides the volume.
    pub(super) async fn plan(
        projects: &Projects,
        principal: &Principal,
        project: ProjectName,
        request: UpRequest,
    ) -> Result<Self, ServiceError> {
        let mut this = Self {
            id: rand::random(),
            principal: principal.clone(),
            project,
            request,
            plan: ConversionPlan::default(),
        };
        let layout = projects.layout(&this.project).await?;
        let (moves, next) = layout.plan(&this.request.parts);
        if next.0.len() > storage::PARTS_MAX
            || !this.request.parts.keys().all(|part| storage::is_part(part))
        {
            return Err(bad(format!(
                "a project volume has at most {} parts, each with a valid path",
                storage::PARTS_MAX
            )));
        }
        projects.check_claims(principal, &this.project, &this.request.parts).await?;
        let record = this.record(projects).await?;
        this.plan.former_copies = record.copies;
        let members = projects.members(principal, &this.project, None).await?;
        let mut written = projects.agent.project(&this.project).await?.data_paths.clone();
        let jobs = members.iter().filter_map(|member| member.job.as_ref());
        written.extend(jobs.flat_map(|job| job.spec.written_paths()).map(str::to_owned));
        let has_run = this.request.is_imported || !written.is_empty();
        // An import that fails returns to Docker, so it moves the paths itself once it has succeeded.
        let is_moved = |path: &PathBuf| !this.request.is_imported && copies_in(&moves, path);
        this.plan.written = written.iter().map(PathBuf::from).filter(is_moved).collect();
        let directory =
            this.request.home.directory.as_deref().filter(|_| !moves.is_empty()).map(resolve);
        this.plan.author = directory
            .as_ref()
            .filter(|_| !has_run)
            .and_then(|own| Some(own.metadata().ok()?.uid()));
        directory.iter().try_for_each(|own| check_links(own, &moves, &next))?;
        if next != layout
            || (this.plan.former_copies.is_some() && this.plan.former_copies != this.request.copies)
        {
            projects.volumes.changeable(principal, &this.project.qualified_volume()).await?;
        }
        this.plan.users = this.users(projects, &moves).await?.iter().map(Member::name).collect();
        // It takes over from an interrupted conversion.
        let is_left = |member: &&Member| {
            record.conversion.is_some()
                && member.job.iter().any(|job| job.view.state == JobState::Stopped)
        };
        this.plan.users.extend(members.iter().filter(is_left).map(Member::name));
        let mut bytes = 0_u64;
        for step in &moves {
            let size = this.transfer(projects).measure(step).await?;
            bytes = bytes.saturating_add(size.filter(|_| step.is_inward).unwrap_or_default().bytes);
        }
        let copies = this.request.copies.unwrap_or(1);
        let (groups, stays_home) = super::storage::volume_users(&this.request);
        projects
            .reserve(
                principal,
                &this.project,
                (this.request.home.node, groups),
                Reservation { copies, bytes, stays_home },
            )
            .await?;
        Ok(this)
    }

    pub(super) fn stops_services(&self) -> bool {
        !self.plan.users.is_empty()
    }

    fn transfer<'a>(&'a self, projects: &'a Projects) -> Transfer<'a> {
        Transfer {
            projects,
            principal: &self.principal,
            project: &self.project,
            home: self.request.home.node,
            author: self.plan.author,
        }
    }

    async fn record(&self, projects: &Projects) -> Result<StorageRecord, ServiceError> {
        Ok(projects.agent.project(&self.project).await?.storage.clone())
    }

    async fn change(
        &self,
        projects: &Projects,
        change: impl Fn(&mut ProjectRecord),
    ) -> Result<(), ServiceError> {
        projects.agent.change_project(&self.principal, &self.project, change).await
    }

    /// The running members that use the data. It fails if the request would not replace one of its users.
    async fn users(
        &self,
        projects: &Projects,
        moves: &[Move],
    ) -> Result<Vec<Member>, ServiceError> {
        if moves.is_empty() {
            return Ok(Vec::new());
        }
        let (namespace, all) = (self.project.namespace.clone(), moves.to_vec());
        let live = move |reader: Reader<'_>| {
            let (core, state) = (reader.core, reader.core.state());
            let specs = state
                .jobs()
                .filter(|(job, _)| !core.is_over(job))
                .filter_map(|(job, _)| Some(state.spec_of(job)?.1));
            Vec::from_iter(
                specs
                    .filter(|spec| {
                        spec.namespace == namespace && all.iter().any(|step| uses(spec, step))
                    })
                    .cloned(),
            )
        };
        for spec in projects.agent.store.read(live).await? {
            let is_own = spec.project() == Some(&self.project.name);
            let service = spec.labels.get(SERVICE_LABEL).filter(|_| is_own);
            if service.is_some_and(|service| self.request.orphans.contains(service)) {
                continue;
            }
            let request =
                spec.project_service().and_then(|(_, service)| self.request.services.get(service));
            let is_shared = |step: &&Move| {
                uses(
                    &spec,
                    &Move {
                        part: if is_own { step.part.clone() } else { "-".to_owned() },
                        ..(*step).clone()
                    },
                )
            };
            if let Some(step) = moves
                .iter()
                .find(is_shared)
                .filter(|_| !is_own || request.is_none_or(|own| own.replace == Replace::Never))
            {
                let error = failed(
                    &step.original,
                    format!(
                        "{} uses it, and this command would not recreate that",
                        spec.reference()
                    ),
                );
                return Err(error.hint("run `up` for all services, stop that job, or let the mount opt out with `x-starling: {copies: 1}`"));
            }
        }
        let mut members = projects.members(&self.principal, &self.project, None).await?;
        let is_stopping =
            |member: &Member| member.containers.iter().any(|container| container.is_active());
        members.retain(|member| {
            (member.is_live() || is_stopping(member))
                && member.job.iter().any(|job| moves.iter().any(|step| uses(&job.spec, step)))
        });
        Ok(members)
    }

    /// Notes it in the record of its commit. This cancels any earlier conversion.
    pub(super) fn begin(&self, projects: &Projects, record: &mut StorageRecord) {
        let is_local_admin = self.principal.role == Role::Admin
            && self.principal.host_user.is_some()
            && self.request.home.node == projects.agent.facts.node;
        record.copies =
            self.request.copies.or(self.plan.former_copies).filter(|copies| *copies > 1);
        record.conversion = self.stops_services().then_some(self.id);
        record.note_parts(&self.request.parts, is_local_admin);
    }

    /// Returns notices. After a failure the old services run again.
    pub(super) async fn run(
        &self,
        projects: &Projects,
        operator: &Operator<'_>,
    ) -> Result<Vec<String>, ServiceError> {
        let mut notices = self.commit(projects, operator).await?;
        for path in &self.plan.written {
            notices.extend(self.transfer(projects).set_aside(path, &self.request.home).await);
        }
        Ok(notices)
    }

    async fn commit(
        &self,
        projects: &Projects,
        operator: &Operator<'_>,
    ) -> Result<Vec<String>, ServiceError> {
        if projects
            .layout(&self.project)
            .await
            .is_ok_and(|layout| layout.plan(&self.request.parts).1 == layout)
        {
            return Ok(Vec::new());
        }
        let _alone = projects.converting.lock().await;
        let result = self.copy(projects, operator).await;
        if result.is_err() && self.record(projects).await?.conversion == Some(self.id) {
            self.change(projects, |record| record.storage.copies = self.plan.former_copies).await?;
            let members = projects.members(&self.principal, &self.project, None).await?;
            for member in members
                .iter()
                .filter(|member| !member.is_removed && self.plan.users.contains(&member.name()))
            {
                if let Err(error) = operator.start(member).await {
                    return result.map_err(|first| {
                        first.because(format!(
                            "{} stays stopped: {}",
                            member.name(),
                            error.one_line()
                        ))
                    });
                }
            }
        }
        result
    }

    async fn copy(
        &self,
        projects: &Projects,
        operator: &Operator<'_>,
    ) -> Result<Vec<String>, ServiceError> {
        let layout = projects.layout(&self.project).await?;
        let (moves, next): (_, Layout) = layout.plan(&self.request.parts);
        let users = self.users(projects, &moves).await?;
        for round in self.request.start_order().map_err(bad)?.iter().rev() {
            let due = users
                .iter()
                .filter(|member| round.iter().any(|service| service == member.service()));
            let stops = Vec::from_iter(due.map(|member| {
                let service = self.request.services.get(member.service());
                operator.stop(member, service.map(|service| &service.spec))
            }));
            join_all(stops).await.into_iter().collect::<Result<(), _>>()?;
        }
        let jobs = async || {
            let members = projects.members(&self.principal, &self.project, None).await?.into_iter();
            let own = members
                .filter_map(|member| member.job)
                .filter(|job| moves.iter().any(|step| uses(&job.spec, step)));
            Ok::<_, ServiceError>(Vec::from_iter(own.map(|job| job.last)))
        };
        let (before, mut outdated) = (jobs().await?, Vec::new());
        for step in &moves {
            outdated.extend(
                Box::pin(self.transfer(projects).run(step))
                    .await?
                    .as_ref()
                    .map(Original::to_string),
            );
        }
        // A service that was started meanwhile may have written what the copies lack.
        if jobs().await?.iter().any(|job| !before.contains(job))
            || projects.layout(&self.project).await? != layout
        {
            return Err(changed_before(&self.project));
        }
        let stored = self.record(projects).await?.layout;
        let commit = |record: &mut ProjectRecord| {
            let is_cancelled = self.stops_services() && record.storage.conversion != Some(self.id);
            if !is_cancelled && record.storage.layout == stored {
                record.storage.layout = next.clone();
                record.data_paths.retain(|path| !copies_in(&moves, path.as_ref()));
            }
        };
        self.change(projects, commit).await?;
        if self.record(projects).await?.layout != next {
            return Err(changed_before(&self.project));
        }
        let notice = format!(
            "these outdated copies are kept until you delete them: {}",
            outdated.join(", ")
        );
        Ok(Vec::from_iter((!outdated.is_empty() && !self.request.is_imported).then_some(notice)))
    }

    /// Ends the replication of a project with one copy. Returns a notice.
    pub(super) async fn finish(&self, projects: &Projects) -> Result<Option<String>, ServiceError> {
        let record = self.record(projects).await?;
        if record.copies.is_some()
            || record.conversion.is_some_and(|id| id != self.id)
            || projects.volumes.mirror(&self.project.volume()).await?.is_none()
        {
            return Ok(None);
        }
        projects.end_replication(&self.principal, &self.project).await?;
        let name = self.project.qualified_volume();
        Ok(Some(match record.layout.is_empty() {
            true => format!("the volume {name} is kept; `starling volume rm {name}` deletes it"),
            false => format!(
                "the volume {name} still has live data: single files, or that of services that were not started"
            ),
        }))
    }
}
