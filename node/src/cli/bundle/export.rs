//! `bundle export`: asks for jobs and their images, and writes what it is told.
//!
//! All is known before a byte is written: what lacks is named, and the file is not begun. It
//! gets its name when it is whole and on the disk.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal as _};
use std::path::{Path, PathBuf};

use clap::Args;
use gossip_core::container::ImageSpec;
use gossip_core::id::ContentHash;
use gossip_core::resources::show_bytes;
use runtime::image::{Digest, Reference};
use starling_agent::host::clock::wall_now;
use starling_api::image_types::{ImageDetail, ImageView};
use starling_api::text::segment;
use starling_api::types::{Complaint, JobDetail, Status};
use starling_core::view::{JobView, Listing};

use super::entry::{self, END};
use super::head::{self, BundledImage, BundledJob, Head, images_mut};
use super::{counted, left_behind};
use crate::cli::errors::Failed;
use crate::cli::image::ensure::bring;
use crate::cli::image::gauge::Gauge;
use crate::cli::image::save::{Target, cut};
use crate::cli::output::{Format, Output};
use crate::client::Client;
use crate::client::jobs::job_path;

/// The flags of `bundle export`.
#[derive(Args, Clone, Debug)]
pub(crate) struct ExportArgs {
    /// Output file; - is standard output
    #[arg(short, long, value_name = "FILE")]
    output: PathBuf,
    /// Export all active jobs
    #[arg(long, conflicts_with = "jobs")]
    all: bool,
    /// Also include this image
    #[arg(long, value_name = "IMAGE")]
    image: Vec<String>,
    /// Names, ids or id prefixes
    #[arg(value_name = "JOB", required_unless_present_any = ["all", "image"])]
    jobs: Vec<String>,
}

/// `starling bundle export`.
pub(super) async fn run(args: ExportArgs, client: &mut Client, out: Output) -> Result<u8, Failed> {
    let path = (args.output != Path::new("-")).then_some(args.output);
    check_output(path.as_deref(), out)?;
    let status: Status = client.get("/v1/status").await?.parse()?;
    let mut found = Found::default();
    let names = if args.all { live(client).await? } else { args.jobs };
    let jobs = jobs(&names, client, &mut found, out).await?;
    for name in &args.image {
        found.named(name, None, client).await?;
    }
    let (images, queries) = found.all()?;
    let head = Head::new(wall_now(), status.cluster, jobs, images);
    head.check().map_err(|bad| cannot().because(bad))?;
    let text = serde_json::to_vec(&head).map_err(|error| cannot().because(error))?;
    if text.len() > head::BYTES_MAX {
        let most = show_bytes(u64::try_from(head::BYTES_MAX).unwrap_or(u64::MAX));
        return Err(cannot()
            .because(format!("the job specs exceed {most}"))
            .hint("export them in several bundles")
            .into());
    }
    for query in &queries {
        bring(query, client, out).await?;
    }
    let bytes =
        write(&entry::written(head::NAME, &text), &queries, path.clone(), client, out).await?;
    tell(&head, path.as_deref(), &text, bytes, out)
}

fn cannot() -> Complaint {
    Complaint::new("bundle", "cannot create the bundle")
}

fn check_output(path: Option<&Path>, out: Output) -> Result<(), Complaint> {
    if path.is_some() {
        return Ok(());
    }
    if io::stdout().is_terminal() {
        return Err(Complaint::new("usage", "cannot write a bundle to a terminal")
            .hint("use `starling bundle export -o FILE JOB`, or redirect the output"));
    }
    if out.format == Format::Json {
        return Err(Complaint::new(
            "usage",
            "cannot write both a bundle and JSON to standard output",
        )
        .hint("write the bundle with -o FILE, or omit --json"));
    }
    Ok(())
}

