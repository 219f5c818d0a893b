//! The sandbox of a framework's task: its environment, and reads that cannot leave it.
//!
//! A process's sandbox is its scratch directory. A container's is a volume that belongs to its job.
//! `stdout` and `stderr` stand for the task's log.

use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};

use axum::Json;
use axum::extract::State;
use gossip_core::id::JobId;
use gossip_core::moment::WallTime;
use gossip_core::spec::FrameworkTaskKind;
use runtime::{Access, LogRecord, LogRequest, LogStream, Mount, Place, TaskId};
use rustix::fs::{Mode, OFlags, ResolveFlags};
use starling_api::access::Role;
use starling_api::frameworks::{
    CONTAINER_SANDBOX, SandboxEntry, SandboxReply, SandboxRequest, marathon,
};
use starling_api::types::Complaint;
use starling_core::Core;
use starling_core::effect::Launch;
use starling_core::worker::frameworks::{SHUTDOWN_GRACE, slot};

use super::views;
use crate::peer::http::{Path, decode_reply};
use crate::service::error::{ErrorKind, ServiceError};
use crate::service::jobs::find;
use crate::service::{Principal, Service};
use crate::tasks::naming;

/// The most that one read returns, as in Mesos.
const READ_BYTES_MAX: usize = 64 << 10;
const ENTRIES_MAX: usize = 2000;
const STREAMS: [(&str, LogStream); 2] =
    [("stdout", LogStream::Stdout), ("stderr", LogStream::Stderr)];

/// The runtime takes a volume with this form of name for the job's own, and removes it with the job.
fn volume(job: &JobId, index: u32) -> String {
    format!("{job}-{index:032x}")
}

/// Gives a task of a framework or of a Marathon app its sandbox and Mesos's variables.
pub(crate) async fn provide(
    service: &Service,
    launch: &Launch,
    request: &mut runtime::Launch,
) -> io::Result<()> {
    let (task, id) = (&launch.task, &launch.id);
    if task.framework.is_none() && task.marathon.is_none() {
        return Ok(());
    }
    let sandbox = match &mut request.place {
        Place::Container(container) => {
            let (name, store) =
                (volume(&id.slot.job, id.slot.index), service.runtime.volume_store());
            let own = name.clone();
            crate::volumes::directories::create_unlisted(service, name.clone()).await?;
            // The image's user is not known here.
            let share = move || {
                io::Result::Ok(rustix::fs::fchmod(store.open(&own)?, Mode::from_raw_mode(0o1777))?)
            };
            tokio::task::spawn_blocking(share).await??;
            container.mounts.push(Mount::Volume {
                name,
                target: CONTAINER_SANDBOX.into(),
                access: Access::Write,
            });
            CONTAINER_SANDBOX.to_owned()
        }
        _ => request
            .id
            .scratch(&std::fs::canonicalize(&service.facts.data)?.join("run"))
            .display()
            .to_string(),
    };
    let mut env = vec![("MESOS_SANDBOX", sandbox.clone())];
    if let Some(app) = task.env.get("MARATHON_APP_ID").filter(|_| task.marathon.is_some()) {
        let ip =
            service.store.look(|core, _| core.state().node(&core.me()).map(views::node_ip)).await;
        env.extend(ip.ok().flatten().map(|ip| ("HOST", ip.to_string())));
        env.push((
            "MESOS_TASK_ID",
            marathon::task_id(app, id.epoch.tender, id.slot.index, launch.restarts),
        ));
    }
    if let Some(it) = &task.framework {
        env.extend([
            ("MESOS_FRAMEWORK_ID", it.framework.clone()),
            ("MESOS_EXECUTOR_ID", it.executor.clone()),
        ]);
        env.extend([
            ("MESOS_DIRECTORY", sandbox),
            ("MESOS_SLAVE_ID", service.facts.node.to_string()),
        ]);
        if it.kind == FrameworkTaskKind::Executor {
            let endpoint = super::endpoint(service).await?;
            env.extend([
                ("MESOS_AGENT_ENDPOINT", endpoint.to_string()),
                ("MESOS_SLAVE_PID", format!("slave(1)@{endpoint}")),
                (
                    "MESOS_EXECUTOR_SHUTDOWN_GRACE_PERIOD",
                    format!("{}secs", SHUTDOWN_GRACE.as_secs()),
                ),
            ]);
        }
    }
    for (name, value) in env.into_iter().filter(|it| !task.env.contains_key(it.0)) {
        request.env.insert(name.to_owned(), value);
    }
    Ok(())
}

fn missing(why: impl ToString) -> ServiceError {
    let complaint = Complaint::new("no_such_file", "the sandbox has no such file").because(why);
    ServiceError::new(ErrorKind::NotFound, complaint)
}

impl Service {
    /// Reads in the sandbox of a framework's task or executor, on whichever node it ran.
    pub async fn read_sandbox(
        &self,
        principal: &Principal,
        job: JobId,
        request: SandboxRequest,
    ) -> Result<SandboxReply, ServiceError> {
        principal.authorize(Role::Viewer, "read_sandbox")?;
        find::job(self, (principal, Role::Viewer), &job.to_string()).await?;
        let task = self.store.look(move |core, _| views::task_of(core, job)).await?;
        let node = task.ok_or_else(|| missing("no framework launched this job"))?.node;
        if node == self.facts.node {
            return read_here(self, job, request).await;
        }
        let path = format!("/v1/local/frameworks/sandboxes/{job}");
        let (status, body) =
            crate::peer::tell(self, node, &path, &request).await.map_err(|error| {
                let complaint =
                    Complaint::new("unreachable_node", "the task's node cannot be reached");
                ServiceError::new(ErrorKind::Upstream, complaint.because(error))
            })?;
        decode_reply(status, &body)
    }
}

