//! Creates and changes the documents of containers, and gives out their names and ports.

use std::collections::BTreeSet;

use gossip_core::object::{Kind, ObjectName};
use gossip_core::spec::JobSpec;
use serde_json::{Value, json};
use starling_api::Ack;
use starling_api::frameworks::docker::job::{JobNames, translate};
use starling_api::frameworks::docker::{Attachment, Record, text};
use starling_api::frameworks::document::Collection;
use starling_api::frameworks::json::{entries, items};

use super::{Container, Containers, Locked, conflict, error, find, not_found};
use crate::access::Principal;
use crate::error::{ErrorKind, ServiceError};
use crate::host::launch::request::check_flags;
use crate::store::{Commit, Reader};

/// The longest name of a job.
const JOB_NAME_BYTES_MAX: usize = 63;

impl Containers {
    /// Stores a container in the caller's namespace, and returns the warnings about it.
    pub(crate) async fn create_container(
        &self,
        principal: &Principal,
        mut record: Record,
    ) -> Result<Vec<String>, ServiceError> {
        let (_alone, namespace) = (self.hub.names.lock().await, principal.default_namespace());
        self.check_name(principal, &record.name).await?;
        let mut record = self
            .agent
            .store
            .read(move |reader| {
                choose_ports(&mut record.config, reader);
                record
            })
            .await?;
        let (spec, warnings) = self.plan_container(principal, (&record, namespace)).await?;
        record.is_local =
            principal.host_user.is_some() && record.node == self.agent.facts.node.to_string();
        record.is_admin_only =
            self.agent.admission(principal, move |rules| rules.is_admin_only(&spec)).await?;
        let (key, mut commit) =
            (self.agent.store.free_key(Kind::Docker, namespace).await?, Commit::default());
        commit.create(ObjectName::clone(&key), &json!(record))?;
        commit.operations.push(("create_container", record.name));
        self.agent.commit(principal, commit, Ack::Local).await.map(|_| warnings)
    }

    /// Replaces the record of a container. An attachment changes the networks of its running job.
    pub(crate) async fn update_container(
        &self,
        principal: &Principal,
        container: &Locked,
        record: &Record,
        attachment: Option<Attachment>,
    ) -> Result<(), ServiceError> {
        let document = container.document.as_ref().ok_or_else(|| not_found(&container.id))?;
        let (_alone, mut commit) = (self.hub.names.lock().await, Commit::default());
        if let Some((job, wanted)) =
            container.job.as_ref().zip(attachment.as_ref().and_then(|new| new.networking.clone()))
        {
            let spec = job.spec.clone();
            self.agent
                .store
                .look(move |core, _| crate::network::check_addresses(core, &spec, &wanted))
                .await??;
        }
        if record.name != document.name {
            self.check_name(
                &Principal { namespace: Some(document.namespace.clone()), ..principal.clone() },
                &record.name,
            )
            .await?;
        }
        match (attachment.map(|new| json!(new)), &container.attachment) {
            (Some(new), Some(old)) => commit.replace(old, Some(&new))?,
            (Some(new), None) => commit.create(
                ObjectName {
                    name: format!("{}{}", Attachment::PREFIX, document.key),
                    ..document.object()
                },
                &new,
            )?,
            (None, _) => {}
        }
        let mut record = record.clone();
        if let Some(old) = container
            .record
            .as_ref()
            .filter(|old| container.job.is_some() && old.config != record.config)
        {
            record.baseline.get_or_insert_with(|| old.config.clone());
        }
        commit.replace(document, Some(&json!(record)))?;
        commit.operations.push(("update_container", container.name.clone()));
        self.agent.commit(principal, commit, Ack::Local).await.map(drop)
    }

    /// The job of a record in a namespace, if the caller may run it, and the warnings about it.
    pub(crate) async fn plan_container(
        &self,
        principal: &Principal,
        planned: (&Record, &str),
    ) -> Result<(JobSpec, Vec<String>), ServiceError> {
        let (record, namespace) = planned;
        let network_owner = match text(&record.config["HostConfig"]["NetworkMode"])
            .strip_prefix("container:")
        {
            Some(name) => {
                let owner = self.find_container(principal, name).await?;
                Some(
                    owner
                        .job
                        .map_or_else(|| owner.name.replace('.', "-"), |job| job.spec.name.clone()),
                )
            }
            None => None,
        };
        let (caller, id, plain, within) = (
            principal.clone(),
            record.id.clone(),
            record.name.replace('.', "-"),
            namespace.to_owned(),
        );
        let own = move |reader: Reader<'_>| {
            if let Some(job) =
                reader.documents.get(&id).and_then(|document| reader.owned_by(document).pop())
            {
                return job.spec.name;
            }
            let is_taken = reader.named(&within, &plain).into_iter().any(|job| {
                job.view.state.is_live() || !Container::of_job(reader, &caller, job).is_empty()
            });
            if is_taken || plain.len() > JOB_NAME_BYTES_MAX {
                format!("{plain:.50}-{id:.12}")
            } else {
                plain
            }
        };
        let (mut spec, warnings) = translate(
            record,
            namespace,
            &JobNames { own: Some(self.agent.store.read(own).await?), network_owner },
            check_flags,
        )?;
        self.agent.check_job(principal, &mut spec).await?;
        Ok((spec, warnings))
    }

    async fn check_name(&self, principal: &Principal, name: &str) -> Result<(), ServiceError> {
        let is_valid = (2..=200).contains(&name.len())
            && name.starts_with(|first: char| first.is_ascii_alphanumeric())
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte));
        if !is_valid {
            return Err(error(
                ErrorKind::Invalid,
                format!(
                    "Invalid container name ({name}), only [a-zA-Z0-9][a-zA-Z0-9_.-] are allowed"
                ),
            ));
        }
        let (caller, wanted) = (principal.clone(), name.to_owned());
        match self.agent.store.read(move |reader| find::by_name(reader, &caller, &wanted)).await? {
            Some(other) if other.name == name => Err(conflict(format!(
                "Conflict. The container name \"/{name}\" is already in use by container \"{}\".",
                other.id
            ))),
            _ => Ok(()),
        }
    }
}

/// Replaces a range of host ports for one port by one of them that no other container asks for.
fn choose_ports(config: &mut Value, reader: Reader<'_>) {
    let taken = std::cell::LazyCell::new(|| {
        let others =
            reader.documents.list(Collection::Containers, None).filter_map(|other| other.record());
        let bindings = others
            .flat_map(|other| entries(&other.config["HostConfig"]["PortBindings"]))
            .flat_map(|(_, all)| items(all));
        bindings
            .filter_map(|binding| text(&binding["HostPort"]).parse().ok())
            .collect::<BTreeSet<u16>>()
    });
    let own = config
        .pointer_mut("/HostConfig/PortBindings")
        .and_then(Value::as_object_mut)
        .into_iter()
        .flat_map(|it| it.values_mut());
    for binding in own.filter_map(Value::as_array_mut).flatten() {
        let range = text(&binding["HostPort"])
            .split_once('-')
            .and_then(|(first, last)| Some(first.parse::<u16>().ok()?..=last.parse().ok()?));
        if let Some(port) =
            range.and_then(|it| it.clone().find(|it| !taken.contains(it)).or(it.min()))
        {
            binding["HostPort"] = port.to_string().into();
        }
    }
}
