//! Carries out the operations of an accepted offer.

use std::time::Duration;

use gossip_core::quota::{Quota, Usage};
use gossip_core::resource_set::{Reservation, ResourceSet, volume_names};
use gossip_core::spec::{FrameworkTask, FrameworkTaskKind, TaskSpec};

use super::protocol::{Event, FrameworkEffect, Link, Operation, Reason, Status, Task, TaskState};
use super::updates::Stream;
use super::{Frameworks, Step, perform, send};
use crate::effect::Effect;
use crate::event::What;
use crate::outbox::Change;
use crate::policy::{quota, volumes};

/// The most reservations and persistent volumes on one node. They are all on its card.
const RESERVATIONS_MAX: usize = 128;

/// Why tasks were not launched.
enum Refusal {
    /// The offer's resources are no longer available.
    Offer(String),
    Task(String),
}

impl Task {
    pub fn info(&self) -> Option<&FrameworkTask> {
        self.spec.framework_task()
    }

    fn info_mut(&mut self) -> Option<&mut FrameworkTask> {
        self.spec.tasks_mut().next()?.framework.as_deref_mut()
    }
}

impl Frameworks {
    pub(super) fn accept(
        &mut self,
        step: &mut Step<'_, '_>,
        link: Link,
        (ids, refuse_ms): (&[u64], u64),
        operations: Vec<Operation>,
    ) {
        let Some(framework) = self.offers.subscriber(link).map(|it| it.framework.clone()) else {
            return;
        };
        let mut offer = self.offers.take(step.ledger(), link, ids);
        step.out.begin_batch();
        for operation in operations {
            match operation {
                Operation::Launch { executor, tasks, is_group } => {
                    let names: Vec<_> =
                        tasks.iter().flat_map(Task::info).map(|it| it.id.clone()).collect();
                    let launched = match &mut offer {
                        Some((role, left)) => self.launch(step, (role, left), executor, tasks),
                        None => Err(Refusal::Offer("the offer is no longer valid".to_owned())),
                    };
                    self.offers.begin_gathering(step.now.moment, link);
                    let Err(refusal) = launched else { continue };
                    for name in names {
                        let status = refusal.status(name, is_group, step);
                        send(step.out, link, Event::Update(status));
                    }
                }
                Operation::Convert { from, to } => {
                    let is_done = offer
                        .as_mut()
                        .is_some_and(|(role, left)| self.convert(step, (role, left), &from, &to));
                    let operation = if is_done {
                        "change_reservations"
                    } else {
                        "refused: change_reservations"
                    };
                    step.out.push(Effect::Tell(What::Changed {
                        actor: format!("framework:{framework}"),
                        operation: operation.to_owned(),
                        target: step.cx.cluster.card().name.clone(),
                    }));
                }
            }
        }
        step.out.end_batch();
        if let Some(left) = offer {
            self.offers.refuse(step.now.moment, link, left, Duration::from_millis(refuse_ms));
        }
    }

    fn convert(
        &mut self,
        step: &mut Step<'_, '_>,
        (role, left): (&str, &mut ResourceSet),
        from: &ResourceSet,
        to: &ResourceSet,
    ) -> bool {
        let next = self.reservations.without(from).with(&to.reserved());
        let volumes = |set: &ResourceSet| set.filter(|it| it.is_some_and(|it| it.volume.is_some()));
        let created = volumes(to);
        let ids = created.parts().flat_map(|(it, _)| Some((&it?.role, &it?.volume.as_ref()?.id)));
        let exists = |(role, id): (&String, &String)| {
            let mut all = self.reservations.parts().flat_map(|(it, _)| it);
            all.any(|it| it.role == *role && it.volume.as_ref().is_some_and(|it| it.id == *id))
        };
        let fits_quota = to.parts().flat_map(|(reserved, _)| reserved).all(
            |Reservation { namespace, .. }| {
                let more = to.reserved_by(namespace).saturating_sub(&from.reserved_by(namespace));
                self.usage(step, namespace, Usage::default())
                    .is_none_or(|(quota, used)| quota.allows_reserving(&used, &more))
            },
        );
        let is_valid = left.contains(from) && fits_quota
            && step.ledger().claimable().contains(from)
            && from.total() == to.total()
            && to.parts().all(|(it, _)| it.is_none_or(|it| it.role == role))
            // A volume is destroyed whole, and its id is unique.
            && volumes(from).parts().all(|(gone, _)| next.parts().all(|(it, _)| it != gone))
            && !{ ids }.any(exists)
            && next.parts().count() <= RESERVATIONS_MAX;
        if is_valid {
            *left = left.without(from).with(to);
            self.set_reservations(step, next);
            if !volumes(from).is_empty() {
                perform(step.out, FrameworkEffect::Destroyed(volumes(from)));
            }
        }
        is_valid
    }

