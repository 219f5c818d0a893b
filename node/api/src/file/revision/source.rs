//! The Compose file of a revision, as an editor gets it.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Guard, History, Source};
use crate::file::compose::Variables;

/// A Compose file that was sent as text, with its `.env`.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SourceFile {
    pub text: String,
    pub env_file: String,
}

impl SourceFile {
    /// The literal `variables` become the last lines of the `env_file`.
    pub fn new(text: String, mut env_file: String, variables: &Variables) -> Self {
        for (name, value) in variables {
            let escapes = [("\\", "\\\\"), ("\"", "\\\""), ("$", "\\$"), ("\r", "\\r")];
            let value = escapes.iter().fold(value.clone(), |own, (from, to)| own.replace(from, to));
            let separator = if env_file.is_empty() { "" } else { "\n" };
            env_file.push_str(&format!("{separator}{name}=\"{value}\""));
        }
        Self { text, env_file }
    }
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
    /// Where the files came from that the current revision has, or that it edits as text.
    pub fn origin(&self) -> Option<&Source> {
        let mut before = u64::MAX;
        for revision in self.revisions.iter().rev() {
            match &revision.author.source {
                _ if revision.number >= before => {}
                Source::Rollback { to } | Source::Guard { to } => before = to.saturating_add(1),
                Source::Commands | Source::Images | Source::Api => {}
                source => return Some(source),
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::seq::IndexedRandom as _;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;
    use crate::file::compose::dotenv;

    #[test]
    fn literal_variables_are_read_back_unchanged() {
        let pieces = ["a", "n", " #", "\\", "\"", "'", "$", "${A}", "\n", "\r", "\t", "é", "="];
        for seed in 0..2000 {
            let mut rng = StdRng::seed_from_u64(seed);
            let length = rng.random_range(0..8);
            let value: String =
                (0..length).filter_map(|_| pieces.choose(&mut rng).copied()).collect();
            let variables = Variables::from([("A".into(), value.clone()), ("B".into(), value)]);
            let file = SourceFile::new(String::new(), "A=earlier # comment".into(), &variables);
            assert_eq!(dotenv(file.env_file.as_bytes(), &|_| None), Ok(variables));
        }
    }
}
