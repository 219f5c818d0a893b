//! `volume`: lists, creates, moves and removes volumes.

mod checkpoint;

use std::io::{self, IsTerminal};
use std::path::PathBuf;
use std::pin::Pin;
use std::time::Duration;

use clap::{Args, Subcommand};
use gossip_core::resources::show_bytes;
use starling_api::text::segment;
use starling_api::types::Complaint;
use starling_api::volumes::replication::ReplicationRequest;
use starling_api::volumes::{
    CopyRole, CreateVolume, MirrorState, MoveVolume, VolumeReport, VolumeView,
};
use starling_core::view::Listing;
use tokio::io::AsyncRead;
use tokio_util::io::ReaderStream;

use crate::cli::errors::Failed;
use crate::cli::image::save::Target;
use crate::cli::output::table::Table;
use crate::cli::output::{Format, Output};
use crate::client::removal::require_limits;
use crate::client::{Client, Patience};

pub(crate) const ABOUT: &str = "A task that names a volume runs on the node that has it, or waits.\n\n\
    Examples:\n  \
    starling volume create pgdata --copies 2 --size 20G\n  \
    starling volume move pgdata h2\n  \
    starling volume export pgdata -o pgdata.tar";

const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum VolumeCommand {
    /// Create an empty volume
    Create {
        /// NAME or NAMESPACE/NAME
        name: String,
        /// Its home node [default: where its first task runs]
        #[arg(long)]
        node: Option<String>,
        /// Let tasks start with an empty copy on any node
        #[arg(long)]
        cache: bool,
        #[command(flatten)]
        replication: ReplicationArgs,
    },
    /// Replicate a volume, grow it, or make it a plain one again
    #[command(group = clap::ArgGroup::new("change").required(true).multiple(true).args(["copies", "size", "min_copies", "rebuild_after"]))]
    Update {
        /// NAME or NAMESPACE/NAME
        name: String,
        #[command(flatten)]
        replication: ReplicationArgs,
    },
    /// Make a copy of a replicated volume its primary
    Promote {
        #[command(flatten)]
        copy: CopyArgs,
        /// Accept that the copy may lack acknowledged writes
        #[arg(short, long)]
        force: bool,
    },
    /// Compare the copies of a replicated volume
    Verify {
        /// NAME or NAMESPACE/NAME
        name: String,
    },
    /// Check and correct the file system of a replicated volume, which restarts its tasks
    Repair {
        /// NAME or NAMESPACE/NAME
        name: String,
        /// Go on if the disk has no space to keep the old state
        #[arg(short, long)]
        force: bool,
    },
    /// Keep the state of a replicated volume, and return to it
    #[command(subcommand)]
    Checkpoint(checkpoint::CheckpointCommand),
    /// List volumes and the nodes that have their data
    #[command(visible_alias = "list")]
    Ls {
        /// Also measure each copy
        #[arg(short, long)]
        size: bool,
    },
    /// Print a volume's copies and sizes as JSON
    Inspect {
        /// NAME or NAMESPACE/NAME
        name: String,
    },
    /// Delete unused volumes with their data
    Rm {
        /// NAME or NAMESPACE/NAME
        #[arg(value_name = "NAME", required = true)]
        names: Vec<String>,
        /// Delete only this node's copy
        #[arg(long)]
        node: Option<String>,
        /// Delete the volume also if several nodes have independent copies
        #[arg(long, conflicts_with = "node")]
        all_nodes: bool,
        /// Ignore stopped jobs and other inactive users, and do not wait for unreachable nodes
        #[arg(short, long)]
        force: bool,
    },
    /// List this node's unused anonymous volumes, or delete them
    Prune {
        /// Include named volumes, except replicated and project volumes
        #[arg(short, long)]
        all: bool,
        /// Include the volumes of other nodes
        #[arg(long)]
        all_nodes: bool,
        /// Delete them
        #[arg(short, long)]
        force: bool,
    },
    /// Write a volume as a tar archive
    Export {
        #[command(flatten)]
        copy: CopyArgs,
        /// Use the copy with this id, if a node has several
        #[arg(long = "copy", value_name = "ID")]
        id: Option<String>,
        /// Write to this file instead of standard output
        #[arg(short, long, value_name = "FILE")]
        output: Option<PathBuf>,
    },
    /// Create a volume from a tar archive, or refill a missing one
    Import {
        /// NAME or NAMESPACE/NAME
        name: String,
        /// Its home node, or the node whose copy is filled [default: the agent's]
        #[arg(long)]
        node: Option<String>,
        /// Read this file instead of standard input
        #[arg(short, long, value_name = "FILE")]
        input: Option<PathBuf>,
        /// Replace the data of an existing volume; its tasks must be stopped
        #[arg(long)]
        replace: bool,
    },
    /// Move a volume and its tasks to another node
    Move {
        /// NAME or NAMESPACE/NAME
        name: String,
        /// The new home; the current one cancels a move
        node: String,
        /// Move this node's copy, if there are several
        #[arg(long, value_name = "NODE")]
        from: Option<String>,
        /// Do not wait for the move to end
        #[arg(short, long)]
        detach: bool,
    },
    /// Give up a copy, so that its tasks start with an empty volume
    Abandon(CopyArgs),
}

