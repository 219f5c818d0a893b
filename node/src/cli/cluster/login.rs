//! `login`: makes this user an operator of a cluster, from any machine.
//!
//! Redeems a token at a member's operators' door and keeps the key and the
//! grant in the user's configuration. The token's secret is never written.

mod add;
pub(crate) mod context;

use clap::Args;
use starling_api::types::Complaint;

use crate::cli::cluster::token;
use crate::cli::errors::Failed;
use crate::cli::output::{Format, Output};
use crate::client::door::Door;
use crate::client::{Client, contexts, remote};

/// What `login` takes.
#[derive(Args, Clone, Debug)]
pub(crate) struct LoginArgs {
    /// The token that `invite --operator` printed; - reads it from standard input
    #[arg(value_name = "TOKEN|-")]
    token: String,
    /// Name of the context; defaults to the cluster's short id
    #[arg(long)]
    name: Option<String>,
}

/// Whether it looks like what `docker login` takes.
fn is_registry(word: &str) -> bool {
    let host = word.split("://").last().unwrap_or(word).split(['/', ':']).next();
    let host = host.unwrap_or_default();
    let is_name = host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-".contains(&byte));
    is_name && (host == "localhost" || host.trim_matches('.').contains('.'))
}

/// Redeems the token and keeps what came of it.
pub(crate) async fn run(args: LoginArgs, out: Output) -> Result<u8, Failed> {
    if is_registry(&args.token) {
        let message = format!("{} is not a cluster token", args.token);
        return Err(Complaint::new("bad_token", message)
            .because(
                "`starling login` is for clusters; use `starling registry login` for a registry, \
                or configure each node",
            )
            .hint(format!(
                "run `docker login {}` on the node as the agent's user, or set \"auths\" (as in \
                 Docker's config.json) in registries.json in its data directory",
                args.token
            ))
            .into());
    }
    let (token, _) = token::read(args.token)?;
    let cluster = token.invitation.cluster;
    let name = args.name.unwrap_or_else(|| cluster.short());
    // A token can be used only once.
    contexts::check_free(&name, Some(cluster))?;
    let login = remote::login(&token).await?;
    let path = contexts::add(&name, &crate::client::login::Context::Operator(login.clone()))?;
    let _retried_by_each_command =
        contexts::learn_members(&mut Client::new(Door::remote(Some(&name), None))).await;
    match out.format {
        Format::Json => {
            let told = serde_json::json!({
                "cluster": login.cluster, "operator": login.key().id(), "addresses": login.addresses,
                "context": name,
            });
            out.json(told.to_string().as_bytes())?;
        }
        Format::Human | Format::Quiet => {
            out.line(&format!("logged in: cluster {}", login.cluster.short()))?;
        }
    }
    out.note(&format!("the key is stored in {}", path.display()));
    out.note(&format!("next: starling --context {name} node ls, or starling context use {name}"));
    Ok(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_registry_is_told_from_a_token() {
        for registry in ["docker.io", "ghcr.io/me", "https://r.example:5000/v2/", "localhost:5000"]
        {
            assert!(is_registry(registry), "{registry}");
        }
        for other in ["-", "sl1-abc", "hello", "", "x.", "a b.c"] {
            assert!(!is_registry(other), "{other}");
        }
    }
}
