//! The watches that are open, as the watcher reads them.
//!
//! A line that is closed rings at once. A byte that comes on time wakes nobody: it is read with the
//! next tick, and when it came is reckoned from the one before. Only for one that is overdue, and
//! now and then to set that reckoning right, does the line ring too.
//!
//! Must never date a byte before the last look that did not find it, nor after the one that did.

use std::collections::BTreeMap;
use std::io::{self, Read as _};
use std::net::TcpStream;
use std::os::fd::OwnedFd;
use std::time::Instant;

use gossip_core::id::NodeId;
use gossip_core::watch::{BEAT, Seen};
use rustix::event::epoll::{self, CreateFlags, EventData, EventFlags};
use tokio::io::unix::AsyncFd;

use super::GOODBYE;
use crate::alarm;

/// So many bytes in a row are dated by reckoning: two clocks part by milliseconds in that time.
const RECKONED_MAX: u32 = 120;

/// The most that is read of one line at a look, in two parts: the beats of a quarter of an hour.
const READ_MAX: usize = 1024;

/// What was found on one watch.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Found {
    pub(crate) node: NodeId,
    pub(crate) number: u64,
    pub(crate) seen: Seen,
    /// When that came.
    pub(crate) at: Instant,
}

#[derive(Debug)]
struct Line {
    number: u64,
    stream: TcpStream,
    beaten: Instant,
    looked: Instant,
    reckoned: u32,
    /// Whether a byte rings.
    is_eager: bool,
}

/// All of them.
#[derive(Debug)]
pub(crate) struct Lines {
    bell: AsyncFd<OwnedFd>,
    open: BTreeMap<NodeId, Line>,
}

fn ringing(is_eager: bool) -> EventFlags {
    if is_eager { EventFlags::RDHUP | EventFlags::IN } else { EventFlags::RDHUP }
}

impl Lines {
    pub(crate) fn new() -> io::Result<Self> {
        let bell = alarm::bell(epoll::create(CreateFlags::CLOEXEC)?)?;
        Ok(Self { bell, open: BTreeMap::new() })
    }

    /// One more, in place of any to that member; its `stream` does not block.
    pub(crate) fn keep(
        &mut self,
        node: NodeId,
        number: u64,
        stream: TcpStream,
        now: Instant,
    ) -> io::Result<()> {
        epoll::add(&self.bell, &stream, EventData::new_u64(number), ringing(true))?;
        let (beaten, looked) = (now, now);
        let line = Line { number, stream, beaten, looked, reckoned: RECKONED_MAX, is_eager: true };
        self.open.insert(node, line);
        Ok(())
    }

    pub(crate) fn is_open(&self, node: &NodeId) -> bool {
        self.open.contains_key(node)
    }

    pub(crate) fn hang(&mut self, node: &NodeId) {
        self.open.remove(node);
    }

    /// Waits until a look cannot wait for a tick.
    pub(crate) async fn rung(&self) {
        match self.bell.readable().await {
            Ok(mut rung) => rung.clear_ready(),
            Err(_runtime_ends) => std::future::pending().await,
        }
    }

    /// Reads them all; those that are over are gone then.
    pub(crate) fn look(&mut self, now: Instant, has_rung: bool) -> Vec<Found> {
        let mut found = Vec::new();
        self.open.retain(|node, line| {
            let (node, number) = (*node, line.number);
            let (beats, end) = line.read(has_rung);
            if beats > 0 {
                found.push(Found { node, number, seen: Seen::Beat, at: line.date(beats, now) });
            }
            found.extend(end.map(|seen| Found { node, number, seen, at: now }));
            line.looked = now;
            let is_eager = line.reckoned >= RECKONED_MAX || now >= line.beaten + BEAT;
            let data = EventData::new_u64(number);
            // Where the bell cannot be set, the next tick finds what came.
            if is_eager != line.is_eager
                && epoll::modify(&self.bell, &line.stream, data, ringing(is_eager)).is_ok()
            {
                line.is_eager = is_eager;
            }
            end.is_none()
        });
        found
    }
}

