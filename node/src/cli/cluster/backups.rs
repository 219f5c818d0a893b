//! `backup configure`, `run`, `restore` and the others: the backups of the whole cluster.

mod status;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};
use serde::Serialize;
use serde::de::DeserializeOwned;
use starling_agent::host::clock::wall_now;
use starling_api::file::FILE_BYTES_MAX;
use starling_api::job::listed::Pair;
use starling_api::times::{self, timestamp};
use starling_api::types::{Accepted, Complaint};
use starling_api::volumes::backups::{
    BackupEvent, BackupList, BackupQuery, BackupReport, BackupSettingsView, BackupState,
    ConfigureBackups, PromoteRequest, PruneReport, PruneRequest, Repository, RepositoryChange,
    RestoreReport, RestoreRequest, RetentionChange, VARIABLES, VolumeRestore,
};

use crate::cli::errors::Failed;
use crate::cli::output::table::Table;
use crate::cli::output::{Format, Output};
use crate::client::lines::Lines;
use crate::client::removal::require_limits;
use crate::client::{Answer, Client, Patience, parse};

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum BackupCommand {
    /// Set the cluster's restic repository, schedule or retention; omitted settings stay
    Configure(ConfigureArgs),
    /// Stop making backups; the repository stays
    Disable,
    /// Show the settings, and the last good backup of each volume
    Status,
    /// Back up the cluster now
    Run,
    /// List the backups of a repository
    #[command(visible_alias = "list")]
    Ls(RepositoryArgs),
    /// Print what a backup contains and leaves out, as JSON
    Inspect(Selection),
    /// Check a backup, and read all data of its repository
    Verify(Selection),
    /// Delete backups and free their space
    #[command(visible_alias = "remove")]
    Rm {
        /// Ids or id prefixes
        #[arg(value_name = "ID", required = true)]
        ids: Vec<String>,
        /// Also delete the last good copy of some data
        #[arg(short, long)]
        force: bool,
    },
    /// Apply the retention now and free unused space, without a new backup
    Prune,
    /// Rebuild the cluster on new machines, or restore one volume or file
    Restore(RestoreArgs),
    /// Make a drill the production cluster
    Promote {
        /// Go on although the original cluster answers, or has made a newer backup
        #[arg(long)]
        force: bool,
    },
}

#[derive(Args, Clone, Debug)]
pub(crate) struct ConfigureArgs {
    /// An absolute path of this node, sftp:USER@HOST:PATH or s3:URL/BUCKET; needed the first time
    repository: Option<String>,
    #[command(flatten)]
    credentials: Credentials,
    /// A cron expression in UTC, or off [at first: @daily]
    #[arg(long, value_name = "CRON")]
    schedule: Option<String>,
    /// When a thirtieth of the stored data is read, or off [at first: @daily, unless --schedule is off]
    #[arg(long, value_name = "CRON")]
    verify_schedule: Option<String>,
    /// Keep the last N backups [at first, without any --keep flag: 3 last, 7 daily and 4 weekly]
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
    /// The longest that a task is paused for its last changes [at first: 10s]
    #[arg(long, value_name = "TIME", value_parser = times::parse)]
    max_pause: Option<Duration>,
    /// Also leave out this volume, host path or share, or a global job's or array's anonymous volumes
    #[arg(long, value_name = "NAME")]
    exclude: Vec<String>,
    /// Undo an earlier --exclude
    #[arg(long, value_name = "NAME")]
    include: Vec<String>,
}

#[derive(Args, Clone, Debug)]
pub(super) struct Credentials {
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
    /// The backup [default: the newest; a restore lists the choices if that would be a guess]
    id: Option<String>,
    #[command(flatten)]
    source: RepositoryArgs,
}

#[derive(Args, Clone, Debug)]
#[command(group = clap::ArgGroup::new("part").multiple(true))]
pub(crate) struct RestoreArgs {
    #[command(flatten)]
    backup: Selection,
    /// Run the applications without any effect outside this cluster, until `backup promote`
    #[arg(long, conflicts_with = "part")]
    drill: bool,
    /// Become production although the original cluster answers
    #[arg(long, conflicts_with_all = ["part", "drill"])]
    force: bool,
    /// Put one file or directory back: a path in --volume, or else an absolute host path
    #[arg(long, group = "part", conflicts_with = "new_name")]
    path: Option<String>,
    /// Restore only this volume, or this host directory into a volume
    #[arg(long, value_name = "NAME", group = "part")]
    volume: Option<String>,
    /// Restore the cluster without this volume, path or image
    #[arg(long, value_name = "NAME", conflicts_with = "part")]
    exclude: Vec<String>,
    /// Give the volume another name
    #[arg(long = "as", value_name = "NAME", requires = "volume")]
    new_name: Option<String>,
    /// Replace the data of an existing volume; its tasks must be stopped
    #[arg(long, requires = "volume")]
    replace: bool,
    /// The node that gets the volume
    #[arg(long, requires = "part")]
    node: Option<String>,
    /// Use the copy that this node had, if the backup has several
    #[arg(long, value_name = "NODE", requires = "part")]
    from: Option<String>,
}

