//! What restic's exit code and its standard error mean. Pure.
//!
//! Versions before 0.17 exit with 1 for most failures, so their messages decide.

use std::collections::{BTreeSet, VecDeque};

use super::failed;
use crate::error::ServiceError;

/// Part of each failure that more space would fix. Other nodes report failures only as text.
pub(super) const NO_SPACE: &str = "restic has run out of space";
pub(super) const NO_SPACE_HINT: &str = "delete backups with `starling backup rm`, lower the retention, or enlarge the repository; also check the node's own disk";
pub(super) const DAMAGE: &str = "restic finds data missing or damaged";
pub(super) const STALLED: &str = "it has done no work for";
const LINES_KEPT: usize = 4;
const PACKS_MAX: usize = 256;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fault {
    Full,
    Password,
    Locked,
    NoRepository,
    Damaged,
    /// `backup` could not read some files, or `forget` could not remove some snapshots.
    Incomplete,
    Other,
}

/// In lower case. Of several faults, the least is the cause.
const MESSAGES: [(&str, Fault); 16] = [
    ("no space left", Fault::Full),
    ("insufficient storage", Fault::Full),
    ("quota exceeded", Fault::Full),
    ("minimum free", Fault::Full),
    ("wrong password", Fault::Password),
    ("is already locked", Fault::Locked),
    ("is there a repository at", Fault::NoRepository),
    ("repository contains errors", Fault::Damaged),
    ("loadindex returned errors", Fault::Damaged),
    ("not found", Fault::Damaged),
    ("unknown blob", Fault::Damaged),
    ("could not load snapshot", Fault::Damaged),
    ("failed to load snapshot", Fault::Damaged),
    ("verification failed", Fault::Damaged),
    ("invalid data returned", Fault::Damaged),
    ("hash of data does not match", Fault::Damaged),
];

#[derive(Debug, Default)]
pub(super) struct Errors {
    last: VecDeque<String>,
    pub(super) mentioned: Option<Fault>,
    /// The first id of each line about a pack. The others are those of its contents.
    pub(super) packs: BTreeSet<String>,
}

pub(super) fn is_id(name: &str) -> bool {
    name.len() == 64 && name.bytes().all(|byte| byte.is_ascii_hexdigit())
}

impl Errors {
    pub(super) fn add(&mut self, line: &str) {
        let lower = line.to_lowercase();
        let named = MESSAGES.iter().filter(|(text, _)| lower.contains(text));
        let lacks_pack = lower.contains("load(<data/")
            && ["no such file", "does not exist"].iter().any(|text| lower.contains(text));
        self.mentioned = named
            .map(|(_, fault)| *fault)
            .chain(lacks_pack.then_some(Fault::Damaged))
            .chain(self.mentioned)
            .min();
        if lower.contains("pack") {
            let ids = lower.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| is_id(word));
            self.packs
                .extend(ids.take(usize::from(self.packs.len() < PACKS_MAX)).map(str::to_owned));
        }
        self.last.extend(text_of(line));
        self.last.drain(..self.last.len().saturating_sub(LINES_KEPT));
    }

    /// `code` is `None` after a signal or a timeout. An unknown code is a failure.
    pub(super) fn fault(&self, code: Option<i32>) -> Option<Fault> {
        Some(match code {
            Some(0) => return None,
            Some(3) => Fault::Incomplete,
            Some(10) => Fault::NoRepository,
            Some(11) if self.mentioned != Some(Fault::Full) => Fault::Locked,
            Some(12) => Fault::Password,
            Some(1 | 11) => self.mentioned.unwrap_or(Fault::Other),
            _ => Fault::Other,
        })
    }

    pub(super) fn text(&self) -> String {
        Vec::from(self.last.clone()).join(" ")
    }

    pub(super) fn error(&self, fault: Fault, node: &str) -> ServiceError {
        let (what, hint) = match fault {
            Fault::Full => (NO_SPACE, NO_SPACE_HINT),
            Fault::Password => (
                "restic has the wrong password",
                "give the password with which the repository was created",
            ),
            Fault::Locked => (
                "restic finds the repository locked",
                "wait for the program that has the lock; if that has died, the lock expires after 30 minutes",
            ),
            Fault::NoRepository => (
                "restic finds no repository",
                "check its location and credentials, and that its disk is mounted",
            ),
            Fault::Damaged => {
                (DAMAGE, "run `starling backup verify`; another backup may be intact")
            }
            Fault::Incomplete => {
                ("restic could not access some files", "check their permissions and their disk")
            }
            Fault::Other => (
                "restic has failed",
                "check the repository's location and credentials, its link and permissions, and the node's free memory",
            ),
        };
        failed(format!("{what} (run on {node}): {}", self.text())).hint(hint)
    }
}

/// Leaves out the lines of Go's stack traces, which have no space or start with a tab.
fn text_of(line: &str) -> Option<String> {
    let json = serde_json::from_str::<serde_json::Value>(line).unwrap_or_default();
    let lines = json["message"].as_str().unwrap_or(line).lines();
    let text = Vec::from_iter(lines.filter(|line| line.contains(' ') && !line.starts_with('\t')));
    (!text.is_empty()).then(|| text.join(" ").chars().take(300).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_outrank_messages() {
        for (line, code, expected) in [
            ("no space left on device, retrying", Some(0), None),
            ("open no space left: permission denied", Some(3), Some(Fault::Incomplete)),
            ("", Some(10), Some(Fault::NoRepository)),
            ("", Some(11), Some(Fault::Locked)),
            ("", Some(12), Some(Fault::Password)),
            ("Fatal: wrong password or no key found", Some(1), Some(Fault::Password)),
            ("blob not found; no space left on device", Some(1), Some(Fault::Full)),
            ("", Some(77), Some(Fault::Other)),
            ("not found", None, Some(Fault::Other)),
        ] {
            let mut errors = Errors::default();
            errors.add(line);
            assert_eq!(errors.fault(code), expected, "{line} {code:?}");
        }
    }

    #[test]
    fn a_stack_trace_in_json_is_left_out() {
        let mut errors = Errors::default();
        errors.add(r#"{"message":"Unknown blob 71\nmain.main\n\tmain.go:1 +0x2"}"#);
        assert_eq!((&*errors.text(), errors.mentioned), ("Unknown blob 71", Some(Fault::Damaged)));
    }

    #[test]
    fn what_is_kept_is_bounded() {
        let mut errors = Errors::default();
        (0..1000).for_each(|n| {
            errors.add(&format!("../{n:065x} Pack {n:064x}, blob f{n:063x} {}", "é".repeat(n)))
        });
        assert_eq!(errors.packs, (0..PACKS_MAX).map(|n| format!("{n:064x}")).collect());
        assert!(errors.text().chars().count() <= LINES_KEPT * 301);
    }
}
