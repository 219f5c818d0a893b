//! Keeps a volume's votes and record on disk, also while the disk is full.
//!
//! The file has two fixed slots. A slot is a SHA-256 hash, a length and CBOR. A torn write leaves the
//! other slot, and nothing was sent that depends on the torn one. That is then overwritten too, so
//! that damage to one slot loses nothing.

use std::io;

use gossip_core::id::{ContentHash, NodeId};
use serde::{Deserialize, Serialize};

use super::blocks::BLOCK;
use super::disk::{Directory, File};
use super::superblock;
use crate::frames::{read_value, write_value};

pub(crate) type Stored = mirror_core::Stored<NodeId>;

pub(crate) const FORMAT: u32 = 1;
const SLOT_BYTES: u64 = 16 << 10;
const HASH_BYTES: usize = 32;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Header {
    format: u32,
    sequence: u64,
    node: NodeId,
    /// The fingerprints of this file and of the image.
    own: u64,
    pub(crate) image: Option<u64>,
    /// When this node last scrubbed its copy, in Unix seconds.
    pub(crate) verified: u64,
    /// A daemon of 0.2.0 drops this field, so its writes never go unnoticed by the checksums.
    #[serde(default)]
    pub(crate) has_checksums: bool,
    /// How many blocks were repaired, and when the last one was, in Unix seconds.
    #[serde(default)]
    pub(crate) repairs: (u64, u64),
}

pub(crate) struct StateFile {
    pub(crate) file: File,
    sequence: u64,
}

/// Whether it has a superblock, and all the blocks that this counts. A bad sector can be repaired,
/// and with `repairs` so can a wrong one.
async fn is_whole(image: &File, length: u64, repairs: bool) -> bool {
    let fits = |block: Vec<u8>| {
        superblock::file_system_bytes(&block).is_some_and(|bytes| bytes <= length)
            || (repairs && !superblock::is_valid(&block))
    };
    length >= BLOCK && image.read(0..BLOCK).await.map_or(true, fits)
}

impl StateFile {
    /// The state has a new incarnation unless both files are the ones that it was written with, and an
    /// in-sync image is whole. It must be saved before it is used.
    pub(crate) async fn open(
        directory: &Directory,
        node: NodeId,
        image: Option<&File>,
    ) -> io::Result<(Self, Header, Stored)> {
        let file = directory.reopen("state").await?;
        let own = file.metadata().await?;
        if own.length < 2 * SLOT_BYTES {
            file.allocate(2 * SLOT_BYTES).await?;
            directory.sync().await?;
        }
        let (mut found, mut failure) = (Vec::<(u64, (Header, Stored))>::new(), None);
        for index in 0..2 {
            match file.read(index * SLOT_BYTES..(index + 1) * SLOT_BYTES).await {
                Ok(slot) => {
                    let (hash, mut rest) = slot.split_at(HASH_BYTES);
                    if ContentHash::of(rest).as_bytes() == hash {
                        found.push((index, read_value(&mut rest)?));
                    }
                }
                Err(error) => failure = Some(error),
            }
        }
        failure.filter(|_| found.is_empty()).map_or(Ok(()), Err)?;
        let newest = found.into_iter().max_by_key(|(_, (header, _))| header.sequence);
        // The next write must go to the other slot.
        let sequence =
            newest.as_ref().map_or(0, |(index, (old, _))| old.sequence / 2 * 2 + 2 + index);
        let mut header = Header {
            format: FORMAT,
            sequence,
            node,
            own: own.fingerprint,
            image: None,
            verified: directory.host().unix_seconds(),
            has_checksums: false,
            repairs: (0, 0),
        };
        let mut has_file_system = false;
        if let Some(image) = image {
            let found = image.metadata().await?;
            // With one voter, no replica could take over.
            let repairs = newest.as_ref().is_some_and(|(_, (old, kept))| {
                old.has_checksums && kept.record.as_ref().is_some_and(|own| own.voters.len() == 1)
            });
            (header.image, has_file_system) =
                (Some(found.fingerprint), is_whole(image, found.length, repairs).await);
        }
        let mut stored = Stored::new(directory.host().random(), None);
        match newest.map(|(_, slot)| slot) {
            Some((old, _)) if old.format > FORMAT => {
                return Err(io::Error::other("a newer version wrote its state; upgrade this node"));
            }
            // The host was removed and has joined again. No record names it, yet it may have the last copy.
            Some((old, _)) if old.node != node => {
                (header.has_checksums, stored.is_diverged) = (old.has_checksums, true)
            }
            Some((old, kept)) => {
                let is_in_sync = kept
                    .record
                    .as_ref()
                    .is_some_and(|record| record.is_in_sync(node, kept.incarnation));
                let is_same = old.own == header.own
                    && (old.image.is_none() || old.image == header.image)
                    && (has_file_system || !is_in_sync);
                let incarnation = if is_same { kept.incarnation } else { stored.incarnation };
                (header.repairs, header.verified, stored) = (old.repairs, old.verified, kept);
                (stored.incarnation, header.has_checksums) = (incarnation, old.has_checksums);
            }
            // Nothing says what the image contains.
            None => stored.is_diverged = true,
        }
        stored.is_diverged &= image.is_some();
        Ok((Self { file, sequence }, header, stored))
    }

