//! Moves a project's data to where an `up` expects it: stop its users, copy, commit.
//!
//! The commit is one write of the project's layout. Before it the old places are live, and after it the
//! new. The `up` stays on this node's disk until it has ended, and is repeated after a crash or a
//! partition.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::future::join_all;
use gossip_core::spec::JobSpec;
use serde::{Deserialize, Serialize};
use starling_api::access::Role;
use starling_api::file::project::{
    ProjectRecord, Record, Replace, StorageRecord, UpEvent, UpRequest,
};
use starling_api::file::storage::{self, Layout, Move, Original, Reservation};
use starling_api::types::Complaint;
use starling_api::volumes::replication::ReplicationRequest;
use starling_core::view::JobState;

use super::Projects;
use super::actions::Operator;
use super::inventory::{Member, ProjectName};
use super::transfer::{Transfer, failed};
use crate::access::Principal;
use crate::error::validation::bad;
use crate::error::{Gone, ServiceError};
use crate::host::grants::resolve;
use crate::store::Reader;
use crate::store::layouts::mounts_part;

/// Below the data directory.
const UNFINISHED: &str = "conversions";
/// After a start, the members first report what has happened since.
const RESUME_EVERY: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Conversion {
    id: u32,
    pub(super) principal: Principal,
    pub(super) project: ProjectName,
    pub(super) request: UpRequest,
    /// The names of the running members that it stops.
    users: Vec<String>,
    former_copies: Option<u8>,
    author: Option<u32>,
    /// The host paths that tasks have written, and that it copies into the project volume.
    #[serde(default)]
    written: BTreeSet<PathBuf>,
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

fn superseded() -> ServiceError {
    ServiceError::conflict(
        Complaint::new("changed_before", "another command has changed the project")
            .hint("try again"),
    )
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
            users: Vec::new(),
            former_copies: None,
            author: None,
            written: BTreeSet::new(),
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
        this.former_copies = record.copies;
        let members = projects.members(principal, &this.project, None).await?;
        let ProjectName { namespace, name } = this.project.clone();
        let mut written = projects
            .agent
            .store
            .read(move |reader| reader.project(&namespace, &name).data_paths)
            .await?;
        let jobs = members.iter().filter_map(|member| member.job.as_ref());
        written.extend(jobs.flat_map(|job| job.spec.written_paths()).map(str::to_owned));
        let has_run = this.request.is_imported || !written.is_empty();
        // An import that fails returns to Docker, so it moves the paths itself once it has succeeded.
        let is_moved = |path: &PathBuf| !this.request.is_imported && copies_in(&moves, path);
        this.written = written.iter().map(PathBuf::from).filter(is_moved).collect();
        let directory =
            this.request.home.directory.as_deref().filter(|_| !moves.is_empty()).map(resolve);
        this.author = directory
            .as_ref()
            .filter(|_| !has_run)
            .and_then(|own| Some(own.metadata().ok()?.uid()));
        directory.iter().try_for_each(|own| check_links(own, &moves, &next))?;
        if next != layout
            || (this.former_copies.is_some() && this.former_copies != this.request.copies)
        {
            projects.volumes.changeable(principal, &this.project.qualified_volume()).await?;
        }
        this.users = this.users(projects, &moves).await?.iter().map(Member::name).collect();
        // It takes over from an interrupted conversion.
        let is_left = |member: &&Member| {
            record.conversion.is_some()
                && member.job.iter().any(|job| job.view.state == JobState::Stopped)
        };
        this.users.extend(members.iter().filter(is_left).map(Member::name));
        // Once the data has moved, the old services cannot start again.
        for service in this.request.services.values().filter(|_| this.stops_services()) {
            super::replace::check_ports(projects, &members, &service.spec).await?;
        }
        let mut bytes = 0_u64;
        for step in &moves {
            let size = this.transfer(projects).measure(step).await?;
            bytes = bytes.saturating_add(size.filter(|_| step.is_inward).unwrap_or_default().bytes);
        }
        let copies = this.request.copies.unwrap_or(1);
        projects
            .reserve(
                principal,
                &this.project,
                this.request.home.node,
                Reservation { copies, bytes },
            )
            .await?;
        Ok(this)
    }

    pub(super) fn stops_services(&self) -> bool {
        !self.users.is_empty()
    }

    fn transfer<'a>(&'a self, projects: &'a Projects) -> Transfer<'a> {
        Transfer {
            projects,
            principal: &self.principal,
            project: &self.project,
            home: self.request.home.node,
            author: self.author,
        }
    }

    async fn record(&self, projects: &Projects) -> Result<StorageRecord, Gone> {
        let project = self.project.clone();
        projects
            .agent
            .store
            .read(move |reader| reader.project_storage(&project.namespace, &project.name))
            .await
    }

    async fn change<R: Record>(
        &self,
        projects: &Projects,
        change: impl Fn(&mut R),
    ) -> Result<(), ServiceError> {
        let _alone = projects.recording.lock().await;
        projects
            .agent
            .change_project(&self.principal, (&self.project.namespace, &self.project.name), change)
            .await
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

    fn file(&self, projects: &Projects) -> PathBuf {
        projects.agent.facts.data.join(UNFINISHED).join(self.id.to_string())
    }

    /// Also cancels any earlier conversion.
    pub(super) async fn begin(&self, projects: &Projects) -> Result<(), ServiceError> {
        if self.stops_services() {
            let (this, path) = (self.clone(), self.file(projects));
            let save = move || -> io::Result<()> {
                let directory = path.with_file_name("");
                DirBuilder::new().recursive(true).mode(0o700).create(&directory)?;
                let mut file = File::create(path)?;
                file.write_all(&serde_json::to_vec(&this)?)?;
                Ok(rustix::fs::syncfs(file)?)
            };
            let saved = tokio::task::spawn_blocking(save).await.map_err(|_cancelled| Gone)?;
            saved.map_err(|error| crate::volumes::disk_error(&projects.volumes, &error))?;
        }
        let copies = self.request.copies.or(self.former_copies).filter(|copies| *copies > 1);
        let (old, id) = (self.record(projects).await?, self.stops_services().then_some(self.id));
        let is_local_admin = self.principal.role == Role::Admin
            && self.principal.host_user.is_some()
            && self.request.home.node == projects.agent.facts.node;
        let change = |record: &mut StorageRecord| {
            (record.copies, record.conversion) = (copies, id);
            record.note_parts(&self.request.parts, is_local_admin);
        };
        let mut new = old.clone();
        change(&mut new);
        if new == old { Ok(()) } else { self.change(projects, change).await }
    }

    /// Returns notices. After a failure the old services run again.
    pub(super) async fn run(
        &self,
        projects: &Projects,
        operator: &Operator<'_>,
    ) -> Result<Vec<String>, ServiceError> {
        let mut notices = self.commit(projects, operator).await?;
        for path in &self.written {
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
            self.change(projects, |record: &mut StorageRecord| record.copies = self.former_copies)
                .await?;
            let members = projects.members(&self.principal, &self.project, None).await?;
            for member in members
                .iter()
                .filter(|member| !member.is_removed && self.users.contains(&member.name()))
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
        let is_cancelled =
            self.stops_services() && self.record(projects).await?.conversion != Some(self.id);
        // A service that was started meanwhile may have written what the copies lack.
        if is_cancelled
            || jobs().await?.iter().any(|job| !before.contains(job))
            || projects.layout(&self.project).await? != layout
        {
            return Err(superseded());
        }
        self.change(projects, |record: &mut StorageRecord| record.layout = next.clone()).await?;
        // The commit stands. A path that stays listed only makes backups larger.
        let _listed = self
            .change(projects, |record: &mut ProjectRecord| {
                record.data_paths.retain(|path| !copies_in(&moves, path.as_ref()))
            })
            .await;
        let notice = format!(
            "these outdated copies are kept until you delete them: {}",
            outdated.join(", ")
        );
        Ok(Vec::from_iter((!outdated.is_empty() && !self.request.is_imported).then_some(notice)))
    }

    /// Repeats the `up` once its volume is available, unless another command has taken over.
    pub(super) async fn resume(&self, projects: &Projects) -> Result<(), ServiceError> {
        loop {
            tokio::time::sleep(RESUME_EVERY).await;
            let is_available = projects.tree(&self.principal, &self.project).await.is_ok();
            if self.record(projects).await?.conversion != Some(self.id) {
                let _absent = fs::remove_file(self.file(projects));
                return Ok(());
            } else if is_available {
                break;
            }
        }
        let mut events = projects.roll_out(self.clone(), Default::default(), Vec::new());
        while let Some(event) = events.recv().await {
            if let UpEvent::Failed { error, .. } = event {
                let (project, error) = (&self.project.name, error.one_line());
                tracing::warn!(project, error, "cannot finish the conversion");
            }
        }
        Ok(())
    }

    /// Ends the replication of a project with one copy. Returns a notice.
    pub(super) async fn finish(&self, projects: &Projects) -> Result<Option<String>, ServiceError> {
        let record = self.record(projects).await?;
        if record.conversion == Some(self.id) {
            self.change(projects, |record: &mut StorageRecord| {
                _ = record.conversion.take_if(|id| *id == self.id)
            })
            .await?;
        }
        let _absent = fs::remove_file(self.file(projects));
        if record.copies.is_some()
            || record.conversion.is_some_and(|id| id != self.id)
            || projects.volumes.mirror(&self.project.volume()).await?.is_none()
        {
            return Ok(None);
        }
        let _alone = projects.converting.lock().await;
        let (name, plain) = (
            self.project.qualified_volume(),
            ReplicationRequest { copies: Some(1), ..ReplicationRequest::default() },
        );
        projects.volumes.update_volume(&self.principal, &name, plain).await?;
        Ok(Some(match record.layout.is_empty() {
            true => format!("the volume {name} is kept; `starling volume rm {name}` deletes it"),
            false => format!(
                "the volume {name} still has live data: single files, or that of services that were not started"
            ),
        }))
    }
}

/// Repeats each `up` that a crash has interrupted.
pub(crate) async fn resume(projects: Projects) -> Result<(), ServiceError> {
    let directory = projects.agent.facts.data.join(UNFINISHED);
    for path in Vec::from_iter(
        directory.read_dir().into_iter().flatten().flatten().map(|entry| entry.path()),
    ) {
        match fs::read(&path).ok().and_then(|json| serde_json::from_slice::<Conversion>(&json).ok())
        {
            Some(conversion) => conversion.resume(&projects).await?,
            None => _ = fs::remove_file(path),
        }
    }
    Ok(())
}