#[derive(Args, Clone, Debug)]
pub(crate) struct CopyArgs {
    /// NAME or NAMESPACE/NAME
    name: String,
    /// Use this node's copy, if there are several
    #[arg(long)]
    node: Option<String>,
}

#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct ReplicationArgs {
    /// Mirror it on this many nodes: 2 or 3, or 1 for a plain volume
    #[arg(long, value_name = "N")]
    copies: Option<u8>,
    /// The size of a replicated volume, such as 20G
    #[arg(long, value_parser = gossip_core::resources::parse_bytes)]
    size: Option<u64>,
    /// Make writes wait while fewer copies are in sync [default: 1]
    #[arg(long, value_name = "N")]
    min_copies: Option<u8>,
    /// Rebuild a replica elsewhere once it has been away this long [default: 5m]
    #[arg(long, value_name = "TIME", value_parser = starling_api::volumes::replication::parse_rebuild_after)]
    rebuild_after: Option<u32>,
}

impl ReplicationArgs {
    fn request(self) -> ReplicationRequest {
        let Self { copies, size, min_copies, rebuild_after } = self;
        ReplicationRequest { copies, min_copies, size, rebuild_after_s: rebuild_after }
    }
}

fn path(name: &str, verb: &str, node: Option<&str>) -> String {
    let node = node.map(|node| format!("?node={}", segment(node))).unwrap_or_default();
    format!("/v1/volumes/{}{verb}{node}", segment(name))
}

fn with_flag(path: &str, flag: &str, value: impl std::fmt::Display) -> String {
    format!("{path}{}{flag}={value}", if path.contains('?') { '&' } else { '?' })
}

pub(crate) async fn run(
    command: VolumeCommand,
    client: &mut Client,
    out: Output,
) -> Result<u8, Failed> {
    match command {
        VolumeCommand::Update { name, replication } => report(
            client
                .post(&path(&name, "/update", None), &replication.request(), Patience::Unlimited)
                .await?
                .bytes(),
            "updated",
            out,
        )?,
        VolumeCommand::Promote { copy, force } => {
            let route =
                with_flag(&path(&copy.name, "/promote", copy.node.as_deref()), "force", force);
            report(client.post_slowly(&route).await?.bytes(), "promoted", out)?;
        }
        VolumeCommand::Verify { name } => report(
            client.post_slowly(&path(&name, "/verify", None)).await?.bytes(),
            "verified",
            out,
        )?,
        VolumeCommand::Checkpoint(command) => checkpoint::run(command, client, out).await?,
        VolumeCommand::Repair { name, force } => {
            let route = with_flag(&path(&name, "/repair", None), "force", force);
            report(client.post_slowly(&route).await?.bytes(), "repaired", out)?;
        }
        VolumeCommand::Create { name, node, cache, replication } => {
            let replication = Some(replication.request())
                .filter(|request| *request != ReplicationRequest::default());
            let request = CreateVolume { name, node, cache, replication };
            report(
                client.post("/v1/volumes", &request, Patience::Unlimited).await?.bytes(),
                "created",
                out,
            )?;
        }
        VolumeCommand::Ls { size } => {
            let answer = client.wait_for(&format!("/v1/volumes?sizes={size}")).await?;
            out.listing(&answer, VolumeView::reference, table)?;
        }
        VolumeCommand::Inspect { name } => {
            out.json(client.wait_for(&path(&name, "", None)).await?.bytes())?
        }
        VolumeCommand::Rm { names, node, all_nodes, force } => {
            for name in names {
                let route = with_flag(&path(&name, "", node.as_deref()), "force", force);
                let reply =
                    client.delete_slowly(&with_flag(&route, "all_nodes", all_nodes)).await?;
                report(reply.bytes(), "removed", out)?;
            }
        }
        VolumeCommand::Prune { all, all_nodes, force } => {
            require_limits(client, "named and replicated volumes, on all nodes").await?;
            let path = format!("/v1/volumes?force={force}&all={all}&all_nodes={all_nodes}");
            let answer = client.delete_slowly(&path).await?;
            report(answer.bytes(), if force { "removed" } else { "--force would remove" }, out)?;
        }
        VolumeCommand::Export { copy, id, output } => export(&copy, id, output, client).await?,
        VolumeCommand::Import { name, node, input, replace } => {
            let archive = ReaderStream::with_capacity(open(input).await?, 128 << 10);
            let route = with_flag(&path(&name, "/import", node.as_deref()), "replace", replace);
            // The reply begins only after the whole archive is unpacked.
            let mut reply = client.upload(&route, archive, Patience::Unlimited).await?;
            report(&reply.next().await?.unwrap_or_default(), "imported", out)?;
        }
        VolumeCommand::Move { name, node, from, detach } => {
            relocate(&name, MoveVolume { node, from }, detach, client, out).await?;
        }
        VolumeCommand::Abandon(CopyArgs { name, node }) => {
            report(
                client.post_empty(&path(&name, "/abandon", node.as_deref())).await?.bytes(),
                "abandoned",
                out,
            )?;
        }
    }
    Ok(0)
}

