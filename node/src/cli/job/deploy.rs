//! `deploy`: has the cluster do what a file says, and nothing that it does already.
//!
//! ```text
//! each job of the file ─▶ none of that name lives ─▶ submitted
//!                       ├▶ a service ─▶ updated, or so already
//!                       └▶ a batch ──▶ left alone; one that runs is not changed on its way
//! ```
//!
//! What the file does not name stays as it is. `scale` is the same with one word changed.

mod difference;
mod file;
mod order;
mod plan;
mod schema;

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use clap::Args;
use gossip_core::id::JobId;
use gossip_core::moment::WallTime;
use gossip_core::spec::{COUNT_MAX, JobKind, JobSpec, Program, TaskSpec, UpdateSpec};
use starling_core::view::JobState;

use crate::api::types::{Accepted, Change, Complaint, JobDetail, Submission};
use crate::cli::client::{AckArgs, Answer, Client, Patience};
use crate::cli::errors::Failed;
use crate::cli::image::ensure::ensure;
use crate::cli::interrupt::Interrupts;
use crate::cli::job::{JobArgs, Outside};
use crate::cli::listed;
use crate::cli::output::{Format, Output};
use crate::cli::run::{bounded, bounded_file, job_path, ship, warn_if_alone};
use crate::cli::ship::Shipment;
use crate::cli::stop::first;
use crate::cli::update::{change_to, unknown_spec};

pub(crate) use plan::{PlanArgs, plan};

pub(crate) const EXAMPLES: &str = "The file has a table for each job, in the words of `starling \
    run`:\n\n  [web]\n  image = \"nginx:1.27\"\n  replicas = 3\n  publish = [\"8080:80\"]\n  \
    env = { LEVEL = \"debug\" }\n\n  [tick]\n  exec = true\n  restart = \"always\"\n  \
    command = [\"sh\", \"-c\", \"date; sleep 60\"]\n\n  [web.sidecars.log]   # beside each copy of web, in its network\n  \
    image = \"shipper:2\"\n\n\
    Paths in it are seen from where it lies.\n\n\
    Examples:\n  starling plan shop.toml\n  starling deploy shop.toml";

/// The flags of `deploy`.
#[derive(Args, Clone, Debug)]
pub(crate) struct DeployArgs {
    /// A job file, TOML or JSON; - to read it from the standard input
    file: PathBuf,
    /// Say what would be done, and do nothing: starling plan
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    ack: AckArgs,
}

/// The flags of `scale`.
#[derive(Args, Clone, Debug)]
pub(crate) struct ScaleArgs {
    /// How many copies of which service
    #[arg(value_name = "JOB=N", required = true, value_parser = scale_word)]
    scales: Vec<(String, u32)>,
    #[command(flatten)]
    ack: AckArgs,
}

fn scale_word(text: &str) -> Result<(String, u32), String> {
    let word = text.rsplit_once('=').and_then(|(job, count)| Some((job, count.parse().ok()?)));
    let word = word.filter(|(job, count)| !job.is_empty() && *count <= COUNT_MAX);
    let (job, count) =
        word.ok_or_else(|| format!("write it like web=3, with 0 to {COUNT_MAX} copies"))?;
    Ok((job.to_owned(), count))
}

/// A job of the file, sound as far as can be seen from here.
struct Job {
    spec: JobSpec,
    shipment: Option<Shipment>,
}

/// What becomes of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Done {
    Started,
    Updated,
    Unchanged,
    /// It is as the file says, and it failed.
    Failed,
}

impl Done {
    /// For programs; stable.
    fn word(self) -> &'static str {
        match self {
            Self::Started => "started",
            Self::Updated => "updated",
            Self::Unchanged => "unchanged",
            Self::Failed => "failed",
        }
    }

    fn foretell(self, name: &str) -> String {
        match self {
            Self::Started => format!("{name} would be started"),
            Self::Updated => format!("{name} would be updated"),
            Self::Unchanged => {
                format!("{name} is so already, unless its files or its image are others by now")
            }
            Self::Failed => self.say(name),
        }
    }

    fn say(self, name: &str) -> String {
        match self {
            Self::Started => format!("{name} is started"),
            Self::Updated => format!("{name} is updated, copy by copy"),
            Self::Unchanged => format!("{name} is so already"),
            Self::Failed => {
                format!("{name} ran and failed; `starling rm {name}` lets it run anew")
            }
        }
    }
}

