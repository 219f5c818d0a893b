//! A client for the Docker daemon of this host, whose projects must not run twice.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use axum::body::Body;
use futures::stream::BoxStream;
use futures::{StreamExt as _, TryStreamExt as _};
use gossip_core::spec::{JobSpec, PROJECT_LABEL};
use hyper::{Method, Request, StatusCode, header};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use starling_api::file::project::{DIRECTORY_LABEL, Home, ProjectView};
use starling_api::file::storage::{Original, Parts, volume_part};
use starling_api::frameworks::kubernetes::items;
use starling_api::types::Complaint;

use super::grants::resolve;

const SOCKET: &str = "/run/docker.sock";
const CHECK_WITHIN: Duration = Duration::from_secs(20);
const REPLY_BYTES_MAX: usize = 64 << 20;

#[derive(Clone, Debug)]
pub struct Dockerd(PathBuf);

/// What a project is about to use.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub struct Start {
    project: String,
    directory: Option<PathBuf>,
    paths: Vec<PathBuf>,
    new_volumes: BTreeSet<String>,
    pub is_import: bool,
}

impl Start {
    pub fn of(project: &ProjectView, home: &Home, specs: &[&JobSpec], parts: &Parts) -> Self {
        let mut paths =
            Vec::from_iter(specs.iter().flat_map(|spec| spec.written_paths()).map(PathBuf::from));
        let mut new_volumes = BTreeSet::from_iter(
            specs
                .iter()
                .flat_map(|spec| &spec.groups)
                .flat_map(|group| group.volumes())
                .map(|(name, _)| name.to_owned()),
        );
        for original in parts.values().filter_map(|part| part.original.clone()) {
            match original {
                Original::Volume(name) => _ = new_volumes.insert(name),
                Original::Path(_, path) => paths.push(path),
            }
        }
        new_volumes.retain(|name| {
            !project.volumes.contains(name) && !project.layout.has(&volume_part(name))
        });
        Self {
            project: project.summary.name.clone(),
            directory: home.directory.clone(),
            paths,
            new_volumes,
            is_import: false,
        }
    }
}

/// Docker has a volume of the first name while an import copies, and of the second while it starts.
pub fn import_markers(project: &str) -> [String; 2] {
    ["copying", "starting"].map(|step| format!("starling-import.{step}.{project}"))
}

fn failed(why: impl ToString) -> Complaint {
    Complaint::new("docker", "a request to the Docker daemon failed")
        .because(why)
        .hint("check it with `docker ps`, or stop it")
}

impl Dockerd {
    /// `None` if nothing listens there, or if Starling does.
    async fn at(socket: PathBuf) -> Option<Self> {
        let docker = Self(socket);
        // A daemon that hangs may still have containers.
        let Ok(version) = tokio::time::timeout(CHECK_WITHIN, docker.get("/version")).await else {
            return Some(docker);
        };
        let is_own = version.ok()?["Platform"]["Name"]
            .as_str()
            .is_some_and(|name| name.starts_with("Starling"));
        (!is_own).then_some(docker)
    }

    pub async fn of_host() -> Option<Self> {
        Self::at(SOCKET.into()).await
    }

    /// Whether `DOCKER_HOST` is unset, or names the host's daemon.
    pub fn is_default() -> bool {
        let host = std::env::var("DOCKER_HOST").unwrap_or_default();
        host.is_empty()
            || host
                .strip_prefix("unix://")
                .is_some_and(|path| resolve(path.as_ref()) == resolve(SOCKET.as_ref()))
    }

    /// The one that `DOCKER_HOST` names, if that is another, or else this user's rootless one.
    pub async fn of_user() -> Option<Self> {
        let socket = match std::env::var("DOCKER_HOST") {
            Ok(host) => PathBuf::from(host.strip_prefix("unix://")?),
            Err(_) => Path::new(&std::env::var_os("XDG_RUNTIME_DIR")?).join("docker.sock"),
        };
        Self::at(Some(socket).filter(|socket| resolve(socket) != resolve(SOCKET.as_ref()))?).await
    }

