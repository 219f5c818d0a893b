//! A project as the cluster has it, and the translation of its files for that cluster.

use std::collections::BTreeSet;

use gossip_core::spec::{CONTAINER_LABEL, DEFAULT_NAMESPACE};
use starling_agent::host::checkout;
use starling_agent::host::launch::request::check_flags;
use starling_api::file::checkout::{Checkout, Origin};
use starling_api::file::compose::{Project, Site, Stack};
use starling_api::file::project::{
    Action, ActionReport, ActionRequest, Home, ProjectJob, ProjectTask, ProjectView, UpRequest,
};
use starling_api::text::segment;
use starling_api::types::{Complaint, Status};

use super::project::{load, no_such_service, through_link};
use super::{ProjectArgs, local};
use crate::cli::errors::Failed;
use crate::cli::output::Output;
use crate::client::{Client, Patience};

#[derive(Debug)]
pub(super) struct Deployment {
    pub(super) route: String,
    pub(super) view: ProjectView,
    /// Its files, if the command was given or found any.
    pub(super) project: Option<Project>,
    /// The services in those files whose profiles the command did not enable.
    pub(super) disabled: BTreeSet<String>,
    /// The value of `--copies`.
    pub(super) copies: Option<u8>,
    /// The checkout that an `up` records.
    pub(super) origin: Option<Origin>,
}

/// What of a deployed project a translation gives up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Renew {
    #[default]
    Nothing,
    Containers,
    Home,
}

#[derive(Debug)]
pub(super) struct Translated {
    pub(super) stack: Stack,
    pub(super) home: Home,
    pub(super) is_at_home: bool,
}

/// Refuses a directory that has only its name in common with the project.
async fn origin(
    project: &Project,
    known: &[Checkout],
    client: &mut Client,
) -> Result<Origin, Failed> {
    let machine = match client.door().local() {
        Some(_) => client.get("/v1/status").await?.parse::<Status>()?.node.to_string(),
        None => checkout::client_machine(),
    };
    let own = Checkout {
        link: through_link(&project.directory),
        ..checkout::describe(machine, &project.directory, &project.files)
    };
    let is_confirmed =
        project.has_stated_name || known.iter().any(|known| checkout::recognises(&own, known));
    if !is_confirmed && !known.is_empty() {
        return Err(own.refusal(&project.name, known).into());
    }
    Ok(Origin {
        checkout: own,
        is_confirmed,
        commit: checkout::head(&project.directory),
        url: None,
    })
}

impl Deployment {
    /// Whether the command runs in the directory of the project's last `up` on its home node.
    pub(super) async fn is_in_home_directory(&self, client: &mut Client) -> Result<bool, Failed> {
        let node = client.get("/v1/status").await?.parse::<Status>()?.node;
        let directory =
            self.project.as_ref().zip(client.door().local()).map(|(project, _)| &project.directory);
        Ok(self.view.summary.home.as_ref().is_some_and(|home| {
            home.node == node && directory.is_some() && home.directory.as_ref() == directory
        }))
    }

    /// The route of a volume in its namespace.
    pub(super) fn volume_route(&self, name: &str) -> String {
        format!("/v1/volumes/{}", segment(&format!("{}/{name}", self.view.summary.namespace)))
    }

    /// Reads the files with all profiles. With `--project-name`, they may be missing.
    pub(super) async fn find(
        args: &ProjectArgs,
        client: &mut Client,
        out: Output,
    ) -> Result<Self, Failed> {
        let all = ProjectArgs { profile: vec!["*".to_owned()], ..args.clone() };
        match (load(&all, &[], out), &args.project_name) {
            (Err(failed), Some(name)) if failed.code() == Some("no_compose_file") => {
                Self::named(args, name, client).await
            }
            (project, _) => {
                let project = project?;
                Ok(Self {
                    disabled: project.disabled_by(&args.profile, &[]),
                    ..Self::of(args, project, client).await?
                })
            }
        }
    }

    pub(super) async fn of(
        args: &ProjectArgs,
        project: Project,
        client: &mut Client,
    ) -> Result<Self, Failed> {
        let mut found = Self::named(args, &project.name, client).await?;
        if let Some(known) = &found.view.checkouts {
            found.origin = Some(origin(&project, known, client).await?);
        }
        Ok(Self { disabled: project.disabled.clone(), project: Some(project), ..found })
    }

    pub(super) async fn named(
        args: &ProjectArgs,
        name: &str,
        client: &mut Client,
    ) -> Result<Self, Failed> {
        let mut namespace = args.namespace.clone();
        if namespace.is_none() && matches!(client.door(), crate::client::door::Door::Endpoints(_)) {
            namespace = client
                .get("/v1/whoami")
                .await?
                .parse::<starling_api::access::Identity>()?
                .namespace;
        }
        let namespace = namespace.as_deref().unwrap_or(DEFAULT_NAMESPACE);
        let route = format!("/v1/projects/{}", segment(&format!("{namespace}/{name}")));
        let view = client.get(&route).await?.parse()?;
        Ok(Self {
            route,
            view,
            project: None,
            disabled: BTreeSet::new(),
            copies: None,
            origin: None,
        })
    }

    pub(super) async fn refresh(&mut self, client: &mut Client) -> Result<(), Failed> {
        self.view = client.get(&self.route).await?.parse()?;
        Ok(())
    }

    /// Adds what the project's history needs to know of a request.
    pub(super) fn sign(&self, request: UpRequest) -> UpRequest {
        let Some(origin) = self.origin.clone() else { return request };
        let (model, parent) =
            (self.project.as_ref().map(Project::model), self.view.summary.revision);
        UpRequest { origin: Some(origin), model, parent: Some(parent), ..request }
    }

