//! Creates or replaces one Kubernetes object.
//!
//! ```text
//! read ─▶ the client's change ─▶ admit ─▶ check ─▶ one commit with its job, values and budget
//! ```

use futures::future::BoxFuture;
use gossip_core::object::{Kind, ObjectName};
use gossip_core::pod::budget::Budget;
use gossip_core::spec::UID_LABEL;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use starling_api::access::Role;
use starling_api::deploy::Done;
use starling_api::frameworks::document::{DOCUMENT_BYTES_MAX, Document};
use starling_api::frameworks::json::Bad;
use starling_api::frameworks::kubernetes::admission::{self, Admitted};
use starling_api::frameworks::kubernetes::machinery::managed::Manager;
use starling_api::frameworks::kubernetes::notes::{Author, Notes};
use starling_api::frameworks::kubernetes::status::{Snapshot, VERSION_UNIT};
use starling_api::frameworks::kubernetes::workloads::{host_paths, job_name, template, translate};
use starling_api::frameworks::kubernetes::{
    Resource, applied, budgets, is_terminating, meta, secrets, storage, value_kind, values_of,
};
use starling_api::objects::check_size;
use starling_api::types::Complaint;
use starling_api::{Ack, volumes};

use super::read::{DEPENDENCIES, Scope};
use super::workloads::{Refresh, Workload};
use super::{Kubernetes, Target, WriteMode, Written, accounts, classes, conflicts, stateful};
use crate::access::Principal;
use crate::error::ServiceError;
use crate::host::clock::wall_now;
use crate::store::{Commit, Reader};

/// Makes the new object from the present one.
pub(super) type Change<'a> =
    Box<dyn FnOnce(Option<&Value>) -> Result<Value, ServiceError> + Send + 'a>;

/// One write. Its caller holds [`Kubernetes::manifests`].
#[derive(Clone, Copy)]
pub(super) struct Write<'a> {
    pub(super) kubernetes: &'a Kubernetes,
    pub(super) principal: &'a Principal,
    pub(super) target: Target<'a>,
    pub(super) mode: WriteMode,
    /// `None` if the change keeps `managedFields` itself.
    pub(super) manager: Option<&'a Manager>,
}

/// The object that a write replaces.
struct Present {
    stored: Document,
    /// As clients see it.
    seen: Value,
    /// As a write that changes nothing would give it.
    admitted: Value,
}

impl Kubernetes {
    pub(crate) async fn write_kubernetes(
        &self,
        principal: &Principal,
        target: Target<'_>,
        mode: WriteMode,
        manager: Option<&Manager>,
        change: Change<'_>,
    ) -> Result<Written, ServiceError> {
        let _alone = self.manifests.lock().await;
        Write { kubernetes: self, principal, target, mode, manager }.run(change).await
    }
}

impl<'a> Write<'a> {
    /// Boxed, because a StatefulSet writes its claims.
    pub(super) fn run(self, change: Change<'a>) -> BoxFuture<'a, Result<Written, ServiceError>> {
        Box::pin(self.apply(change))
    }

    /// Writes an existing object again.
    pub(super) fn amend(
        self,
        edit: impl FnOnce(&mut Value) + Send + 'a,
    ) -> BoxFuture<'a, Result<Written, ServiceError>> {
        self.run(Box::new(move |old| {
            let mut object = old.ok_or_else(|| self.target.not_found())?.clone();
            edit(&mut object);
            Ok(object)
        }))
    }

    pub(super) fn author(self) -> Author {
        match (self.principal.role, &self.principal.namespace) {
            (_, Some(_)) => Author::Confined,
            (Role::Admin, None) => Author::Admin,
            _ => Author::Deployer,
        }
    }

