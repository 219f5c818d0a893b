//! `secret`, `config` and `registry`.
//!
//! Values come from a file or standard input, never from an argument, which other users can see.

use std::io;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use data_encoding::BASE64;
use gossip_core::object::Kind;
use gossip_core::spec::reference;
use runtime::input;
use starling_api::objects::{
    Base64, CreateObject, ObjectView, UpdateObject, VALUE_BYTES_MAX, check_size, parse_name,
    too_large,
};
use starling_api::text::segment;
use starling_api::types::{Accepted, Complaint};
use starling_core::view::Listing;

use crate::cli::errors::Failed;
use crate::cli::job::run::warn_if_alone;
use crate::cli::output::table::Table;
use crate::cli::output::{Format, Output};
use crate::client::{AckArgs, Answer, Client, Patience};

pub(crate) const ABOUT_SECRET: &str = "A task reads a secret from /run/secrets/NAME, or from a \
    variable with type=env.\n\n\
    Examples:\n  \
    starling secret create db-password password.txt\n  \
    starling run -d --secret db-password,type=env,target=POSTGRES_PASSWORD postgres:17";

pub(crate) const ABOUT_CONFIG: &str = "Configs are not encrypted.\n\n\
    Examples:\n  \
    starling config create site nginx.conf\n  \
    starling run -d --config site,target=/etc/nginx/nginx.conf nginx:1.27";

pub(crate) const ABOUT_REGISTRY: &str = "Credentials are encrypted like secrets. The next pull \
    or push verifies them.\n\n\
    Examples:\n  \
    starling registry login -u deploy --password-stdin registry.lan:5000 < token.txt\n  \
    starling registry logout registry.lan:5000";

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum ObjectCommand {
    /// Store a new value of up to 500 KiB
    Create(ValueArgs),
    /// List names, versions and the jobs that use them
    #[command(visible_alias = "list")]
    Ls,
    /// Print details as JSON; a secret's value is never shown
    Inspect {
        /// NAME or NAMESPACE/NAME
        name: String,
    },
    /// Replace a value and roll the services that use it
    Update(ValueArgs),
    /// Remove values that no active job uses
    Rm {
        /// NAME or NAMESPACE/NAME
        #[arg(value_name = "NAME", required = true)]
        names: Vec<String>,
        /// Ignore stopped jobs and other inactive users
        #[arg(short, long)]
        force: bool,
        #[command(flatten)]
        ack: AckArgs,
    },
}

#[derive(Args, Clone, Debug)]
pub(crate) struct ValueArgs {
    /// NAME or NAMESPACE/NAME
    name: String,
    /// File with the value, or - for standard input
    file: PathBuf,
    #[command(flatten)]
    ack: AckArgs,
}

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum RegistryCommand {
    /// Store credentials for all nodes
    Login {
        /// Registry host, as in image names
        #[arg(default_value = "docker.io")]
        registry: String,
        /// User name
        #[arg(short, long)]
        username: String,
        /// Read the password or token from standard input
        #[arg(long, required = true)]
        password_stdin: bool,
        #[command(flatten)]
        ack: AckArgs,
    },
    /// List the registries that have credentials
    #[command(visible_alias = "list")]
    Ls,
    /// Remove a registry's credentials
    Logout {
        /// Registry host, as in image names
        #[arg(default_value = "docker.io")]
        registry: String,
        #[command(flatten)]
        ack: AckArgs,
    },
}

/// `starling secret` and `starling config`.
pub(crate) async fn run(
    kind: Kind,
    command: ObjectCommand,
    client: &mut Client,
    out: Output,
) -> Result<u8, Failed> {
    match command {
        ObjectCommand::Create(ValueArgs { name, file, ack }) => {
            client.wait_for_disks(ack);
            create(kind, &name, &read_value(&file)?, client, out).await
        }
        ObjectCommand::Update(ValueArgs { name, file, ack }) => {
            client.wait_for_disks(ack);
            update(kind, &name, &read_value(&file)?, client, out).await
        }
        ObjectCommand::Ls => {
            let answer = client.get(collection(kind)).await?;
            out.listing(&answer, |it: &ObjectView| reference(&it.namespace, &it.name), table)?;
            Ok(0)
        }
        ObjectCommand::Inspect { name } => {
            out.json(client.get(&path(kind, &name)).await?.bytes())?;
            Ok(0)
        }
        ObjectCommand::Rm { names, force, ack } => {
            client.wait_for_disks(ack);
            let mut code = 0_u8;
            for name in names {
                let answer =
                    client.delete_slowly(&format!("{}?force={force}", path(kind, &name))).await?;
                code = code.max(report(&answer, &name, "removed", out)?);
            }
            Ok(code)
        }
    }
}

