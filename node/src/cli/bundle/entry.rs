//! One file of a tar archive, written and read: the one that a bundle begins with, and those of
//! a backup.
//!
//! The archive behind it is somebody else's, and passed on as it is. All that is needed of
//! the format is its header: POSIX.1-2017, ustar.
//!
//! Must never: read further than the entry, or more of it than whoever reads allows.

use std::io::{self, Read};

use tar::{EntryType, Header};

const BLOCK: usize = 512;

/// What an archive that ends here ends with.
pub(in crate::cli) const END: [u8; 2 * BLOCK] = [0; 2 * BLOCK];

/// Why an archive does not begin with the entry.
#[derive(Debug)]
pub(in crate::cli) enum NoEntry {
    /// It cannot be read.
    Io(io::Error),
    /// It is over before the entry is.
    CutOff,
    /// What it begins with is no header of an archive. The first bytes are.
    Foreign(Vec<u8>),
    /// It begins with another file.
    Other(String),
    /// The entry is longer than anybody reads.
    Long(u64),
}

/// Header, content and padding of a file that is nobody's and was made at no time.
pub(in crate::cli) fn written(name: &str, content: &[u8]) -> Vec<u8> {
    let mut header = Header::new_ustar();
    header.as_old_mut().name.iter_mut().zip(name.bytes()).for_each(|(slot, byte)| *slot = byte);
    header.set_entry_type(EntryType::Regular);
    header.set_mode(0o600);
    header.set_uid(0);
    header.set_gid(0);
    header.set_size(content.len() as u64);
    header.set_cksum();
    let mut entry = [header.as_bytes().as_slice(), content].concat();
    entry.resize(entry.len().next_multiple_of(BLOCK), 0);
    entry
}

/// Reads an archive's first entry, which must have this name: all bytes up to the next entry,
/// for whoever passes the archive on, and where in them the content ends.
pub(in crate::cli) fn read(
    from: &mut impl Read,
    name: &str,
    most: u64,
) -> Result<(Vec<u8>, usize), NoEntry> {
    let mut bytes = Vec::new();
    from.by_ref().take(BLOCK as u64).read_to_end(&mut bytes).map_err(NoEntry::Io)?;
    if bytes.len() < BLOCK {
        return Err(if bytes.is_empty() { NoEntry::CutOff } else { NoEntry::Foreign(bytes) });
    }
    let header = Header::from_byte_slice(&bytes).clone();
    let Some(size) = size_of(&header) else { return Err(NoEntry::Foreign(bytes)) };
    let found = header.path_bytes();
    if *found != *name.as_bytes() || !header.entry_type().is_file() {
        return Err(NoEntry::Other(String::from_utf8_lossy(&found).into_owned()));
    }
    if size > most {
        return Err(NoEntry::Long(size));
    }
    let size = usize::try_from(size).map_err(|_beyond| NoEntry::Long(size))?;
    bytes.resize((BLOCK + size).next_multiple_of(BLOCK), 0);
    from.read_exact(bytes.get_mut(BLOCK..).unwrap_or_default()).map_err(|error| {
        match error.kind() {
            io::ErrorKind::UnexpectedEof => NoEntry::CutOff,
            _ => NoEntry::Io(error),
        }
    })?;
    Ok((bytes, BLOCK + size))
}

/// The content in what [`read`] read.
pub(in crate::cli) fn content((bytes, end): &(Vec<u8>, usize)) -> &[u8] {
    bytes.get(BLOCK..*end).unwrap_or_default()
}

/// The size in a header; none if its checksum is wrong.
fn size_of(header: &Header) -> Option<u64> {
    let mut summed = header.clone();
    summed.set_cksum();
    let is_intact = header.cksum().ok()? == summed.cksum().ok()?;
    header.entry_size().ok().filter(|_| is_intact)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_from(bytes: &[u8]) -> Result<(Vec<u8>, usize), NoEntry> {
        read(&mut &bytes[..], "head", 1000)
    }

    #[test]
    fn what_is_written_is_read_and_not_a_byte_more() {
        for length in [0, 1, 511, 512, 513, 1000] {
            let content_in = vec![b'x'; length];
            let mut archive = written("head", &content_in);
            let entry = archive.len();
            archive.extend_from_slice(b"the rest");
            let mut from = &archive[..];
            let read = read(&mut from, "head", 1000).expect("an entry");
            assert_eq!(content(&read), content_in);
            assert_eq!((read.0.len(), from), (entry, &b"the rest"[..]));
        }
    }

    #[test]
    fn other_readers_read_it() {
        let dir = tempfile::tempdir().expect("a directory");
        let archive = [written("head", b"content"), END.to_vec()].concat();
        std::fs::write(dir.path().join("a.tar"), archive).expect("written");
        let tar = std::process::Command::new("tar")
            .args(["-xOf", "a.tar", "head"])
            .current_dir(dir.path())
            .output();
        let out = tar.expect("tar runs");
        assert_eq!((out.status.code(), out.stdout.as_slice()), (Some(0), &b"content"[..]));
    }

    #[test]
    fn what_is_no_such_entry_is_told_apart() {
        let archive = written("head", &[b'x'; 600]);
        for cut in [0, 512, 700, archive.len() - 1] {
            assert!(matches!(read_from(&archive[..cut]), Err(NoEntry::CutOff)), "{cut}");
        }
        assert!(matches!(read_from(&archive[..511]), Err(NoEntry::Foreign(_))));
        assert!(matches!(read_from(&[0; 2048]), Err(NoEntry::Foreign(_))));
        assert!(matches!(read_from(&[b'7'; 2048]), Err(NoEntry::Foreign(_))));
        let mut bent = archive.clone();
        bent[3] ^= 1;
        assert!(matches!(read_from(&bent), Err(NoEntry::Foreign(_))));
        let other = written("manifest.json", b"[]");
        assert!(matches!(read_from(&other), Err(NoEntry::Other(name)) if name == "manifest.json"));
        assert!(matches!(read_from(&written("head", &[0; 1001])), Err(NoEntry::Long(1001))));
    }
}
