//! Stops the services of a project on this node in the reverse order of `depends_on`.

use std::collections::BTreeSet;
use std::time::Duration;

use gossip_core::spec::JobSpec;
use starling_api::file::project::{Condition, DEPENDS_ON_LABEL};
use starling_core::Core;
use starling_core::ledger::AllocationId;
use starling_core::worker::allocation::Allocation;

use crate::agent::Agent;

const CHECK_EVERY: Duration = Duration::from_millis(50);
/// For the dependents to exit after their SIGKILL.
const MARGIN: Duration = Duration::from_secs(5);

fn spec_of<'a>(core: &'a Core, own: &Allocation) -> Option<&'a JobSpec> {
    core.state().spec(&own.generation.spec).filter(|spec| spec.project_service().is_some())
}

fn depends_on(user: &JobSpec, used: &JobSpec) -> bool {
    let names = user.project_service().zip(used.project_service());
    names.zip(user.labels.get(DEPENDS_ON_LABEL)).is_some_and(
        |((own, (project, service)), label)| {
            (&user.namespace, own.0) == (&used.namespace, project)
                && Condition::of_label(label).contains_key(service)
        },
    )
}

/// The allocations that depend on this one, also through others. The labels of different versions
/// may form a cycle, whose members then have none.
pub(crate) fn dependents<'a>(core: &'a Core, own: &Allocation) -> Vec<&'a Allocation> {
    let (mut found, mut open) = (Vec::new(), Vec::from_iter(spec_of(core, own)));
    let mut seen = BTreeSet::new();
    while let Some(used) = open.pop() {
        for other in core.allocations().values() {
            if let Some(user) = spec_of(core, other).filter(|user| depends_on(user, used))
                && seen.insert(&other.id)
            {
                found.push(other);
                open.push(user);
            }
        }
    }
    if seen.contains(&own.id) { Vec::new() } else { found }
}

/// The longest that its dependents can take to stop.
pub(crate) fn delay(core: &Core, own: &Allocation) -> Duration {
    Duration::from_millis(dependents(core, own).iter().map(|other| other.whole_grace_ms()).sum())
}

/// The longest that all tasks of this node can take to stop.
pub(crate) fn longest_stop(core: &Core) -> Duration {
    let whole = |own: &Allocation| delay(core, own) + Duration::from_millis(own.whole_grace_ms());
    core.allocations().values().map(whole).max().unwrap_or_default()
}

/// Waits for the dependents that are being stopped too. `delay` is what [`delay`] has returned.
pub(crate) async fn await_dependents(agent: &Agent, id: AllocationId, delay: Duration) {
    let must_wait = move |core: &Core, _| {
        let is_going = |other: &Allocation| {
            other.has_processes() && (other.stop.is_some() || other.is_restarting)
        };
        core.allocations()
            .get(&id)
            .is_some_and(|own| dependents(core, own).into_iter().any(is_going))
    };
    let wait = async {
        while agent.store.look(must_wait.clone()).await.unwrap_or(false) {
            tokio::time::sleep(CHECK_EVERY).await;
        }
    };
    let _stopped_anyway = tokio::time::timeout(delay + MARGIN, wait).await;
}
