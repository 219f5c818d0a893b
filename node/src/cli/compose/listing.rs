//! `compose ls`, `ps` and `port`.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use clap::Args;
use gossip_core::container::PortSpec;
use gossip_core::spec::{PROJECT_LABEL, reference};
use serde_json::json;
use starling_api::file::project::{ProjectJob, ProjectList, ProjectTask};
use starling_api::file::storage;
use starling_api::text::{few, segment};
use starling_api::types::Complaint;
use starling_core::view::{Listing, TaskView};

use super::deployment::Deployment;
use crate::cli::errors::Failed;
use crate::cli::output::table::Table;
use crate::cli::output::{Format, Output};
use crate::client::Client;

#[derive(Args, Clone, Debug)]
pub(super) struct ListArgs {
    /// Include those that have ended
    #[arg(short, long)]
    all: bool,
    /// json is the same as --json
    #[arg(long, value_parser = ["table", "json"])]
    format: Option<String>,
}

impl ListArgs {
    fn format(&self, out: Output) -> Format {
        if self.format.as_deref() == Some("json") { Format::Json } else { out.format }
    }
}

pub(super) async fn ls(args: &ListArgs, client: &mut Client, out: Output) -> Result<(), Failed> {
    let mut list: ProjectList = client.get("/v1/projects").await?.parse()?;
    list.items.retain(|project| {
        args.all || project.states.keys().any(|state| state != "exited" && state != "created")
    });
    let mut table = Table::new(["NAME", "STATUS", "HOME", "DIRECTORY", "FAILOVER"]);
    for project in &list.items {
        let states: Vec<_> =
            project.states.iter().map(|(state, count)| format!("{state}({count})")).collect();
        let directory = project
            .home
            .as_ref()
            .and_then(|home| Some(home.directory.as_ref()?.display().to_string()));
        table.row([
            reference(&project.namespace, &project.name),
            states.join(", "),
            project.home_name.clone().unwrap_or_default(),
            directory.unwrap_or_default(),
            project
                .verdict
                .as_ref()
                .map_or("", |verdict| if verdict.survives { "yes" } else { "no" })
                .to_owned(),
        ]);
    }
    match args.format(out) {
        Format::Json => out.json(json!(list).to_string().as_bytes()),
        Format::Quiet => list.items.iter().try_for_each(|project| out.line(&project.name)),
        Format::Human => out.table(&table),
    }
}

#[derive(Args, Clone, Debug)]
pub(super) struct PsArgs {
    #[command(flatten)]
    list: ListArgs,
    /// Print only the names of the services
    #[arg(long = "services")]
    only_names: bool,
    /// Only tasks in this state
    #[arg(long, value_parser = ["running", "paused", "restarting", "exited"])]
    status: Vec<String>,
    services: Vec<String>,
}