    pub(super) fn set_reservations(&mut self, step: &mut Step<'_, '_>, next: ResourceSet) {
        self.reservations = next.clone();
        self.set_reserved_aside(step, &ResourceSet::default());
        step.out.request(Change::SetReservations(next));
    }

    /// A namespace's quota and usage, with `more` and with what the state does not show yet.
    fn usage(&self, step: &Step<'_, '_>, namespace: &str, more: Usage) -> Option<(Quota, Usage)> {
        let cluster = step.cx.cluster;
        cluster.state().quota(namespace)?;
        let newest = self.streams.live().filter(|stream| {
            stream.namespace == namespace && cluster.state().spec_of(&stream.job).is_none()
        });
        let unlisted = newest.fold(more, |sum, stream| {
            sum.with(
                &stream.task.resources.filter(|reserved| reserved.is_none()).total().resources,
                1,
            )
        });
        // A scheduler learns that a task has ended before the journal has removed its claim.
        let own = cluster.state().all_claims().filter(|(node, claim)| {
            let spec = cluster.state().spec(&claim.generation.spec);
            **node == cluster.me() && spec.is_some_and(|spec| spec.framework_task().is_some())
        });
        let ended = own
            .map(|(_, claim)| claim.slot.job)
            .filter(|job| self.streams.get(job).is_none_or(|it| it.latest.is_terminal()));
        let (quota, mut used) = quota::usage_with(
            step.cx.view(step.allocations),
            namespace,
            unlisted,
            &ended.collect(),
        )?;
        used.resources = used
            .resources
            .saturating_add(&self.reservations.reserved_by(namespace))
            .saturating_sub(&cluster.card().reservations.reserved_by(namespace));
        Some((quota, used))
    }

    fn launch(
        &mut self,
        step: &mut Step<'_, '_>,
        (role, left): (&str, &mut ResourceSet),
        executor: Option<Box<Task>>,
        mut tasks: Vec<Task>,
    ) -> Result<(), Refusal> {
        if let Some(executor) = executor {
            let running =
                executor.info().and_then(|it| self.streams.find(&it.framework, &it.id, true));
            let job = running.map_or(executor.job, |it| it.job);
            if self.executors.is_shutting_down(&job) || running.is_some_and(|it| it.is_killed) {
                return Err(Refusal::Offer("its executor is shutting down".to_owned()));
            }
            let present = step.allocation(job).and_then(|own| own.task.as_ref());
            if present
                .zip(executor.spec.groups.first().and_then(|group| group.tasks.first()))
                .is_some_and(is_other_program)
            {
                return Err(Refusal::Task(
                    "an executor with this id runs another program; use a new id".to_owned(),
                ));
            }
            tasks
                .iter_mut()
                .flat_map(Task::info_mut)
                .for_each(|it| it.kind = FrameworkTaskKind::Hosted(job));
            if running.is_none() {
                tasks.insert(0, *executor);
            }
        }
        tasks.iter_mut().flat_map(Task::info_mut).for_each(|it| role.clone_into(&mut it.role));
        let rest = self.check(step, left, &tasks)?;
        let encode = |it: &Task| it.spec.check().and_then(|()| it.spec.to_blob());
        let blobs: Result<Vec<_>, _> = tasks.iter().map(encode).collect();
        let blobs = blobs.map_err(|bad| Refusal::Task(bad.to_string()))?;
        *left = rest;
        for (task, blob) in tasks.into_iter().zip(blobs) {
            let Some(info) = task.info().cloned() else { continue };
            self.set_reserved_aside(step, &info.resources);
            let tender = step.dice.roll();
            step.allocations.claim_directly(
                step.cx,
                step.now,
                (task.job, tender),
                (&task.spec, blob),
                step.out,
            );
            // If the claim failed, the next step reports the task as dropped.
            let mut stream = Stream::new(task.job, task.spec.namespace, info);
            stream.payload = task.payload;
            stream.address = step.address(task.job);
            self.streams.insert(stream);
        }
        Ok(())
    }

