//! `compose export`: writes a directory from which plain Docker starts the project.
//!
//! Invariant: the directory gets its name only once it is complete, and no service has run meanwhile.

mod directory;
mod unmounted;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use clap::Args;
use gossip_core::container::{MountSpec, ProjectVolume};
use gossip_core::spec::TaskSpec;
use gossip_core::volume::mount_name;
use runtime::image::{Digest, ImageConfig};
use starling_agent::host::launch::storage::image_volumes;
use starling_api::file::compose::{Content, Exported, ExportedObject, LocalUse, StackJob};
use starling_api::file::project::ProjectJob;
use starling_api::file::storage::{self, VOLUMES};
use starling_api::image_types::ImageDetail;
use starling_api::text::{few, segment};
use starling_api::types::Complaint;

use self::directory::Directory;
use super::deployment::{Deployment, Renew, Translated};
use super::edits::absolute_path;
use crate::cli::errors::Failed;
use crate::cli::image::save::{SaveArgs, save};
use crate::cli::output::Output;
use crate::client::Client;

const IMAGES: &str = "images.tar";

#[derive(Args, Clone, Debug)]
pub(super) struct ExportArgs {
    /// A directory that does not exist yet
    #[arg(value_name = "DIR", value_parser = absolute_path)]
    directory: PathBuf,
    /// Export even if the project has data that the Compose file does not mount
    #[arg(long)]
    partial: bool,
}

fn refused(why: impl ToString, hint: &str) -> Failed {
    Complaint::new("cannot_export", "cannot export the project").because(why).hint(hint).into()
}

/// The jobs of a project in which nothing runs.
fn stopped_jobs(deployment: &Deployment) -> Result<Vec<gossip_core::id::JobId>, Failed> {
    let jobs = &deployment.view.jobs;
    let runs = |job: &&ProjectJob| {
        job.view.state.is_live() || job.tasks.iter().any(|task| task.view.state.is_alive())
    };
    match jobs.iter().find(runs) {
        Some(job) => Err(refused(format!("{} runs", job.spec.name), "run `starling compose stop`")),
        None => Ok(jobs
            .iter()
            .flat_map(|job| job.earlier.iter().chain([&job.view.id]))
            .copied()
            .collect()),
    }
}

pub(super) async fn export(
    args: ExportArgs,
    mut deployment: Deployment,
    client: &mut Client,
    out: Output,
) -> Result<u8, Failed> {
    if !rustix::process::geteuid().is_root() {
        return Err(refused("only root can keep the owners of its files", "run this as root"));
    }
    let Translated { stack, is_at_home, .. } = deployment.translate(Renew::Nothing, client).await?;
    let Some(project) = deployment.project.as_ref().filter(|_| {
        deployment.view.summary.home.is_some()
            || !deployment.view.jobs.is_empty()
            || !deployment.view.layout.is_empty()
    }) else {
        return Err(refused(
            "the cluster does not have it",
            "`starling compose ls` lists the projects",
        ));
    };
    let (before, (model, objects)) = (stopped_jobs(&deployment)?, project.exported());
    let checkout = is_at_home.then_some(project.directory.as_path());
    let unmounted = unmounted::find(&deployment.view, &stack, checkout);
    if !unmounted.is_empty() && !args.partial {
        return Err(refused(
            format!("no enabled service of the file mounts {}", few(unmounted).join(", ")),
            "use the deployed Compose file with all its profiles, or add --partial",
        ));
    }
    let mut export = Export {
        deployment: &deployment,
        checkout: &project.directory,
        is_at_home,
        directory: Directory::new(args.directory.clone())?,
        model,
        images: BTreeSet::new(),
        files: BTreeMap::new(),
        out,
    };
    for job in &stack.jobs {
        export.service(job, client).await?;
    }
    let Export { directory, mut model, images, files, .. } = export;
    for (path, source) in files {
        // An outer directory comes first, and brings it along.
        if !matches!(directory.has(&path), Ok(true)) {
            directory.copy(&source, &path).await?;
        }
    }
    stack.hostnames.iter().for_each(|(service, name)| model.set_hostname(service, name));
    for ExportedObject { path, content } in objects {
        match content {
            Some(Content::File(source)) if source.exists() => {
                directory.copy(&source, &path).await?
            }
            Some(Content::Text(text)) => directory.write(&path, &text)?,
            _ => out.warn(&format!(
                "warning: {path} is external or missing; write its value to that file"
            )),
        }
    }
    if !images.is_empty() {
        let (output, names) = (Some(directory.path().join(IMAGES)), Vec::from_iter(images));
        save(SaveArgs { output, names }, client, out).await?;
    }
    directory.write("compose.yaml", &super::yaml(&model.finish())?)?;
    deployment.refresh(client).await?;
    if stopped_jobs(&deployment)? != before {
        return Err(refused("it was changed during the export", "try again"));
    }
    directory.finish()?;
    out.note(&format!(
        "to start it, run `docker load -i {IMAGES} && docker compose up -d` in {}; then do not start it here again",
        args.directory.display()
    ));
    Ok(0)
}

