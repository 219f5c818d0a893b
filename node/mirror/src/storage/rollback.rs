//! Returns a copy to a checkpoint by writing forward, so that its other checkpoints stay valid.

use std::io;

use super::blocks::{BLOCK, Checksum, REGION_BLOCKS, REGION_BYTES, blocks_of, runs};
use super::checkpoint::Checkpoint;
use super::copy::LocalCopy;

/// A region's checksums in the checkpoint, and the blocks that differ from those.
async fn differences(
    copy: &LocalCopy,
    checkpoint: &Checkpoint,
    region: u64,
) -> io::Result<(Vec<Checksum>, Vec<u64>)> {
    let (wanted, mut present) =
        (checkpoint.page(copy.layers(), region).await?, copy.checksums(region).await);
    if !present.iter().all(|checksum| checksum.is_settled()) {
        let blocks = copy.read(blocks_of(region)).await;
        present = blocks.iter().map(|block| block.found.unwrap_or(Checksum::UNKNOWN)).collect();
        // Links repair a damaged block that has not changed.
        for (own, (block, wanted)) in present.iter_mut().zip(blocks.iter().zip(&wanted)) {
            *own = if block.recorded == wanted.damaged() { *wanted } else { *own };
        }
    }
    let differing = blocks_of(region).zip(wanted.iter().zip(present));
    let numbers = differing.filter(|(_, (wanted, own))| *wanted != own).map(|(number, _)| number);
    let numbers = numbers.collect();
    Ok((wanted, numbers))
}

/// The regions that differ from the checkpoint. Fails unless the disk has space to restore them.
pub(crate) async fn plan(copy: &LocalCopy, checkpoint: &Checkpoint) -> io::Result<Vec<u64>> {
    let (mut regions, mut blocks) = (Vec::new(), 0);
    for region in 0..copy.size() / REGION_BYTES {
        let digest = copy.layers().digest(region).await;
        if !digest.is_settled() || digest != checkpoint.digest(region) {
            let (wanted, numbers) = differences(copy, checkpoint, region).await?;
            let has_data =
                |number: &&u64| wanted[(**number % REGION_BLOCKS) as usize] != Checksum::ZERO;
            // A block that becomes free is only saved for the other checkpoints.
            blocks += numbers.iter().filter(has_data).count().max(numbers.len().div_ceil(3)) as u64;
            regions.push(region);
        }
    }
    copy.layers().check_staging_space(blocks * BLOCK).await.map(|()| regions)
}

/// Call it in a transaction.
pub(crate) async fn stage(
    copy: &mut LocalCopy,
    checkpoint: &Checkpoint,
    regions: Vec<u64>,
) -> io::Result<()> {
    for region in regions {
        let (page, mut numbers) = differences(copy, checkpoint, region).await?;
        let index = |number: u64| (number - region * REGION_BLOCKS) as usize;
        let free =
            Vec::from_iter(numbers.extract_if(.., |own| page[index(*own)] == Checksum::ZERO));
        for run in runs(free, REGION_BLOCKS) {
            copy.clear(run).await?;
        }
        for run in runs(numbers, REGION_BLOCKS) {
            let bytes =
                checkpoint.read_saved(run.start, &page[index(run.start)..index(run.end)]).await?;
            copy.write(run.start * BLOCK, &bytes).await?;
        }
    }
    Ok(())
}
