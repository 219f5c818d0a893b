//! The classic `/build`: runs a builder on this node. A Dockerfile runs outside Starling's
//! isolation, so only admins may.

use std::collections::BTreeMap;
use std::io::{self, BufRead as _, Read};
use std::path::{Component, Path};

use futures::StreamExt as _;
use serde_json::{Value, json};
use starling_agent::error::ServiceError;
use starling_agent::images::build::{self, Printed, Store};
use starling_agent::peer::write_timeout::Impatience;
use starling_agent::service::ByteStream;
use starling_api::access::Role;
use starling_api::file::compose::Build;
use starling_api::image_types::ImageItem;
use starling_api::query::{Named, TagQuery};
use starling_api::types::Complaint;
use tokio::sync::mpsc;
use tokio_util::io::{ReaderStream, StreamReader, SyncIoBridge};

use super::{Call, Refusal, Reply, images, json_lines};
use crate::streams::{produced, records, send_line};

const CONTEXT_BYTES_MAX: u64 = 16 << 30;
/// How much of its last output a quiet build shows if it fails.
const QUIET_BYTES_MAX: usize = 64 << 10;
/// Parameters that the builder does not get.
const UNUSED: [&str; 11] = [
    "cachefrom",
    "cgroupparent",
    "cpuperiod",
    "cpuquota",
    "cpusetcpus",
    "cpusetmems",
    "cpushares",
    "memory",
    "memswap",
    "shmsize",
    "ulimits",
];

fn failed(error: io::Error) -> Complaint {
    Complaint::new("build_failed", "the image was not built").because(error)
}

impl Store for Call {
    async fn find(&mut self, name: &str) -> Option<starling_api::image_types::ImageView> {
        Some(
            self.service
                .inspect_image(&self.principal, Named { name: name.to_owned() })
                .await
                .ok()?
                .image,
        )
    }

    async fn save(&mut self, name: &str, to: &Path) -> Result<(), Complaint> {
        let archive = self
            .service
            .save_images(
                &self.principal,
                Impatience::default(),
                vec![("name".to_owned(), name.to_owned())],
            )
            .await;
        let (mut from, mut to) = (
            StreamReader::new(archive.map_err(ServiceError::complaint)?),
            tokio::fs::File::create(to).await.map_err(failed)?,
        );
        tokio::io::copy(&mut from, &mut to).await.map(drop).map_err(failed)
    }
}

fn unpack(from: impl Read, to: &Path) -> io::Result<()> {
    let mut from = io::BufReader::new(from);
    let plain: Box<dyn Read> = if from.fill_buf()?.starts_with(&[0x1f, 0x8b]) {
        Box::new(flate2::bufread::GzDecoder::new(&mut from))
    } else {
        Box::new(&mut from)
    };
    let mut archive = tar::Archive::new(plain.take(CONTEXT_BYTES_MAX));
    archive.set_preserve_permissions(true);
    // An archive that ends at the limit also fails to unpack, with a misleading error.
    let unpacked = archive.unpack(to);
    if archive.into_inner().limit() == 0 {
        return Err(io::Error::other("it is larger than 16 GiB; exclude files with .dockerignore"));
    }
    unpacked?;
    io::copy(&mut from, &mut io::sink()).map(drop)
}