/// The ids of all jobs that are wanted and not over.
async fn live(client: &mut Client) -> Result<Vec<String>, Failed> {
    let listing: Listing<JobView> = client.get("/v1/jobs").await?.parse()?;
    let live = |view: &&JobView| view.state.is_live();
    let ids: Vec<_> = listing.items.iter().filter(live).map(|view| view.id.to_string()).collect();
    if ids.is_empty() {
        return Err(Complaint::new("no_such_job", "there is no job to export")
            .because("no job is active")
            .hint("starling bundle export -o FILE JOB   also exports finished jobs")
            .into());
    }
    Ok(ids)
}

/// The jobs, each once, with their images found and pinned.
async fn jobs(
    names: &[String],
    client: &mut Client,
    found: &mut Found,
    out: Output,
) -> Result<Vec<BundledJob>, Failed> {
    let mut jobs: Vec<BundledJob> = Vec::new();
    for name in names {
        let detail: JobDetail = client.get(&job_path(name)).await?.parse()?;
        let id = detail.view.id;
        if jobs.iter().any(|job| job.id == id) {
            continue;
        }
        let Some(spec) = detail.spec else {
            return Err(Complaint::new(
                "bundle",
                format!("the spec of {name} has not reached this node yet"),
            )
            .hint("try again shortly, or use another member with --peer")
            .into());
        };
        let mut job = BundledJob::of(id, spec);
        for image in images_mut(&mut job.spec) {
            found.add_platforms(image, client, out).await?;
            let pinned = head::digest(image);
            let digest = found.named(&image.name, pinned, client).await?;
            // One that was submitted before images were pinned means what its name means now.
            image.id = digest.map(|id| ContentHash::new(*id.as_bytes()));
        }
        for image in job.spec.images() {
            if let Some(id) = head::digest(image).filter(|id| !found.images.contains_key(id)) {
                found.named(&image.name, Some(id), client).await?;
            }
        }
        jobs.push(job);
    }
    for job in &jobs {
        found.needed_by(&job.spec.name, job.spec.images().map(|image| image.name.as_str()));
    }
    Ok(jobs)
}

/// Images that were asked for.
#[derive(Default)]
struct Found {
    images: BTreeMap<Digest, BundledImage>,
    /// What to ask for so that they have their names in the archive.
    queries: Vec<String>,
    /// Names of those that nobody has, and who needs them.
    missing: BTreeMap<String, Vec<String>>,
}

impl Found {
    /// Adds the image of every platform that a member has, and unpins the other platforms: the
    /// importing cluster may have no registry to pull them from.
    async fn add_platforms(
        &mut self,
        image: &mut ImageSpec,
        client: &mut Client,
        out: Output,
    ) -> Result<(), Failed> {
        let Some(mut pins) = image.current_pins().filter(|it| it.images.len() > 1).cloned() else {
            return Ok(());
        };
        let name = &image.name;
        for (architecture, pin) in std::mem::take(&mut pins.images) {
            let id = Digest::new(*pin.id.as_bytes());
            if look(&id.to_string(), client).await?.is_some() {
                self.named(name, Some(id), client).await?;
                pins.images.insert(architecture, pin);
            } else {
                out.note(&format!(
                    "note: the bundle omits {name} for linux/{architecture}; to include it, run \
                     `starling pull --platform linux/{architecture} {name}` first"
                ));
            }
        }
        if pins.images.values().all(|pin| Some(pin.id) != image.id) {
            image.id = pins.images.values().next().map(|pin| pin.id).or(image.id);
        }
        image.pins = Some(Box::new(pins));
        Ok(())
    }

    /// Finds an image: that of the id, where one is given, whatever the name means now.
    async fn named(
        &mut self,
        name: &str,
        pinned: Option<Digest>,
        client: &mut Client,
    ) -> Result<Option<Digest>, Failed> {
        let by_name = look(name, client).await?;
        let view = match pinned {
            Some(id) if by_name.as_ref().is_none_or(|view| view.id != id) => {
                look(&id.to_string(), client).await?
            }
            _ => by_name.clone(),
        };
        let Some(view) = view else {
            self.missing.entry(name.to_owned()).or_default();
            return Ok(pinned);
        };
        let means_it = by_name.is_some_and(|by_name| by_name.id == view.id);
        let reference: Option<Reference> = name.parse().ok();
        let reference = reference.filter(|name| means_it && name.digest().is_none());
        let (id, bytes) = (view.id, view.bytes);
        let image = self.images.entry(id).or_insert(BundledImage { id, names: Vec::new(), bytes });
        let names = reference.filter(|name| view.names.contains(name));
        self.queries.push(if names.is_some() { name.to_owned() } else { id.to_string() });
        image.names.extend(names);
        image.names.sort();
        image.names.dedup();
        Ok(Some(id))
    }

