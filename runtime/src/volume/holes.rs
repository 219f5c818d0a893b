//! Writes a new file so that its long runs of zeros become holes. Archives carry no holes.

use std::io::{self, Write};
use std::os::fd::BorrowedFd;

/// Shorter runs are written, so that a database's empty pages do not fragment its files.
const HOLE_BYTES_MIN: usize = 32 << 10;
static ZEROS: [u8; HOLE_BYTES_MIN] = [0; _];

pub(crate) struct SparseWriter<'a> {
    file: BorrowedFd<'a>,
    makes_holes: bool,
    length: u64,
    ends_in_hole: bool,
}

impl<'a> SparseWriter<'a> {
    /// The file must be empty.
    pub(crate) fn new(file: BorrowedFd<'a>, makes_holes: bool) -> Self {
        Self { file, makes_holes, length: 0, ends_in_hole: false }
    }

    pub(crate) fn append(&mut self, mut bytes: &[u8]) -> rustix::io::Result<()> {
        while !bytes.is_empty() {
            let is_hole = |chunk: &[u8]| {
                self.makes_holes
                    && (self.ends_in_hole || chunk.len() == HOLE_BYTES_MIN)
                    && *chunk == ZEROS[..chunk.len()]
            };
            let data: usize = bytes
                .chunks(HOLE_BYTES_MIN)
                .take_while(|chunk| !is_hole(chunk))
                .map(<[u8]>::len)
                .sum();
            let length = match data {
                0 => bytes.len().min(HOLE_BYTES_MIN),
                _ => rustix::io::retry_on_intr(|| {
                    rustix::io::pwrite(self.file, &bytes[..data], self.length)
                })?,
            };
            (self.length, self.ends_in_hole) = (self.length + length as u64, data == 0);
            bytes = &bytes[length..];
        }
        Ok(())
    }

    pub(crate) fn finish(self) -> rustix::io::Result<()> {
        if self.ends_in_hole { rustix::fs::ftruncate(self.file, self.length) } else { Ok(()) }
    }
}

impl Write for SparseWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        Ok(self.append(bytes).map(|()| bytes.len())?)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Fills an empty file.
pub(crate) fn copy(content: &mut impl io::Read, file: BorrowedFd<'_>) -> io::Result<()> {
    let mut writer =
        io::BufWriter::with_capacity(2 * HOLE_BYTES_MIN, SparseWriter::new(file, true));
    io::copy(content, &mut writer)?;
    Ok(writer.into_inner().map_err(io::IntoInnerError::into_error)?.finish()?)
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsFd as _;
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    #[test]
    fn a_file_keeps_its_content_and_its_zeros_take_no_space() -> io::Result<()> {
        for lengths in
            [[0, 0, 0], [1, 5 << 20, 3], [0, 5 << 20, 0], [70_000, (5 << 20) + 1, 0], [9, 9, 9]]
        {
            let content =
                [7, 0, 9].into_iter().zip(lengths).flat_map(|(byte, length)| vec![byte; length]);
            let (content, file) = (Vec::<u8>::from_iter(content), tempfile::NamedTempFile::new()?);
            copy(&mut &content[..], file.as_fd())?;
            assert!(std::fs::read(&file)? == content);
            assert!(file.as_file().metadata()?.blocks() * 512 < 256 << 10);
        }
        Ok(())
    }
}
