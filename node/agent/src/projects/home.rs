//! Records the home of a project, and puts the containers of Docker Compose there.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use gossip_core::container::is_guarded;
use gossip_core::id::NodeId;
use gossip_core::spec::PROJECT_LABEL;
use starling_api::access::Role;
use starling_api::file::checkout::{Checkout, Origin};
use starling_api::file::compose::{seed_volume, unseed_steps};
use starling_api::file::project::{DIRECTORY_LABEL, FILES_LABEL, Home, ProjectRecord};
use starling_api::frameworks::docker::job::{JobNames, translate};
use starling_api::frameworks::docker::{Record, text};
use starling_api::types::Complaint;

use super::Projects;
use super::inventory::{Member, ProjectName};
use crate::access::Principal;
use crate::error::ServiceError;
use crate::host::grants::{Grants, paths};
use crate::host::launch::request::check_flags;
use crate::jobs::grants::denial;

/// What an `up` tells of its project's home.
pub(super) struct HomeUpdate {
    home: Home,
    checkout: Option<Checkout>,
    data_paths: BTreeSet<String>,
    definitions: Option<BTreeSet<String>>,
}

impl HomeUpdate {
    pub(super) fn apply(&self, record: &mut ProjectRecord) {
        if let Some(checkout) = &self.checkout {
            record.checkouts = record.known_checkouts();
            checkout.add_to(&mut record.checkouts);
        }
        record.note_up(&self.home, &self.data_paths);
        self.definitions.iter().for_each(|found| record.definitions.clone_from(found));
    }
}

impl Projects {
    pub(super) async fn known_home(
        &self,
        project: &ProjectName,
    ) -> Result<Option<Home>, ServiceError> {
        let project = project.clone();
        Ok(self.agent.store.read(move |reader| project.home(reader)).await?)
    }

    async fn known_paths(&self, project: &ProjectName) -> Result<BTreeSet<String>, ServiceError> {
        let project = project.clone();
        Ok(self.agent.store.read(move |reader| project.paths(reader)).await?)
    }

    /// The node that gets the volumes of this project.
    pub(crate) async fn project_home(
        &self,
        principal: &Principal,
        name: &str,
    ) -> Result<NodeId, ServiceError> {
        let Ok(project) = ProjectName::parse(principal, name) else {
            return Ok(self.agent.facts.node);
        };
        Ok(self.known_home(&project).await?.map_or(self.agent.facts.node, |home| home.node))
    }

    /// Refuses a request that was made for another home than the recorded one.
    pub(super) async fn check_home(
        &self,
        principal: &Principal,
        project: &ProjectName,
        home: &Home,
        may_move: bool,
    ) -> Result<(), ServiceError> {
        let known = self.known_home(project).await?;
        if known.as_ref() == Some(home) {
            return Ok(());
        }
        if home.node != self.agent.facts.node
            || (!may_move && known.as_ref().is_some_and(|known| known.node != home.node))
        {
            let complaint = Complaint::new(
                "changed_before",
                format!("the project {} has another home by now", project.name),
            );
            return Err(ServiceError::conflict(complaint.hint("try again")));
        }
        principal.authorize(
            if known.is_some() || home.directory.is_some() { Role::Admin } else { Role::Deployer },
            "move_home",
        )
    }

    /// Finds the files that define the project, if they are on this node.
    pub(super) async fn home_update(
        &self,
        principal: &Principal,
        (home, origin): (&Home, Option<&Origin>),
        data_paths: BTreeSet<String>,
    ) -> HomeUpdate {
        let local = principal
            .host_user
            .zip(home.directory.clone())
            .filter(|_| home.node == self.agent.facts.node);
        let (grants, files) = (Grants::of(&self.agent.facts.data), home.files.clone());
        let find = move || {
            local.map(|(uid, directory)| {
                super::definitions::record(&grants, uid, &directory, &files)
            })
        };
        let definitions = tokio::task::spawn_blocking(find).await.ok().flatten();
        let checkout = origin.map(|origin| origin.checkout.clone());
        HomeUpdate { home: home.clone(), checkout, data_paths, definitions }
    }

    pub(super) async fn record_home(
        &self,
        principal: &Principal,
        project: &ProjectName,
        (home, origin): (&Home, Option<&Origin>),
        data_paths: BTreeSet<String>,
    ) -> Result<(), ServiceError> {
        // Docker Compose creates its containers in parallel.
        let _alone = self.recording.lock().await;
        self.check_origin(project, origin).await?;
        let update = self.home_update(principal, (home, origin), data_paths).await;
        self.agent.change_project(principal, project, |record| update.apply(record)).await
    }

