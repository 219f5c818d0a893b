//! Pauses tasks for a snapshot of their files. A supervisor ends the pause itself if the agent does not.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::order::Command;
use crate::{ControlError, Runtime, TaskId, attach};

/// Longer than any health check.
const REMEMBERED_FOR: Duration = Duration::from_secs(3600);

/// When each task's last pause ends or ended.
pub(crate) type Pauses = Mutex<BTreeMap<TaskId, Instant>>;

impl Runtime {
    fn pauses(&self) -> MutexGuard<'_, BTreeMap<TaskId, Instant>> {
        self.shared().pauses.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The supervisor of a task that a released agent started cannot do this.
    pub async fn begin_snapshot(&self, id: &TaskId, limit: Duration) -> Result<(), ControlError> {
        self.pauses().retain(|_, until| until.elapsed() < REMEMBERED_FOR);
        self.pauses().insert(id.clone(), Instant::now() + limit);
        let limit_ms = limit.as_millis().try_into().unwrap_or(u64::MAX);
        attach::tell(self.shared(), id, &Command::BeginSnapshot { limit_ms }).await.map(drop)
    }

    /// Fails unless the task has been paused all the time.
    pub async fn end_snapshot(&self, id: &TaskId) -> Result<(), ControlError> {
        let result = attach::tell(self.shared(), id, &Command::EndSnapshot).await;
        self.pauses().insert(id.clone(), Instant::now());
        result.map(drop)
    }

    /// The tasks that are running or being launched.
    pub fn active_tasks(&self) -> Vec<TaskId> {
        self.shared().busy.lock().unwrap_or_else(PoisonError::into_inner).iter().cloned().collect()
    }

    pub fn is_active(&self, id: &TaskId) -> bool {
        self.shared().busy.lock().unwrap_or_else(PoisonError::into_inner).contains(id)
    }

    pub fn was_in_snapshot(&self, id: &TaskId, since: Instant) -> bool {
        self.pauses().get(id).is_some_and(|until| *until >= since)
    }
}
