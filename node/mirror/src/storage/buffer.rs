//! Memory for direct I/O, which must be aligned.
//!
//! The first buffers are in huge pages, and are reused. A request from scattered pages needs a segment for
//! each, so that few fit into a device's queue.

use std::ops::{Deref, DerefMut};
use std::sync::{LazyLock, Mutex};

use memmap2::{Advice, MmapMut};

use super::blocks::BLOCK_BYTES;
use crate::locked;

pub(crate) const BUFFER_BYTES: usize = 1 << 20;
const HUGE_PAGE_BYTES: usize = 2 << 20;
const POOL_BYTES: usize = 16 << 20;

/// The last is used first, so a quiet daemon touches one huge page.
static POOL: LazyLock<Mutex<Vec<&'static mut [u8]>>> = LazyLock::new(|| {
    let Ok(memory) = MmapMut::map_anon(POOL_BYTES + HUGE_PAGE_BYTES) else {
        return Mutex::default();
    };
    let _only_faster = memory.advise(Advice::HugePage);
    let memory = &mut **Box::leak(Box::new(memory));
    let start = memory.as_ptr().align_offset(HUGE_PAGE_BYTES);
    Mutex::new(memory[start..][..POOL_BYTES].chunks_mut(BUFFER_BYTES).rev().collect())
});

/// It has [`BUFFER_BYTES`], and starts with the content that its last user left.
pub(crate) enum Buffer {
    Pooled(&'static mut [u8]),
    /// With the aligned start.
    Own(Vec<u8>, usize),
}

impl Buffer {
    pub(crate) fn new() -> Self {
        let pooled = locked(&POOL).pop();
        pooled.map(Self::Pooled).unwrap_or_else(|| {
            let bytes = vec![0; BUFFER_BYTES + BLOCK_BYTES];
            let start = bytes.as_ptr().align_offset(BLOCK_BYTES);
            Self::Own(bytes, start)
        })
    }
}

impl Deref for Buffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Self::Pooled(bytes) => bytes,
            Self::Own(bytes, start) => &bytes[*start..][..BUFFER_BYTES],
        }
    }
}

impl DerefMut for Buffer {
    fn deref_mut(&mut self) -> &mut [u8] {
        match self {
            Self::Pooled(bytes) => bytes,
            Self::Own(bytes, start) => &mut bytes[*start..][..BUFFER_BYTES],
        }
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        if let Self::Pooled(bytes) = self {
            locked(&POOL).push(std::mem::take(bytes));
        }
    }
}
