//! The few fields of ext4's superblock that the daemon reads. Each function takes an image's first block.

const START: usize = 1024;
const MAGIC: [u8; 2] = [0x53, 0xef];

/// The size of the file system, if there is one.
pub(crate) fn file_system_bytes(block: &[u8]) -> Option<u64> {
    let fields = block.get(START..START + 0x3a).filter(|fields| fields.ends_with(&MAGIC))?;
    Some(u64::from(u32::from_le_bytes(*fields[4..].first_chunk()?)) * super::blocks::BLOCK)
}

/// Whether the kernel has recorded an error, so that the file system needs a full check.
pub(crate) fn has_errors(block: &[u8]) -> bool {
    let (state, count) = (block[START + 0x3a], &block[START + 0x194..][..4]);
    state & 2 != 0 || count != [0; 4]
}

/// Whether the block has nothing but a superblock that matches its own checksum.
pub(crate) fn is_valid(block: &[u8]) -> bool {
    const CRC32C: crc::Crc<u32> = crc::Crc::<u32>::new(&crc::CRC_32_ISCSI);
    let (fields, checksum) = block[START..2 * START].split_at(START - 4);
    (!CRC32C.checksum(fields)).to_le_bytes() == checksum
        && block[..START].iter().chain(&block[2 * START..]).all(|byte| *byte == 0)
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use super::*;

    #[test]
    fn the_first_block_of_a_new_file_system_is_valid_until_any_byte_changes() -> std::io::Result<()>
    {
        let (mut image, mut block) = (tempfile::NamedTempFile::new()?, [0; 4096]);
        image.as_file().set_len(64 << 20)?;
        crate::mounts::format(image.path(), false)?;
        image.read_exact(&mut block)?;
        assert_eq!((is_valid(&block), file_system_bytes(&block)), (true, Some(64 << 20)));
        for index in 0..block.len() {
            let mut changed = block;
            changed[index] ^= 1;
            assert!(!is_valid(&changed));
        }
        Ok(())
    }
}
