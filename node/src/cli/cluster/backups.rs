//! `backup configure`, `run`, `restore` and the others: the backups of the whole cluster.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};
use serde::Serialize;
use serde::de::DeserializeOwned;
use starling_api::job::listed::{self, Pair};
use starling_api::times::{self, timestamp};
use starling_api::types::{Accepted, Complaint};
use starling_api::volumes::backups::{
    BackupEvent, BackupList, BackupQuery, BackupReport, BackupSettings, BackupState, Repository,
    RestoreReport, RestoreRequest, Retention, VARIABLES, VolumeRestore,
};

use crate::cli::errors::Failed;
use crate::cli::job::run::bounded_file;
use crate::cli::output::table::Table;
use crate::cli::output::{Format, Output};
use crate::client::lines::Lines;
use crate::client::{Answer, Client, Patience, parse};

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum BackupCommand {
    /// Set the restic repository, schedule and retention for the whole cluster
    Configure(ConfigureArgs),
    /// Stop making backups; the repository stays
    Disable,
    /// Back up the cluster now
    Run,
    /// List the backups of a repository
    #[command(visible_alias = "list")]
    Ls(RepositoryArgs),
    /// Print what a backup contains and leaves out, as JSON
    Inspect(Selection),
    /// Check a backup, and read all data of its repository
    Verify(Selection),
    /// Rebuild the cluster on new machines, or restore one volume
    Restore(RestoreArgs),
}

#[derive(Args, Clone, Debug)]
pub(crate) struct ConfigureArgs {
    /// An absolute path of this node, sftp:USER@HOST:PATH or s3:URL/BUCKET
    repository: String,
    #[command(flatten)]
    credentials: Credentials,
    /// A cron expression in UTC, or off
    #[arg(long, value_name = "CRON", default_value = "@daily")]
    schedule: String,
    /// Keep the last N backups [without any --keep flag: 3 last, 7 daily and 4 weekly]
    #[arg(long, value_name = "N")]
    keep_last: Option<u32>,
    /// Keep the last backup of each of N days
    #[arg(long, value_name = "N")]
    keep_daily: Option<u32>,
    /// Keep the last backup of each of N weeks
    #[arg(long, value_name = "N")]
    keep_weekly: Option<u32>,
    /// Keep the last backup of each of N months
    #[arg(long, value_name = "N")]
    keep_monthly: Option<u32>,
    /// The longest that a task is paused for its last changes
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = times::parse)]
    max_pause: Duration,
    /// Leave out this volume, or this mounted path of a project
    #[arg(long, value_name = "NAME")]
    exclude: Vec<String>,
}

