//! The scribe on a disk that is really full: a small one, filled by somebody else.

use std::fs;
use std::path::{Path, PathBuf};

use gossip_core::removal::Removal;
use rustix::fs::FallocateFlags;
use rustix::mount::{MountFlags, UnmountFlags};

use super::*;

/// A small disk of its own; its directory stays for the test's other files.
struct SmallDisk(tempfile::TempDir);

impl SmallDisk {
    fn new() -> Option<Self> {
        let dir = tempfile::tempdir().expect("a directory");
        match rustix::mount::mount("none", dir.path(), "tmpfs", MountFlags::empty(), c"size=32m") {
            Ok(()) => Some(Self(dir)),
            Err(error) => {
                eprintln!("SKIPPED: no small disk to be had: {error}");
                None
            }
        }
    }

    fn fill(&self) -> PathBuf {
        let path = self.0.path().join("fill");
        let file = fs::File::create(&path).expect("made");
        let stat = rustix::fs::fstatvfs(&file).expect("known");
        let free = stat.f_bavail * stat.f_frsize;
        rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, free).expect("filled");
        path
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // A test that failed may have it open still.
        let _ = rustix::mount::unmount(self.0.path(), UnmountFlags::DETACH);
    }
}

fn node() -> NodeId {
    Key::from_seed([1; 32]).id()
}

/// What a journal holds, read from a copy of it.
fn copied(data: &Path) -> Vec<Batch> {
    let copy = tempfile::tempdir().expect("a directory");
    for file in [crate::store::journal::FILE, crate::store::journal::tail::FILE] {
        fs::copy(data.join(file), copy.path().join(file)).expect("copied");
    }
    Journal::open(copy.path(), node()).expect("it is sound").1.batches
}

/// Two megabytes, more or less.
fn much() -> Vec<Entry> {
    (1..=10_000).map(claim).map(Record::Claim).map(Entry::Fact).collect()
}

impl Bench {
    fn order(&self, order: Order) {
        self.orders.blocking_send(order).expect("it runs");
    }

    fn said(&mut self) -> Report {
        self.reports.blocking_recv().expect("it runs")
    }

    /// What comes of the appends from now on until this one is over, and what was said of the
    /// room meanwhile.
    fn until_written(&mut self, last: u64) -> (Vec<u64>, Vec<Room>) {
        let (mut tickets, mut rooms) = (Vec::new(), Vec::new());
        while !tickets.contains(&last) {
            match self.said() {
                Report::Committed(committed) => {
                    for (ticket, written) in committed.appends {
                        written.expect("it holds");
                        tickets.push(ticket);
                    }
                }
                Report::Room(room) => rooms.push(room),
                other => panic!("{other:?}"),
            }
        }
        (tickets, rooms)
    }
}

