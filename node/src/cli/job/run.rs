//! `run`: submits a job, and in the foreground shows it to its end.
//!
//!     submit ──▶ follow ──Done──▶ its exit code
//!        │          │
//!        │          ├─ Ctrl-C: stop the job, follow to its end; once more: leave
//!        │          └─ stdout closed, or not placed in time: stop the job, leave
//!        └─ -d: print its name, report a failed start, leave
//!
//! What its image is is found out before that, and pulled where no member has it; a Ctrl-C
//! then ends the pull, and there is no job. With --rm the job is removed behind all that: here,
//! or by the cluster where nobody waits.
//!
//! A job in the foreground belongs to this command: whatever ends the one ends
//! the other, except a second Ctrl-C and the agent's own restart. The key is
//! made before the first request, so that the job has one identity whatever
//! becomes of the answer.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use gossip_core::container::{NetworkSpec, Trust};
use gossip_core::spec::{JobSpec, TaskSpec};
use starling_agent::host::clock::wall_now;
use starling_agent::host::launch::request::check_flags;
use starling_api::job::job_name::made_up;
use starling_api::job::ship::Shipment;
use starling_api::job::{JobRequest, Keyboard, Outside};
use starling_api::times;
use starling_api::types::{Accepted, Complaint, Durable, LogItem, Submission, Why};
use tokio::time::{Instant, sleep_until};

use crate::cli::errors::{Failed, INTERRUPTED, NOT_REPLICATED, NOT_STARTED, READER_LEFT, STOPPED};
use crate::cli::flags::job::JobArgs;
use crate::cli::image::ensure::ensure;
use crate::cli::image::gauge::Gauge;
use crate::cli::interrupt::Interrupts;
use crate::cli::job::id_file::IdFile;
use crate::cli::job::waiting::Waiting;
use crate::cli::job::{advice, start};
use crate::cli::output::{Format, Output};
use crate::cli::task::follow::{self, Names, Printer, Style, Times, To};
use crate::cli::task::typing::Typing;
use crate::client::door::Door;
use crate::client::lines::Lines;
use crate::client::{AckArgs, Answer, Client, Patience, parse};

/// How a failure is called when nobody took the job in time.
/// How long the agent may take to hear that a job is to stop.
const STOP_HEARD_WITHIN: Duration = Duration::from_secs(5);

const UNPLACED: &str = "unplaced";

const LOW_PORTS: &str = "note: on the host network, ports below 1024 and raw sockets need \
    --trust host-ids and a node with --trust-jobs";

/// The flags of `run`.
#[derive(Args, Clone, Debug)]
pub(crate) struct RunArgs {
    /// Print the job's name and run it in the background
    #[arg(short, long, help_heading = "Run")]
    detach: bool,
    /// Fail if the job is not placed within this time, such as 10s
    #[arg(long, value_name = "TIME", value_parser = times::parse, conflicts_with = "detach",
        help_heading = "Run")]
    timeout: Option<Duration>,
    /// Remove the job and its output when it finishes or is stopped
    #[arg(long, help_heading = "Run")]
    rm: bool,
    /// Write the job's id to this file, which must not exist
    #[arg(long, value_name = "FILE", help_heading = "Run")]
    cidfile: Option<PathBuf>,
    /// With -d and --name, requests by the same user with this key create one job, on any peer
    #[arg(long, value_name = "KEY", requires_all = ["detach", "name"],
        help_heading = "Run")]
    idempotency_key: Option<String>,
    #[command(flatten)]
    ack: AckArgs,
    #[command(flatten)]
    job: JobArgs,
}

