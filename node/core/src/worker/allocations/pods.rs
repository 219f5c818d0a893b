//! Carries out the steps of a [`Pod`], and reports its containers in the claim.
//!
//! Invariant: an allocation ends only when none of its containers is left.

use gossip_core::fact::{ClaimState, Entry, Record, TaskEnd};
use gossip_core::pod::ContainerPhase;

use gossip_core::spec::JobSpec;

use super::{Allocations, AllocationsContext};
use crate::effect::{Effect, Launch, Now};
use crate::outbox::Outbox;
use crate::worker::allocation::{Allocation, Cause, Over, Phase};
use crate::worker::ledger::AllocationId;
use crate::worker::pod::{Pod, Step};

/// What happened to a pod, apart from the start or the end of a container.
#[derive(Clone, Debug)]
pub enum PodEvent {
    /// The probes of a container other than the first have a new verdict.
    Probed { name: String, start: u32, phase: ContainerPhase },
    /// A user deleted it. Its slot is placed again.
    Deleted,
}

impl Allocation {
    /// Creates its pod, from the sidecars that were found after a restart if there are any.
    pub(super) fn learn_pod(&mut self, spec: &JobSpec) -> Option<()> {
        let group = spec.group(&self.id.slot.group).filter(|_| self.pod.is_none())?;
        let mut first = group.tasks.first().filter(|first| first.has_sandbox())?.clone();
        first.give(&self.claim.items);
        let (mut pod, found) = (Pod::new(spec, group, &first)?, std::mem::take(&mut self.sidecars));
        if !self.launched {
            pod.restore(gossip_core::moment::Moment(0), &self.claim.containers, |name| {
                found.get(name).and_then(|sidecar| Some((sidecar.start?, sidecar.has_task())))
            });
            match self.phase {
                Phase::Running(_) => pod.note_initialized(),
                // Its init containers have continued without the agent.
                Phase::Stranded if !pod.is_stopping() => {
                    self.phase = Phase::Waiting(gossip_core::moment::Moment(0))
                }
                _ => {}
            }
        }
        self.pod = Some(pod.into());
        Some(())
    }
}

impl Allocations {
    pub(crate) fn pod_event(
        &mut self,
        cx: &mut AllocationsContext<'_>,
        now: Now,
        id: &AllocationId,
        event: PodEvent,
        out: &mut Outbox,
    ) {
        match event {
            PodEvent::Deleted => self.stop_in_turn(cx, now, id, Cause::Deleted, out),
            PodEvent::Probed { name, start, phase } => {
                self.pod_mut(id).into_iter().for_each(|pod| pod.probed(&name, start, phase))
            }
        }
        self.step_pod(cx, now, id, out);
    }

    pub(super) fn pod_mut(&mut self, id: &AllocationId) -> Option<&mut Pod> {
        self.by_id.get_mut(id)?.pod.as_deref_mut()
    }

    pub(super) fn tick_pods(
        &mut self,
        cx: &mut AllocationsContext<'_>,
        now: Now,
        out: &mut Outbox,
    ) {
        let pods = self.by_id.values().filter(|allocation| allocation.pod.is_some());
        for id in pods.map(|allocation| allocation.id.clone()).collect::<Vec<_>>() {
            self.step_pod(cx, now, &id, out);
        }
    }

    /// The first container has ended. It restarts alone, unless the whole pod ends or restarts.
    pub(super) fn first_ended(
        &mut self,
        cx: &mut AllocationsContext<'_>,
        now: Now,
        id: &AllocationId,
        over: Over,
        out: &mut Outbox,
    ) {
        let Some(allocation) = self.by_id.get_mut(id) else { return };
        let Some(pod) = &mut allocation.pod else { return };
        if over.is_last {
            pod.finish_first(now.wall, &over.end);
        }
        if over.is_last || pod.is_stopping() {
            (allocation.over, allocation.trial) = (Some(over), None);
        } else {
            self.all_ended(cx, now, id, over, out);
        }
        self.step_pod(cx, now, id, out);
    }