    pub(crate) async fn save(&mut self, header: Header, stored: &Stored) -> io::Result<()> {
        self.sequence += 1;
        let mut slot = vec![0; SLOT_BYTES as usize];
        let (hash, rest) = slot.split_at_mut(HASH_BYTES);
        write_value(&mut &mut *rest, &(Header { sequence: self.sequence, ..header }, stored))?;
        hash.copy_from_slice(ContentHash::of(rest).as_bytes());
        for index in [self.sequence % 2, (self.sequence + 1) % 2] {
            self.file.write(index * SLOT_BYTES, &slot).await?;
            self.file.sync().await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt as _;
    use std::path::Path;

    use super::*;
    use crate::daemon::system::{System, block_on};
    use crate::storage::IMAGE;

    const NODE: NodeId = NodeId::new([1; 32]);

    /// Returns the state that it finds, and saves that or `next`.
    fn open(
        path: &Path,
        node: NodeId,
        has_image: bool,
        next: Option<Stored>,
    ) -> io::Result<Stored> {
        block_on(async {
            let directory = System::directory(path)?;
            let image = has_image.then_some(directory.open(IMAGE).await?);
            let (mut file, header, stored) =
                StateFile::open(&directory, node, image.as_ref()).await?;
            file.save(header, next.as_ref().unwrap_or(&stored)).await.map(|()| stored)
        })
    }

    #[test]
    fn the_copy_of_a_former_identity_has_diverged() -> io::Result<()> {
        let directory = tempfile::tempdir()?;
        open(directory.path(), NODE, true, Some(Stored::new(7, None)))?;
        assert!(!open(directory.path(), NODE, true, None)?.is_diverged);
        assert!(open(directory.path(), NodeId::new([2; 32]), true, None)?.is_diverged);
        Ok(())
    }

    #[test]
    fn a_torn_or_damaged_slot_leaves_the_last_saved_state() -> io::Result<()> {
        let directory = tempfile::tempdir()?;
        for (incarnation, slot) in [(1, 0), (2, 0), (3, 1), (4, 1)] {
            open(directory.path(), NODE, false, Some(Stored::new(incarnation, None)))?;
            let file = std::fs::File::options().write(true).open(directory.path().join("state"))?;
            file.write_all_at(b"torn", slot * SLOT_BYTES + 40)?;
            assert_eq!(open(directory.path(), NODE, false, None)?.incarnation, incarnation);
        }
        Ok(())
    }

    #[test]
    fn a_missing_or_restored_file_means_a_new_incarnation() -> io::Result<()> {
        let directory = tempfile::tempdir()?;
        let path = directory.path();
        let open = |has_image| open(path, NODE, has_image, None).map(|stored| stored.incarnation);
        let first = open(true)?;
        assert_eq!(open(true)?, first);
        std::fs::copy(path.join("state"), path.join("copy"))?;
        std::fs::rename(path.join("copy"), path.join("state"))?;
        let second = open(true)?;
        assert_ne!(second, first);
        assert_ne!(open(false)?, second);
        Ok(())
    }
}