/// `starling run`.
pub(crate) async fn run(args: RunArgs, client: &mut Client, out: Output) -> Result<u8, Failed> {
    client.wait_for_disks(args.ack);
    let mut job = JobRequest::from(args.job);
    let keyboard = job.keyboard();
    let outside = Outside {
        made_up: &made_up(rand::random()),
        variable: &|name| std::env::var(name).ok(),
        file: &runtime::input::read_file,
    };
    let refused = |complaint: Complaint| Failed::from(complaint).before_start();
    let shipment = job.shipment().map_err(refused)?;
    // Who asks a peer is on none of its cluster's machines, as a rule.
    let here = client.door().local().and_then(|_socket| std::env::current_dir().ok());
    let notes = job.stand_in(here.as_deref()).map_err(refused)?;
    let mut spec = job.spec(&outside, check_flags).map_err(refused)?;
    notes.iter().for_each(|note| out.note(note));
    // Nobody waits for what runs again and again.
    let is_left = args.detach || spec.schedule.is_some();
    // In the foreground its output is read to the end before it goes.
    spec.remove = args.rm && is_left;
    let id_file = args.cidfile.as_deref().map(IdFile::make).transpose().map_err(refused)?;
    if let Some(shipment) = shipment {
        ship(shipment, &mut spec, client, out).await.map_err(Failed::before_start)?;
    }
    for container in spec.tasks_mut().filter_map(|task| task.run.container()) {
        for name in container.ineffective_capabilities() {
            out.note(&format!("note: {name} has no effect in a user namespace; add --userns host"));
        }
    }
    let has_no_low_ports = spec
        .tasks_mut()
        .filter_map(|task| task.run.container())
        .any(|it| it.network == NetworkSpec::Host && !it.has_trust(Trust::HostIds));
    if is_left {
        if has_no_low_ports {
            out.note(LOW_PORTS);
        }
        return leave(spec, args.idempotency_key, id_file, client, out).await;
    }
    let after = if args.rm { After::Removed } else { After::Kept };
    let wish = Wish { timeout: args.timeout, keyboard, after, id_file };
    let exit = foreground(spec, wish, client, out).await?;
    if has_no_low_ports && (1..NOT_STARTED).contains(&exit) {
        out.note(LOW_PORTS);
    }
    Ok(exit)
}

/// Leaves a job to the cluster, and says what it is called.
pub(crate) async fn leave(
    mut spec: JobSpec,
    key: Option<String>,
    id_file: Option<IdFile>,
    client: &mut Client,
    out: Output,
) -> Result<u8, Failed> {
    ensure(&mut spec, client, out).await?;
    let submission = Submission::new(spec, key);
    // Its exit code is never a program's, so a refusal needs no code of its own.
    let answer = submit(client, &submission).await?;
    tell_id(id_file, &answer.parse()?, out);
    let next = submission.spec.schedule.and_then(|it| Some(it.show(it.next(wall_now())?)));
    next.iter().for_each(|next| out.note(&format!("note: next run at {next}")));
    let durable = detached(&answer, out)?;
    start::confirm(&answer.parse()?, client, out).await.map(|()| durable)
}

/// Sends what the job brings along, and says in it what that is.
pub(crate) async fn ship(
    shipment: Shipment,
    spec: &mut JobSpec,
    client: &mut Client,
    out: Output,
) -> Result<(), Failed> {
    let (id, bytes) = crate::cli::job::upload::send(shipment, client, out).await?;
    let tasks = spec.groups.iter_mut().filter_map(|group| group.tasks.first_mut());
    for files in tasks.filter_map(|task| task.run.image_mut()) {
        files.id = Some(id);
        files.bytes = Some(bytes);
    }
    Ok(())
}

/// What becomes of a job that is over.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum After {
    /// Its name and its output stay.
    #[default]
    Kept,
    /// It is removed.
    Removed,
}

/// How a job in the foreground is shown.
#[derive(Default)]
pub(crate) struct Wish {
    /// For how long a node is waited for.
    pub(crate) timeout: Option<Duration>,
    /// Whether what is typed goes there.
    pub(crate) keyboard: Keyboard,
    /// What becomes of it.
    pub(crate) after: After,
    /// Where its id is written.
    pub(crate) id_file: Option<IdFile>,
}

/// Runs a job, and shows it to its end.
pub(crate) async fn foreground(
    spec: JobSpec,
    wish: Wish,
    client: &mut Client,
    out: Output,
) -> Result<u8, Failed> {
    let names = task_names(&spec);
    let mut submission = Submission::new(spec, None);
    for task in submission.spec.groups.iter_mut().filter_map(|group| group.tasks.first_mut()) {
        task.attached = true;
    }
    let mut interrupts = Interrupts::catch()?;
    tokio::select! {
        known = ensure(&mut submission.spec, client, out) => known.map_err(Failed::before_start)?,
        exit = interrupts.next() => return Err(Failed::silently(exit)),
    }
    let submitted = submit_uncut(submit(client, &submission), &mut interrupts).await?;
    attend(submitted, names, wish, interrupts, client, out).await
}

