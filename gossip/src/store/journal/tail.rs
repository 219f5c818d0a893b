//! The journal's tail: small commits are written ahead here, and reach the store many at a time.
//!
//!     checksum │ lap │ length │ key, length, value … │ zeros up to the next page
//!
//! A commit of the store writes some eight pages all over its file; one here writes a single page
//! of a file that never grows. Each commit of the store takes the tail along and names a new
//! *lap*, a random number: frames count from the file's start for as long as they are of that lap.
//!
//! Must never: write to a page that holds a frame of this lap. A power cut may tear it.

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io::{self, Read as _};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;

use crate::store::disk::is_full;
use crate::store::encoding::{CHECKSUM_BYTES, KEY_BYTES, checksum};
use crate::store::journal_error::Failed;

/// The file's name within the data directory.
pub(crate) const FILE: &str = "journal.tail";

/// What a disk may tear as one.
const PAGE_BYTES: usize = 4096;

/// So the store's commit is one of more than a hundred.
const TAIL_BYTES: usize = 128 * PAGE_BYTES;

/// More than this is not worth being written twice.
pub(super) const FRAME_BYTES_MAX: usize = 8 * PAGE_BYTES;

/// Tells the frames since the store's last commit from all earlier ones.
pub(super) type Lap = [u8; 8];

/// Batches as the store keeps them.
pub(crate) type Rows = BTreeMap<[u8; KEY_BYTES], Vec<u8>>;

/// The open tail.
#[derive(Debug, Default)]
pub(super) struct Tail {
    /// `None` where there was no room for it.
    file: Option<File>,
    /// The lap that the store names, and where its next frame goes.
    next: Option<(Lap, usize)>,
    /// What is here, and not in the store yet.
    pub(super) rows: Rows,
}

impl Tail {
    /// The tail in `data`, from which `rows` were read. It takes nothing before [`Self::begin`].
    pub(super) fn open(data: &Path, rows: Rows) -> io::Result<Self> {
        let make = || {
            let mut options = OpenOptions::new();
            let file = options
                .write(true)
                .create(true)
                .truncate(false)
                .mode(0o600)
                .open(data.join(FILE))?;
            // Really written, so that no later sync has to note where its pages are.
            for at in (file.metadata()?.len()..TAIL_BYTES as u64).step_by(PAGE_BYTES) {
                file.write_all_at(&[0; PAGE_BYTES], at)?;
            }
            Ok(file)
        };
        let file = match make() {
            Err(error) if is_full(&error) => return Ok(Self { rows, ..Self::default() }),
            made => made?,
        };
        file.sync_all()?;
        File::open(data)?.sync_all()?;
        Ok(Self { file: Some(file), next: None, rows })
    }

    /// A lap for the store to name, if there is a file to write it to.
    pub(super) fn new_lap(&self) -> Option<Lap> {
        self.file.as_ref().map(|_| rand::random())
    }

    /// Takes no more frames; whether it did.
    pub(super) fn end(&mut self) -> bool {
        self.next.take().is_some()
    }

    /// The store has all that was here, and names that lap.
    pub(super) fn begin(&mut self, lap: Option<Lap>) {
        self.rows.clear();
        self.next = lap.map(|lap| (lap, 0));
    }

    /// Moves `rows` to the disk; `false` where the store has to do that.
    pub(super) fn append(&mut self, rows: Rows) -> io::Result<bool> {
        let (Some(file), Some((lap, at))) = (&self.file, self.next.take()) else {
            return Ok(false);
        };
        // It is the store that finds out that a disk is full, and this must not put that off.
        if rustix::fs::fstatvfs(file)
            .is_ok_and(|disk| disk.f_bavail.saturating_mul(disk.f_frsize) < TAIL_BYTES as u64)
        {
            return Ok(false);
        }
        let Some(frame) = frame(lap, &rows).filter(|frame| at + frame.len() <= TAIL_BYTES) else {
            return Ok(false);
        };
        match file.write_all_at(&frame, at as u64) {
            // Some file systems need room to write over a page.
            Err(error) if is_full(&error) => return Ok(false),
            written => written?,
        }
        file.sync_data()?;
        self.next = Some((lap, at + frame.len()));
        self.rows.extend(rows);
        Ok(true)
    }
}

fn frame(lap: Lap, rows: &Rows) -> Option<Vec<u8>> {
    let length: usize = rows.values().map(|value| KEY_BYTES + size_of::<u16>() + value.len()).sum();
    let length = u16::try_from(length).ok()?;
    let mut frame = Vec::with_capacity(PAGE_BYTES);
    frame.extend([0; CHECKSUM_BYTES].into_iter().chain(lap).chain(length.to_be_bytes()));
    for (key, value) in rows {
        frame.extend(key);
        frame.extend(u16::try_from(value.len()).ok()?.to_be_bytes());
        frame.extend(value);
    }
    let (sum, summed) = frame.split_at_mut(CHECKSUM_BYTES);
    sum.copy_from_slice(&checksum(summed));
    frame.resize(frame.len().next_multiple_of(PAGE_BYTES), 0);
    Some(frame)
}

/// As many bytes as the first two say, and the rest.
fn counted(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = bytes.split_first_chunk()?;
    rest.split_at_checked(u16::from_be_bytes(*length).into())
}

/// The whole frame that `bytes` begin with: its lap, its rows and its size.
fn parse(bytes: &[u8]) -> Option<(Lap, Rows, usize)> {
    let (sum, summed) = bytes.split_first_chunk()?;
    let (lap, rest) = summed.split_first_chunk()?;
    let (mut body, behind) = counted(rest)?;
    if *sum != checksum(&summed[..summed.len() - behind.len()]) {
        return None;
    }
    let mut rows = Rows::new();
    while let Some((key, rest)) = body.split_first_chunk() {
        let (value, rest) = counted(rest)?;
        rows.insert(*key, value.to_vec());
        body = rest;
    }
    Some((*lap, rows, (bytes.len() - behind.len()).next_multiple_of(PAGE_BYTES)))
}

/// What was committed in `lap`. Only the last frame can have been torn, and nobody was told of that
/// one; any other that is not whole is damage.
pub(super) fn read(path: &Path, lap: &[u8]) -> Result<Rows, Failed> {
    let damage = |what| Err(Failed::Corrupt(format!("{FILE} {what}")));
    let mut bytes = vec![0; TAIL_BYTES];
    match File::open(path).and_then(|mut file| file.read_exact(&mut bytes)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return damage("is missing"),
        read => read.map_err(redb::StorageError::Io)?,
    }
    let (mut all, mut at) = (Rows::new(), 0);
    while let Some((of, rows, size)) = parse(&bytes[at..]) {
        match at {
            _ if of == lap => all.extend(rows),
            // Nothing of this lap was written, or the store is an older copy than the tail.
            0 => return Ok(all),
            _ => break,
        }
        at += size;
    }
    let mut later = (at..TAIL_BYTES).step_by(PAGE_BYTES).filter_map(|at| parse(&bytes[at..]));
    if later.any(|(of, ..)| of == lap) { damage("has a gap") } else { Ok(all) }
}