    async fn apply(self, change: Change<'a>) -> Result<Written, ServiceError> {
        let Self {
            kubernetes, principal, target: target @ Target { resource, namespace, .. }, ..
        } = self;
        if resource.is_namespaced() || resource == Resource::Namespace {
            starling_api::job::namespace(namespace)
                .map_err(|why| Bad::Invalid(format!("metadata.namespace: {why}")))?;
        }
        principal.check_namespace(namespace)?;
        let mut snapshot = kubernetes.snapshot(principal, resource, Scope::of(target)).await?;
        let present = self.present(&snapshot).await?;
        let listed = present.as_ref().filter(|present| !Notes::is_orphaned(&present.stored.value));
        let old = listed.map(|present| &present.seen);
        let mut sent = change(old)?;
        classes::complete(self, &mut sent, listed.map(|present| &present.stored.value)).await?;
        let version = meta(&sent, "resourceVersion").parse::<u64>().ok();
        if let Some(Present { stored, .. }) = listed
            && (version.is_some_and(|seen| seen / VERSION_UNIT != stored.version.counter)
                || (version.is_some() && !["", stored.id()].contains(&meta(&sent, "uid"))))
        {
            return Err(ServiceError::conflict(Complaint::new(
                "changed_before",
                "the object has been modified; apply your changes to the latest version",
            )));
        }
        // A pod is shown with its node, which is no part of what was asked for.
        if resource == Resource::Pod && old.is_some_and(|old| old["spec"].get("nodeName").is_none())
        {
            sent.get_mut("spec").and_then(Value::as_object_mut).map(|spec| spec.remove("nodeName"));
        }
        let Admitted { mut object, mut warnings } = admission::admit(
            resource,
            namespace,
            &sent,
            old,
            self.manager,
            (wall_now(), rand::random()),
        )?;
        self.check(&mut object, &sent, old).await?;
        if let Some(present) = &present {
            // The job of an orphaned workload belongs to that uid.
            object["metadata"]["uid"] = present.stored.id().into();
        }
        let name = meta(&object, "name").to_owned();
        let write = Write { target: Target { name: &name, ..target }, ..self };
        let mut notes = write.notes(&object, present.as_ref()).await?;
        match resource {
            Resource::Claim => {
                warnings.extend(classes::bind_claim(write, &mut object, old, &mut notes).await?)
            }
            Resource::Ingress => {
                warnings.extend(classes::bind_ingress(kubernetes, &object, &mut notes).await?)
            }
            _ => {}
        }
        let done = listed.map_or(Done::Started, |present| {
            let before = Notes::of(&present.stored.value);
            let is_rebound = before.share != notes.share
                || before.awaits_class != notes.awaits_class
                || before.foreign_class != notes.foreign_class;
            if present.admitted == object && !is_rebound { Done::Unchanged } else { Done::Updated }
        });
        let mut document = object.clone();
        notes.store(&mut document);
        if resource == Resource::Ingress {
            conflicts::check_ingress(
                kubernetes,
                principal,
                &document,
                listed.map(|present| &present.stored.value),
            )
            .await?;
        }
        if is_terminating(&object) {
            warnings.push(format!("{name} is being deleted; create it again once it is gone"));
        }
        if resource == Resource::Secret {
            secrets::redact(&mut document);
        }
        if document.to_string().len() > DOCUMENT_BYTES_MAX {
            return Err(Bad::Invalid("the object is larger than 500 KiB".to_owned()).into());
        }
        if resource == Resource::StatefulSet {
            warnings.extend(stateful::prepare(write, &document, old).await?);
        } else if resource.is_workload() {
            snapshot.dependencies = kubernetes.dependencies(namespace).await?;
            let mut job = translate(resource, &document, &snapshot.in_namespace(namespace))?;
            kubernetes.agent.check_job(principal, &mut job.spec).await?;
            crate::error::validation::check(&job.spec)?;
            // A viewer's dry run starts from the redacted object.
            if self.mode != WriteMode::DryRun {
                crate::error::validation::check_values(&job.spec)?;
            }
            warnings.append(&mut job.warnings);
            warnings.extend(job.missing.map(|what| format!("it waits to start: {what}")));
        }
        if self.mode != WriteMode::DryRun {
            warnings.extend(write.store((&object, &mut document), present, done, &snapshot).await?);
            warnings.extend(classes::update_related(write, &document).await?);
            object = kubernetes.get_kubernetes(principal, write.target).await.unwrap_or(object);
        }
        Ok(Written { object, done, warnings })
    }

