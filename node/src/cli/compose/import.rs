//! `compose import`: takes a project over from this host's Docker.
//!
//! Invariant: the two never run it at once, and Docker's containers, images and volumes stay.

mod hooks;
mod source;

use std::collections::BTreeSet;

use clap::Args;
use starling_agent::host::dockerd::import_markers;
use starling_api::file::project::is_generated;
use starling_api::file::storage::{volume_name, volume_part};
use starling_api::types::Complaint;

use self::source::Source;
use super::deployment::{Deployment, Renew};
use super::down::{DownArgs, down};
use super::local;
use super::up::{self, UpArgs};
use crate::cli::errors::Failed;
use crate::cli::interrupt::Interrupts;
use crate::cli::output::Output;
use crate::client::Client;

#[derive(Args, Clone, Debug)]
pub(super) struct ImportArgs {
    /// As for `up`
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=3))]
    copies: Option<u8>,
    /// Return to Docker if the services are not healthy after this many seconds
    #[arg(long, value_name = "SECONDS", default_value_t = 300)]
    wait_timeout: u32,
}

fn refused(why: impl ToString, hint: &str) -> Failed {
    Complaint::new("cannot_import", "cannot import the project").because(why).hint(hint).into()
}

pub(super) async fn import(
    args: ImportArgs,
    mut deployment: Deployment,
    client: &mut Client,
    out: Output,
) -> Result<u8, Failed> {
    deployment.copies = args.copies;
    let mut translated = deployment.translate(Renew::Nothing, client).await?;
    if !translated.is_at_home {
        return Err(refused(
            "this machine is not its home node",
            "run this on the node that has Docker",
        ));
    }
    let mut source = Source::find(&deployment, &translated).await?;
    source.check_binds(&translated.stack)?;
    source.select(&deployment.view.summary.name, &mut translated.stack).await?;
    let project_volume = volume_name(&deployment.view.summary.name);
    let is_external = |name: &String| {
        translated
            .stack
            .volumes
            .iter()
            .any(|own| own.external && own.name.ends_with(&format!("/{name}")))
    };
    source.volumes.retain(|name| !(is_external(name) && deployment.view.volumes.contains(name)));
    let [copying, starting] = import_markers(&deployment.view.summary.name);
    let (was_copying, was_starting) =
        (source.has_volume(&copying).await, source.has_volume(&starting).await);
    // If Docker has run since, its data is newer than the copies.
    let is_copied = was_starting
        && source.running().next().is_none()
        && !source.has_run_since(&starting).await?;
    source.was_interrupted = was_copying || was_starting;
    let mut names = source.volumes.iter().filter(|_| !was_copying).chain([&project_volume]);
    let existing = names.find(|name| deployment.view.volumes.contains(*name));
    if let Some(name) =
        existing.or(deployment.view.jobs.first().map(|job| &job.spec.name)).filter(|_| !is_copied)
    {
        return Err(refused(
            format!("the cluster already has {name}"),
            "if Docker has the data that you want, run `starling compose down -v`, and `starling volume rm --force` for what stays",
        ));
    }
    up::warn(&translated, &deployment, out);
    source.copy_images(client, out).await?;
    let (home, written) = (translated.home.clone(), local::written_copies(&translated.stack.jobs));
    let (mut interrupts, mut created) = (Interrupts::catch()?, Vec::new());
    let take_over = async {
        if !is_copied {
            source.mark(&deployment, Some(&copying)).await?;
        }
        source.stop(out).await?;
        for name in source.volumes.iter().filter(|_| !is_copied) {
            out.note(&format!("volume {name}: copying"));
            created.push(name);
            source.copy_volume(name, &deployment, client).await?;
        }
        source.mark(&deployment, Some(&starting)).await?;
        deployment.refresh(client).await?;
        let exit = up::start(
            &UpArgs::of_import(args.wait_timeout),
            translated,
            &mut deployment,
            client,
            out,
        )
        .await?;
        // A service without a health check is ready as soon as it has started.
        tokio::time::sleep(WATCH_FOR).await;
        Ok(exit)
    };
    let result = tokio::select! { result = take_over => result, exit = interrupts.next() => Err(Failed::silently(exit)) };
    deployment.refresh(client).await.inspect_err(|_| out.warn(STAYS_STOPPED))?;
    let result = result.and_then(|exit| source.check_running(&deployment).map(|()| exit));
    if result.is_err() {
        out.warn("the import failed; returning to Docker");
        down(DownArgs::default(), &deployment, client, out)
            .await
            .inspect_err(|_| out.warn(STAYS_STOPPED))?;
        source.start().await?;
        deployment.refresh(client).await?;
        for job in &deployment.view.jobs {
            client.delete(&format!("/v1/jobs/{}?volumes=true", job.view.id)).await?;
        }
        // It goes first, so that the other names mean the imported volumes again.
        created.splice(..0, (!is_copied).then_some(&project_volume));
    } else {
        // These were only a step on the way into the project volume.
        let mounted = deployment
            .view
            .jobs
            .iter()
            .flat_map(|job| &job.spec.groups)
            .flat_map(|group| group.volumes());
        let mounted = BTreeSet::from_iter(mounted.map(|(name, _)| name));
        created.retain(|name| {
            deployment.view.layout.has(&volume_part(name))
                || (is_generated(name) && !mounted.contains(name.as_str()))
        });
    }
    for name in created.into_iter().filter(|name| deployment.view.volumes.contains(*name)) {
        let mut route = format!("{}?force=true", deployment.volume_route(name));
        if deployment.view.layout.has(&volume_part(name)) && (result.is_ok() || is_copied) {
            route += &format!("&node={}", home.node);
        }
        if let Err(failed) = client.delete_slowly(&route).await {
            failed.report_one(out.format.failures())?;
        }
    }
    source.mark(&deployment, None).await?;
    let exit = result?;
    local::set_aside(&written, &home, &project_volume, out);
    out.note("Docker's containers are stopped, and its volumes are unchanged; do not start them again while the project runs here");
    up::verdict(&deployment, client, out).await.map(|()| exit)
}

const WATCH_FOR: std::time::Duration = std::time::Duration::from_secs(10);
const STAYS_STOPPED: &str = "warning: Docker's containers stay stopped; after `starling compose down`, run `docker compose start`";