pub(super) async fn build(mut call: Call, context: ByteStream) -> Reply {
    call.principal.authorize(Role::Admin, "build")?;
    if call.value("remote").is_some()
        || call.value("version") == Some("2")
        || call.value("networkmode").is_some_and(|it| it != "default" && it != "host")
        || call.flag("squash")
    {
        return Err(Refusal::unsupported(
            "remote contexts, BuildKit, --network or --squash in a build",
            "send the context, with DOCKER_BUILDKIT=0",
        ));
    }
    let pairs = |name: &str| {
        let all = serde_json::from_str::<Option<BTreeMap<String, Option<String>>>>(
            call.value(name).unwrap_or("{}"),
        )
        .map_err(|error| Refusal::bad(format!("{name}: {error}")))?;
        Ok::<_, Refusal>(
            all.into_iter().flatten().filter_map(|(key, value)| Some((key, value?))).collect(),
        )
    };
    let dockerfile = Path::new(call.value("dockerfile").unwrap_or("Dockerfile"));
    if !dockerfile.components().all(|it| matches!(it, Component::Normal(_) | Component::CurDir)) {
        return Err(Refusal::bad("the Dockerfile must be within the build context"));
    }
    // The context is in a private directory, as it may hold set-user-ID files.
    let directory = tempfile::Builder::new()
        .prefix("starling-context-")
        .permissions(std::os::unix::fs::PermissionsExt::from_mode(0o700))
        .tempdir()
        .map_err(Refusal::bad)?;
    let root = directory.path().join("context");
    let request = Build {
        dockerfile: root.join(dockerfile),
        context: root.clone(),
        tags: call.values("t").map(str::to_owned).collect(),
        args: pairs("buildargs")?,
        labels: pairs("labels")?,
        target: call.value("target").map(str::to_owned),
        platform: call.value("platform").map(str::to_owned),
        hosts: call.values("extrahosts").map(str::to_owned).collect(),
        no_cache: call.flag("nocache"),
        pull: call.flag("pull"),
        ..Build::default()
    };
    let from = SyncIoBridge::new(StreamReader::new(context));
    let unpacked = tokio::task::spawn_blocking(move || unpack(from, &root))
        .await
        .map_err(io::Error::other)
        .flatten();
    unpacked.map_err(|error| Refusal::bad(format!("cannot read the build context: {error}")))?;
    if !request.dockerfile.metadata().is_ok_and(|it| it.is_file() && it.len() > 0) {
        return Err(Refusal::bad(format!(
            "{} is missing or empty in the build context",
            dockerfile.display()
        )));
    }
    json_lines(produced(&call.service.clone(), async move |to| {
        let (_directory, is_quiet, (output, mut pieces)) =
            (directory, call.flag("q"), mpsc::channel(16));
        let is_set =
            |name: &&str| call.value(name).is_some_and(|it| !["0", "null", "[]"].contains(&it));
        let unused = UNUSED.into_iter().filter(is_set).collect::<Vec<_>>().join(", ");
        let show = async {
            let mut held = Vec::<u8>::new();
            if !unused.is_empty() && !is_quiet {
                let warning = format!("WARNING: these options have no effect: {unused}\n");
                send_line(&to, &json!({ "stream": warning })).await;
            }
            while let Some(Printed { bytes, is_stderr }) = pieces.recv().await {
                held.extend_from_slice(&bytes);
                held.drain(..held.len().saturating_sub(QUIET_BYTES_MAX));
                if !is_quiet {
                    let text = String::from_utf8_lossy(&bytes);
                    let text = if is_stderr {
                        format!("\x1b[91m{text}\x1b[0m")
                    } else {
                        text.into_owned()
                    };
                    send_line(&to, &json!({ "stream": text })).await;
                }
            }
            held
        };
        let (built, held) = tokio::join!(run(&mut call, &request, output), show);
        let held = String::from_utf8_lossy(&held);
        if built.is_err() && is_quiet && !held.is_empty() {
            send_line(&to, &json!({ "stream": held })).await;
        }
        let lines = match built {
            Ok(id) if is_quiet => vec![json!({ "stream": format!("{id}\n") })],
            Ok(id) => {
                let (built, tagged) = (
                    format!("Successfully built {:.12}\n", id.trim_start_matches("sha256:")),
                    request.tags.iter().map(|it| format!("Successfully tagged {it}\n")),
                );
                [json!({ "aux": { "ID": id } })]
                    .into_iter()
                    .chain([built].into_iter().chain(tagged).map(|it| json!({ "stream": it })))
                    .collect()
            }
            Err(complaint) => vec![failed_command(&held).unwrap_or_else(|| {
                let parts = [complaint.one_line()].into_iter().chain(complaint.hint.clone());
                images::failure(&parts.collect::<Vec<_>>().join("; "))
            })],
        };
        for line in lines {
            send_line(&to, &line).await;
        }
    }))
}

/// The error for a `RUN` that failed under Buildah. The Docker CLI exits with its code.
fn failed_command(output: &str) -> Option<Value> {
    let (step, status) = output.rsplit_once("at STEP \"RUN ")?.1.rsplit_once("\": ")?;
    let code: u8 = status.lines().next()?.rsplit_once("exit status ")?.1.parse().ok()?;
    let shell = if step.starts_with('[') { "" } else { "/bin/sh -c " };
    let mut line =
        images::failure(&format!("The command '{shell}{step}' returned a non-zero code: {code}"));
    line["errorDetail"]["code"] = code.into();
    Some(line)
}

/// Returns the image's id.
async fn run(
    call: &mut Call,
    request: &Build,
    output: mpsc::Sender<Printed>,
) -> Result<String, Complaint> {
    let built = build::run(request, None, call, &output).await?;
    let archive = ReaderStream::with_capacity(
        tokio::fs::File::open(&built.archive).await.map_err(failed)?,
        256 << 10,
    );
    let mut items = records(
        call.service
            .load_images(&call.principal, Box::pin(archive))
            .await
            .map_err(|it| it.error.complaint())?,
    );
    while let Some(item) = items.next().await {
        let id = match item {
            ImageItem::Done { images, .. } => {
                images.first().map(|it| it.id.to_string()).unwrap_or_default()
            }
            ImageItem::Failed { error } => return Err(error),
            _ => continue,
        };
        for tag in request.tags.iter().skip(1) {
            call.service
                .tag_image(&call.principal, TagQuery { name: id.clone(), to: tag.clone() })
                .await
                .map_err(ServiceError::complaint)?;
        }
        return Ok(id);
    }
    Err(failed(io::ErrorKind::UnexpectedEof.into()))
}
