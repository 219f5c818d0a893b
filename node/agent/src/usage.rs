//! Decides what is unused. Every prune, removal and collector asks here.
//!
//! Whatever can run again is a user, not only what runs. The answer derives from replicated state,
//! so it lacks what an unreachable member did; [`confirm`] covers that.

pub(crate) mod confirm;
mod documents;

use std::collections::{BTreeMap, BTreeSet};

use gossip_core::container::MountSpec;
use gossip_core::id::{ContentHash, JobId, NodeId};
use gossip_core::intent::JobIntent;
use gossip_core::object::ObjectName;
use gossip_core::object_ref::Retained;
use gossip_core::resource_set::volume_name;
use gossip_core::spec::{JobKind, JobSpec, PROJECT_LABEL};
use gossip_core::state::State;
use gossip_core::volume::{anonymous_owner, mount_name};
use serde::{Deserialize, Serialize};
use starling_api::file::project::{holds_volumes, inherited_volumes};
use starling_api::text::few;
use starling_api::types::Complaint;

use crate::error::ServiceError;
use crate::store::Reader;

/// Something that can be deleted.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Item {
    Volume {
        namespace: String,
        name: String,
    },
    /// The writable layers and anonymous volumes of the jobs of this origin.
    Storage(JobId),
    /// An image, or shipped files.
    Image(ContentHash),
    /// Whichever image has this name.
    ImageName(String),
    /// A secret, config or network, or an earlier value of one.
    Object(ObjectName),
}

