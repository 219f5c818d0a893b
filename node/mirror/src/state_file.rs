//! Keeps a volume's votes and record on disk, also while the disk is full.
//!
//! The file has two fixed slots, which are overwritten in turn. A slot is a SHA-256 hash, a length
//! and CBOR. A torn write leaves the other slot, and nothing was sent that depends on the torn one.

use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::Path;

use gossip_core::id::{ContentHash, NodeId};
use serde::{Deserialize, Serialize};

use crate::frames::{read_value, write_value};
use crate::image::Image;
use crate::store::{fingerprint, sync_directory};

type Stored = mirror_core::Stored<NodeId>;

const FORMAT: u32 = 1;
const SLOT_BYTES: usize = 16 << 10;
const HASH_BYTES: usize = 32;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Header {
    format: u32,
    sequence: u64,
    node: NodeId,
    /// The fingerprints of this file and of the image.
    own: u64,
    pub(crate) image: Option<u64>,
    /// When this node last started to verify the copies, in Unix seconds.
    pub(crate) verified: u64,
    /// The image has every write that its primary sent before this checkpoint.
    pub(crate) checkpoint: Option<u64>,
}

#[derive(Debug)]
pub(crate) struct StateFile {
    file: File,
    pub(crate) header: Header,
}

impl StateFile {
    /// The state has a new incarnation unless both files are the ones that it was written with, and an
    /// in-sync image is whole. A damaged primary would otherwise overwrite its replicas.
    pub(crate) fn open(
        directory: &Path,
        node: NodeId,
        image: Option<&Image>,
    ) -> io::Result<(Self, Stored)> {
        let file = File::options()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .open(directory.join("state"))?;
        let mut slots = vec![0; 2 * SLOT_BYTES];
        if file.metadata()?.len() < slots.len() as u64 {
            file.write_all_at(&slots, 0)?;
            file.sync_all()?;
            sync_directory(directory)?;
        }
        file.read_exact_at(&mut slots, 0)?;
        let intact = slots
            .chunks(SLOT_BYTES)
            .map(|slot| slot.split_at(HASH_BYTES))
            .filter(|(hash, rest)| ContentHash::of(rest).as_bytes() == *hash);
        let found = intact
            .map(|(_, mut rest)| read_value(&mut rest))
            .collect::<io::Result<Vec<(Header, Stored)>>>()?;
        let mut header = Header {
            format: FORMAT,
            sequence: 0,
            node,
            own: fingerprint(&file)?,
            image: image.map(Image::fingerprint),
            verified: crate::unix_seconds(),
            checkpoint: None,
        };
        let mut stored = Stored::new(rand::random(), None);
        match found.into_iter().max_by_key(|(header, _)| header.sequence) {
            Some((old, _)) if old.format > FORMAT => {
                return Err(io::Error::other("a newer version wrote its state; upgrade this node"));
            }
            // The host was removed and has joined again. No record names it, yet it may have the last copy.
            Some((old, _)) if old.node != node => {
                (header.sequence, stored.is_diverged) = (old.sequence, true)
            }
            Some((old, kept)) => {
                let is_in_sync = kept
                    .record
                    .as_ref()
                    .is_some_and(|record| record.is_in_sync(node, kept.incarnation));
                let is_whole = image.map_or(Ok(false), Image::has_file_system)?;
                let is_same = old.own == header.own
                    && (old.image.is_none() || old.image == header.image)
                    && (is_whole || !is_in_sync);
                let incarnation = if is_same { kept.incarnation } else { stored.incarnation };
                (header.sequence, header.verified, stored) = (old.sequence, old.verified, kept);
                (stored.incarnation, header.checkpoint) = (incarnation, old.checkpoint);
            }
            // Nothing says what the image contains.
            None => stored.is_diverged = true,
        }
        stored.is_diverged &= image.is_some();
        let mut opened = Self { file, header };
        opened.save(&stored).map(|()| (opened, stored))
    }

    pub(crate) fn save(&mut self, stored: &Stored) -> io::Result<()> {
        self.header.sequence += 1;
        let mut slot = vec![0; SLOT_BYTES];
        let (hash, rest) = slot.split_at_mut(HASH_BYTES);
        write_value(&mut &mut *rest, &(self.header, stored))?;
        hash.copy_from_slice(ContentHash::of(rest).as_bytes());
        self.file.write_all_at(&slot, self.header.sequence % 2 * SLOT_BYTES as u64)?;
        self.file.sync_data()
    }

    pub(crate) fn is_deleted(&self) -> io::Result<bool> {
        Ok(self.file.metadata()?.nlink() == 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId::new([1; 32]);

    #[test]
    fn the_copy_of_a_former_identity_has_diverged() -> io::Result<()> {
        let directory = tempfile::tempdir()?;
        let (path, image) = (directory.path(), Image::create(directory.path(), 1 << 20)?);
        StateFile::open(path, NODE, Some(&image))?.0.save(&Stored::new(7, None))?;
        assert!(!StateFile::open(path, NODE, Some(&image))?.1.is_diverged);
        assert!(StateFile::open(path, NodeId::new([2; 32]), Some(&image))?.1.is_diverged);
        Ok(())
    }

    #[test]
    fn a_torn_write_leaves_the_previous_state() -> io::Result<()> {
        let directory = tempfile::tempdir()?;
        let (mut file, first) = StateFile::open(directory.path(), NODE, None)?;
        file.save(&Stored::new(7, None))?;
        file.file.write_all_at(b"torn", 40)?;
        assert_eq!(StateFile::open(directory.path(), NODE, None)?.1, first);
        Ok(())
    }

    #[test]
    fn a_missing_or_restored_file_means_a_new_incarnation() -> io::Result<()> {
        let directory = tempfile::tempdir()?;
        let (path, image) = (directory.path(), Image::create(directory.path(), 1 << 20)?);
        let open = |image| StateFile::open(path, NODE, image).map(|(_, stored)| stored.incarnation);
        let first = open(Some(&image))?;
        assert_eq!(open(Some(&image))?, first);
        std::fs::copy(path.join("state"), path.join("copy"))?;
        std::fs::rename(path.join("copy"), path.join("state"))?;
        let second = open(Some(&image))?;
        assert_ne!(second, first);
        assert_ne!(open(None)?, second);
        Ok(())
    }
}
