//! Plans and applies a Compose file that arrives as text, as the dashboard sends it.

use std::collections::BTreeSet;
use std::mem::take;

use gossip_core::object::ObjectName;
use gossip_core::spec::JobSpec;
use starling_api::access::Role;
use starling_api::deploy::{
    ApplyReport, ApplyRequest, ComposeOptions, Done, JobReport, ProjectReport,
};
use starling_api::file::compose::{Options, Project, Site, Stack, is_compose, project_name};
use starling_api::file::project::{Condition, Home, ProjectView, Replace, UpEvent, UpRequest};
use starling_api::file::resources::Recreate;
use starling_api::file::revision::{Definition, SourceFile};
use starling_api::file::storage::{Move, Original, check_copies};
use starling_core::effect::Ack;
use tokio::sync::mpsc;

use super::Projects;
use super::inventory::ProjectName;
use crate::access::Principal;
use crate::error::validation::bad;
use crate::error::{Gone, ServiceError};
use crate::host::launch::request::check_flags;

/// How long the services may take. They go on starting if the client leaves.
const WAIT_S: u32 = 3600;

pub(super) struct ComposeText {
    project: ProjectName,
    request: UpRequest,
    report: ProjectReport,
    /// The jobs that get another value of a secret or config.
    renewed: BTreeSet<String>,
    warnings: Vec<String>,
    is_detached: bool,
}

/// A file, and the project that it is for.
struct Translation {
    file: SourceFile,
    options: ComposeOptions,
    is_forced: bool,
    view: ProjectView,
    home: Home,
    stored: Definition,
}

impl Translation {
    fn load(&self) -> Result<Project, ServiceError> {
        let (Home { directory, files, .. }, jobs) = (&self.home, &self.view.jobs);
        let live = jobs.iter().filter(|job| job.view.state.is_live());
        let options = Options {
            name: Some(self.view.summary.name.clone()),
            // A service that runs keeps its profile on.
            services: live.map(|job| job.service.clone()).collect(),
            ..Options::default()
        };
        let directory = directory.as_deref().or_else(|| files.first()?.parent());
        Project::of_text(&self.file, options, directory.filter(|own| own.is_absolute()))
            .map_err(ServiceError::invalid)
    }

    /// Returns the request and its warnings.
    fn run(self) -> Result<(UpRequest, Vec<String>), ServiceError> {
        let project = self.load()?;
        super::check_job_count(project.services().count())?;
        let Self { file, options, is_forced, view, home, stored } = self;
        let in_file = project.copies().map_err(ServiceError::invalid)?;
        let copies = options.copies.or(in_file).or(view.summary.copies).unwrap_or(1);
        let (copies, model) =
            (check_copies(copies.into()).map_err(ServiceError::invalid)?, project.model());
        let translate = |copies| {
            let stack = project.translate(&Site {
                deployed: &view.jobs,
                stored: Some(&stored),
                volumes: &view.volumes,
                paths: &view.paths,
                hostnames: &view.hostnames,
                keeps_released: !is_forced,
                copies,
                layout: &view.layout,
                facilities: &view.facilities,
                ..Site::new(&view.summary.namespace, &home, check_flags)
            })?;
            stack.check_self_contained(&model, &stored, &view.volumes).map(|()| stack)
        };
        let stack = translate(copies).map_err(|error| {
            let has_paths = |stack: Stack| stack.jobs.iter().any(|job| !job.local.is_empty());
            match &home.directory {
                Some(directory) if translate(stored.copies).is_ok_and(has_paths) => {
                    let directory = directory.display();
                    bad("the number of copies cannot be changed without the project's files"
                        .to_owned())
                    .hint(format!("run `starling compose up --copies {copies}` in {directory}"))
                }
                _ => ServiceError::invalid(error),
            }
        })?;
        let unreadable =
            |_: &_, _| Err(std::io::Error::other("the agent cannot read the caller's files"));
        let prerequisites = stack.prerequisites(&unreadable).map_err(ServiceError::invalid)?;
        let mut warnings = [&stack.warnings[..], &project.warnings].concat();
        warnings.extend(in_file.filter(|own| *own != copies).map(|own| {
            format!(
                "the file has `copies: {own}`, but the project gets the {copies} that you chose"
            )
        }));
        let volumes = stored.resources.get("volumes").into_iter().flat_map(|all| all.keys());
        let is_kept = |key: &&String| {
            model.resources.get("volumes").is_some_and(|all| all.contains_key(*key))
        };
        warnings.extend(volumes.filter(|key| project.disabled.is_empty() && !is_kept(key)).map(|key| {
            format!("the volume {key} is no longer mounted; its data is kept, and no other volume gets it")
        }));
        let other_name = Project::name_in_text(&file).ok().flatten().map(|own| project_name(&own));
        let other_name = other_name.filter(|own| *own != project.name && view.summary.revision > 0);
        warnings.extend(other_name.map(|own| {
            format!(
                "the file names the project {own}, but it replaces the file of {}",
                project.name
            )
        }));
        let mut request = UpRequest {
            wait_timeout_s: Some(WAIT_S),
            model: Some(model),
            parent: options.parent.or(Some(view.summary.revision)),
            guard: options.guard,
            file: Some(file),
            ..stack.into_request(home, prerequisites)
        };
        for service in request.services.values_mut() {
            service.replace = if is_forced { Replace::Always } else { Replace::Changed };
            service.until = if options.detach { Condition::Healthy } else { Condition::Started };
        }
        let is_defined =
            |name: &String| request.services.contains_key(name) || project.disabled.contains(name);
        let orphans = view.jobs.iter().filter(|job| !job.is_removed && !is_defined(&job.service));
        if options.remove_orphans {
            request.orphans = orphans.map(|job| job.service.clone()).collect();
        } else {
            let live = orphans.filter(|job| job.view.state.is_live()).map(|job| &job.service);
            warnings.extend(BTreeSet::from_iter(live).into_iter().map(|name| {
                format!(
                    "{name} is no longer in the file, and keeps running unless orphans are removed"
                )
            }));
        }
        let has_data = |step: &Move| match &step.original {
            Original::Volume(name) => !step.is_inward || view.volumes.contains(name),
            Original::Path(..) => true,
        };
        if view.layout.plan(&request.parts).0.iter().any(has_data) && !view.jobs.is_empty() {
            let note = "the project's data is copied; the services that use it stop meanwhile";
            warnings.push(note.to_owned());
        }
        Ok((request, warnings))
    }
}