/// Output lines carry the task's name if the job has several tasks.
pub(crate) fn task_names(spec: &JobSpec) -> Names {
    let is_one = spec.groups.iter().map(|group| group.count).sum::<u32>() <= 1;
    if is_one { Names::Hidden } else { Names::Shown }
}

/// Prints the output of a submitted job until it ends, and returns its exit code.
pub(crate) async fn attend(
    (answer, early): (Answer, Option<u8>),
    names: Names,
    wish: Wish,
    mut interrupts: Interrupts,
    client: &mut Client,
    out: Output,
) -> Result<u8, Failed> {
    let Wish { timeout, keyboard, after, id_file } = wish;
    let accepted: Accepted = answer.parse()?;
    warn_if_alone(&accepted, out);
    tell_id(id_file, &accepted, out);
    let path = format!("/v1/jobs/{}", accepted.job);
    // Programs that read the lines are told what they always were.
    let starting = if out.format == Format::Human { "?starting=true" } else { "" };
    let lines = client.stream(&format!("{path}/follow{starting}")).await?;
    let watch = Watch {
        lines,
        printer: Printer::new(Style { names, times: Times::Hidden, format: out.format }),
        out,
        gauge: Gauge::new(out),
        name: accepted.name.clone(),
        placed: false,
        has_lost_output: false,
        waiting: Waiting::new(client.door().clone(), accepted.name.clone(), path.clone()),
        give_up: timeout.map(|limit| (Instant::now() + limit, limit)),
        keyboard,
        door: client.door().clone(),
        typing: None,
    };
    let ended = to_its_end(watch, &path, early, &mut interrupts, client).await;
    let is_over =
        ended.as_ref().map_or_else(|failed| failed.code() == Some(UNPLACED), |_exit| true);
    if after == After::Removed
        && is_over
        && let Err(failed) = client.delete(&format!("{path}?wait_s=0&volumes=true")).await
    {
        out.warn(&format!(
            "warning: {} finished but was not removed; run starling rm",
            accepted.name
        ));
        failed.report(out.format.failures());
    }
    ended
}

/// Shows a job until it is over, or stops it for whoever leaves.
async fn to_its_end(
    mut watch: Watch,
    path: &str,
    early: Option<u8>,
    interrupts: &mut Interrupts,
    client: &mut Client,
) -> Result<u8, Failed> {
    let leave = async {
        match early {
            Some(exit) => exit,
            None => interrupts.next().await,
        }
    };
    let result = tokio::select! {
        result = watch.until_over() => result,
        exit = leave => Ok(End::Left(exit)),
    };
    match result {
        Ok(End::Over(exit)) => Ok(exit),
        Ok(End::NotPlaced(limit)) => {
            let complaint = unplaced(client, path, &watch.name, limit).await;
            stop(client, path).await?;
            Err(complaint.into())
        }
        Ok(End::Left(READER_LEFT)) => stop(client, path).await.map(|()| READER_LEFT),
        Ok(End::Left(exit)) => {
            let name = &watch.name;
            watch.out.note(&format!("stopping {name}; press Ctrl-C again to exit immediately"));
            // Whoever is in a hurry leaves a job that stops, and never one that goes on.
            tokio::time::timeout(STOP_HEARD_WITHIN, stop(client, path))
                .await
                .map_err(|_late| cut_short(name))??;
            tokio::select! {
                over = watch.until_over() => over.map(|_over| exit),
                _again = interrupts.next() => Ok(INTERRUPTED),
            }
        }
        // The reader of stdout left in the middle of a line.
        Err(failed) if failed.exit() == 0 => stop(client, path).await.map(|()| READER_LEFT),
        // The job may go on: an exit code of its own must not be mistaken for this.
        Err(failed) => Err(failed.exiting(NOT_STARTED)),
    }
}

