//! The tasks whose output is not completely forwarded, and how far each is. They survive a restart.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use runtime::TaskId;
use serde::{Deserialize, Serialize};

const FILE: &str = "syslog.json";

/// As many as keep their output on a node.
const TASKS_MAX: usize = 11_000;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Position {
    pub(super) job: String,
    pub(super) task: String,
    /// The number of the last log record that was sent.
    pub(super) sent: Option<u64>,
}

#[derive(Debug)]
pub(super) struct Positions {
    path: PathBuf,
    tasks: BTreeMap<TaskId, Position>,
    is_changed: bool,
}

impl Positions {
    /// Without a readable file, running tasks are forwarded from their beginning again.
    pub(super) fn load(data: &Path) -> Self {
        let path = data.join(FILE);
        let tasks = std::fs::read(&path).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
        Self { path, tasks: tasks.unwrap_or_default(), is_changed: false }
    }

    pub(super) fn tasks(&self) -> &BTreeMap<TaskId, Position> {
        &self.tasks
    }

    /// Returns whether the task is new.
    pub(super) fn add(&mut self, id: TaskId, position: Position) -> bool {
        if self.tasks.len() >= TASKS_MAX {
            tracing::warn!(
                task = position.task,
                "too many tasks wait for syslog; this one is not forwarded"
            );
            return false;
        }
        let is_new = !self.tasks.contains_key(&id);
        self.tasks.entry(id).or_insert(position);
        self.is_changed |= is_new;
        is_new
    }

    pub(super) fn advance(&mut self, id: &TaskId, number: u64) {
        self.tasks.get_mut(id).into_iter().for_each(|position| position.sent = Some(number));
        self.is_changed = true;
    }

    pub(super) fn finish(&mut self, id: &TaskId) {
        self.is_changed |= self.tasks.remove(id).is_some();
    }

    pub(super) async fn clear(&mut self) {
        self.is_changed |= !std::mem::take(&mut self.tasks).is_empty();
        self.save().await;
    }

    /// It is not synced: a position that is lost only repeats some output.
    pub(super) async fn save(&mut self) {
        if !self.is_changed {
            return;
        }
        let fresh = self.path.with_extension("new");
        let write = async {
            tokio::fs::write(&fresh, serde_json::to_vec(&self.tasks)?).await?;
            tokio::fs::rename(&fresh, &self.path).await
        };
        match write.await {
            Ok(()) => self.is_changed = false,
            Err(error) => tracing::debug!(%error, "cannot store the syslog positions"),
        }
    }
}
