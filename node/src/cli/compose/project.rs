//! Finds and loads a project's files, and what the cluster already has of the project.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf, absolute};

use gossip_core::container::{Use, is_guarded};
use gossip_core::spec::DEFAULT_NAMESPACE;
use starling_agent::host::launch::request::check_flags;
use starling_api::file::compose::{
    Options, PROJECT_LABEL, Project, SERVICE_LABEL, Site, Stack, dotenv,
};
use starling_api::job::listed;
use starling_api::member_types::NodeDetail;
use starling_api::text::segment;
use starling_api::types::{Complaint, JobDetail, Status};
use starling_core::view::volume_views::VolumeView;
use starling_core::view::{JobView, Listing};

use super::ProjectArgs;
use crate::cli::errors::Failed;
use crate::cli::job::run::{bounded, bounded_file};
use crate::cli::output::Output;
use crate::client::Client;

/// Marks the job of a `compose run`.
pub(super) const ONE_OFF_LABEL: &str = "com.docker.compose.oneoff";
const NAMES: [&str; 4] =
    ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];

/// The first Compose file in this directory or one above, with its override file.
fn default_files(start: &Path) -> Vec<PathBuf> {
    let found =
        start.ancestors().flat_map(|it| NAMES.map(|name| it.join(name))).find(|it| it.is_file());
    let overrides = found
        .iter()
        .flat_map(|it| ["override.yaml", "override.yml"].map(|end| it.with_extension(end)));
    let first_override = overrides.into_iter().find(|it| it.is_file());
    found.into_iter().chain(first_override).collect()
}

pub(super) fn load(
    args: &ProjectArgs,
    services: &[String],
    out: Output,
) -> Result<Project, Failed> {
    let is_piped = args.file.iter().any(|it| it == Path::new("-"));
    let text = is_piped.then(|| bounded(io::stdin())).transpose()?;
    load_with(args, services, text.as_deref().map(String::from_utf8_lossy).as_deref(), out)
}

/// `piped` is the content of the file `-`.
pub(super) fn load_with(
    args: &ProjectArgs,
    services: &[String],
    piped: Option<&str>,
    out: Output,
) -> Result<Project, Failed> {
    let full = |path: &PathBuf| {
        absolute(path)
            .map(|it| PathBuf::from(gossip_core::container::normalize_path(&it.to_string_lossy())))
    };
    let (here, stdin) = (std::env::current_dir()?, full(&"-".into())?);
    let given = args.project_directory.as_ref().map(full).transpose()?;
    let in_env_file = || {
        let default = given.as_ref().unwrap_or(&here).join(".env");
        let text =
            listed::text(bounded_file(args.env_file.last().unwrap_or(&default)).ok()?).ok()?;
        dotenv(&text, &|name| std::env::var(name).ok()).ok()?.remove("COMPOSE_FILE")
    };
    let listed_files = std::env::var("COMPOSE_FILE").ok().or_else(in_env_file);
    let files = match listed_files.filter(|it| !it.is_empty()) {
        _ if !args.file.is_empty() => args.file.clone(),
        Some(list) => std::env::split_paths(&list).collect(),
        None => default_files(given.as_ref().unwrap_or(&here)),
    };
    let files = files.iter().map(full).collect::<io::Result<Vec<_>>>()?;
    let Some(first) = files.first().and_then(|it| it.parent()) else {
        let complaint = Complaint::new(
            "no_compose_file",
            "there is no Compose file in this directory or above",
        );
        return Err(complaint.hint("name one with -f FILE").into());
    };
    let options = Options {
        directory: given.unwrap_or_else(|| first.to_owned()),
        files,
        name: args.project_name.clone(),
        env_files: args.env_file.iter().map(full).collect::<io::Result<_>>()?,
        profiles: args.profile.clone(),
        services: services.to_vec(),
        variables: std::env::vars_os()
            .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()))
            .collect(),
    };
    let read = |path: &Path| match bounded_file(path) {
        _ if path == stdin => Ok(piped.map(str::to_owned)),
        Ok(bytes) => listed::text(bytes).map(Some),
        Err(error)
            if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::IsADirectory) =>
        {
            Ok(None)
        }
        Err(error) => Err(error.to_string()),
    };
    let project = Project::load(&options, &read)?;
    project.warnings.iter().for_each(|it| out.warn(&format!("warning: {it}")));
    if let Some(unknown) =
        services.iter().find(|it| project.services().all(|(name, _)| name != *it))
    {
        return Err(no_such_service(unknown).into());
    }
    Ok(project)
}

fn no_such_service(name: &str) -> Complaint {
    Complaint::new("no_such_service", format!("the project has no service {name}"))
        .hint("`starling compose config --services` lists them")
}

pub(super) fn service_of(job: &JobView) -> &str {
    job.labels.get(SERVICE_LABEL).map_or("", String::as_str)
}