impl Item {
    pub(crate) fn volume(namespace: &str, name: &str) -> Self {
        Self::Volume { namespace: namespace.to_owned(), name: name.to_owned() }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum UserKind {
    /// A job that runs, is pending or has a schedule.
    ActiveJob,
    EndedJob,
    RollbackTarget,
    /// A container, a Kubernetes object, a Compose project or a Mesos role.
    Object,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct User {
    /// The reference of a job, or else `KIND NAME`.
    name: String,
    kind: UserKind,
    /// The members that accepted it or a change of it.
    pub(crate) authors: BTreeSet<NodeId>,
}

impl User {
    fn describe(&self) -> String {
        let note = match self.kind {
            UserKind::ActiveJob | UserKind::Object => "",
            UserKind::EndedJob => " (stopped or finished)",
            UserKind::RollbackTarget => " (the version that `rollout undo` returns to)",
        };
        format!("{}{note}", self.name)
    }
}

/// The users that do not prevent a removal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ignoring {
    Nothing,
    /// As Swarm does. A secret or config then returns if its service is rolled back.
    Rollbacks,
    /// All but active jobs.
    Inactive,
}

impl Ignoring {
    /// What a request's `force` flag means.
    pub fn forced(force: bool) -> Self {
        if force { Self::Inactive } else { Self::Nothing }
    }
}

/// The users of everything, at one moment.
#[derive(Debug, Default)]
pub(crate) struct Usage(BTreeMap<Item, BTreeSet<User>>);

impl Usage {
    pub(crate) fn of(reader: Reader<'_>) -> Self {
        Self::without(reader, &BTreeSet::new())
    }

    /// As it will be once the Kubernetes objects with these uids are deleted.
    pub(crate) fn without(reader: Reader<'_>, deleted: &BTreeSet<String>) -> Self {
        Self::among(reader, reader.core.state().jobs(), deleted)
    }

    /// The users of these items. It may lack those of others. Only an image makes it read all finished jobs.
    pub(crate) fn of_items(reader: Reader<'_>, items: &[Item]) -> Self {
        let (state, mut origins) = (reader.core.state(), Vec::new());
        if items.is_empty() {
            return Self::default();
        }
        for item in items {
            match item {
                Item::Image(_) | Item::ImageName(_) => return Self::of(reader),
                Item::Storage(origin) => origins.push(*origin),
                Item::Volume { name, .. } => origins.extend(anonymous_owner(name)),
                Item::Object(_) => {}
            }
        }
        let origins = origins.iter().filter_map(|job| Some((job, state.job(job)?)));
        let usage = Self::among(reader, state.relevant_jobs().chain(origins), &BTreeSet::new());
        // A missing user would let its data be deleted, so every test checks the index.
        if cfg!(debug_assertions) {
            let all = Self::of(reader);
            let is_complete = |item| usage.users(item).count() == all.users(item).count();
            assert!(items.iter().all(is_complete), "the index lacks a user of one of {items:?}");
        }
        usage
    }

    fn among<'a>(
        reader: Reader<'_>,
        jobs: impl Iterator<Item = (&'a JobId, &'a JobIntent)>,
        deleted: &BTreeSet<String>,
    ) -> Self {
        let Reader { core, documents, .. } = reader;
        let is_deleted = |spec: &JobSpec| spec.document_id().is_some_and(|id| deleted.contains(id));
        let (state, mut usage) = (core.state(), Self::default());
        let mut containers = documents::Containers::of(documents);
        let mut projects = BTreeSet::new();
        for (job, intent) in jobs.filter(|(_, intent)| !intent.removed) {
            let Some((_, spec)) = state.spec_of(job) else { continue };
            let is_over = core.is_over(job);
            if is_deleted(spec) || (is_over && !reader.can_run_again(job, spec)) {
                continue;
            }
            containers.name_after(spec);
            projects.extend(spec.labels.get(PROJECT_LABEL).map(|name| (&spec.namespace, name)));
            let kind = if is_over { UserKind::EndedJob } else { UserKind::ActiveJob };
            if is_over && let Some(held) = held_volumes(reader, job, spec) {
                let authors = state.authors(job).copied().collect();
                usage.add(&User { name: spec.reference(), kind, authors }, held);
                continue;
            }
            // Each side of a conflict may be the one that is chosen.
            for generation in intent.latest() {
                let authors = state.authors(job).copied().collect();
                usage.add_job(job, state.spec(&generation.spec).unwrap_or(spec), kind, authors);
            }
            if !is_over
                && intent.generations.len() > 1
                && let Some(target) = core.before(job)
            {
                usage.add_job(job, &target, UserKind::RollbackTarget, BTreeSet::new());
            }
        }
        // A replica restarts with its own version until an update has replaced it.
        let claims = state.all_claims().filter(|(node, claim)| {
            !core.is_lost(node) || state.job(&claim.slot.job).is_some_and(|job| job.is_live())
        });
        let running: BTreeSet<_> =
            claims.map(|(_, claim)| (claim.slot.job, claim.generation)).collect();
        for (job, generation) in running {
            let Some(spec) = state.spec(&generation.spec) else { continue };
            if state.job(&job).is_none_or(|intent| intent.is_live()) && !is_deleted(spec) {
                usage.add_job(&job, spec, UserKind::ActiveJob, BTreeSet::new());
            } else {
                // A task that is stopping still writes to its volumes, but never starts again.
                let user = User {
                    name: spec.reference(),
                    kind: UserKind::ActiveJob,
                    authors: BTreeSet::new(),
                };
                usage.add(&user, volumes(spec));
            }
        }
        containers.add_to(&mut usage);
        documents::add_kubernetes(reader, deleted, &mut usage);
        documents::add_projects(reader, &projects, &mut usage);
        usage.add_reservations(state);
        usage
    }

    fn add(&mut self, user: &User, items: impl IntoIterator<Item = Item>) {
        for item in items {
            self.0.entry(item).or_default().insert(user.clone());
        }
    }

    fn add_job(&mut self, job: &JobId, spec: &JobSpec, kind: UserKind, authors: BTreeSet<NodeId>) {
        let (user, namespace) = (User { name: spec.reference(), kind, authors }, &spec.namespace);
        self.add(&user, [Item::Storage(spec.origin().unwrap_or(*job))]);
        self.add(&user, spec.objects().map(Item::Object));
        self.add(&user, volumes(spec));
        self.add(&user, spec.images().flat_map(|image| image.ids()).map(Item::Image));
        for group in &spec.groups {
            let routed = group.networking().into_iter().flat_map(|net| net.objects_in(namespace));
            self.add(&user, routed.map(Item::Object));
        }
        // `start` gives a stopped service the current values.
        if spec.kind == JobKind::Service && kind != UserKind::EndedJob {
            let values = spec.object_refs().map(|reference| {
                Retained::Version(reference.version).object(&reference.object(namespace))
            });
            self.add(&user, values.map(Item::Object));
        }
    }

    fn add_reservations(&mut self, state: &State) {
        for (node, card) in state.nodes() {
            for reserved in card.reservations.parts().flat_map(|(reserved, _)| reserved) {
                let Some(volume) = &reserved.volume else { continue };
                let name = format!("role {}", reserved.role);
                let user = User { name, kind: UserKind::Object, authors: [*node].into() };
                let volume = volume_name(node, &reserved.role, volume);
                self.add(&user, [Item::volume(&reserved.namespace, &volume)]);
            }
        }
    }

    /// Everything that has a user.
    pub(crate) fn items(&self) -> impl Iterator<Item = &Item> {
        self.0.keys()
    }

    /// An anonymous volume is used by its own job, and by those that mount it by name.
    pub(crate) fn users(&self, item: &Item) -> impl Iterator<Item = &User> + use<'_> {
        let (named, owner) = match item {
            Item::Volume { namespace, name } => {
                (self.0.get(&Item::volume(namespace, &mount_name(name))), anonymous_owner(name))
            }
            other => (self.0.get(other), None),
        };
        let owners = owner.and_then(|origin| self.0.get(&Item::Storage(origin)));
        named.into_iter().chain(owners).flatten()
    }

