//! What a host's runtime does: launches, stops, ends, with or without an agent.
//!
//! A launch takes a while and may fail, a stop takes up to its grace, and an
//! order once given holds even if the agent dies. Must never ask a core.

use gossip_core::fact::TaskEnd;
use gossip_core::moment::Moment;
use gossip_core::spec::STOP_GRACE_MS;
use starling_core::effect::Launch;

use super::super::air::{Air, Event, Mail};
use super::super::tasks::{State, Task, TaskName};
use super::{HEAL_AT, Host, Situation, WARM_UP, jobs};

impl Host {
    pub(super) fn launch(&mut self, air: &mut Air, launch: Launch) {
        let name = (launch.id.clone(), launch.restarts);
        if let Some(agent) = &mut self.agent {
            agent.names.insert(launch.id.clone(), launch.restarts);
        }
        air.note(Some(self.index), || format!("launches {name:?}"));
        air.bench.launched(self.index, &name);
        if air.bench.is_mixed {
            air.bench.judge_launch(air.now, self.index, &launch);
        }
        let Launch { task, gpus: mut items, .. } = launch;
        if let Some(it) = &task.framework {
            air.bench.framework_task_launched(self.index, &it.id);
            items.extend(it.resources.total().ports.iter().map(|port| port.to_string()));
        }
        items.extend(task.amounts.keys().filter_map(|it| task.env.get(&it.variable())).cloned());
        if !self.tasks.begin(&name, task.resources, items) {
            // Whatever has this name was not found, so nobody watches it.
            let reason = "there is such a task already".to_owned();
            return self.later(air, 1, Mail::Ended(name, TaskEnd::Lost { reason }));
        }
        air.bench.capacity.tasks(air.now, self.index, self.tasks.used(), self.card.capacity);
        air.bench.capacity.items(air.now, self.index, self.tasks.items());
        if let Some(until) = launch.until {
            self.prolong(air, &name, until);
        }
        let slow = air.now > WARM_UP && !air.bench.is_trial && air.dice.chance(60);
        let takes = if slow { air.dice.range(100, 2000) } else { air.dice.range(3, 40) };
        let fails = air.now < HEAL_AT && !air.bench.is_trial && air.dice.chance(15);
        let service = air.bench.sight.is_service(&launch.id.slot.job);
        let (host, boot) = (self.index, self.boot);
        air.after(takes, Event::Launched { host, boot, name, fails, service });
    }

    /// A launch came to its end.
    pub(in super::super) fn launched(
        &mut self,
        air: &mut Air,
        (boot, name): (u64, TaskName),
        fails: bool,
        service: bool,
    ) {
        let Some(task) = self.tasks.get_mut(&name).filter(|task| task.state == State::Starting)
        else {
            return;
        };
        if boot != self.boot {
            return;
        }
        if fails {
            let reason = "simulated".to_owned();
            let end = TaskEnd::NotStarted { code: 127, reason };
            return self.end(air, &name, end);
        }
        task.state = State::Running(false);
        let host = self.index;
        air.note(Some(host), || format!("runs {name:?}"));
        air.bench.task_started(air.now, host, &name);
        if let Some((after, end)) =
            jobs::life(&mut air.dice, air.now, service).filter(|_| !air.bench.is_trial)
        {
            air.after(after, Event::Exits { host, boot, name: name.clone(), end });
        }
        air.after(0, Event::Agent { host, start: None, mail: Mail::Started(name) });
    }

    /// A task that is asked whether it is ready says so within a moment.
    pub(super) fn check(&self, air: &mut Air, name: TaskName) {
        let it = self.core().and_then(|core| core.allocations().get(&name.0));
        if let Some(task) = it.and_then(|it| it.task.as_ref()).filter(|task| task.health.is_some())
        {
            let (first, later) = (air.dice.range(50, 600), air.dice.range(1000, 60_000));
            let is_broken = task.env.contains_key(crate::sim::mixed::BROKEN);
            self.later(air, first, Mail::Checked(name.clone(), !is_broken));
            if air.now + later < HEAL_AT && air.dice.chance(300) {
                self.later(air, later, Mail::Checked(name.clone(), false));
            }
        }
        if it.is_some_and(|it| it.claim.readiness.is_some()) {
            let takes = air.dice.range(50, 600);
            self.later(air, takes, Mail::Ready(name));
        }
    }

