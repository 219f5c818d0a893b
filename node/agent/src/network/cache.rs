//! Keeps the directory between updates, and derives only the entries of changed jobs again.
//!
//! Invariant: the result equals [`Directory::of`]. Where a change could affect another entry, the
//! whole directory is derived.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use gossip_core::fact::Claim;
use gossip_core::id::JobId;
use gossip_core::object::ObjectId;
use gossip_core::spec::{JobKind, reference};
use runtime::net::overlay::{Filter, Service};
use starling_api::frameworks::document::{Collection, KINDS, Name};
use starling_api::frameworks::kubernetes::Resource;
use starling_core::Core;
use starling_core::ledger::AllocationId;

use super::attachments::Attachments;
use super::directory::{Directory, Entry, Replica, container, replicas};
use super::plan::described;
use super::pods::{are_selectable, has_any};
use super::withdrawal::holds::Holds;
use crate::store::{Addresses, Changes, Reader, Watch};

/// The documents that the directory reads, apart from the labels of Pods and Namespaces.
const COLLECTIONS: [Collection; 5] = [
    Collection::Attachments,
    Collection::Kubernetes(Resource::Service),
    Collection::Kubernetes(Resource::Ingress),
    Collection::Kubernetes(Resource::IngressClass),
    Collection::Kubernetes(Resource::NetworkPolicy),
];

/// A debug build checks directories of up to this many entries.
const CHECKED_MAX: usize = 32;

#[derive(Debug)]
pub(super) struct Cache {
    pub(super) directory: Directory,
    /// Whether the last refresh may have changed the directory.
    pub(super) is_changed: bool,
    watch: Watch,
    /// This node's claims, which the directory has before the journal does.
    own: BTreeMap<AllocationId, Claim>,
}

impl Cache {
    pub(super) fn new(reader: Reader<'_>, watch: Watch) -> Self {
        let mut cache = Self {
            directory: Directory::of(reader),
            watch,
            is_changed: true,
            own: BTreeMap::new(),
        };
        cache.changes(reader.core);
        cache
    }

    pub(super) fn refreshed(mut self, reader: Reader<'_>) -> Self {
        let changes = self.changes(reader.core);
        let updated = if changes.is_empty() {
            Some(false)
        } else {
            update(&mut self.directory, reader, &changes)
        };
        self.is_changed = updated != Some(false);
        if updated.is_none() {
            self.directory = Directory::of(reader);
        } else if !self.directory.floating.is_empty() {
            // A lost member's standing also changes with time. The next poll applies it.
            self.directory.floating = super::floating::Addresses::of(reader.core);
        }
        // Every end-to-end test thus checks the invariant.
        if self.directory.services.len() <= CHECKED_MAX {
            debug_assert_eq!(summary(&self.directory), summary(&Directory::of(reader)));
        }
        self
    }

    fn changes(&mut self, core: &Core) -> Changes {
        let (mut changes, now) = (self.watch.take(), core.allocations());
        if self.own.values().eq(now.values().map(|allocation| &allocation.claim)) {
            return changes;
        }
        let stale = self.own.extract_if(.., |id, known| {
            now.get(id).is_none_or(|allocation| allocation.claim != *known)
        });
        changes.jobs.extend(stale.map(|(id, _)| id.slot.job));
        for (id, allocation) in now {
            if !self.own.contains_key(id) {
                self.own.insert(id.clone(), allocation.claim.clone());
                changes.jobs.insert(id.slot.job);
            }
        }
        changes
    }
}

fn summary(directory: &Directory) -> (Vec<Service>, Filter) {
    let services = directory.services.iter().map(|entry| described(entry, &BTreeSet::new()));
    (services.collect(), directory.filter.clone())
}

