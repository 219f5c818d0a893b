//! Commands that run in a container after its start and before its stop: Compose's lifecycle hooks.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::job::spec::TaskSpec;

/// The `pre_stop` hooks of a task get this long together, or its grace period if that is longer.
const PRE_STOP_MS_MIN: u64 = 60_000;

/// Each list runs in order, up to its first failure.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Hooks {
    /// The task is not ready until these have succeeded.
    pub post_start: Vec<Hook>,
    /// The stop signal and the grace period follow these.
    pub pre_stop: Vec<Hook>,
}

/// It has the rights of `exec`, and by default the task's user, directory and variables.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Hook {
    pub argv: Vec<String>,
    pub env: BTreeMap<String, String>,
    pub directory: Option<String>,
    pub user: Option<String>,
}

impl Hook {
    fn check(&self) -> Result<(), &'static str> {
        let options = self.directory.iter().chain(&self.user);
        let mut texts = self.argv.iter().chain(self.env.values()).chain(options);
        if self.argv.first().is_none_or(String::is_empty) {
            Err("a hook needs a command")
        } else if texts.any(|text| text.contains('\0')) {
            Err("a hook cannot contain a NUL character")
        } else if self.env.keys().any(|name| name.is_empty() || name.contains(['=', '\0'])) {
            Err("the name of a hook's variable cannot be empty or contain `=`")
        } else if self.directory.as_ref().is_some_and(|path| !path.starts_with('/')) {
            Err("the working directory of a hook must be an absolute path")
        } else {
            Ok(())
        }
    }
}

impl TaskSpec {
    pub fn post_start(&self) -> &[Hook] {
        self.hooks.as_ref().map(|hooks| hooks.post_start.as_slice()).unwrap_or_default()
    }

    pub fn pre_stop(&self) -> &[Hook] {
        self.hooks.as_ref().map(|hooks| hooks.pre_stop.as_slice()).unwrap_or_default()
    }

    /// How long its `pre_stop` hooks may delay its stop signal.
    pub fn pre_stop_ms(&self) -> u64 {
        if self.pre_stop().is_empty() { 0 } else { self.stop_grace_ms.max(PRE_STOP_MS_MIN) }
    }

    pub(crate) fn check_hooks(&self) -> Result<(), &'static str> {
        if self.hooks.is_some() && (self.run.container().is_none() || self.pod.is_some()) {
            return Err("only a container outside a pod can have post_start and pre_stop hooks");
        }
        // Both would report the task's readiness.
        if !self.post_start().is_empty() && self.readiness.is_some() {
            return Err("a task has either post_start hooks or a readiness check; remove one");
        }
        self.post_start().iter().chain(self.pre_stop()).try_for_each(Hook::check)
    }
}
