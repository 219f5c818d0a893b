//! The kinds, subresources and verbs that are served. Routing and discovery both read this list.

use starling_api::frameworks::kubernetes::{Names, Resource};

use super::route::Verb;

const AUTHORIZATION: &str = "authorization.k8s.io/v1";
const METRICS: &str = "metrics.k8s.io/v1beta1";

#[derive(Clone, Copy, Debug)]
pub(super) struct Kind {
    pub(super) names: Names,
    pub(super) is_namespaced: bool,
    pub(super) backend: Backend,
}

/// What answers the requests for a kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Backend {
    Objects(Resource),
    /// The kind has no objects, but `kubectl apply --prune` fails unless it can list them.
    Empty,
    PodMetrics,
    NodeMetrics,
    AccessReview,
    RulesReview,
}

impl Kind {
    pub(super) fn all() -> impl Iterator<Item = Self> {
        let objects = Resource::ALL.into_iter().map(|resource| Self {
            names: resource.names(),
            is_namespaced: resource.is_namespaced(),
            backend: Backend::Objects(resource),
        });
        let empty = Self {
            names: Names {
                api_version: "v1",
                kind: "ReplicationController",
                plural: "replicationcontrollers",
                short: Some("rc"),
            },
            is_namespaced: true,
            backend: Backend::Empty,
        };
        let computed = |api_version, kind, plural, backend: Backend| Self {
            names: Names { api_version, kind, plural, short: None },
            is_namespaced: backend == Backend::PodMetrics,
            backend,
        };
        objects.chain([
            empty,
            computed(METRICS, "PodMetrics", "pods", Backend::PodMetrics),
            computed(METRICS, "NodeMetrics", "nodes", Backend::NodeMetrics),
            computed(
                AUTHORIZATION,
                "SelfSubjectAccessReview",
                "selfsubjectaccessreviews",
                Backend::AccessReview,
            ),
            computed(
                AUTHORIZATION,
                "SelfSubjectRulesReview",
                "selfsubjectrulesreviews",
                Backend::RulesReview,
            ),
        ])
    }

    pub(super) fn find(group: &str, plural: &str) -> Option<Self> {
        Self::all().find(|kind| kind.names.plural == plural && kind.group() == group)
    }

    /// Empty for the core group.
    pub(super) fn group(self) -> &'static str {
        self.names.api_version.split_once('/').map_or("", |(group, _)| group)
    }

    pub(super) fn version(self) -> &'static str {
        self.names.api_version.rsplit('/').next().unwrap_or_default()
    }

    pub(super) fn resource(self) -> Option<Resource> {
        if let Backend::Objects(resource) = self.backend { Some(resource) } else { None }
    }

    pub(super) fn verbs(self) -> &'static [Verb] {
        use Verb::{Create, Delete, DeleteCollection, Get, List, Patch, Update, Watch};
        match self.backend {
            Backend::Objects(Resource::Node) => &[Get, List, Watch, Update, Patch],
            Backend::Objects(Resource::Namespace) => {
                &[Get, List, Watch, Create, Update, Patch, Delete]
            }
            Backend::Objects(resource) if resource.is_writable() => {
                &[Get, List, Watch, Create, Update, Patch, Delete, DeleteCollection]
            }
            Backend::Objects(_) | Backend::Empty => &[Get, List, Watch],
            Backend::PodMetrics | Backend::NodeMetrics => &[Get, List],
            Backend::AccessReview | Backend::RulesReview => &[Create],
        }
    }

    pub(super) fn subresources(self) -> &'static [Subresource] {
        use Subresource::{Attach, Eviction, Exec, Log, PortForward, Scale, Status};
        match self.resource() {
            Some(Resource::Pod) => &[Status, Log, Exec, Attach, PortForward, Eviction],
            Some(Resource::Deployment | Resource::StatefulSet) => &[Status, Scale],
            Some(
                Resource::Namespace
                | Resource::Node
                | Resource::Claim
                | Resource::PersistentVolume
                | Resource::Service
                | Resource::Ingress
                | Resource::DisruptionBudget
                | Resource::DaemonSet
                | Resource::ReplicaSet
                | Resource::Job
                | Resource::CronJob,
            ) => &[Status],
            _ => &[],
        }
    }

    pub(super) fn subresource(self, name: &str) -> Option<Subresource> {
        self.subresources().iter().copied().find(|subresource| subresource.name() == name)
    }

    /// The namespace whose roles apply to a request for this kind.
    pub(super) fn scope<'a>(self, namespace: &'a str, name: &'a str) -> &'a str {
        match self.backend {
            Backend::Objects(Resource::Namespace) => name,
            _ if self.is_namespaced => namespace,
            _ => "",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Subresource {
    Status,
    Scale,
    Log,
    Exec,
    Attach,
    PortForward,
    Eviction,
}

impl Subresource {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Status => "status",
            Self::Scale => "scale",
            Self::Log => "log",
            Self::Exec => "exec",
            Self::Attach => "attach",
            Self::PortForward => "portforward",
            Self::Eviction => "eviction",
        }
    }

    pub(super) fn verbs(self) -> &'static [Verb] {
        match self {
            Self::Status | Self::Log => &[Verb::Get],
            Self::Scale => &[Verb::Get, Verb::Patch, Verb::Update],
            Self::Exec | Self::Attach | Self::PortForward => &[Verb::Get, Verb::Create],
            Self::Eviction => &[Verb::Create],
        }
    }

    /// A session needs the right to `create`, although a WebSocket starts with GET.
    pub(super) fn is_session(self) -> bool {
        matches!(self, Self::Exec | Self::Attach | Self::PortForward)
    }
}
