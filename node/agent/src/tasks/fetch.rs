//! Fetches a task's URIs before it starts.
//!
//! The agent opens no URI. It runs `starling fetcher` as a copy of the task, with the same user,
//! limits, mounts and network. For a container, a plain process first copies the node's files.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use gossip_core::fact::TaskEnd;
use gossip_core::spec::{Download, Program, Treatment};
use runtime::{Access, Container, LogRecord, LogRequest, Mount, Network, Place, Runtime, TaskId};
use starling_api::frameworks::CONTAINER_SANDBOX;
use starling_api::frameworks::workload::FetchOrder;
use starling_core::effect::Launch;
use tokio_util::sync::CancellationToken;

use super::{Launcher, machine};
use crate::host::launch::naming;
use crate::host::launch::request::{self, Here};

/// The suffixes of the two fetchers' task ids. No sidecar can have such a name.
const FETCH: &str = ".fetch";
const COPY: &str = ".copy";
/// Where a fetcher's container has what it needs of the node.
const INSIDE: &str = "/dev/.fetcher";
/// Enough for the largest standard xz dictionary, also if the task is smaller.
const MEMORY_MIN: u64 = 96 << 20;
const CA_BUNDLES: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

fn failed(why: impl std::fmt::Display) -> TaskEnd {
    TaskEnd::NotStarted {
        code: 125,
        reason: naming::short(&format!("cannot fetch its URIs: {why}")),
    }
}

fn name(task: &TaskId, suffix: &str) -> Result<TaskId, TaskEnd> {
    format!("{task}-{suffix}").parse().map_err(failed)
}

pub(super) async fn run(
    runtime: &Runtime,
    (launch, here): (&Launch, &Here),
    task: &mut runtime::Launch,
    stop: &CancellationToken,
) -> Result<(), TaskEnd> {
    let own_bundle = std::env::var_os("SSL_CERT_FILE").map(PathBuf::from);
    let ca_bundle = own_bundle
        .into_iter()
        .chain(CA_BUNDLES.map(PathBuf::from))
        .find_map(|path| path.canonicalize().ok());
    let mut order =
        FetchOrder { downloads: launch.task.downloads().to_vec(), ca_bundle, shares: false };
    let mut fetcher = runtime::Launch { id: name(&task.id, FETCH)?, ..task.clone() };
    let mut command = vec!["/proc/self/exe".to_owned()];
    fetcher.directory = None;
    if let Place::Container(container) = &mut fetcher.place {
        let downloads = take_local(&mut order.downloads);
        if !downloads.is_empty() {
            let mut process = launch.clone();
            (process.task.run, process.gpus) =
                (Program::process(command.clone(), None), Vec::new());
            process.task.env.clear();
            let copier = request::of(&process, here, name(&task.id, COPY)?, &Default::default())
                .await
                .map_err(failed)?;
            bind(
                container,
                &copier.id.scratch(&runtime.directory().canonicalize().map_err(failed)?),
                "files",
            );
            execute(
                runtime,
                (copier, command),
                &FetchOrder { downloads, ca_bundle: None, shares: true },
                stop,
            )
            .await?;
        }
        order.ca_bundle = order.ca_bundle.map(|path| bind(container, &path, "ca.pem").into());
        command = mount_program(container).map_err(failed)?;
        container.layer = None;
        if let Network::Bridge { publish } = &mut container.network {
            publish.clear();
        }
        fetcher.directory = Some(CONTAINER_SANDBOX.into());
    }
    if let Place::Process(process) = &mut task.place {
        (process.inherits, process.files) = (Some(fetcher.id.clone()), None);
    }
    execute(runtime, (fetcher, command), &order, stop).await
}

/// Returns the copies to make of the node's files, and points their downloads at those.
fn take_local(downloads: &mut [Download]) -> Vec<Download> {
    let local = downloads.iter_mut().filter(|download| download.is_local()).enumerate();
    local
        .map(|(number, download)| Download {
            source: std::mem::replace(&mut download.source, format!("{INSIDE}/files/{number}")),
            file: number.to_string(),
            treatment: Treatment::Keep,
        })
        .collect()
}