impl Line {
    /// How many bytes came, and how it ended if it did.
    fn read(&mut self, has_rung: bool) -> (u32, Option<Seen>) {
        let (mut bytes, mut beats) = ([0; READ_MAX], 0);
        // What rang may be the end, right behind them; it does not ring again.
        for _ in 0..=u8::from(has_rung) {
            match self.stream.read(&mut bytes) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Ok(0) | Err(_) => return (beats, Some(Seen::Closed)),
                Ok(read) if bytes[..read].contains(&GOODBYE) => return (beats, Some(Seen::Left)),
                Ok(read) => beats += read as u32,
            }
        }
        (beats, None)
    }

    /// When the last of so many came.
    fn date(&mut self, beats: u32, now: Instant) -> Instant {
        (self.beaten, self.reckoned) = match self.is_eager {
            true => (now, 0),
            false => ((self.beaten + BEAT * beats).max(self.looked).min(now), self.reckoned + 1),
        };
        self.beaten
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::net::TcpListener;
    use std::time::Duration;

    use super::*;

    const NODE: NodeId = NodeId::new([1; 32]);

    /// One open watch, its other end, and a twin of this end by which to wait for a byte.
    fn open(now: Instant) -> (Lines, TcpStream, TcpStream) {
        let door = TcpListener::bind("127.0.0.1:0").expect("a port");
        let ours = TcpStream::connect(door.local_addr().expect("bound")).expect("connects");
        ours.set_nonblocking(true).expect("a socket");
        let (mut lines, twin) =
            (Lines::new().expect("a bell"), ours.try_clone().expect("a socket"));
        lines.keep(NODE, 7, ours, now).expect("kept");
        (lines, door.accept().expect("accepts").0, twin)
    }

    fn would_ring(lines: &Lines) -> bool {
        let mut events = Vec::with_capacity(1);
        let at_once = rustix::time::Timespec::default();
        let spare = rustix::buffer::spare_capacity(&mut events);
        epoll::wait(&lines.bell, spare, Some(&at_once)).expect("asks") > 0
    }

    #[tokio::test]
    async fn a_byte_on_time_is_dated_by_reckoning_and_one_that_is_overdue_rings() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let (mut lines, mut theirs, twin) = open(start);
        // When it is looked; whether a byte came before; whether that rang, and how it is dated.
        for (look, came) in [
            (100, Some((true, 100))),
            (500, None),
            (1000, Some((false, 600))),
            (1500, Some((false, 1100))),
            (2000, None),
            (2200, Some((true, 2200))),
            (2500, None),
            (2600, Some((false, 2600))),
        ] {
            if let Some((rings, _)) = came {
                theirs.write_all(b".").expect("writes");
                while twin.peek(&mut [0]).is_err() {
                    std::thread::yield_now();
                }
                assert_eq!(would_ring(&lines), rings, "before {look}");
            }
            let beat = |(_, ms)| Found { node: NODE, number: 7, seen: Seen::Beat, at: at(ms) };
            assert_eq!(lines.look(at(look), false), Vec::from_iter(came.map(beat)), "at {look}");
        }
    }

    #[tokio::test]
    async fn an_end_rings_though_bytes_do_not() {
        for (last, end) in [(&b"."[..], Seen::Closed), (b".!", Seen::Left)] {
            let now = Instant::now();
            let (mut lines, mut theirs, _twin) = open(now);
            theirs.write_all(b".").expect("writes");
            while lines.look(now, false).is_empty() {
                lines.rung().await;
            }
            theirs.write_all(last).expect("writes");
            drop(theirs);
            // A tick may come first.
            let mut found = lines.look(now, false);
            while found.last().map(|it| it.seen) != Some(end) {
                lines.rung().await;
                found = lines.look(now, true);
            }
            assert!(lines.open.is_empty());
        }
    }
}
