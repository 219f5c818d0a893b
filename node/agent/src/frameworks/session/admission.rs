//! Applies the rules of admission to an accepted offer. Its tasks pass no commit, because their node
//! stores each of them with its claim.

use std::sync::Arc;

use gossip_core::id::NodeId;
use gossip_core::quota::Quota;
use gossip_core::resource_set::volume_names;
use starling_core::worker::frameworks::protocol::Operation;

use super::Session;
use crate::access::Principal;
use crate::error::validation::bad;
use crate::error::{Gone, ServiceError};
use crate::store::Reader;
use crate::store::admission::{Admission, Need, NewPorts};

pub(super) type Verdict = Result<(), String>;

impl Session {
    /// Returns the namespace's quota, and each operation with its verdict. Refused reservations are
    /// left out: Mesos has no status for them.
    pub(super) async fn review(
        &self,
        principal: &Principal,
        node: Option<NodeId>,
        operations: Vec<Operation>,
    ) -> Result<(Option<Quota>, Vec<(Operation, Verdict)>), Gone> {
        let (agent, framework) = (&self.frameworks.agent, &self.gateway.framework);
        let (caller, namespace, hub) =
            (principal.clone(), framework.namespace.clone(), Arc::clone(&self.frameworks.hub));
        let user = framework.info.original["user"].as_str().unwrap_or_default().to_owned();
        let review = move |reader: Reader<'_>| {
            let state = reader.core.state();
            let is_trusting =
                node.and_then(|node| state.node(&node)).is_some_and(|card| card.trusts_jobs);
            let mut allowed = state.policy(&namespace).process_users.iter().filter(|_| is_trusting);
            let user =
                allowed.find(|entry| **entry == user || entry.split(':').next() == Some(&user));
            let rules = Admission::new(reader, &caller);
            let check = |operation: &mut Operation| match operation {
                Operation::Launch { executor, tasks, .. } => {
                    let all = tasks.iter_mut().chain(executor.as_deref_mut()).map(|task| {
                        task.spec.owner.clone_from(&caller.name);
                        for own in task.spec.tasks_mut().filter(|own| own.host().is_none()) {
                            if let gossip_core::spec::Program::Process {
                                user: unset @ None, ..
                            } = &mut own.run
                            {
                                *unset = user.cloned();
                            }
                        }
                        crate::jobs::mesos::fit(state, &mut task.spec);
                        rules.job(&mut task.spec)
                    });
                    all.collect::<Result<NewPorts, _>>()
                }
                Operation::Convert { from, to } => {
                    let ports = to.reserved().total().ports.without(&from.reserved().total().ports);
                    let Some(node) = node else {
                        return Err(bad("the offer is no longer valid".to_owned()));
                    };
                    rules.change(
                        volume_names(&node, from).flat_map(|name| Need::volume(&namespace, &name)),
                    )?;
                    let ports =
                        rules.needs(&namespace, "", &[Need::NodePorts(ports.ranges().to_vec())])?;
                    hub.reserving
                        .lock()
                        .add(reader.core, (&namespace, node), from, to)
                        .map(|()| ports)
                }
            };
            let checked: Vec<_> = operations
                .into_iter()
                .map(|mut operation| (check(&mut operation), operation))
                .collect();
            (reader.core.state().quota(&namespace).copied(), checked)
        };
        let ((quota, checked), mut reviewed) = (agent.store.read(review).await?, Vec::new());
        for (ports, operation) in checked {
            let verdict = async { agent.check_ports(principal, &ports?).await }.await;
            match (verdict.map_err(ServiceError::one_line), operation) {
                (Err(why), Operation::Convert { .. }) => agent.audit(
                    principal,
                    "refused: change_reservations",
                    &format!("{}: {why}", framework.id),
                ),
                (verdict, operation) => reviewed.push((operation, verdict)),
            }
        }
        Ok((quota, reviewed))
    }
}
