//! Adds the data at risk to the core's view of a node's loss, and reports projects that cannot fail over.

use std::collections::BTreeSet;

use gossip_core::id::NodeId;
use gossip_core::moment::WallTime;
use gossip_core::spec::{JobSpec, reference};
use starling_api::types::impact::{Impact, ImpactQuery, JobImpact, LostData, NodeImpact, Verdict};
use starling_api::volumes::backups::BackupStatus;
use starling_core::Core;
use starling_core::problems::{Code, Condition, PLANNED_WORK};
use starling_core::view::Ended;
use starling_core::view::impact::Planned;

use super::Projects;
use super::inventory::ProjectName;
use crate::access::Principal;
use crate::error::ServiceError;
use crate::host::paths::is_provided;
use crate::jobs::host_needs;
use crate::store::Reader;

/// Reads the status of the backups, which are not below this module.
pub(crate) type Backups = fn(&Core, WallTime) -> BackupStatus;

pub(super) fn of_jobs(core: &Core, only: Option<NodeId>, planned: &Planned) -> Impact {
    let nodes = core.state().nodes().filter(|(node, _)| only.is_none_or(|only| only == **node));
    let mut items = Vec::from_iter(nodes.map(|(node, card)| NodeImpact {
        node: card.name.clone(),
        node_id: *node,
        jobs: core.impact(*node, planned),
        data: Vec::new(),
    }));
    items.sort_by(|one, other| one.node.cmp(&other.node));
    Impact { items }
}

/// The host paths of a node that jobs write or projects have written, each with its namespace.
pub(crate) fn written_paths(reader: Reader<'_>, node: NodeId) -> BTreeSet<(String, String)> {
    let mut all = BTreeSet::new();
    for (project, record) in ProjectName::records(reader)
        .filter(|(_, record)| record.home.as_ref().is_some_and(|home| home.node == node))
    {
        all.extend(record.data_paths.iter().map(|path| (project.namespace.clone(), path.clone())));
    }
    for job in reader.list(Ended::Hidden, |spec| spec.written_paths().next().is_some()) {
        let paths = job
            .spec
            .written_paths()
            .filter(|_| job.tasks.iter().any(|task| task.view.node == Some(node)));
        all.extend(paths.map(|path| (job.spec.namespace.clone(), path.to_owned())));
    }
    all.retain(|(_, path)| !is_provided(path));
    all
}

impl ProjectName {
    /// `None` if nothing of it runs.
    pub(super) fn verdict(&self, reader: Reader<'_>, impact: &Impact) -> Option<Verdict> {
        if self.record(reader).storage.conversion.is_some() {
            let text = "is being converted; fix: wait, or repeat `starling compose up` if its home was lost".to_owned();
            return Some(Verdict { survives: false, pending: true, text });
        }
        let is_own = |job: &JobImpact| {
            job.namespace == self.namespace && job.project.as_ref() == Some(&self.name)
        };
        impact.verdict(is_own)
    }
}

pub(crate) fn conditions(reader: Reader<'_>) -> Vec<Condition> {
    let core = reader.core;
    let facts = std::cell::LazyCell::new(|| {
        (of_jobs(core, None, &Planned::default()), core.volume_views())
    });
    let replicated =
        ProjectName::records(reader).filter(|(_, record)| record.storage.copies > Some(1));
    let condition = |project: ProjectName| {
        let (impact, volumes) = &*facts;
        let own = volumes
            .iter()
            .find(|volume| (volume.namespace.clone(), volume.name.clone()) == project.volume());
        let is_reported = own
            .and_then(|volume| volume.replication.as_ref())
            .is_some_and(|own| !own.problems.is_empty() && !own.has_immovable_jobs);
        let verdict =
            project.verdict(reader, impact).filter(|verdict| !verdict.survives && !is_reported)?;
        let name = reference(&project.namespace, &project.name);
        let lost = core
            .state()
            .nodes()
            .filter(|(node, _)| core.is_lost(node))
            .map(|(_, card)| card.name.clone());
        let condition = Condition::of_warning(
            Code::NoFailover,
            &name,
            format!("project {name} {}", verdict.text),
            "",
        )
        .in_namespace(&project.namespace)
        .in_project(Some(&project.name))
        .due_to(lost.collect());
        let is_planned =
            verdict.pending || core.state().nodes().any(|(_, card)| card.cordoned && !card.witness);
        Some(if is_planned { condition.after(PLANNED_WORK) } else { condition })
    };
    replicated.filter_map(|(project, _)| condition(project)).collect()
}

