//! Creates, lists, updates and removes secrets, configs and registry credentials.
//!
//!  No method returns a secret.

use std::collections::BTreeSet;

use data_encoding::BASE64;
use gossip_core::id::JobId;
use gossip_core::object::{Kind, Object};
use gossip_core::spec::JobSpec;
use starling_api::frameworks::kubernetes::is_value_name;
use starling_api::objects::{Base64, CreateObject, ObjectView, UpdateObject};
use starling_api::types::{Accepted, Complaint};
use starling_core::Core;
use starling_core::effect::Ack;
use starling_core::problems::{Code, Condition};
use starling_core::view::Listing;

use super::references::{not_found, permitted_name};
use super::write::{Write, decode};
use super::{Objects, retention};
use crate::access::Principal;
use crate::error::ServiceError;
use crate::host::clock::wall_now;
use crate::store::admission::Need;
use crate::store::{Commit, Reader};
use crate::usage::{Ignoring, Item, Usage};

impl Objects {
    /// Lists the objects of one kind, without their values.
    pub(crate) async fn list_objects(
        &self,
        principal: &Principal,
        kind: Kind,
    ) -> Result<Listing<ObjectView>, ServiceError> {
        let caller = principal.clone();
        let look = move |reader @ Reader { core, now, .. }: Reader<'_>| {
            let usage = Usage::of(reader);
            let all =
                core.state().objects_of(kind).filter_map(|object| view(core, kind, object, &usage));
            let mut items: Vec<_> = all.filter(|it| caller.sees(&it.namespace)).collect();
            items.sort_by(|a, b| (&a.namespace, &a.name).cmp(&(&b.namespace, &b.name)));
            Listing { items, as_of: wall_now(), view: core.freshness(now.moment) }
        };
        Ok(self.agent.store.read(look).await?)
    }

    /// Describes one object. Only a config includes its value.
    pub(crate) async fn inspect_object(
        &self,
        principal: &Principal,
        kind: Kind,
        name: &str,
    ) -> Result<ObjectView, ServiceError> {
        let name = permitted_name(principal, kind, name)?;
        let id = name.id();
        let look = move |reader @ Reader { core, .. }: Reader<'_>| {
            let object = core.state().object(&id)?;
            let data = object.current()?.1.data.as_ref().filter(|_| !kind.is_encrypted());
            let data = data.map(|it| Base64(BASE64.encode(&it.0)));
            Some(ObjectView { data, ..view(core, kind, object, &Usage::of(reader))? })
        };
        self.agent.store.read(look).await?.ok_or_else(|| not_found(&name))
    }

    /// Creates an object whose name is unused or was deleted.
    pub(crate) async fn create_object(
        &self,
        principal: &Principal,
        kind: Kind,
        ack: Ack,
        request: CreateObject,
    ) -> Result<Accepted, ServiceError> {
        let write = Write::prepare(&self.agent, principal, kind, &request.name).await?;
        if write.exists() {
            let complaint = Complaint::new("name_taken", format!("{} already exists", write.name));
            return Err(ServiceError::conflict(
                complaint.hint("update it, or choose another name"),
            ));
        }
        self.store_value(principal, write, (&request.data, Vec::new()), ack).await
    }

    /// Replaces a value, and starts a rolling update of the services that use it.
    pub(crate) async fn update_object(
        &self,
        principal: &Principal,
        kind: Kind,
        name: &str,
        ack: Ack,
        request: UpdateObject,
    ) -> Result<Accepted, ServiceError> {
        let mut write = Write::prepare(&self.agent, principal, kind, name).await?;
        if !write.exists() {
            return Err(not_found(&write.name));
        }
        if is_value_name(&write.name.name) {
            let notice = "this changes no Kubernetes Secret or ConfigMap; use kubectl for that";
            write.notices.push(notice.to_owned());
        }
        self.store_value(principal, write, (&request.data, Vec::new()), ack).await
    }

    /// Deletes an object that has no user.
    pub(crate) async fn remove_object(
        &self,
        principal: &Principal,
        kind: Kind,
        name: &str,
        ignoring: Ignoring,
        ack: Ack,
    ) -> Result<Accepted, ServiceError> {
        let write = Write::prepare(&self.agent, principal, kind, name).await?;
        if !write.exists() {
            return Err(not_found(&write.name));
        }
        let object = [Need::Object(write.name.clone())];
        self.agent.admission(principal, |rules| rules.change(object)).await??;
        let usage = self.agent.store.read(Usage::of).await?;
        usage.check_removal(
            &Item::Object(write.name.clone()),
            &write.name.to_string(),
            ignoring,
        )?;
        let mut commit = Commit::default();
        if ignoring != Ignoring::Inactive && kind != Kind::Registry {
            commit
                .notices
                .extend(retention::before_removal(&self.agent, &usage, kind, &write.name).await?);
        }
        write.stage(None, &mut commit)?;
        self.agent.commit(principal, commit, ack).await
    }

    /// Refuses what [`Self::put_object`] would refuse.
    pub(crate) async fn check_put(
        &self,
        principal: &Principal,
        kind: Kind,
        request: &CreateObject,
    ) -> Result<(), ServiceError> {
        let write = Write::prepare(&self.agent, principal, kind, &request.name).await?;
        let value = decode(&request.data)?;
        if write.has(&self.agent, &value) {
            return Ok(());
        }
        write.check(&value).map_err(ServiceError::invalid)?;
        let object = [Need::Object(write.name)];
        self.agent.admission(principal, |rules| rules.change(object)).await?
    }

    /// Creates an object, or updates it if its value differs. The caller goes on to update the
    /// services that `is_updated` selects. They then get all changes as one version, which one
    /// rollback undoes.
    pub(crate) async fn put_object(
        &self,
        principal: &Principal,
        kind: Kind,
        ack: Ack,
        request: &CreateObject,
        is_updated: impl Fn(&JobSpec) -> bool + Send + 'static,
    ) -> Result<(), ServiceError> {
        let write = Write::prepare(&self.agent, principal, kind, &request.name).await?;
        if write.has(&self.agent, &decode(&request.data)?) {
            return Ok(());
        }
        let name = write.name.clone();
        let spared = move |core: &Core, _| {
            let is_spared = |spec| is_updated(spec) && spec.version_of(&name).is_some();
            core.state()
                .services()
                .filter(|(_, spec)| is_spared(spec))
                .map(|(job, _)| *job)
                .collect()
        };
        let spared = self.agent.store.look(spared).await?;
        self.store_value(principal, write, (&request.data, spared), ack).await.map(drop)
    }

    async fn store_value(
        &self,
        principal: &Principal,
        mut write: Write,
        (data, spared): (&Base64, Vec<JobId>),
        ack: Ack,
    ) -> Result<Accepted, ServiceError> {
        let mut commit = Commit::default();
        commit.spare(spared);
        commit.notices.append(&mut write.notices);
        write.stage_update(&self.agent, decode(data)?, &mut commit).await?;
        self.agent.commit(principal, commit, ack).await
    }
}