    fn needed_by<'a>(&mut self, job: &str, names: impl Iterator<Item = &'a str>) {
        for name in names {
            if let Some(jobs) = self.missing.get_mut(name) {
                jobs.push(job.to_owned());
            }
        }
    }

    fn all(mut self) -> Result<(Vec<BundledImage>, Vec<String>), Complaint> {
        if self.missing.is_empty() {
            self.queries.sort();
            self.queries.dedup();
            return Ok((self.images.into_values().collect(), self.queries));
        }
        let mut complaint =
            Complaint::new("no_such_image", "some images for the bundle are missing");
        for (image, jobs) in self.missing {
            complaint = complaint.because(match jobs.as_slice() {
                [] => format!("no node has {image}"),
                jobs => format!("no node has {image}, which {} uses", jobs.join(", ")),
            });
        }
        Err(complaint.hint("run `starling image pull NAME` or `starling image load FILE`"))
    }
}

async fn look(text: &str, client: &mut Client) -> Result<Option<ImageView>, Failed> {
    match client.get(&format!("/v1/images/inspect?name={}", segment(text))).await {
        Ok(answer) => Ok(Some(answer.parse::<ImageDetail>()?.image)),
        Err(failed) if failed.code() == Some("no_such_image") => Ok(None),
        Err(failed) => Err(failed),
    }
}

/// Writes the head, and behind it the images as they come. Answers how much that is.
async fn write(
    begin: &[u8],
    queries: &[String],
    path: Option<PathBuf>,
    client: &mut Client,
    out: Output,
) -> Result<u64, Failed> {
    let names: Vec<_> = queries.iter().map(|name| format!("name={}", segment(name))).collect();
    let mut images = match names.is_empty() {
        true => None,
        false => Some(client.download(&format!("/v1/images/save?{}", names.join("&"))).await?),
    };
    let mut gauge = Gauge::new(out);
    let mut target = Target::open(path)?;
    target.write(begin)?;
    let mut written = length(begin);
    match &mut images {
        None => {
            target.write(&END)?;
            written += length(&END);
        }
        Some(images) => loop {
            let piece = match images.next().await {
                Ok(Some(piece)) => piece,
                Ok(None) => break,
                Err(failed) => return Err(cut(failed, queries, client).await),
            };
            target.write(&piece)?;
            written += length(&piece);
            gauge.show(Some((written, None)));
        },
    }
    target.finish()?;
    Ok(written)
}

fn length(bytes: &[u8]) -> u64 {
    u64::try_from(bytes.len()).unwrap_or(u64::MAX)
}

/// Says what is in it, on stderr where the bundle itself is on stdout.
fn tell(
    head: &Head,
    path: Option<&Path>,
    text: &[u8],
    bytes: u64,
    out: Output,
) -> Result<u8, Failed> {
    let Some(path) = path else {
        left_behind(&head.jobs, out);
        return Ok(0);
    };
    let shown = path.display().to_string();
    match out.format {
        Format::Json => {
            let head: serde_json::Value = serde_json::from_slice(text).unwrap_or_default();
            let told = serde_json::json!({"file": shown, "bytes": bytes, "bundle": head});
            out.json(told.to_string().as_bytes())?;
        }
        Format::Quiet => out.line(&shown)?,
        Format::Human => {
            let (jobs, images) =
                (counted(head.jobs.len(), "job"), counted(head.images.len(), "image"));
            out.line(&format!("wrote {jobs} and {images} to {shown}, {}", show_bytes(bytes)))?;
            left_behind(&head.jobs, out);
        }
    }
    Ok(0)
}