impl Projects {
    pub(crate) async fn impact(
        &self,
        principal: &Principal,
        query: ImpactQuery,
        backups: Backups,
    ) -> Result<Impact, ServiceError> {
        let (caller, planned) = (principal.clone(), self.with_answers(Planned::default()).await?);
        let read = move |reader @ Reader { core, now, .. }: Reader<'_>| {
            let only = query
                .node
                .map(|text| crate::peer::members::find(core, now.moment, &text))
                .transpose()?;
            let mut impact = of_jobs(core, only.map(|node| node.id), &planned);
            let (volumes, backups) = (core.volume_views(), backups(core, now.wall).volumes);
            let moved = crate::store::layouts::moved_volumes(reader);
            for NodeImpact { node_id, jobs, data, .. } in &mut impact.items {
                let lost = starling_api::volumes::given_up_with(*node_id, &volumes);
                for volume in volumes.iter().filter(|volume| {
                    lost.contains(&volume.reference())
                        && !moved.contains_key(&(volume.namespace.clone(), volume.name.clone()))
                }) {
                    let backup = backups.get(&volume.reference()).map(|last| last.time.0);
                    data.push(LostData {
                        kind: "volume".to_owned(),
                        namespace: volume.namespace.clone(),
                        name: volume.name.clone(),
                        backup,
                    });
                }
                for (namespace, name) in written_paths(reader, *node_id) {
                    let backup = std::path::Path::new(&name)
                        .ancestors()
                        .find_map(|saved| Some(backups.get(saved.to_str()?)?.time.0));
                    data.push(LostData { kind: "path".to_owned(), namespace, name, backup });
                }
                jobs.retain(|job| caller.sees(&job.namespace));
                data.retain(|data| caller.sees(&data.namespace));
            }
            Ok(impact)
        };
        self.agent.store.read(read).await?
    }

    /// Adds what the nodes lack now, which their cards may not say yet.
    pub(super) async fn with_answers(&self, planned: Planned) -> Result<Planned, ServiceError> {
        let groups = planned.specs.iter().flat_map(|spec| &spec.groups);
        let needs = groups.flat_map(|group| group.host_needs()).collect();
        Ok(Planned { unmet: host_needs::ask_all(&self.agent, needs).await?, ..planned })
    }

    /// For the planned jobs, and the stored ones with these references.
    pub(super) async fn verdict(
        &self,
        mut planned: Planned,
        mut names: BTreeSet<String>,
    ) -> Result<Option<Verdict>, ServiceError> {
        for spec in &mut planned.specs {
            names.insert(spec.reference());
            *spec = crate::jobs::forecast::with_image_volumes(&self.jobs, spec.clone()).await;
        }
        if names.is_empty() {
            return Ok(None);
        }
        let mut planned = self.with_answers(planned).await?;
        let judge = move |core: &Core, _| {
            planned.specs.iter_mut().for_each(|spec| assume_source_node(core, spec));
            of_jobs(core, None, &planned)
        };
        let impact = self.agent.store.look(judge).await?;
        let is_own = |job: &JobImpact| names.contains(&reference(&job.namespace, &job.name));
        Ok(impact.verdict(is_own))
    }
}

/// A new job's host paths will be those of this node.
fn assume_source_node(core: &Core, spec: &mut JobSpec) {
    let state = core.state();
    let mut namesakes = state.jobs_named(&spec.name).filter_map(|job| state.spec_of(job));
    if !spec.global && !namesakes.any(|(_, old)| old.namespace == spec.namespace) {
        let tied = spec.groups.iter_mut().filter(|group| group.has_node_paths());
        tied.for_each(|group| _ = group.source_node.get_or_insert(core.me()));
    }
}
