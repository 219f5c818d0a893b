//! Durable storage: the journal, its writer thread, backup and recovery.

pub(crate) mod archive;
pub(crate) mod backup;
pub(crate) mod disk;
pub(crate) mod encoding;
pub(crate) mod journal;
pub(crate) mod journal_error;
pub(crate) mod overlay;
pub(crate) mod recovery;
pub(crate) mod unsigned;
pub(crate) mod writer;