/// `starling deploy`.
pub(crate) async fn run(args: DeployArgs, client: &mut Client, out: Output) -> Result<u8, Failed> {
    if args.dry_run {
        return plan(PlanArgs { file: args.file }, client, out).await;
    }
    client.wait_for_disks(args.ack);
    let jobs = read_jobs(&args.file, client, out)?;
    let mut interrupts = Interrupts::catch()?;
    let (mut exit, mut ready) = (0, Vec::new());
    for job in jobs {
        let made = tokio::select! {
            made = make_ready(job, client, out) => made,
            left = interrupts.next() => return Err(Failed::silently(left)),
        };
        match made {
            Err(failed) => exit = first(exit, failed.report_one(out.format.failures())?),
            Ok(job) => ready.push(job),
        }
    }
    if exit != 0 {
        out.warn("nothing of the file was started or changed");
        return Ok(exit);
    }
    let mut refused = BTreeSet::new();
    for job in ready {
        let name = job.name.clone();
        if let Some(other) = order::awaited(&job.spec, &refused) {
            out.warn(&format!("{name} is left as it was: it starts after {other}"));
            refused.insert(name);
            continue;
        }
        let done = tokio::select! {
            done = deploy(job, client, out) => done,
            left = interrupts.next() => return Err(Failed::silently(left)),
        };
        refused.extend(done.is_err().then_some(name));
        exit = first(exit, done.or_else(|failed| failed.report_one(out.format.failures()))?);
    }
    Ok(exit)
}

/// `starling schema`.
pub(crate) fn schema(out: Output) -> Result<u8, Failed> {
    out.json(format!("{:#}", schema::schema()).as_bytes()).map(|()| 0)
}

/// The jobs of a file. What is wrong with one is said before anything is begun.
fn read_jobs(path: &Path, client: &Client, out: Output) -> Result<Vec<Job>, Failed> {
    let jobs = file::jobs(&read(path)?)?.into_iter();
    let jobs = jobs.map(|table| with_sidecars(table, client, out));
    Ok(order::sorted(jobs.collect::<Result<_, _>>()?)?)
}

/// The file's text. What it names lies beside it.
fn read(path: &Path) -> Result<String, Failed> {
    let unreadable = |why: String| {
        Complaint::new("bad_file", format!("cannot read {}", path.display())).because(why)
    };
    let failed = |error: io::Error| unreadable(error.to_string());
    let is_piped = path == Path::new("-");
    let bytes = if is_piped { bounded(io::stdin()) } else { bounded_file(path) };
    let text = listed::text(bytes.map_err(failed)?).map_err(unreadable)?;
    if let Some(dir) = path.parent().filter(|dir| !dir.as_os_str().is_empty()) {
        std::env::set_current_dir(dir).map_err(failed)?;
    }
    Ok(text)
}

fn with_sidecars(table: file::Table, client: &Client, out: Output) -> Result<Job, Complaint> {
    let mut job = prepare(&table.name, table.job, client, out)?;
    let refused = |name: &str, why: String| {
        let complaint = Complaint::new("bad_file", format!("{name} cannot be run"));
        complaint
            .because(why)
            .hint(format!("[{}]   is where the whole job is spoken of", table.name))
    };
    for (name, said) in table.sidecars {
        let called = format!("{}.{}.{name}", table.name, file::SIDECARS);
        let Job { spec, shipment } = prepare(&called, said, client, out)?;
        let Some(task) = spec.groups.first().and_then(|it| it.tasks.first()) else { continue };
        let plain = JobSpec::of_task(spec.name.clone(), JobKind::Batch, 1, task.clone());
        if spec != plain || shipment.is_some() {
            let why = "a sidecar says what runs; not how many, where or when, and it ships nothing";
            return Err(refused(&called, why.to_owned()));
        }
        job.spec.groups.iter_mut().for_each(|group| {
            group.tasks.push(TaskSpec { name: name.clone(), ..task.clone() });
        });
    }
    job.spec.check().map_err(|bad| refused(&table.name, bad.to_string()))?;
    Ok(job)
}

