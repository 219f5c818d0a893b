//! `compose stop` and `compose down`.

use std::collections::BTreeSet;

use clap::Args;
use futures::future::try_join_all;
use gossip_core::object::Kind;
use starling_api::file::compose::{LocalUse, PROJECT_LABEL, StackJob};
use starling_api::network::NetworkView;
use starling_api::text::segment;
use starling_api::types::JobDetail;
use starling_core::view::{JobView, Listing};

use super::project::{Deployment, service_of};
use crate::cli::errors::Failed;
use crate::cli::output::Output;
use crate::client::Client;

#[derive(Args, Clone, Debug)]
pub(super) struct DownArgs {
    /// Also delete the volumes of the enabled services, except external ones and seeded ones
    #[arg(short, long)]
    volumes: bool,
    /// Has no effect: every job of the project is removed
    #[arg(long)]
    remove_orphans: bool,
}

pub(super) async fn stop(jobs: &[&JobView], client: &Client, out: Output) -> Result<(), Failed> {
    let one = async |job: &&JobView| {
        Client::new(client.door().clone())
            .post_slowly(&format!("/v1/jobs/{}/stop?wait=true", job.id))
            .await?;
        out.note(&format!("{}: stopped", job.reference()));
        Ok::<_, Failed>(())
    };
    try_join_all(jobs.iter().filter(|it| it.state.is_live()).map(one)).await.map(drop)
}

/// Removing a job deletes its anonymous volumes. Unless `with_data` is set, a job that has any is
/// only stopped, and the next `up` continues with them.
pub(super) async fn remove(
    jobs: &[&JobView],
    with_data: bool,
    client: &mut Client,
    out: Output,
) -> Result<(), Failed> {
    stop(jobs, client, out).await?;
    for job in jobs {
        let path = format!("/v1/jobs/{}", job.id);
        let detail = match client.get(&path).await {
            Err(failed) if failed.code() == Some("no_such_job") => continue,
            answer => answer?.parse::<JobDetail>()?,
        };
        if !with_data && detail.spec.is_some_and(|it| it.has_anonymous_volumes()) {
            out.note(&format!(
                "{}: kept for its anonymous volumes; `down -v` deletes them",
                job.reference()
            ));
        } else {
            client.delete_slowly(&format!("{path}?wait_s=30")).await?;
        }
    }
    Ok(())
}

pub(super) async fn down(
    args: DownArgs,
    mut deployment: Deployment,
    client: &mut Client,
    out: Output,
) -> Result<u8, Failed> {
    let stack = match &deployment.project {
        Some(project) => deployment
            .translate_quietly(project, client)
            .await
            .inspect_err(|_| {
                out.warn("warning: the file is invalid, so volumes, secrets and configs stay")
            })
            .ok(),
        None => None,
    };
    // A service stops before those that it depends on, so that it can still finish its work.
    let mut left: Vec<_> = stack.iter().flat_map(|it| &it.jobs).collect();
    while !left.is_empty() {
        let needed: BTreeSet<_> =
            left.iter().flat_map(|it| it.dependencies.keys()).cloned().collect();
        let free = left.extract_if(.., |it| !needed.contains(&it.service));
        let names: Vec<_> = free.map(|it| it.service.clone()).collect();
        stop(&deployment.jobs_of(&names)?, client, out).await?;
    }
    deployment.refresh(client).await?;
    let (disabled, enabled): (Vec<_>, Vec<_>) =
        deployment.jobs.iter().partition(|job| deployment.disabled.contains(service_of(job)));
    remove(&disabled, false, client, out).await?;
    remove(&enabled, args.volumes, client, out).await?;
    let networks = client.get("/v1/networks").await?.parse::<Listing<NetworkView>>()?.items;
    let own = networks.iter().filter(|it| {
        it.namespace == deployment.namespace
            && it.labels.get(PROJECT_LABEL) == Some(&deployment.name)
    });
    let mut all: Vec<_> =
        own.map(|it| ("network", format!("{}/{}", it.namespace, it.name))).collect();
    if let Some(stack) = &stack {
        all.extend(stack.objects.iter().map(|it| {
            (if it.kind == Kind::Secret { "secret" } else { "config" }, it.name.clone())
        }));
        let mut mounted = BTreeSet::new();
        let is_deleted =
            |job: &&StackJob| args.volumes && !deployment.disabled.contains(&job.service);
        for job in stack.jobs.iter().filter(is_deleted) {
            let names = job.spec.groups.iter().flat_map(|group| group.volumes());
            mounted.extend(names.map(|(name, _)| format!("{}/{name}", deployment.namespace)));
            for mount in &job.local {
                let LocalUse::Seeded(volume) = &mount.how else { continue };
                let path = mount.source.display();
                out.note(&format!("volume {volume}: kept, because it stands in for {path}"));
            }
        }
        let own = stack.volumes.iter().filter(|it| !it.external && mounted.contains(&it.name));
        all.extend(own.map(|volume| ("volume", volume.name.clone())));
    } else if args.volumes {
        out.warn(
            "warning: without the project's file, named volumes stay; see `starling volume ls`",
        );
    }
    for (kind, name) in all {
        match client.delete_slowly(&format!("/v1/{kind}s/{}", segment(&name))).await {
            Err(failed) if failed.code().is_some_and(|it| it.starts_with("no_such_")) => {}
            Err(failed) if failed.code().is_some_and(|it| it.ends_with("in_use")) => {
                out.warn(&format!("warning: {kind} {name} stays, because it is still in use"))
            }
            removed => removed.map(|_| out.note(&format!("{kind} {name}: removed")))?,
        }
    }
    Ok(0)
}