struct Export<'a> {
    deployment: &'a Deployment,
    checkout: &'a Path,
    is_at_home: bool,
    directory: Directory,
    model: Exported,
    images: BTreeSet<String>,
    /// The paths of the checkout to copy, by their destinations.
    files: BTreeMap<String, PathBuf>,
    out: Output,
}

impl Export<'_> {
    async fn service(&mut self, job: &StackJob, client: &mut Client) -> Result<(), Failed> {
        let (service, view) = (&job.service, &self.deployment.view);
        let task = job.spec.groups.iter().flat_map(|group| &group.tasks).next();
        let Some((task, container)) = task.and_then(|task| Some((task, task.run.container()?)))
        else {
            return Err(refused(format!("{service} is no container"), "remove it from the file"));
        };
        let declared = self.image(service, task, client).await?;
        let inside = container.project_volume.iter().flat_map(|volume| &volume.paths);
        let part_of =
            |target: &str| inside.clone().find(|(own, _)| *own == target).map(|(_, part)| part);
        let mut anonymous = Vec::from_iter(declared.into_iter().map(|target| (target, false)));
        for mount in &container.mounts {
            let target = mount.target();
            match mount {
                _ if job.local.iter().any(|local| local.target == target) => {}
                MountSpec::Volume { name, read_only, .. } if name.is_empty() => {
                    anonymous.push((target.to_owned(), *read_only))
                }
                MountSpec::Volume { name, read_only, .. } => {
                    let name =
                        part_of(target).and_then(|part| part.strip_prefix(VOLUMES)).unwrap_or(name);
                    let path = self.part(&storage::volume_part(name), Some(name), client).await?;
                    path.iter().for_each(|path| self.model.bind(service, target, path, *read_only));
                }
                MountSpec::Bind { source, read_only: false, .. } => self
                    .out
                    .warn(&format!("warning: {service} writes to {source}, which is not copied")),
                _ => {}
            }
        }
        let deployed = ProjectJob::current(&view.jobs, service).map_or(&job.spec, |job| &job.spec);
        let is_scaled = deployed.global || deployed.groups.iter().any(|group| group.count > 1);
        for (target, read_only) in anonymous {
            let part =
                ProjectVolume::path_of_replica(&storage::anonymous_part(service, &target), 1);
            let name = starling_agent::deployed_volume(&view.jobs, service, (&target, 1));
            let Some(path) = self.part(&part, name.as_deref(), client).await? else { continue };
            if is_scaled {
                let why = format!("each replica of {service} has its own volume at {target}");
                return Err(refused(why, "scale it to one"));
            }
            self.model.bind(service, &target, &path, read_only);
        }
        for local in &job.local {
            let is_read_only =
                !container.mounts.iter().any(|own| own.target() == local.target && own.is_kept());
            let delivered = match &local.delivery {
                Some((volume, inner)) => self.volume(volume, inner, client).await?,
                None => None,
            };
            let path = match delivered {
                Some(path) => path,
                None => self.local(&local.source, &local.how)?,
            };
            self.model.bind(service, &local.target, &path, is_read_only);
        }
        Ok(())
    }

    /// Returns the volumes that the image declares.
    async fn image(
        &mut self,
        service: &str,
        task: &TaskSpec,
        client: &mut Client,
    ) -> Result<BTreeSet<String>, Failed> {
        let Some(name) = task.run.image().map(|image| &image.name) else {
            return Ok(BTreeSet::new());
        };
        let view = &self.deployment.view;
        let deployed = ProjectJob::current(&view.jobs, service);
        let has_run = deployed.is_some()
            || !view.layout.inside_below(&storage::service_part(service)).is_empty();
        let detail: ImageDetail =
            match client.get(&format!("/v1/images/inspect?name={}", segment(name))).await {
                Err(failed) if failed.code() == Some("no_such_image") && !has_run => {
                    return Ok(BTreeSet::new());
                }
                answer => answer?.parse()?,
            };
        let tasks = deployed.iter().flat_map(|job| &job.spec.groups).flat_map(|group| &group.tasks);
        let ids =
            Vec::from_iter(tasks.filter_map(|task| task.run.image()).flat_map(|image| image.ids()));
        // Another version of a database might change the data, or refuse it.
        if !ids.is_empty() && ids.iter().all(|id| Digest::new(*id.as_bytes()) != detail.image.id) {
            let why = format!("{service} has run with another image than {name} now is");
            return Err(refused(
                why,
                "run `starling compose up -d` first, or name its image in the file",
            ));
        }
        self.model.set_image(service, name);
        self.images.insert(name.clone());
        let config = ImageConfig::parse(detail.config.to_string().as_bytes())
            .map_err(|error| refused(format!("{name}: {error}"), "pull or load it again"))?;
        Ok(image_volumes(task, &config))
    }

    /// The copy of data that is in the project volume, or else in a volume of its own.
    async fn part(
        &mut self,
        part: &str,
        outside: Option<&str>,
        client: &mut Client,
    ) -> Result<Option<String>, Failed> {
        let view = &self.deployment.view;
        match outside {
            _ if view.layout.has(part) => {
                self.volume(&storage::volume_name(&view.summary.name), part, client).await
            }
            Some(name) => self.volume(name, "", client).await,
            None => Ok(None),
        }
    }

    /// The copy of a path in a volume, if it has that.
    async fn volume(
        &mut self,
        name: &str,
        inner: &str,
        client: &mut Client,
    ) -> Result<Option<String>, Failed> {
        let Some(name) = self.deployment.view.volumes.iter().find(|own| mount_name(own) == name)
        else {
            return Ok(None);
        };
        let (route, top) = (self.deployment.volume_route(name), format!("{VOLUMES}{name}"));
        if !self.directory.has(&top)? {
            let volume: starling_api::volumes::VolumeView = client.get(&route).await?.parse()?;
            if volume.copies.is_empty() {
                return Ok(None);
            }
            self.out.note(&format!("volume {name}: copying"));
            self.directory.unpack(client.download(&format!("{route}/export")).await?, &top).await?;
        }
        let path = format!("{top}/{inner}").trim_end_matches('/').to_owned();
        Ok(self.directory.has(&path)?.then_some(path))
    }

    /// The copy of a path of the checkout.
    fn local(&mut self, source: &Path, how: &LocalUse) -> Result<String, Failed> {
        let shown = source.display();
        if matches!(how, LocalUse::Bound | LocalUse::Live) && !self.is_at_home {
            return Err(refused(
                format!("{shown} is mounted in place"),
                "run this on the project's home node",
            ));
        }
        let Some(path) = storage::file_part(self.checkout, source) else {
            return Err(refused(
                format!("{shown} has the whole project"),
                "mount it by its absolute path",
            ));
        };
        if source.exists() {
            self.files.insert(path.clone(), source.to_owned());
        } else if *how == LocalUse::Shipped {
            return Err(refused(
                format!("{shown} is missing"),
                "fetch it with `starling compose cp`",
            ));
        }
        Ok(path)
    }
}