fn report(reply: &[u8], verb: &str, out: Output) -> Result<(), Failed> {
    let report: VolumeReport = crate::client::parse(reply)?;
    match out.format {
        Format::Json => return out.json(reply),
        Format::Quiet => report.volumes.iter().try_for_each(|name| out.line(name))?,
        Format::Human => {
            report.volumes.iter().try_for_each(|name| out.line(&format!("{verb} {name}")))?
        }
    }
    report.notices.iter().for_each(|notice| out.note(notice));
    Ok(())
}

async fn open(input: Option<PathBuf>) -> Result<Pin<Box<dyn AsyncRead + Send>>, Complaint> {
    match input {
        Some(path) => match tokio::fs::File::open(&path).await {
            Ok(file) => Ok(Box::pin(file)),
            Err(error) => {
                Err(Complaint::new("no_such_file", format!("cannot read {}", path.display()))
                    .because(error))
            }
        },
        None if io::stdin().is_terminal() => Err(no_terminal("-i")),
        None => Ok(Box::pin(tokio::io::stdin())),
    }
}

fn no_terminal(flag: &str) -> Complaint {
    Complaint::new("usage", "cannot use a terminal for an archive")
        .hint(format!("use {flag} FILE, or redirect"))
}

async fn export(
    copy: &CopyArgs,
    id: Option<String>,
    output: Option<PathBuf>,
    client: &mut Client,
) -> Result<(), Failed> {
    if output.is_none() && io::stdout().is_terminal() {
        return Err(no_terminal("-o").into());
    }
    let mut route = path(&copy.name, "/export", copy.node.as_deref());
    if let Some(id) = id {
        route = with_flag(&route, "copy", segment(&id));
    }
    let mut archive = client.download(&route).await?;
    let mut target = Target::open(output)?;
    while let Some(piece) = archive.next().await? {
        target.write(&piece)?;
    }
    target.finish()
}