/// Whether anything changed. `None` if the whole directory must be derived.
fn update(directory: &mut Directory, reader: Reader<'_>, changes: &Changes) -> Option<bool> {
    let core = reader.core;
    let is_document = |id: &ObjectId| {
        let head = core.state().object(id).and_then(|object| object.heads().next());
        head.is_some_and(|(_, body)| KINDS.iter().any(|kind| kind.as_str() == body.object.kind))
    };
    let is_read = |(name, id): &(Name, String)| match name.collection {
        Collection::Kubernetes(Resource::Pod) => directory.pod_labels.is_stale(reader, id),
        Collection::Kubernetes(Resource::Namespace) => has_any(reader, Resource::NetworkPolicy),
        Collection::Projects => !Holds::of(reader).0.is_empty(),
        other => COLLECTIONS.contains(&other),
    };
    if changes.has_lagged
        || !changes.nodes.is_empty()
        || !changes.objects.iter().all(is_document)
        || changes.documents.iter().any(is_read)
        || directory.services.is_empty()
        || !directory.holds.0.is_empty()
        || !directory.excluded.is_empty()
    {
        return None;
    }
    let (Addresses { settings, blocks }, attachments) =
        (Addresses::of(core), Attachments::of(reader));
    let mut replicas =
        replicas(core, |job| changes.jobs.contains(job), &settings, &blocks, &attachments);
    let mut is_changed = directory.has_tasks == core.allocations().is_empty()
        || !directory.outside_access.is_empty();
    let plain_ports = super::ports::local_plain_ports(core);
    is_changed |=
        std::mem::replace(&mut directory.plain_ports, plain_ports) != directory.plain_ports;
    for job in &changes.jobs {
        is_changed |= update_job(
            directory,
            reader,
            (*job, replicas.remove(job).unwrap_or_default()),
            &attachments,
        )?;
    }
    (directory.has_tasks, directory.outside_access) =
        (!core.allocations().is_empty(), attachments.outside_access(core));
    // A directory without services has no peers.
    directory.services.first().map(|_| is_changed)
}

fn update_job(
    directory: &mut Directory,
    reader: Reader<'_>,
    (job, replicas): (JobId, Vec<Replica>),
    attachments: &Attachments,
) -> Option<bool> {
    let (core, all) = (reader.core, &mut directory.services);
    let (intent, (_, spec)) = core.state().job(&job).zip(core.state().spec_of(&job))?;
    let old = all
        .iter()
        .position(|entry| entry.jobs.iter().any(|(_, own)| *own == job))
        .map(|at| all.remove(at));
    let networking = container(spec).map(|container| &container.networking);
    let is_listed = !replicas.is_empty()
        || (intent.is_live() && spec.kind == JobKind::Service && networking.is_some());
    // A stopped job keeps its hosts until it is removed.
    if old.is_none() && !is_listed && networking.is_none_or(|wanted| wanted.routes.is_empty()) {
        return Some(false);
    }
    let has_pods = (old.iter().flat_map(|old| &old.replicas).chain(&replicas))
        .any(|replica| replica.pod_version.is_some());
    if has_pods && are_selectable(reader) {
        return None;
    }
    let address = directory.settings.subnet.service_address(
        &reference(&spec.namespace, &spec.name),
        &BTreeSet::new(),
        &[],
    )?;
    let is_related = |other: &Entry| {
        (other.name == spec.name && other.namespace == spec.namespace)
            || are_close(other.address, address)
    };
    if old.as_ref().is_some_and(|old| {
        old.jobs.len() > 1
            || old.address != address
            || !old.ingress.is_empty()
            || !old.routes.is_empty()
    }) || networking
        .is_some_and(|wanted| !wanted.ingress.is_empty() || !wanted.routes.is_empty())
        || all.iter().any(is_related)
    {
        return None;
    }
    if !is_listed {
        return Some(true);
    }
    let (mut entry, age) =
        (Entry::new(&spec.namespace, &spec.name, address), (intent.submitted, job));
    entry.add_job(age, spec, replicas, attachments);
    let is_changed = old
        .is_none_or(|old| described(&old, &BTreeSet::new()) != described(&entry, &BTreeSet::new()));
    all.insert(
        all.partition_point(|other| other.jobs.first().is_some_and(|oldest| *oldest < age)),
        entry,
    );
    Some(is_changed)
}

/// Whether a name may have got one address because the other was taken. It takes the next usable
/// one, which after x.254 ends in 1.
fn are_close(other: Ipv4Addr, own: Ipv4Addr) -> bool {
    other.to_bits().abs_diff(own.to_bits()) <= 1 || (own.octets()[3], other.octets()[3]) == (254, 1)
}
