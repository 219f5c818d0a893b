//! File contents in a volume transfer. Chunking and compression are those of image layers.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};

use rustix::fs::SeekFrom;
use rustix::io::Errno;

use super::frames::{Extent, Frame, invalid};
use crate::image::chunks::{CHUNK_BYTES_MAX, Packer, Unpacker, level_for, split};

/// Files are chunked in aligned segments of this size. Holes can then be skipped, and equal
/// content still gives equal chunks on file systems that store its zeros differently.
pub(super) const SEGMENT_BYTES: u64 = 1 << 20;

/// The link's rate is measured again after writes have taken this long or sent this much.
const SAMPLE_TIME: Duration = Duration::from_secs(1);
const SAMPLE_BYTES: u64 = 32 << 20;

pub(super) fn is_zero(bytes: &[u8]) -> bool {
    static ZEROS: [u8; 4096] = [0; 4096];
    bytes.chunks(ZEROS.len()).all(|chunk| *chunk == ZEROS[..chunk.len()])
}

/// Calls `visit` for each chunk that is not all zeros. A file that shrinks reads as zeros.
pub(super) fn each_chunk(
    file: &File,
    size: u64,
    visit: &mut dyn FnMut(Extent, &[u8]) -> io::Result<()>,
) -> io::Result<()> {
    let length_at = |start: u64| size.saturating_sub(start).min(SEGMENT_BYTES) as usize;
    let (mut buffer, mut start) = (vec![0; length_at(0)], 0);
    while start < size {
        start = match rustix::fs::seek(file, SeekFrom::Data(start)) {
            Err(Errno::NXIO) => break,
            offset => offset? / SEGMENT_BYTES * SEGMENT_BYTES,
        };
        let (segment, mut filled) = (&mut buffer[..length_at(start)], 0);
        while filled < segment.len() {
            match file.read_at(&mut segment[filled..], start + filled as u64)? {
                0 => break,
                length => filled += length,
            }
        }
        segment[filled..].fill(0);
        for (offset, bytes) in split(segment).filter(|(_, bytes)| !is_zero(bytes)) {
            visit(Extent::of(start + offset as u64, bytes), bytes)?;
        }
        start += SEGMENT_BYTES;
    }
    Ok(())
}

/// Writes chunks as one compressed stream, which restarts when the level changes.
#[derive(Debug)]
pub(super) struct ChunkWriter {
    level: i32,
    packer: Packer,
    /// The bytes written since the level was chosen, and the time spent waiting for the link.
    sample: (u64, Duration),
}

impl ChunkWriter {
    pub(super) fn new(level: i32) -> io::Result<Self> {
        Ok(Self { level, packer: Packer::new(level)?, sample: Default::default() })
    }

    pub(super) fn write(
        &mut self,
        extent: Extent,
        bytes: &[u8],
        to: &mut dyn Write,
    ) -> io::Result<()> {
        let packed = self.packer.pack(bytes.to_vec())?;
        let compressed = u32::try_from(packed.len()).map_err(io::Error::other)?;
        let began = Instant::now();
        Frame::Data { extent, level: self.level, compressed }.write(to)?;
        to.write_all(&packed)?;
        self.adapt(compressed.into(), began.elapsed())
    }

    fn adapt(&mut self, bytes: u64, took: Duration) -> io::Result<()> {
        self.sample = (self.sample.0 + bytes, self.sample.1 + took);
        if self.sample.0 >= SAMPLE_BYTES || self.sample.1 >= SAMPLE_TIME {
            let (bytes, took) = std::mem::take(&mut self.sample);
            let level = level_for(Some((bytes as f64 / took.as_secs_f64()) as u64));
            if level != self.level {
                *self = Self::new(level)?;
            }
        }
        Ok(())
    }
}

/// Reads what a [`ChunkWriter`] wrote.
pub(super) struct ChunkReader {
    level: i32,
    unpacker: Unpacker,
    packed: Vec<u8>,
    chunk: Vec<u8>,
}

