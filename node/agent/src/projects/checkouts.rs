//! Keeps a directory that only has a project's name away from that project.
//!
//! `starling compose` recognises its own checkout, because the evidence is on its machine. For Docker
//! Compose the agent does, when it lists the project's parts and when it creates a container. If it
//! cannot see that client's directory, only the home node deletes the project's volumes.

use std::path::{Path, PathBuf};

use starling_api::file::checkout::{Checkout, Origin};
use starling_api::file::compose::{Options, Project, project_name};
use starling_api::file::project::ProjectRecord;
use starling_api::types::Complaint;

use super::Projects;
use super::inventory::ProjectName;
use crate::access::Principal;
use crate::error::{ErrorKind, Gone, ServiceError};
use crate::host::checkout::{Invocation, describe, recognises};
use crate::store::Reader;

impl ProjectName {
    pub(super) fn checkouts(&self, reader: Reader<'_>) -> Vec<Checkout> {
        reader.project(&self.namespace, &self.name).known_checkouts()
    }
}

pub(super) fn check_origin(
    project: &ProjectName,
    record: &ProjectRecord,
    origin: Option<&Origin>,
) -> Result<(), ServiceError> {
    let Some(Origin { checkout, is_confirmed: false, .. }) = origin else { return Ok(()) };
    let all = record.known_checkouts();
    let is_own = |known: &Checkout| known.is_at(checkout) || known.shares_repository(checkout);
    if all.is_empty() || all.iter().any(is_own) {
        return Ok(());
    }
    Err(ServiceError::conflict(checkout.refusal(&project.name, &all)))
}

fn states_name(options: &Options) -> bool {
    let read = |path: &Path, limit| match path.is_file() {
        true => runtime::input::read_file(path, limit),
        false => Err(std::io::ErrorKind::NotFound.into()),
    };
    Project::stated_name(options, &read).is_ok_and(|name| name.is_some())
}

/// Docker's errors have no hint.
pub(super) fn for_docker(error: ServiceError) -> ServiceError {
    let (kind, mut complaint) = (error.kind(), error.complaint());
    complaint.why.extend(complaint.hint.take());
    ServiceError::new(kind, complaint)
}

/// Reads something from the process of a local Docker Compose.
async fn read_client<T: Send + 'static>(
    principal: &Principal,
    read: fn(&Invocation) -> T,
) -> Option<T> {
    let pid = principal.process?;
    tokio::task::spawn_blocking(move || Invocation::of_process(pid).as_ref().map(read))
        .await
        .ok()?
}

async fn options_of(principal: &Principal) -> Option<Options> {
    read_client(principal, Invocation::options).await?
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
        check_origin(project, &*self.agent.project(project).await?, origin)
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

    /// A remote Docker Compose may be in any directory. Under Docker it would reach only this host's data.
    pub(crate) async fn check_compose_deletion(
        &self,
        principal: &Principal,
        name: &str,
    ) -> Result<(), ServiceError> {
        let Ok(project) = ProjectName::parse(principal, name) else { return Ok(()) };
        let other_home = move |reader: Reader<'_>| match project.home(reader) {
            Some(home) if home.node == reader.core.me() => None,
            Some(home) => Some(reader.core.node_name(&home.node)),
            None => project.checkouts(reader).first().map(|_| "a removed node".to_owned()),
        };
        let Some(home) = self.agent.store.read(other_home).await? else { return Ok(()) };
        if read_client(principal, Invocation::selects_project).await == Some(true) {
            return Ok(());
        }
        let complaint =
            Complaint::new("other_checkout", format!("the volumes of {name} were not deleted"))
                .because(format!("its home is {home}, and this node cannot see your directory"))
                .hint(format!(
                    "if it is your project, connect to its home, or use `docker compose down` and `docker volume rm`; if not, `starling compose -p {name} start` starts what this command has stopped"
                ));
        // Docker Compose takes a conflict for a volume in use, and exits with 0.
        Err(for_docker(ServiceError::new(ErrorKind::Forbidden, complaint)))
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
                commit: None,
                url: None,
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
            Origin { checkout, is_confirmed, commit: None, url: None }
        };
        tokio::task::spawn_blocking(inspect).await.map_err(|_cancelled| Gone)
    }
}
