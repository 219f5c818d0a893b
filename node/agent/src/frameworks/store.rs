//! Keeps the update streams of this node's framework tasks across restarts.
//!
//! It is a log of JSON lines in which a job's last line counts. It is not synced: after a power
//! cut, the core derives what is missing from its journal, and repeats those updates.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use gossip_core::id::JobId;
use serde::{Deserialize, Serialize};
use starling_core::worker::frameworks::protocol::{FrameworkInput, Stream};

const FILE: &str = "framework-updates.jsonl";
/// The log is rewritten once it is this much larger than twice its content.
const SLACK_BYTES: usize = 4 << 20;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Line {
    Open(Box<Stream>),
    Done(JobId),
}

#[derive(Debug)]
pub(super) struct Store {
    path: PathBuf,
    lines: BTreeMap<JobId, Vec<u8>>,
    /// `None` until the log has been rewritten, and after a failed write.
    file: Option<File>,
    room: usize,
}

impl Store {
    pub(super) fn open(data: &Path, exists: impl Fn(&JobId) -> bool) -> (Self, FrameworkInput) {
        let path = data.join(FILE);
        let read = File::open(&path).into_iter().flat_map(|it| BufReader::new(it).split(b'\n'));
        let mut last = BTreeMap::new();
        for line in read.map_while(Result::ok).flat_map(|it| serde_json::from_slice(&it)) {
            last.insert(job_of(&line), line);
        }
        last.retain(|job, line| matches!(line, Line::Open(_)) || exists(job));
        let lines = last.iter().map(|(job, line)| (*job, encode(line))).collect();
        let (mut open, mut done) = (Vec::new(), Vec::new());
        for line in last.into_values() {
            match line {
                Line::Open(stream) => open.push(*stream),
                Line::Done(job) => done.push(job),
            }
        }
        (Self { path, lines, file: None, room: 0 }, FrameworkInput::Restore(open, done))
    }

    /// The jobs to pass to `forget` if they no longer exist, once the log is due to be rewritten.
    pub(super) fn due_for_review(&self) -> Option<Vec<JobId>> {
        let done = self.lines.iter().filter(|(job, line)| **line == encode(&Line::Done(**job)));
        (self.room == 0).then(|| done.map(|(job, _)| *job).collect())
    }

    pub(super) fn forget(&mut self, jobs: &[JobId]) {
        jobs.iter().for_each(|job| _ = self.lines.remove(job));
    }

    /// Blocks.
    pub(super) fn write(&mut self, streams: Vec<Stream>) -> io::Result<()> {
        let mut bytes = Vec::new();
        for stream in streams {
            let line =
                if stream.is_done() { Line::Done(stream.job) } else { Line::Open(stream.into()) };
            let encoded = encode(&line);
            bytes.extend(&encoded);
            self.lines.insert(job_of(&line), encoded);
        }
        let Some(mut file) = self.file.take().filter(|_| self.room > 0) else {
            return self.rewrite();
        };
        self.room = self.room.saturating_sub(bytes.len());
        file.write_all(&bytes)?;
        self.file = Some(file);
        Ok(())
    }

    fn rewrite(&mut self) -> io::Result<()> {
        let (fresh, all) = (self.path.with_extension("new"), self.lines.values().flatten());
        let all: Vec<u8> = all.copied().collect();
        let mut file =
            OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&fresh)?;
        file.write_all(&all)?;
        fs::rename(fresh, &self.path)?;
        (self.file, self.room) = (Some(file), all.len() + SLACK_BYTES);
        Ok(())
    }
}

fn job_of(line: &Line) -> JobId {
    match line {
        Line::Open(stream) => stream.job,
        Line::Done(job) => *job,
    }
}

fn encode(line: &Line) -> Vec<u8> {
    let mut bytes = serde_json::to_vec(line).unwrap_or_default();
    bytes.push(b'\n');
    bytes
}