fn bind(container: &mut Container, source: &Path, name: &str) -> String {
    let target = format!("{INSIDE}/{name}");
    container.mounts.push(Mount::Bind {
        source: source.into(),
        target: (&target).into(),
        access: Access::Read,
    });
    target
}

/// Mounts this program with its loader and libraries, and returns the command that starts it.
fn mount_program(container: &mut Container) -> std::io::Result<Vec<String>> {
    // An upgrade may have replaced a file.
    let current = |path: &str| PathBuf::from(path.trim_end_matches(" (deleted)"));
    let program =
        bind(container, &current(&std::env::current_exe()?.to_string_lossy()), "starling");
    let maps = std::fs::read_to_string("/proc/self/maps")?;
    let code = maps.lines().filter(|line| line.contains(" r-xp "));
    let files: BTreeSet<_> =
        code.filter_map(|line| Some(current(&line[line.find('/')?..]))).collect();
    let starts = |path: &Path, prefix| {
        path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(prefix))
    };
    let Some(loader) = files.iter().find(|path| starts(path, "ld-")) else {
        return Ok(vec![program]);
    };
    let directories: BTreeSet<_> =
        files.iter().filter(|path| starts(path, "lib")).filter_map(|path| path.parent()).collect();
    let inside: Vec<_> = directories
        .into_iter()
        .enumerate()
        .map(|(number, path)| bind(container, path, &format!("lib{number}")))
        .collect();
    Ok(vec![
        bind(container, loader, "ld.so"),
        "--library-path".to_owned(),
        inside.join(":"),
        program,
    ])
}

async fn execute(
    runtime: &Runtime,
    (like, command): (runtime::Launch, Vec<String>),
    order: &FetchOrder,
    stop: &CancellationToken,
) -> Result<(), TaskEnd> {
    let runtime::Launch { id, mut env, env_files, directory, mut limits, place, .. } = like;
    env.retain(|name, _| !name.starts_with("LD_"));
    env.insert(FetchOrder::VARIABLE.to_owned(), serde_json::to_string(order).map_err(failed)?);
    limits.memory_max = limits.memory_max.map(|bytes| bytes.max(MEMORY_MIN));
    let argv = command.into_iter().chain(["fetcher".to_owned()]);
    // An earlier agent may have started it.
    remove(runtime, &id).await;
    let fetcher = runtime::Launch {
        env,
        env_files,
        directory,
        limits,
        place,
        ..runtime::Launch::new(id.clone(), argv)
    };
    runtime.launch(fetcher).await.map_err(|error| failed(starling_api::text::chain(&error)))?;
    match stop.run_until_cancelled(machine::end_of(runtime, &id)).await {
        Some(Some(0)) => Ok(()),
        Some(code) => {
            Err(failed(message(runtime, &id).await.unwrap_or_else(|| {
                format!("the fetcher ended with status {}", code.unwrap_or(125))
            })))
        }
        None => {
            remove(runtime, &id).await;
            Err(TaskEnd::Lost { reason: "it was stopped while its URIs were fetched".to_owned() })
        }
    }
}

/// A fetcher prints only why it failed.
async fn message(runtime: &Runtime, id: &TaskId) -> Option<String> {
    let mut log = runtime.logs(id, LogRequest::default()).await.ok()?;
    loop {
        if let LogRecord::Output { bytes, .. } = log.next().await.ok()?? {
            return Some(super::health::shown(&String::from_utf8_lossy(&bytes)));
        }
    }
}

pub(super) async fn remove(runtime: &Runtime, id: &TaskId) {
    if runtime.tasks_with_prefix(id).is_empty() {
        return;
    }
    if runtime.stop(id, Duration::ZERO).await.is_ok() {
        machine::end_of(runtime, id).await;
    }
    if let Err(error) = runtime.remove(id).await {
        tracing::debug!(%id, %error, "cannot remove a fetcher's directory");
    }
}

/// Removes a task's fetchers, once the task has taken their files or will not start.
pub(super) fn clean_up(launcher: &Launcher, task: &TaskId) {
    let (runtime, ids) =
        (launcher.agent.runtime.clone(), [FETCH, COPY].map(|suffix| name(task, suffix)));
    launcher.agent.tasks.spawn(async move {
        for id in ids.iter().flatten() {
            remove(&runtime, id).await;
        }
    });
}
