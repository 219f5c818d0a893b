//! The registry credentials in the `imagePullSecrets` of pods.

use gossip_core::id::ContentHash;
use gossip_core::spec::JobSpec;
use runtime::image::{Credential, Digest, DockerConfig};
use starling_api::frameworks::document::{Collection, Name};
use starling_api::frameworks::kubernetes::Resource;
use starling_api::frameworks::kubernetes::pod::PULL_SECRETS_LABEL;
use starling_core::Core;

use crate::agent::Agent;
use crate::objects::keyed::KeyedValues;
use crate::store::Reader;

/// The most credentials that one pull tries.
const TRIES_MAX: usize = 16;

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PullSecrets(Vec<Name>);

impl PullSecrets {
    pub(crate) fn of_job(spec: &JobSpec) -> Self {
        let names =
            spec.labels.get(PULL_SECRETS_LABEL).into_iter().flat_map(|names| names.split(','));
        Self(
            names
                .map(|name| {
                    Name::new(Collection::Kubernetes(Resource::Secret), &spec.namespace, name)
                })
                .collect(),
        )
    }

    /// Those of the jobs that have pinned an image.
    pub(crate) async fn of_image(agent: &Agent, id: Digest) -> Self {
        let look = move |core: &Core, _| {
            let (state, id) = (core.state(), ContentHash::new(*id.as_bytes()));
            let current = state
                .jobs()
                .filter(|(_, intent)| !intent.removed)
                .filter_map(|(job, _)| Some(state.spec_of(job)?.1));
            let starting =
                core.allocations().values().filter_map(|own| state.spec(&own.generation.spec));
            let users = starting
                .chain(current)
                .filter(|spec| spec.images().any(|image| image.ids().contains(&id)));
            let mut seen = std::collections::BTreeSet::new();
            Self(
                users
                    .flat_map(|spec| Self::of_job(spec).0)
                    .filter(|name| seen.insert(name.clone()))
                    .collect(),
            )
        };
        agent.store.look(look).await.unwrap_or_default()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// As in Kubernetes, a missing or invalid Secret is skipped.
    pub(super) async fn credentials(self, agent: &Agent, host: &str) -> Vec<Credential> {
        let read = move |Reader { core, documents, .. }: Reader<'_>| {
            let found = self.0.iter().flat_map(|name| documents.named(name));
            Vec::from_iter(found.map(|secret| KeyedValues::of(core, secret.clone())))
        };
        let credential = |secret: &KeyedValues| {
            let mut values = secret.open(&agent.facts.key)?;
            let config = match values.remove(".dockerconfigjson") {
                Some(config) => config.0,
                None => [br#"{"auths":"#, &values.get(".dockercfg")?.0[..], b"}"].concat(),
            };
            DockerConfig::parse(&config).ok()?.credentials.remove(host)
        };
        agent
            .store
            .read(read)
            .await
            .unwrap_or_default()
            .iter()
            .filter_map(credential)
            .take(TRIES_MAX)
            .collect()
    }
}
