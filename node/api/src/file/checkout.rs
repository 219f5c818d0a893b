//! The directories from which a project is deployed.
//!
//! Under Docker, equal names on different hosts never meet. In a cluster they do, so a name that comes
//! only from a directory identifies no project.

use std::path::PathBuf;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::text::few;
use crate::types::Complaint;

/// How many a project remembers.
const CHECKOUTS_MAX: usize = 16;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Checkout {
    /// A node's id, or a digest that identifies a remote client. Null if it is not known.
    pub machine: Option<String>,
    pub directory: PathBuf,
    /// The same directory as the user's shell names it, if that is through a link.
    pub link: Option<PathBuf>,
    /// A digest of its Git remote, and of its path in the repository.
    pub repository: Option<String>,
    /// Its inode number and time of creation, which a move within a file system keeps.
    pub inode: Option<String>,
    /// A digest of its Compose files.
    pub contents: Option<String>,
}

/// Where an `up` comes from.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Origin {
    pub checkout: Checkout,
    /// Whether the user has named the project, or the client has recognised the checkout as one of its own.
    pub is_confirmed: bool,
    /// The Git commit that it has checked out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit: Option<String>,
    /// The repository, if the project has fetched that commit itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
}

impl Checkout {
    /// Whether they may be on one machine.
    pub fn shares_machine(&self, other: &Self) -> bool {
        self.machine.is_none() || other.machine.is_none() || self.machine == other.machine
    }

    pub fn is_at(&self, other: &Self) -> bool {
        self.shares_machine(other) && self.directory == other.directory
    }

    pub fn shares_repository(&self, other: &Self) -> bool {
        self.repository.is_some() && self.repository == other.repository
    }

    /// Adds it to a project's checkouts, oldest first. It replaces its entry from before a move.
    pub fn add_to(&self, all: &mut Vec<Self>) {
        let is_earlier = |known: &Self| {
            known.machine == self.machine
                && (known.directory == self.directory
                    || (known.inode.is_some() && known.inode == self.inode))
        };
        // A CI job has a new clone each time, and would push all others out.
        let is_clone = all.iter().any(|known| known.shares_repository(self));
        if all.contains(self) || (is_clone && !all.iter().any(is_earlier)) {
            return;
        }
        all.retain(|known| !is_earlier(known));
        all.push(self.clone());
        all.drain(..all.len().saturating_sub(CHECKOUTS_MAX));
    }

    /// The error for this checkout of a project that has only `known` ones.
    pub fn refusal(&self, project: &str, known: &[Self]) -> Complaint {
        let describe = |other: &Self| match other.shares_machine(self) {
            _ if other.directory.as_os_str().is_empty() => "a file without a directory".to_owned(),
            true => other.directory.display().to_string(),
            false => format!("{} on another machine", other.directory.display()),
        };
        let places = few(known.iter().rev().map(describe).collect()).join(", ");
        let message = format!("the cluster has a project {project} from another directory");
        Complaint::new("other_checkout", message)
            .because(format!("it was deployed from {places}"))
            .because(format!("{} only has the same name", self.directory.display()))
            .hint(format!(
                "for a separate project, set another `name:` in the Compose file; if it is the same one, set `name: {project}`, or run `starling compose -p {project} up` here once"
            ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(directory: &str) -> Checkout {
        Checkout {
            machine: Some("a".to_owned()),
            directory: directory.into(),
            ..Checkout::default()
        }
    }

    #[test]
    fn a_project_remembers_few_checkouts_and_none_that_has_moved() {
        let mut all = Vec::new();
        let first = |directory| Checkout { inode: Some("7".to_owned()), ..at(directory) };
        first("/old").add_to(&mut all);
        first("/new").add_to(&mut all);
        assert_eq!(all, [first("/new")]);

        for number in 0..2 * CHECKOUTS_MAX {
            let repository = Some("shop".to_owned());
            Checkout { repository, ..at(&format!("/ci/{number}")) }.add_to(&mut all);
        }
        assert_eq!(all.len(), 2);
        (0..2 * CHECKOUTS_MAX).for_each(|number| at(&format!("/{number}")).add_to(&mut all));
        assert_eq!(all.len(), CHECKOUTS_MAX);
    }
}