fn tell_id(file: Option<IdFile>, accepted: &Accepted, out: Output) {
    if let Some(Err(failure)) = file.map(|file| file.write(accepted.job)) {
        out.warn(&format!("warning: {failure}"));
    }
}

/// Submits, and keeps a Ctrl-C for when the answer is there: a job that may have been
/// accepted must be known to be stopped. A second one leaves at once.
pub(crate) async fn submit_uncut(
    submitting: impl Future<Output = Result<Answer, Failed>>,
    interrupts: &mut Interrupts,
) -> Result<(Answer, Option<u8>), Failed> {
    tokio::pin!(submitting);
    let mut early = None;
    loop {
        tokio::select! {
            answer = &mut submitting => {
                return answer.map(|answer| (answer, early)).map_err(Failed::before_start);
            }
            exit = interrupts.next() => match early {
                None => early = Some(exit),
                Some(_) => return Err(Failed::silently(INTERRUPTED)),
            },
        }
    }
}

async fn submit(client: &mut Client, submission: &Submission) -> Result<Answer, Failed> {
    // An image that no node has is pulled before the job is taken, which takes its time.
    let mut tasks = submission.spec.groups.iter().flat_map(|group| &group.tasks);
    let has_image = |task: &TaskSpec| task.run.image().is_some();
    let patience = if tasks.any(has_image) { Patience::Unlimited } else { Patience::Ordinary };
    client.post("/v1/jobs", submission, patience).await
}

async fn stop(client: &mut Client, path: &str) -> Result<(), Failed> {
    client.post_empty(&format!("{path}/stop")).await.map(|_accepted| ())
}

pub(crate) fn detached(answer: &Answer, out: Output) -> Result<u8, Failed> {
    let accepted: Accepted = answer.parse()?;
    match out.format {
        Format::Json => out.json(answer.bytes())?,
        Format::Human | Format::Quiet => out.line(&accepted.name)?,
    }
    Ok(warn_if_alone(&accepted, out))
}

/// Says how safe an accepted change is; answers the exit code that says the same.
pub(crate) fn warn_if_alone(accepted: &Accepted, out: Output) -> u8 {
    accepted.notices.iter().for_each(|notice| out.note(&format!("note: {notice}")));
    warn_if_unreplicated(&accepted.name, accepted.durable, &accepted.on, out)
}

/// Returns the exit code for a change that these nodes have stored.
pub(crate) fn warn_if_unreplicated(
    name: &str,
    durable: Durable,
    nodes: &[String],
    out: Output,
) -> u8 {
    let on = nodes.join(", ");
    match durable {
        Durable::NotReplicated => {
            out.warn(&format!(
                "warning: {} is accepted, not replicated: {} confirmed in time; only {} has it",
                name,
                if nodes.len() > 1 { "too few members" } else { "no other member" },
                if on.is_empty() { "this host" } else { &on }
            ));
            NOT_REPLICATED
        }
        Durable::Local | Durable::Replicated => 0,
    }
}

/// How watching a job ends.
enum End {
    /// With the job, and its exit code.
    Over(u8),
    /// Nobody took the job in this time.
    NotPlaced(Duration),
    /// The user left, or whoever reads stdout.
    Left(u8),
}

/// A job in the foreground, seen from here.
struct Watch {
    lines: Lines,
    printer: Printer,
    out: Output,
    gauge: Gauge,
    name: String,
    placed: bool,
    has_lost_output: bool,
    waiting: Waiting,
    give_up: Option<(Instant, Duration)>,
    keyboard: Keyboard,
    door: Door,
    typing: Option<Typing>,
}

