//! What the runtime says of a launch, in the words of whoever wrote the job.
//!
//! ```text
//! the runtime's field        the job's field    the flag        what to do
//! container.cap_drop    ──▶  cap-drop       ──▶ --cap-drop  ──▶ names as in capabilities(7)…
//! ```
//!
//! One table, for whatever is refused before anything runs and for whatever keeps a task
//! from starting. A user never reads a word that they cannot write.

use std::cmp::Ordering;

use gossip_core::fact::TaskEnd;
use gossip_core::resources::show_bytes;
use gossip_core::spec::BadSpec;
use runtime::cgroup::LimitFlaw;
use runtime::image::Platform;
use runtime::{
    ControlError, ExecError, Launch, Mount, Place, PlanFlaw, Problem, StartCause, StartDetail,
    StartFault,
};
use starling_api::types::Complaint;

use super::naming;

/// One thing that a job can say.
#[derive(Debug, PartialEq, Eq)]
pub struct Word {
    /// How the runtime's names of it begin.
    inner: &'static str,
    /// In a job as JSON.
    pub field: &'static str,
    /// On a command line.
    pub flag: &'static str,
    /// What may be written there.
    pub hint: &'static str,
}

const fn w(
    inner: &'static str,
    field: &'static str,
    flag: &'static str,
    hint: &'static str,
) -> Word {
    Word { inner, field, flag, hint }
}

const CAPS: &str = "use a name from capabilities(7), such as NET_RAW or CHOWN, or ALL";
const MOUNTS: &str = "use /srv/data:/data, or data:/data for a volume; targets must be unique \
    and cannot be /, /proc, /sys or /dev";
const BPS: &str = "specify a whole disk and bytes per second, such as /dev/sda:10m";
const IOPS: &str = "specify a whole disk and operations per second, such as /dev/sda:500";
const TRUST: &str = "this needs a node started with --trust-jobs";
const PUBLISH: Word = w(
    "container.network.publish",
    "ports",
    "--publish",
    "use a value such as 8080:80, 127.0.0.1:8080:80/udp or 8000-8002:80-82",
);

