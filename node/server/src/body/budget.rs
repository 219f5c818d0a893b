//! Memory that the requests of all listeners share.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use starling_agent::error::{ErrorKind, ServiceError};
use starling_api::types::Complaint;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};

/// How long a request waits for memory.
const WAIT_MAX: Duration = Duration::from_secs(10);
/// After a request of this size, freed memory goes back to the kernel.
const TRIM_FROM_BYTES: usize = 16 << 20;

pub(super) struct Budget {
    total: Semaphore,
    /// The most that one caller holds or queues for. A larger request counts as this.
    share: u32,
    callers: Mutex<BTreeMap<String, Weak<Semaphore>>>,
}

/// Memory that is reserved until this is dropped.
#[must_use]
pub(crate) struct Reserved {
    total: SemaphorePermit<'static>,
    _share: OwnedSemaphorePermit,
}

impl Budget {
    pub(super) const fn new(total: usize, share: u32) -> Self {
        Self { total: Semaphore::const_new(total), share, callers: Mutex::new(BTreeMap::new()) }
    }

    pub(super) async fn reserve(
        &'static self,
        caller: &str,
        bytes: usize,
    ) -> Result<Reserved, ServiceError> {
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX).min(self.share);
        let reserve = async {
            let share = self.share_of(caller).acquire_many_owned(bytes).await.ok()?;
            Some(Reserved { total: self.total.acquire_many(bytes).await.ok()?, _share: share })
        };
        tokio::time::timeout(WAIT_MAX, reserve).await.ok().flatten().ok_or_else(|| {
            let complaint = Complaint::new("busy", "this node cannot accept the request now")
                .because("other requests are using the memory for request bodies")
                .hint("try again, or use another node");
            ServiceError::new(ErrorKind::Unavailable, complaint)
        })
    }

    fn share_of(&self, caller: &str) -> Arc<Semaphore> {
        let mut callers = self.callers.lock().unwrap_or_else(PoisonError::into_inner);
        callers.get(caller).and_then(Weak::upgrade).unwrap_or_else(|| {
            let share = Arc::new(Semaphore::new(self.share as usize));
            callers.retain(|_, other| other.strong_count() > 0);
            callers.insert(caller.to_owned(), Arc::downgrade(&share));
            share
        })
    }
}

impl Drop for Reserved {
    fn drop(&mut self) {
        if self.total.num_permits() >= TRIM_FROM_BYTES {
            starling_agent::host::trim_heaps();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn one_caller_cannot_use_the_share_of_another() {
        static BUDGET: Budget = Budget::new(20, 10);
        let reserve = |caller, bytes| BUDGET.reserve(caller, bytes).now_or_never()?.ok();
        let first = reserve("a", 50).expect("its whole share");
        assert!(reserve("a", 1).is_none());
        let _second = reserve("b", 10).expect("another share");
        assert!(reserve("c", 1).is_none());
        drop(first);
        assert!(reserve("c", 1).is_some());
    }
}
