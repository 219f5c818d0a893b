//! Replaces the primary's wrong and unreadable blocks with a replica's.
//!
//! Any copy's block is right if it matches the recorded checksum. Where that is unknown, or a crash
//! may have interrupted a write, so is the intact block of a copy with every acknowledged write.

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;

use gossip_core::id::NodeId;
use mirror_core::Millis;

use super::Source;
use crate::frames::{Frame, Kind};
use crate::storage::blocks::{BLOCK_BYTES, Block, Checksum};

/// How long a read waits for a replica that may have the block. After a site's power cut, the nodes
/// do not start at once.
const WAIT_FOR: Millis = 30_000;
const RETRY_AFTER: Millis = 200;

/// A block that no replica could supply is returned as it is. The caller must not use its content.
pub(crate) async fn read(source: &Source, numbers: Range<u64>) -> io::Result<Vec<Block>> {
    let mut blocks = source.volume().read_copy().await?.read(numbers).await;
    let deadline = source.volume().host().now() + WAIT_FOR;
    for block in blocks.iter_mut().filter(|block| !block.is_intact()) {
        // Only the first read of a block waits for a replica that is not in sync.
        let is_alone =
            source.volume().status()?.record.is_some_and(|record| record.in_sync.len() == 1);
        let has_waited = block.recorded.is_damaged() && is_alone;
        repair(source, block.number, if has_waited { source.began + WAIT_FOR } else { deadline })
            .await?;
        *block = source.volume().read_copy().await?.block(block.number).await?;
    }
    Ok(blocks)
}

/// Afterwards no block is suspect.
pub(crate) async fn repair_all(source: &Source) -> io::Result<()> {
    let mut next = source.volume().read_copy().await?.next_flagged(0);
    while let Some(number) = next {
        repair(source, number, source.began + WAIT_FOR).await?;
        next = source.volume().read_copy().await?.next_flagged(number + 1);
    }
    Ok(())
}

async fn repair(source: &Source, number: u64, deadline: Millis) -> io::Result<()> {
    let volume = source.volume();
    let recorded = {
        let mut copy = source.writer.lock().await?;
        volume.check(copy.check(number..number + 1).await)?;
        copy.checksum(number).await
    };
    if !recorded.is_flagged() {
        return Ok(());
    }
    let content = fetch(source, number, recorded, deadline).await?;
    let mut copy = source.writer.lock().await?;
    let result = match content {
        _ if copy.checksum(number).await != recorded => Ok(()),
        Some(content) => copy.put(number, &content).await,
        // Once a task has seen this content, it must not change back.
        None if recorded.is_suspect() => {
            let checksum = match copy.block(number).await?.found {
                None => recorded.damaged(),
                Some(found) if recorded.is_interrupted() => found,
                Some(_) => Checksum::UNEXPLAINED,
            };
            copy.set_checksum(number, checksum).await
        }
        None => Ok(()),
    };
    volume.check(result)
}

async fn fetch(
    source: &Source,
    number: u64,
    recorded: Checksum,
    deadline: Millis,
) -> io::Result<Option<Vec<u8>>> {
    let (volume, mut asked) = (source.volume(), BTreeSet::new());
    loop {
        source.writer.check()?;
        let (status, mut is_awaited) = (volume.status()?, false);
        let record = status.record.ok_or_else(crate::fenced)?;
        for node in &record.holders - &asked {
            if node == record.primary {
                continue;
            }
            let Ok((content, is_trusted)) = ask(source, node, number).await else {
                let was_heard = status.silence.get(&node).is_some_and(|time| *time < WAIT_FOR);
                is_awaited |= was_heard || volume.host().now() < source.began + WAIT_FOR;
                continue;
            };
            let takes_any = is_trusted && (recorded.is_suspect() || !recorded.is_known());
            if content.len() == BLOCK_BYTES
                && (takes_any || Checksum::of(volume.id, &content) == recorded.plain())
            {
                return Ok(Some(content));
            }
            asked.insert(node);
        }
        if !is_awaited || volume.host().now() >= deadline {
            return Ok(None);
        }
        volume.host().sleep(RETRY_AFTER).await;
    }
}

/// The replica's block, which is empty if it has no intact one, and whether the replica is trusted.
async fn ask(source: &Source, node: NodeId, number: u64) -> io::Result<(Vec<u8>, bool)> {
    let mut stream = source.stream().await;
    let connection = stream.to(node)?;
    let (reply, is_trusted) =
        (connection.ask(Frame::new(Kind::Fetch, number)).await?, connection.is_trusted);
    drop(stream);
    Ok((reply.within(source.volume().host(), WAIT_FOR).await?.1, is_trusted))
}
