//! Creates, lists, updates and removes secrets, configs and registry credentials.
//!
//! A value is encrypted here, before the core or the journal sees it. No method returns a secret.

use std::collections::BTreeSet;

use data_encoding::BASE64;
use gossip::sealing::{SealError, ValueKey};
use gossip_core::id::{JobId, NodeId};
use gossip_core::object::{Blob, Body, Kind, Object, ObjectKeys, ObjectName};
use gossip_core::object_ref::Retained;
use gossip_core::spec::JobSpec;
use serde_json::json;
use starling_api::access::Role;
use starling_api::frameworks::kubernetes::is_value_name;
use starling_api::objects::{
    Base64, CreateObject, ObjectView, UpdateObject, check_size, parse_name,
};
use starling_api::types::{Accepted, Complaint, Side};
use starling_core::Core;
use starling_core::effect::{Ack, Ask, Reply};
use starling_core::view::Listing;

use super::error::{ErrorKind, ServiceError};
use super::jobs::accepted;
use super::{Principal, Service};
use crate::event_loop::handle::wall_now;
use crate::objects::delivery::check_variable;
use crate::objects::{StoredValue, parse_credential, retention};
use crate::store::Reader;
use crate::usage::{Ignoring, Item, Usage};

impl Service {
    /// Lists the objects of one kind, without their values.
    pub async fn list_objects(
        &self,
        principal: &Principal,
        kind: Kind,
    ) -> Result<Listing<ObjectView>, ServiceError> {
        principal.authorize(Role::Viewer, "list_objects")?;
        let caller = principal.clone();
        let look = move |reader @ Reader { core, now, .. }: Reader<'_>| {
            let usage = Usage::of(reader);
            let all =
                core.state().objects_of(kind).filter_map(|object| view(core, kind, object, &usage));
            let mut items: Vec<_> = all.filter(|it| caller.sees(&it.namespace)).collect();
            items.sort_by(|a, b| (&a.namespace, &a.name).cmp(&(&b.namespace, &b.name)));
            Listing { items, as_of: wall_now(), view: core.freshness(now.moment) }
        };
        Ok(self.store.read(look).await?)
    }

    /// Describes one object. Only a config includes its value.
    pub async fn inspect_object(
        &self,
        principal: &Principal,
        kind: Kind,
        name: &str,
    ) -> Result<ObjectView, ServiceError> {
        principal.authorize(Role::Viewer, "inspect_object")?;
        let name = permitted_name(principal, kind, name)?;
        let id = name.id();
        let look = move |reader @ Reader { core, .. }: Reader<'_>| {
            let object = core.state().object(&id)?;
            let data = object.current()?.1.data.as_ref().filter(|_| !kind.is_encrypted());
            let data = data.map(|it| Base64(BASE64.encode(&it.0)));
            Some(ObjectView { data, ..view(core, kind, object, &Usage::of(reader))? })
        };
        self.store.read(look).await?.ok_or_else(|| not_found(&name))
    }

    /// Creates an object whose name is unused or was deleted.
    pub async fn create_object(
        &self,
        principal: &Principal,
        kind: Kind,
        ack: Ack,
        request: CreateObject,
    ) -> Result<Accepted, ServiceError> {
        principal.authorize(Role::Deployer, "create_object")?;
        let write = Write::prepare(self, principal, kind, &request.name).await?;
        if write.exists {
            let complaint = Complaint::new("name_taken", format!("{} already exists", write.name));
            return Err(ServiceError::conflict(
                complaint.hint("update it, or choose another name"),
            ));
        }
        write.commit(self, &request.data, ack).await
    }

    /// Replaces a value, and starts a rolling update of the services that use it.
    pub async fn update_object(
        &self,
        principal: &Principal,
        kind: Kind,
        name: &str,
        ack: Ack,
        request: UpdateObject,
    ) -> Result<Accepted, ServiceError> {
        principal.authorize(Role::Deployer, "update_object")?;
        let write = Write::prepare(self, principal, kind, name).await?;
        if !write.exists {
            return Err(not_found(&write.name));
        }
        write.commit(self, &request.data, ack).await
    }

    /// Deletes an object that has no user.
    pub async fn remove_object(
        &self,
        principal: &Principal,
        kind: Kind,
        name: &str,
        ignoring: Ignoring,
        ack: Ack,
    ) -> Result<Accepted, ServiceError> {
        principal.authorize(Role::Deployer, "remove_object")?;
        let write = Write::prepare(self, principal, kind, name).await?;
        if !write.exists {
            return Err(not_found(&write.name));
        }
        let usage = self.store.read(Usage::of).await?;
        usage.check_removal(
            &Item::Object(write.name.clone()),
            &write.name.to_string(),
            ignoring,
        )?;
        let mut notices = Vec::new();
        if ignoring != Ignoring::Inactive && kind != Kind::Registry {
            notices.extend(retention::before_removal(self, &usage, kind, &write.name).await?);
        }
        Ok(Accepted { notices, ..write.store(self, None, ack).await? })
    }

    /// Creates an object, or updates it if its value differs. The caller goes on to update the
    /// services that `is_updated` selects. They then get all changes as one version, which one
    /// rollback undoes.
    pub async fn put_object(
        &self,
        principal: &Principal,
        kind: Kind,
        ack: Ack,
        request: &CreateObject,
        is_updated: impl Fn(&JobSpec) -> bool + Send + 'static,
    ) -> Result<(), ServiceError> {
        principal.authorize(Role::Deployer, "put_object")?;
        let write = Write::prepare(self, principal, kind, &request.name).await?;
        let name = write.name.clone();
        let stored = self.store.look(move |core, _| StoredValue::named(core, &name)).await?;
        if stored
            .and_then(|it| it.plaintext(kind, &self.facts.key))
            .is_some_and(|it| Base64::of(&it).0 == request.data.0)
        {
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
        let write = Write { spared: self.store.look(spared).await?, ..write };
        write.commit(self, &request.data, ack).await.map(drop)
    }
}

