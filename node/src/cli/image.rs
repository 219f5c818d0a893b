//! `image`: what containers run from, in the whole cluster.
//!
//! Lists, where they are, and what they say; taking in is in `transfer`, giving out in `save`.

pub(super) mod build;
pub(super) mod ensure;
pub(super) mod gauge;
mod inspect;
mod remove;
pub(super) mod save;
pub(super) mod transfer;

use clap::{Args, Subcommand};
use gossip_core::moment::WallTime;
use gossip_core::resources::show_bytes;
use runtime::image::{Origin, Reference};
use starling_api::image_types::{ImageDetail, ImageList, ImagePlace, ImageView, TaggedImage};
use starling_api::text::segment;
use starling_api::times;

use crate::cli::errors::Failed;
use crate::cli::output::table::Table;
use crate::cli::output::{Format, Output};
use crate::client::Client;

pub(crate) use self::remove::{PruneArgs, RmArgs};
pub(crate) use self::save::SaveArgs;
pub(crate) use self::transfer::{ImportArgs, LoadArgs, PullArgs, PushArgs};

/// The query parameter for `--platform`, to append to others.
fn platform_query(platform: Option<&str>) -> String {
    platform.map(|it| format!("&platform={}", query(it))).unwrap_or_default()
}

/// What can be done with images.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum ImageCommand {
    /// List the images of the cluster
    #[command(
        visible_alias = "list",
        after_help = "Examples:\n  starling image ls\n  starling image ls nginx\n  \
        starling image ls --json | jq -r '.items[].names[]'"
    )]
    Ls(LsArgs),
    /// Load images from a `docker save` archive or an OCI layout (archive or directory)
    #[command(after_help = "Other nodes fetch the image when they need it.\n\n\
        Examples:\n  \
        starling image load app.tar\n  \
        docker save app | starling image load\n  \
        starling --peer bay image load ./oci-layout")]
    Load(LoadArgs),
    /// Pull an image from its registry
    #[command(after_help = "Examples:\n  starling image pull nginx:1.27\n  \
        starling image pull registry.local:5000/app")]
    Pull(PullArgs),
    /// Push an image to its registry
    #[command(after_help = "Examples:\n  starling image push registry.local:5000/app:2\n  \
        starling image tag app registry.local:5000/app:2")]
    Push(PushArgs),
    /// Save images to an archive compatible with `docker load`
    #[command(after_help = "Examples:\n  starling image save -o app.tar app:2\n  \
        starling image save app:2 | ssh other-host docker load")]
    Save(SaveArgs),
    /// Create an image from a root file system archive
    #[command(after_help = "Examples:\n  starling image import root.tar.gz base:1\n  \
        tar c -C root . | starling image import - base:1")]
    Import(ImportArgs),
    /// Add a name to an image on this node
    #[command(after_help = "Tags are local to each node, but nodes without the tag can resolve \
        it.\n\
        A conflicting tag on another node is kept and reported.\n\n\
        Examples:\n  \
        starling image tag app app:stable\n  \
        starling image tag 3ab1f0 registry.local:5000/app:2")]
    Tag(TagArgs),
    /// Remove or untag images on this node
    #[command(after_help = "If a name refers to several images, specify one by id or\n\
        untag them all with --all-versions.\n\n\
        Examples:\n  \
        starling image rm app:1\n  \
        starling image rm --all-nodes -f 3ab1f0\n  \
        starling image rm --all-versions app:latest")]
    Rm(RmArgs),
    /// Show which nodes have an image
    #[command(after_help = "Examples:\n  starling image where app\n  \
        starling image where app --json | jq '.image.nodes[].name'")]
    Where(NamedArgs),
    /// Show image details as Docker-compatible JSON
    ///
    /// Prints an array in the format of `docker image inspect`. With --json it prints one line per
    /// image in Starling's format, with layers, nodes and the full config.
    #[command(after_help = "Examples:\n  starling image inspect app\n  \
        starling image inspect app | jq '.[0].Config.Env'\n  \
        starling image inspect --json app | jq '.image.nodes[].name'")]
    Inspect(InspectArgs),
    /// Verify the integrity of a node's images
    #[command(after_help = "Reads every file. A damaged image cannot run until the next\n\
            load, pull or fetch replaces it.\n\n\
            Examples:\n  \
            starling image verify app:1\n  \
            starling --peer bay image verify")]
    Verify(VerifyArgs),
    /// Remove unused, untagged images on this node
    #[command(after_help = "Examples:\n  starling image prune\n  \
        starling image prune -a --unused 7d\n  starling image prune -af --all-nodes")]
    Prune(PruneArgs),
}