impl Watch {
    async fn until_over(&mut self) -> Result<End, Failed> {
        loop {
            let line = match self.next().await {
                Next::Line(line) => line?,
                Next::Waits(told) => {
                    told.iter().for_each(|line| self.out.note(line));
                    continue;
                }
                Next::GivesUp(limit) => return Ok(End::NotPlaced(limit)),
            };
            let Some(line) = line else { return Err(cut_short(&self.name).into()) };
            if line.is_empty() {
                continue;
            }
            let item: LogItem = parse(&line)?;
            match &item {
                LogItem::Starting { node, fetching: Some(fetching), .. } => {
                    self.gauge.fetching(node, fetching);
                }
                _ => self.gauge.clear(),
            }
            self.placed |= !matches!(item, LogItem::Notice { .. });
            self.has_lost_output |= item.is_loss();
            self.type_into(&item);
            if self.out.format == Format::Json {
                follow::write(vec![(To::Stdout, [&line[..], b"\n"].concat())]).await?;
            } else {
                follow::write(self.printer.show(&item)?).await?;
            }
            if let LogItem::Done { exit_code, state } = item {
                return match exit_of(exit_code, &state) {
                    0 if self.has_lost_output => Err(output_lost(&self.name).into()),
                    exit => Ok(End::Over(exit)),
                };
            }
        }
    }

    fn type_into(&mut self, item: &LogItem) {
        if let LogItem::Placed { task, .. } = item
            && self.typing.is_none()
        {
            let begin = || Typing::begin(self.door.clone(), task.clone());
            self.typing = match self.keyboard {
                Keyboard::Unused => None,
                Keyboard::Lines => Some(begin()),
                Keyboard::Terminal => Some(begin().with_terminal()),
            };
        }
    }

    /// The next line, or what is due for a job that nobody took yet.
    async fn next(&mut self) -> Next {
        if self.placed {
            return Next::Line(self.lines.next().await);
        }
        let give_up = self.give_up;
        let in_time = async {
            match give_up {
                Some((at, limit)) => {
                    sleep_until(at).await;
                    limit
                }
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            line = self.lines.next() => Next::Line(line),
            told = self.waiting.news() => Next::Waits(told),
            limit = in_time => Next::GivesUp(limit),
        }
    }
}

/// What happens next to a job in the foreground.
enum Next {
    Line(Result<Option<bytes::Bytes>, Failed>),
    Waits(Vec<String>),
    GivesUp(Duration),
}

/// The exit code of a job that is over.
pub(crate) fn exit_of(code: i32, state: &str) -> u8 {
    match (code, state) {
        // Not a success: somebody stopped it before its end.
        (0, "stopped") => STOPPED,
        (code, _) => u8::try_from(code).unwrap_or(1),
    }
}

fn output_lost(name: &str) -> Complaint {
    Complaint::new("output_lost", format!("{name} succeeded, but its output is incomplete"))
        .because("its node was unreachable, had a full disk or runs an older version")
        .hint("check `starling node ls`, then run it again")
}

fn cut_short(name: &str) -> Complaint {
    Complaint::new("broken", format!("lost the status stream of {name}"))
        .because("the agent's response ended before the job finished")
        .hint(format!("starling logs -f {name}, starling wait {name}   the job keeps running"))
}

async fn unplaced(client: &mut Client, path: &str, name: &str, limit: Duration) -> Complaint {
    let limit = times::show_duration(limit);
    let mut complaint = Complaint::new(UNPLACED, format!("{name} was not placed within {limit}"));
    let mut hints = Vec::new();
    // Without reasons it is still true that nobody took it.
    if let Ok(Ok(why)) =
        client.get(&format!("{path}/why")).await.map(|answer| answer.parse::<Why>())
    {
        for opinion in why.opinions.iter().filter(|opinion| !opinion.would_bid) {
            complaint = complaint.because(format!("{}: {}", opinion.name, opinion.reason));
        }
        for (node, reason) in &why.unknown {
            complaint = complaint.because(format!("{node}: {reason}"));
        }
        hints = advice::of(&why);
    }
    hints.push("starling run -d   keeps the job pending until a node is available");
    complaint.hint(hints.join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_jobs_end_is_the_commands_end() {
        let ends =
            [(0, "succeeded", 0), (3, "failed", 3), (0, "stopped", 143), (137, "failed", 137)];
        for (code, state, exit) in ends {
            assert_eq!(exit_of(code, state), exit, "{code} {state}");
        }
        assert_eq!(exit_of(-1, "failed"), 1);
        assert_eq!(exit_of(256, "failed"), 1);
    }
}
