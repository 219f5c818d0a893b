//! The primary's copy during one term. It gives all replicas the writes in the order of its own image.
//!
//! The lock on the stream may be held while a socket is full. Take it before the volume's lock, never after.

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::sync::{Mutex, MutexGuard};

use gossip_core::id::NodeId;
use mirror_core::{Baseline, DirtyRegions, Regions};

use crate::channel::Output;
use crate::frames::{Frame, Kind, Welcome};
use crate::image::{Image, REGION_BYTES, Writer};
use crate::{Term, locked};

pub(crate) struct Source {
    pub(crate) term: Term,
    writer: Writer,
    stream: Mutex<Stream>,
}

pub(crate) struct Stream {
    pub(crate) dirty: DirtyRegions<NodeId>,
    /// The connected replicas.
    pub(crate) outputs: BTreeMap<NodeId, Output>,
    is_sealed: bool,
}

impl Stream {
    /// A replica that fails is disconnected, and its link reports that.
    fn broadcast(&mut self, frame: Frame<'_>) {
        self.outputs.retain(|_, output| {
            frame.write(output).is_ok() && (frame.kind == Kind::Write || output.flush().is_ok())
        });
    }

    pub(crate) fn output(&mut self, node: NodeId) -> io::Result<&mut Output> {
        Ok(self.outputs.get_mut(&node).ok_or(io::ErrorKind::BrokenPipe)?)
    }

    pub(crate) fn send(&mut self, node: NodeId, frame: Frame<'_>) -> io::Result<()> {
        let output = self.output(node)?;
        frame.write(output).and_then(|()| output.flush())
    }
}

impl Source {
    pub(crate) fn new(term: Term, writer: Writer) -> Self {
        let dirty = DirtyRegions::new(writer.image.seal());
        let stream = Stream { dirty, outputs: BTreeMap::new(), is_sealed: false };
        Self { term, writer, stream: stream.into() }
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
        let end = offset + bytes.len() as u64;
        stream.dirty.mark(offset / REGION_BYTES..end.div_ceil(REGION_BYTES));
        stream.broadcast(Frame { kind: Kind::Write, number: offset, bytes });
        Ok(())
    }

    pub(crate) fn send_flush(&self, flush: u64) {
        self.stream().broadcast(Frame::new(Kind::Flush, flush));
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
        let checkpoint = welcome.checkpoint.filter(|_| is_untouched);
        let baseline = Baseline { identity, checkpoint, seal: welcome.seal };
        let regions = stream.dirty.attach(node, baseline, self.image().region_count());
        stream.outputs.insert(node, output);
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
