//! What a journal holds, proven before anything is written to it.
//!
//! Must never: change a byte. What is refused stays as it was, for whoever can make sense of it.

use std::fs::File;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

use gossip_core::codec;
use gossip_core::id::NodeId;
use redb::{Database, ReadableDatabase as _, ReadableTable as _};

use super::tail::{self, Rows};
use super::{BATCHES, Contents, FORMAT, FORMAT_WHOLE, LAP, META, REJECTED, RESCUED, builder};
use crate::store::encoding;
use crate::store::journal_error::{Failed, JournalError};

/// All of it, and what of that is in the tail alone.
pub(super) fn inspect(path: &Path, node: NodeId) -> Result<(Contents, Rows), JournalError> {
    let io = |source| JournalError::Io { path: path.to_owned(), source };
    let file = File::open(path).map_err(io)?;
    if file.metadata().map_err(io)?.len() == 0 {
        return Err(Failed::Corrupt("it is empty".into()).at(path));
    }
    let overlay = crate::store::overlay::Overlay::new(file).map_err(io)?;
    // The store may panic on a file that it did not write.
    catch_unwind(AssertUnwindSafe(|| {
        let store = builder().set_check_integrity_on_open(true).create_with_backend(overlay)?;
        contents(&store, path, node)
    }))
    .unwrap_or_else(|_panic| Err(Failed::Corrupt("the store cannot make sense of it".into())))
    .map_err(|failed| failed.at(path))
}

fn contents(store: &Database, path: &Path, node: NodeId) -> Result<(Contents, Rows), Failed> {
    let transaction = store.begin_read()?;
    let meta = transaction.open_table(META)?;
    let missing = |what: &str| Failed::Corrupt(format!("its {what} is missing"));
    let format = meta.get("format")?.ok_or_else(|| missing("format"))?;
    let format = format.value().try_into().map(u32::from_be_bytes);
    match format {
        Ok(FORMAT | FORMAT_WHOLE) => {}
        Ok(newer) if newer > FORMAT => return Err(Failed::Newer(newer)),
        _ => return Err(missing("format")),
    }
    let owner = meta.get("node")?.ok_or_else(|| missing("node"))?;
    let owner = owner.value().try_into().map(NodeId::new).map_err(|_length| missing("node"))?;
    if owner != node {
        return Err(Failed::OtherNode { theirs: owner, ours: node });
    }
    let mut contents = Contents::default();
    if let Some(start) = meta.get("start")? {
        let start = start.value().try_into().map_err(|_length| missing("start counter"))?;
        contents.start = u64::from_be_bytes(start);
    }
    contents.is_rescued = meta.get(RESCUED)?.is_some();
    if let Some(membership) = meta.get("membership")? {
        contents.membership = Some(codec::from_cbor(membership.value())?);
    }
    for entry in transaction.open_table(BATCHES)?.iter()? {
        let (key, value) = entry?;
        contents.batches.push(encoding::decode(key.value(), value.value())?);
    }
    for entry in transaction.open_table(REJECTED)?.iter()? {
        let (key, reason) = entry?;
        let name = encoding::parse_key(key.value()).ok_or_else(|| missing("key"))?;
        contents.rejected.insert(name, reason.value().to_owned());
    }
    let rows = meta.get(LAP)?.map(|lap| tail::read(&path.with_file_name(tail::FILE), lap.value()));
    let rows = rows.transpose()?.unwrap_or_default();
    for (key, value) in &rows {
        contents.batches.push(encoding::decode(key, value)?);
    }
    contents.batches.sort_by_key(|batch| (batch.log, batch.first));
    Ok((contents, rows))
}