/// Longer names before those that they begin with.
static WORDS: [Word; 55] = [
    w("container.cap_add", "cap-add", "--cap-add", CAPS),
    w("container.cap_drop", "cap-drop", "--cap-drop", CAPS),
    w(
        "container.changes",
        "read_only",
        "--read-only",
        "omit it: changes are kept on the node's disk",
    ),
    w("container.clocks", "own-clocks", "--own-clocks", "omit it: it needs Linux 5.6"),
    w(
        "container.devices",
        "devices",
        "--device",
        "use a value such as /dev/ttyUSB0, or /dev/ttyUSB0:/dev/modem:r",
    ),
    w(
        "container.gpus",
        "gpus",
        "--gpus",
        "use a number, all, or device=0,1 with numbers or UUIDs; starling node inspect NODE   \
         shows the GPU count",
    ),
    w(
        "container.hostname",
        "hostname",
        "--hostname",
        "use up to 64 letters, digits, dots and hyphens, not starting with a dot or hyphen",
    ),
    w("container.ids", "trust", "--trust host-ids", TRUST),
    w(
        "container.names",
        "names",
        "--add-host, --dns or a related flag",
        "use --add-host NAME:IP, --dns IP, --dns-search DOMAIN, --dns-option ndots:2",
    ),
    w(TMPFS, "mounts", "--tmpfs", "use a value such as /tmp:size=64m,mode=1777; at least 4k"),
    w("container.mounts", "mounts", "--volume", MOUNTS),
    PUBLISH,
    w(
        "container.image",
        "image",
        "the image",
        "starling image ls   lists images; starling image load FILE or pull NAME adds one",
    ),
    w(
        "container.network",
        "network",
        "--network",
        "use bridge, host or none; starling doctor   checks the node's bridge support",
    ),
    w(
        "container.root",
        "root",
        "--rootfs",
        "name a directory with the container's files, or a tar archive of one",
    ),
    w("container.seccomp", "trust", "--trust all-calls", TRUST),
    w("container.shm_bytes", "shm-bytes", "--shm-size", "use a value such as 64m; at least 4k"),
    w(
        "container.sysctls",
        "sysctls",
        "--sysctl",
        "only namespaced parameters can be set: net.*, fs.mqueue.*, kernel.msg*, kernel.sem, \
         kernel.shm*",
    ),
    w(
        "container.user",
        "user",
        "--user",
        "use USER or USER:GROUP, with names defined in the container or ids from 0 to 65535",
    ),
    w("process.files", "files", "--ship", "use a local file or directory of at most 64g"),
    w("process.user", "user", "--user", "use USER or USER:GROUP, by name or number"),
    w("limits.cpu_quota_milli", "cpu-milli", "--cpus", "use a value such as 2, 0.5 or 500m"),
    w("limits.cpu_weight", "resources", "--reserve-cpu", "use a value such as 2, 0.5 or 500m"),
    w(
        "limits.cpuset_cpus",
        "cpuset-cpus",
        "--cpuset-cpus",
        "list CPUs of the node, such as 0-1 or 0,2",
    ),
    w(
        "limits.io_weight",
        "io-weight",
        "--blkio-weight",
        "use 10 to 1000 (default 100); a node's kernel needs the bfq scheduler or io.cost",
    ),
    w("limits.io.read_bps", "io", "--device-read-bps", BPS),
    w("limits.io.write_bps", "io", "--device-write-bps", BPS),
    w("limits.io.read_iops", "io", "--device-read-iops", IOPS),
    w("limits.io.write_iops", "io", "--device-write-iops", IOPS),
    w("limits.io", "io", "--device-read-bps or a related flag", BPS),
    w(
        "limits.memory_low",
        "memory-reservation",
        "--memory-reservation",
        "use a value such as 32m, not more than --memory",
    ),
    w("limits.memory_max", "memory-bytes", "--memory", "use a value such as 64m; at least 512k"),
    w(
        "limits.memory_high",
        "memory-high",
        "--memory-high",
        "use a value such as 48m, not more than --memory; at least 512k",
    ),
    w(
        "limits.pids_max",
        "pids",
        "--pids-limit",
        "use 1 to 4194304, or -1 or 0 for no limit; the default is 2048",
    ),
    w(
        "limits.swap",
        "swap-bytes",
        "--memory-swap",
        "set memory plus swap, such as 1g with -m 512m, or -1 for no limit; it needs --memory",
    ),
    w(
        "rlimits",
        "ulimits",
        "--ulimit",
        "use NAME=SOFT[:HARD], the soft one not above the hard one; names are as, core, cpu, \
         data, fsize, locks, memlock, msgqueue, nice, nofile, nproc, rss, rtprio, rttime, \
         sigpending, stack",
    ),
    w("oom_score_adj", "oom_score_adj", "--oom-score-adj", "use -1000 to 1000, or omit it"),
    w(
        "container.entrypoint",
        "entrypoint",
        "--entrypoint",
        "it overrides the image's entrypoint, and \"\" clears it; the command is appended",
    ),
    w(
        "health",
        "health",
        "--health-cmd or a related flag",
        "use a /bin/sh command, durations such as 10s or 1m30s, and 1 to 1000 retries",
    ),
    w("labels", "labels", "--label", "use NAME=VALUE; a name cannot contain ="),
    w(
        "restart",
        "restart",
        "--restart",
        "use no, on-failure, on-failure:3, always or unless-stopped",
    ),
    w("directory", "directory", "--workdir", "use an absolute path without .., such as /srv/app"),
    w(
        "argv",
        "argv",
        "the command",
        "the command and environment are limited to 1 MiB and 16384 entries",
    ),
    w("env", "env", "--env", "use NAME=VALUE; a name cannot contain ="),
    w("stop_signal", "stop_signal", "--stop-signal", "use a value such as SIGINT, SIGRTMIN+3 or 2"),
    w("stop_grace_ms", "stop_grace_ms", "--stop-timeout", "use a value such as 10, 30s or 5m"),
    w("streams", "streams", "--tty", "a terminal has at most 10000 lines and columns"),
    w("global", "global", "--global", "omit --replicas and batch options"),
    w("heal", "heal", "--heal", "omit this flag or --on-loss"),
    w(
        "reruns",
        "reruns",
        "--rerun",
        "use never or a number up to 10, without --replicas; never also excludes --restart and \
         --on-loss",
    ),
    w("strategy", "strategy", "--strategy", "use spread, which does not move running replicas"),
    w("after", "after", "--after", "specify other jobs; starling jobs   lists them"),
    w(
        "schedule",
        "schedule",
        "--cron",
        "use a value such as '0 3 * * *' for each night at three, '*/15 * * * *' or @hourly; \
         the zone like Europe/Berlin",
    ),
    w("groups", "groups", "--replicas or --array", "starling run --help"),
    w("", "job", "the job", "starling run --help   describes the flags"),
];