impl ComposeText {
    /// Takes the Compose file out of a request that has one.
    pub(super) async fn take(
        projects: &Projects,
        principal: &Principal,
        from: &mut ApplyRequest,
    ) -> Result<Option<Self>, ServiceError> {
        let (name, options) = (from.project.take(), from.compose.take());
        let (env_file, variables) = (take(&mut from.env_file), take(&mut from.variables));
        let Some(text) = from.file.take_if(|text| is_compose(text)) else {
            if name.is_some() || options.is_some() || !env_file.is_empty() || !variables.is_empty()
            {
                let what = "a project, variables, copies and a guard are only for a Compose file";
                return Err(bad(what.to_owned()).hint("a Compose file has a line `services:`"));
            }
            return Ok(None);
        };
        let (file, options) =
            (SourceFile::new(text, env_file, &variables), options.unwrap_or_default());
        let project = Self::name(projects, principal, name.unwrap_or_default(), &file).await?;
        // The rollout reports an unreachable sequencer.
        let _checked_later = projects.catch_up(&project, false).await;
        let view = projects.inspect_project(principal, &project.qualified()).await?;
        let record = projects.agent.project(&project).await?;
        let node = projects.agent.facts.node;
        let home = view.summary.home.clone();
        let home = home.unwrap_or(Home { node, directory: None, files: Vec::new() });
        let stored = projects.definition(&project, &record).await?;
        let stored = stored.unwrap_or_else(|| Definition::empty(home.clone()));
        let (parent, is_detached) = (view.summary.revision, options.detach);
        let is_forced = from.recreate == Some(Recreate::Always);
        let before = Vec::from_iter(stored.values().map(|(name, value)| (name, value.clone())));
        let translation = Translation { file, options, is_forced, view, home, stored };
        let (request, warnings) = projects.parser.run(move || translation.run()).await?;
        super::check_job_count(request.services.len() + from.jobs.len() + from.specs.len())?;
        let report = ProjectReport {
            namespace: project.namespace.clone(),
            name: project.name.clone(),
            parent,
            copies: request.copies.unwrap_or(1),
            removed: request.orphans.clone(),
            owner: record.owner(),
            ..ProjectReport::default()
        };
        let differs = |name: ObjectName| {
            let old = before.iter().find(|own| own.0 == name).map(|own| &own.1.0);
            request.prerequisites.values().any(|(own, value)| own == name && Some(&value.0) != old)
        };
        let specs = request.services.values().map(|service| &service.spec);
        let renewed =
            specs.filter(|spec| spec.objects().any(differs)).map(JobSpec::reference).collect();
        Ok(Some(Self { project, request, report, renewed, warnings, is_detached }))
    }

    /// `given` is `NAME` or `NAMESPACE/NAME`. The file supplies a name that is empty.
    async fn name(
        projects: &Projects,
        principal: &Principal,
        given: String,
        file: &SourceFile,
    ) -> Result<ProjectName, ServiceError> {
        let (namespace, given) =
            given.split_once('/').unwrap_or((principal.default_namespace(), &given));
        let mut name = project_name(given);
        if name.is_empty() {
            let (file, name_given) = (file.clone(), Some(given.to_owned()));
            let options =
                Options { name: name_given.filter(|own| !own.is_empty()), ..Options::default() };
            let load =
                move || Project::of_text(&file, options, None).map_err(ServiceError::invalid);
            name = projects.parser.run(load).await?.name;
        }
        ProjectName::parse(principal, &format!("{namespace}/{name}"))
    }