/// The state that a write is based on.
struct Write {
    principal: Principal,
    kind: Kind,
    name: ObjectName,
    exists: bool,
    counter: u64,
    as_variable: bool,
    as_certificate: bool,
    /// The services that the write does not restart.
    spared: BTreeSet<JobId>,
    members: BTreeSet<NodeId>,
    removals: BTreeSet<NodeId>,
    notices: Vec<String>,
}

impl Write {
    async fn prepare(
        service: &Service,
        principal: &Principal,
        kind: Kind,
        name: &str,
    ) -> Result<Self, ServiceError> {
        let name = permitted_name(principal, kind, name)?;
        if kind == Kind::Registry {
            principal.authorize_cluster(Role::Admin, "registry_login")?;
        }
        Self::of(service, principal.clone(), kind, name).await
    }

    async fn of(
        service: &Service,
        principal: Principal,
        kind: Kind,
        name: ObjectName,
    ) -> Result<Self, ServiceError> {
        let look = move |core: &Core, _| {
            let state = core.state();
            let object = state.object(&name.id());
            let is_active = |uses: &dyn Fn(&JobSpec) -> bool| {
                let mut specs =
                    state.jobs().filter_map(|(job, _)| Some((job, state.spec_of(job)?.1)));
                specs.any(|(job, spec)| uses(spec) && !core.is_over(job))
            };
            Self {
                principal,
                kind,
                exists: object.and_then(Object::current).is_some(),
                counter: object.map_or(1, Object::next_counter),
                as_variable: is_active(&|spec| {
                    spec.object_refs().any(|used| used.env && used.object(&spec.namespace) == name)
                }),
                as_certificate: is_active(&|spec| network_objects(spec).any(|used| used == name)),
                spared: BTreeSet::new(),
                members: state.nodes().map(|(node, _)| *node).chain([core.me()]).collect(),
                removals: state.removals().subjects(),
                notices: rollout_notices(core, &name),
                name,
            }
        };
        Ok(service.store.look(look).await?)
    }

