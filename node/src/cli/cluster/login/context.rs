//! `context`: adds, lists, chooses and removes saved logins.

use clap::Subcommand;
use serde_json::json;

use crate::cli::errors::Failed;
use crate::cli::host::paths::{Places, Surroundings};
use crate::cli::output::table::Table;
use crate::cli::output::{Format, Output};
use crate::client::contexts::{self, LOCAL};

pub(crate) const ABOUT: &str = "`login`, `node add` and `context add` save a context. Commands try each known member of \
    its cluster until one answers. Without `context use`, they use this host's agent, or the latest \
    login if this host is not a node.\n\n\
    Examples:\n  \
    starling context ls\n  \
    starling context use shop\n  \
    starling --context local ps";

#[derive(Debug, Subcommand)]
pub(crate) enum ContextCommand {
    /// Save a context that uses SSH, or an API token over HTTPS
    #[command(visible_alias = "create", after_help = super::add::EXAMPLES)]
    Add(super::add::AddArgs),
    /// List the saved contexts
    #[command(visible_alias = "list")]
    Ls,
    /// Use a context for all commands that name none
    Use {
        /// A saved context, or `local` for this host's agent
        name: String,
    },
    /// Delete a context and its key; `starling operator rm` revokes that key
    Rm {
        /// A saved context
        name: String,
    },
}

pub(crate) fn run(command: ContextCommand, out: Output) -> Result<u8, Failed> {
    let (name, done) = match command {
        ContextCommand::Add(args) => {
            (crate::cli::block_on(super::add::run(args, out))?, "was saved")
        }
        ContextCommand::Ls => return list(out).map(|()| 0),
        ContextCommand::Use { name } => {
            contexts::choose(&name).map(|()| (name, "is the current context"))?
        }
        ContextCommand::Rm { name } => contexts::remove(&name).map(|()| (name, "was removed"))?,
    };
    match out.format {
        Format::Json => out.json(json!({"name": name}).to_string().as_bytes())?,
        Format::Quiet => out.line(&name)?,
        Format::Human => out.line(&format!("{name} {done}"))?,
    }
    Ok(0)
}

fn list(out: Output) -> Result<(), Failed> {
    let is_node =
        Places::choose(None, None, &Surroundings::here()).is_ok_and(|places| places.is_node());
    let current = contexts::default(is_node).unwrap_or_else(|| LOCAL.to_owned());
    let saved = contexts::all()?.into_iter().map(|(name, login)| match login {
        Ok(login) => (name, Some(login.cluster()), login.into_addresses()),
        Err(_) => {
            out.warn(&format!(
                "warning: cannot read the context {name}; remove it, and add it again"
            ));
            (name, None, Vec::new())
        }
    });
    let (mut table, mut items) = (Table::new(["NAME", "CLUSTER", "ADDRESSES"]), Vec::new());
    for (name, cluster, addresses) in
        [(LOCAL.to_owned(), None, Vec::new())].into_iter().chain(saved)
    {
        if out.format == Format::Quiet {
            out.line(&name)?;
        }
        let mark = if name == current { "*" } else { "" };
        let short = cluster.map(|cluster| cluster.short()).unwrap_or_default();
        table.row([format!("{name}{mark}"), short, addresses.join(" ")]);
        items.push(json!({"name": name, "current": name == current, "cluster": cluster, "addresses": addresses}));
    }
    match out.format {
        Format::Json => out.json(json!({"items": items}).to_string().as_bytes()),
        Format::Quiet => Ok(()),
        Format::Human => out.table(&table),
    }
}