/// The flags of `image ls`.
#[derive(Args, Clone, Debug)]
pub(crate) struct LsArgs {
    /// Show only images whose name contains this text
    #[arg(value_name = "NAME")]
    name: Option<String>,
    /// Accepted for Docker compatibility; untagged images are always listed
    #[arg(short, long, hide = true)]
    all: bool,
}

/// One image.
#[derive(Args, Clone, Debug)]
pub(crate) struct NamedArgs {
    /// Name, id or id prefix
    #[arg(value_name = "IMAGE")]
    name: String,
}

/// The words of `image verify`.
#[derive(Args, Clone, Debug)]
pub(crate) struct VerifyArgs {
    /// Name, id or id prefix; defaults to all images on the node
    #[arg(value_name = "IMAGE")]
    name: Option<String>,
}

/// Some images.
#[derive(Args, Clone, Debug)]
pub(crate) struct InspectArgs {
    /// Names, ids or id prefixes
    #[arg(value_name = "IMAGE", required = true)]
    names: Vec<String>,
}

/// The words of `image tag`.
#[derive(Args, Clone, Debug)]
pub(crate) struct TagArgs {
    /// Name, id or id prefix
    #[arg(value_name = "IMAGE")]
    name: String,
    /// New name
    #[arg(value_name = "NAME")]
    to: String,
}

/// `starling image …`.
pub(crate) async fn run(
    command: ImageCommand,
    client: &mut Client,
    out: Output,
) -> Result<u8, Failed> {
    match command {
        ImageCommand::Ls(args) => ls(&args, client, out).await,
        ImageCommand::Load(args) => transfer::load(args, client, out).await,
        ImageCommand::Pull(args) => transfer::pull(args, client, out).await,
        ImageCommand::Push(args) => transfer::push(args, client, out).await,
        ImageCommand::Save(args) => save::save(args, client, out).await,
        ImageCommand::Import(args) => transfer::import(args, client, out).await,
        ImageCommand::Tag(args) => tag(&args, client, out).await,
        ImageCommand::Rm(args) => remove::rm(args, client, out).await,
        ImageCommand::Where(args) => places(&args.name, client, out).await,
        ImageCommand::Inspect(args) => inspect::run(&args.names, client, out).await,
        ImageCommand::Verify(args) => transfer::verify(args.name.as_deref(), client, out).await,
        ImageCommand::Prune(args) => remove::prune(&args, client, out).await,
    }
}

/// A name as one word of a query.
fn query(name: &str) -> String {
    segment(name)
}

async fn ls(args: &LsArgs, client: &mut Client, out: Output) -> Result<u8, Failed> {
    let answer = client.get("/v1/images").await?;
    let mut list: ImageList = answer.parse()?;
    if let Some(part) = &args.name {
        list.items.retain(|view| view.names.iter().any(|name| name.familiar().contains(part)));
    }
    if out.format == Format::Json {
        // Without a name as the agent said it, which may be newer than this program.
        match args.name {
            None => out.json(answer.bytes())?,
            Some(_) => out.json(&serde_json::to_vec(&list).unwrap_or_default())?,
        }
        return Ok(0);
    }
    if out.format == Format::Quiet {
        list.items.iter().try_for_each(|view| out.line(&view.id.short()))?;
    } else {
        list.items.sort_by_key(|view| std::cmp::Reverse(first_came(view)));
        out.table(&table(&list.items, list.as_of))?;
    }
    unheard(&list.unheard, out);
    Ok(0)
}

/// When it first came to any node that has it.
fn first_came(view: &ImageView) -> u64 {
    view.nodes.iter().map(|place| place.came_ms).min().unwrap_or(view.came_ms)
}

