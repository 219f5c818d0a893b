//! Reads, stops and copies the project that Docker runs.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use gossip_core::container::{ApiAccess, Hooks, MountOptions, MountSpec, Pull};
use gossip_core::spec::{ONE_OFF_LABEL, PROJECT_LABEL, Program, SERVICE_LABEL};
use hyper::Method;
use serde_json::{Value, json};
use starling_agent::host::dockerd::{Dockerd, import_markers};
use starling_api::file::compose::{Stack, StackJob};
use starling_api::file::project::{DIRECTORY_LABEL, is_generated};
use starling_api::frameworks::docker::text;
use starling_api::frameworks::kubernetes::items;
use starling_api::text::segment;
use tokio_util::io::{StreamReader, SyncIoBridge};

use super::{hooks, refused};
use crate::cli::compose::deployment::{Deployment, Translated};
use crate::cli::errors::Failed;
use crate::cli::image::transfer;
use crate::cli::output::Output;
use crate::client::{Client, Patience};

fn label<'a>(container: &'a Value, name: &str) -> &'a str {
    text(&container["Config"]["Labels"][name])
}

/// The project as Docker has it.
pub(super) struct Source {
    docker: Dockerd,
    /// The output of `inspect`, dependencies first.
    containers: Vec<Value>,
    /// The volumes to copy.
    pub(super) volumes: BTreeSet<String>,
    /// Docker's id for the name of each image.
    images: BTreeMap<String, String>,
    /// The hooks of each service.
    hooks: BTreeMap<String, Box<Hooks>>,
    /// An earlier import has stopped its containers.
    pub(super) was_interrupted: bool,
}

impl Source {
    pub(super) async fn find(
        deployment: &Deployment,
        Translated { stack, home, .. }: &Translated,
    ) -> Result<Self, Failed> {
        let docker = match Dockerd::of_user().await {
            None if Dockerd::is_default() => Dockerd::of_host().await,
            own => own,
        };
        let docker = docker.ok_or_else(|| {
            refused(
                "no Docker daemon answers this user",
                "start it, use sudo, or set DOCKER_HOST to its Unix socket",
            )
        })?;
        let (filter, mut containers) = (
            json!({"label": [format!("{PROJECT_LABEL}={}", deployment.view.summary.name)]}),
            Vec::new(),
        );
        for listed in items(
            &docker
                .get(&format!("/containers/json?all=1&filters={}", segment(&filter.to_string())))
                .await?,
        ) {
            containers
                .push(docker.get(&format!("/containers/{}/json", text(&listed["Id"]))).await?);
        }
        let position = |container: &Value| {
            stack.jobs.iter().position(|job| {
                job.service == label(container, SERVICE_LABEL)
                    && label(container, ONE_OFF_LABEL) != "True"
            })
        };
        if let Some(other) = containers.iter().find(|container| {
            position(container).is_none() && container["State"]["Running"] == true
        }) {
            return Err(refused(
                format!("Docker also runs {}", text(&other["Name"])),
                "add its --profile or its file with -f, or stop it",
            ));
        }
        containers.retain(|container| position(container).is_some());
        containers.sort_by_key(position);
        let mut directories = containers
            .iter()
            .filter_map(|container| std::fs::canonicalize(label(container, DIRECTORY_LABEL)).ok());
        let own = home.directory.as_ref().and_then(|own| own.canonicalize().ok());
        if let Some(other) = directories.find(|other| Some(other) != own.as_ref()) {
            return Err(refused(
                format!("Docker runs it from {}", other.display()),
                "run this in that directory",
            ));
        }
        let hooks = |job: &StackJob| {
            Some((job.service.clone(), job.spec.groups.first()?.tasks.first()?.hooks.clone()?))
        };
        Ok(Self {
            docker,
            containers,
            volumes: BTreeSet::new(),
            images: BTreeMap::new(),
            hooks: stack.jobs.iter().filter_map(hooks).collect(),
            was_interrupted: false,
        })
    }

