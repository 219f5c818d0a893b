//! `context add`: checks SSH or HTTPS addresses, and saves them as a context.

use std::io;
use std::path::{Path, PathBuf};

use clap::Args;
use runtime::input;
use starling_api::types::{Complaint, Status};

use crate::cli::errors::Failed;
use crate::cli::output::Output;
use crate::client::door::Door;
use crate::client::endpoint::Endpoints;
use crate::client::login::Context;
use crate::client::ssh::SshArgs;
use crate::client::{Client, contexts};

pub(super) const EXAMPLES: &str = "Examples:\n  \
    starling context add shop ssh://pi@192.0.2.1 ssh://pi@192.0.2.2\n  \
    starling context add ci https://192.0.2.50:7829 --ca ca.pem --token-file token";

const FILE_BYTES_MAX: usize = 96 << 10;

#[derive(Args, Debug)]
pub(crate) struct AddArgs {
    /// Name of the context
    name: String,
    /// ssh://[USER@]HOST[:PORT][/SOCKET] or https://HOST[:PORT]; commands use the first that answers
    #[arg(value_name = "URL", required = true, num_args = 1..=32)]
    urls: Vec<String>,
    /// Read the API token from this file, or - for standard input [default: $STARLING_TOKEN]
    #[arg(long, value_name = "FILE", help_heading = "HTTPS")]
    token_file: Option<PathBuf>,
    /// Trust these PEM certificates, from `starling token ca` [default: the system's]
    #[arg(long, value_name = "FILE", help_heading = "HTTPS")]
    ca: Option<PathBuf>,
    #[command(flatten)]
    ssh: SshArgs,
}

fn read(path: &Path) -> Result<String, Complaint> {
    let text = if path == "-" {
        input::read_text(io::stdin(), FILE_BYTES_MAX)
    } else {
        input::read_text_file(path, FILE_BYTES_MAX)
    };
    text.map_err(|error| {
        Complaint::new("usage", format!("cannot read {}", path.display())).because(error)
    })
}

/// Returns the context's name.
pub(super) async fn run(args: AddArgs, out: Output) -> Result<String, Failed> {
    let AddArgs { name, urls, token_file, ca, ssh } = args;
    let uses_https = urls.iter().any(|url| !url.starts_with("ssh://"));
    if !uses_https && (token_file.is_some() || ca.is_some()) {
        return Err(Complaint::new("usage", "--token-file and --ca need an https:// address")
            .hint("leave them out; through SSH, the user is an admin")
            .into());
    }
    if let Ok(Context::Operator(_)) = contexts::load(Some(&name)) {
        return Err(Complaint::new("usage", format!("the context {name} has an operator's key"))
            .hint(format!("choose another name, or run `starling context rm {name}`"))
            .into());
    }
    let token = token_file
        .as_deref()
        .map(read)
        .transpose()?
        .or_else(|| std::env::var("STARLING_TOKEN").ok());
    let token =
        token.map(|token| token.trim().to_owned()).filter(|token| uses_https && !token.is_empty());
    let mut endpoints =
        Endpoints { urls, ssh_flags: ssh.flags(), token, ca: ca.as_deref().map(read).transpose()? };
    let (mut clusters, mut down) = (Vec::new(), Vec::new());
    for url in &endpoints.urls {
        let mut client = Client::new(Door::endpoints(
            Endpoints { urls: vec![url.clone()], ..endpoints.clone() },
            None,
        ));
        match client.connect().await {
            Err(failed)
                if failed.code() == Some("unreachable")
                    && down.len() + 1 < endpoints.urls.len() =>
            {
                out.warn(&format!("warning: {url} does not answer"));
                down.push(url.clone());
                continue;
            }
            connected => connected?,
        }
        clusters.push(client.get("/v1/status").await?.parse::<Status>()?.cluster);
    }
    clusters.dedup();
    endpoints.urls.sort_by_key(|url| down.contains(url));
    let [cluster] = clusters[..] else {
        return Err(Complaint::new("other_cluster", "the addresses belong to different clusters")
            .hint("add one context for each cluster")
            .into());
    };
    contexts::check_free(&name, Some(cluster))?;
    contexts::add(&name, &Context::Endpoints { cluster, endpoints })?;
    Ok(name)
}