/// No name of the runtime's: its mounts are one list.
const TMPFS: &str = "container.mounts.tmpfs";

/// The word that a name of the runtime's stands for; the last of all for an unknown one.
pub(crate) fn word(inner: &str) -> &'static Word {
    let found = WORDS.iter().find(|word| inner.starts_with(word.inner));
    found.unwrap_or(&WORDS[WORDS.len() - 1])
}

/// The word that is written with a flag of `run`.
pub fn of_flag(flag: &str) -> Option<&'static Word> {
    WORDS.iter().find(|word| word.flag == flag)
}

/// Who reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reader {
    /// Somebody at a command line.
    Flags,
    /// A program that wrote JSON.
    Fields,
}

/// Flags that take an amount of bytes.
const BYTES: [&str; 6] =
    ["--memory", "--memory-high", "--memory-reservation", "--memory-swap", "--shm-size", "--tmpfs"];

/// What a limit was given, as people write it.
fn given(limit: &LimitFlaw) -> String {
    let flag = word(&format!("limits.{}", limit.field)).flag;
    match limit.given.parse() {
        Ok(bytes) if BYTES.contains(&flag) => show_bytes(bytes),
        _ => limit.given.clone(),
    }
}

/// What is wrong with a job, wherever it would run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    word: &'static Word,
    what: String,
}

impl Fault {
    /// Of a launch's flaw. The launch tells which of the mounts it is.
    pub fn of(flaw: &PlanFlaw, launch: Option<&Launch>) -> Self {
        let is_tmpfs = |launch: &Launch| match &launch.place {
            Place::Container(container) => {
                let at = flaw.field.split(['[', ']']).nth(1).and_then(|at| at.parse().ok());
                let mount = at.and_then(|at: usize| container.mounts.get(at));
                matches!(mount, Some(Mount::Tmpfs { .. }))
            }
            Place::Process(_) => false,
        };
        let in_mounts = flaw.field.starts_with("container.mounts[");
        let inner = if in_mounts && launch.is_some_and(is_tmpfs) { TMPFS } else { &flaw.field };
        let what = match &flaw.problem {
            Problem::Limit(limit) => format!("{} is invalid; {}", given(limit), limit.wanted),
            Problem::Range { value, least, most } if flaw.field.ends_with("bytes") => {
                match value.cmp(least) {
                    Ordering::Less => format!("{} is too small", show_bytes(*value)),
                    _ => format!("{} is more than {}", show_bytes(*value), show_bytes(*most)),
                }
            }
            other => other.to_string(),
        };
        Self { word: word(inner), what }
    }

    /// The fault that the job's own check found.
    pub fn of_spec(bad: &BadSpec) -> Self {
        let text = bad.to_string();
        // Of several with one field the last is about all of it.
        let known = WORDS.iter().rev().find(|word| Some(word.field) == bad.field());
        let Some(word) = known else { return Self::of_job(text) };
        let what = text.strip_prefix(&format!("{}: ", word.field)).unwrap_or(&text);
        Self { word, what: what.to_owned() }
    }

    /// A fault of no single field.
    pub fn of_job(what: String) -> Self {
        Self { word: word(""), what }
    }

    /// Where, and what is wrong there.
    pub fn reason(&self, reader: Reader) -> String {
        let at = match reader {
            Reader::Flags => self.word.flag,
            Reader::Fields => self.word.field,
        };
        if self.word.inner.is_empty() { self.what.clone() } else { format!("{at}: {}", self.what) }
    }

    /// Which word it is about, and what is wrong, for whoever tells it in another way.
    pub fn parts(self) -> (&'static Word, String) {
        (self.word, self.what)
    }

