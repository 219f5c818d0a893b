//! The primary's copy during one term. It gives all replicas the writes in the order of its own image.
//!
//! The lock on the stream may be held while a socket is full. Take it before the volume's lock, never after.

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::sync::{Mutex, MutexGuard};

use gossip_core::id::NodeId;

use crate::channel::Output;
use crate::dirty::{Regions, Unconfirmed};
use crate::frames::{Frame, Kind, Welcome};
use crate::image::{Image, Writer};
use crate::{Term, locked};

pub(crate) struct Source {
    pub(crate) term: Term,
    writer: Writer,
    /// The image's seal at the start of the term.
    seal: Option<u64>,
    stream: Mutex<Stream>,
}

#[derive(Default)]
pub(crate) struct Stream {
    /// Since the start of the term.
    written: Regions,
    pub(crate) replicas: BTreeMap<NodeId, Replica>,
    /// The last flush that was sent.
    pub(crate) flush: u64,
    is_sealed: bool,
}

pub(crate) struct Replica {
    /// Its incarnation and image.
    identity: (u64, u64),
    pub(crate) unconfirmed: Unconfirmed,
    pub(crate) output: Option<Output>,
}

impl Stream {
    /// A replica that fails is disconnected, and its link reports that.
    fn broadcast(&mut self, frame: Frame<'_>) {
        for replica in self.replicas.values_mut() {
            replica.output.take_if(|output| {
                frame.write(output).is_err()
                    || (frame.kind != Kind::Write && output.flush().is_err())
            });
        }
    }

    pub(crate) fn output(&mut self, node: NodeId) -> io::Result<&mut Output> {
        Ok(self
            .replicas
            .get_mut(&node)
            .and_then(|replica| replica.output.as_mut())
            .ok_or(io::ErrorKind::BrokenPipe)?)
    }
}

impl Source {
    pub(crate) fn new(term: Term, writer: Writer) -> Self {
        Self { term, seal: writer.image.seal(), writer, stream: Mutex::default() }
    }

    pub(crate) fn image(&self) -> &Image {
        &self.writer.image
    }

    /// Nothing is written while this is held.
    pub(crate) fn stream(&self) -> MutexGuard<'_, Stream> {
        locked(&self.stream)
    }

    /// `check` runs under the lock, so a write of a revoked export cannot follow one of the next.
    pub(crate) fn write(
        &self,
        offset: u64,
        bytes: &[u8],
        check: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<()> {
        let mut stream = self.stream();
        check()?;
        self.writer.write(offset, bytes)?;
        stream.is_sealed = false;
        stream.written.mark(offset, bytes.len());
        stream
            .replicas
            .values_mut()
            .for_each(|replica| replica.unconfirmed.newer.mark(offset, bytes.len()));
        stream.broadcast(Frame { kind: Kind::Write, number: offset, bytes });
        Ok(())
    }

    pub(crate) fn send_flush(&self, flush: u64) {
        let mut stream = self.stream();
        stream.flush = stream.flush.max(flush);
        stream.broadcast(Frame::new(Kind::Flush, flush));
    }

    /// Sends all later writes to the replica. Returns the regions that must be compared.
    pub(crate) fn attach(
        &self,
        node: NodeId,
        welcome: &Welcome,
        output: Output,
    ) -> io::Result<Regions> {
        let (mut stream, identity) = (self.stream(), (welcome.incarnation, welcome.image));
        let is_untouched = welcome.mount_mark == self.image().mount_mark()?;
        let unconfirmed = match stream.replicas.remove(&node) {
            Some(known) if known.identity == identity && is_untouched => known.unconfirmed,
            _ if self.seal.is_some() && self.seal == welcome.seal => {
                Unconfirmed::new(stream.written.clone())
            }
            _ => Unconfirmed::new(Regions::all(self.image().size())),
        };
        let regions = unconfirmed.regions();
        stream.replicas.insert(node, Replica { identity, unconfirmed, output: Some(output) });
        stream.broadcast(Frame::new(Kind::Grow, self.image().size()));
        Ok(regions)
    }

    pub(crate) fn grow(&self, size: u64) -> io::Result<()> {
        let mut stream = self.stream();
        self.image().allocate(size).map(|()| stream.broadcast(Frame::new(Kind::Grow, size)))
    }

    /// Marks the copies as equal, so that the next term need not compare them. False if they are marked.
    pub(crate) fn seal(&self) -> io::Result<bool> {
        let (mut stream, seal) = (self.stream(), rand::random());
        if std::mem::replace(&mut stream.is_sealed, true) {
            return Ok(false);
        }
        stream.broadcast(Frame::new(Kind::Seal, seal));
        self.writer.set_seal(seal).map(|()| true)
    }
}
