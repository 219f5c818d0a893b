//! What the state is put through, each in a process of its own: its memory is measured, and its
//! disk may be slowed.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use clap::ValueEnum;
use gossip::Entry;
use gossip_core::fact::{Claim, ClaimState, Outcome, Record, TaskEnd};
use gossip_core::id::ContentHash;
use gossip_core::moment::WallTime;
use gossip_core::resources::Resources;
use gossip_core::slot::{Epoch, Generation, GroupName, SlotId};
use gossip_core::spec::{JobKind, JobSpec, Program, TaskSpec};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::member::{Member, job, submit};
use crate::bench::percentile;
use crate::bench::runtime::census::anonymous;

/// Commits that wait for each other, and those of a crowd.
const ALONE: u64 = 200;
const CROWD: u64 = 2000;

/// Commits and bare syncs take turns of so many: what follows a commit, its signature for one, must
/// slow down the next commit and not the floor.
const TURN: u64 = 20;

/// How many submit at once.
const SUBMITTERS: u64 = 64;

/// About what a small change comes to on the disk.
const CHANGE_BYTES: usize = 512;

/// What a large cluster has.
pub(super) const JOBS: u64 = 10_000;
const ENDED: u32 = 9;
const WANTED: u32 = 20;

/// Jobs written at once.
const AT_ONCE: u64 = 25;

/// Which of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Work {
    /// Commits one after the other, and many at once
    Commits,
    /// A journal of many jobs
    Fill,
    /// A service that changes each minute for a year
    Year,
}

/// What commits took.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Commits {
    /// Medians, in milliseconds: a commit, and one sync of as many bytes.
    pub(super) commit_ms: f64,
    pub(super) sync_ms: f64,
    /// In a second: one after the other, and of a crowd.
    pub(super) alone: f64,
    pub(super) at_once: f64,
}

/// What a year came to: sizes in KiB after the first day, and the greatest later.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Year {
    pub(super) disk: (u64, u64),
    pub(super) memory: (u64, u64),
}

/// Does it; what it came to.
pub(crate) fn run(work: Work, data: &Path) -> io::Result<serde_json::Value> {
    fs::create_dir_all(data)?;
    runtime::share_heaps();
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    Ok(match work {
        Work::Commits => json!(runtime.block_on(commits(data))?),
        Work::Fill => json!(runtime.block_on(fill(data))?),
        Work::Year => json!(runtime.block_on(year(data))?),
    })
}

async fn commits(data: &Path) -> io::Result<Commits> {
    let mut member = Member::found(data).await?;
    let mut file = File::create(data.join("bare"))?;
    let (mut ours, mut bare) = (Vec::new(), Vec::new());
    let spec = ContentHash::of(b"a spec");
    for turn in 0..ALONE / TURN {
        for _ in 0..TURN {
            let begun = Instant::now();
            file.write_all(&[7; CHANGE_BYTES])?;
            file.sync_data()?;
            bare.push(begun.elapsed());
        }
        for number in turn * TURN..(turn + 1) * TURN {
            let begun = Instant::now();
            member.commit(vec![submit(number, spec)]).await?;
            ours.push(begun.elapsed());
        }
    }
    let alone = ALONE as f64 / ours.iter().sum::<Duration>().as_secs_f64();
    let begun = Instant::now();
    for number in 0..SUBMITTERS {
        member.ask(vec![submit(ALONE + number, spec)])?;
    }
    for number in 0..CROWD {
        member.durable().await?;
        if number + SUBMITTERS < CROWD {
            member.ask(vec![submit(ALONE + SUBMITTERS + number, spec)])?;
        }
    }
    let at_once = CROWD as f64 / begun.elapsed().as_secs_f64();
    member.end().await;
    let (commit_ms, sync_ms) = (percentile(&mut ours, 50), percentile(&mut bare, 50));
    Ok(Commits { commit_ms, sync_ms, alone, at_once })
}

/// Jobs with tasks that ended, and others that no node has room for.
async fn fill(data: &Path) -> io::Result<()> {
    let mut member = Member::found(data).await?;
    for some in (0..JOBS).step_by(usize::try_from(AT_ONCE).unwrap_or(1)) {
        let entries = (some..some + AT_ONCE).map(entries).collect::<io::Result<Vec<_>>>()?;
        member.commit(entries.concat()).await?;
    }
    member.end().await;
    Ok(())
}

fn entries(number: u64) -> io::Result<Vec<Entry>> {
    let run = Program::process(vec!["true".to_owned()], None);
    let resources = Resources::new(1_000_000, 1 << 30);
    let task = TaskSpec { resources, ..TaskSpec::of(run) };
    let spec = JobSpec::of_task(format!("batch-{number}"), JobKind::Batch, WANTED, task);
    let (hash, blob) = spec.to_blob().map_err(io::Error::other)?;
    let outcome = |index| Outcome {
        containers: Vec::new(),
        final_update: None,
        slot: SlotId { job: job(number), group: GroupName::main(), index },
        generation: Generation { counter: 1, spec: hash },
        epoch: Epoch { counter: 1, tender: number },
        end: TaskEnd::Exited { code: 0 },
        at: WallTime(1 + number),
        restarts: 0,
    };
    let outcomes = (1..=ENDED).map(|index| Entry::Fact(Record::Outcome(outcome(index))));
    Ok([Entry::Fact(Record::Spec(blob)), submit(number, hash)]
        .into_iter()
        .chain(outcomes)
        .collect())
}

async fn year(data: &Path) -> io::Result<Year> {
    let mut member = Member::found(data).await?;
    let claim = |restarts: u32| Claim {
        slot: SlotId { job: job(1), group: GroupName::main(), index: 1 },
        generation: Generation { counter: 1, spec: ContentHash::of(b"a spec") },
        epoch: Epoch { counter: 1, tender: 1 },
        state: ClaimState::Running,
        since: WallTime(u64::from(restarts) * 60_000),
        restarts,
        paused: false,
        health: None,
        on_trial: false,
        ailing: None,
        last_restart: None,
        containers: Vec::new(),
        pod_times: None,
        address: None,
        readiness: None,
        items: Default::default(),
        gpus: Vec::new(),
    };
    let (mut disk, mut memory) = (Vec::new(), Vec::new());
    for day in 0..365 {
        if day % 30 == 0 {
            eprintln!("a year, day {day}");
        }
        for minute in day * 24 * 60..(day + 1) * 24 * 60 {
            member.commit(vec![Entry::Fact(Record::Claim(claim(minute)))]).await?;
        }
        let kib = |file| fs::metadata(data.join(file)).map(|it| it.blocks() / 2);
        disk.push(kib("journal.redb")? + kib("journal.tail")?);
        memory.push(anonymous(std::process::id()).unwrap_or_default() / 1024);
    }
    member.end().await;
    let grown = |sizes: &[u64]| (sizes[0], sizes.iter().copied().max().unwrap_or_default());
    Ok(Year { disk: grown(&disk), memory: grown(&memory) })
}
