//! What a member says, thought through: by the core that every agent runs.
//!
//! ```text
//! a node with a job, and a member that it knows ─▶ hears this ─▶ time passes ─▶ is looked at
//! ```
//!
//! A record that ends the agent here would end every agent, and again after each start.

use std::collections::{BTreeMap, VecDeque};
use std::sync::LazyLock;

use gossip_core::fact::{NodeCard, Record, TaskEnd, Update};
use gossip_core::grant::Chain;
use gossip_core::id::{ClusterId, NodeId};
use gossip_core::intent::{Edit, JobIntent};
use gossip_core::log::LogId;
use gossip_core::moment::{Moment, WallTime};
use gossip_core::resources::Resources;
use gossip_core::sign::Key;
use gossip_core::slot::{COUNTER_MAX, ClaimRank, Generation};
use gossip_core::spec::{JobKind, JobSpec, Program, TaskSpec};
use starling_core::Core;
use starling_core::core::Identity;
use starling_core::effect::{Ack, Ask, Effect, Input, Now};
use starling_core::view::Ended;

use super::{JOB, log};
use crate::sim::dice::Seeded;
use crate::sim::journal::Item;

/// So many steps without rest are an endless loop.
const STEPS_MAX: usize = 10_000;

/// How time passes afterwards, in milliseconds.
const LATER: [u64; 6] = [1, 10, 100, 2000, 10_000, 3_600_000];

/// Any will do: cores prove nothing of it. To make one is slow.
static CHAIN: LazyLock<Chain> = LazyLock::new(|| Chain::found(&Key::from_seed([1; 32]), 0).1);

/// A core, and what it is still to be told.
struct Mind {
    core: Core,
    log: LogId,
    now: u64,
    dice: Seeded,
    intents: BTreeMap<gossip_core::id::JobId, JobIntent>,
    next: VecDeque<Input>,
}

/// Has a node hear that of a member, and go on; an error says what must not happen.
pub(super) fn hears(said: Input) -> Result<(), String> {
    let mut mind = Mind::new();
    mind.next.push_back(said);
    mind.lives()?;
    mind.looks();
    Ok(())
}

/// What a record says, where the state takes it; `None` for what no core is told.
pub(super) fn meaning(record: Record) -> Option<Update> {
    let fits = |rank: ClaimRank| rank.generation.counter.max(rank.epoch.counter) <= COUNTER_MAX;
    let nobody = NodeId::new([0; NodeId::LENGTH]);
    match record {
        Record::Open { card, holdings } => {
            let all = holdings.iter().all(|claim| fits(claim.rank(nobody)));
            all.then_some(Update::Opened { card, holdings })
        }
        Record::Card(card) => Some(Update::Card(card)),
        Record::Claim(claim) => fits(claim.rank(nobody)).then_some(Update::Claim(claim)),
        Record::Outcome(it) => fits(it.rank(nobody)).then_some(Update::Outcome(it)),
        Record::Spec(blob) => {
            let spec = JobSpec::from_blob(&blob).ok()?;
            Some(Update::of_spec(blob, spec))
        }
        Record::Round(it) => it.is_bounded().then_some(Update::Round(it)),
        Record::Buried(jobs) => Some(Update::Buried(jobs)),
        _ => None,
    }
}

impl Mind {
    /// A node that runs a copy of a job; another has one, too.
    fn new() -> Self {
        let capacity = Resources::new(4000, 1 << 32);
        let card =
            |name: &str| NodeCard { capacity, ..NodeCard::of(name.to_owned(), CHAIN.clone()) };
        let own = log(1);
        let identity = Identity {
            node: own.node,
            cluster: ClusterId::new([0; ClusterId::LENGTH]),
            card: card("h1"),
            lacks: Default::default(),
            gpus: Vec::new(),
            is_rescued: false,
            is_restored: false,
        };
        let now = Now { moment: Moment(0), wall: WallTime(0) };
        let mut out = Vec::new();
        let core = Core::start(now, identity, Vec::new(), &BTreeMap::new(), &mut out);
        let (intents, next) = Default::default();
        let mut mind = Self { core, log: own, now: 0, dice: Seeded::new(1), intents, next };
        mind.perform(out);
        let other = Update::Opened { card: card("h3"), holdings: Vec::new() };
        mind.next.push_back(Input::Updates(vec![(log(3), other)]));
        let run = Program::process(vec!["true".to_owned()], None);
        let spec = JobSpec::of_task("web".to_owned(), JobKind::Service, 2, TaskSpec::of(run));
        let ask = Ask::Submit { job: JOB, spec: Box::new(spec) };
        mind.next.push_back(Input::Asked { request: 1, ask, ack: Ack::Local });
        mind
    }

