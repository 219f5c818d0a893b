//! `deploy`: has the cluster do what a file says, and nothing that it does already.
//!
//! ```text
//! each job of the file ─▶ none of that name lives ─▶ submitted
//!                       ├▶ a service ─▶ updated, or so already
//!                       └▶ a batch ──▶ left alone; one that runs is not changed on its way
//! ```
//!
//! What the file does not name stays as it is. `scale` is the same with one word changed.

mod plan;

use std::io;
use std::path::{Path, PathBuf};

use clap::Args;
use gossip_core::id::JobId;
use gossip_core::spec::COUNT_MAX;
use runtime::input;
use starling_agent::host::launch::request::check_flags;
use starling_api::actions::JobAction;
use starling_api::deploy::{ApplyReport, ApplyRequest, Done};
use starling_api::file::build::{Context, Job, with_sidecars};
use starling_api::file::resources::{NeededVolume, Prerequisites};
use starling_api::file::{self, REQUEST_BYTES_MAX, order, schema};
use starling_api::frameworks::kubernetes;
use starling_api::job::Outside;
use starling_api::types::{Accepted, Complaint, JobDetail};

use crate::cli::errors::Failed;
use crate::cli::image::ensure::ensure;
use crate::cli::interrupt::Interrupts;
use crate::cli::job::run::{ship, warn_if_alone};
use crate::cli::job::stop::first;
use crate::cli::output::{Format, Output};
use crate::client::jobs::{FileMode, act, job_path, send_file};
use crate::client::{AckArgs, Client, Patience};

pub(crate) use self::plan::{PlanArgs, plan, show_plan, warn_of_conversions};

pub(crate) const EXAMPLES: &str = "The file has a table for each job, whose keys are the flags \
    of `starling run`:\n\n  \
    [web]\n  \
    image = \"nginx:1.27\"\n  \
    replicas = 3\n  \
    publish = [\"8080:80\"]\n  \
    env = { LEVEL = \"debug\" }\n\n  \
    [tick]\n  \
    exec = true\n  \
    restart = \"always\"\n  \
    command = [\"sh\", \"-c\", \"date; sleep 60\"]\n\n  \
    [web.sidecars.log]   # beside each replica of web, in its network\n  \
    image = \"shipper:2\"\n\n\
    Paths are relative to the file. It may also be a Compose file, a Kubernetes manifest or a \
    Marathon app.\n\n\
    Examples:\n  \
    starling plan shop.toml\n  \
    starling deploy shop.toml";

/// The flags of `deploy`.
#[derive(Args, Clone, Debug)]
pub(crate) struct DeployArgs {
    /// A job file, TOML or JSON; - to read it from the standard input
    file: PathBuf,
    /// Preview the changes without applying them, like `starling plan`
    #[arg(long)]
    dry_run: bool,
    /// Deploy an unchanged Compose file although it would undo a later revision
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    ack: AckArgs,
}

/// The flags of `scale`.
#[derive(Args, Clone, Debug)]
pub(crate) struct ScaleArgs {
    /// Services and their replica counts
    #[arg(value_name = "JOB=N", required = true, value_parser = scale_word)]
    scales: Vec<(String, u32)>,
    #[command(flatten)]
    ack: AckArgs,
}

fn scale_word(text: &str) -> Result<(String, u32), String> {
    let word = text.rsplit_once('=').and_then(|(job, count)| Some((job, count.parse().ok()?)));
    let word = word.filter(|(job, count)| !job.is_empty() && *count <= COUNT_MAX);
    let (job, count) =
        word.ok_or_else(|| format!("use a value such as web=3, with 0 to {COUNT_MAX} replicas"))?;
    Ok((job.to_owned(), count))
}

/// `starling deploy`.
pub(crate) async fn run(args: DeployArgs, client: &mut Client, out: Output) -> Result<u8, Failed> {
    if args.dry_run {
        return plan(PlanArgs { file: args.file }, client, out).await;
    }
    client.wait_for_disks(args.ack);
    let text = read(&args.file)?;
    if file::compose::is_compose(&text) {
        return crate::cli::compose::deploy(&args.file, &text, (false, args.force), client, out)
            .await;
    }
    if kubernetes::is_manifest(&text) {
        let report = send_text(text, "/v1/apply", client).await?;
        return show_report(report, out);
    }
    let jobs = read_jobs(&args.file, &text, client, out)?;
    let volumes = file::volumes(&text, &jobs)?;
    let mut interrupts = Interrupts::catch()?;
    tokio::select! {
        exit = deploy(jobs, volumes, client, out) => exit,
        left = interrupts.next() => Err(Failed::silently(left)),
    }
}

/// `starling schema`.
pub(crate) fn schema(out: Output) -> Result<u8, Failed> {
    out.json(format!("{:#}", schema::schema()).as_bytes()).map(|()| 0)
}

