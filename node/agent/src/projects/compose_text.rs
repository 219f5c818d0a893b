//! Applies a Compose file that arrives as text, as the dashboard sends it.

use gossip_core::id::NodeId;
use starling_api::deploy::{ApplyReport, ApplyRequest, JobReport};
use starling_api::file::compose::{Project, Site, is_compose};
use starling_api::file::project::{Home, ProjectView, Replace, UpEvent, UpRequest};
use starling_api::file::resources::Recreate;
use starling_core::effect::Ack;

use super::Projects;
use crate::access::Principal;
use crate::error::validation::bad;
use crate::error::{Gone, ServiceError};
use crate::host::launch::request::check_flags;

/// The reply is sent when the services run. They go on starting if the client leaves.
const WAIT_S: u32 = 3600;

pub(super) struct ComposeText {
    name: String,
    request: UpRequest,
    warnings: Vec<String>,
}

impl ComposeText {
    /// Takes the Compose file out of a request that has one.
    pub(super) async fn take(
        projects: &Projects,
        principal: &Principal,
        from: &mut ApplyRequest,
    ) -> Result<Option<Self>, ServiceError> {
        let (name, variables) = (from.project.take(), std::mem::take(&mut from.variables));
        let Some(text) = from.file.take_if(|text| is_compose(text)) else {
            if name.is_some() || !variables.is_empty() {
                return Err(bad(
                    "variables and a project name are only for a Compose file".to_owned()
                ));
            }
            return Ok(None);
        };
        let parse = move || Project::of_text(&text, name, variables).map_err(ServiceError::invalid);
        let project = projects.parser.run(parse).await?;
        super::check_job_count(project.services().count() + from.jobs.len() + from.specs.len())?;
        let view = projects.inspect_project(principal, &project.name).await?;
        let (node, is_forced) =
            (projects.agent.facts.node, from.recreate == Some(Recreate::Always));
        projects.parser.run(move || Self::new(project, view, node, is_forced)).await.map(Some)
    }

    /// `node` becomes the home of a project that has none.
    fn new(
        project: Project,
        view: ProjectView,
        node: NodeId,
        is_forced: bool,
    ) -> Result<Self, ServiceError> {
        let home = view.summary.home.unwrap_or(Home { node, directory: None, files: Vec::new() });
        let site = Site {
            deployed: &view.jobs,
            volumes: &view.volumes,
            paths: &view.paths,
            hostnames: &view.hostnames,
            keeps_released: !is_forced,
            copies: project
                .copies()
                .map_err(ServiceError::invalid)?
                .or(view.summary.copies)
                .unwrap_or(1),
            layout: &view.layout,
            facilities: &view.facilities,
            ..Site::new(&view.summary.namespace, &home, check_flags)
        };
        let stack = project
            .translate(&site)
            .and_then(|stack| stack.check_self_contained().map(|()| stack))
            .map_err(ServiceError::invalid)?;
        let unreadable =
            |_: &_, _| Err(std::io::Error::other("the agent cannot read the caller's files"));
        let prerequisites = stack.prerequisites(&unreadable).map_err(ServiceError::invalid)?;
        let (model, parent) = (Some(project.model()), Some(view.summary.revision));
        let warnings = [stack.warnings.clone(), project.warnings].concat();
        let request = stack.into_request(home, prerequisites);
        let mut request = UpRequest { wait_timeout_s: Some(WAIT_S), model, parent, ..request };
        request
            .services
            .values_mut()
            .filter(|_| is_forced)
            .for_each(|service| service.replace = Replace::Always);
        Ok(Self { name: project.name, request, warnings })
    }

    /// Adds its jobs to a request that changes nothing, and returns its warnings.
    pub(super) fn add_to(self, request: &mut ApplyRequest) -> Vec<String> {
        request.recreate.get_or_insert(Recreate::AsNeeded);
        let order = self.order();
        request.prerequisites.volumes.extend(self.request.prerequisites.volumes);
        let mut services = self.request.services;
        request.specs.extend(
            order.iter().filter_map(|(name, _)| services.remove(name)).map(|service| service.spec),
        );
        self.warnings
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
        let mut events =
            projects.project_up(principal, &self.name, (ack, false), self.request).await?;
        let items =
            names.into_iter().map(|name| JobReport { name, ..JobReport::default() }).collect();
        let mut all = ApplyReport { items, warnings: self.warnings, verdict: None };
        let collect = async move {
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
                        all.items[at] = JobReport {
                            job: all.items[at].job,
                            ..JobReport::failed(failed, error)
                        };
                        return Ok(all);
                    }
                }
            }
        };
        projects.agent.tasks.spawn(collect).await.map_err(|_cancelled| Gone)?
    }
}