    /// A task is to be killed then, by this host's clock.
    pub(super) fn prolong(&mut self, air: &mut Air, name: &TaskName, until: Moment) {
        let at = self.time_of(until);
        let Some(task) = self.tasks.get_mut(name) else { return };
        task.until = Some(at);
        let (host, boot, name) = (self.index, self.boot, name.clone());
        air.after(at.saturating_sub(air.now), Event::Due { host, boot, name });
    }

    /// Its supervisor looks at its clock.
    pub(in super::super) fn due(&mut self, air: &mut Air, boot: u64, name: &TaskName) {
        let is_due = |task: &mut Task| task.exists() && task.until.is_some_and(|at| at <= air.now);
        if boot == self.boot && self.tasks.get_mut(name).is_some_and(is_due) {
            air.bench.reach(Situation::Expired);
            self.end(air, name, TaskEnd::Expired);
        }
    }

    /// A starting agent waits until the launches of the one before came to their end.
    pub(super) fn settle_launches(&mut self, air: &mut Air) {
        for name in self.tasks.starting() {
            let service = air.bench.sight.is_service(&name.0.slot.job);
            let fails = air.now < HEAL_AT && air.dice.chance(100);
            self.launched(air, (self.boot, name), fails, service);
        }
    }

    pub(super) fn stop_task(&mut self, air: &mut Air, name: &TaskName, grace_ms: u64) {
        let Some(task) = self.tasks.get_mut(name) else { return };
        if !matches!(task.state, State::Starting | State::Running(false)) {
            return;
        }
        if task.state == State::Running(false) {
            task.state = State::Running(true);
        }
        let heeds = air.dice.chance(800);
        let after = if heeds { air.dice.range(5, 200) } else { grace_ms.min(STOP_GRACE_MS) };
        let end = match (heeds, air.dice.chance(100)) {
            _ if !air.bench.sight.is_service(&name.0.slot.job) => TaskEnd::Stopped,
            (true, true) => TaskEnd::Exited { code: 0 },
            (true, false) => TaskEnd::signalled(15),
            (false, _) => TaskEnd::signalled(9),
        };
        let (host, boot, name) = (self.index, self.boot, name.clone());
        air.after(after, Event::Exits { host, boot, name, end });
    }

    /// A task comes to its end, whether or not an agent looks.
    pub(in super::super) fn exits(
        &mut self,
        air: &mut Air,
        boot: u64,
        name: TaskName,
        end: TaskEnd,
    ) {
        let state = self.tasks.get_mut(&name).map(|task| task.state.clone());
        let is_batch = !air.bench.sight.is_service(&name.0.slot.job);
        let end =
            if is_batch && state == Some(State::Running(true)) { TaskEnd::Stopped } else { end };
        match state {
            Some(State::Running(_)) if boot == self.boot => self.end(air, &name, end),
            // Told to stop before it was there: it is told again.
            Some(State::Starting) if boot == self.boot => {
                air.after(50, Event::Exits { host: self.index, boot, name, end });
            }
            _ => {}
        }
    }

    pub(super) fn end(&mut self, air: &mut Air, name: &TaskName, end: TaskEnd) {
        self.set_end(air, name, end.clone());
        let mail = Mail::Ended(name.clone(), end);
        air.after(0, Event::Agent { host: self.index, start: None, mail });
    }

    pub(super) fn set_end(&mut self, air: &mut Air, name: &TaskName, end: TaskEnd) {
        air.note(Some(self.index), || format!("{name:?} ends: {end}"));
        if let Some(task) = self.tasks.get_mut(name) {
            air.bench.restarts.ended(self.index, name, &end);
            if task.state == State::Running(false) {
                air.bench.exited(self.index, name, &end);
            }
            task.state = State::Ended(end);
            air.bench.task_ended(air.now, self.index, name);
        }
    }
}
