//! Sends a volume in passes. Each pass sends what differs from the manifest of the one before.
//!
//! Manifests are files, so memory does not grow with the volume.

use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Seek, Write};
use std::ops::Range;
use std::os::fd::{AsFd, OwnedFd};
use std::time::{SystemTime, UNIX_EPOCH};

use rustix::fs::Stat;

use super::chunks::{ChunkWriter, each_chunk};
use super::frames::{Extent, Frame, Stamp, TreeDigest, invalid};
use super::tree::{self, Entry, Name};
use crate::image::chunks::level_for;

/// Change times this close to the start of a pass are not trusted: their clock is coarse.
pub(super) const STAMP_MARGIN_S: i64 = 1;

/// From `<linux/magic.h>`. Writes through a mapping do not update times on tmpfs.
pub(super) const TMPFS_MAGIC: rustix::fs::FsWord = 0x0102_1994;

/// The sending side of one volume's transfer. Every method blocks.
#[derive(Debug)]
pub struct Sender<R, W> {
    root: OwnedFd,
    input: R,
    output: W,
    chunks: ChunkWriter,
    /// What the receiver has, and a spare file for the next manifest.
    manifests: [File; 2],
}

impl<R: Read, W: Write> Sender<R, W> {
    /// Reads the receiver's manifest. `scratch` are two empty files.
    pub fn start(root: OwnedFd, mut input: R, output: W, scratch: [File; 2]) -> io::Result<Self> {
        let mut manifest = BufWriter::new(&scratch[0]);
        loop {
            let frame = reply(&mut input)?;
            frame.write(&mut manifest)?;
            if matches!(frame, Frame::End(_)) {
                break;
            }
        }
        manifest.flush()?;
        drop(manifest);
        let chunks = ChunkWriter::new(level_for(None))?;
        Ok(Self { root, input, output, chunks, manifests: scratch })
    }

    /// Sends the changes since the last pass, and returns the bytes of content sent. With
    /// `verify`, the volume must be unused, and success means that the copy is complete.
    pub fn pass(&mut self, verify: bool) -> io::Result<u64> {
        let began = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        let has_times = rustix::fs::fstatfs(&self.root)?.f_type != TMPFS_MAGIC;
        if !verify {
            // A write to a mapped page updates the file's times only if the page was clean.
            rustix::fs::syncfs(&self.root)?;
        }
        let [old, new] = &mut self.manifests;
        old.rewind()?;
        new.rewind()?;
        let mut pass = Pass {
            base: Base::open(old)?,
            manifest: BufWriter::new(new),
            output: &mut self.output,
            chunks: &mut self.chunks,
            settled_before: has_times.then(|| began.cast_signed() - STAMP_MARGIN_S),
            digest: TreeDigest::default(),
            sent: 0,
        };
        tree::walk(self.root.as_fd(), &mut |entry| pass.visit(&entry))?;
        let sent = pass.finish(verify)?;
        self.manifests.swap(0, 1);
        reply(&mut self.input).map(|_| sent)
    }

    /// Why the receiver gave up, after a pass failed to write to it.
    pub fn receivers_error(&mut self) -> Option<String> {
        match Frame::read(&mut self.input) {
            Ok(Frame::Failed(why)) => Some(why),
            _ => None,
        }
    }
}

fn reply(input: &mut dyn Read) -> io::Result<Frame> {
    match Frame::read(input)? {
        Frame::Failed(why) => Err(io::Error::other(format!("the receiver failed: {why}"))),
        frame => Ok(frame),
    }
}

/// A cursor over the previous manifest.
struct Base<'a> {
    reader: BufReader<&'a mut File>,
    next: Frame,
    /// How many of the directories that the walk is in are missing from the manifest.
    new_directories: usize,
}

impl<'a> Base<'a> {
    fn open(file: &'a mut File) -> io::Result<Self> {
        let mut reader = BufReader::new(file);
        Ok(Self { next: Frame::read(&mut reader)?, reader, new_directories: 0 })
    }

    fn take(&mut self) -> io::Result<Frame> {
        if matches!(self.next, Frame::End(_)) {
            return Err(invalid("the manifest ends early"));
        }
        Ok(std::mem::replace(&mut self.next, Frame::read(&mut self.reader)?))
    }

    /// Skips one entry with all that it contains.
    fn skip(&mut self) -> io::Result<()> {
        let mut depth = 0_usize;
        loop {
            match self.take()? {
                Frame::Enter(_) => depth += 1,
                Frame::Leave(_) => depth = depth.saturating_sub(1),
                _ => {}
            }
            if depth == 0 && !matches!(self.next, Frame::Chunk(_)) {
                return Ok(());
            }
        }
    }

