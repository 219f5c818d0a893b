//! Exports a volume as a tar archive, and fills a new one from such an archive.

use std::ffi::OsStr;
use std::io::{self, Read, Write};
use std::os::fd::BorrowedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustix::fs::FileType;
use tar::{Builder, EntryType, Header};

use super::tree::{self, Entry, Metadata};
use crate::unpack::{self, Bounds, Digest, Form, Options, Owners};

/// Writes the archive. Blocks. Sockets are left out, as `tar` does.
pub fn export(root: BorrowedFd<'_>, output: impl Write) -> io::Result<()> {
    let mut archiver = Archiver::new(Closable(Some(output)));
    if let Err(error) = tree::walk(root, &mut |entry| archiver.add(entry)) {
        // A dropped builder writes the end marker, and the archive would then look complete.
        archiver.archive.get_mut().0 = None;
        return Err(error);
    }
    archiver.finish()
}

struct Closable<W>(Option<W>);

impl<W: Write> Write for Closable<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.as_mut().ok_or(io::ErrorKind::BrokenPipe)?.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.as_mut().map_or(Ok(()), Write::flush)
    }
}

/// Writes the entries of a walk as a tar archive.
pub(crate) struct Archiver<W: Write> {
    archive: Builder<W>,
    directory: PathBuf,
}

impl<W: Write> Archiver<W> {
    pub(crate) fn new(output: W) -> Self {
        Self { archive: Builder::new(output), directory: PathBuf::new() }
    }

    /// Adds an empty file to the current directory.
    pub(crate) fn add_marker(&mut self, name: &[u8]) -> io::Result<()> {
        let path = self.directory.join(OsStr::from_bytes(name));
        self.archive.append_data(&mut empty_header(EntryType::Regular), path, io::empty())
    }

    pub(crate) fn add(&mut self, entry: Entry) -> io::Result<()> {
        let Self { archive, directory } = self;
        match entry {
            Entry::Enter(name, metadata) => {
                directory.push(OsStr::from_bytes(&name));
                let mut header = header(archive, &metadata, EntryType::Directory)?;
                let path = if name.is_empty() { Path::new(".") } else { directory.as_path() };
                archive.append_data(&mut header, path, io::empty())
            }
            Entry::Leave(_) => {
                directory.pop();
                Ok(())
            }
            Entry::File(name, metadata, file, _) => {
                let mut header = header(archive, &metadata, EntryType::Regular)?;
                let content = Exact(file.take(metadata.size));
                archive.append_data(&mut header, directory.join(OsStr::from_bytes(&name)), content)
            }
            Entry::HardLink(name, first) => {
                let mut header = empty_header(EntryType::Link);
                let path = directory.join(OsStr::from_bytes(&name));
                archive.append_link(&mut header, path, OsStr::from_bytes(&first.join(&b'/')))
            }
            Entry::Special(name, metadata) => {
                let path = directory.join(OsStr::from_bytes(&name));
                let kind = match metadata.kind() {
                    FileType::Symlink => EntryType::Symlink,
                    FileType::Fifo => EntryType::Fifo,
                    FileType::CharacterDevice => EntryType::Char,
                    FileType::BlockDevice => EntryType::Block,
                    _ => return Ok(()),
                };
                let mut header = header(archive, &metadata, kind)?;
                match kind {
                    EntryType::Symlink => {
                        archive.append_link(&mut header, path, OsStr::from_bytes(&metadata.target))
                    }
                    _ => archive.append_data(&mut header, path, io::empty()),
                }
            }
        }
    }

    pub(crate) fn finish(self) -> io::Result<()> {
        self.archive.into_inner()?.flush()
    }
}

pub(super) fn empty_header(kind: EntryType) -> Header {
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_size(0);
    header.set_mode(0o644);
    header.set_uid(0);
    header.set_gid(0);
    header
}

/// Writes the entry's extended attributes, and returns its header.
fn header(
    archive: &mut Builder<impl Write>,
    metadata: &Metadata,
    kind: EntryType,
) -> io::Result<Header> {
    let key = |name: &[u8]| format!("SCHILY.xattr.{}", String::from_utf8_lossy(name));
    let records: Vec<_> = metadata.xattrs.iter().map(|(name, value)| (key(name), value)).collect();
    archive.append_pax_extensions(records.iter().map(|(key, it)| (key.as_str(), it.as_slice())))?;
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_size(metadata.size);
    header.set_mode(metadata.mode & 0o7777);
    header.set_uid(metadata.uid.into());
    header.set_gid(metadata.gid.into());
    header.set_mtime(metadata.modified.0.try_into().unwrap_or(0));
    header.set_device_major(rustix::fs::major(metadata.device))?;
    header.set_device_minor(rustix::fs::minor(metadata.device))?;
    Ok(header)
}

/// Fails if the file ends before the size in its header.
pub(super) struct Exact(pub(super) io::Take<std::fs::File>);

impl Read for Exact {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self.0.read(buffer)? {
            0 if self.0.limit() > 0 && !buffer.is_empty() => Err(io::Error::other(
                "a file shrank during the export; stop the jobs that write it",
            )),
            length => Ok(length),
        }
    }
}

/// Unpacks an archive, which may be compressed, into an empty volume. Blocks.
pub fn import(root: BorrowedFd<'_>, input: impl Read) -> io::Result<()> {
    let owners = if rustix::process::geteuid().is_root() { Owners::Keep } else { Owners::Mine };
    // Only the free space limits a volume. These values cannot overflow the reader's sums.
    let (entries, bytes) = (1 << 40, 1 << 50);
    let bounds = Bounds { entries, bytes, file_bytes: bytes, ratio: 2000, ..Bounds::default() };
    let options = Options { bounds, form: Form::Volume, owners, digest: Digest::Skip };
    unpack::unpack(input, root, &options)
        .map_err(|error| io::Error::other(crate::order::chain(&error)))?;
    Ok(rustix::fs::syncfs(root)?)
}
