//! Reads and changes Kubernetes objects. A write stores the object with its jobs and values in one
//! commit, and the cluster keeps those running.

mod conflicts;
mod delete;
mod manifests;
mod read;
mod reconcile;
mod values;
mod watch;
mod workloads;

use std::sync::Arc;

use gossip_core::object::{Kind, ObjectName};
use serde_json::Value;
use starling_api::Ack;
use starling_api::deploy::Done;
use starling_api::frameworks::document::{DOCUMENT_BYTES_MAX, Document};
use starling_api::frameworks::json::Bad;
use starling_api::frameworks::kubernetes::admission::{self, Admitted};
use starling_api::frameworks::kubernetes::status::{Snapshot, VERSION_UNIT};
use starling_api::frameworks::kubernetes::workloads::translate;
use starling_api::frameworks::kubernetes::{Resource, applied, meta, value_kind, values_of};
use starling_api::objects::check_size;
use starling_api::types::Complaint;
use starling_api::volumes::{self};

use self::read::Scope;
pub(crate) use self::reconcile::start;
pub use self::watch::{Delta, ObjectWatch};
use self::workloads::Refresh;
use crate::access::Principal;
use crate::agent::Agent;
use crate::error::{ErrorKind, ServiceError};
use crate::host::clock::wall_now;
use crate::jobs::JobManager;
use crate::network::NetworkManager;
use crate::store::Commit;
use crate::volumes::VolumeManager;

/// The operations on Kubernetes objects.
#[derive(Clone, Debug)]
pub(crate) struct Kubernetes {
    agent: Agent,
    jobs: JobManager,
    volumes: VolumeManager,
    network: NetworkManager,
    /// Held while objects are changed, so that each change sees the one before.
    manifests: Arc<tokio::sync::Mutex<()>>,
}

impl Kubernetes {
    pub(crate) fn new(
        agent: &Agent,
        jobs: &JobManager,
        volumes: &VolumeManager,
        network: &NetworkManager,
    ) -> Self {
        Self {
            agent: agent.clone(),
            jobs: jobs.clone(),
            volumes: volumes.clone(),
            network: network.clone(),
            manifests: Arc::default(),
        }
    }
}

/// Names one object. That of a Namespace is in the namespace itself.
#[derive(Clone, Copy, Debug)]
pub struct Target<'a> {
    pub resource: Resource,
    pub namespace: &'a str,
    pub name: &'a str,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteMode {
    DryRun,
    Edit,
    /// As for a job file, tags and secrets are resolved again even if the object is unchanged.
    Deploy,
}

/// The result of a write.
#[derive(Debug)]
pub struct Written {
    pub object: Value,
    pub done: Done,
    pub warnings: Vec<String>,
}

impl From<Bad> for ServiceError {
    fn from(bad: Bad) -> Self {
        let kind = if matches!(bad, Bad::Malformed(_)) {
            ErrorKind::Malformed
        } else {
            ErrorKind::Invalid
        };
        Self::new(kind, Complaint::new("bad_object", bad.to_string()))
    }
}

impl Target<'_> {
    pub fn not_found(self) -> ServiceError {
        ServiceError::new(
            ErrorKind::NotFound,
            Complaint::new(
                "no_such_object",
                format!("{} {:?} not found", self.resource.names().plural, self.name),
            ),
        )
    }

    pub fn is(self, object: &Value) -> bool {
        meta(object, "name") == self.name
            && (!self.resource.is_namespaced() || meta(object, "namespace") == self.namespace)
    }

    fn document(self, snapshot: &Snapshot) -> Option<&Document> {
        snapshot.stored(self.resource).find(|it| self.is(&it.value))
    }
}

