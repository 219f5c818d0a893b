//! The lock on a volume's copy. The copy has one writer at a time: the primary's source, or one stream.
//!
//! Locks are taken in this order: a source's stream, the copy, the volume's state.

use std::io;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use tokio::sync::{RwLockMappedWriteGuard, RwLockReadGuard, RwLockWriteGuard};

use super::Volume;
use crate::fenced;
use crate::storage::copy::LocalCopy;

pub(crate) struct CopyGuard<'a> {
    volume: &'a Volume,
    copy: RwLockMappedWriteGuard<'a, LocalCopy>,
}

impl Deref for CopyGuard<'_> {
    type Target = LocalCopy;

    fn deref(&self) -> &LocalCopy {
        &self.copy
    }
}

impl DerefMut for CopyGuard<'_> {
    fn deref_mut(&mut self) -> &mut LocalCopy {
        &mut self.copy
    }
}

impl Drop for CopyGuard<'_> {
    fn drop(&mut self) {
        let _closed = self.volume.note_summary(Some(self.copy.summary()));
    }
}

impl Volume {
    pub(crate) async fn read_copy(&self) -> io::Result<RwLockReadGuard<'_, LocalCopy>> {
        let copy = RwLockReadGuard::try_map(self.copy.read().await, Option::as_ref).ok();
        copy.filter(|_| self.closed.get().is_none()).ok_or_else(fenced)
    }

    /// For work that leaves the content as it is. Pass its errors to [`Self::check`] under the lock.
    pub(crate) async fn lock_copy(&self) -> io::Result<CopyGuard<'_>> {
        let copy = RwLockWriteGuard::try_map(self.copy.write().await, Option::as_mut).ok();
        let copy = copy.filter(|_| self.closed.get().is_none()).ok_or_else(fenced)?;
        Ok(CopyGuard { volume: self, copy })
    }
}

/// The right to change a copy's content.
pub(crate) struct Writer {
    pub(crate) volume: Arc<Volume>,
    pub(super) number: u64,
}

impl Writer {
    pub(crate) fn check(&self) -> io::Result<()> {
        (self.volume.state()?.writer == self.number).then_some(()).ok_or_else(fenced)
    }

    pub(crate) async fn lock(&self) -> io::Result<CopyGuard<'_>> {
        let copy = self.volume.lock_copy().await?;
        self.check().map(|()| copy)
    }

    /// A lack of space does not close the volume.
    pub(crate) async fn grow(&self, size: u64) -> io::Result<()> {
        let mut copy = self.lock().await?;
        if copy.size() >= size {
            return Ok(());
        }
        copy.reserve(size).await?;
        self.volume.check(copy.grow(size).await)
    }
}