async fn relocate(
    name: &str,
    request: MoveVolume,
    detach: bool,
    client: &mut Client,
    out: Output,
) -> Result<(), Failed> {
    let mut volume: VolumeView =
        client.post(&path(name, "/move", None), &request, Patience::Unlimited).await?.parse()?;
    let moving = volume.copies.iter().filter(|it| it.moving_to.is_some());
    let moving: Vec<_> = moving.map(|it| (it.id.clone(), it.node_id)).collect();
    let target = volume.copies.iter().find_map(|copy| copy.moving_to.clone());
    let mut last_error = None;
    loop {
        let mut copies =
            volume.copies.iter().filter(|it| moving.iter().any(|(id, _)| *id == it.id));
        let Some(source) = copies.find(|it| moving.contains(&(it.id.clone(), it.node_id))) else {
            break;
        };
        // A replicated volume keeps a copy on its old node, and is briefly mounted nowhere.
        let serving = volume
            .copies
            .iter()
            .find(|copy| copy.mirror.as_ref().is_some_and(|mirror| mirror.mounted));
        if detach || serving.is_some_and(|copy| Some(&copy.node) == target.as_ref()) {
            break;
        }
        if source.moving_to.is_none() && (source.mirror.is_none() || serving.is_some()) {
            let complaint = Complaint::new(
                "move_failed",
                format!("{name} stays on {}", serving.unwrap_or(source).node),
            )
            .because(source.error.as_deref().unwrap_or("the move was cancelled"))
            .hint("its data is unchanged; fix the cause and move it again");
            return Err(complaint.into());
        }
        if source.error != last_error && source.mirror.as_ref().is_none_or(|mirror| mirror.mounted)
        {
            last_error.clone_from(&source.error);
            source.error.iter().for_each(|error| out.note(&format!("retrying: {error}")));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        let all: Listing<VolumeView> = client.get("/v1/volumes").await?.parse()?;
        let same = |it: &VolumeView| it.reference() == volume.reference();
        volume = all.items.into_iter().find(same).unwrap_or_default();
    }
    match out.format {
        Format::Json => out.json(&serde_json::to_vec(&volume).unwrap_or_default()),
        Format::Quiet => out.line(name),
        Format::Human => out.line(&format!(
            "{name} is {} {}",
            if detach { "moving to" } else { "on" },
            request.node
        )),
    }
}

fn table(list: &Listing<VolumeView>) -> Table {
    let mut table = Table::new(["NAME", "NODE", "STATE", "SIZE", "PART OF", "USED BY"]);
    for volume in &list.items {
        let users = Vec::from_iter(volume.used_by.iter().map(String::as_str)).join(", ");
        let outer = volume.replaced_by.clone().unwrap_or_default();
        if volume.copies.is_empty() {
            let state = if volume.cache {
                "cache"
            } else if volume.replication.is_some() {
                "lost"
            } else {
                "empty"
            };
            table.row([
                volume.reference(),
                String::new(),
                state.to_owned(),
                String::new(),
                outer.clone(),
                users.clone(),
            ]);
        }
        for copy in &volume.copies {
            let node =
                format!("{}{}", copy.node, if copy.reachable { "" } else { " (unreachable)" });
            let size = copy.bytes.map(show_bytes).unwrap_or_default();
            if !outer.is_empty() && copy.state == CopyRole::Diverged {
                let [state, outer, users] = ["outdated", "", ""].map(str::to_owned);
                table.row([volume.reference(), node, state, size, outer, users]);
                continue;
            }
            let state = match (&copy.moving_to, copy.state) {
                (_, CopyRole::Missing) => "missing".to_owned(),
                (Some(to), _) => format!("moving to {to}"),
                (None, CopyRole::Current) if volume.cache => "cache".to_owned(),
                (None, CopyRole::Current) if volume.split => "current (split)".to_owned(),
                (None, CopyRole::Current) => "current".to_owned(),
                (None, CopyRole::Diverged) => "diverged".to_owned(),
                (None, CopyRole::Moving) => "incoming".to_owned(),
            };
            let state =
                copy.mirror.as_ref().filter(|_| copy.moving_to.is_none()).map_or(state, |mirror| {
                    match mirror.state {
                        MirrorState::Primary if mirror.mounted => "primary".to_owned(),
                        MirrorState::Primary => "primary (not mounted)".to_owned(),
                        MirrorState::InSync => "in sync".to_owned(),
                        MirrorState::Syncing => format!("syncing {}%", mirror.percent.unwrap_or(0)),
                        MirrorState::Stale => "stale".to_owned(),
                        MirrorState::Diverged => "diverged".to_owned(),
                    }
                });
            let size = match volume.replication.as_ref().map(|replication| replication.settings) {
                Some(own) if size.is_empty() => show_bytes(own.size),
                Some(own) if !own.is_elastic => format!("{size} of {}", show_bytes(own.size)),
                _ => size,
            };
            table.row([volume.reference(), node, state, size, outer.clone(), users.clone()]);
        }
    }
    table.without_empty("SIZE").without_empty("PART OF").without_empty("USED BY")
}