/// A line for each name, as people look for names.
fn table(items: &[ImageView], now: WallTime) -> Table {
    let mut table = Table::new(["NAME", "ID", "AGE", "SIZE", "NODES"]);
    for view in items {
        let nodes: Vec<_> = view.nodes.iter().map(|place| place.name.as_str()).collect();
        let names: Vec<_> = view.names.iter().map(Reference::familiar).collect();
        let names = if names.is_empty() { vec![String::new()] } else { names };
        for name in names {
            table.row([
                name,
                view.id.short(),
                times::age(now, WallTime(first_came(view))),
                show_bytes(view.bytes),
                nodes.join(","),
            ]);
        }
    }
    table
}

/// Says whose images are not known.
fn unheard(unheard: &[(String, String)], out: Output) {
    for (node, why) in unheard {
        out.note(&format!("cannot list the images of {node}: {why}"));
    }
}

async fn places(name: &str, client: &mut Client, out: Output) -> Result<u8, Failed> {
    let answer = client.get(&format!("/v1/images/inspect?name={}", query(name))).await?;
    if out.format == Format::Json {
        out.json(answer.bytes())?;
        return Ok(0);
    }
    let detail: ImageDetail = answer.parse()?;
    let image = &detail.image;
    if out.format == Format::Quiet {
        image.nodes.iter().try_for_each(|place| out.line(&place.name))?;
        return Ok(0);
    }
    let mut table = Table::new(["NODE", "LAYERS", "SIZE", "STATE"]);
    for place in &image.nodes {
        let came = match place.origin {
            Origin::Asked => "loaded",
            Origin::Needed => "fetched",
        };
        table.row([
            place.name.clone(),
            image.layers.len().to_string(),
            show_bytes(image.bytes),
            state(came, place),
        ]);
    }
    out.table(&table)?;
    detail.differs.iter().for_each(|differs| out.note(&format!("note: {differs}")));
    unheard(&detail.unheard, out);
    Ok(0)
}

/// How an image came to a place, and what is to be known of it there.
fn state(came: &str, place: &ImagePlace) -> String {
    let in_use = place.in_use.then_some("in use");
    let damaged = (!place.damaged.is_empty()).then_some("damaged");
    [Some(came), in_use, damaged].into_iter().flatten().collect::<Vec<_>>().join(", ")
}

async fn tag(args: &TagArgs, client: &mut Client, out: Output) -> Result<u8, Failed> {
    let (name, to) = (query(&args.name), query(&args.to));
    ensure::bring(&args.name, client, out).await?;
    let answer = client.post_slowly(&format!("/v1/images/tag?name={name}&to={to}")).await?;
    if out.format == Format::Json {
        out.json(answer.bytes())?;
        return Ok(0);
    }
    let tagged: TaggedImage = answer.parse()?;
    tagged.differs.iter().for_each(|differs| out.note(&format!("note: {differs}")));
    Ok(0)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_image_has_a_line_for_each_of_its_names() {
        let id = |c: &str| format!("sha256:{}", c.repeat(32));
        // To h2 it came later.
        let place = |name: &str| {
            let came_ms = if name == "h1" { 60_000 } else { 80_000 };
            json!({"node": "0a".repeat(32), "name": name, "origin": "asked",
                "came_ms": came_ms, "in_use": false})
        };
        let image = |c: &str, names: serde_json::Value, nodes: &[&str]| {
            let nodes: Vec<_> = nodes.iter().map(|name| place(name)).collect();
            json!({"id": id(c), "names": names, "bytes": 3 << 20, "layers": [],
                "platform": "linux/amd64", "came_ms": 80_000, "nodes": nodes})
        };
        let items = json!([
            image("3a", json!(["docker.io/library/app:1", "h:5000/app:1"]), &["h1", "h2"]),
            image("3b", json!([]), &["h1"]),
        ]);
        let items: Vec<ImageView> = serde_json::from_value(items).expect("views");
        let text = table(&items, WallTime(90_000)).print(None);
        let lines: Vec<Vec<_>> =
            text.lines().skip(1).map(|line| line.split_whitespace().collect()).collect();
        let (a, b) = (&"3a".repeat(6), &"3b".repeat(6));
        assert_eq!(lines[0], ["app:1", a, "30s", "3MiB", "h1,h2"]);
        assert_eq!(lines[1], ["h:5000/app:1", a, "30s", "3MiB", "h1,h2"]);
        assert_eq!(lines[2], ["-", b, "30s", "3MiB", "h1"]);
    }
}