fn prepare(name: &str, mut job: JobArgs, client: &Client, out: Output) -> Result<Job, Complaint> {
    let of_job = |it: Complaint| Complaint { message: format!("{name}: {}", it.message), ..it };
    let variable = |name: &str| std::env::var(name).ok();
    let outside = Outside { made_up: "", variable: &variable, file: &bounded_file };
    let shipment = job.shipment().map_err(of_job)?;
    let here = client.door().local().and_then(|_socket| std::env::current_dir().ok());
    let notes = job.stand_in(here.as_deref()).map_err(of_job)?;
    notes.iter().for_each(|note| out.note(note));
    let spec = job.spec(&outside).map_err(of_job)?;
    Ok(Job { spec, shipment })
}

/// A job of the file, with what is to become of it, and all that it needs in the cluster.
struct Ready {
    name: String,
    spec: JobSpec,
    known: Option<JobDetail>,
    done: Done,
}

async fn make_ready(job: Job, client: &mut Client, out: Output) -> Result<Ready, Failed> {
    let Job { spec, shipment } = job;
    let known = look(&spec, client).await?;
    let mut spec = as_it_stands(spec, known.as_ref());
    if let Some(shipment) = shipment {
        ship(shipment, &mut spec, client, out).await?;
    }
    let name = spec.reference();
    let done = outcome(&name, &spec, known.as_ref(), false)?;
    if matches!(done, Done::Started | Done::Updated) {
        ensure(&mut spec, client, out).await?;
    }
    Ok(Ready { name, spec, known, done })
}

async fn deploy(job: Ready, client: &mut Client, out: Output) -> Result<u8, Failed> {
    let Ready { name, spec, known, done } = job;
    let id = known.as_ref().map(|known| known.view.id);
    if matches!(done, Done::Unchanged | Done::Failed) {
        return say(&name, id, done, out).map(|()| 0);
    }
    let answer = match (done, &known) {
        (Done::Updated, Some(known)) => change(known, spec, client).await?,
        _ => {
            let submission = Submission::new(spec, None);
            client.post("/v1/jobs", &submission, Patience::Unlimited).await?
        }
    };
    if !answer.is_news() {
        return say(&name, id, Done::Unchanged, out).map(|()| 0);
    }
    let accepted: Accepted = answer.parse()?;
    say(&name, Some(accepted.job), done, out)?;
    Ok(warn_if_alone(&accepted, out))
}

/// With what no file says: neither that all copies were once replaced for nothing nor a pause is
/// a word of it.
fn as_it_stands(spec: JobSpec, known: Option<&JobDetail>) -> JobSpec {
    let known = known.filter(|known| known.view.state != JobState::Stopped);
    let Some(before) = known.and_then(|known| known.spec.as_ref()) else { return spec };
    let UpdateSpec { anew, canaries, .. } = before.update;
    JobSpec { update: UpdateSpec { anew, canaries, ..spec.update }, ..spec }
}