#[derive(Args, Clone, Debug)]
struct Credentials {
    /// A file with the repository's password [default: $RESTIC_PASSWORD]
    #[arg(long, value_name = "FILE", requires = "repository")]
    password_file: Option<PathBuf>,
    /// A variable for restic, such as AWS_ACCESS_KEY_ID [default for S3: from this environment]
    #[arg(long, value_name = "NAME[=VALUE]", value_parser = starling_api::job::variable, requires = "repository")]
    env: Vec<Pair>,
    /// A private key without a passphrase for SFTP [default: each node's own]
    #[arg(long, value_name = "FILE", requires = "repository")]
    ssh_key: Option<PathBuf>,
    /// The SFTP server's keys, as from ssh-keyscan [default: each node's own list]
    #[arg(long, value_name = "FILE", requires = "repository")]
    ssh_known_hosts: Option<PathBuf>,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct RepositoryArgs {
    /// Use this repository instead of the configured one
    #[arg(short, long)]
    repository: Option<String>,
    #[command(flatten)]
    credentials: Credentials,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct Selection {
    /// The backup [default: the newest, and for a restore the newest complete one]
    id: Option<String>,
    #[command(flatten)]
    source: RepositoryArgs,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct RestoreArgs {
    #[command(flatten)]
    backup: Selection,
    /// Restore only this volume, or this directory of a project into a volume
    #[arg(long, value_name = "NAME")]
    volume: Option<String>,
    /// Restore the cluster without this volume, path or image
    #[arg(long, value_name = "NAME", conflicts_with = "volume")]
    exclude: Vec<String>,
    /// Give the volume another name
    #[arg(long = "as", value_name = "NAME", requires = "volume")]
    new_name: Option<String>,
    /// Replace the data of an existing volume; its tasks must be stopped
    #[arg(long, requires = "volume")]
    replace: bool,
    /// The node that gets the volume
    #[arg(long, requires = "volume")]
    node: Option<String>,
    /// Use the copy that this node had, if the backup has several
    #[arg(long, value_name = "NODE", requires = "volume")]
    from: Option<String>,
}

/// Surrounding white space is dropped, as restic does.
fn read(path: &Path) -> Result<String, Complaint> {
    let text = bounded_file(path).map_err(|error| error.to_string()).and_then(listed::text);
    text.map(|text| text.trim().to_owned()).map_err(|why| {
        Complaint::new("no_such_file", format!("cannot read {}", path.display())).because(why)
    })
}

impl Credentials {
    fn for_repository(self, location: String) -> Result<Repository, Complaint> {
        let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
        let [password, ssh_key, ssh_known_hosts] =
            [self.password_file, self.ssh_key, self.ssh_known_hosts]
                .map(|path| path.as_deref().map(read).transpose());
        let missing = || {
            Complaint::new("bad_repository", "the repository needs a password")
                .hint("use --password-file FILE, or set RESTIC_PASSWORD")
        };
        let inherited = VARIABLES
            .into_iter()
            .filter(|_| location.starts_with("s3:"))
            .map(|name| (name.to_owned(), None));
        let env = starling_api::job::variables(inherited.chain(self.env).collect(), variable);
        Ok(Repository {
            location,
            password: password?.or_else(|| variable("RESTIC_PASSWORD")).ok_or_else(missing)?,
            env,
            ssh_key: ssh_key?,
            ssh_known_hosts: ssh_known_hosts?,
        })
    }
}

impl Selection {
    fn query(self) -> Result<BackupQuery, Complaint> {
        let RepositoryArgs { repository, credentials } = self.source;
        Ok(BackupQuery {
            id: self.id,
            repository: repository
                .map(|location| credentials.for_repository(location))
                .transpose()?,
        })
    }
}

impl ConfigureArgs {
    fn settings(self) -> Result<BackupSettings, Complaint> {
        let given = [self.keep_last, self.keep_daily, self.keep_weekly, self.keep_monthly];
        let [last, daily, weekly, monthly] = given.map(Option::unwrap_or_default);
        Ok(BackupSettings {
            repository: self.credentials.for_repository(self.repository)?,
            schedule: Some(self.schedule).filter(|cron| cron != "off"),
            keep: if given == [None; 4] {
                Retention::default()
            } else {
                Retention { last, daily, weekly, monthly }
            },
            max_pause_ms: self.max_pause.as_millis().try_into().unwrap_or(u64::MAX),
            exclude: self.exclude,
        })
    }
}

pub(crate) async fn run(
    command: BackupCommand,
    client: &mut Client,
    out: Output,
) -> Result<u8, Failed> {
    match command {
        BackupCommand::Configure(args) => accepted(
            &client.post("/v1/backups/settings", &args.settings()?, Patience::Unlimited).await?,
            "backups are configured; `starling backup run` makes one now",
            out,
        )?,
        BackupCommand::Disable => {
            accepted(&client.delete("/v1/backups/settings").await?, "backups are disabled", out)?
        }
        BackupCommand::Run => {
            return report(&follow(client.watch("/v1/backups").await?, out).await?, "is", out);
        }
        BackupCommand::Ls(source) => list(
            &client
                .post(
                    "/v1/backups/list",
                    &Selection { id: None, source }.query()?,
                    Patience::Unlimited,
                )
                .await?,
            out,
        )?,
        BackupCommand::Inspect(backup) => out.json(
            client
                .post("/v1/backups/inspect", &backup.query()?, Patience::Unlimited)
                .await?
                .bytes(),
        )?,
        BackupCommand::Verify(backup) => {
            _ = report(
                &follow(client.post_lines("/v1/backups/verify", &backup.query()?).await?, out)
                    .await?,
                "is intact and",
                out,
            )?
        }
        BackupCommand::Restore(RestoreArgs {
            backup,
            volume,
            exclude,
            new_name,
            replace,
            node,
            from,
        }) => {
            let request = RestoreRequest {
                backup: backup.query()?,
                exclude,
                volume: volume.map(|name| VolumeRestore { name, new_name, replace, node, from }),
            };
            let done: RestoreReport =
                follow(client.post_lines("/v1/backups/restore", &request).await?, out).await?;
            done.notices.iter().for_each(|notice| out.note(notice));
            show(
                &done,
                &done.id,
                &format!(
                    "restored from backup {} (volumes: {}, jobs: {}, stopped: {})",
                    done.id,
                    done.volumes.len(),
                    done.jobs.len(),
                    done.stopped.len()
                ),
                out,
            )?;
        }
    }
    Ok(0)
}

async fn follow<T: DeserializeOwned>(mut lines: Lines, out: Output) -> Result<T, Failed> {
    while let Some(line) = lines.next().await? {
        match parse(&line)? {
            BackupEvent::Progress(text) => out.note(&text),
            BackupEvent::Done(result) => return Ok(result),
            BackupEvent::Error(complaint) => return Err(complaint.into()),
        }
    }
    Err(Complaint::new("broken", "the agent stopped before the end")
        .hint("run the command again")
        .into())
}

fn show(value: &impl Serialize, id: &str, text: &str, out: Output) -> Result<(), Failed> {
    match out.format {
        Format::Json => out.json(&serde_json::to_vec(value).unwrap_or_default()),
        Format::Quiet if id.is_empty() => Ok(()),
        Format::Quiet => out.line(id),
        Format::Human => out.line(text),
    }
}

fn accepted(answer: &Answer, text: &str, out: Output) -> Result<(), Failed> {
    let accepted: Accepted = answer.parse()?;
    accepted.notices.iter().for_each(|notice| out.note(notice));
    show(&accepted, "", text, out)
}

fn report(backup: &BackupReport, verb: &str, out: Output) -> Result<u8, Failed> {
    backup.omitted.iter().for_each(|omitted| out.note(&format!("left out: {omitted}")));
    backup.failures.iter().for_each(|failure| out.note(&format!("failed: {failure}")));
    let (id, state) = (&backup.summary.id, backup.summary.state);
    let text = format!(
        "backup {id} {verb} {} (volumes: {}, directories: {}, longest pause: {} ms)",
        state.as_str(),
        backup.volumes.len(),
        backup.directories.len(),
        backup.longest_pause_ms
    );
    show(backup, id, &text, out).map(|()| u8::from(state == BackupState::Partial))
}

fn list(answer: &Answer, out: Output) -> Result<(), Failed> {
    let (BackupList { items }, mut table) =
        (answer.parse()?, Table::new(["ID", "TIME", "STATE", "CLUSTER"]));
    for backup in &items {
        table.row([
            backup.id.clone(),
            timestamp(backup.time),
            backup.state.as_str().to_owned(),
            format!("{:.12}", backup.cluster),
        ]);
    }
    match out.format {
        Format::Json => out.json(answer.bytes()),
        Format::Quiet => items.iter().try_for_each(|backup| out.line(&backup.id)),
        Format::Human => out.table(&table),
    }
}
