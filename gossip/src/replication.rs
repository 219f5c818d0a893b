//! Exchanges logs with peers, validates their records and merges job documents.

pub(crate) mod crash_guard;
pub(crate) mod document;
pub(crate) mod documents;
pub(crate) mod log_state;
pub(crate) mod quarantine;
pub(crate) mod receipts;
pub(crate) mod signature_cache;
pub(crate) mod sync;