    /// As whoever submitted it is told.
    pub fn complaint(&self, code: &str, reader: Reader) -> Complaint {
        Complaint::new(code, "invalid job").because(self.reason(reader)).hint(self.word.hint)
    }
}

pub use gossip_core::fact::HINT;

/// The end of a task that this host cannot start.
pub(crate) fn not_started(code: i32, word: &Word, what: &str, hint: Option<&str>) -> TaskEnd {
    let hint = hint.unwrap_or(word.hint);
    let reason = naming::short(&format!("{}: {what}{HINT}{hint}", word.flag));
    TaskEnd::NotStarted { code, reason }
}

/// What helps where an image is made for other machines.
const STRANGE: &str = "use a node of that platform (starling node ls), an image for this \
    platform, or an emulator (binfmt_misc; on Debian qemu-user-static)";

/// That an image is made for machines of another kind than this one, if it is.
pub(crate) fn strange(platform: &str) -> Option<String> {
    let (said, here) = (Platform::said(platform)?, Platform::here());
    here.is_strange_to(&said).then(|| format!("it is built for {said}, and this node is {here}"))
}

/// Why no program of an image starts that is made for another kind of machine, if it is.
pub(crate) fn strange_end(platform: &str) -> Option<TaskEnd> {
    let what = strange(platform)?;
    let flag = word("container.image").flag;
    let reason = naming::short(&format!("{flag}: {what}{HINT}{STRANGE}"));
    Some(TaskEnd::NotStarted { code: NO_PROGRAM_OF_OURS, reason })
}

/// What a shell exits with where a program is there and cannot be executed.
const NO_PROGRAM_OF_OURS: i32 = 126;

pub(crate) const NOT_FOUND: &str = "the program is looked up in PATH in the container (image or \
    --rootfs) or on the node; a script's interpreter must also exist there";
pub(crate) const NOT_EXECUTABLE: &str = "the file needs execute permission, and must be a \
    script that starts with #! or a binary for the node's architecture";
const NO_DIRECTORY: &str =
    "--workdir must exist on the node that runs a process; a container creates it if missing";

const PORT_IN_USE: &str = "publish another one, or stop what listens there (`ss -lnp` names it)";

/// The message for a program that did not start: the flag at fault, the problem and a hint.
pub(crate) fn in_words(fault: StartFault, reason: &str, detail: Option<&StartDetail>) -> String {
    let hint = match fault {
        StartFault::NotFound => NOT_FOUND,
        StartFault::NotExecutable | StartFault::UnknownFormat => NOT_EXECUTABLE,
        StartFault::Directory => NO_DIRECTORY,
        StartFault::User => word("container.user").hint,
        _ => {
            let explained = detail.and_then(|detail| explain(detail, reason));
            return explained.unwrap_or_else(|| reason.to_owned());
        }
    };
    format!("{reason}{HINT}{hint}")
}

/// The message for a failure of one field, if a job can set that field.
fn explain(detail: &StartDetail, reason: &str) -> Option<String> {
    let Word { flag, hint, .. } = job_word(detail)?;
    Some(match &detail.cause {
        StartCause::PortInUse { publish } => {
            format!("{flag}: port {publish} of this host is already in use{HINT}{PORT_IN_USE}")
        }
        StartCause::Invalid | StartCause::Unsupported | StartCause::Limit | StartCause::Unknown => {
            format!("{flag}: {}{HINT}{hint}", detail.problem(reason))
        }
    })
}

/// The word for the detail's field, if a job can set that field.
fn job_word(detail: &StartDetail) -> Option<&'static Word> {
    Some(word(&detail.field)).filter(|word| !word.inner.is_empty())
}

/// Whether the node is at fault, so that the task may start on another one.
pub(crate) fn blames_the_machine(fault: StartFault, detail: Option<&StartDetail>) -> bool {
    let blames_the_job = |detail: &StartDetail| match detail.cause {
        StartCause::Invalid | StartCause::Limit => job_word(detail).is_some(),
        StartCause::Unsupported | StartCause::PortInUse { .. } | StartCause::Unknown => false,
    };
    fault == StartFault::System && !detail.is_some_and(blames_the_job)
}

