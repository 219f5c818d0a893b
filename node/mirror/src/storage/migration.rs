//! Takes over the files that a daemon of 0.2.0 has left beside an image. It can be repeated.

use std::io;

use super::disk::{Directory, File};
use crate::frames::{Frame, HEAD_BYTES};

/// The frames of a resync that was committed, but perhaps not applied.
const STAGED: &str = "resync.log";
pub(super) const FILES: [&str; 3] = [STAGED, "resync.partial", "seal"];

pub(super) async fn migrate(directory: &Directory, image: &File) -> io::Result<()> {
    if directory.exists(STAGED).await? {
        let log = directory.open(STAGED).await?;
        let (mut at, end) = (0, log.metadata().await?.length);
        while at < end {
            let start = at + HEAD_BYTES as u64;
            let (_, offset, length) = Frame::parse_head(&log.read(at..start).await?)?;
            at = start + length as u64;
            image.write(offset, &log.read(start..at).await?).await?;
        }
        image.sync().await?;
    }
    directory.remove(&FILES).await
}
