//! Which record was being read when the agent died, so that none kills it for ever.
//!
//! ```text
//! touch ─▶ read, learn ─▶ let go        a start that finds one touched counts that
//!                                       twice the same one: it is refused unread
//! ```
//!
//! The quarantine catches what panics, but nobody catches an overflowing stack or a lack of
//! memory; the peers would send the same record again after each start, or the journal has it.
//! The file outlives the process, which is all that is asked of it: it is never synced, and lost
//! marks only mean one crash more. A journal is read in one go, with one mark for all of it, and
//! record by record only after that failed.

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;

use gossip_core::id::ContentHash;

/// The file's name within the data directory.
const FILE: &str = "suspects";

/// So many crashes are no accident.
const CRASHES_MAX: u8 = 2;

/// The most records that are remembered: no more than a few ever crash anything.
const SUSPECTS_MAX: usize = 64;

const HASH_BYTES: usize = ContentHash::LENGTH;
const ENTRY_BYTES: usize = HASH_BYTES + 1;

/// Nothing is being read.
const NOTHING: [u8; HASH_BYTES] = [0; HASH_BYTES];

/// A whole journal is being read.
const MANY: [u8; HASH_BYTES] = [0xff; HASH_BYTES];

/// The mark, and what crashed this agent before.
#[derive(Debug, Default)]
pub(crate) struct Suspects {
    /// `None` where nothing is to outlive this process.
    file: Option<File>,
    crashes: BTreeMap<ContentHash, u8>,
    /// The last start died while it read the journal, or a record.
    is_wary: bool,
    reads_many: bool,
}

impl Suspects {
    /// What was noted in a data directory; from now on it is noted there.
    pub(crate) fn open(data: &Path) -> io::Result<Self> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(false).mode(0o600);
        let file = options.open(data.join(FILE))?;
        let mut bytes = vec![0; HASH_BYTES + SUSPECTS_MAX * ENTRY_BYTES];
        let length = file.read_at(&mut bytes, 0)?;
        bytes.truncate(length);
        let (touched, entries) = bytes.split_at_checked(HASH_BYTES).unwrap_or_default();
        let entries = entries.as_chunks::<ENTRY_BYTES>().0.iter().filter_map(|entry| {
            let (hash, count) = entry.split_at(HASH_BYTES);
            Some((ContentHash::new(hash.try_into().ok()?), *count.first()?))
        });
        let mut suspects = Self { crashes: entries.collect(), ..Self::default() };
        suspects.is_wary = !touched.is_empty() && touched != NOTHING;
        if let Ok(hash) = <[u8; HASH_BYTES]>::try_from(touched)
            && ![NOTHING, MANY].contains(&hash)
        {
            suspects.blame(ContentHash::new(hash));
            suspects.write(&file)?;
        }
        suspects.file = Some(file);
        Ok(suspects)
    }

    fn blame(&mut self, hash: ContentHash) {
        let count = self.crashes.entry(hash).or_default();
        *count = count.saturating_add(1);
        if self.crashes.len() > SUSPECTS_MAX {
            let least = self.crashes.iter().filter(|(it, _)| **it != hash).min_by_key(|(_, n)| **n);
            let least = least.map(|(hash, _)| *hash);
            least.map(|hash| self.crashes.remove(&hash));
        }
    }

    fn write(&self, file: &File) -> io::Result<()> {
        let entries = self.crashes.iter().flat_map(|(hash, count)| {
            hash.as_bytes().iter().copied().chain([*count]).collect::<Vec<_>>()
        });
        let bytes: Vec<u8> = NOTHING.into_iter().chain(entries).collect();
        file.write_all_at(&bytes, 0)?;
        file.set_len(bytes.len() as u64)
    }

    /// Whether records are better read one by one now.
    pub(crate) fn is_wary(&self) -> bool {
        self.is_wary
    }

    /// Whether this record crashed the agent too often to be read again.
    pub(crate) fn is_refused(&self, hash: &ContentHash) -> bool {
        self.crashes.get(hash).is_some_and(|count| *count >= CRASHES_MAX)
    }

    /// This record is about to be read.
    pub(crate) fn touch(&self, hash: &ContentHash) {
        if !self.reads_many {
            self.mark(hash.as_bytes());
        }
    }

    /// A whole journal is about to be read, or was.
    pub(crate) fn touch_many(&mut self, reads_many: bool) {
        self.reads_many = reads_many;
        self.mark(if reads_many { &MANY } else { &NOTHING });
    }

    /// What was touched has been read.
    pub(crate) fn let_go(&self) {
        if !self.reads_many {
            self.mark(&NOTHING);
        }
    }

    /// A disk that does not take it is no reason to stop: only a crash would want it.
    fn mark(&self, bytes: &[u8; HASH_BYTES]) {
        if let Some(Err(error)) = self.file.as_ref().map(|file| file.write_all_at(bytes, 0)) {
            tracing::debug!(%error, "cannot note which record is read");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_that_is_there_at_two_crashes_is_refused_and_no_other() {
        let dir = tempfile::tempdir().expect("a directory");
        let open = || Suspects::open(dir.path()).expect("opens");
        let [bad, good] = [b"bad", b"fit"].map(|name| ContentHash::of(name));
        let suspects = open();
        assert!(!suspects.is_wary());
        suspects.touch(&good);
        suspects.let_go();
        for crashes in 0..2 {
            let suspects = open();
            assert_eq!((suspects.is_refused(&bad), suspects.is_wary()), (false, crashes > 0));
            suspects.touch(&good);
            suspects.touch(&bad);
        }
        for _ in 0..2 {
            let suspects = open();
            assert!(suspects.is_refused(&bad) && !suspects.is_refused(&good));
        }
        assert!(!open().is_wary(), "nothing happened since");
    }

    #[test]
    fn a_crash_in_the_midst_of_many_blames_none_and_makes_wary() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut suspects = Suspects::open(dir.path()).expect("opens");
        suspects.touch_many(true);
        suspects.touch(&ContentHash::of(b"one of them"));
        drop(suspects);
        let mut suspects = Suspects::open(dir.path()).expect("opens");
        assert!(suspects.is_wary() && suspects.crashes.is_empty());
        suspects.touch_many(false);
        assert!(!Suspects::open(dir.path()).expect("opens").is_wary());
    }

    #[test]
    fn no_more_are_remembered_than_fit_and_those_that_count_stay() {
        let dir = tempfile::tempdir().expect("a directory");
        let bad = ContentHash::of(b"bad");
        let crash = |hash: &ContentHash| Suspects::open(dir.path()).expect("opens").touch(hash);
        crash(&bad);
        crash(&bad);
        (0..SUSPECTS_MAX * 2).for_each(|n| crash(&ContentHash::of(&n.to_be_bytes())));
        let suspects = Suspects::open(dir.path()).expect("opens");
        assert_eq!(suspects.crashes.len(), SUSPECTS_MAX);
        assert!(suspects.is_refused(&bad));
    }
}
