//! Keeps an unchanged checkout from undoing what another source has released.
//!
//! The history remembers what each checkout has asked for last. If it asks for the same again while the
//! project runs something else, then another source has changed that service.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Definition, Digest, History, Source};
use crate::file::checkout::{Checkout, Origin};
use crate::file::project::{Replace, UpRequest};
use crate::text::few;
use crate::times::timestamp;
use crate::types::Complaint;

const SUBMITTERS_MAX: usize = 16;
/// Of all submitters together. The last one stays in any case.
const RELEASES_MAX: usize = 2000;

/// A checkout that has deployed the project.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Submitter {
    key: Digest,
    /// What it has last asked for, by service.
    releases: BTreeMap<String, Digest>,
}

/// The releases behind one link are one checkout.
fn key(Checkout { machine, directory, link, .. }: &Checkout) -> Digest {
    Digest::of(&(machine, link.as_ref().unwrap_or(directory)))
}

fn releases(request: &UpRequest, next: &Definition) -> BTreeMap<String, Digest> {
    let replaced = request.services.iter().filter(|(_, own)| own.replace != Replace::Never);
    replaced
        .filter_map(|(name, _)| Some((name.clone(), next.services.get(name)?.release?)))
        .collect()
}

impl History {
    /// Notes what a checkout has asked for. `next` is the definition after its request.
    pub fn remember(&mut self, origin: &Origin, request: &UpRequest, next: &Definition) {
        let key = key(&origin.checkout);
        let known = self.submitters.iter().position(|known| known.key == key);
        let mut all = known.map(|at| self.submitters.remove(at).releases).unwrap_or_default();
        all.retain(|name, _| !request.orphans.contains(name));
        all.extend(releases(request, next));
        self.submitters.push(Submitter { key, releases: all });
        let count = |all: &[Submitter]| all.iter().map(|each| each.releases.len()).sum::<usize>();
        while self.submitters.len() > SUBMITTERS_MAX
            || (self.submitters.len() > 1 && count(&self.submitters) > RELEASES_MAX)
        {
            self.submitters.remove(0);
        }
    }

    /// The services whose release this request would undo, although its checkout has not changed them.
    fn undone(
        &self,
        request: &UpRequest,
        current: &Definition,
        next: &Definition,
    ) -> BTreeSet<String> {
        let Some(origin) = request.origin.as_ref() else { return BTreeSet::new() };
        let (asked, key) = (releases(request, next), key(&origin.checkout));
        let known = self.submitters.iter().find(|known| known.key == key);
        let last = match known {
            Some(known) => &known.releases,
            None if self.has_had(origin, next.version()) => &asked,
            None => return BTreeSet::new(),
        };
        let is_unchanged = |name: &String| last.get(name) == asked.get(name);
        let released = |name: &String| current.services.get(name).and_then(|own| own.release);
        let is_replaced = |name: &&String| match released(name) {
            Some(release) => {
                asked.get(*name) != Some(&release)
                    && current.version_of(name) != next.version_of(name)
            }
            None => current.removed.contains(*name),
        };
        let mut undone: BTreeSet<_> =
            asked.keys().filter(|name| is_unchanged(name)).filter(is_replaced).cloned().collect();
        if asked.keys().all(is_unchanged) {
            let is_foreign = |name: &&String| !last.contains_key(*name) && released(name).is_some();
            undone.extend(request.orphans.iter().filter(is_foreign).cloned());
        }
        undone
    }

    /// Whether a new checkout has a version that ran before. Another commit has reverted to it on purpose.
    fn has_had(&self, origin: &Origin, version: Digest) -> bool {
        let mut same = self.revisions.iter().filter(|revision| revision.version == version);
        same.any(|revision| match &revision.author.source {
            Source::Checkout { commit, .. } => commit.is_none() || *commit == origin.commit,
            Source::Existing => true,
            Source::Api | Source::Rollback { .. } | Source::Commands | Source::DockerCompose => {
                false
            }
        })
    }

    /// Refuses a request that would undo a release. `next` is the definition after it.
    pub fn check_release(
        &self,
        request: &UpRequest,
        current: &Definition,
        next: &Definition,
    ) -> Result<(), Complaint> {
        let undone = self.undone(request, current, next);
        let Some(revision) = self.current().filter(|_| !request.force && !undone.is_empty()) else {
            return Ok(());
        };
        let (number, author) = (revision.number, &revision.author);
        let by = author.actor.as_ref().map(|actor| format!(" by {actor}")).unwrap_or_default();
        let concerns = |change: &String| {
            change
                .split_once(':')
                .is_none_or(|(subject, _)| undone.contains(subject) || subject.contains(' '))
        };
        let changes = few(next.changes_since(current).into_iter().filter(concerns).collect());
        let message = format!("this checkout is unchanged, and would undo revision {number}");
        Err(Complaint::new("newer_revision", message)
            .because(format!("that came from {}{by}, at {}", author.source, timestamp(author.time)))
            .because(format!("it would change {}", changes.join("; ")))
            .hint("update the checkout (`starling compose config --deployed` prints what runs), or deploy it as it is with `up --force`"))
    }
}