/// Surrounding white space is dropped, as restic does.
fn read(path: &Path) -> Result<String, Complaint> {
    // The bytes are not decoded: a byte order mark is part of an existing repository's password.
    let bytes = runtime::input::read_file(path, FILE_BYTES_MAX).map_err(|error| error.to_string());
    let not_text = |error| format!("{error}; save the file as UTF-8");
    let text = bytes.and_then(|bytes| String::from_utf8(bytes).map_err(not_text));
    text.map(|text| text.trim().to_owned()).map_err(|why| {
        Complaint::new("no_such_file", format!("cannot read {}", path.display())).because(why)
    })
}

impl Credentials {
    pub(super) fn for_repository(self, location: String) -> Result<RepositoryChange, Complaint> {
        let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
        let [password, ssh_key, ssh_known_hosts] =
            [self.password_file, self.ssh_key, self.ssh_known_hosts]
                .map(|path| path.as_deref().map(read).transpose());
        let inherited = VARIABLES
            .into_iter()
            .filter(|_| location.starts_with("s3:"))
            .map(|name| (name.to_owned(), None));
        let env = starling_api::job::variables(inherited.chain(self.env).collect(), variable);
        Ok(RepositoryChange {
            location,
            password: password?.or_else(|| variable("RESTIC_PASSWORD")),
            env,
            ssh_key: ssh_key?,
            ssh_known_hosts: ssh_known_hosts?,
        })
    }
}

impl RepositoryArgs {
    pub(super) fn repository(self) -> Result<Option<Repository>, Complaint> {
        self.repository
            .map(|location| self.credentials.for_repository(location)?.over(None))
            .transpose()
    }
}

impl Selection {
    fn query(self) -> Result<BackupQuery, Complaint> {
        Ok(BackupQuery { id: self.id, repository: self.source.repository()? })
    }
}

impl ConfigureArgs {
    async fn request(self, client: &mut Client) -> Result<ConfigureBackups, Failed> {
        let exclude = self.exclusions(client).await?;
        let repository = self.repository.map(|location| self.credentials.for_repository(location));
        Ok(ConfigureBackups {
            repository: repository.transpose()?,
            schedule: self.schedule.map(|cron| Some(cron).filter(|cron| cron != "off")),
            keep: RetentionChange {
                last: self.keep_last,
                daily: self.keep_daily,
                weekly: self.keep_weekly,
                monthly: self.keep_monthly,
            },
            max_pause_ms: self
                .max_pause
                .map(|time| time.as_millis().try_into().unwrap_or(u64::MAX)),
            exclude,
            verify_schedule: self.verify_schedule,
        })
    }

    /// The whole new list, if the flags change it.
    async fn exclusions(&self, client: &mut Client) -> Result<Option<Vec<String>>, Failed> {
        if self.exclude.is_empty() && self.include.is_empty() {
            return Ok(None);
        }
        let old = match client.get("/v1/backups/settings").await {
            Err(error) if error.code() == Some("no_repository") => Vec::new(),
            answer => answer?.parse::<BackupSettingsView>()?.exclude,
        };
        let all = old.into_iter().chain(self.exclude.clone()).collect();
        Ok(Some(without_included(all, &self.include)?))
    }
}

/// Fails if a name in `included` undoes no exclusion.
fn without_included(
    mut excluded: BTreeSet<String>,
    included: &[String],
) -> Result<Vec<String>, Complaint> {
    let is_same = |one: &str, other: &str| Path::new(one) == Path::new(other);
    if let Some(name) = included.iter().find(|name| !excluded.iter().any(|own| is_same(own, name)))
    {
        let why = if excluded.is_empty() {
            "there are no exclusions".to_owned()
        } else {
            format!("the exclusions are {}", Vec::from_iter(excluded).join(", "))
        };
        return Err(Complaint::new("not_excluded", format!("{name} is not excluded"))
            .because(why)
            .hint("--include only undoes an earlier --exclude; no setting was changed"));
    }
    excluded.retain(|own| !included.iter().any(|name| is_same(own, name)));
    Ok(Vec::from_iter(excluded))
}

