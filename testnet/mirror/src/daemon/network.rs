//! Connections that behave like TCP: ordered, with limited buffers, and silent during a partition.

use std::collections::{BTreeSet, VecDeque};
use std::future::poll_fn;
use std::io;
use std::sync::{Arc, Mutex};
use std::task::{Poll, Waker};

use futures::future::BoxFuture;
use mirror::host::{Channel, Input, Output, Socket};
use mirror_core::Millis;

use super::executor::Executor;
use super::locked;

const BUFFER_BYTES: usize = 1 << 20;
const WRITE_WITHIN: Millis = 15_000;
const RETRANSMIT_AFTER: Millis = 200;
/// The headers of a packet and of its acknowledgement, and the overhead of encryption.
const OVERHEAD_BYTES: u64 = 2 * 66 + 18;

#[derive(Default)]
pub(super) struct Network {
    /// Pairs of hosts, in either order.
    pub(super) cut: BTreeSet<[usize; 2]>,
    pub(super) unpowered: BTreeSet<usize>,
    pub(super) bytes_sent: u64,
}

impl Network {
    pub(super) fn is_open(&self, [one, other]: [usize; 2]) -> bool {
        [[one, other], [other, one]]
            .iter()
            .all(|pair| !self.cut.contains(pair) && !self.unpowered.contains(&pair[0]))
    }
}

/// What one end receives.
#[derive(Default)]
struct Inbox {
    /// With their times of arrival. `None` ends the stream.
    packets: VecDeque<(Millis, Option<Vec<u8>>)>,
    bytes: usize,
    is_closed: bool,
    reader: Option<Waker>,
    read_timeout: Millis,
    delivery_timeout: Option<Millis>,
}

impl Inbox {
    fn push(&mut self, arrival: Millis, packet: Option<Vec<u8>>) {
        self.bytes += packet.as_ref().map_or(0, Vec::len);
        self.packets.push_back((arrival, packet));
        self.reader.take().into_iter().for_each(Waker::wake);
    }
}

struct End {
    executor: Executor,
    network: Arc<Mutex<Network>>,
    /// This end comes first in both.
    hosts: [usize; 2],
    inboxes: [Arc<Mutex<Inbox>>; 2],
}

pub(super) fn connect(
    executor: &Executor,
    network: &Arc<Mutex<Network>>,
    hosts: [usize; 2],
) -> [Channel; 2] {
    let inboxes =
        hosts.map(|_| Arc::new(Mutex::new(Inbox { read_timeout: 3000, ..Inbox::default() })));
    [[0, 1], [1, 0]].map(|order| {
        let end = Arc::new(End {
            executor: executor.clone(),
            network: Arc::clone(network),
            hosts: order.map(|side| hosts[side]),
            inboxes: order.map(|side| Arc::clone(&inboxes[side])),
        });
        let half = || Box::new(Half { end: Arc::clone(&end), buffer: Vec::new() });
        Channel { input: half(), output: half(), socket: end }
    })
}

impl End {
    fn is_reachable(&self) -> bool {
        locked(&self.network).is_open(self.hosts)
    }

    async fn next_packet(&self) -> io::Result<Vec<u8>> {
        let (deadline, mut armed) =
            (self.executor.now() + locked(&self.inboxes[0]).read_timeout, 0);
        poll_fn(|context| {
            let (mut inbox, now) = (locked(&self.inboxes[0]), self.executor.now());
            let next = match inbox.packets.front() {
                _ if inbox.is_closed => return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into())),
                _ if now >= deadline => return Poll::Ready(Err(io::ErrorKind::TimedOut.into())),
                None => deadline,
                Some(_) if !self.is_reachable() => (now + 1).next_multiple_of(RETRANSMIT_AFTER),
                Some((arrival, _)) if *arrival > now => *arrival,
                Some(_) => {
                    let packet = inbox.packets.pop_front().and_then(|(_, packet)| packet);
                    inbox.bytes -= packet.as_ref().map_or(0, Vec::len);
                    return Poll::Ready(packet.ok_or(io::ErrorKind::ConnectionReset.into()));
                }
            };
            inbox.reader = Some(context.waker().clone());
            if std::mem::replace(&mut armed, next) != next {
                self.executor.wake_at(next, context.waker());
            }
            Poll::Pending
        })
        .await
    }

    fn has_failed(&self) -> bool {
        let (own, peer) = (locked(&self.inboxes[0]), locked(&self.inboxes[1]));
        let oldest = peer.packets.front().zip(own.delivery_timeout);
        let is_late = oldest.is_some_and(|((sent, _), limit)| self.executor.now() > sent + limit);
        own.is_closed || if self.is_reachable() { peer.is_closed } else { is_late }
    }

    async fn send_packet(&self, packet: Vec<u8>) -> io::Result<()> {
        let deadline = self.executor.now() + WRITE_WITHIN;
        while !self.has_failed() && self.executor.now() < deadline {
            if locked(&self.inboxes[1]).bytes < BUFFER_BYTES {
                locked(&self.network).bytes_sent += OVERHEAD_BYTES + packet.len() as u64;
                let arrival = self.executor.now() + self.executor.below(3);
                locked(&self.inboxes[1]).push(arrival, Some(packet));
                return Ok(());
            }
            self.executor.sleep(10).await;
        }
        self.close();
        Err(io::ErrorKind::BrokenPipe.into())
    }
}

impl Socket for End {
    fn close(&self) {
        let mut own = locked(&self.inboxes[0]);
        if !std::mem::replace(&mut own.is_closed, true) {
            own.reader.take().into_iter().for_each(Waker::wake);
            // After a power cut the peer notices nothing until it sends.
            if !locked(&self.network).unpowered.contains(&self.hosts[0]) {
                locked(&self.inboxes[1]).push(self.executor.now(), None);
            }
        }
    }

    fn set_read_timeout(&self, time: Millis) -> io::Result<()> {
        locked(&self.inboxes[0]).read_timeout = time;
        Ok(())
    }

    fn set_delivery_timeout(&self, time: Millis) -> io::Result<()> {
        locked(&self.inboxes[0]).delivery_timeout = Some(time);
        Ok(())
    }
}

impl Drop for End {
    fn drop(&mut self) {
        self.close();
    }
}

struct Half {
    end: Arc<End>,
    buffer: Vec<u8>,
}

impl Input for Half {
    fn receive<'a>(&'a mut self, buffer: &'a mut [u8]) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async move {
            while self.buffer.len() < buffer.len() {
                self.buffer.extend(self.end.next_packet().await?);
            }
            buffer.copy_from_slice(self.buffer.drain(..buffer.len()).as_slice());
            Ok(())
        })
    }
}

impl Output for Half {
    fn send<'a>(
        &'a mut self,
        parts: [&'a [u8]; 2],
        flushes: bool,
    ) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async move {
            parts.iter().for_each(|part| self.buffer.extend_from_slice(part));
            if !flushes && self.buffer.len() < u16::MAX.into() {
                return Ok(());
            }
            self.end.send_packet(std::mem::take(&mut self.buffer)).await
        })
    }
}
