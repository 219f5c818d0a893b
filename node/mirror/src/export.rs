//! The primary's copy, or a snapshot of it, as a block device.
//!
//! Without a lease, an export's requests wait. It fails for good once the volume has another primary or
//! is closed, because its file system has then lost a write. A damaged block fails only its own reads
//! and partial writes, until it is repaired or overwritten whole.

use std::io;
use std::sync::Arc;

use crate::Volume;
use crate::source::{Source, repair};
use crate::storage::blocks::{BLOCK, BLOCK_BYTES, Block, covering, partly_covered};
use crate::storage::checkpoint::damaged_block;
use crate::storage::copy::beyond_end;
use crate::storage::snapshot::Snapshot;

pub trait Blocks: Send + Sync + 'static {
    fn size(&self) -> u64;
    /// Whether every request fails from now on.
    fn has_ended(&self) -> bool {
        false
    }

    /// It is fastest if the buffer's address is a multiple of 4 KiB.
    fn read(&self, offset: u64, buffer: &mut [u8]) -> impl Future<Output = io::Result<()>> + Send;
    fn write(&self, offset: u64, bytes: &[u8]) -> impl Future<Output = io::Result<()>> + Send;
    /// The range reads as zeros afterwards. It may be `Unsupported`.
    fn discard(&self, offset: u64, length: u64) -> impl Future<Output = io::Result<()>> + Send;
    fn flush(&self) -> impl Future<Output = io::Result<()>> + Send;
}

fn is_aligned(offset: u64, length: u64) -> bool {
    offset.is_multiple_of(BLOCK) && length.is_multiple_of(BLOCK)
}

/// Cuts a request's bytes out of the blocks that cover it.
fn trim(blocks: &[u8], offset: u64, buffer: &mut [u8]) -> io::Result<()> {
    let start = (offset % BLOCK) as usize;
    buffer.copy_from_slice(blocks.get(start..start + buffer.len()).ok_or_else(beyond_end)?);
    Ok(())
}

pub struct Export {
    source: Arc<Source>,
    number: u64,
}

impl std::fmt::Debug for Export {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Export").field(self.source.volume()).finish()
    }
}

impl Export {
    /// Ends any earlier export.
    pub fn begin(volume: Arc<Volume>) -> io::Result<Self> {
        volume.begin_export().map(|(source, number)| Self { source, number })
    }

    async fn await_lease(&self) -> io::Result<()> {
        self.source.volume().await_export(self.number, None).await
    }
}

impl Drop for Export {
    fn drop(&mut self) {
        self.source.volume().end_export(self.number);
    }
}

impl Blocks for Export {
    fn has_ended(&self) -> bool {
        self.source.volume().check_export(self.number).is_err()
    }

    fn size(&self) -> u64 {
        self.source.volume().summary().size
    }

    async fn read(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.await_lease().await?;
        let numbers = covering(offset, buffer.len());
        if is_aligned(offset, buffer.len() as u64) {
            let copy = self.source.volume().read_copy().await?;
            if copy.read_intact(numbers.clone(), buffer).await {
                drop(copy);
                return self.await_lease().await;
            }
        }
        let blocks = repair::read(&self.source, numbers).await?;
        self.await_lease().await?;
        match blocks.iter().find(|block| !block.is_intact()) {
            Some(block) => Err(damaged_block(block.number)),
            None => {
                trim(&Vec::from_iter(blocks.iter().map(Block::content)).concat(), offset, buffer)
            }
        }
    }

    async fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.await_lease().await?;
        for number in partly_covered(offset, bytes.len()) {
            repair::read(&self.source, number..number + 1).await?;
        }
        self.source.write(self.number, offset, bytes).await
    }

    async fn discard(&self, offset: u64, length: u64) -> io::Result<()> {
        if !is_aligned(offset, length) {
            return Err(io::ErrorKind::Unsupported.into());
        }
        let mut rest = offset / BLOCK..offset.saturating_add(length) / BLOCK;
        loop {
            self.await_lease().await?;
            let used = self.source.volume().read_copy().await?.next_used(rest.clone()).await;
            let Some(part) = used else { return Ok(()) };
            rest.start = part.end;
            self.source.discard(self.number, part).await?;
        }
    }

    async fn flush(&self) -> io::Result<()> {
        self.await_lease().await?;
        let flush = self.source.begin_flush().await?;
        self.source.volume().await_export(self.number, Some(flush.number)).await?;
        self.source.acknowledge(flush);
        Ok(())
    }
}

/// It never returns a wrong block. Writes change only the snapshot: mounting it replays its journal.
pub struct SnapshotExport {
    volume: Arc<Volume>,
    snapshot: Arc<Snapshot>,
}

impl std::fmt::Debug for SnapshotExport {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("SnapshotExport").field(&self.volume).finish()
    }
}

impl SnapshotExport {
    /// Ends any earlier snapshot.
    pub async fn begin(volume: Arc<Volume>) -> io::Result<Self> {
        Ok(Self { snapshot: volume.begin_snapshot().await?, volume })
    }

    async fn whole_blocks(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let numbers = covering(offset, length);
        if numbers.end > self.size() / BLOCK {
            return Err(beyond_end());
        }
        let blocks = match self.volume.source() {
            Some(source) => repair::read(&source, numbers).await?,
            None => self.volume.read_copy().await?.read(numbers).await,
        };
        self.snapshot.content(blocks).await
    }

    async fn overwrite(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut whole = self.whole_blocks(offset, bytes.len()).await?;
        whole[(offset % BLOCK) as usize..][..bytes.len()].copy_from_slice(bytes);
        for (number, content) in (offset / BLOCK..).zip(whole.chunks(BLOCK_BYTES)) {
            self.snapshot.write(number, content).await?;
        }
        Ok(())
    }

    /// A file system that has had an error can hide files from the backup.
    async fn or_fail<T>(&self, result: io::Result<T>) -> io::Result<T> {
        if let Err(error) = &result {
            self.snapshot.checkpoint.fail(&error.to_string()).await;
        }
        result
    }
}

impl Blocks for SnapshotExport {
    fn size(&self) -> u64 {
        self.snapshot.checkpoint.size()
    }

    async fn read(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        trim(&self.or_fail(self.whole_blocks(offset, buffer.len()).await).await?, offset, buffer)
    }

    async fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.or_fail(self.overwrite(offset, bytes).await).await
    }

    async fn discard(&self, _: u64, _: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// A snapshot does not outlive the daemon.
    async fn flush(&self) -> io::Result<()> {
        Ok(())
    }
}