/// `starling registry`.
pub(crate) async fn registry(
    command: RegistryCommand,
    client: &mut Client,
    out: Output,
) -> Result<u8, Failed> {
    let kind = Kind::Registry;
    match command {
        RegistryCommand::Ls => run(kind, ObjectCommand::Ls, client, out).await,
        RegistryCommand::Logout { registry, ack } => {
            run(kind, ObjectCommand::Rm { names: vec![registry], force: false, ack }, client, out)
                .await
        }
        RegistryCommand::Login { registry, username, password_stdin, ack } => {
            let host = parse_name(kind, &registry)?.name;
            if username.contains(':') || !password_stdin {
                let hint = "pass a user name without a colon, and --password-stdin";
                return Err(Complaint::new("usage", "invalid credentials").hint(hint).into());
            }
            let mut value = format!("{username}:").into_bytes();
            value.extend(read_value(Path::new("-"))?);
            while matches!(value.last(), Some(b'\r' | b'\n')) {
                value.pop();
            }
            client.wait_for_disks(ack);
            let known: Listing<ObjectView> = client.get(collection(kind)).await?.parse()?;
            if known.items.iter().any(|it| it.name == host) {
                update(kind, &host, &value, client, out).await
            } else {
                create(kind, &host, &value, client, out).await
            }
        }
    }
}

async fn create(
    kind: Kind,
    name: &str,
    value: &[u8],
    client: &mut Client,
    out: Output,
) -> Result<u8, Failed> {
    let request = CreateObject { name: name.to_owned(), data: Base64(BASE64.encode(value)) };
    let answer = client.post(collection(kind), &request, Patience::Ordinary).await?;
    report(&answer, name, "created", out)
}

async fn update(
    kind: Kind,
    name: &str,
    value: &[u8],
    client: &mut Client,
    out: Output,
) -> Result<u8, Failed> {
    let request = UpdateObject { data: Base64(BASE64.encode(value)) };
    let answer = client.post(&path(kind, name), &request, Patience::Ordinary).await?;
    report(&answer, name, "updated", out)
}

fn collection(kind: Kind) -> &'static str {
    match kind {
        Kind::Secret => "/v1/secrets",
        Kind::Config => "/v1/configs",
        _ => "/v1/registries",
    }
}

fn path(kind: Kind, name: &str) -> String {
    format!("{}/{}", collection(kind), segment(name))
}

fn read_value(file: &Path) -> Result<Vec<u8>, Complaint> {
    let read = if file == Path::new("-") {
        input::read(io::stdin(), VALUE_BYTES_MAX)
    } else {
        input::read_file(file, VALUE_BYTES_MAX)
    };
    // The path is not repeated: it may be the secret itself, passed by mistake.
    let value = read.map_err(|error| match error.kind() {
        io::ErrorKind::FileTooLarge => too_large(),
        _ => Complaint::new("bad_file", "cannot read the file with the value")
            .because(error)
            .hint("pass the path of a file, or - for standard input"),
    })?;
    check_size(&value)?;
    Ok(value)
}

fn report(answer: &Answer, name: &str, verb: &str, out: Output) -> Result<u8, Failed> {
    let accepted: Accepted = answer.parse()?;
    match out.format {
        Format::Json => out.json(answer.bytes())?,
        Format::Quiet => out.line(name)?,
        Format::Human => out.line(&format!("{verb} {}", accepted.name))?,
    }
    Ok(warn_if_alone(&accepted, out))
}

fn table(list: &Listing<ObjectView>) -> Table {
    let mut table = Table::new(["NAME", "VERSION", "UPDATED BY", "USED BY"]);
    for it in &list.items {
        table.row([
            reference(&it.namespace, &it.name),
            format!("{}{}", it.version, if it.conflict { " (conflict)" } else { "" }),
            it.updated_by.clone().unwrap_or_default(),
            it.used_by.join(", "),
        ]);
    }
    table.without_empty("USED BY")
}