    async fn send(&self, method: Method, path: &str, body: Value) -> Result<Body, Complaint> {
        let stream = TokioIo::new(tokio::net::UnixStream::connect(&self.0).await.map_err(failed)?);
        let (mut sender, connection) =
            hyper::client::conn::http1::handshake(stream).await.map_err(failed)?;
        tokio::spawn(connection);
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header(header::HOST, "docker")
            .header(header::CONTENT_TYPE, "application/json");
        let body = if body.is_null() { Body::empty() } else { body.to_string().into() };
        let (head, body) = sender
            .send_request(request.body(body).map_err(failed)?)
            .await
            .map_err(failed)?
            .into_parts();
        if head.status.is_success() || head.status == StatusCode::NOT_MODIFIED {
            return Ok(Body::new(body));
        }
        Err(failed(
            json(Body::new(body)).await?["message"].as_str().unwrap_or(head.status.as_str()),
        ))
    }

    pub async fn call(&self, method: Method, path: &str, body: Value) -> Result<Value, Complaint> {
        json(self.send(method, path, body).await?).await
    }

    pub async fn get(&self, path: &str) -> Result<Value, Complaint> {
        self.call(Method::GET, path, Value::Null).await
    }

    pub async fn download(
        &self,
        path: &str,
    ) -> Result<BoxStream<'static, io::Result<bytes::Bytes>>, Complaint> {
        Ok(self
            .send(Method::GET, path, Value::Null)
            .await?
            .into_data_stream()
            .map_err(io::Error::other)
            .boxed())
    }

    /// Refuses a second writer. Returns warnings of volumes that would start empty.
    pub async fn check(&self, start: &Start) -> Result<Vec<String>, Complaint> {
        let both = futures::future::try_join(self.get("/containers/json"), self.get("/volumes"));
        let (running, volumes) =
            tokio::time::timeout(CHECK_WITHIN, both).await.map_err(failed)??;
        let volumes =
            Vec::from_iter(items(&volumes["Volumes"]).filter_map(|volume| volume["Name"].as_str()));
        if !start.is_import
            && let Some(marker) = import_markers(&start.project)
                .into_iter()
                .find(|marker| volumes.contains(&&**marker))
        {
            return Err(Complaint::new("cannot_import", "an import of this project has not finished").hint(format!("run `starling compose import` again, or give it up with `docker volume rm {marker}`")));
        }
        let (paths, directory) = (
            Vec::from_iter(start.paths.iter().map(|path| resolve(path))),
            start.directory.as_deref().map(resolve),
        );
        let is_rival = |container: &&Value| {
            let path = |value: &Value| value.as_str().map(|path| resolve(path.as_ref()));
            let is_namesake = container["Labels"][PROJECT_LABEL] == start.project;
            let written = items(&container["Mounts"])
                .filter(|mount| mount["RW"] == true)
                .filter_map(|mount| path(&mount["Source"]));
            // Applications may share other directories on purpose, such as those for media.
            let mut own = written.filter(|source| {
                is_namesake || directory.as_ref().is_some_and(|own| source.starts_with(own))
            });
            (is_namesake
                && directory.is_some()
                && path(&container["Labels"][DIRECTORY_LABEL]) == directory)
                || own.any(|source| {
                    paths.iter().any(|path| path.starts_with(&source) || source.starts_with(path))
                })
        };
        if let Some(container) = items(&running).find(is_rival) {
            return Err(Complaint::new("docker_running", "Docker runs this project, or writes its files")
                .because(format!("it has the container {}", container["Names"][0].as_str().unwrap_or_default().trim_start_matches('/')))
                .hint("`starling compose import` takes it over with its data; or stop it with `docker compose stop`"));
        }
        let empty = start.new_volumes.iter().filter(|name| volumes.contains(&name.as_str()));
        Ok(empty.map(|name| format!("the volume {name} starts empty, although Docker has one; `starling compose import` instead of a first `up` brings its data")).collect())
    }
}

/// Null for an empty reply.
async fn json(body: Body) -> Result<Value, Complaint> {
    let bytes = axum::body::to_bytes(body, REPLY_BYTES_MAX).await.map_err(failed)?;
    if bytes.is_empty() { Ok(Value::Null) } else { serde_json::from_slice(&bytes).map_err(failed) }
}
