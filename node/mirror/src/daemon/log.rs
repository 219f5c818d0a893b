//! The daemon's log. A thread of its own writes it, because it is on the disk that may hang.

use std::io::{self, Write};
use std::sync::mpsc::{self, SyncSender};

use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;

/// Further lines are dropped.
const QUEUED_MAX: usize = 1024;

struct Queue(SyncSender<Vec<u8>>);

impl Write for Queue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let _dropped = self.0.try_send(line.to_vec());
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

pub(super) fn init() {
    let (queue, lines) = mpsc::sync_channel::<Vec<u8>>(QUEUED_MAX);
    std::thread::spawn(move || lines.iter().for_each(|line| _ = io::stderr().write_all(&line)));
    let log =
        tracing_subscriber::fmt::layer().with_ansi(false).with_writer(move || Queue(queue.clone()));
    let filter = Targets::new().with_target("mirror", tracing::Level::INFO);
    tracing_subscriber::registry().with(log).with(filter).init();
}