    fn decode(&self, data: &Base64) -> Result<Vec<u8>, Complaint> {
        let invalid = |why: &str| Complaint::new("bad_value", "invalid value").because(why);
        let value = BASE64.decode(data.0.as_bytes()).ok();
        let value = value.ok_or_else(|| invalid("data must be base64 with padding"))?;
        // The keys of ConfigMaps and Secrets may be empty.
        if !value.is_empty() || !is_value_name(&self.name.name) {
            check_size(&value)?;
        }
        if self.kind == Kind::Registry && parse_credential(&value).is_none() {
            return Err(invalid("registry credentials need a user name and a password"));
        }
        if self.as_certificate {
            runtime::net::overlay::check_certificate(&String::from_utf8_lossy(&value)).map_err(
                |why| {
                    invalid(&format!("a route uses it as its certificate, but {why}"))
                        .hint("store the chain and its private key together, as PEM")
                },
            )?;
        }
        if self.as_variable {
            check_variable(&value).map_err(invalid)?;
        }
        Ok(value)
    }

    /// Validates a user's value and stores it.
    async fn commit(
        self,
        service: &Service,
        data: &Base64,
        ack: Ack,
    ) -> Result<Accepted, ServiceError> {
        let value = self.decode(data).map_err(ServiceError::invalid)?;
        if self.exists {
            retention::before_update(service, self.kind, &self.name).await?;
        }
        self.store(service, Some(value), ack).await
    }

    /// Stores a value, or a deletion if there is none.
    async fn store(
        self,
        service: &Service,
        value: Option<Vec<u8>>,
        ack: Ack,
    ) -> Result<Accepted, ServiceError> {
        let (object, name) = (self.name.id(), self.name.to_string());
        let (data, sealed) = match value {
            Some(value) if self.kind.is_encrypted() => {
                let (key, ciphertext) = ValueKey::encrypt(object, &value)?;
                (Some(ciphertext), Some(key.seal_for(&self.members)?))
            }
            value => (value.map(Blob), None),
        };
        let Self { name: full_name, counter, removals, notices, principal, spared, .. } = self;
        let operation = if data.is_some() { "write_object" } else { "remove_object" };
        let body = Body { object: full_name, counter, at: wall_now(), data };
        let (version, _) = body.encode().map_err(|error| internal(&error))?;
        let keys = sealed.map(|sealed| ObjectKeys { object, version, sealed, removals });
        match service.store.ask(Ask::WriteObject(Box::new((body, keys, spared))), ack).await? {
            Reply::ChangedBefore { .. } => {
                let message = format!("{name} or a service that uses it was changed concurrently");
                Err(ServiceError::conflict(
                    Complaint::new("changed_before", message).hint("try again"),
                ))
            }
            reply => {
                let accepted = accepted(service, reply, name).await?;
                service.audit(&principal, operation, &accepted.name);
                Ok(Accepted { notices, ..accepted })
            }
        }
    }
}

impl From<SealError> for ServiceError {
    fn from(error: SealError) -> Self {
        internal(&error)
    }
}

fn internal(error: &dyn std::error::Error) -> ServiceError {
    let complaint = Complaint::new("internal", "cannot store the value");
    ServiceError::new(ErrorKind::Internal, complaint.because(crate::event_loop::chain(error)))
}

pub(crate) fn permitted_name(
    principal: &Principal,
    kind: Kind,
    text: &str,
) -> Result<ObjectName, ServiceError> {
    let text = if kind == Kind::Registry { text.to_owned() } else { principal.qualify(text) };
    let name = parse_name(kind, &text).map_err(ServiceError::invalid)?;
    principal.check_namespace(&name.namespace).map(|()| name)
}

pub(crate) fn not_found(name: &ObjectName) -> ServiceError {
    let complaint = Complaint::new("no_such_object", format!("there is no {name}"))
        .hint(format!("`starling {} ls` lists those that exist", name.kind));
    ServiceError::new(ErrorKind::NotFound, complaint)
}

