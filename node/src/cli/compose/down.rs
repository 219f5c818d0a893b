//! `compose down`.

use std::collections::BTreeSet;

use clap::Args;
use gossip_core::object::Kind;
use gossip_core::spec::PROJECT_LABEL;
use starling_api::file::compose::{LocalUse, StackJob};
use starling_api::file::project::{Action, ActionRequest, ProjectSummary, holds_volumes};
use starling_api::file::storage::{Original, is_within, service_part, volume_name, volume_part};
use starling_api::network::NetworkView;
use starling_api::text::segment;
use starling_core::view::Listing;

use super::deployment::{Deployment, Renew};
use super::lifecycle::StopArgs;
use crate::cli::errors::Failed;
use crate::cli::output::Output;
use crate::client::Client;

#[derive(Args, Clone, Debug, Default)]
pub(super) struct DownArgs {
    /// Also delete the volumes of the enabled services, except external ones and seeded ones
    #[arg(short, long)]
    volumes: bool,
    /// Has no effect: every job of the project is removed
    #[arg(long)]
    remove_orphans: bool,
    #[command(flatten)]
    stop: StopArgs,
}

pub(super) async fn down(
    args: DownArgs,
    deployment: &Deployment,
    client: &mut Client,
    out: Output,
) -> Result<u8, Failed> {
    let (named, ProjectSummary { name, namespace, .. }) =
        (&args.stop.services, &deployment.view.summary);
    let mut stack = None;
    if deployment.project.is_some() {
        let invalid = |_: &Failed| {
            out.warn("warning: the file is invalid, so volumes, secrets and configs stay")
        };
        stack = deployment
            .translate(Renew::Nothing, client)
            .await
            .inspect_err(invalid)
            .ok()
            .map(|translated| translated.stack);
    }
    let mut selected = deployment.selected(named)?;
    let deployed = deployment.view.jobs.iter().map(|job| &job.service);
    selected.extend(
        deployed.filter(|service| named.is_empty() && !deployment.is_defined(service)).cloned(),
    );
    let mut request =
        ActionRequest::new(Action::Down, (!named.is_empty()).then(|| selected.clone()));
    selected.retain(|_| args.volumes);
    (request.timeout_s, request.volumes_of) = (args.stop.timeout, selected.clone());
    let deleted =
        stack.iter().flat_map(|stack| &stack.jobs).filter(|job| selected.contains(&job.service));
    let replicated =
        BTreeSet::from_iter(deleted.flat_map(|job| &job.parts).filter_map(|(part, wanted)| {
            match &wanted.original {
                Some(Original::Volume(name)) if *part == volume_part(name) => Some(name.clone()),
                _ => None,
            }
        }));
    let is_own = |name: &&String| {
        stack
            .iter()
            .flat_map(|stack| &stack.volumes)
            .all(|volume| !volume.external || volume.name != format!("{namespace}/{name}"))
    };
    let replicated = BTreeSet::from_iter(replicated.iter().filter(is_own).cloned());
    request.volumes.clone_from(&replicated);
    deployment.act(request, "removed", client, out).await?;
    for job in deployment
        .jobs_of(named)?
        .iter()
        .filter(|job| holds_volumes(&job.spec) && !selected.contains(&job.service))
    {
        out.note(&format!(
            "{}: its anonymous volumes stay; `down -v` deletes them",
            job.spec.reference()
        ));
    }
    let networks = client.get("/v1/networks").await?.parse::<Listing<NetworkView>>()?.items;
    let own = networks.iter().filter(|it| {
        named.is_empty() && it.namespace == *namespace && it.labels.get(PROJECT_LABEL) == Some(name)
    });
    let mut all: Vec<_> =
        own.map(|it| ("network", format!("{}/{}", it.namespace, it.name))).collect();
    if let Some(stack) = &stack {
        all.extend(stack.objects.iter().filter(|_| named.is_empty()).map(|it| {
            (if it.kind == Kind::Secret { "secret" } else { "config" }, it.name.clone())
        }));
        let mut mounted = BTreeSet::new();
        let is_deleted = |job: &&StackJob| selected.contains(&job.service);
        for job in stack.jobs.iter().filter(is_deleted) {
            let names = job.spec.groups.iter().flat_map(|group| group.volumes());
            mounted.extend(names.map(|(name, _)| format!("{namespace}/{name}")));
            for mount in &job.local {
                let LocalUse::Seeded(volume) = &mount.how else { continue };
                let path = mount.source.display();
                out.note(&format!("volume {volume}: kept, because it stands in for {path}"));
            }
        }
        let own = stack.volumes.iter().filter(|it| !it.external && mounted.contains(&it.name));
        all.extend(own.map(|volume| ("volume", volume.name.clone())));
        all.extend(replicated.iter().map(|name| ("volume", format!("{namespace}/{name}"))));
        let is_gone = |part: &String| {
            replicated.iter().any(|name| *part == volume_part(name))
                || selected.iter().any(|service| is_within(part, &service_part(service)))
        };
        if args.volumes && named.is_empty() && deployment.view.summary.copies > Some(1) {
            match deployment.view.layout.inside().all(is_gone) {
                true => all.push(("volume", format!("{namespace}/{}", volume_name(name)))),
                false => out.note(&format!(
                    "volume {}: kept, because it has the project's directories or other volumes",
                    volume_name(name)
                )),
            }
        }
    } else if args.volumes {
        out.warn(
            "warning: without the project's file, named volumes stay; see `starling volume ls`",
        );
    }
    for (kind, name) in all {
        let scope = if kind == "volume" { "?all_nodes=true" } else { "" };
        match client.delete_slowly(&format!("/v1/{kind}s/{}{scope}", segment(&name))).await {
            Err(failed) if failed.code().is_some_and(|it| it.starts_with("no_such_")) => {}
            Err(failed) if failed.code().is_some_and(|it| it.ends_with("in_use")) => {
                out.warn(&format!("warning: {kind} {name} stays, because it is still in use"))
            }
            removed => removed.map(|_| out.note(&format!("{kind} {name}: removed")))?,
        }
    }
    Ok(0)
}