    /// Stops the containers of an allocation that is to end. Returns whether it must wait for any.
    pub(super) fn awaits_containers(
        &mut self,
        cx: &mut AllocationsContext<'_>,
        now: Now,
        id: &AllocationId,
        end: &TaskEnd,
        out: &mut Outbox,
    ) -> bool {
        let Some(allocation) = self.by_id.get_mut(id) else { return false };
        let Some(pod) = allocation.pod.as_mut().filter(|pod| pod.has_tasks()) else { return false };
        pod.stop();
        allocation.phase = Phase::Starting;
        allocation.over = Some(Over {
            end: end.clone(),
            is_to_blame: false,
            is_last: true,
            stop: allocation.stop,
        });
        self.step_pod(cx, now, id, out);
        true
    }

    pub(super) fn step_pod(
        &mut self,
        cx: &mut AllocationsContext<'_>,
        now: Now,
        id: &AllocationId,
        out: &mut Outbox,
    ) {
        let Some(allocation) = self.by_id.get_mut(id) else { return };
        let has_first = allocation.has_task() && allocation.over.is_none();
        let Some(pod) = &mut allocation.pod else { return };
        if allocation.stop.is_some() {
            pod.stop();
        }
        let (steps, joins) =
            (pod.step(now.moment, has_first), pod.sandbox_start().map(|start| (id.clone(), start)));
        let (is_stopping, is_empty, states) = (pod.is_stopping(), !pod.has_tasks(), pod.states());
        let spec = cx.cluster.state().spec(&allocation.generation.spec);
        // Without a lease, a container expires before it starts.
        let until =
            allocation.lease.as_ref().map(|lease| lease.begins(now.moment).unwrap_or(now.moment));
        let launch = |task| Launch { joins: joins.clone(), ..allocation.launch(spec, task, until) };
        for step in steps {
            match step {
                // This node is at fault, and another may be able to run the pod.
                Step::FailFirst(TaskEnd::GivenBack { reason, .. }) => {
                    return self.not_here(
                        cx,
                        now,
                        id,
                        TaskEnd::NotStarted { code: 125, reason },
                        out,
                    );
                }
                Step::FailFirst(end) => return self.ended(cx, now, id, end, out),
                Step::Stop { name, grace_ms } => {
                    out.push(Effect::StopSidecar { id: id.clone(), name, grace_ms })
                }
                Step::Launch(task, start) => out.push(Effect::LaunchSidecar(
                    Launch { restarts: start, streak: start, gpus: Vec::new(), ..launch(*task) }
                        .into(),
                )),
                Step::LaunchFirst => out.extend(
                    allocation.task.clone().zip(allocation.pod.as_ref()).map(|(mut task, pod)| {
                        task.give(&allocation.claim.items);
                        pod.admit(&mut task);
                        Effect::Launch(launch(task).into())
                    }),
                ),
            }
        }
        // The sandbox was lost, so the first container has no network.
        if is_stopping
            && allocation.wants_sidecars()
            && !allocation.is_restarting
            && !std::mem::replace(&mut allocation.parted, true)
        {
            out.push(Effect::Stop { id: id.clone(), grace_ms: allocation.grace_ms() });
        }
        let ailing = allocation.ailing().filter(|_| allocation.claim.state == ClaimState::Running);
        let is_changed = allocation.claim.containers != states || allocation.claim.ailing != ailing;
        (allocation.claim.containers, allocation.claim.ailing) = (states, ailing);
        if let Some(mut over) = allocation.over.take_if(|_| is_stopping && is_empty) {
            if over.is_last && over.end.is_success() {
                over.end =
                    allocation.pod.as_ref().and_then(|pod| pod.failure()).unwrap_or(over.end);
            }
            return self.all_ended(cx, now, id, over, out);
        }
        if is_changed && allocation.stop.is_none() {
            out.append(vec![Entry::Fact(Record::Claim(allocation.claim.clone()))]);
        }
    }
}
