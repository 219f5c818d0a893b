//! The replicated state as one typed view: merged facts and intent.
//!
//! Fed with verified updates of every log, in each log's own order but in any
//! order between logs; whoever was fed the same set of updates holds an equal
//! view. It answers what is wanted, who claims it and how it ended; it never
//! decides anything, and it knows nothing of who is alive.

mod hash;
mod lineage;
mod objects;
mod progress;
mod rounds;
mod settling;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::by_node::ByNode;
use crate::compact::CompactSet;
use crate::id::{ContentHash, JobId, NodeId};
use crate::job::slot::{ClaimRank, Epoch, Generation, GroupName, SlotId};
use crate::job::spec::{GroupSpec, JobKind, JobSpec};
use crate::membership::removal::{Removal, Removals, Standing};
use crate::replica::bid_round::Round;
use crate::replica::conflict::Apart;
use crate::replica::fact::{Claim, NodeCard, Outcome, Update};
use crate::replica::index::Index;
use crate::replica::intent::JobIntent;
use crate::replica::log::LogId;
use crate::replica::object::{Object, ObjectId};
use crate::replica::outcomes::Endings;

/// What is known of a job that was removed a while ago.
static BURIED: JobIntent = JobIntent::REMOVED;

/// Everything that was learned.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct State {
    /// Copies of a state share them until one of them changes.
    nodes: Arc<ByNode<NodeEntry>>,
    claims: BTreeMap<SlotId, BTreeMap<NodeId, Claim>>,
    outcomes: BTreeMap<SlotId, Endings>,
    /// The last of each job, with who called.
    rounds: BTreeMap<JobId, (Round, NodeId)>,
    specs: BTreeMap<ContentHash, JobSpec>,
    /// The stored bytes of the specs that this version would encode differently.
    blobs: BTreeMap<ContentHash, Vec<u8>>,
    jobs: BTreeMap<JobId, JobIntent>,
    /// Jobs that were changed apart; `None` while the spec that is to run is not known.
    apart: BTreeMap<JobId, Option<Apart>>,
    /// Services with a copy on each node, with as many as there are.
    global: BTreeMap<JobId, JobSpec>,
    index: Index,
    progress: progress::Progress,
    /// Those that are quotas.
    quotas: BTreeSet<JobId>,
    /// Services that are wanted.
    services: BTreeSet<JobId>,
    /// Jobs whose copies share the network of another's.
    joining: BTreeSet<JobId>,
    /// Jobs of which some version shares no node with another job.
    avoiding: BTreeSet<JobId>,
    /// Jobs that were removed a while ago.
    buried: CompactSet<JobId>,
    removals: Removals,
    objects: BTreeMap<ObjectId, Object>,
    /// The decoded objects that scheduling reads.
    settings: objects::Settings,
    /// Known nodes that are no members any more.
    out: BTreeSet<NodeId>,
}

#[derive(Clone, Debug, PartialEq)]
struct NodeEntry {
    card: NodeCard,
    log: LogId,
}

/// What an update touched.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Touched {
    /// A node's card or its whole holdings.
    Node(NodeId, BTreeSet<JobId>),
    /// One job.
    Job(JobId),
    /// Jobs that are gone for good.
    Buried(Vec<JobId>),
    /// A spec that jobs may have waited for.
    Spec(ContentHash),
    /// Who is a member.
    Members {
        /// Those that are none any more.
        gone: BTreeSet<NodeId>,
        /// Those whose removal turned out to be void.
        back: BTreeSet<NodeId>,
    },
    /// An object, and whether scheduling reads what changed: a quota or a volume's settings.
    Object { id: ObjectId, is_setting: bool },
    /// Nothing: it was no news.
    Nothing,
}

impl FromIterator<(LogId, Update)> for State {
    fn from_iter<All: IntoIterator<Item = (LogId, Update)>>(all: All) -> Self {
        let mut state = Self::default();
        all.into_iter().for_each(|(log, update)| drop(state.apply(log, update)));
        state
    }
}

