//! Finds out whether the disk of the data directory is full, read-only or hung, without writing to it.

use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use gossip_core::condition::NodeCondition;
use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use tokio::sync::oneshot;

use crate::agent::Agent;
use crate::agent::symptoms::DiskWait;
use crate::host::usage::{FULL_BELOW_BYTES, Space};

/// A file that is always there. It is never written.
const PROBED: &str = gossip::IDENTITY_FILE;
const FULL_UNTIL_BYTES: u64 = FULL_BELOW_BYTES / 4 * 5;
/// A later result is reported with the next probe.
const ANSWER_WITHIN: Duration = Duration::from_millis(200);

#[repr(align(4096))]
struct Block([u8; 4096]);

/// The probes run on a thread of their own, which a hung disk may block for good.
pub(super) struct DiskProbe(mpsc::SyncSender<oneshot::Sender<()>>);

impl DiskProbe {
    pub(super) fn start(agent: &Agent) -> Self {
        let (symptoms, data) = (Arc::clone(&agent.symptoms), agent.facts.data.clone());
        let (requests, queue) = mpsc::sync_channel::<oneshot::Sender<()>>(1);
        std::thread::spawn(move || {
            let mut is_full = false;
            for done in queue {
                symptoms.begin_wait(DiskWait::Probe);
                is_full = Space::under(&data).is_some_and(|disk| {
                    disk.is_full() || (is_full && disk.free < FULL_UNTIL_BYTES)
                });
                symptoms.set(NodeCondition::DiskFull, is_full);
                symptoms.set(NodeCondition::DiskReadOnly, is_read_only(&data));
                // Only its duration matters. Not every file system supports it.
                let _ = open(&data, OFlags::DIRECT | OFlags::NOATIME)
                    .and_then(|file| rustix::io::read(file, &mut Block([0; 4096]).0));
                symptoms.end_wait(DiskWait::Probe);
                let _late = done.send(());
            }
        });
        Self(requests)
    }

    pub(super) async fn probe(&self) {
        let (done, answer) = oneshot::channel();
        drop(self.0.try_send(done));
        let _late = tokio::time::timeout(ANSWER_WITHIN, answer).await;
    }
}

fn open(data: &Path, flags: OFlags) -> Result<OwnedFd, Errno> {
    rustix::fs::open(data.join(PROBED), flags | OFlags::CLOEXEC, Mode::empty())
}

fn is_read_only(data: &Path) -> bool {
    // Removing a missing file needs write access too, and so waits for a frozen file system. After an
    // error, newer versions of ext4 refuse only the open.
    let errors = [rustix::fs::unlink(data.join(".absent")).err(), open(data, OFlags::WRONLY).err()];
    errors.iter().any(|error| matches!(*error, Some(Errno::ROFS | Errno::IO)))
}
