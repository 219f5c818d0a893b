//! A copy of the journal as it is at one moment, made while the agent writes on.
//!
//! The store keeps what a reader sees until it is done, so nobody waits for the copy. Its file
//! is whole or not there.

use std::path::Path;

use redb::{Key, ReadTransaction, ReadableTable as _, TableDefinition, Value, WriteTransaction};

use crate::store::journal::{self, BATCHES, META, REJECTED};
use crate::store::journal_error::{Failed, JournalError};

/// Writes what `from` sees to `to`, for nobody but the owner to read.
pub(crate) fn write(from: &ReadTransaction, to: &Path) -> Result<(), JournalError> {
    journal::make(to, |to| {
        table(from, to, META)?;
        table(from, to, BATCHES)?;
        table(from, to, REJECTED)
    })
}

fn table<K: Key + 'static, V: Value + 'static>(
    from: &ReadTransaction,
    to: &WriteTransaction,
    which: TableDefinition<'_, K, V>,
) -> Result<(), Failed> {
    let mut copy = to.open_table(which)?;
    for entry in from.open_table(which)?.iter()? {
        let (key, value) = entry?;
        copy.insert(key.value(), value.value())?;
    }
    Ok(())
}