/// Why something could not be done to a task, without the runtime's name of the task.
pub(crate) fn refusal(error: &(dyn std::error::Error + 'static)) -> String {
    let of_exec = error.downcast_ref().and_then(|error| match error {
        ExecError::Task(error) => Some(error),
        _ => None,
    });
    match error.downcast_ref().or(of_exec) {
        Some(ControlError::Refused { reason, .. }) => reason.clone(),
        Some(ControlError::NotRunning { .. }) => "it is no longer running".to_owned(),
        _ => starling_api::text::chain(error),
    }
}

#[cfg(test)]
mod tests {
    use runtime::{Protocol, Publish};

    use super::*;

    #[test]
    fn every_name_finds_its_own_word() {
        for entry in &WORDS {
            assert_eq!(word(entry.inner).inner, entry.inner, "an earlier one hides it");
        }
        assert_eq!(word("container.network.publish[0].port").flag, "--publish");
        assert_eq!(word("limits.io.write_iops").flag, "--device-write-iops");
        assert_eq!(word("nothing known").inner, "");
    }

    #[test]
    fn every_cause_has_its_flag_its_hint_and_who_is_at_fault() {
        let publish = Publish {
            host_ip: None,
            host_port: 80,
            port: 81,
            protocol: Protocol::Tcp,
            more: 0,
            is_floating: false,
        };
        let hinted = |text: &str, field: &str| format!("{text}{HINT}{}", word(field).hint);
        let limit = "cannot limit the task: io_weight is asked for";
        let cases = [
            (
                StartCause::Invalid,
                "container.root",
                "container.root: it is not an archive",
                hinted("--rootfs: it is not an archive", "container.root"),
                false,
            ),
            (
                StartCause::Unsupported,
                "container.network",
                "container.network: this machine cannot do that: no nftables",
                hinted("--network: this machine cannot do that: no nftables", "container.network"),
                true,
            ),
            (
                StartCause::Limit,
                "limits.io_weight",
                limit,
                hinted(&format!("--blkio-weight: {limit}"), "limits.io_weight"),
                false,
            ),
            (
                StartCause::PortInUse { publish },
                "container.network.publish",
                "cannot connect its network",
                format!(
                    "--publish: port 80/tcp of this host is already in use; hint: {PORT_IN_USE}"
                ),
                true,
            ),
            (StartCause::Unknown, "env", "env: later", hinted("--env: later", "env"), true),
            // No job can set this field.
            (StartCause::Invalid, "place", "place: wrong", "place: wrong".to_owned(), true),
        ];
        for (cause, field, reason, message, is_machines) in cases {
            let detail = StartDetail { cause, field: field.to_owned() };
            assert_eq!(in_words(StartFault::System, reason, Some(&detail)), message);
            let blamed = blames_the_machine(StartFault::System, Some(&detail));
            assert_eq!(blamed, is_machines, "{detail:?}");
        }
    }

    #[test]
    fn a_bad_spec_is_reported_by_its_flag() {
        for (bad, start) in [
            (BadSpec::OomScore(2000), "--oom-score-adj: 2000 is"),
            (BadSpec::Nul("env"), "--env: must"),
            (BadSpec::Gang, "gang: applies"),
            (BadSpec::Pod("env: a user's text".to_owned()), "env: a user's text"),
        ] {
            let reason = Fault::of_spec(&bad).reason(Reader::Flags);
            assert!(reason.starts_with(start), "{reason}");
        }
    }

    #[test]
    fn without_a_detail_the_fault_decides_and_the_message_does_not() {
        let reason = "container.network: port 80/tcp is already in use; limit io_weight";
        for (fault, hint, is_machines) in [
            (StartFault::System, None, true),
            (StartFault::Interrupted, None, false),
            (StartFault::NotFound, Some(NOT_FOUND), false),
            (StartFault::NotExecutable, Some(NOT_EXECUTABLE), false),
            (StartFault::UnknownFormat, Some(NOT_EXECUTABLE), false),
            (StartFault::Directory, Some(NO_DIRECTORY), false),
            (StartFault::User, Some(word("container.user").hint), false),
        ] {
            let hint = hint.map(|hint| format!("{HINT}{hint}")).unwrap_or_default();
            assert_eq!(in_words(fault, reason, None), format!("{reason}{hint}"));
            assert_eq!(blames_the_machine(fault, None), is_machines, "{fault:?}");
        }
    }
}
