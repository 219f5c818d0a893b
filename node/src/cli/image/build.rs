//! `starling build`: runs a builder on this host and loads the result into the cluster.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf, absolute};

use clap::Args;
use gossip_core::container::{architecture_of, local_architecture};
use starling_agent::images::build::{self, Builder, Store};
use starling_api::file::compose::Build;
use starling_api::image_types::ImageDetail;
use starling_api::job::listed::Pair;
use starling_api::job::{variable, variables};
use starling_api::types::Complaint;
use starling_core::view::{Listing, NodeView};
use tokio::io::AsyncWriteExt as _;
use tokio::sync::mpsc;

use super::query;
use super::transfer::{Done, upload};
use crate::cli::errors::Failed;
use crate::cli::interrupt::or_interrupt;
use crate::cli::output::{Format, Output};
use crate::client::Client;

pub(crate) const ABOUT: &str = "It uses the best builder on this host: Docker with BuildKit, then Buildah, then an older Docker or a BuildKit daemon. Base images come from the cluster if it has them.\n\n\
    Examples:\n  \
    starling build -t app:1 .\n  \
    starling build -t app:dev --target dev --build-arg VERSION=2 -f docker/Dockerfile .";

#[derive(Args, Clone, Copy, Debug, Default)]
pub(crate) struct BuilderArgs {
    /// Build with docker, buildah or buildkit [default: STARLING_BUILDER, or the best one present]
    #[arg(long, value_name = "NAME")]
    builder: Option<Builder>,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct BuildArgs {
    /// Name the image
    #[arg(short, long, value_name = "NAME[:TAG]", required = true)]
    tag: Vec<String>,
    /// The Dockerfile [default: CONTEXT/Dockerfile]
    #[arg(short, long, value_name = "PATH")]
    file: Option<PathBuf>,
    /// Set an ARG; without a value, take it from the environment
    #[arg(long, value_name = "NAME[=VALUE]", value_parser = variable)]
    build_arg: Vec<Pair>,
    /// Set a label of the image
    #[arg(long, value_name = "NAME=VALUE", value_parser = variable)]
    label: Vec<Pair>,
    /// Stop at this stage
    #[arg(long, value_name = "STAGE")]
    target: Option<String>,
    /// Build for this platform, such as linux/arm64 [default: this host's if a node has it, or else the nodes']
    #[arg(long)]
    platform: Option<String>,
    /// Expose a secret to RUN --mount=type=secret
    #[arg(long, value_name = "id=NAME,src=FILE")]
    secret: Vec<String>,
    /// Do not use cached layers
    #[arg(long)]
    no_cache: bool,
    /// Pull base images from their registries
    #[arg(long)]
    pull: bool,
    #[command(flatten)]
    builder: BuilderArgs,
    /// The directory that COPY reads from
    context: PathBuf,
}

pub(in crate::cli) async fn run(
    args: BuildArgs,
    client: &mut Client,
    out: Output,
) -> Result<u8, Failed> {
    let context = absolute(args.context)?;
    let build = Build {
        dockerfile: args.file.map_or(Ok(context.join("Dockerfile")), absolute)?,
        context,
        tags: args.tag,
        args: variables(args.build_arg, |name| std::env::var(name).ok()),
        labels: variables(args.label, |_| Some(String::new())),
        target: args.target,
        platform: args.platform,
        secrets: args.secret,
        no_cache: args.no_cache,
        pull: args.pull,
        ..Build::default()
    };
    or_interrupt(async { image(&build, args.builder, client, out).await?.tell("built", out) }).await
}

pub(in crate::cli) async fn image(
    build: &Build,
    BuilderArgs { builder }: BuilderArgs,
    client: &mut Client,
    out: Output,
) -> Result<Done, Failed> {
    let mut build = build.clone();
    if build.platform.is_none() {
        let nodes: Listing<NodeView> = client.get("/v1/nodes").await?.parse()?;
        build.platform =
            foreign_platform(nodes.items.into_iter().filter_map(|node| node.details?.platform));
        if let Some(platform) = &build.platform {
            out.note(&format!("building for {platform}, the platform of the nodes; RUN needs qemu-user-static on this host"));
        }
    }
    let (output, mut pieces) = mpsc::channel(16);
    let show = async {
        let (mut kept, mut stderr) = (Vec::new(), tokio::io::stderr());
        while let Some(build::Printed { bytes: piece, .. }) = pieces.recv().await {
            if out.format == Format::Human {
                let _closed = stderr.write_all(&piece).await.and(stderr.flush().await);
            } else {
                kept.extend(piece);
                kept.drain(..kept.len().saturating_sub(4096));
            }
        }
        kept
    };
    let building = async { build::run(&build, builder, &mut Cluster(client), &{ output }).await };
    let (built, last_output) = tokio::join!(building, show);
    let built = built.map_err(|it| {
        if last_output.is_empty() { it } else { it.because(String::from_utf8_lossy(&last_output)) }
    })?;
    let mut file = File::open(&built.archive)?;
    let size = file.metadata()?.len();
    let done = upload(
        "/v1/images/load",
        Some(size),
        move |to| io::copy(&mut file, to).map(drop),
        client,
        out,
    )
    .await?;
    for (tag, image) in build.tags.iter().skip(1).zip(done.images.first().into_iter().cycle()) {
        client
            .post_slowly(&format!(
                "/v1/images/tag?name={}&to={}",
                query(&image.id.to_string()),
                query(tag)
            ))
            .await?;
    }
    Ok(done)
}

/// The platform of the nodes, if none of them could run what this host builds by default.
fn foreign_platform(nodes: impl Iterator<Item = String>) -> Option<String> {
    let all = Vec::from_iter(nodes.filter_map(|platform| architecture_of(&platform)));
    all.first()
        .filter(|_| !all.contains(&local_architecture()))
        .map(|architecture| format!("linux/{architecture}"))
}

pub(in crate::cli) struct Cluster<'a>(pub(in crate::cli) &'a mut Client);

impl Store for Cluster<'_> {
    async fn find(&mut self, name: &str) -> Option<starling_api::image_types::ImageView> {
        let answer = self.0.get(&format!("/v1/images/inspect?name={}", query(name))).await.ok()?;
        Some(answer.parse::<ImageDetail>().ok()?.image)
    }

    async fn save(&mut self, name: &str, to: &Path) -> Result<(), Complaint> {
        let copy = async {
            let mut archive =
                self.0.download(&format!("/v1/images/save?name={}", query(name))).await?;
            let mut file = tokio::fs::File::create(to).await?;
            while let Some(piece) = archive.next().await? {
                file.write_all(&piece).await?;
            }
            Ok::<_, Failed>(file.flush().await?)
        };
        copy.await.map_err(|failed| {
            failed.into_item_error().unwrap_or_else(|_broken| {
                Complaint::new("build_failed", format!("cannot fetch the base image {name}"))
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_build_targets_the_nodes_unless_one_has_this_hosts_architecture() {
        let of =
            |nodes: &[&str]| foreign_platform(nodes.iter().map(|name| format!("linux/{name}")));
        let (machine, other) = if local_architecture() == "amd64" {
            ("aarch64", "linux/arm64")
        } else {
            ("x86_64", "linux/amd64")
        };
        assert_eq!(of(&[machine]).as_deref(), Some(other));
        assert_eq!((of(&["aarch64", "x86_64"]), of(&[])), (None, None));
    }
}