impl State {
    /// Merges one update that `log`'s node wrote.
    pub fn apply(&mut self, log: LogId, update: Update) -> Touched {
        match update {
            Update::Opened { card, holdings } => {
                let touched = self.open(log, card, holdings);
                self.count_nodes();
                touched
            }
            Update::Card(card) => {
                if self.is_current(&log) {
                    Arc::make_mut(&mut self.nodes).insert(log.node, NodeEntry { card, log });
                    self.recount(&log.node);
                    self.count_nodes();
                    return Touched::Node(log.node, BTreeSet::new());
                }
                Touched::Nothing
            }
            Update::Claim(claim) => self.claim(log, claim),
            Update::Outcome(outcome) => self.outcome(log, outcome),
            Update::Round(round) => self.keep_round(round, log.node),
            Update::Spec { hash, spec, blob } => {
                self.blobs.extend(blob.map(|blob| (hash, blob)));
                self.index.knows(&spec, hash);
                self.specs.insert(hash, spec);
                let apart: Vec<_> = self.apart.keys().copied().collect();
                let waiting: Vec<_> = self.index.of_spec(&hash).copied().collect();
                apart.iter().chain(&waiting).for_each(|job| self.merge_versions(job));
                Touched::Spec(hash)
            }
            Update::Intent { job, .. } if self.buried.contains(&job) => Touched::Nothing,
            Update::Intent { job, intent } => {
                self.intend(job, intent);
                Touched::Job(job)
            }
            Update::Removal(removal) => {
                let touched = self.remove(removal);
                self.count_nodes();
                touched
            }
            Update::Buried(jobs) => self.bury(jobs),
            Update::Object(id, update) => self.update_object(id, update),
            Update::Forgotten(jobs) => {
                self.buried.remove_all(&jobs);
                Touched::Nothing
            }
        }
    }

    fn intend(&mut self, job: JobId, intent: JobIntent) {
        let runs = |intent: &JobIntent| Some(intent.generation()?.spec);
        let before = self.jobs.get(&job);
        self.index.runs(job, before.and_then(runs), runs(&intent));
        let gone = before
            .into_iter()
            .flat_map(|it| &it.generations)
            .filter(|old| !intent.generations.contains(old));
        let mut gone: BTreeSet<_> = gone.map(|generation| generation.spec).collect();
        self.jobs.insert(job, intent);
        if !gone.is_empty() {
            for claim in self.claims.values().flat_map(BTreeMap::values) {
                gone.remove(&claim.generation.spec);
            }
            self.forget_specs(gone);
        }
        self.merge_versions(&job);
    }

    /// Says what counts of a job, where that is not one version.
    fn merge_versions(&mut self, job: &JobId) {
        let versions = self.jobs.get(job).into_iter().flat_map(JobIntent::latest);
        let versions: Vec<_> = versions.map(|it| self.specs.get(&it.spec)).collect();
        if let [greater, others @ ..] = versions.as_slice()
            && !others.is_empty()
        {
            let apart = greater.map(|spec| Apart::of(spec, others.iter().copied().flatten()));
            self.apart.insert(*job, apart);
        } else {
            self.apart.remove(job);
        }
        self.count_nodes_for(job);
        self.progress.forget(job);
        self.note_progress(job);
        let is_live = self.jobs.get(job).is_some_and(JobIntent::is_live);
        let spec = self.spec_of(job).map(|(_, spec)| spec);
        let is_quota = spec.is_some_and(|it| it.quota.is_some());
        let is_service = is_live && !is_quota && spec.is_some_and(|it| it.kind == JobKind::Service);
        let joins = |it: &JobSpec| it.groups.iter().any(|group| group.joins().is_some());
        let joins = is_live && spec.is_some_and(joins);
        let avoids = is_live && self.avoided_by(job).next().is_some();
        for (all, is_one) in [
            (&mut self.avoiding, avoids),
            (&mut self.quotas, is_quota),
            (&mut self.services, is_service),
            (&mut self.joining, joins),
        ] {
            if is_one {
                all.insert(*job)
            } else {
                all.remove(job)
            };
        }
    }