pub(super) async fn ps(
    args: &PsArgs,
    deployment: &Deployment,
    client: &mut Client,
    out: Output,
) -> Result<(), Failed> {
    let (jobs, labels) = (
        deployment.jobs_of(&args.services)?,
        segment(&format!("{PROJECT_LABEL}={}", deployment.view.summary.name)),
    );
    let route =
        format!("/v1/tasks?all={}&labels={labels}", args.list.all || !args.status.is_empty());
    let Listing::<TaskView> { items, as_of, view } = client.get(&route).await?.parse()?;
    let row = |view: TaskView| {
        let job = jobs.iter().find(|job| job.view.id == view.slot.job)?;
        let known = job
            .tasks
            .iter()
            .find(|task| (task.view.tender, &task.view.slot) == (view.tender, &view.slot));
        let status = if view.ended { "exited".to_owned() } else { view.state.to_string() };
        let (number, shipped) =
            known.map_or((view.slot.index, Vec::new()), |task| (task.number, task.shipped.clone()));
        (args.status.is_empty() || (known.is_some() && args.status.contains(&status)))
            .then_some((*job, ProjectTask { view, number, shipped }))
    };
    let (owners, items): (Vec<_>, Vec<_>) = items.into_iter().filter_map(row).unzip();
    match args.list.format(out) {
        _ if args.only_names => BTreeSet::from_iter(owners.iter().map(|job| &job.service))
            .into_iter()
            .try_for_each(|name| out.line(name)),
        Format::Json => out.json(json!(Listing { items, as_of, view }).to_string().as_bytes()),
        Format::Quiet => items.iter().try_for_each(|task| out.line(&task.view.task)),
        Format::Human => {
            if deployment.view.layout.inside().any(|part| part.starts_with(storage::FILES)) {
                out.note(&format!(
                    "note: the live data of its directories is in the volume {}",
                    storage::volume_name(&deployment.view.summary.name)
                ));
            }
            let mut table = Table::new([
                "TASK",
                "SERVICE",
                "IMAGE",
                "NODE",
                "STATE",
                "HEALTH",
                "PORTS",
                "SHIPPED COPIES",
                "DETAIL",
            ]);
            for (job, ProjectTask { view, shipped, .. }) in owners.into_iter().zip(items) {
                let mut tasks = job.spec.groups.iter().flat_map(|group| &group.tasks);
                let image = tasks.find_map(|task| task.run.container().and(task.run.image()));
                let ports = published(job, &view).map(|port| {
                    let (last, protocol) =
                        (port.host_span().last, if port.udp { "udp" } else { "tcp" });
                    let rest = if port.count > 1 { format!("-{last}") } else { String::new() };
                    format!("{}{rest}->{}/{protocol}", first_address(&port), port.container_span())
                });
                let ports = few(ports.collect()).join(", ");
                let health = view.health.map_or("", |health| health.state.as_str()).to_owned();
                table.row([
                    view.task,
                    job.service.clone(),
                    image.map(|image| image.name.clone()).unwrap_or_default(),
                    view.node_name,
                    view.state.to_string(),
                    health,
                    ports,
                    shipped.join(", "),
                    view.detail,
                ]);
            }
            out.table(
                &table
                    .without_empty("IMAGE")
                    .without_empty("HEALTH")
                    .without_empty("PORTS")
                    .without_empty("SHIPPED COPIES")
                    .without_empty("DETAIL"),
            )
        }
    }
}

#[derive(Args, Clone, Debug)]
pub(super) struct PortArgs {
    /// The replica [default: the first]
    #[arg(long)]
    index: Option<u32>,
    /// The protocol of the port
    #[arg(long, value_parser = ["tcp", "udp"], default_value = "tcp")]
    protocol: String,
    service: String,
    port: u16,
}

/// The published ports of a task that has not ended.
fn published<'a>(job: &'a ProjectJob, task: &'a TaskView) -> impl Iterator<Item = PortSpec> + 'a {
    let ingress =
        job.spec.groups.iter().filter_map(|group| group.networking()).flat_map(|own| &own.ingress);
    task.ports.iter().cloned().chain(ingress.map(PortSpec::from)).filter(|_| !task.ended)
}

fn first_address(port: &PortSpec) -> SocketAddr {
    SocketAddr::new(port.host_ip.unwrap_or(IpAddr::from([0; 4])), port.host)
}

pub(super) fn port(args: &PortArgs, deployment: &Deployment, out: Output) -> Result<(), Failed> {
    let (job, task) = deployment.replica(&args.service, args.index)?;
    let wanted = (args.port, args.protocol == "udp");
    let mut all = published(job, &task.view).flat_map(|range| range.singles());
    let Some(port) = all.find(|port| (port.container, port.udp) == wanted) else {
        let complaint = Complaint::new(
            "no_such_port",
            format!("{} does not publish {}/{}", args.service, args.port, args.protocol),
        );
        return Err(complaint.hint("add it to `ports`, and run `starling compose up -d`").into());
    };
    out.line(&first_address(&port).to_string())
}
