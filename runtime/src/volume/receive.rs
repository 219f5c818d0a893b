//! Applies a volume transfer to a directory that no task uses.
//!
//! Names are single path components and no link is followed, so a sender cannot write elsewhere.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::FileExt;

use rustix::fs::{
    AtFlags, FallocateFlags, FileType, Gid, Mode, OFlags, Timespec, Timestamps, Uid, XattrFlags,
};
use rustix::io::Errno;

use super::chunks::{ChunkReader, each_chunk, is_zero};
use super::frames::{Frame, Hash, TreeDigest, invalid};
use super::tree::{self, DEPTH_MAX, Entry, Metadata, Name};
use crate::image::chunks::CHUNK_BYTES_MAX;
use crate::unpack::remove_tree;

/// The smallest hole that is kept.
const PAGE_BYTES: usize = 4096;

/// Receives passes until one is verified. Blocks. A failure is also reported to the sender.
pub fn receive(
    root: BorrowedFd<'_>,
    mut input: impl Read,
    mut output: impl Write,
) -> io::Result<()> {
    let result = passes(root, &mut input, &mut output);
    if let Err(error) = &result {
        let _disconnected =
            Frame::Failed(error.to_string()).write(&mut output).and_then(|()| output.flush());
    }
    result
}

fn passes(root: BorrowedFd<'_>, input: &mut dyn Read, output: &mut dyn Write) -> io::Result<()> {
    tree::walk(root, &mut |entry| {
        Frame::of(&entry, None, false).write(output)?;
        let Entry::File(_, metadata, file, _) = entry else { return Ok(()) };
        each_chunk(&file, metadata.size, &mut |extent, _| Frame::Chunk(extent).write(output))
    })?;
    let (mut chunks, mut is_verified) = (ChunkReader::new()?, false);
    loop {
        Frame::End(None).write(output)?;
        output.flush()?;
        if is_verified {
            return Ok(());
        }
        let receiver = Receiver::new(root);
        let expected = receiver.pass(input, &mut chunks)?;
        rustix::fs::syncfs(root)?;
        if let Some(expected) = expected {
            let mut digest = TreeDigest::default();
            tree::walk(root, &mut |entry| digest.add(&entry))?;
            is_verified = digest.finish() == expected;
            if !is_verified {
                return Err(io::Error::other("the copy's names or attributes differ"));
            }
        }
    }
}

pub(super) struct Receiver<'a> {
    root: BorrowedFd<'a>,
    directories: Vec<OwnedFd>,
    file: Option<OpenFile>,
}

struct OpenFile {
    file: File,
    name: Name,
    metadata: Metadata,
    has_old_content: bool,
}

impl<'a> Receiver<'a> {
    pub(super) fn new(root: BorrowedFd<'a>) -> Self {
        Self { root, directories: Vec::new(), file: None }
    }

    /// The directory that the next entry is in.
    pub(super) fn directory(&self) -> BorrowedFd<'_> {
        self.directories.last().map_or(self.root, AsFd::as_fd)
    }

    fn pass(mut self, input: &mut dyn Read, chunks: &mut ChunkReader) -> io::Result<Option<Hash>> {
        let zeros = vec![0; CHUNK_BYTES_MAX as usize];
        loop {
            let frame = Frame::read(input)?;
            match (frame, &self.file) {
                (Frame::Data { extent, level, compressed }, Some(open)) => {
                    open.write(extent.offset, chunks.read(extent, level, compressed, input)?)?;
                }
                (Frame::Hole(range), Some(open)) => {
                    let length = usize::try_from(range.end.saturating_sub(range.start));
                    let bytes = length.ok().and_then(|length| zeros.get(..length));
                    open.write(range.start, bytes.ok_or_else(|| invalid("a hole is too large"))?)?;
                }
                (Frame::End(digest), _) if self.directories.is_empty() => return Ok(digest),
                (frame, _) => self.entry(frame)?,
            }
        }
    }

    pub(super) fn entry(&mut self, frame: Frame) -> io::Result<()> {
        let Some(dir) = self.directories.last().map(AsFd::as_fd) else {
            return match frame {
                Frame::Enter(_) => self.enter(tree::open_directory(self.root, b".")?),
                _ => Err(invalid("an entry is outside the root")),
            };
        };
        if let Some(open) = self.file.take() {
            set_metadata(dir, &open.name, &open.metadata)?;
        }
        frame.name().map_or(Ok(()), |name| check_name(name))?;
        match frame {
            Frame::Enter(name) => {
                match rustix::fs::mkdirat(dir, &name[..], Mode::RWXU) {
                    Err(Errno::EXIST) => {}
                    made => made?,
                }
                self.enter(tree::open_directory(dir, &name)?)?;
            }
            Frame::Leave(metadata) => {
                set_metadata(dir, b".", &metadata)?;
                self.directories.pop();
            }
            Frame::File { name, metadata, patch, .. } => {
                self.file = Some(OpenFile::open(dir, name, metadata, patch)?);
            }
            Frame::HardLink(name, first) => self.link(dir, &name, &first)?,
            Frame::Special(name, metadata) => {
                remove_tree(dir, &name)?;
                match metadata.kind() {
                    FileType::Symlink => {
                        rustix::fs::symlinkat(&metadata.target[..], dir, &name[..])?
                    }
                    kind => rustix::fs::mknodat(dir, &name[..], kind, Mode::RUSR, metadata.device)?,
                }
                set_metadata(dir, &name, &metadata)?;
            }
            Frame::Remove(name) => remove_tree(dir, &name)?,
            _ => return Err(invalid("a frame is out of place")),
        }
        Ok(())
    }

    fn enter(&mut self, dir: OwnedFd) -> io::Result<()> {
        if self.directories.len() >= DEPTH_MAX {
            return Err(invalid("directories nest too deeply"));
        }
        // `Leave` restores the mode. Without root, a read-only directory could not be changed.
        rustix::fs::fchmod(&dir, Mode::RWXU)?;
        self.directories.push(dir);
        Ok(())
    }

    fn link(&self, dir: BorrowedFd<'_>, name: &[u8], first: &[Name]) -> io::Result<()> {
        first.iter().try_for_each(|part| check_name(part))?;
        let (last, parents) = first.split_last().ok_or_else(|| invalid("a link has no target"))?;
        let mut parent = tree::open_directory(self.root, b".")?;
        for part in parents {
            parent = tree::open_directory(parent.as_fd(), part)?;
        }
        remove_tree(dir, name)?;
        Ok(rustix::fs::linkat(&parent, &last[..], dir, name, AtFlags::empty())?)
    }
}

