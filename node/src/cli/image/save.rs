//! `image save`: an archive from an agent to here.
//!
//! Must never: give a file its name before all of it is written.

use std::fs::File;
use std::io::{self, IsTerminal as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use clap::Args;
use starling_api::image_types::ImageDetail;
use starling_api::types::{Complaint, Status};

use super::ensure::bring;
use super::gauge::Gauge;
use super::query;
use crate::cli::errors::{Failed, without_number};
use crate::cli::output::Output;
use crate::client::Client;

/// The flags of `image save`.
#[derive(Args, Clone, Debug)]
pub(crate) struct SaveArgs {
    /// Write to this file instead of standard output
    #[arg(short, long, value_name = "FILE")]
    pub(in crate::cli) output: Option<PathBuf>,
    /// Names, ids or id prefixes
    #[arg(value_name = "IMAGE", required = true)]
    pub(in crate::cli) names: Vec<String>,
}

/// `starling image save`.
pub(in crate::cli) async fn save(
    args: SaveArgs,
    client: &mut Client,
    out: Output,
) -> Result<u8, Failed> {
    if args.output.is_none() && io::stdout().is_terminal() {
        return Err(Complaint::new("usage", "cannot write an archive to a terminal")
            .hint("use `starling image save -o FILE IMAGE`, or redirect the output")
            .into());
    }
    for name in &args.names {
        bring(name, client, out).await?;
    }
    let names: Vec<_> = args.names.iter().map(|name| format!("name={}", query(name))).collect();
    let mut bytes = client.download(&format!("/v1/images/save?{}", names.join("&"))).await?;
    let mut gauge = Gauge::new(out);
    let mut target = Target::open(args.output)?;
    let mut written = 0;
    loop {
        let piece = match bytes.next().await {
            Ok(Some(piece)) => piece,
            Ok(None) => break,
            Err(failed) => return Err(cut(failed, &args.names, client).await),
        };
        target.write(&piece)?;
        written += piece.len() as u64;
        gauge.show(Some((written, None)));
    }
    target.finish()?;
    Ok(0)
}

/// What the middle of an archive cannot say: why it ends. An agent that found damage knows of
/// it by now.
pub(in crate::cli) async fn cut(failed: Failed, names: &[String], client: &mut Client) -> Failed {
    if failed.code() != Some("broken") {
        return failed;
    }
    let complaint = Complaint::new("broken", "the archive is incomplete");
    if let Some(why) = damage(names, client).await {
        let complaint = Complaint { code: "damaged_image".to_owned(), ..complaint };
        return complaint
            .because(why)
            .hint(
                "try again to fetch an intact copy from another node, or load or pull the image \
                 to repair it",
            )
            .into();
    }
    complaint
        .because("the agent stopped, could not read an image, or timed out waiting for this client")
        .hint("see agent.log; a client that reads nothing for 30 seconds is disconnected")
        .into()
}

/// Which of the images is damaged on the agent's node, if one is.
async fn damage(names: &[String], client: &mut Client) -> Option<String> {
    let status: Status = client.get("/v1/status").await.ok()?.parse().ok()?;
    for name in names {
        let path = format!("/v1/images/inspect?name={}", query(name));
        // An image that cannot be asked for is not what it is about.
        let Ok(answer) = client.get(&path).await else { continue };
        let detail: ImageDetail = answer.parse().ok()?;
        let here = detail.image.nodes.iter().find(|place| place.node == status.node);
        let damaged = here.map_or(&[][..], |place| &place.damaged);
        if !damaged.is_empty() {
            let layers: Vec<_> = damaged.iter().map(|layer| layer.short()).collect();
            let (layers, node) = (layers.join(", "), &status.name);
            return Some(format!("{name} is damaged on the disk of {node}: layer {layers}"));
        }
    }
    None
}

/// Where an archive is written. A file gets its name when it is whole, and not before.
pub(in crate::cli) enum Target {
    Stdout,
    File { file: File, part: PathBuf, path: PathBuf },
}

impl Target {
    /// Only its owner can read a new file, because archives hold variables, keys and data.
    pub(in crate::cli) fn open(path: Option<PathBuf>) -> Result<Self, Failed> {
        let Some(path) = path else { return Ok(Self::Stdout) };
        // The target of a symbolic link is replaced, not the link.
        let path = path.canonicalize().ok().filter(|real| real.is_file()).unwrap_or(path);
        // What is no file, like /dev/null, is written where it is.
        let (part, file) = if path.metadata().is_ok_and(|found| !found.is_file()) {
            (path.clone(), File::create(&path))
        } else {
            // Two commands with one output must not write into each other's archive.
            let part = path.with_added_extension(format!("{:08x}.part", rand::random::<u32>()));
            (part.clone(), File::options().write(true).create_new(true).mode(0o600).open(part))
        };
        let file = file.map_err(|error| unwritten(&path, &error))?;
        Ok(Self::File { file, part, path })
    }

    pub(in crate::cli) fn write(&mut self, piece: &[u8]) -> Result<(), Failed> {
        match self {
            Self::Stdout => Ok(io::stdout().write_all(piece)?),
            Self::File { file, path, .. } => {
                file.write_all(piece).map_err(|error| unwritten(path, &error))
            }
        }
    }

    pub(in crate::cli) fn finish(mut self) -> Result<(), Failed> {
        match &mut self {
            Self::Stdout => Ok(io::stdout().flush()?),
            Self::File { part, path, .. } if part == path => Ok(()),
            Self::File { file, part, path } => {
                let done = file.sync_all().and_then(|()| std::fs::rename(&*part, &*path));
                done.map_err(|error| unwritten(path, &error))?;
                *part = path.clone();
                // Not every file system can sync a directory.
                let _unsupported =
                    File::open(path.with_file_name(".")).and_then(|dir| dir.sync_all());
                Ok(())
            }
        }
    }
}

impl Drop for Target {
    fn drop(&mut self) {
        if let Self::File { part, path, .. } = self
            && part != path
        {
            // It is no archive, and may be gone already.
            let _ = std::fs::remove_file(part);
        }
    }
}

fn unwritten(path: &Path, error: &io::Error) -> Failed {
    let what = format!("{} cannot be written", path.display());
    Complaint::new("output", what).because(without_number(error)).into()
}