    /// Docker may have been given other variables or files, and the services would then miss their data.
    pub(super) fn check_binds(&self, stack: &Stack) -> Result<(), Failed> {
        let real = |path: &Path| path.canonicalize().unwrap_or(path.to_owned());
        for job in &stack.jobs {
            let binds = job.spec.binds().map(|(path, _)| Path::new(path));
            let known =
                Vec::from_iter(binds.chain(job.local.iter().map(|mount| &*mount.source)).map(real));
            let own = self
                .containers
                .iter()
                .filter(|container| label(container, SERVICE_LABEL) == job.service);
            let written = own
                .flat_map(|container| items(&container["Mounts"]))
                .filter(|mount| mount["Type"] == "bind" && mount["RW"] == true);
            if let Some(path) = written
                .map(|mount| text(&mount["Source"]))
                .find(|path| !ApiAccess::is_socket(path) && !known.contains(&real(path.as_ref())))
            {
                return Err(refused(
                    format!("under Docker {} mounts {path}, and here it would not", job.service),
                    "give this command the files and the variables that Docker Compose had",
                ));
            }
        }
        Ok(())
    }

    /// Finds the images and volumes, and makes the services use them.
    pub(super) async fn select(&mut self, project: &str, stack: &mut Stack) -> Result<(), Failed> {
        let named = stack
            .volumes
            .iter()
            .filter_map(|volume| Some(volume.name.split_once('/')?.1))
            .chain(stack.replicated.values().map(String::as_str));
        let (named, listed) = (BTreeSet::from_iter(named), self.docker.get("/volumes").await?);
        // These include the volumes of the profiles that are off.
        let is_labelled = |volume: &Value| {
            volume["Labels"][PROJECT_LABEL] == project
                && volume["Driver"] == "local"
                && volume["Options"]["device"].is_null()
        };
        self.volumes = items(&listed["Volumes"])
            .filter(|volume| named.contains(text(&volume["Name"])) || is_labelled(volume))
            .map(|volume| text(&volume["Name"]).to_owned())
            .collect();
        for job in &mut stack.jobs {
            let own = Vec::from_iter(
                self.containers
                    .iter()
                    .filter(|container| label(container, SERVICE_LABEL) == job.service),
            );
            let is_single = own.len() == 1
                && !job.spec.global
                && job.spec.groups.iter().all(|group| group.count == 1);
            let running =
                own.iter().filter(|container| container["State"]["Running"] == true).count();
            if let Some(group) = job
                .spec
                .groups
                .first()
                .filter(|group| !own.is_empty() && group.count as usize != running)
            {
                stack.warnings.push(format!(
                    "Docker runs {running} containers of {}, and the file asks for {}",
                    job.service, group.count
                ));
            }
            // An earlier import may have recorded the name of a container that Docker has replaced.
            if !own.is_empty() && stack.hostnames.remove(&job.service).is_some() {
                job.set_hostname(None);
            }
            let names = own.iter().map(|container| text(&container["Config"]["Hostname"]));
            let names = Vec::from_iter(BTreeSet::from_iter(names.filter(|name| !name.is_empty())));
            match names[..] {
                [] => {}
                [name] => {
                    let kept = job.keep_hostname(name).then(|| name.to_owned());
                    stack.hostnames.extend(kept.map(|name| (job.service.clone(), name)));
                }
                _ => stack.warnings.push(format!(
                    "the replicas of {} get new host names, as when Docker recreates them",
                    job.service
                )),
            }
            let Some(task) = job.spec.tasks_mut().next() else { continue };
            if let Some(image) = task.run.image_mut() {
                // Its tag may have moved since, and a newer database may not open the data.
                let running = own.first().filter(|container| {
                    text(&container["Config"]["Image"]) == image.name || job.build.is_some()
                });
                if let Ok(found) = self
                    .docker
                    .get(&format!(
                        "/images/{}/json",
                        running.map_or(&*image.name, |container| text(&container["Image"]))
                    ))
                    .await
                    && !image.name.contains('@')
                {
                    self.images.insert(image.name.clone(), text(&found["Id"]).to_owned());
                    image.pull =
                        if image.pull == Pull::Always { Pull::Missing } else { image.pull };
                }
            }
            let Program::Container(container) = &mut task.run else { continue };
            for mount in own
                .iter()
                .flat_map(|own| items(&own["Mounts"]))
                .filter(|mount| mount["Type"] == "volume")
            {
                let (name, target) =
                    (text(&mount["Name"]).to_owned(), text(&mount["Destination"]).to_owned());
                let declared = container
                    .mounts
                    .iter()
                    .find(|own| own.target() == target && !own.is_anonymous());
                if self.volumes.contains(&name)
                    || declared.is_some_and(|own| !matches!(own, MountSpec::Volume { .. }))
                {
                    continue;
                } else if !is_generated(&name) || declared.is_some() || !is_single {
                    let why = format!("{} would lose the volume {name} at {target}", job.service);
                    return Err(refused(
                        why,
                        "give it a name of up to 64 characters in the file, or scale the service to one, and run `docker compose up -d`",
                    ));
                }
                self.volumes.insert(name.clone());
                container.mounts.retain(|own| own.target() != target);
                container.mounts.push(MountSpec::Volume {
                    name,
                    target,
                    read_only: false,
                    options: MountOptions::default(),
                });
            }
        }
        if self.containers.is_empty() && self.volumes.is_empty() && self.images.is_empty() {
            return Err(refused(
                "Docker has nothing of it",
                "check its name with `docker compose ls -a`, or use `starling compose up`",
            ));
        }
        let is_writer = |other: &&Value| {
            self.containers.iter().all(|own| own["Id"] != other["Id"])
                && items(&other["Mounts"])
                    .any(|mount| mount["RW"] == true && self.volumes.contains(text(&mount["Name"])))
        };
        let running = self.docker.get("/containers/json").await?;
        let writer = items(&running).find(is_writer);
        writer.map_or(Ok(()), |other| {
            Err(refused(
                format!("{} also writes its volumes", text(&other["Names"][0])),
                "stop that container first",
            ))
        })
    }

