//! The command and container that Mesos tasks and Marathon apps have in common, as a `TaskSpec`.

use std::collections::BTreeMap;

use gossip_core::container::{MountSpec, NetworkSpec, PortSpec};
use gossip_core::spec::{JobKind, JobSpec, Program, TaskSpec};
use serde_json::{Map, Value, json};

use super::json::{Bad, Field};
use crate::file::{self, build::self_contained};

const URIS_MAX: usize = 64;

/// Downloads as the task's user, under the task's limits. Its arguments are (source, file, action)
/// for each URI, then `--` and the command, so no user text is ever parsed by the shell.
const FETCH: &str = r#"set -e; cd "$MESOS_SANDBOX"
while [ "$1" != -- ]; do
  mkdir -p "${2%/*}"
  case $1 in
    /*) cp "$1" "$2";;
    *) if command -v curl >/dev/null; then curl -gfsSL -o "$2" "$1"; else wget -qO "$2" "$1"; fi;;
  esac
  case $3 in
    executable) chmod +x "$2";; tar*) tar "-xo${3#tar}f" "$2";;
    zip) unzip -qo "$2";; gz) gunzip -f "$2";;
  esac
  shift 3
done
shift; exec "$@""#;

#[derive(Debug, Default)]
pub(super) struct Workload {
    /// Replaces the image's entrypoint.
    pub(super) program: Option<String>,
    pub(super) arguments: Vec<String>,
    pub(super) user: Option<String>,
    pub(super) env: BTreeMap<String, String>,
    pub(super) container: Option<Container>,
    /// The arguments of `FETCH`.
    downloads: Vec<String>,
}

#[derive(Debug, Default)]
pub(super) struct Container {
    pub(super) image: String,
    pub(super) hostname: Option<String>,
    pub(super) network: NetworkSpec,
    pub(super) ports: Vec<PortSpec>,
    pub(super) mounts: Vec<MountSpec>,
    /// Flags of `docker run`, as fields of a job request.
    flags: Map<String, Value>,
}

impl Container {
    /// Reads what Mesos and Marathon spell alike.
    pub(super) fn of_docker(docker: &Field<'_>, always_pulls: bool) -> Result<Self, Bad> {
        let mut flags = Map::new();
        for parameter in docker.list("parameters")? {
            let key = parameter.require("key")?.as_text()?.replace('-', "_");
            let value = parameter.text("value")?.unwrap_or_default();
            if ["image", "command", "exec", "cpus", "memory", "gpus"].contains(&key.as_str()) {
                return Err(parameter.invalid(format!("{key} cannot be set by a parameter")));
            }
            match (flags.entry(key).or_insert(json!([])), value.parse::<bool>()) {
                (Value::Array(values), Err(_)) => values.push(value.into()),
                (slot, flag) => *slot = flag.unwrap_or(true).into(),
            }
        }
        if docker.flag("privileged")? == Some(true) {
            flags.insert("privileged".to_owned(), true.into());
        }
        if always_pulls {
            flags.insert("pull".to_owned(), "always".into());
        }
        Ok(Self { flags, network: NetworkSpec::Host, ..Self::default() })
    }

    /// An absolute source is a path of the host, any other a named volume.
    pub(super) fn mount(&mut self, source: &str, target: &str, read_only: bool) {
        let target = match target.starts_with('/') {
            true => target.to_owned(),
            false => format!("{}/{target}", super::CONTAINER_SANDBOX),
        };
        let options = Default::default();
        self.mounts.push(match source.starts_with('/') {
            true => MountSpec::Bind { source: source.to_owned(), target, read_only, options },
            false => MountSpec::Volume { name: source.to_owned(), target, read_only, options },
        });
    }
}

impl Workload {
    pub(super) fn run_in_shell(&mut self, line: &str) {
        self.program = Some("/bin/sh".to_owned());
        self.arguments = vec!["-c".to_owned(), line.to_owned()];
    }

    pub(super) fn download(
        &mut self,
        at: &Field<'_>,
        uri: &str,
        file: Option<&str>,
    ) -> Result<(), Bad> {
        let source = uri.strip_prefix("file://").unwrap_or(uri);
        if !["/", "http://", "https://", "ftp://"].iter().any(|it| source.starts_with(it)) {
            return Err(at.invalid("use an http, https, ftp or file URI"));
        }
        let path = source.split(['?', '#']).next().unwrap_or_default();
        let file = file.or(path.rsplit('/').next()).unwrap_or_default();
        if file.split('/').any(|part| ["", ".", ".."].contains(&part)) {
            return Err(at.invalid(format!("{file:?} is not a file name inside the sandbox")));
        }
        if self.downloads.len() >= URIS_MAX * 3 {
            return Err(at.invalid(format!("a task has at most {URIS_MAX} URIs")));
        }
        let flag = |name| if at.value.is_object() { at.flag(name) } else { Ok(None) };
        let ends = |endings: &[&str]| endings.iter().any(|it| file.ends_with(it));
        let action = match () {
            () if flag("executable")? == Some(true) => "executable",
            () if flag("extract")? == Some(false) => "keep",
            // The suffix is a flag of tar, because BusyBox may not detect the compression.
            () if ends(&[".tar"]) => "tar",
            () if ends(&[".tgz", ".tar.gz"]) => "tarz",
            () if ends(&[".tbz2", ".tar.bz2"]) => "tarj",
            () if ends(&[".txz", ".tar.xz"]) => "tarJ",
            () if ends(&[".zip"]) => "zip",
            () if ends(&[".gz"]) => "gz",
            () => "keep",
        };
        self.downloads.extend([source.to_owned(), format!("./{file}"), action.to_owned()]);
        Ok(())
    }

    /// The caller sets resources, limits and checks.
    pub(super) fn task(mut self, at: &Field<'_>) -> Result<TaskSpec, Bad> {
        if !self.downloads.is_empty() {
            let program = self.program.replace("/bin/sh".to_owned());
            let program =
                program.ok_or_else(|| at.invalid("URIs need a command, not the image's own"))?;
            let fetch = ["-c", FETCH, "fetch"].map(str::to_owned).into_iter().chain(self.downloads);
            self.arguments =
                fetch.chain(["--".to_owned(), program]).chain(self.arguments).collect();
        }
        let Some(container) = self.container else {
            let program = self.program.ok_or_else(|| at.invalid("it has no command"))?;
            let argv = [program].into_iter().chain(self.arguments).collect();
            let run = Program::Process { argv, directory: None, user: self.user, files: None };
            return Ok(TaskSpec { env: self.env, ..TaskSpec::of(run) });
        };
        let mut task = from_flags(&container).map_err(|why| at.invalid(why))?;
        task.env.extend(self.env);
        if let Program::Container(it) = &mut task.run {
            it.entrypoint = self.program.map(|program| vec![program]).or(it.entrypoint.take());
            it.argv = self.arguments;
            it.hostname = container.hostname.or(it.hostname.take());
            it.user = it.user.take().or(self.user);
            if !container.flags.contains_key("network") {
                it.network = container.network;
            }
            it.ports.extend(container.ports);
            it.mounts.extend(container.mounts);
        }
        Ok(task)
    }
}

fn from_flags(container: &Container) -> Result<TaskSpec, String> {
    let mut fields = container.flags.clone();
    fields.insert("image".to_owned(), container.image.clone().into());
    // Labels of a Docker container have no effect on it.
    fields.remove("label");
    let job = file::table("parameters", Some("task"), fields.into())
        .and_then(|table| self_contained(table, |_| Ok(())))
        .map_err(|it| it.one_line())?;
    let task = job.spec.groups.first().and_then(|it| it.tasks.first()).cloned();
    let is_all = |task: &TaskSpec| {
        task.restart.is_none()
            && job.spec == JobSpec::of_task(job.spec.name.clone(), JobKind::Batch, 1, task.clone())
    };
    task.filter(is_all)
        .ok_or_else(|| "parameters cannot set replicas, restarts or placement".to_owned())
}

/// One mapping for each protocol of a list such as `udp,tcp`.
pub(super) fn port_mappings(
    at: &Field<'_>,
    host: u16,
    container: u16,
) -> Result<Vec<PortSpec>, Bad> {
    let protocols = at.text("protocol")?.unwrap_or("tcp").to_lowercase();
    let mapping = |protocol: &str| match protocol {
        "tcp" | "udp" => Ok(PortSpec { host_ip: None, host, container, udp: protocol == "udp" }),
        other => Err(at.invalid(format!("protocol {other} is not supported; use tcp or udp"))),
    };
    protocols.split(',').map(mapping).collect()
}