    async fn present(self, snapshot: &Snapshot) -> Result<Option<Present>, ServiceError> {
        let Target { resource, name, .. } = self.target;
        let Some(stored) = self.target.document(snapshot).cloned() else {
            if matches!(resource, Resource::Pod | Resource::Job)
                && let Some(derived) =
                    snapshot.list(resource).iter().find(|derived| self.target.is(derived))
            {
                if is_terminating(derived) {
                    let why = format!(
                        "pods {name:?} already exists and is being deleted; wait until it is gone"
                    );
                    return Err(ServiceError::conflict(Complaint::new("already_exists", why)));
                }
                return Err(Bad::Invalid(format!(
                    "{name} belongs to another object; change that one"
                ))
                .into());
            }
            return Ok(None);
        };
        let shown =
            applied::shown(&stored.value, snapshot.job_of(&stored.value).map(|job| &job.spec));
        let mut both =
            [snapshot.with_status(resource, &stored), admission::with_defaults(resource, &shown)];
        self.kubernetes.reveal(self.principal, snapshot, &mut both).await?;
        let [mut seen, mut admitted] = both;
        Notes::hide(&mut admitted);
        if resource == Resource::Pod {
            (seen["spec"], seen["metadata"]["annotations"]) =
                (admitted["spec"].clone(), admitted["metadata"]["annotations"].clone());
            // It may be stopping only to move to another node.
            seen["metadata"]["deletionTimestamp"] = Value::Null;
            seen = starling_api::frameworks::json::without_nulls(&seen);
        }
        Ok(Some(Present { stored, seen, admitted }))
    }

    /// What depends on the caller or on other objects.
    async fn check(
        self,
        object: &mut Value,
        sent: &Value,
        old: Option<&Value>,
    ) -> Result<(), ServiceError> {
        let Self { kubernetes, principal, .. } = self;
        match self.target.resource {
            Resource::PersistentVolume => {
                principal.authorize(Role::Admin, "write persistentvolumes")
            }
            Resource::Service if object["spec"]["type"] == "ExternalName" => Ok(()),
            // This refuses a Secret that is too large.
            Resource::Secret => Ok(secrets::needs_parts(object).map(drop)?),
            Resource::ConfigMap => {
                let mut values = secrets::contents(object)
                    .into_iter()
                    .filter_map(|(_, value)| value)
                    .filter(|value| !value.is_empty());
                values.try_for_each(|value| check_size(&value)).map_err(ServiceError::invalid)
            }
            Resource::Service => {
                conflicts::check_service(kubernetes, principal, object, [Some(sent), old]).await
            }

            Resource::Claim => {
                volumes::parse_name(meta(object, "name")).map(drop).map_err(ServiceError::invalid)
            }
            Resource::Role
            | Resource::ClusterRole
            | Resource::RoleBinding
            | Resource::ClusterRoleBinding => {
                accounts::check_grant(&kubernetes.agent, principal, object).await
            }
            _ => Ok(()),
        }
    }

