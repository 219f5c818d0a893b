//! `GET /v1/jobs/JOB/why`: who bid what for a job, and what each node says to one more copy now.
//!
//! Must never have a node hold room for the question, nor keep the others' answers back for one that
//! gives none.

use futures::StreamExt as _;
use gossip_core::id::JobId;
use gossip_core::moment::Moment;
use gossip_core::spec::GroupSpec;
use starling_api::access::Role;
use starling_api::types::{Placed, Why};
use starling_core::Core;
use starling_core::view::{Ended, NodeView};

use super::{JobManager, find};
use crate::access::Principal;
use crate::error::ServiceError;
use crate::images::fetching;
use crate::peer;

/// So many members are asked at a time.
const ASKED_MAX: usize = 16;

impl JobManager {
    pub(crate) async fn explain_job(
        &self,
        principal: &Principal,
        text: String,
    ) -> Result<Why, ServiceError> {
        let job = find::job(self, (principal, Role::Viewer), &text).await?;
        let seen = self.agent.store.look(move |core, now| {
            Some((known_here(core, now.moment, &job)?, core.node_views(now.moment)))
        });
        let (mut why, mut others) = seen.await?.ok_or_else(|| ServiceError::no_such_job(&text))?;
        others.retain(|node| !node.me);
        fetching::fill(&self.images, &mut why.tasks).await?;

        let ask = |node: NodeView| async move {
            if node.state != "ready" {
                return Err((
                    node.name,
                    format!("unreachable for {}s", node.heard_ms.unwrap_or(0) / 1000),
                ));
            }
            peer::opinion(&self.agent, node.id, job)
                .await
                .map_err(|error| (node.name, error.to_string()))
        };
        let mut answers = futures::stream::iter(others).map(ask).buffered(ASKED_MAX);
        while let Some(answer) = answers.next().await {
            match answer {
                Ok(opinion) => why.opinions.push(opinion),
                Err(silent) => why.unknown.push(silent),
            }
        }
        if let Some(Placed { by, round, .. }) = &why.placed
            && let Some(caller) = why.opinions.iter_mut().find(|it| it.node == *by)
        {
            caller.called = Some((round.at, round.clone()));
        }
        why.opinions.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(self.agent.store.look(move |core, _| with_reservations(core, why)).await?)
    }
}

/// Reserved resources are missing although no task uses them.
fn with_reservations(core: &Core, mut why: Why) -> Why {
    for opinion in why.opinions.iter_mut().filter(|opinion| !opinion.would_bid) {
        if let Some(card) =
            core.state().node(&opinion.node).filter(|card| !card.reservations.is_empty())
        {
            let total = card.reservations.total();
            opinion.reason += &format!(
                "; frameworks have reserved {} and {} of disk (`starling reservation ls`)",
                total.resources,
                gossip_core::resources::show_bytes(total.disk_bytes)
            );
        }
    }
    why
}

fn known_here(core: &Core, now: Moment, job: &JobId) -> Option<Why> {
    let group = core.state().spec_of(job).and_then(|(_, spec)| spec.groups.first());
    let (mut tasks, former) = (core.task_views(job, Ended::Shown), core.former_slots(job));
    tasks.retain(|task| !task.ended || !former.contains(&task.slot));
    let placed = core.round(job).map(|(round, by)| {
        let declined = round.declines.iter().map(|(node, _)| *node);
        let nodes = round.bids.iter().map(|it| it.node).chain(declined).chain([by]);
        let names = nodes.map(|node| (node, core.node_name(&node))).collect();
        Placed { by, round: round.clone(), names }
    });
    Some(Why {
        job: core.job_view(job)?,
        asks: group.map(GroupSpec::ask).unwrap_or_default(),
        tasks,
        opinions: core.opinion_on(now, job).into_iter().collect(),
        unknown: Vec::new(),
        witnesses: core.witness_names(job),
        placed,
        schedule_obstacle: core.schedule_obstacle(job),
    })
}