    /// Adds its jobs to a request that changes nothing.
    pub(super) fn add_to(&self, request: &mut ApplyRequest) {
        request.recreate.get_or_insert(Recreate::AsNeeded);
        request.prerequisites.volumes.extend(self.request.prerequisites.volumes.clone());
        let order = self.order().into_iter();
        request.specs.extend(order.map(|(name, _)| self.request.services[&name].spec.clone()));
    }

    /// Adds its warnings and its project to the report of such a request.
    pub(super) fn describe(self, report: &mut ApplyReport) {
        for item in report.items.iter_mut().filter(|item| self.renewed.contains(&item.name)) {
            item.done =
                item.done.map(|done| if done == Done::Unchanged { Done::Updated } else { done });
        }
        report.warnings.splice(..0, self.warnings);
        report.project = Some(self.report);
    }

    /// Like `describe`. A deployer also learns what `up` would refuse, which may pull images.
    pub(super) async fn plan(
        mut self,
        projects: &Projects,
        principal: &Principal,
        report: &mut ApplyReport,
    ) {
        if principal.role >= Role::Deployer {
            let request = self.request.clone();
            match Box::pin(projects.preview(principal, &self.project, request)).await {
                Ok(preview) => {
                    self.report.changes = preview.changes;
                    self.warnings.extend(preview.warnings);
                    preview.primary.iter().for_each(|node| place_on(node, &mut report.items));
                }
                Err(refusal) => self.report.refusal = Some(refusal.complaint()),
            }
        }
        self.describe(report);
    }

    /// Each service with the name of its job, dependencies first.
    fn order(&self) -> Vec<(String, String)> {
        let order = self.request.start_order().unwrap_or_default().concat();
        order
            .into_iter()
            .map(|name| (name.clone(), self.request.services[&name].spec.reference()))
            .collect()
    }

    pub(super) async fn apply(
        self,
        projects: &Projects,
        principal: &Principal,
        ack: Ack,
    ) -> Result<ApplyReport, ServiceError> {
        let (services, names): (Vec<_>, Vec<_>) = self.order().into_iter().unzip();
        if self.is_detached {
            projects.check_no_cutover(&self.project).await?;
        }
        let name = self.project.qualified();
        let mut events = projects.project_up(principal, &name, (ack, false), self.request).await?;
        let mut report = ApplyReport {
            warnings: self.warnings,
            project: Some(self.report),
            ..ApplyReport::default()
        };
        if self.is_detached {
            while let Some(UpEvent::Warning { message }) = events.recv().await {
                report.warnings.push(message);
            }
            // A rollout waits for its services only while its events are read.
            projects.agent.tasks.spawn(async move { while events.recv().await.is_some() {} });
            return Ok(report);
        }
        report.items.extend(names.into_iter().map(|name| JobReport { name, ..Default::default() }));
        let collected = projects.agent.tasks.spawn(collect(events, services, report));
        collected.await.map_err(|_cancelled| Gone)?
    }
}

/// The users of a new project volume run on its primary, whatever the other nodes bid.
fn place_on(node: &str, items: &mut [JobReport]) {
    for JobReport { spec, forecast, .. } in items {
        let groups = spec.iter().flat_map(|spec| &spec.groups);
        let users = groups.filter(|group| group.project_volume().is_some());
        let count = users.map(|group| group.count).sum();
        if let Some(forecast) = forecast.as_mut().filter(|own| count > 0 && own.open == 0) {
            (forecast.places, forecast.successors) = ([(node.to_owned(), count)].into(), None);
        }
    }
}

/// `all` has an item for each of the `services`.
async fn collect(
    mut events: mpsc::Receiver<UpEvent>,
    services: Vec<String>,
    mut all: ApplyReport,
) -> Result<ApplyReport, ServiceError> {
    loop {
        match events.recv().await.ok_or(Gone)? {
            UpEvent::Warning { message } => all.warnings.push(message),
            UpEvent::Applied { report } => all
                .items
                .iter_mut()
                .filter(|item| item.name == report.name)
                .for_each(|item| item.clone_from(&report)),
            UpEvent::Committed { .. }
            | UpEvent::Removed { .. }
            | UpEvent::Step { .. }
            | UpEvent::AwaitsFiles { .. }
            | UpEvent::Rejected { .. }
            | UpEvent::Planned { .. }
            | UpEvent::Reached { .. } => {}
            UpEvent::Done => return Ok(all),
            UpEvent::Failed { service, error } => {
                let Some(at) = services.iter().position(|name| *name == service) else {
                    return Err(ServiceError::conflict(error));
                };
                let failed = all.items[at].name.clone();
                all.items
                    .iter_mut()
                    .filter(|item| item.done.is_none())
                    .for_each(|item| item.blocked_by = Some(failed.clone()));
                all.items[at] =
                    JobReport { job: all.items[at].job, ..JobReport::failed(failed, error) };
                return Ok(all);
            }
        }
    }
}
