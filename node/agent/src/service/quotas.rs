//! Namespaces: what their jobs have, and how much of it they may.

use std::collections::BTreeSet;

use gossip_core::id::JobId;
use gossip_core::quota::Quota;
use gossip_core::spec::JobSpec;
use starling_api::access::Role;
use starling_api::member_types::NamespaceView;
use starling_api::types::settings::QuotaChange;
use starling_api::types::{Accepted, Complaint};
use starling_core::Core;
use starling_core::effect::{Ack, JobEdit};
use starling_core::view::Listing;

use super::Service;
use crate::access::Principal;
use crate::error::ServiceError;
use crate::host::clock::wall_now;
use crate::objects::values;
use crate::store::Commit;

use gossip_core::object::{Kind, ObjectName};

impl Service {
    /// `GET /v1/quotas`: those with a quota, and those with tasks.
    pub async fn list_quotas(
        &self,
        principal: &Principal,
    ) -> Result<Listing<NamespaceView>, ServiceError> {
        principal.authorize(Role::Viewer, "list_quotas")?;
        let look = |core: &Core, now: starling_core::effect::Now| {
            let (usage, state) = (core.usage(), core.state());
            let names =
                state.quotas().map(|(name, _)| name).chain(usage.keys().map(String::as_str));
            let names: BTreeSet<_> = names.collect();
            let items = names.into_iter().map(|name| NamespaceView {
                namespace: name.to_owned(),
                quota: state.quota(name).copied().unwrap_or_default(),
                used: usage.get(name).copied().unwrap_or_default(),
            });
            Listing { items: items.collect(), as_of: wall_now(), view: core.freshness(now.moment) }
        };
        let mut listing: Listing<NamespaceView> = self.parts.agent.store.look(look).await?;
        listing.items.retain(|it| principal.sees(&it.namespace));
        Ok(listing)
    }

    /// `POST /v1/quotas/{namespace}`: omitted limits stay.
    pub async fn set_quota(
        &self,
        principal: &Principal,
        namespace: String,
        ack: Ack,
        change: QuotaChange,
    ) -> Result<Accepted, ServiceError> {
        principal.authorize_cluster(Role::Admin, "set_quota")?;
        let name = namespace.clone();
        let old = move |core: &Core, _| core.state().quota(&name).copied().unwrap_or_default();
        let quota = change.over(self.parts.agent.store.look(old).await?);
        // The format of job specs has no limits for volumes.
        let of_tasks = Quota { volumes: None, volume_bytes: None, ..quota };
        let spec = JobSpec::of_quota(namespace.clone(), of_tasks);
        spec.check().map_err(|why| {
            ServiceError::invalid(Complaint::new("bad_quota", "invalid quota").because(why))
        })?;
        let job = JobId::of_quota(&namespace);
        // A quota that was stored as a job is kept in step.
        let has_job = move |core: &Core, _| core.state().job(&job).is_some();
        let name = format!("the quota of {namespace}");
        if self.parts.agent.store.look(has_job).await? {
            let mut commit = Commit::default();
            commit.edit(JobEdit::Submit { job, spec: Box::new(spec) });
            self.parts.agent.commit(principal, commit, Ack::Local).await?;
        }
        let object = ObjectName::new(Kind::Quota, &namespace, "");
        let written = values::put(&self.parts.agent, principal, object, ack, Some(quota)).await?;
        self.parts.agent.audit(principal, "set_quota", &namespace);
        Ok(Accepted { job, name, ..written })
    }
}
