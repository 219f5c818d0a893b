//! Splits a task's output into lines, and makes RFC 5424 messages of them. Pure.

use gossip_core::moment::WallTime;
use runtime::LogStream;
use starling_api::times::timestamp;

/// A longer line is split. With its header it stays below rsyslog's default limit of 8,096 bytes.
const LINE_BYTES_MAX: usize = 7500;

const FACILITY_DAEMON: u8 = 3;

#[derive(Clone, Copy, Debug)]
pub(super) enum Severity {
    Error = 3,
    Warning = 4,
    Info = 6,
}

/// The messages of one task.
#[derive(Debug)]
pub(super) struct Messages {
    /// HOSTNAME, APP-NAME and PROCID.
    names: String,
    /// The incomplete lines of stdout and stderr.
    partial: [Vec<u8>; 2],
}

fn field(text: &str, length: usize) -> String {
    text.chars().take(length).map(|c| if c.is_ascii_graphic() { c } else { '_' }).collect()
}

impl Messages {
    pub(super) fn new(node: &str, job: &str, task: &str) -> Self {
        let names = [field(node, 255), field(job, 48), field(task, 128)].join(" ");
        Self { names, partial: Default::default() }
    }

    pub(super) fn message(&self, severity: Severity, at: WallTime, text: &[u8]) -> Vec<u8> {
        let priority = FACILITY_DAEMON * 8 + severity as u8;
        [format!("<{priority}>1 {} {} - - ", timestamp(at), self.names).as_bytes(), text].concat()
    }

    /// The lines that these bytes complete.
    pub(super) fn push(&mut self, stream: LogStream, at: WallTime, bytes: &[u8]) -> Vec<Vec<u8>> {
        let (index, severity) =
            if stream == LogStream::Stdout { (0, Severity::Info) } else { (1, Severity::Error) };
        let mut partial = std::mem::take(&mut self.partial[index]);
        let mut all = Vec::new();
        for piece in bytes.split_inclusive(|byte| *byte == b'\n') {
            partial.extend_from_slice(piece);
            let whole =
                partial.strip_suffix(b"\n").map(|line| line.strip_suffix(b"\r").unwrap_or(line));
            let (text, used) = match whole {
                Some(line) => (line, partial.len()),
                None => {
                    let used = partial.len() / LINE_BYTES_MAX * LINE_BYTES_MAX;
                    (&partial[..used], used)
                }
            };
            all.extend(text.chunks(LINE_BYTES_MAX).map(|line| self.message(severity, at, line)));
            partial.drain(..used);
        }
        self.partial[index] = partial;
        all
    }

    /// The last lines, which have no line feed.
    pub(super) fn finish(&mut self, at: WallTime) -> Vec<Vec<u8>> {
        [LogStream::Stdout, LogStream::Stderr]
            .into_iter()
            .flat_map(|stream| self.push(stream, at, b"\n"))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    #[test]
    fn a_line_has_its_stream_time_and_origin() {
        let mut messages = Messages::new("h1", "shop/web", "shop/web.1");
        let sent = messages.push(LogStream::Stderr, WallTime(1500), b"no\r\n\nrest");
        assert_eq!(sent, [b"<27>1 1970-01-01T00:00:01.500Z h1 shop/web shop/web.1 - - no"]);
    }

    #[test]
    fn the_messages_do_not_depend_on_how_the_output_was_split() {
        for seed in 0..50 {
            let mut random = StdRng::seed_from_u64(seed);
            let lines = (0..6).map(|_| vec![b'x'; random.random_range(0..3 * LINE_BYTES_MAX)]);
            let output = lines.collect::<Vec<_>>().join(&b'\n');
            let split = |size: usize| {
                let mut messages = Messages::new("h", "j", "t");
                let mut all = Vec::new();
                for piece in output.chunks(size) {
                    all.extend(messages.push(LogStream::Stdout, WallTime(0), piece));
                }
                [all, messages.finish(WallTime(0))].concat()
            };
            let whole = split(usize::MAX);
            assert!(whole == split(random.random_range(1..20_000)), "seed {seed}");
            let count = |bytes: &[u8]| bytes.iter().filter(|byte| **byte == b'x').count();
            assert_eq!(count(&whole.concat()), count(&output));
            assert!(whole.iter().all(|message| count(message) <= LINE_BYTES_MAX));
        }
    }
}