    /// Says how many copies a job has, where that is one on each node.
    fn count_nodes_for(&mut self, job: &JobId) {
        self.global.remove(job);
        if let Some((_, spec)) = self.spec_of(job).filter(|(_, spec)| spec.global) {
            self.global.insert(*job, self.on_each_node(spec));
        }
    }

    /// The spec with a copy for each node that may run it; one where there is none, for people to
    /// be told why.
    fn on_each_node(&self, spec: &JobSpec) -> JobSpec {
        let mut spec = spec.clone();
        for group in &mut spec.groups {
            let count = self.nodes().filter(|(id, card)| group.may_be_on(id, card)).count().max(1);
            group.count = u32::try_from(count).unwrap_or(u32::MAX);
        }
        spec
    }

    /// There are others now, or something else is said of them.
    fn count_nodes(&mut self) {
        let jobs: Vec<_> = self.global.keys().copied().collect();
        jobs.iter().for_each(|job| self.count_nodes_for(job));
    }

    /// The services with a copy on each node.
    pub fn global_jobs(&self) -> impl Iterator<Item = &JobId> {
        self.global.keys()
    }

    /// Of these jobs nothing is left but that they were removed, and who may run them still.
    fn bury(&mut self, jobs: Vec<JobId>) -> Touched {
        let gone: Vec<_> = jobs.into_iter().filter(|job| !self.buried.contains(job)).collect();
        if gone.is_empty() {
            return Touched::Nothing;
        }
        self.buried.extend(gone.iter().copied());
        let mut specs = BTreeSet::new();
        for job in &gone {
            let intent = self.jobs.remove(job).unwrap_or_default();
            self.apart.remove(job);
            self.global.remove(job);
            self.rounds.remove(job);
            self.progress.forget(job);
            self.quotas.remove(job);
            self.services.remove(job);
            self.joining.remove(job);
            self.avoiding.remove(job);
            self.index.runs(*job, intent.generation().map(|last| last.spec), None);
            specs.extend(intent.generations.iter().map(|generation| generation.spec));
        }
        self.outcomes.retain(|slot, _| !self.buried.contains(&slot.job));
        self.forget_specs(specs);
        Touched::Buried(gone)
    }

    /// Drops those of these specs that no job names.
    fn forget_specs(&mut self, mut specs: BTreeSet<ContentHash>) {
        for generation in self.jobs.values().flat_map(|intent| &intent.generations) {
            specs.remove(&generation.spec);
        }
        for hash in &specs {
            self.blobs.remove(hash);
            if let Some(spec) = self.specs.remove(hash) {
                self.index.forgets(&spec, hash);
            }
        }
    }

    fn remove(&mut self, removal: Removal) -> Touched {
        if !self.removals.insert(removal) {
            return Touched::Nothing;
        }
        let is_out =
            |entry: &NodeEntry| self.removals.standing(&entry.card.chain) != Standing::Good;
        let nodes = self.nodes.iter().filter(|(_, entry)| is_out(entry));
        let out: BTreeSet<_> = nodes.map(|(node, _)| *node).collect();
        let gone = out.difference(&self.out).copied().collect();
        let back = self.out.difference(&out).copied().collect();
        self.out = out;
        Touched::Members { gone, back }
    }

    /// A node showed another proof of its membership.
    fn recount(&mut self, node: &NodeId) {
        if self.standing_of(node) == Standing::Good {
            self.out.remove(node);
        } else {
            self.out.insert(*node);
        }
    }

    fn is_current(&self, log: &LogId) -> bool {
        self.nodes.get(&log.node).is_none_or(|entry| entry.log <= *log)
    }