    async fn notes(self, object: &Value, present: Option<&Present>) -> Result<Notes, ServiceError> {
        let Target { resource, namespace, name } = self.target;
        let mut notes = present.map(|present| Notes::of(&present.stored.value)).unwrap_or_default();
        if let Some(present) = present {
            notes.note_rolled_out(&present.seen);
            notes.record(&present.admitted, object, wall_now());
            notes.is_orphaned = false;
        } else if resource.is_workload() {
            let (namespace, wanted) = (namespace.to_owned(), job_name(object));
            let is_taken = move |reader: Reader<'_>| {
                let jobs = reader.named(&namespace, &wanted);
                let mut owners = jobs
                    .iter()
                    .filter(|job| job.label(UID_LABEL).is_some())
                    .filter_map(|job| reader.documents.owner_of(&job.spec));
                owners.any(|owner| owner.resource() != Some(resource))
            };
            notes.job_name = self
                .kubernetes
                .agent
                .store
                .read(is_taken)
                .await?
                .then(|| format!("{name}-{}", resource.names().kind.to_lowercase()));
        }
        let differs = |path| {
            present.is_none_or(|present| present.admitted.pointer(path) != object.pointer(path))
        };
        let has_paths = |object| host_paths(template(object)).next().is_some();
        if has_paths(object) && present.is_none_or(|present| !has_paths(&present.admitted)) {
            notes.source_node.get_or_insert(self.kubernetes.agent.facts.node);
        }
        if resource == Resource::StatefulSet && differs("/spec") {
            let author = self.author();
            notes.author =
                if differs("/spec/template") { author } else { author.min(notes.author) };
        }
        Ok(notes)
    }

    /// `document` is the stored form of `object`. Returns warnings.
    async fn store(
        self,
        (object, document): (&Value, &mut Value),
        present: Option<Present>,
        done: Done,
        snapshot: &Snapshot,
    ) -> Result<Vec<String>, ServiceError> {
        let Self { kubernetes, principal, target: Target { resource, namespace, name }, .. } = self;
        let (agent, stored, mut commit) =
            (&kubernetes.agent, present.as_ref().map(|present| &present.stored), Commit::default());
        if resource == Resource::Claim
            && !is_terminating(object)
            && let Some(replication) = storage::replication(object, &Notes::of(document))?
        {
            let home = stateful::home_of_claim(agent, name).await?;
            kubernetes
                .volumes
                .declare_replication(
                    principal,
                    &format!("{namespace}/{name}"),
                    replication,
                    crate::volumes::Primary::Preferably(home),
                )
                .await?;
        }
        let is_changed =
            done != Done::Unchanged || stored.is_some_and(|stored| stored.has_conflict);
        if let Some(kind) = value_kind(resource) {
            kubernetes
                .stage_values((object, stored), document, kind, is_changed, &mut commit)
                .await?;
        }
        if matches!(resource, Resource::DisruptionBudget | Resource::StatefulSet) && is_changed {
            stage_budget(kubernetes, object, &mut commit).await?;
        }
        let is_relabelled = done == Done::Updated
            && !stored.is_some_and(|stored| {
                resource == Resource::Claim && storage::awaits_volume(&stored.value)
            })
            && !values_of(namespace, object).any(|value| commit.writes(&value))
            && present.as_ref().is_some_and(|present| {
                ["spec", "data", "binaryData"]
                    .iter()
                    .all(|field| present.admitted[field] == object[field])
            });
        if resource.is_workload() {
            let refresh = match self.mode {
                WriteMode::Deploy => Refresh::Everything,
                _ if is_relabelled => Refresh::Metadata,
                _ => Refresh::Changes,
            };
            let workload = Workload {
                resource,
                object: document,
                stored,
                job: snapshot.job_of(object),
                dependencies: &snapshot.in_namespace(namespace),
            };
            let waits =
                kubernetes.stage_workload(principal, workload, refresh, &mut commit).await?;
            applied::set_waiting(document, waits);
            if waits
                && (principal.namespace.is_some()
                    || (is_relabelled
                        && stored.is_some_and(|stored| applied::is_confined(&stored.value))))
            {
                applied::confine(document);
            }
        }
        let key = match stored {
            None if resource == Resource::Pod => {
                agent.store.free_key(Kind::Kubernetes, namespace).await?
            }
            _ => ObjectName::new(
                Kind::Kubernetes,
                namespace,
                &format!("{}/{name}", resource.names().plural),
            )
            .into(),
        };
        match stored {
            None => commit.create(ObjectName::clone(&key), document)?,
            Some(stored) if is_changed || !commit.is_empty() => {
                commit.replace(stored, Some(document))?
            }
            Some(_) => {}
        }
        if DEPENDENCIES.contains(&resource)
            && resource != Resource::ServiceAccount
            && !is_relabelled
        {
            kubernetes.stage_users(principal, document, &mut commit).await?;
        }
        let warnings = std::mem::take(&mut commit.notices);
        commit.operations.push(("write_kubernetes", self.target.path()));
        if !commit.is_empty() {
            agent.commit(principal, commit, Ack::default()).await?;
        }
        Ok(warnings)
    }
}

/// Adds what drains read of a disruption budget or a StatefulSet.
pub(super) async fn stage_budget(
    kubernetes: &Kubernetes,
    object: &Value,
    commit: &mut Commit,
) -> Result<(), ServiceError> {
    if Resource::of_object(object) == Some(Resource::StatefulSet) {
        let (name, pods) = (budgets::expected_pods_object(object), budgets::expected_pods(object));
        return stage_if_changed(kubernetes, name, Some(pods), commit).await;
    }
    let name = Budget::object(meta(object, "namespace"), meta(object, "name"));
    stage_if_changed(kubernetes, name, budgets::of(object), commit).await
}

async fn stage_if_changed<T: Serialize + DeserializeOwned + PartialEq + Send + 'static>(
    kubernetes: &Kubernetes,
    name: ObjectName,
    wanted: Option<T>,
    commit: &mut Commit,
) -> Result<(), ServiceError> {
    let (stored, version, name) = kubernetes
        .agent
        .store
        .look(move |core, _| (core.state().value::<T>(&name), core.state().version_of(&name), name))
        .await?;
    if stored == wanted { Ok(()) } else { commit.put(name, version, wanted) }
}
