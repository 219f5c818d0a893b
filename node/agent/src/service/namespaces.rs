//! Lists namespaces and sets their policies. A namespace needs no creation.

use std::collections::BTreeSet;

use gossip_core::namespace::Policy;
use gossip_core::object::{Kind, ObjectName};
use gossip_core::slot::check_name;
use starling_api::access::Role;
use starling_api::member_types::{NamespaceDetail, NamespaceView};
use starling_api::text::few;
use starling_api::types::{Accepted, Complaint};
use starling_core::effect::Ack;
use starling_core::view::Listing;

use super::{Service, tokens};
use crate::access::Principal;
use crate::error::ServiceError;
use crate::host::clock::wall_now;
use crate::objects::values;
use crate::store::Reader;
use crate::store::admission::Admission;

impl Service {
    /// The caller's own, and those that have a job, an object or a token.
    pub async fn list_namespaces(
        &self,
        principal: &Principal,
    ) -> Result<Listing<NamespaceDetail>, ServiceError> {
        principal.authorize(Role::Viewer, "list_namespaces")?;
        let caller = principal.clone();
        let list = move |reader @ Reader { core, now, .. }: Reader<'_>| {
            let state = core.state();
            let jobs = state
                .jobs()
                .filter(|(_, intent)| !intent.removed)
                .filter_map(|(job, _)| Some(&state.spec_of(job)?.1.namespace));
            let objects =
                state.objects().filter_map(|object| Some(&object.current()?.1.object.namespace));
            let mut names: BTreeSet<_> = jobs
                .chain(objects)
                .cloned()
                .chain(tokens::all(state).filter_map(|token| token.namespace))
                .collect();
            names.insert(caller.default_namespace().to_owned());
            names.retain(|name| !name.is_empty() && caller.sees(name));
            let items = names.into_iter().map(describe(reader, &caller)).collect();
            Listing { items, as_of: wall_now(), view: core.freshness(now.moment) }
        };
        Ok(self.parts.agent.store.read(list).await?)
    }

    pub async fn inspect_namespace(
        &self,
        principal: &Principal,
        name: String,
    ) -> Result<NamespaceDetail, ServiceError> {
        principal.authorize(Role::Viewer, "inspect_namespace")?;
        principal.check_namespace(&name)?;
        check_name(&name).map_err(invalid)?;
        let caller = principal.clone();
        Ok(self.parts.agent.store.read(move |reader| describe(reader, &caller)(name)).await?)
    }

    /// Replaces the whole policy. It stops no job.
    pub async fn set_policy(
        &self,
        principal: &Principal,
        name: String,
        ack: Ack,
        policy: Policy,
    ) -> Result<Accepted, ServiceError> {
        principal.authorize_cluster(Role::Admin, "set_policy")?;
        check_name(&name).map_err(invalid)?;
        policy.check().map_err(invalid)?;
        let (agent, object) = (&self.parts.agent, ObjectName::new(Kind::Namespace, &name, ""));
        // The default is a deletion, so a concurrent restriction wins over it.
        let mut accepted = values::put(
            agent,
            principal,
            object,
            ack,
            Some(policy).filter(|policy| *policy != Policy::default()),
        )
        .await?;
        agent.audit(principal, "set_policy", &name);
        accepted.name = format!("the policy of {name}");
        let violations = self.inspect_namespace(principal, name).await?.violations;
        accepted.notices.extend((!violations.is_empty()).then(|| {
            format!(
                "these are outside the policy, and stay until you stop them: {}",
                few(violations).join("; ")
            )
        }));
        Ok(accepted)
    }
}

fn describe<'a>(
    reader: Reader<'a>,
    caller: &'a Principal,
) -> impl Fn(String) -> NamespaceDetail + 'a {
    let (state, usage, rules) =
        (reader.core.state(), reader.core.usage(), Admission::new(reader, caller));
    move |namespace| NamespaceDetail {
        policy: state.policy(&namespace).clone(),
        violations: rules.violations(&namespace),
        view: NamespaceView {
            quota: state.quota(&namespace).copied().unwrap_or_default(),
            used: usage.get(&namespace).copied().unwrap_or_default(),
            namespace,
        },
    }
}

fn invalid(why: impl ToString) -> ServiceError {
    ServiceError::invalid(
        Complaint::new("bad_policy", "invalid namespace or policy")
            .because(why)
            .hint("see `starling namespace set --help`"),
    )
}
