//! Slots, generations and epochs: what is wanted, and the order of its claims.
//!
//! Claims for one slot order by (generation, epoch, node). The order is total
//! and the same on every node, so of two holders exactly one is better.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::id::{ContentHash, JobId, NodeId};

/// The longest name of a job, group or node, as a DNS label.
pub const NAME_LENGTH_MAX: usize = 63;

/// What a label is made of.
const LABEL: &str = "a-z, 0-9 and '-', not starting or ending with '-'";

/// What a job's name is made of.
const JOB: &str = "A-Z, a-z, 0-9, '_' and '-', starting with a letter or digit; no dot, which \
                   separates the job name from the task number, as in web.2";

/// The text given cannot be a name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{given:?} is not a valid name; use 1 to {NAME_LENGTH_MAX} characters from {of}")]
pub struct BadName {
    given: String,
    of: &'static str,
}

impl BadName {
    fn unless(is_sound: bool, text: &str, of: &'static str) -> Result<(), Self> {
        if is_sound && (1..=NAME_LENGTH_MAX).contains(&text.len()) {
            return Ok(());
        }
        Err(Self { given: text.chars().take(NAME_LENGTH_MAX + 1).collect(), of })
    }
}

/// Whether `text` may name a node or group: a DNS label, so that discovery can use it.
pub fn check_name(text: &str) -> Result<(), BadName> {
    let letters = text.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-');
    BadName::unless(letters && !text.starts_with('-') && !text.ends_with('-'), text, LABEL)
}

/// Whether `text` may name a job: Docker's names, but for the dot.
pub fn check_job_name(text: &str) -> Result<(), BadName> {
    let letters = text.bytes().all(|b| b.is_ascii_alphanumeric() || b"_-".contains(&b));
    BadName::unless(letters && !text.starts_with(['_', '-']), text, JOB)
}

/// A group's name within its job.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GroupName(Arc<str>);

impl GroupName {
    /// The name of the only group of a job that was not written as groups.
    pub fn main() -> Self {
        Self("main".into())
    }

    /// The name as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for GroupName {
    type Err = BadName;
    fn from_str(text: &str) -> Result<Self, BadName> {
        check_name(text).map(|()| Self(text.into()))
    }
}

impl fmt::Display for GroupName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Serialize for GroupName {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for GroupName {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        String::deserialize(from)?.parse().map_err(serde::de::Error::custom)
    }
}

/// One wanted copy of a group.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct SlotId {
    /// The job that wants it.
    pub job: JobId,
    /// The group within the job.
    pub group: GroupName,
    /// Counted from 1, as users see it.
    pub index: u32,
}

/// A version of a job's spec; the greatest wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Generation {
    /// One more than the greatest that the editor saw.
    pub counter: u64,
    /// The spec blob.
    pub spec: ContentHash,
}

impl Generation {
    /// In which of the job's documents it stands.
    pub fn chapter(&self) -> u64 {
        self.counter / CHAPTER_GENERATIONS
    }
}

/// So many generations of a job share a document: what a change costs does not depend on how
/// many there were before.
pub const CHAPTER_GENERATIONS: u64 = 64;

/// Orders the claims for one slot of one generation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Epoch {
    /// One more than the greatest that the driver saw.
    pub counter: u64,
    /// The driver's random tender id: breaks ties without consensus.
    pub tender: u64,
}

impl Epoch {
    /// The number by which whoever keeps the files of a task tells a later copy from an earlier one:
    /// it is greater for each. Two drivers may call at one counter, so part of the tender follows.
    pub fn fencing_token(&self) -> u64 {
        (self.counter.min(COUNTER_MAX - 1) << 16) | (self.tender >> 48)
    }
}

/// An absurd jump of a counter is refused: no honest node gets there in a lifetime.
pub const COUNTER_MAX: u64 = 1 << 48;

/// What decides between two claims for a slot: the greater stays.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ClaimRank {
    /// A newer spec beats an older one.
    pub generation: Generation,
    /// A later tender beats an earlier one.
    pub epoch: Epoch,
    /// The rest is arbitrary but the same everywhere.
    pub node: NodeId,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_dns_labels() {
        for good in ["a", "web", "web-2", &"x".repeat(63)] {
            assert_eq!(check_name(good), Ok(()), "{good}");
        }
        for bad in ["", "-a", "a-", "A", "a.b", "a b", "ä", &"x".repeat(64)] {
            assert!(check_name(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn names_of_jobs_are_dockers_without_dots() {
        for good in ["a", "web-2", "my_app", "Web", "a_b-D", "1-", &"x".repeat(63)] {
            assert_eq!(check_job_name(good), Ok(()), "{good}");
        }
        for bad in ["", "-a", "_a", "a b", "a/b", "ä", &"x".repeat(64)] {
            assert!(check_job_name(bad).is_err(), "{bad}");
        }
        let dotted = check_job_name("web.2").expect_err("the second task of web").to_string();
        assert!(dotted.contains("no dot"), "{dotted}");
    }
}