    /// Makes a new container of a project mean the home node and its directory. Docker Compose removes
    /// the old container before it starts this one, so what would fail then is refused now.
    pub(crate) async fn place_container(
        &self,
        principal: &Principal,
        record: &mut Record,
    ) -> Result<(), ServiceError> {
        let (labels, me) = (record.labels(), self.agent.facts.node);
        let Ok(project) = ProjectName::parse(principal, text(&labels[PROJECT_LABEL])) else {
            return Ok(());
        };
        let checkout =
            Some(PathBuf::from(text(&labels[DIRECTORY_LABEL]))).filter(|path| path.is_absolute());
        let files: Vec<_> = text(&labels[FILES_LABEL]).split(',').map(PathBuf::from).collect();
        crate::peer::majority::confirm(&self.agent, project.volume()).await?;
        let mut origin = None;
        if let Some(directory) = checkout.clone() {
            origin =
                Some(self.docker_origin(principal, &project, (directory, files.clone())).await?);
            self.check_origin(&project, origin.as_ref())
                .await
                .map_err(super::checkouts::for_docker)?;
        }
        let caller = Home {
            node: me,
            directory: checkout.clone().filter(|_| principal.host_user.is_some()),
            files,
        };
        let home = Home::after_up(self.known_home(&project).await?, caller);
        if let Some(checkout) =
            checkout.filter(|_| record.mount_sources().any(|source| source.starts_with('/')))
        {
            self.check_seeds(principal, &project, record, &checkout).await?;
            // Docker Compose makes `../data` absolute. It is recognised by what the project has mounted.
            let known = match home.directory.as_ref() == Some(&checkout) {
                true => BTreeSet::new(),
                false => self.known_paths(&project).await?,
            };
            record.change_binds(|source| home.relative_path(&checkout, source.as_ref(), &known));
        }
        (record.node, record.prefers_node) = (home.node.to_string(), true);
        let (spec, _) = translate(
            record,
            &project.namespace,
            &JobNames { own: None, network_owner: Some("owner".to_owned()) },
            check_flags,
        )?;
        // Its image may have volumes.
        let mut assumed = spec.clone();
        assumed.tasks_mut().for_each(|task| task.has_image_volumes = true);
        crate::jobs::stage::check_project(&self.jobs, &assumed).await?;
        let wanted: Vec<_> =
            spec.groups.iter().flat_map(|group| paths(&home.node, group)).collect();
        let denied = match principal.host_user.filter(|_| home.node == me) {
            Some(uid) => Grants::of(&self.agent.facts.data)
                .review(uid, &wanted)
                .err()
                .map(|path| path.display().to_string()),
            None => {
                wanted.into_iter().find(|(path, how)| is_guarded(path, *how)).map(|(path, _)| path)
            }
        };
        let node = home.node;
        let distrusting = move |core: &starling_core::Core, _| {
            core.state().node(&node).filter(|card| !card.trusts_jobs).map(|card| card.name.clone())
        };
        if let Some(path) = denied
            && let Some(node) = self.agent.store.look(distrusting).await?
        {
            return Err(denial(&record.name, &path, &node));
        }
        let data_paths = spec.written_paths().map(str::to_owned).collect();
        if let Some((_, service)) = spec.project_service() {
            let members = self.members(principal, &project, Some(service)).await?;
            if let Some(old) =
                members.iter().filter(|member| member.is_live()).find_map(Member::view)
            {
                super::preflight::check_successor(&self.agent, spec, &old).await?;
            }
        }
        self.record_home(principal, &project, (&home, origin.as_ref()), data_paths).await
    }

    /// The directory would silently stand in for the volume that has the data.
    async fn check_seeds(
        &self,
        principal: &Principal,
        project: &ProjectName,
        record: &Record,
        checkout: &Path,
    ) -> Result<(), ServiceError> {
        let volumes = self.volume_names(principal, project).await?;
        for source in record.mount_sources().filter(|source| source.starts_with('/')) {
            let volume = seed_volume(&project.name, checkout, source.as_ref());
            if volumes.contains(&volume) {
                let complaint = Complaint::new(
                    "seeded_volume",
                    format!("the data of {source} is in the volume {volume}"),
                );
                return Err(ServiceError::conflict(complaint.hint(format!(
                    "move it, as root on the project's home node: {}",
                    unseed_steps(&volume, source.as_ref())
                ))));
            }
        }
        Ok(())
    }
}