    fn open(&mut self, log: LogId, card: NodeCard, holdings: Vec<Claim>) -> Touched {
        if !self.is_current(&log) {
            return Touched::Nothing;
        }
        let mut touched = BTreeSet::new();
        self.claims.retain(|slot, by_node| {
            if by_node.remove(&log.node).is_some() {
                touched.insert(slot.job);
            }
            !by_node.is_empty()
        });
        for claim in holdings {
            touched.insert(claim.slot.job);
            self.claims.entry(claim.slot.clone()).or_default().insert(log.node, claim);
        }
        Arc::make_mut(&mut self.nodes).insert(log.node, NodeEntry { card, log });
        self.recount(&log.node);
        Touched::Node(log.node, touched)
    }

    fn claim(&mut self, log: LogId, claim: Claim) -> Touched {
        if !self.is_current(&log) {
            return Touched::Nothing;
        }
        let job = claim.slot.job;
        self.claims.entry(claim.slot.clone()).or_default().insert(log.node, claim);
        Touched::Job(job)
    }

    fn outcome(&mut self, log: LogId, outcome: Outcome) -> Touched {
        let (slot, job) = (outcome.slot.clone(), outcome.slot.job);
        // An older log says nothing of what a newer one holds, whichever came first.
        if self.is_current(&log)
            && let Some(by_node) = self.claims.get_mut(&slot)
        {
            if by_node.get(&log.node).is_some_and(|claim| claim.epoch == outcome.epoch) {
                by_node.remove(&log.node);
            }
            if by_node.is_empty() {
                self.claims.remove(&slot);
            }
        }
        if !self.buried.contains(&job) {
            self.outcomes.entry(slot).or_default().insert(outcome.rank(log.node), outcome);
            self.note_progress(&job);
        }
        Touched::Job(job)
    }

    /// Every job anybody submitted, but for those that were removed a while ago.
    pub fn jobs(&self) -> impl ExactSizeIterator<Item = (&JobId, &JobIntent)> {
        self.jobs.iter()
    }

    /// The jobs that are to run a spec.
    pub fn jobs_of_spec(&self, spec: &ContentHash) -> impl Iterator<Item = &JobId> {
        self.index.of_spec(spec)
    }

    /// The jobs of a name, in all namespaces.
    pub fn jobs_named(&self, name: &str) -> impl Iterator<Item = &JobId> {
        self.index.named(name)
    }

    /// One job's intent.
    pub fn job(&self, job: &JobId) -> Option<&JobIntent> {
        self.jobs.get(job).or_else(|| self.buried.contains(job).then_some(&BURIED))
    }

    /// The spec that is wanted of a job, once it is known here. Where the job was changed apart,
    /// with as many copies as all ask for.
    pub fn spec_of(&self, job: &JobId) -> Option<(Generation, &JobSpec)> {
        let generation = self.jobs.get(job)?.generation()?;
        let apart = || self.apart.get(job).and_then(Option::as_ref).map(|apart| &apart.spec);
        let merged = self.global.get(job).or_else(apart);
        let spec = merged.or_else(|| self.specs.get(&generation.spec));
        spec.map(|spec| (generation, spec))
    }

    /// The services that are wanted, with their specs.
    pub fn services(&self) -> impl Iterator<Item = (&JobId, &JobSpec)> {
        self.services.iter().filter_map(|job| Some((job, self.spec_of(job)?.1)))
    }

