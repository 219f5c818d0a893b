//! What the images of a job are, found out before the job is submitted: an image that no
//! member has is pulled, which is seen here, and ends with whoever waits for it. And images
//! that are fetched to the agent's node before something is done with them there.
//!
//! Must never: leave a job behind whose submitter left while its image came.

use gossip_core::container::{ImageSpec, Pull};
use gossip_core::id::ContentHash;
use gossip_core::spec::JobSpec;
use starling_agent::host::launch::request::vet;
use starling_api::image_types::ImageItem;

use super::gauge::Gauge;
use super::query;
use super::transfer::{LOOK_EVERY, left};
use crate::cli::errors::Failed;
use crate::cli::output::Output;
use crate::client::{Client, parse};

/// Writes into a job which content its images are.
pub(in crate::cli) async fn ensure(
    spec: &mut JobSpec,
    client: &mut Client,
    out: Output,
) -> Result<(), Failed> {
    // What is refused in any case is refused before anything is pulled for it.
    if spec.check().is_err() || vet(spec).is_err() {
        return Ok(());
    }
    // The agent pulls with the job's own credentials when that is submitted.
    if spec.labels.contains_key(starling_api::frameworks::kubernetes::pod::PULL_SECRETS_LABEL) {
        return Ok(());
    }
    let tasks = spec.groups.iter_mut().flat_map(|group| &mut group.tasks);
    let images = tasks.filter_map(|task| task.run.image_mut());
    // What is never pulled is found out by the submission itself.
    for image in images.filter(|image| image.id.is_none() && image.pull != Pull::Never) {
        match one(image, client, out).await {
            // The submission pulls for a token that is limited to a namespace.
            Err(failed) if failed.code() == Some("forbidden") => {
                return Ok(());
            }
            done => done?,
        }
    }
    Ok(())
}

async fn one(image: &mut ImageSpec, client: &mut Client, out: Output) -> Result<(), Failed> {
    let pull = match image.pull {
        Pull::Always => "always",
        Pull::Newer => "newer",
        Pull::Missing | Pull::Never => "missing",
    };
    let platform = crate::cli::image::platform_query(image.platform.as_deref());
    let path = format!("/v1/images/ensure?name={}&pull={pull}{platform}", query(&image.name));
    meant(&path, image, client, out).await?;
    if image.platform.is_some() && image.pins.is_none() {
        out.note("warning: this agent is too old to apply --platform; upgrade it");
    }
    Ok(())
}

/// Has an image of the cluster on the agent's node, and shows how far it is: what is done
/// with it there would fetch it unseen.
pub(in crate::cli) async fn bring(
    name: &str,
    client: &mut Client,
    out: Output,
) -> Result<(), Failed> {
    let path = format!("/v1/images/bring?name={}", query(name));
    meant(&path, &mut ImageSpec::named(name.to_owned()), client, out).await
}

/// Shows how far it is until it is known which image is meant, and writes that into `image`.
async fn meant(
    path: &str,
    image: &mut ImageSpec,
    client: &mut Client,
    out: Output,
) -> Result<(), Failed> {
    let mut lines = client.watch(path).await?;
    let mut gauge = Gauge::new(out);
    // It says itself how far it is, and not layer by layer.
    let mut is_fetched = false;
    let mut look = tokio::time::interval(LOOK_EVERY);
    loop {
        let line = tokio::select! {
            line = lines.next() => line?.ok_or_else(left)?,
            _now = look.tick(), if !is_fetched => {
                gauge.show(None);
                continue;
            }
        };
        match parse(&line)? {
            ImageItem::Progress(progress) => gauge.layer(&progress),
            ImageItem::Fetching { node, fetching } => {
                is_fetched = true;
                gauge.fetching(&node, &fetching);
            }
            ImageItem::Failed { error } => return Err(error.into()),
            ImageItem::Meant { id, bytes, layers, pins, notice } => {
                gauge.clear();
                notice.iter().for_each(|notice| out.note(&format!("note: {notice}")));
                image.id = Some(ContentHash::new(*id.as_bytes()));
                (image.bytes, image.layers, image.pins) = (Some(bytes), layers, pins);
                return Ok(());
            }
            // Only other requests are answered so.
            ImageItem::Done { .. } => {}
        }
    }
}
