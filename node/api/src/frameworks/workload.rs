//! The command and container that Mesos tasks and Marathon apps have in common, as a `TaskSpec`.

mod container;

use std::collections::BTreeMap;

use gossip_core::container::{MountSpec, normalize_path};
use gossip_core::object::Kind;
use gossip_core::object_ref::ObjectRef;
use gossip_core::resources::Resources;
use gossip_core::spec::{Download, Program, Sandbox, Streams, TaskSpec, Treatment};

pub(super) use self::container::{Container, protocols};
use super::json::{Bad, amount, invalid};
use super::mesos::resources::MIB;

#[derive(Debug, Default)]
pub(super) struct Workload {
    /// Replaces the image's entrypoint.
    pub(super) program: Option<String>,
    pub(super) arguments: Vec<String>,
    pub(super) user: Option<String>,
    pub(super) env: BTreeMap<String, String>,
    pub(super) ulimits: BTreeMap<String, String>,
    pub(super) has_terminal: bool,
    pub(super) container: Option<Container>,
    resources: Resources,
    cpu_limit: Option<u64>,
    memory_limit: Option<u64>,
    mounts: Vec<MountSpec>,
    secrets: Vec<ObjectRef>,
    downloads: Vec<Download>,
}

/// What the agent tells `starling fetcher` to put into its working directory.
#[derive(Debug, serde::Serialize, serde::Deserialize)]
pub struct FetchOrder {
    pub downloads: Vec<Download>,
    /// The node's certificate authorities.
    pub ca_bundle: Option<std::path::PathBuf>,
    /// Whether a container of another user reads the files next.
    pub shares: bool,
}

impl FetchOrder {
    /// It is passed as JSON in this variable, because a URL may hold a password.
    pub const VARIABLE: &str = "STARLING_FETCH";
}

pub(super) struct Uri<'a> {
    pub(super) uri: &'a str,
    pub(super) file: Option<&'a str>,
    pub(super) executable: Option<bool>,
    pub(super) extract: Option<bool>,
}

/// A relative path of a container is in its sandbox.
fn in_container(path: &str) -> String {
    if path.starts_with('/') {
        path.to_owned()
    } else {
        format!("{}/{path}", super::CONTAINER_SANDBOX)
    }
}

impl Workload {
    pub(super) fn new(resources: Resources) -> Self {
        Self {
            resources,
            memory_limit: Some(resources.memory_bytes).filter(|bytes| *bytes > 0),
            ..Self::default()
        }
    }

    /// Limits `cpus` or `mem`, which may be infinite.
    pub(super) fn set_limit(&mut self, name: &str, value: f64) -> Result<(), Bad> {
        let (limit, per_unit, reserved) = match name {
            "cpus" => (&mut self.cpu_limit, 1000, self.resources.cpu_milli),
            "mem" => (&mut self.memory_limit, MIB, self.resources.memory_bytes),
            _ => {
                return Err(invalid(
                    "limits",
                    format!("{name:.64} cannot be limited; use cpus or mem"),
                ));
            }
        };
        match amount("limits", value, per_unit)? {
            units if units < reserved => {
                return Err(invalid("limits", format!("{name} is below what the task reserves")));
            }
            units => *limit = value.is_finite().then_some(units),
        }
        Ok(())
    }

    pub(super) fn run_in_shell(&mut self, line: &str) {
        self.program = Some("/bin/sh".to_owned());
        self.arguments = vec!["-c".to_owned(), line.to_owned()];
    }

    /// An absolute source is a path of the host, any other a named volume.
    pub(super) fn mount(&mut self, source: &str, target: &str, read_only: bool) {
        let (target, options) = (in_container(target), Default::default());
        self.mounts.push(match source.starts_with('/') {
            true => MountSpec::Bind { source: source.to_owned(), target, read_only, options },
            false => MountSpec::Volume { name: source.to_owned(), target, read_only, options },
        });
    }

    pub(super) fn secret_variable(&mut self, source: &str, variable: &str) {
        self.secrets.push(ObjectRef { env: true, ..secret(source, variable.to_owned()) });
    }

    pub(super) fn secret_file(&mut self, source: &str, path: &str) {
        self.secrets.push(secret(source, normalize_path(&in_container(path))));
    }

    pub(super) fn download(
        &mut self,
        Uri { uri, file, executable, extract }: Uri<'_>,
    ) -> Result<(), Bad> {
        let source = ["file://localhost", "file://"]
            .iter()
            .find_map(|prefix| uri.strip_prefix(prefix))
            .unwrap_or(uri)
            .trim_start();
        if !["/", "http://", "https://", "ftp://"].iter().any(|prefix| source.starts_with(prefix)) {
            return Err(invalid("uri", "use an http, https, ftp or file URI"));
        }
        let path = source.split(['?', '#']).next().unwrap_or_default();
        let file = file
            .filter(|file| !file.is_empty())
            .or(path.trim_end_matches('/').rsplit('/').next())
            .unwrap_or_default();
        let ends = |endings: &[&str]| endings.iter().any(|ending| file.ends_with(ending));
        let treatment = match () {
            () if executable == Some(true) => Treatment::Executable,
            () if extract == Some(false) => Treatment::Keep,
            () if ends(&[".tar", ".tgz", ".tar.gz", ".tbz2", ".tar.bz2", ".txz", ".tar.xz"]) => {
                Treatment::Tar
            }
            () if ends(&[".zip"]) => Treatment::Zip,
            () if ends(&[".gz"]) => Treatment::Gunzip,
            () => Treatment::Keep,
        };
        self.downloads.push(Download {
            source: source.to_owned(),
            file: file.trim_start_matches("./").to_owned(),
            treatment,
        });
        Ok(())
    }

    /// The caller sets the checks.
    pub(super) fn task(mut self) -> Result<TaskSpec, Bad> {
        let has_files = self.container.is_none() && self.secrets.iter().any(|secret| !secret.env);
        let runs_fetched = self.program.is_some() && !self.downloads.is_empty();
        let is_workdir =
            self.container.as_ref().is_some_and(|own| own.starts_in_sandbox || runs_fetched);
        let mut task = if let Some(container) = self.container {
            let mut task = container.task(self.memory_limit)?;
            if let Program::Container(own) = &mut task.run {
                own.entrypoint =
                    self.program.map(|program| vec![program]).or(own.entrypoint.take());
                own.argv = self.arguments;
                own.mounts.append(&mut self.mounts);
                own.user = own.user.take().or(self.user);
            }
            task
        } else {
            let program = self.program.ok_or_else(|| invalid("command", "it names no program"))?;
            let argv = [program].into_iter().chain(self.arguments).collect();
            TaskSpec::of(Program::Process { argv, directory: None, user: self.user, files: None })
        };
        task.env.extend(self.env);
        task.ulimits.extend(self.ulimits);
        task.object_refs.extend(self.secrets);
        task.resources = self.resources;
        task.limits.cpu_milli = task.limits.cpu_milli.or(self.cpu_limit);
        task.limits.memory_bytes = task.limits.memory_bytes.or(self.memory_limit);
        let sandbox = Sandbox { downloads: self.downloads, is_workdir, volumes: self.mounts };
        task.sandbox = (has_files || sandbox != Sandbox::default()).then(|| sandbox.into());
        if self.has_terminal {
            task.streams = Streams::Terminal;
        }
        Ok(task)
    }
}

/// The path `/db/password` names the secret `db_password`.
fn secret(path: &str, target: String) -> ObjectRef {
    let source = path.trim_start_matches('/').replace('/', "_");
    ObjectRef { kind: Kind::Secret, source, target, env: false, version: None, access: None }
}