    pub(super) async fn copy_images(&self, client: &mut Client, out: Output) -> Result<(), Failed> {
        for id in BTreeSet::from_iter(self.images.values()) {
            let archive = SyncIoBridge::new(StreamReader::new(
                self.docker.download(&format!("/images/{id}/get")).await?,
            ));
            let loaded = transfer::upload(
                "/v1/images/load",
                None,
                move |to| transfer::copy(archive, to),
                client,
                out,
            )
            .await?;
            for ((name, _), image) in self
                .images
                .iter()
                .filter(|(_, own)| *own == id)
                .zip(loaded.images.first().into_iter().cycle())
            {
                client
                    .post_slowly(&format!(
                        "/v1/images/tag?name={}&to={}",
                        segment(&image.id.to_string()),
                        segment(name)
                    ))
                    .await?;
                out.note(&format!("image {name}: copied"));
            }
        }
        Ok(())
    }

    async fn post(&self, container: &Value, action: &str, body: Value) -> Result<(), Failed> {
        Ok(self
            .docker
            .call(Method::POST, &format!("/containers/{}/{action}", text(&container["Id"])), body)
            .await
            .map(drop)?)
    }

    /// Docker would start a stopped container with `always` after a reboot.
    async fn replace_always(&self, container: &Value, policy: &str) -> Result<(), Failed> {
        match container["HostConfig"]["RestartPolicy"]["Name"] == "always" {
            true => {
                self.post(container, "update", json!({"RestartPolicy": {"Name": policy}})).await
            }
            false => Ok(()),
        }
    }

    pub(super) fn running(&self) -> impl Iterator<Item = &Value> {
        let was_stopped = |container: &Value| {
            self.was_interrupted
                && container["HostConfig"]["RestartPolicy"]["Name"] == "unless-stopped"
        };
        self.containers.iter().filter(move |container| {
            container["State"]["Running"] == true || was_stopped(container)
        })
    }

    pub(super) async fn has_volume(&self, name: &str) -> bool {
        self.docker.get(&format!("/volumes/{name}")).await.is_ok()
    }

    fn last_start(&self) -> String {
        self.containers
            .iter()
            .map(|container| text(&container["State"]["StartedAt"]))
            .max()
            .unwrap_or_default()
            .to_owned()
    }

    pub(super) async fn has_run_since(&self, marker: &str) -> Result<bool, Failed> {
        Ok(self.docker.get(&format!("/volumes/{marker}")).await?["Labels"]["last-start"]
            != self.last_start())
    }

