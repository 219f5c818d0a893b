//! Keeps a directory that only has a project's name away from that project.
//!
//! `starling compose` recognises its own checkout, because the evidence is on its machine. For Docker
//! Compose the agent does, when it lists the project's parts and when it creates a container.

use std::path::{Path, PathBuf};

use starling_api::file::checkout::{Checkout, Origin};
use starling_api::file::compose::{Options, Project, project_name};

use super::Projects;
use super::inventory::ProjectName;
use crate::access::Principal;
use crate::error::{Gone, ServiceError};
use crate::host::checkout::{Invocation, describe, recognises};
use crate::store::Reader;

impl ProjectName {
    pub(super) fn checkouts(&self, reader: Reader<'_>) -> Vec<Checkout> {
        reader.project(&self.namespace, &self.name).known_checkouts()
    }
}

fn states_name(options: &Options) -> bool {
    let read = |path: &Path, limit| match path.is_file() {
        true => runtime::input::read_file(path, limit),
        false => Err(std::io::ErrorKind::NotFound.into()),
    };
    Project::states_name(options, &read).unwrap_or(false)
}

/// Docker's errors have no hint.
pub(super) fn for_docker(error: ServiceError) -> ServiceError {
    let (kind, mut complaint) = (error.kind(), error.complaint());
    complaint.why.extend(complaint.hint.take());
    ServiceError::new(kind, complaint)
}

async fn options_of(principal: &Principal) -> Option<Options> {
    let pid = principal.process?;
    tokio::task::spawn_blocking(move || Invocation::of_process(pid)?.options()).await.ok()?
}

impl Projects {
    async fn checkouts(&self, project: &ProjectName) -> Result<Vec<Checkout>, Gone> {
        let project = project.clone();
        self.agent.store.read(move |reader| project.checkouts(reader)).await
    }

    /// Another directory may have taken the name since the client looked.
    pub(super) async fn check_origin(
        &self,
        project: &ProjectName,
        origin: Option<&Origin>,
    ) -> Result<(), ServiceError> {
        let Some(Origin { checkout, is_confirmed: false }) = origin else { return Ok(()) };
        let all = self.checkouts(project).await?;
        let is_own = |known: &Checkout| known.is_at(checkout) || known.shares_repository(checkout);
        if all.is_empty() || all.iter().any(is_own) {
            return Ok(());
        }
        Err(ServiceError::conflict(checkout.refusal(&project.name, &all)))
    }

    /// Refuses a local Docker Compose in such a directory, before it sees anything of the project.
    pub(crate) async fn check_compose_client(
        &self,
        principal: &Principal,
        name: &str,
    ) -> Result<(), ServiceError> {
        let Ok(project) = ProjectName::parse(principal, name) else { return Ok(()) };
        let Some(Options { directory, files, .. }) = options_of(principal).await else {
            return Ok(());
        };
        let machine = Some(self.agent.facts.node.to_string());
        let own = Checkout { machine, directory, ..Checkout::default() };
        let all = self.checkouts(&project).await?;
        if all.is_empty() || all.iter().any(|known| known.is_at(&own)) {
            return Ok(());
        }
        let origin = self.docker_origin(principal, &project, (own.directory, files)).await?;
        self.check_origin(&project, Some(&origin)).await.map_err(for_docker)
    }

    /// The origin of a request of Docker Compose, which does not say how it has chosen the name.
    pub(super) async fn docker_origin(
        &self,
        principal: &Principal,
        project: &ProjectName,
        (directory, files): (PathBuf, Vec<PathBuf>),
    ) -> Result<Origin, Gone> {
        let (me, folder) = (self.agent.facts.node, directory.file_name().unwrap_or_default());
        let is_named = project_name(&folder.to_string_lossy()) != project.name;
        if principal.host_user.is_none() {
            // Its files cannot be read. On the home node the name means what it does under Docker.
            let key = project.clone();
            let home = self.agent.store.read(move |reader| key.home(reader)).await?;
            let is_confirmed = is_named || home.is_some_and(|home| home.node == me);
            return Ok(Origin {
                checkout: Checkout { directory, ..Checkout::default() },
                is_confirmed,
            });
        }
        let all = self.checkouts(project).await?;
        let client = options_of(principal).await;
        let inspect = move || {
            let checkout = describe(me.to_string(), &directory, &files);
            let is_confirmed = is_named
                || all.iter().any(|known| recognises(&checkout, known))
                || (!all.is_empty()
                    && states_name(&client.unwrap_or(Options {
                        files,
                        directory,
                        ..Options::default()
                    })));
            Origin { checkout, is_confirmed }
        };
        tokio::task::spawn_blocking(inspect).await.map_err(|_cancelled| Gone)
    }
}