pub(crate) async fn run(
    command: BackupCommand,
    client: &mut Client,
    out: Output,
) -> Result<u8, Failed> {
    match command {
        BackupCommand::Configure(args) => {
            require_limits(client, "the settings that you omit").await?;
            let request = args.request(client).await?;
            accepted(
                &client.post("/v1/backups/settings", &request, Patience::Unlimited).await?,
                "backups are configured; `starling backup run` makes one now",
                out,
            )?
        }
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
        BackupCommand::Status => status::run(client, out).await?,
        BackupCommand::Rm { ids, force } => {
            prune(&PruneRequest { ids, force }, client, out).await?
        }
        BackupCommand::Prune => prune(&PruneRequest::default(), client, out).await?,
        BackupCommand::Promote { force } => accepted(
            &client
                .post("/v1/backups/promote", &PromoteRequest { force }, Patience::Unlimited)
                .await?,
            "this cluster is production now",
            out,
        )?,
        BackupCommand::Restore(args) => restore(args, client, out).await?,
    }
    Ok(0)
}

async fn restore(args: RestoreArgs, client: &mut Client, out: Output) -> Result<(), Failed> {
    let RestoreArgs { backup, drill, force, path, volume, exclude, new_name, replace, node, from } =
        args;
    let (name, path) = match (volume, path) {
        (None, Some(path)) => {
            let whole = gossip_core::container::normalize_path(
                &std::path::absolute(path)?.to_string_lossy(),
            );
            (Some("/".to_owned()), Some(whole))
        }
        given => given,
    };
    let part = path.clone();
    let volume = name.map(|name| VolumeRestore { name, new_name, replace, node, from, path });
    let request = RestoreRequest { backup: backup.query()?, volume, exclude, drill, force };
    let done: RestoreReport =
        follow(client.post_lines("/v1/backups/restore", &request).await?, out).await?;
    done.notices.iter().for_each(|notice| out.note(notice));
    let age = done
        .time
        .map(|time| format!(", which is {} old", times::age(wall_now(), time)))
        .unwrap_or_default();
    let what = part.unwrap_or_else(|| {
        format!(
            "volumes: {}, jobs: {}, stopped: {}",
            done.volumes.len(),
            done.jobs.len(),
            done.stopped.len()
        )
    });
    let role = if done.drill { " as a drill" } else { "" };
    show(&done, &done.id, &format!("restored{role} from backup {}{age} ({what})", done.id), out)
}

async fn prune(request: &PruneRequest, client: &mut Client, out: Output) -> Result<(), Failed> {
    let done: PruneReport =
        follow(client.post_lines("/v1/backups/prune", request).await?, out).await?;
    done.notices.iter().for_each(|notice| out.note(notice));
    let text = if done.removed.is_empty() {
        "no backup has expired".to_owned()
    } else {
        format!("deleted {}", done.removed.join(" "))
    };
    match out.format {
        Format::Quiet => done.removed.iter().try_for_each(|id| out.line(id)),
        _ => show(&done, "", &text, out),
    }
}

pub(super) async fn follow<T: DeserializeOwned>(
    mut lines: Lines,
    out: Output,
) -> Result<T, Failed> {
    let mut last = String::new();
    while let Some(line) = lines.next().await? {
        match parse(&line)? {
            BackupEvent::Progress(text) if text == last => {}
            BackupEvent::Progress(text) => {
                out.note(&text);
                last = text;
            }
            BackupEvent::Done(result) => return Ok(result),
            BackupEvent::Error(complaint) => return Err(complaint.into()),
        }
    }
    Err(Complaint::new("broken", "the agent stopped before the end")
        .hint("run the command again")
        .into())
}

pub(super) fn show(
    value: &impl Serialize,
    id: &str,
    text: &str,
    out: Output,
) -> Result<(), Failed> {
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
        (answer.parse()?, Table::new(["ID", "TIME", "STATE", "CLUSTER", "NOTES"]));
    for backup in &items {
        let notes = [
            backup.damaged.then(|| "damaged".to_owned()),
            backup
                .last_copy_of
                .first()
                .map(|_| format!("last copy of {}", backup.last_copy_of.join(", "))),
            backup.restored_from.first().map(|from| format!("continues {}", from.id)),
        ];
        table.row([
            backup.id.clone(),
            timestamp(backup.time),
            backup.state.as_str().to_owned(),
            format!("{:.12}", backup.cluster),
            Vec::from_iter(notes.into_iter().flatten()).join("; "),
        ]);
    }
    match out.format {
        Format::Json => out.json(answer.bytes()),
        Format::Quiet => items.iter().try_for_each(|backup| out.line(&backup.id)),
        Format::Human => out.table(&table.without_empty("NOTES")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn include_undoes_only_an_existing_exclusion() {
        let include = |name: &str| {
            without_included(["/srv/a", "cache"].map(str::to_owned).into(), &[name.to_owned()]).ok()
        };
        assert_eq!(include("cache"), Some(vec!["/srv/a".to_owned()]));
        assert_eq!(include("/srv/a/"), Some(vec!["cache".to_owned()]));
        for unknown in ["cach", "/srv", "/srv/a/b", ""] {
            assert_eq!(include(unknown), None, "{unknown}");
        }
    }
}