impl Kubernetes {
    /// Creates or replaces an object with what `change` makes of the present one.
    pub(crate) async fn write_kubernetes(
        &self,
        principal: &Principal,
        target: Target<'_>,
        mode: WriteMode,
        change: impl FnOnce(Option<&Value>) -> Result<Value, ServiceError>,
    ) -> Result<Written, ServiceError> {
        let Target { resource, namespace, .. } = target;
        starling_api::job::namespace(namespace)
            .map_err(|why| Bad::Invalid(format!("metadata.namespace: {why}")))?;
        principal.check_namespace(namespace)?;
        let _alone = self.manifests.lock().await;
        let mut snapshot = self.snapshot(principal, resource, Scope::of(target)).await?;
        let stored = target.document(&snapshot).cloned();
        if stored.is_none()
            && matches!(resource, Resource::Pod | Resource::Job)
            && snapshot.list(resource).iter().any(|it| target.is(it))
        {
            return Err(Bad::Invalid(format!(
                "{} belongs to another object; change that one",
                target.name
            ))
            .into());
        }
        let shown = stored
            .as_ref()
            .map(|it| applied::shown(&it.value, snapshot.job_of(&it.value).map(|job| &job.spec)));
        let old = stored.as_ref().zip(shown.clone()).map(|(it, shown)| match resource {
            // Its node is no part of what was asked for.
            Resource::Pod => shown,
            _ => snapshot.with_status(resource, it),
        });
        let mut sent = change(old.as_ref())?;
        let seen = meta(&sent, "resourceVersion").parse::<u64>().ok().map(|it| it / VERSION_UNIT);
        if seen.zip(stored.as_ref()).is_some_and(|(seen, it)| seen != it.version.counter) {
            return Err(ServiceError::conflict(Complaint::new(
                "changed_before",
                "the object has been modified; apply your changes to the latest version",
            )));
        }
        if let Some(spec) = sent
            .get_mut("spec")
            .and_then(Value::as_object_mut)
            .filter(|_| old.as_ref().is_some_and(|it| it["spec"].get("nodeName").is_none()))
        {
            spec.remove("nodeName");
        }
        let Admitted { mut object, mut warnings } = admission::admit(
            resource,
            namespace,
            &sent,
            old.as_ref(),
            (wall_now(), rand::random()),
        )?;
        let values = value_kind(resource).map(|kind| (kind, admission::contents(&object)));
        values
            .iter()
            .flat_map(|it| &it.1)
            .flat_map(|it| &it.1)
            .filter(|it| !it.is_empty())
            .try_for_each(|it| check_size(it))
            .map_err(ServiceError::invalid)?;
        match resource {
            Resource::Secret => admission::redact(&mut object),
            Resource::Service => {
                conflicts::check_service(self, principal, &mut object, &sent).await?
            }
            Resource::Ingress => {
                conflicts::check_ingress(self, principal, &object, old.as_ref()).await?
            }
            Resource::Claim => {
                _ = volumes::parse_name(meta(&object, "name")).map_err(ServiceError::invalid)?
            }
            _ => {}
        }
        if object.to_string().len() > DOCUMENT_BYTES_MAX {
            return Err(Bad::Invalid("the object is larger than 500 KiB".to_owned()).into());
        }

        applied::set_waiting(&mut object, false);
        let done = shown.as_ref().map_or(Done::Started, |shown| {
            if *shown == object { Done::Unchanged } else { Done::Updated }
        });
        if resource.is_workload() {
            snapshot.dependencies = self.dependencies(namespace).await?;
            let mut job = translate(resource, &object, &snapshot.in_namespace(namespace))?;
            self.agent.check_job(principal, &mut job.spec).await?;
            crate::error::validation::check(&job.spec)?;
            warnings.append(&mut job.warnings);
            warnings.extend(job.missing.iter().map(|it| format!("it waits to start: {it}")));
        }
        if mode == WriteMode::DryRun {
            return Ok(Written { object, done, warnings });
        }
        let (name, mut commit) = (meta(&object, "name").to_owned(), Commit::default());
        if resource == Resource::Claim
            && let Some(replication) = admission::claim_replication(&object["spec"])?
        {
            self.volumes
                .declare_replication(
                    principal,
                    &format!("{namespace}/{name}"),
                    replication,
                    self.agent.facts.node,
                )
                .await?;
        }
        let is_changed =
            done != Done::Unchanged || stored.as_ref().is_some_and(|stored| stored.has_conflict);
        if let Some((kind, values)) = values {
            self.stage_values((&object, stored.as_ref()), (kind, values), is_changed, &mut commit)
                .await?;
        }
        let is_relabelled = done == Done::Updated
            && !values_of(namespace, &object).any(|value| commit.writes(&value))
            && shown.is_some_and(|shown| {
                ["spec", "data", "binaryData"].iter().all(|field| shown[field] == object[field])
            });
        if resource.is_workload() {
            let refresh = match mode {
                WriteMode::Deploy => Refresh::Everything,
                _ if is_relabelled => Refresh::Metadata,
                _ => Refresh::Changes,
            };
            let workload = workloads::Workload {
                resource,
                object: &object,
                stored: stored.as_ref(),
                job: snapshot.job_of(&object),
                dependencies: &snapshot.in_namespace(namespace),
            };
            let waits = self.stage_workload(principal, workload, refresh, &mut commit).await?;
            applied::set_waiting(&mut object, waits);
            if waits
                && (principal.namespace.is_some()
                    || (is_relabelled
                        && stored
                            .as_ref()
                            .is_some_and(|stored| applied::is_confined(&stored.value))))
            {
                applied::confine(&mut object);
            }
        }
        let key = match &stored {
            None if resource == Resource::Pod => {
                self.agent.store.free_key(Kind::Kubernetes, namespace).await?
            }
            _ => ObjectName::new(
                Kind::Kubernetes,
                namespace,
                &format!("{}/{name}", resource.names().plural),
            )
            .into(),
        };
        match &stored {
            None => commit.create(ObjectName::clone(&key), &object)?,
            Some(stored) if is_changed || !commit.is_empty() => {
                commit.replace(stored, Some(&object))?
            }
            Some(_) => {}
        }
        if read::DEPENDENCIES.contains(&resource) && !is_relabelled {
            self.stage_users(principal, &object, &mut commit).await?;
        }
        warnings.append(&mut commit.notices);
        commit
            .operations
            .push(("write_kubernetes", format!("{namespace}/{}/{name}", resource.names().plural)));
        if !commit.is_empty() {
            self.agent.commit(principal, commit, Ack::default()).await?;
        }
        let object = self
            .get_kubernetes(principal, Target { name: &name, ..target })
            .await
            .unwrap_or(object);
        Ok(Written { object, done, warnings })
    }
}