/// The warnings of `status` about services whose secret or config was removed.
pub(crate) fn missing_objects(core: &Core) -> Vec<Condition> {
    let mut all = Vec::new();
    for (job, spec) in core.state().services() {
        let missing = spec.objects().filter(|name| core.state().version_of(name).is_none());
        all.extend(BTreeSet::from_iter(missing).into_iter().map(|name| {
            let service = spec.reference();
            let warning = format!("{service} uses {name}, which does not exist; create it");
            Condition::of_warning(Code::ObjectMissing, &service, warning, "")
                .of_job(*job, &spec.namespace)
        }));
    }
    all
}

fn view(core: &Core, kind: Kind, object: &Object, usage: &Usage) -> Option<ObjectView> {
    let (version, body) = object.current().filter(|(_, it)| it.object.kind == kind.as_str())?;
    let holders = object.keyring(&version).into_iter().flat_map(|it| it.sealed.keys());
    let mut sealed_for: Vec<_> = holders.map(|node| core.node_name(node)).collect();
    sealed_for.sort();
    Some(ObjectView {
        namespace: body.object.namespace.clone(),
        name: body.object.name.clone(),
        version: version.counter,
        updated: body.at,
        updated_by: object.author(&version).map(|node| core.node_name(node)),
        conflict: object.has_conflict(),
        used_by: usage.names(&Item::Object(body.object.clone())).into_iter().collect(),
        sealed_for,
        data: None,
    })
}
