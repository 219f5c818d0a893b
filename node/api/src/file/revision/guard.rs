//! Keeps an unchanged checkout from undoing what another source has released.
//!
//! The history remembers what each checkout has asked for last. If it asks for the same again while the
//! project runs something else, then another source has changed that service.

use std::collections::{BTreeMap, BTreeSet};

use gossip_core::container::{Provided, ProvidedMount};
use gossip_core::object::ObjectName;
use serde::{Deserialize, Serialize};

use super::{Definition, Digest, History, Source};
use crate::file::checkout::{Checkout, Origin};
use crate::file::project::{Replace, UpRequest};
use crate::objects::Base64;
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
    /// The same for secrets and configs.
    values: BTreeMap<String, Digest>,
    /// The files that it has last shipped, by service.
    files: BTreeMap<String, Digest>,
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

fn values<'a>(all: impl Iterator<Item = (ObjectName, &'a Base64)>) -> BTreeMap<String, Digest> {
    all.map(|(name, value)| (format!("{} {}", name.kind, name.name), Digest::of(value))).collect()
}

fn files<'a>(mounts: impl IntoIterator<Item = &'a ProvidedMount>) -> Digest {
    let id = |mount: &'a ProvidedMount| match &mount.source {
        Provided::Files(files) => Some((&mount.target, files.id?)),
        Provided::Scratch(_) | Provided::DockerApi(_) => None,
    };
    Digest::of(&BTreeMap::from_iter(mounts.into_iter().filter_map(id)))
}

impl History {
    fn submitter(&self, origin: &Origin) -> Option<usize> {
        self.submitters.iter().position(|known| known.key == key(&origin.checkout))
    }

    /// Whether the checkout has shipped just these files last. Others that run have come since.
    pub fn has_shipped(&self, origin: &Origin, service: &str, mounts: &[ProvidedMount]) -> bool {
        let known = self.submitter(origin).and_then(|at| self.submitters[at].files.get(service));
        known == Some(&files(mounts))
    }

    pub fn remember_shipped(
        &mut self,
        origin: &Origin,
        all: &BTreeMap<String, Vec<ProvidedMount>>,
    ) {
        let Some(at) = self.submitter(origin) else { return };
        self.submitters[at].files.extend(all.iter().map(|(name, own)| (name.clone(), files(own))));
    }

    /// Notes what a checkout has asked for. `next` is the definition after its request.
    pub fn remember(&mut self, origin: &Origin, request: &UpRequest, next: &Definition) {
        let known = self.submitter(origin).map(|at| self.submitters.remove(at));
        let mut own = known.unwrap_or_else(|| Submitter {
            key: key(&origin.checkout),
            releases: BTreeMap::new(),
            values: BTreeMap::new(),
            files: BTreeMap::new(),
        });
        own.releases.retain(|name, _| !request.orphans.contains(name));
        own.releases.extend(releases(request, next));
        let present = values(next.values());
        own.values.extend(values(request.prerequisites.values()));
        own.values.retain(|name, _| present.contains_key(name));
        for (name, service) in
            request.services.iter().filter(|(_, own)| own.replace != Replace::Never)
        {
            let tasks = service.spec.groups.iter().flat_map(|group| &group.tasks);
            let mounts =
                tasks.filter_map(|task| task.run.container()).flat_map(|own| &own.provided);
            own.files.insert(name.clone(), files(mounts));
        }
        own.files.retain(|name, _| own.releases.contains_key(name));
        self.submitters.push(own);
        let count = |all: &[Submitter]| {
            all.iter().map(|each| each.releases.len() + each.values.len()).sum::<usize>()
        };
        while self.submitters.len() > SUBMITTERS_MAX
            || (self.submitters.len() > 1 && count(&self.submitters) > RELEASES_MAX)
        {
            self.submitters.remove(0);
        }
    }

    /// The services, secrets and configs whose release this request would undo, although its checkout has not changed them.
    fn undone(
        &self,
        request: &UpRequest,
        current: &Definition,
        next: &Definition,
    ) -> BTreeSet<String> {
        let Some(origin) = request.origin.as_ref() else { return BTreeSet::new() };
        let (asked, sent) = (releases(request, next), values(request.prerequisites.values()));
        let (last, last_sent) = match self.submitter(origin).map(|at| &self.submitters[at]) {
            Some(known) => (&known.releases, &known.values),
            None if self.has_had(origin, next.version()) => (&asked, &sent),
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
        let stored = values(current.values());
        let is_outdated = |(name, value): &(&String, &Digest)| {
            last_sent.get(*name) == Some(value)
                && stored.get(*name).is_some_and(|own| own != *value)
        };
        undone.extend(sent.iter().filter(is_outdated).map(|(name, _)| name.clone()));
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
            Source::Git { commit, .. } => origin.commit.as_ref() == Some(commit),
            Source::Existing => true,
            Source::Api
            | Source::Rollback { .. }
            | Source::Guard { .. }
            | Source::Images
            | Source::Commands
            | Source::DockerCompose => false,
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
            change.split_once(':').is_none_or(|(subject, _)| undone.contains(subject))
        };
        let changes = few(next.changes_since(current).into_iter().filter(concerns).collect());
        let names = few(Vec::from_iter(undone)).join(", ");
        let message =
            format!("this checkout has nothing new for {names}, and would undo a later release");
        Err(Complaint::new("newer_revision", message)
            .because(format!("the current revision {number} came from {}{by}, at {}", author.source, timestamp(author.time)))
            .because(format!("this checkout differs from it: {}", changes.join("; ")))
            .hint(format!("update the checkout (`starling compose config --deployed` prints what runs), or deploy it as it is with `up --force`; `rollback {number}` starts that revision again")))
    }
}
