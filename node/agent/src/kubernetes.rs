//! Reads and changes Kubernetes objects. There is no controller: a write updates the jobs,
//! secrets and volumes that the object stands for, and the cluster keeps those running.

mod conflicts;
mod delete;
mod manifests;
mod read;
mod watch;

use gossip_core::object::Kind;
use serde_json::Value;
use starling_api::Ack;
use starling_api::access::Role;
use starling_api::deploy::Done;
use starling_api::frameworks::document::{DOCUMENT_BYTES_MAX, Document};
use starling_api::frameworks::json::Bad;
use starling_api::frameworks::kubernetes::admission::{self, Admitted};
use starling_api::frameworks::kubernetes::status::{Snapshot, VERSION_UNIT};
use starling_api::frameworks::kubernetes::workloads::{TEMPLATE_LABEL, Translated, translate};
use starling_api::frameworks::kubernetes::{Resource, UID_LABEL, meta, value_name};
use starling_api::objects::{Base64, CreateObject, check_size};
use starling_api::types::{Change, Complaint, Submission};
use starling_api::volumes::{self};
use starling_core::view::JobState;

pub(crate) use self::delete::values_of;
use self::read::Scope;
pub use self::watch::{Delta, ObjectWatch};
use crate::event_loop::handle::wall_now;
use crate::service::error::{ErrorKind, ServiceError};
use crate::service::{Completion, Principal, Service};

/// Names one object. That of a Namespace is in the namespace itself.
#[derive(Clone, Copy, Debug)]
pub struct Target<'a> {
    pub resource: Resource,
    pub namespace: &'a str,
    pub name: &'a str,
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

/// The caller, limited to a namespace that it may use. A snapshot then reads no other one.
fn within(principal: &Principal, namespace: &str) -> Principal {
    Principal { namespace: Some(namespace.to_owned()), ..principal.clone() }
}

fn value_kind(resource: Resource) -> Option<Kind> {
    [(Resource::Secret, Kind::Secret), (Resource::ConfigMap, Kind::Config)]
        .into_iter()
        .find(|it| it.0 == resource)
        .map(|it| it.1)
}

impl Service {
    /// All objects of the caller's namespace, for a write.
    async fn kubernetes_snapshot(
        &self,
        principal: &Principal,
        resource: Resource,
    ) -> Result<Snapshot, ServiceError> {
        let (scope, only) = (Scope::list(principal, None)?, principal.namespace.clone());
        let all = self
            .store
            .read(move |reader| {
                read::snapshot_of(reader, read::documents(reader, Resource::ALL, only.as_deref()))
            })
            .await?;
        Ok(Snapshot {
            dependencies: all.documents.clone(),
            documents: all.documents,
            workloads: all.workloads,
            ..self.snapshot(principal, resource, scope).await?
        })
    }