    /// Records the import's step in Docker, so that it can be repeated after a power cut.
    pub(super) async fn mark(
        &self,
        deployment: &Deployment,
        step: Option<&String>,
    ) -> Result<(), Failed> {
        if let Some(name) = step {
            self.docker
                .call(
                    Method::POST,
                    "/volumes/create",
                    json!({"Name": name, "Labels": {"last-start": self.last_start()}}),
                )
                .await?;
        }
        for other in import_markers(&deployment.view.summary.name)
            .iter()
            .filter(|other| Some(*other) != step)
        {
            self.docker
                .call(Method::DELETE, &format!("/volumes/{other}?force=1"), Value::Null)
                .await?;
        }
        // Docker syncs its database of volumes, but not their directories.
        let root = self.docker.get("/info").await?;
        let _unreadable = Path::new(text(&root["DockerRootDir"]))
            .ancestors()
            .find_map(|path| std::fs::File::open(path).ok())
            .map(rustix::fs::syncfs);
        Ok(())
    }

    pub(super) async fn stop(&self, out: Output) -> Result<(), Failed> {
        for container in self.containers.iter().rev() {
            out.note(&format!("{}: stopping in Docker", label(container, SERVICE_LABEL)));
            if let Some(hooks) = self.hooks.get(label(container, SERVICE_LABEL))
                && !hooks.pre_stop.is_empty()
                && matches!(text(&container["State"]["Status"]), "running" | "paused")
            {
                if container["State"]["Paused"] == true {
                    self.post(container, "unpause", Value::Null).await?;
                }
                hooks::run(&self.docker, text(&container["Id"]), &hooks.pre_stop).await?;
            }
            self.replace_always(container, "unless-stopped").await?;
            self.post(container, "stop", Value::Null).await?;
        }
        Ok(())
    }

    /// One failure does not keep the others stopped.
    pub(super) async fn start(&self) -> Result<(), Failed> {
        let mut result = Ok(());
        for container in &self.containers {
            result = result.and(self.replace_always(container, "always").await);
        }
        for container in self.running() {
            // An interrupted stop may still be under way.
            result = result.and(self.post(container, "restart", Value::Null).await);
            if let Some(hooks) = self.hooks.get(label(container, SERVICE_LABEL)) {
                let id = text(&container["Id"]);
                let ran = hooks::run(&self.docker, id, &hooks.post_start).await;
                result = result.and(ran.map_err(Failed::from));
            }
        }
        result
    }

    pub(super) fn check_running(&self, deployment: &Deployment) -> Result<(), Failed> {
        let mut failed = deployment.view.jobs.iter().filter(|job| {
            job.view.state == starling_core::view::JobState::Failed
                || job
                    .tasks
                    .iter()
                    .any(|task| task.view.is_crashing(starling_agent::host::clock::wall_now()))
        });
        let failed = failed.find(|job| {
            self.running().any(|container| label(container, SERVICE_LABEL) == job.service)
        });
        failed.map_or(Ok(()), |job| {
            Err(refused(
                format!("{} has failed", job.service),
                "try it with `starling compose up` to see its output",
            ))
        })
    }

    /// Docker reads a volume only through a container. This one is never started.
    pub(super) async fn copy_volume(
        &self,
        name: &str,
        deployment: &Deployment,
        client: &mut Client,
    ) -> Result<(), Failed> {
        let images = self.docker.get("/images/json").await?;
        let mount = json!({"Type": "volume", "Source": name, "Target": "/.volume", "ReadOnly": true, "VolumeOptions": {"NoCopy": true}});
        let config = json!({"Image": images[0]["Id"], "Cmd": ["none"], "HostConfig": {"Mounts": [mount], "NetworkMode": "none"}});
        let reader = format!(
            "/containers/{}",
            text(&self.docker.call(Method::POST, "/containers/create", config).await?["Id"])
        );
        let copied = async {
            let archive =
                self.docker.download(&format!("{reader}/archive?path=/.volume/.")).await?;
            client
                .upload(
                    &format!("{}/import?replace=true", deployment.volume_route(name)),
                    archive,
                    Patience::Unlimited,
                )
                .await?
                .next()
                .await
        };
        let copied = copied.await;
        // `v` deletes only the volumes that its image declares, because the other is mounted by name.
        self.docker.call(Method::DELETE, &format!("{reader}?v=1"), Value::Null).await?;
        copied.map(drop)
    }
}