/// Refuses a job that refers to a missing secret or config.
pub(crate) async fn check_references(
    service: &Service,
    spec: &JobSpec,
) -> Result<(), ServiceError> {
    crate::network::check_conflicts(service, spec).await?;
    let names: Vec<_> = spec.objects().chain(network_objects(spec)).collect();
    if names.is_empty() {
        return Ok(());
    }
    let spec = spec.clone();
    let look = move |core: &Core, _| {
        let exists = |name: &ObjectName| core.state().version_of(name).is_some();
        let is_rollback = || {
            let mut targets =
                core.state().jobs_named(&spec.name).filter_map(|job| core.before(job));
            targets.any(|target| target.namespace == spec.namespace && target.runs_like(&spec))
        };
        let returns = |name: &ObjectName| exists(&Retained::Removed.object(name)) && is_rollback();
        names.into_iter().find(|name| !exists(name) && !returns(name))
    };
    match service.store.look(look).await? {
        Some(missing) => Err(ServiceError::invalid(not_found(&missing).complaint())),
        None => Ok(()),
    }
}

/// The warnings of `status` about services whose secret or config was removed.
pub(super) fn missing_warnings(core: &Core, caller: &Principal) -> BTreeSet<String> {
    let services = core.state().services().filter(|(_, spec)| caller.sees(&spec.namespace));
    let used = services.flat_map(|(_, spec)| spec.objects().map(move |name| (spec, name)));
    used.filter(|(_, name)| core.state().version_of(name).is_none())
        .map(|(spec, name)| {
            format!("{} uses {name}, which does not exist; create it", spec.reference())
        })
        .collect()
}

fn rollout_notices(core: &Core, name: &ObjectName) -> Vec<String> {
    let notice = |(job, spec): (&JobId, &JobSpec)| {
        let effect = if core.state().job(job).is_some_and(|it| it.latest().count() > 1) {
            "not restarted; resolve its conflict, then restart it"
        } else if spec.update.canaries.is_some() {
            "its rollout is paused; resume it to replace all replicas"
        } else {
            "rolling update started"
        };
        format!("{}: {effect}", spec.reference())
    };
    let users = core.state().services().filter(|(_, spec)| spec.objects().any(|it| it == *name));
    users.filter(|_| core.state().version_of(name).is_some()).map(notice).collect()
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

/// Concurrent versions of these kinds are merged or equivalent, so nobody has to choose one.
fn needs_decision(object: &Object) -> bool {
    let automatic = [Kind::Framework, Kind::Retained, Kind::Project].map(Kind::as_str);
    object.has_conflict() && object.heads().any(|(_, it)| !automatic.contains(&&*it.object.kind))
}

/// The concurrent versions of all objects, without their values.
pub(super) fn conflicts(core: &Core) -> Vec<Side> {
    let mut sides = Vec::new();
    for object in core.state().objects().filter(|it| needs_decision(it)) {
        for (version, body) in object.heads() {
            let says =
                [("version", json!(version.counter)), ("deleted", json!(body.data.is_none()))];
            sides.push(Side {
                job: body.object.id().0,
                job_name: body.object.to_string(),
                counts: object.current().is_some_and(|(it, _)| it == version),
                by: object.author(&version).map(|node| core.node_name(node)),
                says: says.map(|(field, value)| (field.to_owned(), value)).into(),
            });
        }
    }
    sides
}

/// The warning of `status` while there are such versions.
pub(super) fn conflict_warning(core: &Core) -> Option<String> {
    let warning =
        "secrets, configs or other objects have conflicting changes; see `starling conflicts`";
    core.state().objects().any(needs_decision).then(|| warning.to_owned())
}

/// The networks of a job, and the secrets of its routes.
fn network_objects(spec: &JobSpec) -> impl Iterator<Item = ObjectName> {
    spec.groups
        .iter()
        .filter_map(|it| it.networking())
        .flat_map(|it| it.objects_in(&spec.namespace))
}

/// Writes or deletes a value that the agent itself manages.
pub(crate) async fn store_managed(
    service: &Service,
    kind: Kind,
    name: ObjectName,
    value: Option<&[u8]>,
) -> Result<(), ServiceError> {
    let write =
        Write::of(service, Principal::admin(format!("node:{}", service.facts.name)), kind, name)
            .await?;
    write.store(service, value.map(<[u8]>::to_vec), Ack::Local).await.map(drop)
}