    fn perform(&mut self, effects: Vec<Effect>) {
        for effect in effects {
            match effect {
                Effect::Append { ticket, entries } => {
                    let items: Vec<_> = entries.into_iter().filter_map(Item::of).collect();
                    let updates = items.into_iter().map(|item| (self.log, self.update(item)));
                    let updates = updates.collect();
                    self.next.extend([Input::Updates(updates), Input::Durable(ticket)]);
                }
                Effect::Launch(launch) => self.next.push_back(Input::Started(launch.id)),
                Effect::Stop { id, .. } => {
                    self.next.push_back(Input::Ended { id, end: TaskEnd::Stopped });
                }
                Effect::LaunchSidecar(launch) => {
                    let (id, name, start) = (launch.id, launch.task.name, launch.restarts);
                    self.next.push_back(Input::Sidecar { id, name, start, end: None });
                }
                Effect::Fetch { id, of, .. } => {
                    self.next.push_back(Input::Fetched { id, of, is_here: true });
                }
                Effect::Send { .. }
                | Effect::Prolong { .. }
                | Effect::Framework(_)
                | Effect::StopSidecar { .. }
                | Effect::Publish { .. }
                | Effect::Reply { .. }
                | Effect::Tell(_) => {}
            }
        }
    }

    fn update(&mut self, item: Item) -> Update {
        match item {
            Item::EditObject(object, edit) => {
                let history = self.intents.entry(object.0).or_default();
                history.apply(&edit);
                Update::Object(
                    object,
                    gossip_core::object::ObjectUpdate::History(history.clone().into()),
                )
            }
            Item::Fact(update) => update,
            Item::Edit { job, edit } => {
                let intent = self.intents.entry(job).or_default();
                intent.apply(&edit);
                Update::Intent { job, intent: intent.clone() }
            }
        }
    }

    /// Takes what there is to be told, and then lets time pass.
    fn lives(&mut self) -> Result<(), String> {
        for later in LATER {
            let mut steps = 0;
            self.next.push_back(Input::Tick);
            while let Some(input) = self.next.pop_front() {
                steps += 1;
                if steps > STEPS_MAX {
                    return Err("it keeps a core busy for ever".to_owned());
                }
                self.wants(&input);
                let now = Now { moment: Moment(self.now), wall: WallTime(self.now) };
                let mut out = Vec::new();
                self.core.handle(now, &mut self.dice, input, &mut out);
                self.perform(out);
            }
            self.now += later;
        }
        Ok(())
    }

    /// Of a spec that came there is a job, too.
    fn wants(&mut self, input: &Input) {
        let Input::Updates(updates) = input else { return };
        let specs = updates.iter().filter_map(|(by, update)| match update {
            Update::Spec { hash, .. } if *by != self.log => Some(*hash),
            _ => None,
        });
        for spec in specs.collect::<Vec<_>>() {
            let generation = Generation { counter: 2, spec };
            let edit = Edit::Submit { generation, over: Vec::new(), at: WallTime(1) };
            let update = self.update(Item::Edit { job: JOB, edit });
            self.next.push_back(Input::Updates(vec![(log(3), update)]));
        }
    }

    /// All that users and the API ask a core.
    fn looks(&self) {
        let moment = Moment(self.now);
        let _ = (self.core.node_views(moment), self.core.former_node_views(moment));
        let _ = (self.core.freshness(moment), self.core.deadline(moment));
        for view in self.core.job_views() {
            let _ = self.core.task_views(&view.id, Ended::Shown);
            let _ = self.core.opinion_on(moment, &view.id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_node_that_hears_it_has_work() {
        let mut mind = Mind::new();
        assert_eq!(mind.lives(), Ok(()));
        assert_eq!(mind.core.allocations().len(), 2);
        let view = mind.core.job_view(&JOB).expect("known");
        assert_eq!(view.running, 2, "{view:?}");
    }
}