    pub(super) fn is_defined(&self, service: &str) -> bool {
        self.disabled.contains(service)
            || self.project.iter().flat_map(Project::services).any(|(name, _)| name == service)
    }

    /// The jobs of these services, or of all.
    pub(super) fn jobs_of(&self, services: &[String]) -> Result<Vec<&ProjectJob>, Complaint> {
        let is_known = |name: &String| {
            self.is_defined(name) || self.view.jobs.iter().any(|job| job.service == *name)
        };
        if let Some(unknown) = services.iter().find(|name| !is_known(name)) {
            return Err(no_such_service(unknown));
        }
        let is_current = |job: &ProjectJob| {
            job.spec.document_id().is_some()
                || ProjectJob::current(&self.view.jobs, &job.service)
                    .is_some_and(|current| current.view.id == job.view.id)
        };
        let regular = self.view.jobs.iter().filter(|job| {
            !job.is_removed && job.spec.project_service().is_some() && is_current(job)
        });
        Ok(regular.filter(|job| services.is_empty() || services.contains(&job.service)).collect())
    }

    /// The replica of a service with this number, or else its first that runs.
    pub(super) fn replica(
        &self,
        service: &str,
        number: Option<u32>,
    ) -> Result<(&ProjectJob, &ProjectTask), Complaint> {
        let all = self
            .jobs_of(&[service.to_owned()])?
            .into_iter()
            .flat_map(|job| job.tasks.iter().map(move |task| (job, task)));
        let found = all
            .filter(|(_, task)| number.is_none_or(|number| task.number == number))
            .min_by_key(|(_, task)| (!task.view.state.is_alive(), task.number));
        found.ok_or_else(|| {
            Complaint::new("not_running", format!("{service} is not running"))
                .hint("start it with `starling compose up -d`")
        })
    }

    /// Docker Compose runs hooks itself, so its containers have none that the agent could run.
    fn check_hooks(&self, request: &ActionRequest) -> Result<(), Complaint> {
        let skips_hook = |job: &&ProjectJob| {
            let keys: &[&str] = match (request.action, job.view.running > 0) {
                (Action::Stop | Action::Down, true) => &["pre_stop"],
                (Action::Restart, true) => &["pre_stop", "post_start"],
                (Action::Start | Action::Restart, false) => &["post_start"],
                _ => &[],
            };
            let mut services = self.project.iter().flat_map(Project::services);
            job.spec.labels.contains_key(CONTAINER_LABEL)
                && request.services.as_ref().is_none_or(|named| named.contains(&job.service))
                && services.any(|(name, service)| {
                    *name == job.service && keys.iter().any(|key| service.get(key).is_some())
                })
        };
        let Some(job) = self.view.jobs.iter().find(skips_hook) else { return Ok(()) };
        Err(Complaint::new("other_client", format!("cannot run the hooks of {}", job.service))
            .because("Docker Compose created its container")
            .hint("run this command with `docker compose`"))
    }

    /// `done` is the word for each container that changed.
    pub(super) async fn act(
        &self,
        mut request: ActionRequest,
        done: &str,
        client: &Client,
        out: Output,
    ) -> Result<(), Failed> {
        self.check_hooks(&request)?;
        request.dependencies = self.project.as_ref().map(Project::dependencies).unwrap_or_default();
        let answer = Client::new(client.door().clone())
            .post(&format!("{}/actions", self.route), &request, Patience::Unlimited)
            .await?;
        let report: ActionReport = answer.parse()?;
        report.changed.iter().for_each(|name| out.note(&format!("{name}: {done}")));
        report.notices.iter().for_each(|notice| out.warn(&format!("warning: {notice}")));
        Ok(())
    }

    pub(super) async fn translate(
        &self,
        renew: Renew,
        client: &mut Client,
    ) -> Result<Translated, Failed> {
        let project = self
            .project
            .as_ref()
            .ok_or_else(|| Complaint::new("usage", "this command needs a Compose file"))?;
        let node = client.get("/v1/status").await?.parse::<Status>()?.node;
        let caller = Home {
            node,
            directory: client.door().local().map(|_| project.directory.clone()),
            files: project.files.clone(),
        };
        let known = self.view.summary.home.clone().filter(|_| renew < Renew::Home);
        // Without a home, a pinned job's node has been removed.
        let keeps_placement = renew < Renew::Home
            && (known.is_some()
                || self
                    .view
                    .jobs
                    .iter()
                    .flat_map(|job| &job.spec.groups)
                    .all(|group| group.pinned_node().or(group.prefers).is_none()));
        let home = Home::after_up(known, caller);
        let is_at_home = home.node == node && client.door().local().is_some();
        let (in_file, stored) = (project.copies()?, self.view.summary.copies);
        let copies = self.copies.or(in_file).or(stored).unwrap_or(1);
        let site = Site {
            copies,
            layout: &self.view.layout,
            facilities: &self.view.facilities,
            namespace: &self.view.summary.namespace,
            home: &home,
            is_at_home,
            keeps_placement,
            keeps_released: keeps_placement && renew == Renew::Nothing,
            inspect: &local::inspect,
            can_ship: &local::can_ship,
            deployed: &self.view.jobs,
            stored: None,
            volumes: &self.view.volumes,
            paths: &self.view.paths,
            hostnames: &self.view.hostnames,
            check: check_flags,
        };
        let mut stack = project.translate(&site)?;
        stack.copies = stored.and(stack.copies);
        stack.warnings.extend(in_file.filter(|own| *own != copies).map(|own| {
            format!("the file has `copies: {own}`, which the next `up` without --copies applies")
        }));
        stack.warnings.extend((!keeps_placement).then(|| {
            "this node becomes the project's home; no files are copied from the earlier one"
                .to_owned()
        }));
        Ok(Translated { stack, home, is_at_home })
    }
}