/// `POST /v1/local/frameworks/sandboxes/{job}`.
pub(super) async fn local(
    State(service): State<Service>,
    Path(job): Path<JobId>,
    Json(request): Json<SandboxRequest>,
) -> Result<Json<SandboxReply>, ServiceError> {
    read_here(&service, job, request).await.map(Json)
}

async fn read_here(
    service: &Service,
    job: JobId,
    request: SandboxRequest,
) -> Result<SandboxReply, ServiceError> {
    let look = move |core: &Core, _| {
        let spec = core.state().spec_of(&job).filter(|(_, it)| it.framework_task().is_some())?.1;
        let task = naming::task_name((core.state().epochs(&slot(job)).next()?.tender, 1), None, 0)?;
        Some((task, spec.groups.first()?.tasks.first()?.run.container().is_some()))
    };
    let (task, is_container) =
        service.store.look(look).await?.ok_or_else(|| missing("the task is not known here"))?;
    let stream = STREAMS.iter().find(|it| it.0 == request.path).map(|it| it.1);
    if let Some((stream, (offset, length))) = stream.zip(request.range) {
        let (bytes, file_bytes) =
            output(service, &task, stream, (offset, length.min(READ_BYTES_MAX))).await?;
        return Ok(SandboxReply::Data { text: String::from_utf8_lossy(&bytes).into(), file_bytes });
    }
    let (store, scratch) =
        (service.runtime.volume_store(), task.scratch(&service.facts.data.join("run")));
    let is_top = request.path.is_empty();
    let work = move || {
        let root = if is_container {
            store.open(&volume(&job, 1))
        } else {
            File::open(scratch).map(OwnedFd::from)
        };
        match root {
            // The runtime may have removed the files of a task that has ended.
            Err(_) if is_top && request.range.is_none() => Ok(SandboxReply::Listing(Vec::new())),
            root => read_below(&root?, &request),
        }
    };
    let mut reply = tokio::task::spawn_blocking(work).await.map_err(missing)?.map_err(missing)?;
    if let (SandboxReply::Listing(entries), true) = (&mut reply, is_top) {
        entries.retain(|it| STREAMS.iter().all(|(name, _)| it.name != *name));
        for (name, stream) in STREAMS {
            let (bytes, modified) = (
                output(service, &task, stream, (0, 0)).await?.1,
                crate::event_loop::handle::wall_now(),
            );
            entries.push(SandboxEntry { name: name.to_owned(), bytes, mode: 0o100_644, modified });
        }
    }
    Ok(reply)
}

/// A part of what the log has kept of one stream, and the size of all that.
async fn output(
    service: &Service,
    task: &TaskId,
    wanted: LogStream,
    (offset, length): (u64, usize),
) -> Result<(Vec<u8>, u64), ServiceError> {
    let mut log = service.runtime.logs(task, LogRequest::default()).await.map_err(missing)?;
    let (mut part, mut size) = (Vec::new(), 0);
    while let Some(record) = log.next().await.map_err(missing)? {
        if let LogRecord::Output { stream, bytes, .. } = record
            && stream == wanted
        {
            let skipped = usize::try_from(offset.saturating_sub(size)).unwrap_or(usize::MAX);
            part.extend(bytes.iter().skip(skipped).take(length - part.len()));
            size += bytes.len() as u64;
        }
    }
    Ok((part, size))
}

/// Blocks. The task controls these files, so nothing but a regular file or a directory is opened.
fn read_below(root: &OwnedFd, request: &SandboxRequest) -> io::Result<SandboxReply> {
    let path = if request.path.is_empty() { "." } else { &request.path };
    let confined = ResolveFlags::BENEATH | ResolveFlags::NO_MAGICLINKS | ResolveFlags::NO_XDEV;
    let found = File::from(rustix::fs::openat2(
        root,
        path,
        OFlags::PATH | OFlags::CLOEXEC,
        Mode::empty(),
        confined,
    )?);
    let reopened = format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&found));
    let metadata = found.metadata()?;
    let Some((offset, length)) = request.range else {
        let entry = |it: std::fs::DirEntry| {
            let metadata = it.metadata().ok()?;
            Some(SandboxEntry {
                name: it.file_name().to_string_lossy().into(),
                bytes: metadata.len(),
                mode: metadata.mode(),
                modified: WallTime(
                    u64::try_from(metadata.mtime()).unwrap_or(0).saturating_mul(1000),
                ),
            })
        };
        return Ok(SandboxReply::Listing(
            std::fs::read_dir(reopened)?.flatten().filter_map(entry).take(ENTRIES_MAX).collect(),
        ));
    };
    if !metadata.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    let mut bytes = vec![0; length.min(READ_BYTES_MAX)];
    let read = File::open(reopened)?.read_at(&mut bytes, offset.min(metadata.len()))?;
    Ok(SandboxReply::Data {
        text: String::from_utf8_lossy(&bytes[..read]).into(),
        file_bytes: metadata.len(),
    })
}