    /// The next chunk of the current file, if it starts before `end`.
    fn chunk_before(&mut self, end: u64) -> io::Result<Option<Extent>> {
        match self.next {
            Frame::Chunk(extent) if extent.offset < end => self.take().map(|_| Some(extent)),
            _ => Ok(None),
        }
    }
}

struct Pass<'a> {
    base: Base<'a>,
    manifest: BufWriter<&'a mut File>,
    output: &'a mut dyn Write,
    chunks: &'a mut ChunkWriter,
    /// Files that last changed before this second get a stamp.
    settled_before: Option<i64>,
    digest: TreeDigest,
    sent: u64,
}

impl Pass<'_> {
    fn visit(&mut self, entry: &Entry) -> io::Result<()> {
        self.digest.add(entry)?;
        let stamp = if let Entry::File(.., stat) = entry { self.stamp(stat) } else { None };
        let frame = Frame::of(entry, stamp, false);
        frame.write(&mut self.manifest)?;
        let old = self.seek(&frame)?;
        match (entry, old) {
            (Entry::File(..), Some(old)) if stamp.is_some() && old == frame => {
                while let Some(extent) = self.base.chunk_before(u64::MAX)? {
                    Frame::Chunk(extent).write(&mut self.manifest)?;
                }
                Ok(())
            }
            (Entry::File(_, metadata, file, _), old) => {
                Frame::of(entry, None, old.is_some()).write(self.output)?;
                self.content(file, metadata.size)
            }
            (Entry::Special(..), Some(old)) if old == frame => Ok(()),
            _ => frame.write(self.output),
        }
    }

    fn stamp(&self, stat: &Stat) -> Option<Stamp> {
        let nanos = stat.st_ctime_nsec.try_into().unwrap_or(0);
        (stat.st_ctime < self.settled_before?).then_some((stat.st_ino, stat.st_ctime, nanos))
    }

    /// Removes the manifest's entries that precede `frame`, and takes the one that matches it.
    fn seek(&mut self, frame: &Frame) -> io::Result<Option<Frame>> {
        if self.base.new_directories == 0 {
            let is_same_kind =
                |old: &Frame| std::mem::discriminant(old) == std::mem::discriminant(frame);
            let is_stale = |old: &Frame, name: &Name| {
                frame.name().is_none_or(|new| name < new || (name == new && !is_same_kind(old)))
            };
            while let Some(name) = self.base.next.name().filter(|it| is_stale(&self.base.next, it))
            {
                Frame::Remove(name.clone()).write(self.output)?;
                self.base.skip()?;
            }
            if self.base.next.name() == frame.name() {
                return self.base.take().map(Some);
            }
        }
        match frame {
            Frame::Enter(_) => self.base.new_directories += 1,
            Frame::Leave(_) => self.base.new_directories -= 1,
            _ => {}
        }
        Ok(None)
    }

    /// Sends each chunk that the receiver does not have at the same offset.
    fn content(&mut self, file: &File, size: u64) -> io::Result<()> {
        let (mut end, mut old) = (0, 0..0);
        each_chunk(file, size, &mut |extent, bytes| {
            self.clear(end..extent.offset, &mut old)?;
            end = extent.range().end;
            let frame = Frame::Chunk(extent);
            frame.write(&mut self.manifest)?;
            if self.base.next != frame {
                self.chunks.write(extent, bytes, self.output)?;
                self.sent += bytes.len() as u64;
            }
            Ok(())
        })?;
        self.clear(end..size, &mut old)?;
        while self.base.chunk_before(u64::MAX)?.is_some() {}
        Ok(())
    }

    /// Clears the receiver's data in a range of zeros. `old` is its last chunk seen so far.
    fn clear(&mut self, zeros: Range<u64>, old: &mut Range<u64>) -> io::Result<()> {
        loop {
            let overlap = zeros.start.max(old.start)..zeros.end.min(old.end);
            if !overlap.is_empty() {
                Frame::Hole(overlap).write(self.output)?;
            }
            let Some(extent) = self.base.chunk_before(zeros.end)? else { return Ok(()) };
            *old = extent.range();
        }
    }

    fn finish(mut self, verify: bool) -> io::Result<u64> {
        Frame::End(None).write(&mut self.manifest)?;
        self.manifest.flush()?;
        Frame::End(verify.then(|| self.digest.finish())).write(self.output)?;
        self.output.flush()?;
        Ok(self.sent)
    }
}