    /// Returns what the tasks leave of the offer.
    fn check(
        &self,
        step: &mut Step<'_, '_>,
        offer: &ResourceSet,
        tasks: &[Task],
    ) -> Result<ResourceSet, Refusal> {
        let invalid = |why: &str| Refusal::Task(why.to_owned());
        let mut left = offer.clone();
        let mut earlier = Usage::default();
        for (index, task) in tasks.iter().enumerate() {
            let (info, group) = task
                .info()
                .zip(task.spec.groups.first())
                .ok_or_else(|| invalid("it has no task"))?;
            let is_same = |it: &FrameworkTask| it.id == info.id && it.kind == info.kind;
            let is_executor = info.kind == FrameworkTaskKind::Executor;
            if self.streams.find(&info.framework, &info.id, is_executor).is_some()
                || tasks[..index].iter().flat_map(Task::info).any(is_same)
            {
                return Err(invalid("a task with this id is running"));
            }
            if !left.contains(&info.resources) {
                return Err(invalid("it uses more resources than the offer has left"));
            }
            if let Some(unfit) = step.cx.bidding.bidder().unfit(group) {
                return Err(Refusal::Task(unfit.decline.to_string()));
            }
            // As under Docker, each node may have its own copy of a volume that nobody declared.
            let cluster = step.cx.cluster;
            let has_one_copy = volume_names(&cluster.me(), &info.resources).next().is_some()
                || group.volumes().any(|(name, _)| {
                    cluster.state().volume_settings(&task.spec.namespace, name).is_some()
                });
            if has_one_copy
                && let Some(why) = volumes::obstacle(cluster, &task.spec, &super::slot(task.job))
            {
                return Err(Refusal::Offer(why));
            }
            // Reserved resources count already.
            let namespace = &task.spec.namespace;
            let ask = quota::weight(step.cx.cluster, namespace, group)
                .saturating_sub(&info.resources.reserved_by(namespace));
            if let Some((quota, used)) = self.usage(step, namespace, earlier)
                && quota.left(&used, &ask) == 0
            {
                return Err(Refusal::Task(format!(
                    "the quota of {namespace} is used up: {}",
                    quota.lacks(&used, &ask)
                )));
            }
            left = left.without(&info.resources);
            earlier = earlier.with(&ask, 1);
        }
        if let Some(why) = step.cx.cluster.declines_all() {
            return Err(Refusal::Offer(why.to_owned()));
        }
        if !step.ledger().claimable().contains(&offer.without(&left)) {
            return Err(Refusal::Offer("a native job is taking the resources".to_owned()));
        }
        Ok(left)
    }
}

/// An executor without a limit may have the form of 0.1.0, which cannot be compared.
fn is_other_program((old, new): (&TaskSpec, &TaskSpec)) -> bool {
    let [before, after] = [old, new].map(|task| (task.run.command(), task.downloads()));
    old.limits.memory_bytes.is_some() && new.limits.memory_bytes.is_some() && before != after
}

impl Refusal {
    fn status(&self, task: String, is_group: bool, step: &Step<'_, '_>) -> Status {
        let status = |state| Status::new(task, state, step.now.wall);
        match self {
            Self::Offer(why) => status(TaskState::Dropped).because(
                Reason::InvalidOffers,
                format!("Task launched with invalid offers: {why}"),
            ),
            Self::Task(why) if is_group => {
                status(TaskState::Error).because(Reason::TaskGroupInvalid, why)
            }
            Self::Task(why) => status(TaskState::Error).because(Reason::TaskInvalid, why),
        }
    }
}
