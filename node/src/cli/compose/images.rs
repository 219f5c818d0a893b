//! `compose build` and `compose pull`.

use std::collections::BTreeSet;

use clap::Args;
use gossip_core::container::Pull;
use starling_api::job::listed::Pair;
use starling_api::job::{variable, variables};

use super::deployment::{Deployment, Renew};
use super::up::select;
use crate::cli::errors::Failed;
use crate::cli::image::ensure::ensure;
use crate::cli::output::Output;
use crate::client::Client;

#[derive(Args, Clone, Debug)]
pub(super) struct BuildArgs {
    /// Set an ARG; without a value, take it from the environment
    #[arg(long, value_name = "NAME[=VALUE]", value_parser = variable)]
    build_arg: Vec<Pair>,
    /// Do not use cached layers
    #[arg(long)]
    no_cache: bool,
    /// Pull base images from their registries
    #[arg(long)]
    pull: bool,
    #[command(flatten)]
    builder: crate::cli::image::build::BuilderArgs,
    pub(super) services: Vec<String>,
}

pub(super) async fn build(
    args: BuildArgs,
    deployment: &Deployment,
    client: &mut Client,
    out: Output,
) -> Result<u8, Failed> {
    let mut stack = deployment.translate(Renew::Nothing, client).await?.stack;
    stack.warnings.iter().for_each(|warning| out.warn(&format!("warning: {warning}")));
    select(&mut stack, &args.services, false);
    for mut build in stack.jobs.into_iter().filter_map(|it| it.build) {
        build.args.extend(variables(args.build_arg.clone(), |name| std::env::var(name).ok()));
        (build.no_cache, build.pull) = (build.no_cache || args.no_cache, build.pull || args.pull);
        crate::cli::image::build::image(&build, args.builder, client, out)
            .await?
            .tell("built", out)?;
    }
    Ok(0)
}

#[derive(Args, Clone, Debug)]
pub(super) struct PullArgs {
    /// Skip the images that can be built
    #[arg(long)]
    ignore_buildable: bool,
    /// Go on if an image cannot be pulled
    #[arg(long)]
    ignore_pull_failures: bool,
    /// Also pull the images of dependencies
    #[arg(long)]
    include_deps: bool,
    pub(super) services: Vec<String>,
}

pub(super) async fn pull(
    args: PullArgs,
    deployment: &Deployment,
    client: &mut Client,
    out: Output,
) -> Result<u8, Failed> {
    let mut stack = deployment.translate(Renew::Nothing, client).await?.stack;
    let services = deployment.project.iter().flat_map(|project| project.services());
    let named: BTreeSet<_> = services
        .filter(|(_, service)| service["image"].is_string())
        .map(|(name, _)| name)
        .collect();
    select(&mut stack, &args.services, args.include_deps);
    let mut seen = BTreeSet::new();
    for mut job in stack.jobs.into_iter().filter(|job| named.contains(&job.service)) {
        let is_skipped =
            job.build.as_ref().is_some_and(|build| build.always || args.ignore_buildable);
        let Some(image) = job.spec.tasks_mut().find_map(|task| task.run.image_mut()) else {
            continue;
        };
        if is_skipped
            || image.pull == Pull::Never
            || !seen.insert((image.name.clone(), image.platform.clone()))
        {
            continue;
        }
        image.pull = Pull::Always;
        match ensure(&mut job.spec, client, out).await {
            Err(failed) if args.ignore_pull_failures || job.build.is_some() => {
                _ = failed.report_one(out.format.failures())?
            }
            pulled => pulled.map(|()| out.note(&format!("{}: pulled", job.service)))?,
        }
    }
    Ok(0)
}