    /// Creates or replaces an object with what `change` makes of the present one.
    pub async fn write_kubernetes(
        &self,
        principal: &Principal,
        target: Target<'_>,
        dry_run: bool,
        change: impl FnOnce(Option<&Value>) -> Result<Value, ServiceError>,
    ) -> Result<Written, ServiceError> {
        principal
            .authorize(if dry_run { Role::Viewer } else { Role::Deployer }, "write_kubernetes")?;
        let Target { resource, namespace, .. } = target;
        starling_api::job::namespace(namespace)
            .map_err(|why| Bad::Invalid(format!("metadata.namespace: {why}")))?;
        principal.check_namespace(namespace)?;
        let _alone = self.manifests.lock().await;
        let reader = within(principal, namespace);
        let mut snapshot = self.kubernetes_snapshot(&reader, resource).await?;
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
        let old = stored.as_ref().map(|it| match resource {
            // Its node is no part of what was asked for.
            Resource::Pod => it.value.clone(),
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
            Resource::Service => conflicts::check_service(self, &mut object, &sent).await?,
            Resource::Ingress => conflicts::check_ingress(self, &object, old.as_ref()).await?,
            Resource::Claim => {
                _ = volumes::parse_name(meta(&object, "name")).map_err(ServiceError::invalid)?
            }
            _ => {}
        }
        if object.to_string().len() > DOCUMENT_BYTES_MAX {
            return Err(Bad::Invalid("the object is larger than 500 KiB".to_owned()).into());
        }

        let mut job = resource
            .is_workload()
            .then(|| translate(resource, &object, &snapshot.in_namespace(namespace)))
            .transpose()?;
        if let Some(job) = &mut job {
            principal.check_spec(&job.spec)?;
            crate::service::jobs::check(&job.spec)?;
            warnings.append(&mut job.warnings);
            warnings.extend(job.missing.iter().map(|it| format!("it waits to start: {it}")));
        }
        let done = stored.as_ref().map_or(Done::Started, |it| {
            if it.value == object { Done::Unchanged } else { Done::Updated }
        });
        if dry_run {
            return Ok(Written { object, done, warnings });
        }
        let (kind, values) = values.unwrap_or((Kind::Config, Vec::new()));
        for (key, value) in &values {
            let Some(value) = value else { continue };
            let name = format!("{namespace}/{}", value_name(meta(&object, "name"), key));
            self.put_object(
                principal,
                kind,
                Ack::Local,
                &CreateObject { name, data: Base64::of(value) },
                |spec| spec.labels.contains_key(UID_LABEL),
            )
            .await?;
        }
        // The job comes first: if it is refused, nothing is stored.
        if let Some(job) = job {
            warnings.extend(self.sync_job(principal, &object, job, &snapshot).await?);
        }
        let name = meta(&object, "name").to_owned();
        match &stored {
            _ if done == Done::Unchanged => {}
            None if resource == Resource::Pod => {
                _ = self
                    .add_document(principal, (Kind::Kubernetes, namespace), &object, Ack::default())
                    .await?
            }
            _ => {
                let key = stored.as_ref().map_or_else(
                    || format!("{}/{name}", resource.names().plural),
                    |it| it.key.clone(),
                );
                self.put_document(
                    principal,
                    (Kind::Kubernetes, namespace, &key),
                    Some(&object),
                    Ack::default(),
                )
                .await?;
            }
        }
        self.audit(
            principal,
            "write_kubernetes",
            &format!("{namespace}/{}/{name}", resource.names().plural),
        );
        if matches!(resource, Resource::ConfigMap | Resource::Secret | Resource::Claim) {
            warnings.extend(self.sync_users(principal, namespace, &name).await?);
            self.collect_values(
                principal,
                stored.iter().flat_map(|it| values_of(namespace, &it.value)).collect(),
            )
            .await?;
        }
        snapshot = self.kubernetes_snapshot(&reader, resource).await?;
        let object = Target { name: &name, ..target }
            .document(&snapshot)
            .map_or(object, |it| snapshot.with_status(resource, it));
        Ok(Written { object, done, warnings })
    }

    /// Submits or updates the job of an object, and returns the notices about it. One that runs to
    /// completion is never changed.
    async fn sync_job(
        &self,
        principal: &Principal,
        object: &Value,
        job: Translated,
        snapshot: &Snapshot,
    ) -> Result<Vec<String>, ServiceError> {
        let (Translated { mut spec, missing, .. }, is_final) =
            (job, object["kind"] == "Pod" || object["kind"] == "Job");
        if missing.is_some() {
            return Ok(Vec::new());
        }
        let (completion, accepted) = match snapshot.job_of(object) {
            None => {
                let key = is_final.then(|| meta(object, "uid").to_owned());
                self.submit_spec(principal, Ack::Local, Submission::new(spec, key)).await?
            }
            Some(_) if is_final => return Ok(Vec::new()),
            Some(old) if old.view.state == JobState::Stopped => {
                self.start_job_as(principal, old.view.id, spec, Ack::Local).await?
            }
            Some(old) => {
                // `kubectl rollout restart` changes only an annotation of the template.
                let is_restart = spec.kind == gossip_core::spec::JobKind::Service
                    && old.label(TEMPLATE_LABEL)
                        != spec.labels.get(TEMPLATE_LABEL).map(String::as_str);
                spec.update.anew = old.spec.update.anew.wrapping_add(u32::from(is_restart));
                self.update_job(
                    principal,
                    old.view.id.to_string(),
                    Ack::Local,
                    Change { spec, over: old.generation },
                )
                .await?
            }
        };
        Ok(if completion == Completion::Accepted { accepted.notices } else { Vec::new() })
    }

    /// Starts or updates the workloads that mention a ConfigMap, Secret or claim. Returns their
    /// failures.
    async fn sync_users(
        &self,
        principal: &Principal,
        namespace: &str,
        name: &str,
    ) -> Result<Vec<String>, ServiceError> {
        let (snapshot, quoted, mut failures) = (
            self.kubernetes_snapshot(&within(principal, namespace), Resource::Pod).await?,
            format!("\"{name}\""),
            Vec::new(),
        );
        let others = snapshot.in_namespace(namespace);
        for document in snapshot.documents.iter().filter(|it| {
            it.namespace == namespace && it.value["spec"].to_string().contains(&quoted)
        }) {
            let Some(resource) = Resource::of_object(&document.value).filter(|it| it.is_workload())
            else {
                continue;
            };
            let object = if resource == Resource::Deployment {
                snapshot.with_status(resource, document)
            } else {
                document.value.clone()
            };
            let is_stopped =
                snapshot.job_of(&object).is_some_and(|it| it.view.state == JobState::Stopped);
            let synced = async {
                self.sync_job(principal, &object, translate(resource, &object, &others)?, &snapshot)
                    .await
            };
            if !is_stopped && let Err(error) = synced.await {
                failures.push(format!(
                    "{} {}: {}",
                    resource.names().kind,
                    meta(&object, "name"),
                    error.one_line()
                ));
            }
        }
        Ok(failures)
    }
}
