//! The task of a chaos run, which is this program under another name, and the traces that it leaves.
//!
//!     beats/ID:  JOB INDEX EPOCH NODE MILLISECONDS-SINCE-BOOT LINES-PRINTED [done]
//!     output:    pulse ID NUMBER
//!
//! All hosts have one kernel, so beats of different hosts can be compared. They must never be
//! written to a disk that the nemesis reaches.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};
use testnet::escape::ground::bring_libraries;

use crate::bench::place::Place;

/// Called so, this program is the task: `pulse DIRECTORY [MILLISECONDS]`.
pub(crate) const NAME: &str = "pulse";

const BEAT: Duration = Duration::from_millis(10);

/// A line is printed at every so many beats.
const BEATS_A_LINE: u64 = 10;

/// Milliseconds since this machine was started.
pub(super) fn now() -> u64 {
    since_boot().as_millis() as u64
}

fn since_boot() -> Duration {
    Duration::try_from(clock_gettime(ClockId::Boottime)).unwrap_or_default()
}

pub(crate) fn main() -> ExitCode {
    let mut words = std::env::args().skip(1);
    let dir = PathBuf::from(words.next().unwrap_or_default());
    let lasts = words.next().and_then(|ms| ms.parse().ok());
    beat(&dir, lasts)
        .inspect_err(|error| eprintln!("{error}"))
        .map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

fn beat(dir: &Path, lasts_ms: Option<u64>) -> io::Result<()> {
    let variable = |name| std::env::var(format!("STARLING_{name}")).unwrap_or_default();
    let who = ["JOB", "INDEX", "FENCING_TOKEN", "NODE"].map(variable).join(" ");
    let (id, began) = (since_boot().as_nanos(), now());
    let mut beats = File::create_new(dir.join(id.to_string()))?;
    for beat in 0_u64.. {
        let printed = beat / BEATS_A_LINE + 1;
        if beat.is_multiple_of(BEATS_A_LINE) {
            writeln!(io::stdout(), "{NAME} {id} {printed}")?;
        }
        let is_done = lasts_ms.is_some_and(|lasts| now() >= began + lasts);
        let end = if is_done { " done" } else { "" };
        beats.write_all(format!("{who} {} {printed}{end}\n", now()).as_bytes())?;
        if is_done {
            break;
        }
        std::thread::sleep(BEAT);
    }
    Ok(())
}

/// One task from its first beat to its last, in milliseconds since the faults began.
#[derive(Clone, Debug, Default)]
pub(super) struct Life {
    pub(super) id: String,
    pub(super) job: String,
    pub(super) index: u32,
    /// As its fencing token.
    pub(super) epoch: u128,
    pub(super) host: String,
    pub(super) first: u64,
    pub(super) last: u64,
    pub(super) printed: u64,
    /// It came to its own end.
    pub(super) is_done: bool,
}

impl Life {
    fn read(id: String, beats: &str, began: u64) -> Option<Self> {
        // The last one may be half written.
        let beats = beats.rsplit_once('\n')?.0;
        let time = |word: &str| Some(word.parse::<u64>().ok()?.saturating_sub(began));
        let words: Vec<_> = beats.lines().next_back()?.split(' ').collect();
        let [job, index, epoch, host, last, printed, end @ ..] = words.as_slice() else {
            return None;
        };
        Some(Self {
            id,
            job: (*job).to_owned(),
            index: index.parse().ok()?,
            epoch: epoch.parse().ok()?,
            host: (*host).to_owned(),
            first: time(beats.split(' ').nth(4)?)?,
            last: time(last)?,
            printed: printed.parse().ok()?,
            is_done: !end.is_empty(),
        })
    }
}

impl std::fmt::Display for Life {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { job, index, host, first, last, .. } = self;
        write!(f, "{job}.{index} on {host} ({first} to {last} ms)")
    }
}

/// Where tasks find their program, also as a root directory, and leave their beats.
#[derive(Debug)]
pub(super) struct Stage(Place);

impl Stage {
    pub(super) fn set() -> io::Result<Self> {
        let stage = Self(Place::make("chaos")?);
        for (dir, mode) in [(stage.root(), 0o755), (stage.beats(), 0o1777)] {
            fs::create_dir(&dir)?;
            fs::set_permissions(dir, fs::Permissions::from_mode(mode))?;
        }
        let own = std::env::current_exe()?;
        fs::copy(&own, stage.program())?;
        bring_libraries(&own, Path::new(&stage.root()))?;
        Ok(stage)
    }

    pub(super) fn root(&self) -> String {
        format!("{}/root", self.0.path().display())
    }

    pub(super) fn program(&self) -> String {
        format!("{}/{NAME}", self.root())
    }

    pub(super) fn beats(&self) -> String {
        format!("{}/beats", self.0.path().display())
    }

    /// All tasks that there ever were, in the order of their starts.
    pub(super) fn lives(&self, began: u64) -> io::Result<Vec<Life>> {
        let mut lives = Vec::new();
        for file in fs::read_dir(self.beats())? {
            let file = file?;
            let id = file.file_name().to_string_lossy().into_owned();
            lives.extend(Life::read(id, &fs::read_to_string(file.path())?, began));
        }
        lives.sort_by_key(|life| life.first);
        Ok(lives)
    }

    /// The tasks that there are now, as directories of `/proc`.
    pub(super) fn processes(&self) -> Vec<PathBuf> {
        let words = format!("/{NAME}\0{}\0", self.beats());
        let all = fs::read_dir("/proc").into_iter().flatten().flatten().map(|it| it.path());
        let has = |at: &Path, file, text: &str| {
            fs::read_to_string(at.join(file)).is_ok_and(|it| it.contains(text))
        };
        all.filter(|at| has(at, "comm", NAME) && has(at, "cmdline", &words)).collect()
    }
}