#[test]
fn on_a_full_disk_nothing_is_lost_nor_confirmed_before_its_time_and_it_comes_back_by_itself() {
    let Some(disk) = SmallDisk::new() else { return };
    let data = tempfile::tempdir_in(disk.0.path()).expect("a directory");
    let path = data.path().to_owned();
    let (journal, _) = Journal::open(&path, node()).expect("opens");
    assert_eq!(journal.room(), Room::Enough);
    let unused = tempfile::tempdir().expect("a directory");
    let mut bench = bench_with(journal, unused, Arc::default());
    let log = bench.author.log;
    let opening = bench.opening();
    bench.commit(1, vec![opening]);
    let fill = disk.fill();

    // The reserve carries what is said, and it is told that it does.
    let mut ticket = 1;
    let (mut written, mut rooms, mut held) = (1, Vec::new(), copied(&path));
    while !rooms.contains(&Room::Nothing) {
        ticket += 1;
        bench.order(Order::Append { ticket, entries: much() });
        loop {
            match bench.said() {
                Report::Committed(committed) if !committed.appends.is_empty() => {
                    assert_eq!(committed.appends, [(ticket, Ok(written + 10_000))]);
                    written += 10_000;
                    held = copied(&path);
                    break;
                }
                Report::Room(room) => {
                    rooms.push(room);
                    if room == Room::Nothing {
                        break;
                    }
                }
                other => panic!("{other:?}"),
            }
        }
    }
    assert_eq!(rooms, [Room::Reserve, Room::Nothing]);
    assert!(ticket > 2, "the reserve carried nothing");

    // What is on the disk is what was confirmed, and it can be had still.
    assert_eq!(held.last().map(Batch::end), Some(written));
    assert!(copied(&path) == held, "what found no room left something, or took it");
    bench.order(Order::Read { to: node(), wants: vec![(log, 0)] });
    let read = bench.said();
    assert!(matches!(&read, Report::Chunk { frame: Some(_), .. }), "{read:?}");

    // What is said meanwhile waits, and everybody else is told at once that it is no use.
    bench.order(Order::Append { ticket: ticket + 1, entries: much() });
    let (answer, answered) = oneshot::channel();
    bench.order(Order::Note { record: Box::new(Record::Revoked { invitation: node() }), answer });
    assert!(!answered.blocking_recv().expect("an answer"));
    let (answer, answered) = oneshot::channel();
    bench.order(Order::Heed { removals: Vec::<Removal>::new(), answer: Some(answer) });
    assert!(!answered.blocking_recv().expect("an answer"));
    let (answer, answered) = oneshot::channel();
    bench.order(Order::Invitations(answer));
    assert!(answered.blocking_recv().expect("an answer").is_empty());
    let theirs = Key::from_seed([2; 32]);
    let other = LogId { node: theirs.id(), start: 1, nonce: 1 };
    let batch = Batch::sign(&theirs, &bench.author.cluster, other, 0, vec![vec![0]]);
    let permits = Arc::new(tokio::sync::Semaphore::new(1));
    let permit = Arc::clone(&permits).try_acquire_owned().expect("one");
    bench.order(Order::Take { from: theirs.id(), batches: vec![batch], permit });
    let taken = bench.said();
    let Report::Committed(taken) = taken else { panic!("{taken:?}") };
    assert_eq!(taken.refused, [other]);
    assert!(taken.appends.is_empty() && taken.fresh.is_empty() && taken.known.is_empty());
    assert_eq!(permits.available_permits(), 1);

    // With room again, all of it is written in its order, without anybody's doing.
    fs::remove_file(fill).expect("removed");
    let (tickets, rooms) = bench.until_written(ticket + 1);
    assert_eq!(tickets, [ticket, ticket + 1]);
    written += 20_000;
    let enough = rooms.contains(&Room::Enough)
        || std::iter::from_fn(|| Some(bench.said()))
            .take(3)
            .any(|report| matches!(report, Report::Room(Room::Enough)));
    assert!(enough, "{rooms:?}");
    bench.order(Order::Stop);
    bench.thread.join().expect("ends");
    let (_, contents) = Journal::open(&path, node()).expect("it is sound");
    // Once there was room, a checkpoint may have said again what counts.
    let mut next = contents.batches.first().map_or(0, |batch| batch.first);
    for batch in &contents.batches {
        assert_eq!((batch.first, batch.verify(&bench.author.cluster)), (next, Ok(())));
        next = batch.end();
    }
    assert!(next >= written, "{next} of {written}");
}

#[test]
fn an_agent_starts_on_a_full_disk_and_ends_on_one_where_nothing_can_be_written() {
    let Some(disk) = SmallDisk::new() else { return };
    let data = tempfile::tempdir_in(disk.0.path()).expect("a directory");
    drop(Journal::open(data.path(), node()).expect("opens"));
    let _fill = disk.fill();
    let (mut journal, _) = Journal::open(data.path(), node()).expect("opens on a full disk");
    journal.set_start(7).expect("the reserve is for this");
    let unused = tempfile::tempdir().expect("a directory");
    let mut bench = bench_with(journal, unused, Arc::default());
    let opening = bench.opening();
    bench.order(Order::Append { ticket: 1, entries: vec![opening] });
    for ticket in 2..100 {
        bench.order(Order::Append { ticket, entries: much() });
    }
    while !matches!(bench.said(), Report::Room(Room::Nothing)) {}
    bench.order(Order::Stop);
    bench.thread.join().expect("it does not wait for room");
    assert!(bench.reports.blocking_recv().is_none(), "something was confirmed in the end");
    let held = copied(data.path());
    let (_, contents) = Journal::open(data.path(), node()).expect("opens once more");
    assert!(contents.start == 7 && contents.batches == held);
}