impl ChunkReader {
    pub(super) fn new() -> io::Result<Self> {
        let unpacker = Unpacker::new(0, u64::MAX)?;
        Ok(Self { level: 0, unpacker, packed: Vec::new(), chunk: Vec::new() })
    }

    /// Reads and verifies the bytes that follow a [`Frame::Data`].
    pub(super) fn read(
        &mut self,
        extent: Extent,
        level: i32,
        compressed: u32,
        from: &mut dyn Read,
    ) -> io::Result<&[u8]> {
        // Random data grows slightly when compressed.
        if extent.length > CHUNK_BYTES_MAX || compressed > 2 * CHUNK_BYTES_MAX {
            return Err(invalid("a chunk is too large"));
        }
        if level != self.level {
            (self.level, self.unpacker) = (level, Unpacker::new(level, u64::MAX)?);
        }
        self.packed.resize(compressed as usize, 0);
        from.read_exact(&mut self.packed)?;
        self.chunk.clear();
        let mut rest = self.packed.as_slice();
        while self.chunk.len() <= extent.length as usize {
            let before = rest.len();
            match self.unpacker.next(&mut rest)? {
                [] if rest.len() == before => break,
                bytes => self.chunk.extend_from_slice(bytes),
            }
        }
        if Extent::of(extent.offset, &self.chunk) != extent {
            return Err(invalid("a chunk does not match its hash"));
        }
        Ok(&self.chunk)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::image::chunks::LEVEL_MAX;
    use crate::volume::tests::{next, text};

    fn read(reader: &mut ChunkReader, wire: &mut &[u8]) -> io::Result<(i32, Vec<u8>)> {
        let Frame::Data { extent, level, compressed } = Frame::read(wire)? else {
            return Err(invalid("another frame"));
        };
        Ok((level, reader.read(extent, level, compressed, wire)?.to_vec()))
    }

    #[test]
    fn the_level_follows_the_link_and_the_reader_follows_the_level() {
        let (mut writer, mut reader) =
            (ChunkWriter::new(3).expect("a writer"), ChunkReader::new().expect("a reader"));
        let mut seed = 1;
        for (bytes_per_second, level) in [(1 << 10, LEVEL_MAX), (1 << 30, 0), (10 << 20, 3)] {
            writer.adapt(bytes_per_second, SAMPLE_TIME).expect("a level");
            for _ in 0..3 {
                let (bytes, mut wire) = (text(&mut seed, CHUNK_BYTES_MAX as usize), Vec::new());
                writer.write(Extent::of(0, &bytes), &bytes, &mut wire).expect("a write");
                assert_eq!(wire.len() < bytes.len() / 2, level > 0);
                assert!(
                    read(&mut reader, &mut wire.as_slice()).expect("a chunk") == (level, bytes)
                );
            }
        }
    }

    #[test]
    fn a_corrupted_chunk_is_refused_or_reads_as_it_was_sent() {
        for mut seed in 0..500 {
            let (bytes, mut wire) = (text(&mut seed, 2000), Vec::new());
            let mut writer = ChunkWriter::new(next(&mut seed, 2) as i32).expect("a writer");
            writer.write(Extent::of(0, &bytes), &bytes, &mut wire).expect("a write");
            let at = next(&mut seed, wire.len() as u64) as usize;
            wire[at] ^= 1 << next(&mut seed, 8);
            let result = read(&mut ChunkReader::new().expect("a reader"), &mut wire.as_slice());
            assert!(result.ok().is_none_or(|(_, read)| read == bytes));
        }
    }

    #[test]
    fn decompression_stops_at_the_declared_length() {
        let (mut wire, mut reader) = (Vec::new(), ChunkReader::new().expect("a reader"));
        let mut writer = ChunkWriter::new(3).expect("a writer");
        writer.write(Extent::of(0, &[0]), &vec![0; 16 << 20], &mut wire).expect("a write");
        assert!(read(&mut reader, &mut wire.as_slice()).is_err());
        assert!(reader.chunk.len() <= CHUNK_BYTES_MAX as usize);
    }
}
