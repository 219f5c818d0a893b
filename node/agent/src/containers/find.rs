//! Finds, lists and watches containers.

use std::collections::BTreeSet;
use std::sync::{Arc, PoisonError};

use starling_api::frameworks::document::{Collection, Document, Name};
use starling_core::view::Ended;

use super::{Container, Containers, error, not_found};
use crate::access::Principal;
use crate::error::{ErrorKind, ServiceError};
use crate::store::pulse::Pace;
use crate::store::{Interest, Reader};

/// A prefix as long as Docker's short ids is taken to be unique.
const SHORT_ID_DIGITS: usize = 12;
/// The most replica ids that are remembered. Another costs a listing.
const REPLICAS_MAX: usize = 20_000;

pub(crate) fn with_job(
    reader: Reader<'_>,
    caller: &Principal,
    document: &Arc<Document>,
) -> Option<Container> {
    let created = Container::of_document(reader, caller, document)?;
    let started = reader
        .owned_by(document)
        .pop()
        .and_then(|job| Container::of_job(reader, caller, job).into_iter().next());
    started.or(Some(created))
}

/// The newest container of this name, or else the only replica of the job of this name.
pub(super) fn by_name(reader: Reader<'_>, caller: &Principal, name: &str) -> Option<Container> {
    let places = || {
        [(caller.default_namespace(), name)]
            .into_iter()
            .chain(name.split_once('.'))
            .filter(|(namespace, _)| caller.sees(namespace))
    };
    let documents = places().flat_map(|(namespace, name)| {
        reader.documents.named(&Name::new(Collection::Containers, namespace, name))
    });
    let own = documents.filter_map(|document| with_job(reader, caller, document));
    own.filter(|container| container.name == name).max_by_key(Container::created).or_else(|| {
        let jobs = places().flat_map(|(namespace, name)| {
            reader.named(namespace, name.split('.').next().unwrap_or(name))
        });
        let is_meant = |replica: &Container| {
            replica.name == name
                || (replica.record.is_none()
                    && replica.is_whole_job()
                    && replica.name.strip_suffix(".1") == Some(name))
        };
        jobs.flat_map(|job| Container::of_job(reader, caller, job))
            .filter(is_meant)
            .max_by_key(|replica| (replica.is_active(), replica.created()))
    })
}

impl Containers {
    /// The caller's containers, newest first. Without `with_inactive`, only those of placed jobs.
    pub(crate) async fn list_containers(
        &self,
        principal: &Principal,
        with_inactive: bool,
    ) -> Result<Vec<Container>, ServiceError> {
        let caller = principal.clone();
        let list = move |reader: Reader<'_>| {
            let jobs = reader
                .list(if with_inactive { Ended::Shown } else { Ended::Hidden }, |spec| {
                    caller.sees(&spec.namespace)
                });
            let started =
                jobs.into_iter().rev().flat_map(|job| Container::of_job(reader, &caller, job));
            let documents = reader
                .documents
                .list(Collection::Containers, caller.namespace.as_deref())
                .filter(|_| with_inactive);
            let (created, mut seen) = (
                documents.filter_map(|document| Container::of_document(reader, &caller, document)),
                BTreeSet::new(),
            );
            started
                .chain(created)
                .filter(|container| seen.insert(container.id.clone()))
                .collect::<Vec<_>>()
        };
        let mut all = self.agent.store.read(list).await?;
        all.sort_by_key(|container| std::cmp::Reverse(container.created()));
        let mut known = self.hub.replicas.lock().unwrap_or_else(PoisonError::into_inner);
        if known.len() > REPLICAS_MAX {
            known.clear();
        }
        let replicas = all.iter().filter(|container| container.record.is_none()).take(REPLICAS_MAX);
        known.extend(
            replicas
                .filter_map(|replica| Some((replica.id.clone(), replica.job.as_ref()?.view.id))),
        );
        Ok(all)
    }

    /// By its id, its name, the name of its job, or the start of its id.
    pub(crate) async fn find_container(
        &self,
        principal: &Principal,
        name: &str,
    ) -> Result<Container, ServiceError> {
        let name = name.trim_start_matches('/');
        let (caller, text) = (principal.clone(), name.to_owned());
        let listed = self
            .hub
            .replicas
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .range(text.clone()..)
            .next()
            .filter(|(id, _)| id.starts_with(name))
            .map(|(_, job)| *job);
        let find = move |reader: Reader<'_>| {
            let exact = reader
                .documents
                .get(&text)
                .and_then(|document| with_job(reader, &caller, document));
            let found = exact.or_else(|| by_name(reader, &caller, &text));
            if found.is_some() || text.len() < SHORT_ID_DIGITS {
                return found;
            }
            reader
                .documents
                .with_id_prefix(&text)
                .find_map(|document| with_job(reader, &caller, document))
                .or_else(|| {
                    let job =
                        reader.get(&listed?).filter(|job| caller.sees(&job.spec.namespace))?;
                    Container::of_job(reader, &caller, job)
                        .into_iter()
                        .find(|replica| replica.id.starts_with(&text))
                })
        };
        if let Some(found) = self.agent.store.read(find).await? {
            return Ok(found);
        }
        if name.is_empty() || !name.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Err(not_found(name));
        }
        let mut all = self.list_containers(principal, true).await?;
        all.retain(|container| container.id.starts_with(name));
        if all.len() > 1 {
            return Err(error(
                ErrorKind::Invalid,
                format!("multiple IDs found with provided prefix: {name}"),
            ));
        }
        all.pop().ok_or_else(|| not_found(name))
    }

    /// The same container as it is now, unless it was removed.
    pub(super) async fn reread(
        &self,
        principal: &Principal,
        container: &Container,
    ) -> Result<Option<Container>, ServiceError> {
        let (caller, id) = (principal.clone(), container.id.clone());
        let job =
            container.job.as_ref().filter(|_| container.record.is_none()).map(|job| job.view.id);
        let read = move |reader: Reader<'_>| match job {
            Some(job) => Container::of_job(reader, &caller, reader.get(&job)?)
                .into_iter()
                .find(|replica| replica.id == id),
            None => with_job(reader, &caller, reader.documents.get(&id)?),
        };
        Ok(self.agent.store.read(read).await?)
    }

    /// Reads a container at each of its changes until `is_reached`. `None` once it is removed.
    pub(crate) async fn watch_container(
        &self,
        principal: &Principal,
        container: &Container,
        mut is_reached: impl FnMut(&Container) -> bool,
    ) -> Result<Option<Container>, ServiceError> {
        let interest = match (&container.record, &container.job) {
            (None, Some(job)) => Interest::Job(job.spec.origin().unwrap_or(job.view.id)),
            _ => Interest::Document(container.id.clone()),
        };
        let (mut watch, mut pace) = (self.agent.store.watch(interest), Pace::new());
        loop {
            pace.turn().await;
            match self.reread(principal, container).await? {
                Some(now) if !is_reached(&now) => _ = watch.next().await?,
                found => return Ok(found),
            }
        }
    }
}
