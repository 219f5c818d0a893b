//! The path of every change: admission, then the store, then the audit log.

use std::sync::PoisonError;

use gossip_core::object::ObjectName;
use gossip_core::spec::JobSpec;
use serde_json::Value;
use starling_api::Ack;
use starling_api::access::Role;
use starling_api::frameworks::document::Name;
use starling_api::types::Accepted;

use crate::access::Principal;
use crate::agent::Agent;
use crate::error::{Gone, ServiceError};
use crate::peer::{host_ports, majority};
use crate::store::admission::{Admission, NewPorts};
use crate::store::layouts::ProjectName;
use crate::store::{Commit, Reader, Retries};

impl Agent {
    /// Stores a commit if the caller may make it, and records who did. A user's change of a project
    /// with several copies also needs the majority of its volume.
    pub(crate) async fn commit(
        &self,
        principal: &Principal,
        commit: Commit,
        ack: Ack,
    ) -> Result<Accepted, ServiceError> {
        let operations = commit.operations.clone();
        let needs_majority = !commit.replaces_node && *principal != self.own_principal();
        let caller = principal.clone();
        let review = move |reader: Reader<'_>| {
            let state = reader.core.state();
            let projects = commit.projects(state);
            let mut volumes = Vec::from_iter(projects.iter().map(ProjectName::volume));
            volumes.retain(|(namespace, name)| {
                needs_majority && state.mirror_named(namespace, name).is_some()
            });
            let reviewed = Admission::new(reader, &caller).commit(commit);
            reviewed.map(|reviewed| (reviewed, projects, volumes))
        };
        let (reviewed, projects, volumes) = self.store.read(review).await??;
        for volume in volumes {
            majority::confirm(self, volume).await?;
        }
        let hosts = host_ports::ask_all(self, &reviewed.ports().list()).await?;
        let accepted = self.store.commit(reviewed.admit(&hosts)?, ack).await?;
        operations.iter().for_each(|(operation, target)| self.audit(principal, operation, target));
        let mut actors = self.project_actors.lock().unwrap_or_else(PoisonError::into_inner);
        actors.extend(projects.into_iter().map(|project| (project, self.actor(principal))));
        Ok(accepted)
    }

    /// How the history of a project names a caller.
    pub(crate) fn actor(&self, principal: &Principal) -> String {
        format!("{:.32} on {}", principal.name, self.facts.name)
    }

    /// Applies the rules of admission to something that is no commit, or not one yet.
    pub(crate) async fn admission<T: Send + 'static>(
        &self,
        principal: &Principal,
        check: impl FnOnce(&Admission<'_>) -> T + Send + 'static,
    ) -> Result<T, Gone> {
        let caller = principal.clone();
        self.store.read(move |reader| check(&Admission::new(reader, &caller))).await
    }

    /// Refuses a job before anything is pulled, stopped or created for it. A job that names no
    /// namespace gets the caller's.
    pub(crate) async fn check_job(
        &self,
        principal: &Principal,
        spec: &mut JobSpec,
    ) -> Result<(), ServiceError> {
        principal.set_namespace(spec);
        if principal.role == Role::Admin {
            let format = spec.format();
            return self
                .store
                .look(move |core, _| crate::store::admission::check_format(core.state(), format))
                .await?;
        }
        let mut copy = spec.clone();
        let (ports, confined) =
            self.admission(principal, move |rules| (rules.job(&mut copy), copy.confined)).await?;
        spec.confined = confined;
        self.check_ports(principal, &ports?).await
    }

    /// A viewer's dry run must not reveal the open ports of hosts.
    pub(crate) async fn check_ports(
        &self,
        principal: &Principal,
        ports: &NewPorts,
    ) -> Result<(), ServiceError> {
        if principal.role > Role::Viewer {
            ports.check(&host_ports::ask_all(self, &ports.list()).await?)?;
        }
        Ok(())
    }

    /// Sets or deletes a document whose key is its name, whatever its version. An equal one stays.
    pub(crate) async fn set_document(
        &self,
        principal: &Principal,
        name: Name,
        value: Option<Value>,
        ack: Ack,
    ) -> Result<(), ServiceError> {
        let mut retries = Retries::default();
        loop {
            let (wanted, mut commit) = (name.clone(), Commit::default());
            let old = self
                .store
                .read(move |reader| reader.documents.named(&wanted).next().cloned())
                .await?;
            match (old, &value) {
                (Some(old), new) if old.has_conflict || new.as_ref() != Some(&old.value) => {
                    commit.replace(&old, new.as_ref())?
                }
                (None, Some(new)) => commit.create(
                    ObjectName::new(name.collection.kind(), &name.namespace, &name.name),
                    new,
                )?,
                _ => return Ok(()),
            }
            let result = self.commit(principal, commit, ack).await;
            if !retries.again(&result).await {
                return result.map(drop);
            }
        }
    }
}
