//! The Compose file of a revision, as an editor gets it.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Guard, History, Source};

/// A Compose file that was sent as text, with the variables that it was read with.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SourceFile {
    pub text: String,
    pub variables: BTreeMap<String, String>,
}

impl std::fmt::Debug for SourceFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SourceFile").finish_non_exhaustive()
    }
}

#[derive(Clone, Copy, Debug, Deserialize, JsonSchema)]
pub struct RevisionQuery {
    /// The default is the current one.
    pub revision: Option<u64>,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ProjectFile {
    /// The current revision, to send back as `parent`.
    pub revision: u64,
    /// What was sent as text, or else the resolved file. Null if the cluster lacks the file of a service.
    pub file: Option<SourceFile>,
    pub copies: u8,
    pub guard: Option<Guard>,
    /// The repository, checkout or other client whose next deployment replaces an edit.
    pub owner: Option<Source>,
    /// How the file differs from what runs.
    pub warnings: Vec<String>,
}

impl History {
    /// Where the files of the current revision came from, unless they were sent as text.
    pub fn origin(&self) -> Option<&Source> {
        let mut before = u64::MAX;
        for revision in self.revisions.iter().rev() {
            match &revision.author.source {
                _ if revision.number >= before => {}
                Source::Rollback { to } | Source::Guard { to } => before = to.saturating_add(1),
                Source::Commands | Source::Images => {}
                Source::Api => return None,
                source => return Some(source),
            }
        }
        None
    }
}