    /// The jobs whose copies share the network of those of a job.
    pub fn joining<'a>(
        &'a self,
        to: &'a JobSpec,
    ) -> impl Iterator<Item = (&'a JobId, &'a JobSpec)> {
        let all = self.joining.iter().filter_map(|job| Some((job, self.spec_of(job)?.1)));
        let is_one = |it: &JobSpec| it.groups.iter().any(|it| it.joins() == Some(&to.name));
        all.filter(move |(_, it)| it.namespace == to.namespace && is_one(it))
    }

    /// Whether some job shares no node with one of that name.
    pub fn is_avoided(&self, name: &str) -> bool {
        self.avoiding.iter().any(|job| self.avoided_by(job).any(|it| it == name))
    }

    fn avoided_by(&self, job: &JobId) -> impl Iterator<Item = &String> {
        let versions = self.jobs.get(job).into_iter().flat_map(|intent| &intent.generations);
        let specs = versions.filter_map(|it| self.specs.get(&it.spec));
        specs.flat_map(|spec| &spec.groups).flat_map(|group| &group.avoid)
    }

    /// Whether the job has concurrent changes.
    pub fn is_disputed(&self, job: &JobId) -> bool {
        self.apart.contains_key(job)
    }

    pub fn disputed_jobs(&self) -> impl Iterator<Item = (&JobId, &JobIntent)> {
        self.apart.keys().filter_map(|job| self.jobs.get_key_value(job))
    }

    /// Whether what is written as a job is a quota.
    pub fn is_quota(&self, job: &JobId) -> bool {
        self.quotas.contains(job)
    }

    /// Claimed slots that not all who changed a job apart want: their copies go on until somebody
    /// settles it.
    pub fn unsettled(&self, job: &JobId) -> impl Iterator<Item = &SlotId> {
        let apart = self.apart.get(job).and_then(Option::as_ref);
        let groups = apart.into_iter().flat_map(|apart| {
            apart.spec.groups.iter().map(|group| (group, apart.most(&group.name)))
        });
        groups.flat_map(|(group, most)| {
            let slot = |index| SlotId { job: *job, group: group.name.clone(), index };
            let claimed = self.claims.range(slot(0)..=slot(most)).map(|(slot, _)| slot);
            claimed.filter(|slot| !group.has_index(slot.index))
        })
    }

    /// A spec by its hash.
    pub fn spec(&self, hash: &ContentHash) -> Option<&JobSpec> {
        self.specs.get(hash)
    }

    /// The bytes that have this hash.
    pub fn spec_blob(&self, hash: &ContentHash) -> Option<Vec<u8>> {
        self.blobs.get(hash).cloned().or_else(|| Some(self.spec(hash)?.to_blob().ok()?.1))
    }

    /// Every member that ever opened a log.
    pub fn nodes(&self) -> impl Iterator<Item = (&NodeId, &NodeCard)> {
        let nodes = self.nodes.iter().filter(|(id, _)| !self.is_out(id));
        nodes.map(|(id, entry)| (id, &entry.card))
    }

    /// An empty table with room for every node that is known.
    pub fn by_node<T>(&self) -> ByNode<T> {
        self.nodes.filter_map(|_| None)
    }

    /// Every node that opened a log and is no member any more.
    pub fn former_nodes(&self) -> impl Iterator<Item = (&NodeId, &NodeCard)> {
        self.out.iter().filter_map(|id| Some((id, self.node(id)?)))
    }

    /// One node's card, whether it is still a member or not.
    pub fn node(&self, node: &NodeId) -> Option<&NodeCard> {
        self.nodes.get(node).map(|entry| &entry.card)
    }

    /// The last log that a node opened.
    pub fn log_of(&self, node: &NodeId) -> Option<LogId> {
        self.nodes.get(node).map(|entry| entry.log)
    }

    /// Whether `node` was a member and is none any more.
    pub fn is_out(&self, node: &NodeId) -> bool {
        self.out.contains(node)
    }

    /// What removals leave of the membership of `node`; good where nothing is known of it.
    pub fn standing_of(&self, node: &NodeId) -> Standing<'_> {
        match self.nodes.get(node) {
            Some(entry) => self.removals.standing(&entry.card.chain),
            None => self.removals.of(node).map_or(Standing::Good, Standing::Removed),
        }
    }

    /// All removals.
    pub fn removals(&self) -> &Removals {
        &self.removals
    }

    /// All claims for a slot, with their claimants: those of members.
    pub fn claims(&self, slot: &SlotId) -> impl Iterator<Item = (&NodeId, &Claim)> {
        self.claims.get(slot).into_iter().flatten().filter(|(node, _)| !self.is_out(node))
    }

    /// The same for all slots of a group.
    pub fn claims_in(
        &self,
        job: JobId,
        group: &GroupName,
    ) -> impl Iterator<Item = (&NodeId, &Claim)> {
        let slot = |index| SlotId { job, group: group.clone(), index };
        let all = self.claims.range(slot(0)..=slot(u32::MAX)).flat_map(|(_, claims)| claims);
        all.filter(|(node, _)| !self.is_out(node))
    }

    /// All claims of members for all slots.
    pub fn all_claims(&self) -> impl Iterator<Item = (&NodeId, &Claim)> {
        self.claims.values().flatten().filter(|(node, _)| !self.is_out(node))
    }

    /// All claims that `node` holds, member or not.
    pub fn holdings(&self, node: &NodeId) -> Vec<Claim> {
        self.held_by(node).cloned().collect()
    }

    /// The same, without copying them.
    pub fn held_by(&self, node: &NodeId) -> impl Iterator<Item = &Claim> {
        self.claims.values().filter_map(move |by_node| by_node.get(node))
    }

    /// All outcomes of a slot, worst rank first.
    pub fn outcomes(&self, slot: &SlotId) -> impl Iterator<Item = (&ClaimRank, &Outcome)> {
        self.outcomes.get(slot).into_iter().flat_map(Endings::iter)
    }

    /// All outcomes of all slots.
    pub fn all_outcomes(&self) -> impl Iterator<Item = (&ClaimRank, &Outcome)> {
        self.outcomes.values().flat_map(Endings::iter)
    }

    /// The greatest epoch counter that anybody used for a slot.
    pub fn epoch_counter(&self, slot: &SlotId) -> u64 {
        self.epochs(slot).map(|epoch| epoch.counter).max().unwrap_or(0)
    }

    /// The epochs of all claims for a slot that are known, those of former members too: a higher one
    /// outranks them, and they may be back.
    pub fn epochs(&self, slot: &SlotId) -> impl Iterator<Item = Epoch> {
        self.ranks(slot).map(|rank| rank.epoch)
    }

    /// The ranks of the same claims.
    pub fn ranks(&self, slot: &SlotId) -> impl Iterator<Item = ClaimRank> {
        let claims = self.claims.get(slot).into_iter().flatten().map(|(node, it)| it.rank(*node));
        claims.chain(self.outcomes(slot).map(|(rank, _)| *rank))
    }

    /// Whether no generation from that one on, of those that are known, has scaled a slot away.
    pub fn is_wanted_since(&self, slot: &SlotId, since: Generation) -> bool {
        let all = self.job(&slot.job).into_iter().flat_map(|it| it.generations.range(since..));
        let specs = all.filter_map(|it| self.spec(&it.spec)).filter(|it| !it.global);
        specs.filter_map(|it| it.group(&slot.group)).all(|group| group.has_index(slot.index))
    }

    /// Whether a claim of this generation may still be wanted. Of a service an older one is until
    /// its turn in an update comes, which those know who know who is alive.
    pub fn is_wanted(&self, slot: &SlotId, generation: &Generation) -> bool {
        // Intent and spec may come after the claim: not knowing is not a reason to stop.
        let is_live = self.job(&slot.job).is_none_or(JobIntent::is_live);
        let Some((current, spec)) = self.spec_of(&slot.job).filter(|_| is_live) else {
            return is_live;
        };
        let is_service = spec.kind == JobKind::Service;
        let is_nowhere = |it: &GroupSpec| !self.nodes().any(|(id, card)| it.may_be_on(id, card));
        let has_slot = match self.apart.get(&slot.job) {
            // No copy goes for an update that no node is allowed to run.
            _ if spec.global && spec.group(&slot.group).is_some_and(is_nowhere) => true,
            Some(Some(apart)) if !spec.global => {
                (1..=apart.most(&slot.group)).contains(&slot.index)
            }
            _ => spec.group(&slot.group).is_some_and(|group| group.has_index(slot.index)),
        };
        has_slot && (is_service || (current == *generation && !self.succeeded(slot, generation)))
    }
}

#[cfg(test)]
mod tests;
