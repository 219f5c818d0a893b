//! `backup` and `restore`: a host's key and journal as one archive, and back.
//!
//! ```text
//! agent ─▶ journal.copy ─┐
//! identity.key ──────────┼─▶ FILE ─▶ restore ─▶ an empty data directory ─▶ up
//! settings ──────────────┘
//! ```
//!
//! Who has the file is the host: it is written for its owner alone, and the agent hands out
//! nothing that its data directory does not show the caller anyway. A restored host hears from
//! the others what it did since.
//!
//! Must never: replace what a host has.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Read};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use clap::Args;
use starling_api::types::{Complaint, Copied};

use crate::cli::bundle::entry::{self, END, NoEntry};
use crate::cli::errors::{Failed, without_number};
use crate::cli::host::paths::Places;
use crate::cli::image::save::Target;
use crate::cli::output::{Format, Output};
use crate::client::Client;
use crate::client::door::Door;

pub(crate) const ABOUT: &str = "The commands back up the whole cluster with restic. FILE instead \
    gets one host's key and journal, without images or volumes; anyone who has it can \
    impersonate the host.\n\n\
    Examples:\n  \
    starling backup configure sftp:backup@nas:/srv/starling --password-file password\n  \
    starling backup run\n  \
    starling backup - | ssh other-host 'cat > h1.tar'";

pub(crate) const ABOUT_RESTORE: &str = "The target host must have no agent or data. The \
    original host must be offline, because members reject a second host with the same key.\n\n\
    Examples:\n  \
    starling restore /mnt/backup/h1.tar && starling up\n  \
    ssh other-host cat h1.tar | starling restore -";

/// What is in the archive, in this order; what a host does not have is empty.
const FILES: [&str; 4] = ["settings.json", "registries.json", JOURNAL, KEY];
const JOURNAL: &str = "journal.redb";
const KEY: &str = starling_agent::IDENTITY_FILE;

/// What every host has.
const NEEDED: [&str; 2] = [JOURNAL, KEY];

/// Journals have some megabytes: this is no archive of ours.
const FILE_BYTES_MAX: u64 = 1024 * 1024 * 1024;

/// The words of `backup`.
#[derive(Args, Clone, Debug)]
#[command(subcommand_negates_reqs = true, disable_help_subcommand = true)]
pub(crate) struct BackupArgs {
    /// Write this host's identity and state to a file; - is standard output
    #[arg(value_name = "FILE", required = true)]
    pub(crate) file: Option<PathBuf>,
    #[command(subcommand)]
    pub(crate) command: Option<Box<crate::cli::cluster::backups::BackupCommand>>,
}

/// The words of `restore`.
#[derive(Args, Clone, Debug)]
pub(crate) struct RestoreArgs {
    /// A backup; - is standard input
    #[arg(value_name = "FILE")]
    file: PathBuf,
}

/// `starling backup`.
pub(crate) async fn back_up(file: &Path, places: &Places, out: Output) -> Result<u8, Failed> {
    let mut client = Client::new(Door::Unix(places.socket_to_ask().to_owned()));
    let copy = JournalCopy(client.post_empty("/v1/backup").await?.parse::<Copied>()?.path);
    let data = copy.0.parent().unwrap_or(&places.data);
    let mut archive = Vec::new();
    for name in FILES {
        let path = if name == JOURNAL { copy.0.clone() } else { data.join(name) };
        let content = match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound && !NEEDED.contains(&name) => {
                Vec::new()
            }
            read => read.map_err(|error| {
                Complaint::new("unreadable", format!("{} cannot be read", path.display()))
                    .because(without_number(&error))
                    .hint("run this as the user that the agent runs as")
            })?,
        };
        archive.extend(entry::written(name, &content));
    }
    archive.extend(END);
    let to_stdout = file == Path::new("-");
    let mut target = Target::open((!to_stdout).then(|| file.to_owned()))?;
    target.write(&archive)?;
    target.finish()?;
    if !to_stdout {
        let file = file.display().to_string();
        match out.format {
            Format::Json => {
                let done = serde_json::json!({ "file": file, "bytes": archive.len() });
                out.json(done.to_string().as_bytes())?;
            }
            Format::Quiet => {}
            Format::Human => {
                out.line(&format!("{file}: contains the host's key; store it securely"))?
            }
        }
    }
    Ok(0)
}

/// The agent's copy, which goes with the command.
struct JournalCopy(PathBuf);

impl Drop for JournalCopy {
    fn drop(&mut self) {
        // Another user's is not ours to remove; the next backup replaces it.
        let _ = fs::remove_file(&self.0);
    }
}

/// `starling restore`.
pub(crate) fn restore(args: &RestoreArgs, places: &Places, out: Output) -> Result<u8, Failed> {
    let given = args.file.to_string_lossy();
    if args.file.is_dir()
        || (!args.file.exists() && (given.starts_with("sftp:") || given.starts_with("s3:")))
    {
        let complaint =
            Complaint::new("bad_backup", format!("{given} is not a host's identity file"));
        let hint = format!(
            "for a repository, run `starling up` and `starling backup restore --repository {}`",
            starling_api::text::argument(&given)
        );
        return Err(complaint.hint(hint).into());
    }
    let data = &places.data;
    for name in NEEDED {
        if data.join(name).exists() {
            let what = format!("{} already exists", data.join(name).display());
            return Err(Complaint::new("not_empty", "this host already has an identity")
                .because(what)
                .hint("choose another directory with --data, or move the existing one")
                .into());
        }
    }
    let mut from: Box<dyn Read> = if args.file == Path::new("-") {
        Box::new(io::stdin().lock())
    } else {
        let opened = File::open(&args.file);
        Box::new(opened.map_err(|error| unreadable(&args.file, without_number(&error)))?)
    };
    // All of it is read before anything is written.
    let mut files = Vec::new();
    for name in FILES {
        let read = entry::read(&mut from, name, FILE_BYTES_MAX);
        files.push((name, read.map_err(|bad| unreadable(&args.file, why(&bad)))?));
    }
    DirBuilder::new().recursive(true).mode(0o700).create(data).map_err(|error| {
        Complaint::new("output", format!("{} cannot be created", data.display()))
            .because(without_number(&error))
    })?;
    Target::open(Some(data.join(starling_agent::event_loop::RESTORED)))?.finish()?;
    // The key comes last: without it nothing starts.
    for (name, file) in &files {
        let content = entry::content(file);
        if !content.is_empty() {
            let mut target = Target::open(Some(data.join(name)))?;
            target.write(content)?;
            target.finish()?;
        }
    }
    match out.format {
        Format::Json => out.json(serde_json::json!({ "data": data }).to_string().as_bytes())?,
        Format::Quiet => {}
        Format::Human => out.line("restored; `starling up` starts its agent")?,
    }
    Ok(0)
}

fn unreadable(file: &Path, why: impl std::fmt::Display) -> Failed {
    Complaint::new("bad_backup", format!("{} cannot be restored", file.display()))
        .because(why)
        .hint("use a file created by `starling backup`")
        .into()
}

fn why(bad: &NoEntry) -> String {
    match bad {
        NoEntry::Io(error) => without_number(error),
        NoEntry::CutOff => "it is truncated".to_owned(),
        NoEntry::Foreign(_) => "it is not a backup".to_owned(),
        NoEntry::Other(name) => format!("it has an unexpected entry {name:?}"),
        NoEntry::Long(bytes) => format!("one of its files has {bytes} bytes"),
    }
}