impl OpenFile {
    fn open(dir: BorrowedFd<'_>, name: Name, metadata: Metadata, patch: bool) -> io::Result<Self> {
        let (mode, mut flags) = (Mode::RUSR | Mode::WUSR, OFlags::WRONLY | OFlags::CLOEXEC);
        if patch {
            expect_kind(dir, &name, FileType::RegularFile)?;
            rustix::fs::chmodat(dir, &name[..], mode, AtFlags::empty())?;
        } else {
            flags |= OFlags::CREATE | OFlags::EXCL;
        }
        let file = File::from(rustix::fs::openat(dir, &name[..], flags, mode)?);
        file.set_len(metadata.size)?;
        Ok(Self { file, name, metadata, has_old_content: patch })
    }

    /// Writes a chunk, leaving holes for its pages of zeros.
    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        if offset.saturating_add(bytes.len() as u64) > self.metadata.size {
            return Err(invalid("a chunk is beyond the end of its file"));
        }
        let to_page = offset.next_multiple_of(PAGE_BYTES as u64) - offset;
        let (head, pages) = bytes.split_at(bytes.len().min(to_page as usize));
        self.write_pages(offset, head)?;
        self.write_pages(offset + head.len() as u64, pages)
    }

    fn write_pages(&self, mut offset: u64, mut bytes: &[u8]) -> io::Result<()> {
        while let Some(is_hole) = bytes.chunks(PAGE_BYTES).next().map(is_zero) {
            let pages = bytes.chunks(PAGE_BYTES).take_while(|it| is_zero(it) == is_hole);
            let (run, rest) = bytes.split_at(pages.map(<[u8]>::len).sum());
            let punch = || {
                let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
                rustix::fs::fallocate(&self.file, flags, offset, run.len() as u64)
            };
            if !is_hole || (self.has_old_content && punch().is_err()) {
                self.file.write_all_at(run, offset)?;
            }
            (offset, bytes) = (offset + run.len() as u64, rest);
        }
        Ok(())
    }
}

fn check_name(name: &[u8]) -> io::Result<()> {
    match name {
        b"" | b"." | b".." => Err(invalid("a name is empty or a dot")),
        _ if name.contains(&b'/') => Err(invalid("a name contains a slash")),
        _ => Ok(()),
    }
}

fn expect_kind(dir: BorrowedFd<'_>, name: &[u8], kind: FileType) -> io::Result<()> {
    let stat = rustix::fs::statat(dir, name, AtFlags::SYMLINK_NOFOLLOW)?;
    let is_expected = FileType::from_raw_mode(stat.st_mode) == kind;
    is_expected.then_some(()).ok_or_else(|| invalid("an entry has another type"))
}

/// The owner comes first: changing it clears set-id bits and capabilities.
pub(super) fn set_metadata(
    dir: BorrowedFd<'_>,
    name: &[u8],
    metadata: &Metadata,
) -> io::Result<()> {
    expect_kind(dir, name, metadata.kind())?;
    if metadata.uid == u32::MAX || metadata.gid == u32::MAX {
        return Err(invalid("an owner is out of range"));
    }
    let (uid, gid) = (Uid::from_raw(metadata.uid), Gid::from_raw(metadata.gid));
    rustix::fs::chownat(dir, name, Some(uid), Some(gid), AtFlags::SYMLINK_NOFOLLOW)?;
    let path = tree::path_in(dir, name);
    for key in tree::xattrs(dir, name)?.keys().filter(|it| !metadata.xattrs.contains_key(*it)) {
        rustix::fs::lremovexattr(&path, &key[..])?;
    }
    for (key, value) in &metadata.xattrs {
        rustix::fs::lsetxattr(&path, &key[..], value, XattrFlags::empty())?;
    }
    if metadata.kind() != FileType::Symlink {
        rustix::fs::chmodat(dir, name, Mode::from_raw_mode(metadata.mode), AtFlags::empty())?;
    }
    let time = Timespec { tv_sec: metadata.modified.0, tv_nsec: metadata.modified.1.into() };
    let times = Timestamps { last_access: time, last_modification: time };
    Ok(rustix::fs::utimensat(dir, name, &times, AtFlags::SYMLINK_NOFOLLOW)?)
}
