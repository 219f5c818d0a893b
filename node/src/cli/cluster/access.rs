//! `token`: access tokens for the TCP listeners.

use std::time::Duration;

use clap::Subcommand;
use starling_api::access::{CreateToken, CreatedToken, Role, TokenView};
use starling_api::job::options::choice;
use starling_api::text::segment;
use starling_api::times;
use starling_api::types::{Accepted, Durable};
use starling_core::view::Listing;

use crate::cli::errors::Failed;
use crate::cli::job::run::warn_if_alone;
use crate::cli::output::table::Table;
use crate::cli::output::{Format, Output};
use crate::client::{Client, Patience};

pub(crate) const ABOUT: &str = "Send a token as `Authorization: Bearer TOKEN` or as the Basic \
    password. It works at every node.\n\n\
    Examples:\n  \
    starling token create --role deployer --namespace shop --ttl 30d\n  \
    starling token revoke 3fe0a1c29b7d";

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum TokenCommand {
    /// Create a token and print it once
    Create {
        /// viewer reads, deployer also runs jobs without access to hosts, admin does everything
        #[arg(long, value_parser = choice::<Role>)]
        role: Role,
        /// Limit a viewer or deployer to this namespace
        #[arg(long)]
        namespace: Option<String>,
        /// Expire after this time, such as 12h or 30d [default: never]
        #[arg(long, value_name = "TIME", value_parser = times::parse)]
        ttl: Option<Duration>,
        /// A label for events and job owners
        #[arg(long)]
        name: Option<String>,
    },
    /// List tokens, without their secrets
    #[command(visible_alias = "list")]
    Ls,
    /// Print the certificates that clients of the HTTPS listeners must trust
    Ca,
    /// Revoke a token at all nodes
    Revoke {
        /// The id that `token ls` shows
        id: String,
    },
}

pub(crate) async fn run(
    command: TokenCommand,
    client: &mut Client,
    out: Output,
) -> Result<u8, Failed> {
    match command {
        TokenCommand::Create { role, namespace, ttl, name } => {
            let request = CreateToken { role, namespace, name, ttl_s: ttl.map(|it| it.as_secs()) };
            let answer = client.post("/v1/tokens", &request, Patience::Ordinary).await?;
            let created: CreatedToken = answer.parse()?;
            match out.format {
                Format::Json => out.json(answer.bytes())?,
                Format::Quiet | Format::Human => out.line(&created.token)?,
            }
            out.note(&format!("token {} is not shown again", created.view.id));
            if created.durable == Durable::NotReplicated {
                out.warn("no other node has the token yet");
            }
        }
        TokenCommand::Ca => {
            let answer = client.get("/v1/certificate").await?;
            let pem = answer.parse::<Option<String>>()?.ok_or_else(|| {
                starling_api::types::Complaint::new(
                    "no_listener",
                    "the node that answered has no HTTPS listener",
                )
                .hint("run `starling cluster configure --http-listen 0.0.0.0`")
            })?;
            match out.format {
                Format::Json => out.json(answer.bytes())?,
                Format::Quiet | Format::Human => pem.lines().try_for_each(|line| out.line(line))?,
            }
        }
        TokenCommand::Ls => {
            out.listing(&client.get("/v1/tokens").await?, |it: &TokenView| it.id.clone(), table)?
        }
        TokenCommand::Revoke { id } => {
            let answer = client.delete(&format!("/v1/tokens/{}", segment(&id))).await?;
            match out.format {
                Format::Json => out.json(answer.bytes())?,
                Format::Quiet => out.line(&id)?,
                Format::Human => out.line(&format!("revoked {id}"))?,
            }
            return Ok(warn_if_alone(&answer.parse::<Accepted>()?, out));
        }
    }
    Ok(0)
}

fn table(list: &Listing<TokenView>) -> Table {
    let mut table = Table::new(["ID", "NAME", "ROLE", "NAMESPACE", "EXPIRES"]);
    for token in &list.items {
        let expires = match token.expires.map(|end| end.0.saturating_sub(list.as_of.0)) {
            None => "never".to_owned(),
            Some(0) => "expired".to_owned(),
            Some(ms) => format!("in {}", times::show(ms / 1000)),
        };
        table.row([
            token.id.clone(),
            token.name.clone().unwrap_or_default(),
            token.role.to_string(),
            token.namespace.clone().unwrap_or_else(|| "all".to_owned()),
            expires,
        ]);
    }
    table.without_empty("NAME")
}