/// A project in the cluster.
#[derive(Debug)]
pub(super) struct Deployment {
    pub(super) name: String,
    pub(super) namespace: String,
    /// Oldest first, with those that have ended.
    pub(super) jobs: Vec<JobView>,
    /// Its files, if the command was given or found any.
    pub(super) project: Option<Project>,
    /// The services in those files whose profiles the command did not enable.
    pub(super) disabled: BTreeSet<String>,
}

impl Deployment {
    /// With `--project-name` alone, no file is read.
    pub(super) async fn find(
        args: &ProjectArgs,
        client: &mut Client,
        out: Output,
    ) -> Result<Self, Failed> {
        let all = ProjectArgs { profile: vec!["*".to_owned()], ..args.clone() };
        match (load(&all, &[], out), &args.project_name) {
            (Err(failed), Some(name)) if failed.code() == Some("no_compose_file") => {
                Self::of(args, name, client).await
            }
            (project, _) => {
                let project = project?;
                let found = Self::of(args, &project.name, client).await?;
                let disabled = project.disabled_by(&args.profile, &[]);
                Ok(Self { project: Some(project), disabled, ..found })
            }
        }
    }

    pub(super) async fn of(
        args: &ProjectArgs,
        name: &str,
        client: &mut Client,
    ) -> Result<Self, Failed> {
        let namespace = args.namespace.clone().unwrap_or_else(|| DEFAULT_NAMESPACE.to_owned());
        let mut it = Self {
            name: name.to_owned(),
            namespace,
            jobs: Vec::new(),
            project: None,
            disabled: BTreeSet::new(),
        };
        it.refresh(client).await.map(|()| it)
    }

    pub(super) fn label_query(&self) -> String {
        format!("labels={}", segment(&format!("{PROJECT_LABEL}={}", self.name)))
    }

    pub(super) async fn refresh(&mut self, client: &mut Client) -> Result<(), Failed> {
        self.jobs = client
            .get(&format!("/v1/jobs?all=true&{}", self.label_query()))
            .await?
            .parse::<Listing<JobView>>()?
            .items;
        self.jobs.retain(|it| it.namespace == self.namespace);
        self.jobs.sort_by_key(|it| it.submitted);
        Ok(())
    }

    /// The newest job of each of these services, or of all.
    pub(super) fn jobs_of(&self, services: &[String]) -> Result<Vec<&JobView>, Complaint> {
        let regular = self.jobs.iter().filter(|it| !it.labels.contains_key(ONE_OFF_LABEL));
        let mut newest: BTreeMap<_, _> = regular.map(|it| (service_of(it), it)).collect();
        let is_defined =
            |name: &String| self.project.iter().flat_map(Project::services).any(|it| it.0 == name);
        if let Some(unknown) =
            services.iter().find(|it| !newest.contains_key(it.as_str()) && !is_defined(it))
        {
            return Err(no_such_service(unknown));
        }
        newest.retain(|name, _| services.is_empty() || services.iter().any(|it| it == name));
        Ok(newest.into_values().collect())
    }

    pub(super) async fn volumes(&self, client: &mut Client) -> Result<BTreeSet<String>, Failed> {
        let all = client.get("/v1/volumes").await?.parse::<Listing<VolumeView>>()?.items;
        Ok(all.into_iter().filter(|it| it.namespace == self.namespace).map(|it| it.name).collect())
    }

    pub(super) async fn translate(
        &self,
        project: &Project,
        client: &mut Client,
        out: Output,
    ) -> Result<Stack, Failed> {
        let stack = self.translate_quietly(project, client).await?;
        stack.warnings.iter().for_each(|it| out.warn(&format!("warning: {it}")));
        Ok(stack)
    }

    pub(super) async fn translate_quietly(
        &self,
        project: &Project,
        client: &mut Client,
    ) -> Result<Stack, Failed> {
        let node = client.get("/v1/status").await?.parse::<Status>()?.node.to_string();
        let trusts_jobs =
            client.get(&format!("/v1/nodes/{node}")).await?.parse::<NodeDetail>()?.trusts_jobs;
        let mut deployed = BTreeMap::new();
        for job in self.jobs_of(&[])? {
            let detail: JobDetail = client.get(&format!("/v1/jobs/{}", job.id)).await?.parse()?;
            deployed.extend(detail.spec.map(|spec| (job.name.clone(), spec)));
        }
        let is_local = client.door().local().is_some();
        let can_bind = |path: &Path| {
            let real = path.canonicalize().unwrap_or_else(|_missing| path.to_owned());
            is_local && (trusts_jobs || !is_guarded(&real.to_string_lossy(), Use::Write))
        };
        let site = Site {
            namespace: &self.namespace,
            node: &node,
            can_bind: &can_bind,
            is_file: &Path::is_file,
            deployed: &|name| deployed.get(name).cloned(),
            volumes: &self.volumes(client).await?,
            check: check_flags,
        };
        Ok(project.translate(&site)?)
    }
}