/// The jobs of a file. What is wrong with one is said before anything is begun.
fn read_jobs(path: &Path, text: &str, client: &Client, out: Output) -> Result<Vec<Job>, Failed> {
    if let Some(dir) = path.parent().filter(|dir| !dir.as_os_str().is_empty()) {
        std::env::set_current_dir(dir)?;
    }
    if let Some(app) = file::marathon_app(text) {
        return Ok(vec![app?]);
    }
    let jobs = file::jobs(text)?.into_iter();
    let variable = |name: &str| std::env::var(name).ok();
    let outside = Outside { made_up: "", variable: &variable, file: &input::read_file };
    let here = client.door().local().and_then(|_socket| std::env::current_dir().ok());
    let mut context =
        Context { outside, directory: here.as_deref(), check: check_flags, notes: Vec::new() };
    let jobs = jobs.map(|table| with_sidecars(table, &mut context)).collect::<Result<_, _>>()?;
    context.notes.iter().for_each(|note| out.note(note));
    Ok(order::sorted(jobs)?)
}

/// The file's text. What it names lies beside it.
fn read(path: &Path) -> Result<String, Failed> {
    let text = if path == Path::new("-") {
        input::read_text(io::stdin(), REQUEST_BYTES_MAX)
    } else {
        input::read_text_file(path, REQUEST_BYTES_MAX)
    };
    let unreadable = Complaint::new("bad_file", format!("cannot read {}", path.display()));
    Ok(text.map_err(|error| unreadable.because(error))?)
}

/// Sends a file that the agent reads itself.
async fn send_text(text: String, route: &str, client: &mut Client) -> Result<ApplyReport, Failed> {
    client
        .post(
            route,
            &ApplyRequest { file: Some(text), ..ApplyRequest::default() },
            Patience::Unlimited,
        )
        .await?
        .parse()
}

/// Uploads files and pulls images with a progress display, then has the agent apply the jobs.
async fn deploy(
    jobs: Vec<Job>,
    volumes: Vec<NeededVolume>,
    client: &mut Client,
    out: Output,
) -> Result<u8, Failed> {
    let (mut exit, mut specs) = (0, Vec::new());
    for Job { mut spec, shipment } in jobs {
        if let Some(shipment) = shipment
            && let Err(failed) = ship(shipment, &mut spec, client, out).await
        {
            exit = first(exit, failed.report_one(out.format.failures())?);
        }
        specs.push(spec);
    }
    for item in send_file(specs.clone(), FileMode::Check, client).await?.items {
        // Files that failed to upload have no id, and must not be looked for as an image.
        let is_needed = item.is_change() && exit == 0;
        let ready = match (item.error, specs.iter_mut().find(|it| it.reference() == item.name)) {
            (Some(error), _) => Err(Failed::from(error)),
            (None, Some(spec)) if is_needed => ensure(spec, client, out).await,
            (None, _) => Ok(()),
        };
        if let Err(failed) = ready {
            exit = first(exit, failed.report_one(out.format.failures())?);
        }
    }
    if exit != 0 {
        out.warn("no job was started or changed");
        return Ok(exit);
    }
    if !volumes.is_empty() {
        warn_of_conversions(&volumes, client, out).await?;
        let prerequisites = Prerequisites { volumes, ..Prerequisites::default() };
        client
            .post(
                "/v1/apply",
                &ApplyRequest { prerequisites, ..ApplyRequest::default() },
                Patience::Unlimited,
            )
            .await?;
    }
    show_report(send_file(specs, FileMode::Apply, client).await?, out)
}

fn show_report(report: ApplyReport, out: Output) -> Result<u8, Failed> {
    let mut exit = 0;
    report.warnings.iter().for_each(|it| out.warn(&format!("warning: {it}")));
    for item in report.items {
        if let Some(done) = item.done {
            say(&item.name, item.job, done, out)?;
        }
        if let Some(other) = item.blocked_by {
            out.warn(&format!("{} was skipped: it depends on {other}", item.name));
        }
        if let Some(accepted) = item.accepted {
            exit = first(exit, warn_if_alone(&accepted, out));
        }
        if let Some(error) = item.error {
            exit = first(exit, Failed::from(error).report(out.format.failures()));
        }
    }
    show_verdict("this deployment", report.verdict, out);
    Ok(exit)
}

pub(crate) fn show_verdict(
    subject: &str,
    verdict: Option<starling_api::types::impact::Verdict>,
    out: Output,
) {
    if let Some(verdict) = verdict.filter(|_| out.format == Format::Human) {
        out.note(&format!("failover: {subject} {}", verdict.text));
    }
}

pub(crate) fn say(name: &str, id: Option<JobId>, done: Done, out: Output) -> Result<(), Failed> {
    match out.format {
        Format::Quiet => out.line(name),
        Format::Json => {
            let done = done.word();
            let done =
                serde_json::json!({ "name": name, "job": id, "done": done, "dry_run": false });
            out.json(done.to_string().as_bytes())
        }
        Format::Human => out.line(&done.say(name)),
    }
}

/// `starling scale`.
pub(crate) async fn scale(args: ScaleArgs, client: &mut Client, out: Output) -> Result<u8, Failed> {
    client.wait_for_disks(args.ack);
    let mut exit = 0;
    for (job, count) in args.scales {
        let known: JobDetail = client.get(&job_path(&job)).await?.parse()?;
        let answer = act(&known, JobAction::Scale(count), client).await?;
        let accepted: Accepted = answer.parse()?;
        match out.format {
            Format::Human => out.line(&format!("{} scaled to {count} replicas", accepted.name))?,
            _ => say(&accepted.name, Some(accepted.job), Done::Updated, out)?,
        }
        if answer.is_news() {
            exit = first(exit, warn_if_alone(&accepted, out));
        }
    }
    Ok(exit)
}