    pub(crate) fn users_but(&self, item: &Item, ignoring: Ignoring) -> impl Iterator<Item = &User> {
        self.users(item).filter(move |user| match ignoring {
            Ignoring::Nothing => true,
            Ignoring::Rollbacks => user.kind != UserKind::RollbackTarget,
            Ignoring::Inactive => user.kind == UserKind::ActiveJob,
        })
    }

    pub(crate) fn is_used(&self, item: &Item) -> bool {
        self.users(item).next().is_some()
    }

    pub(crate) fn names(&self, item: &Item) -> BTreeSet<String> {
        self.users(item).map(|user| user.name.clone()).collect()
    }

    /// Refuses to remove an item that has users.
    pub(crate) fn check_removal(
        &self,
        item: &Item,
        shown: &str,
        ignoring: Ignoring,
    ) -> Result<(), ServiceError> {
        let is_active = |user: &&User| user.kind == UserKind::ActiveJob;
        let mut users: Vec<_> = self.users_but(item, ignoring).collect();
        users.dedup_by_key(|user| &user.name);
        if users.is_empty() {
            return Ok(());
        }
        let hint = match users.iter().any(is_active) {
            true => "remove these jobs first, or update them not to use it",
            false => "remove these first, or remove it anyway with --force",
        };
        let names = few(users.into_iter().map(User::describe).collect()).join(", ");
        let complaint = Complaint::new("in_use", format!("{shown} is in use"));
        Err(ServiceError::conflict(complaint.because(format!("used by {names}")).hint(hint)))
    }
}

/// What a removed Compose service still uses. Its job stays only for its anonymous volumes.
fn held_volumes(reader: Reader<'_>, job: &JobId, spec: &JobSpec) -> Option<Vec<Item>> {
    let (project, _) = spec.project_service().filter(|_| holds_volumes(spec))?;
    let removed = &reader.project(&spec.namespace, project).removed;
    let count = spec.groups.first()?.count.max(1);
    (1..=count).all(|index| removed.contains(&(*job, index))).then(|| {
        let inherited = inherited_volumes(spec).filter_map(|mount| match mount {
            MountSpec::Volume { name, .. } => Some(Item::volume(&spec.namespace, name)),
            _ => None,
        });
        inherited.chain([Item::Storage(spec.origin().unwrap_or(*job))]).collect()
    })
}

fn volumes(spec: &JobSpec) -> impl Iterator<Item = Item> {
    let named = spec.groups.iter().flat_map(|group| group.volumes());
    named.map(|(name, _)| Item::volume(&spec.namespace, name))
}