fn say(name: &str, id: Option<JobId>, done: Done, out: Output) -> Result<(), Failed> {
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

/// The job of that name in its namespace, if there is one.
async fn look(spec: &JobSpec, client: &mut Client) -> Result<Option<JobDetail>, Failed> {
    match client.get(&job_path(&format!("{}/{}", spec.namespace, spec.name))).await {
        Ok(answer) => Ok(Some(answer.parse()?)),
        Err(failed) if failed.code() == Some("no_such_job") => Ok(None),
        Err(failed) => Err(failed),
    }
}

/// What is to be done. Whether a service's image is another its agent finds out.
fn outcome(
    name: &str,
    spec: &JobSpec,
    known: Option<&JobDetail>,
    dry_run: bool,
) -> Result<Done, Complaint> {
    let Some(known) = known else { return Ok(Done::Started) };
    let refused = |why: &str| {
        Complaint::new("not_updatable", format!("{name} cannot become what the file says"))
            .because(why)
            .hint(format!("starling stop {name}   and deploy again"))
    };
    let is_same = known.spec.as_ref().is_some_and(|it| are_alike(spec, it, dry_run));
    match (known.view.state, known.view.kind) {
        (JobState::Stopped, _) => Ok(Done::Started),
        (JobState::Failed, _) if is_same => Ok(Done::Failed),
        (JobState::Succeeded, _) if is_same => Ok(Done::Unchanged),
        (JobState::Succeeded | JobState::Failed, _) => Ok(Done::Started),
        (_, Some(JobKind::Service)) if spec.kind == JobKind::Service => {
            Ok(if is_same && dry_run { Done::Unchanged } else { Done::Updated })
        }
        (_, Some(JobKind::Service)) => Err(refused("it is a service, and a batch in the file")),
        (_, _) if is_same => Ok(Done::Unchanged),
        (JobState::Scheduled, _) if spec.schedule.is_some() => Ok(Done::Updated),
        (..) => Err(refused("it is a batch that runs, and another one in the file")),
    }
}

/// Whether two specs say the same, but for what agents add to them. What the name of an image
/// stands for may have changed, which makes no other batch; files that are shipped do.
fn are_alike(said: &JobSpec, known: &JobSpec, dry_run: bool) -> bool {
    bare(said, known.version, dry_run) == bare(known, known.version, dry_run)
}

/// A spec without what agents add to it.
fn bare(spec: &JobSpec, version: u32, dry_run: bool) -> JobSpec {
    let mut spec = JobSpec { owner: String::new(), version, ..spec.as_asked() };
    spec.count_no_nodes();
    spec.update.went_back = None;
    spec.schedule.iter_mut().for_each(|schedule| schedule.since = WallTime::default());
    for task in spec.groups.iter_mut().flat_map(|group| &mut group.tasks) {
        (task.attached, task.has_image_volumes) = (false, false);
        if let Program::Container(it) = &mut task.run
            && it.publish_all
        {
            it.ports.retain(|port| port.host != 0);
        }
        let is_shipped = matches!(task.run, Program::Process { .. });
        if let Some(image) = task.run.image_mut().filter(|_| dry_run || !is_shipped) {
            (image.id, image.bytes, image.layers, image.pins) = Default::default();
        }
    }
    spec
}

/// Lets a service go on with another spec.
async fn change(known: &JobDetail, spec: JobSpec, client: &mut Client) -> Result<Answer, Failed> {
    let Some(over) = known.generation else { return Err(unknown_spec().into()) };
    change_to(known.view.id, Change { spec, over }, client).await
}

/// `starling scale`.
pub(crate) async fn scale(args: ScaleArgs, client: &mut Client, out: Output) -> Result<u8, Failed> {
    client.wait_for_disks(args.ack);
    let mut exit = 0;
    for (job, count) in args.scales {
        let known: JobDetail = client.get(&job_path(&job)).await?.parse()?;
        let refused = |why: &str| {
            let complaint = Complaint::new("not_updatable", format!("{job} cannot be scaled"));
            complaint.because(why).hint("starling jobs   which are services that run")
        };
        let mut spec = match known.spec.clone() {
            None => return Err(unknown_spec().into()),
            Some(_) if known.view.state == JobState::Stopped => {
                return Err(refused("it was stopped").into());
            }
            Some(spec) if spec.global => {
                return Err(refused("it has a copy on each node").into());
            }
            Some(spec) if spec.kind == JobKind::Service => spec,
            Some(_) => return Err(refused("it is a batch").into()),
        };
        let [group] = spec.groups.as_mut_slice() else {
            return Err(refused("it has several groups").into());
        };
        group.count = count;
        let answer = change(&known, spec, client).await?;
        let accepted: Accepted = answer.parse()?;
        match out.format {
            Format::Human => out.line(&format!("{} is to have {count} copies", accepted.name))?,
            _ => say(&accepted.name, Some(accepted.job), Done::Updated, out)?,
        }
        if answer.is_news() {
            exit = first(exit, warn_if_alone(&accepted, out));
        }
    }
    Ok(exit)
}
