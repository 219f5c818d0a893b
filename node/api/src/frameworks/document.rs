//! The JSON objects that front ends store, decoded.

use std::sync::Arc;

use gossip_core::id::{ContentHash, NodeId};
use gossip_core::moment::WallTime;
use gossip_core::object::{Blob, Body, Kind, Object, ObjectName};
use gossip_core::slot::Generation;
use serde::Deserialize as _;
use serde_json::Value;

use super::docker::{Attachment, Record};
use super::kubernetes::network_policy::Policy;
use super::kubernetes::services::{self, Endpoint, Rule};
use super::kubernetes::{Resource, meta};
use crate::file::project::ProjectRecord;

/// A stored document has at most this many bytes of JSON.
pub const DOCUMENT_BYTES_MAX: usize = 500 * 1024;
/// The kinds of objects that are documents.
pub const KINDS: [Kind; 3] = [Kind::Docker, Kind::Kubernetes, Kind::Project];

/// What users call a document. Unlike its key, it need not be unique after a partition.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Name {
    pub collection: Collection,
    pub namespace: String,
    pub name: String,
}

impl Name {
    pub fn new(collection: Collection, namespace: &str, name: &str) -> Self {
        Self { collection, namespace: namespace.to_owned(), name: name.to_owned() }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Collection {
    Containers,
    /// Each is named after the key of its container.
    Attachments,
    /// The Docker labels of volumes, secrets and configs. Each is named `KIND/NAME`.
    Labels,
    Projects,
    Kubernetes(Resource),
}

impl Collection {
    pub fn kind(self) -> Kind {
        match self {
            Self::Containers | Self::Attachments | Self::Labels => Kind::Docker,
            Self::Projects => Kind::Project,
            Self::Kubernetes(_) => Kind::Kubernetes,
        }
    }
}

/// One version of a document.
#[derive(Clone, Debug)]
pub struct Document {
    pub collection: Collection,
    pub namespace: String,
    pub name: String,
    /// The name of the object that holds it.
    pub key: String,
    pub version: Generation,
    pub updated: WallTime,
    pub author: Option<NodeId>,
    /// Null where `content` holds all of it.
    pub value: Value,
    pub content: Content,
    /// Whether its key was written or deleted concurrently.
    pub has_conflict: bool,
    /// The concurrent versions that lost.
    pub rivals: Vec<Document>,
}

/// What the agent reads of a document.
#[derive(Clone, Debug)]
pub enum Content {
    Container(Arc<Record>),
    Attachment(Attachment),
    Endpoint(Endpoint),
    Routes { created: String, rules: Vec<Rule> },
    Policy(Policy),
    Project(Arc<ProjectRecord>),
    Other,
}

impl Document {
    /// The version in effect. `None` for a deleted object, or one that is no document.
    pub fn of(object: &Object) -> Option<Self> {
        let mut heads =
            object.heads().filter_map(|(version, body)| Self::decode(object, version, body));
        let winner = heads.next()?;
        Some(Self { rivals: heads.collect(), ..winner })
    }

    /// What a write of `data` would store. Its version, time and author have no meaning.
    pub fn proposed(name: &ObjectName, data: &Blob) -> Option<Self> {
        let body =
            Body { object: name.clone(), counter: 0, at: WallTime(0), data: Some(data.clone()) };
        Self::decode(
            &Object::default(),
            Generation { counter: 0, spec: ContentHash::new([0; 32]) },
            &body,
        )
    }

    /// The Kubernetes object of a job, as far as the job shows it.
    pub fn of_job(job: &gossip_core::spec::JobSpec) -> Option<Self> {
        let data =
            gossip_core::codec::to_cbor(&super::kubernetes::applied::reconstruct(job).to_string())
                .ok()?;
        Self::proposed(&ObjectName::new(Kind::Kubernetes, &job.namespace, &job.name), &Blob(data))
    }

    fn decode(object: &Object, version: Generation, body: &Body) -> Option<Self> {
        let ObjectName { kind, namespace, name: key } = &body.object;
        let kind = KINDS.into_iter().find(|known| known.as_str() == kind)?;
        let mut value: Value = serde_json::from_str(&body.value::<String>()?).ok()?;
        let (collection, name, content) = match (kind, key.strip_prefix(Attachment::PREFIX)) {
            (Kind::Kubernetes, _) => {
                let resource = Resource::of_object(&value)?;
                let content = match resource {
                    Resource::Service => Content::Endpoint(Endpoint::of(&value)),
                    Resource::Ingress => Content::Routes {
                        created: meta(&value, "creationTimestamp").to_owned(),
                        rules: services::routes(&value).unwrap_or_default(),
                    },
                    Resource::NetworkPolicy => {
                        Policy::of(&value).map_or(Content::Other, Content::Policy)
                    }
                    _ => Content::Other,
                };
                (Collection::Kubernetes(resource), meta(&value, "name").to_owned(), content)
            }
            (Kind::Project, _) if key.starts_with(ProjectRecord::PREFIX) => {
                let record = ProjectRecord::deserialize(&value).ok()?;
                (Collection::Projects, key.clone(), Content::Project(record.into()))
            }
            (Kind::Project, _) => (Collection::Projects, key.clone(), Content::Other),
            (_, Some(container)) => {
                let attachment = serde_json::from_value(value.take()).ok()?;
                (Collection::Attachments, container.to_owned(), Content::Attachment(attachment))
            }
            _ if key.contains('/') => (Collection::Labels, key.clone(), Content::Other),
            _ => {
                let record: Record = serde_json::from_value(value.take()).ok()?;
                (Collection::Containers, record.name.clone(), Content::Container(record.into()))
            }
        };
        Some(Self {
            collection,
            namespace: namespace.clone(),
            name,
            key: key.clone(),
            version,
            updated: body.at,
            author: object.author(&version).copied(),
            value,
            content,
            has_conflict: object.has_conflict(),
            rivals: Vec::new(),
        })
    }

    pub fn full_name(&self) -> Name {
        Name::new(self.collection, &self.namespace, &self.name)
    }

    pub fn object(&self) -> ObjectName {
        ObjectName::new(self.collection.kind(), &self.namespace, &self.key)
    }

    /// The id by which its jobs refer to it. Empty if it can have none.
    pub fn id(&self) -> &str {
        self.record().map_or_else(|| meta(&self.value, "uid"), |record| &record.id)
    }

    pub fn record(&self) -> Option<&Arc<Record>> {
        if let Content::Container(record) = &self.content { Some(record) } else { None }
    }

    pub fn project(&self) -> Option<&Arc<ProjectRecord>> {
        if let Content::Project(record) = &self.content { Some(record) } else { None }
    }

    pub fn resource(&self) -> Option<Resource> {
        if let Collection::Kubernetes(resource) = self.collection { Some(resource) } else { None }
    }
}
