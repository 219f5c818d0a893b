//! Plans the replacement of a dead node: what it had, where that goes, and from which backup.

use std::collections::{BTreeMap, BTreeSet};

use gossip_core::container::{Use, is_guarded};
use gossip_core::fact::NodeCard;
use gossip_core::id::NodeId;

use gossip_core::resources::show_bytes;
use gossip_core::spec::{JobKind, JobSpec};
use gossip_core::volume::{CopyState, Creator, VolumeCopy};

use starling_api::types::Complaint;
use starling_api::volumes::backups::{LastBackup, ReplaceReport, ReplacedData};
use starling_api::volumes::{CopyRole, CopyView, VolumeView};

use super::{available, copy_command};
use crate::backups::inventory::paths::is_vital;
use crate::backups::inventory::{self, overlap};
use crate::backups::manifest::architecture;
use crate::backups::manifest::{DataId, Item, Job, Manifest, Node, Outcome, Source, name_of};
use crate::backups::moves::Record;
use crate::backups::node_map::{Mismatch, NodeMap};
use crate::backups::repository::{Backup, Quality};
use crate::backups::restore_jobs::{missing_path, relocate};
use crate::error::ServiceError;
use crate::host::usage::FULL_BELOW_BYTES;
use crate::peer::members::find;
use crate::store::Reader;
use crate::store::layouts::moved_path;

pub(super) struct Replacement {
    pub(super) old: NodeId,
    pub(super) new: NodeId,
    pub(super) record: Record,
    /// The old node, its data, and the jobs that are tied to it.
    pub(super) manifest: Manifest,
    pub(super) nodes: NodeMap,

    sources: BTreeMap<DataId, LastBackup>,
    /// Data that no step restores.
    lost: Vec<String>,
    notices: Vec<String>,
}

fn refusal(code: &str, message: String, hint: impl Into<String>) -> ServiceError {
    ServiceError::conflict(Complaint::new(code, message).hint(hint))
}

fn view_of<'a>(volumes: &'a [VolumeView], copy: &VolumeCopy) -> Option<&'a VolumeView> {
    let (namespace, name) = name_of(copy);
    volumes.iter().find(|volume| volume.namespace == namespace && volume.name == name)
}

/// Whether a global job writes the path, and no job that leaves `old` mounts a part of it.
fn is_per_node(jobs: &[Job], old: NodeId, path: &str) -> bool {
    let writes = |job: &Job| job.spec.written_paths().any(|other| other == path);
    let needs = |job: &Job| {
        job.nodes.contains(&old) && job.spec.binds().any(|(other, _)| overlap(path, other))
    };
    jobs.iter().any(|job| job.spec.global && writes(job))
        && !jobs.iter().any(|job| !job.spec.global && needs(job))
}

/// The new machine may have the old one's name. A node that is up is never the one that is meant.
pub(super) fn find_old(
    Reader { core, now, .. }: Reader<'_>,
    text: &str,
) -> Result<NodeId, ServiceError> {
    let state = core.state();
    let lost = Vec::from_iter(
        state.nodes().filter(|(node, card)| card.name == text && core.is_lost(node)),
    );
    let mut begun = state.former_nodes().filter(|(node, card)| {
        card.name == text && state.version_of(&Record::object(node)).is_some()
    });
    let old = match (&lost[..], begun.next().filter(|_| begun.next().is_none())) {
        ([(node, _)], _) => **node,
        ([], Some((node, _))) => *node,
        _ => find(core, now.moment, text)?.id,
    };
    let has_begun =
        state.value(&Record::object(&old)).is_some_and(|record: Record| record.is_binding());
    if old == core.me() || !(core.is_lost(&old) || state.is_out(&old) || has_begun) {
        let hint = format!("`starling node drain {text} --move-volumes` moves its current data");
        return Err(refusal("node_alive", format!("{text} is not lost"), hint));
    }
    if core.is_isolated() {
        return Err(refusal(
            "isolated",
            "this node has lost all of its peers at once".to_owned(),
            "check its link; if they are really gone, try again in a minute",
        ));
    }
    Ok(old)
}

impl Replacement {
    /// `history` has the newest backup first.
    pub(super) fn plan(
        reader: Reader<'_>,
        old: NodeId,
        new: Option<&str>,
        history: &[Backup],
    ) -> Result<Self, ServiceError> {
        let (core, state) = (reader.core, reader.core.state());
        let (card, volumes) = (state.node(&old).ok_or(crate::error::Gone)?, core.volume_views());
        let (mut manifest, _) = inventory::take(reader, &[]);

        manifest.nodes = [(old, Node::of(card, architecture(core, &old)))].into();
        manifest
            .items
            .retain(|item| item.node == old && matches!(item.source, Source::Path { .. }));
        let cards = state.nodes().map(|(node, card)| (*node, card.clone())).collect();
        let mut plan = Self {
            record: state.value(&Record::object(&old)).unwrap_or_default(),
            nodes: NodeMap::replacing(old, old, cards),
            new: old,
            old,
            manifest,

            sources: BTreeMap::new(),
            lost: Vec::new(),
            notices: Vec::new(),
        };
        plan.add_volumes(reader, card, &volumes);
        plan.add_saved_paths(history);
        plan.skip_moved_paths(reader);
        plan.add_backups(history);
        plan.choose_new(reader, new, &volumes)?;
        plan.nodes = NodeMap::replacing(old, plan.new, plan.nodes.cards);

        plan.spare_used_paths();
        plan.select_jobs();
        Ok(plan)
    }

    fn add_volumes(&mut self, reader: Reader<'_>, card: &NodeCard, volumes: &[VolumeView]) {
        let last_copies = starling_api::volumes::given_up_with(self.old, volumes);
        for copy in card.volumes.values() {
            let (view, (namespace, name)) = (view_of(volumes, copy), name_of(copy));
            let source = Source::Volume {
                copy: VolumeCopy { converting: false, ..copy.clone() }.into(),
                replication: None,
            };
            let settings = reader.core.state().volume_settings(&namespace, &name);
            let others = || {
                view.into_iter()
                    .flat_map(|view| &view.copies)
                    .filter(|other| other.node_id != self.old)
            };
            let twin = others().find(|other| other.key() == copy.id && other.is_needed());
            let is_done = twin.map_or(self.record.copies.contains(&copy.id), |twin| {
                twin.state != CopyRole::Missing
            });
            let is_successor = |other: &CopyView| {
                other.key() != copy.id
                    && other.is_needed()
                    && !other.per_node
                    && !other.replicas.is_disjoint(&copy.replicas)
            };
            if copy.mirror.is_some() {
                let has_failed_over = others()
                    .any(|other| other.mirror.as_ref().is_some_and(|mirror| mirror.mounted));
                self.lost.extend(
                    last_copies
                        .contains(&source.name())
                        .then(|| format!("the latest writes to {source}")),
                );
                self.notices.extend((view.is_some() && !has_failed_over).then(|| {
                    format!(
                        "the replicated {source} has no primary; see `starling volume inspect {}`",
                        source.name()
                    )
                }));
            } else if is_done
                || copy.replicas.is_empty()
                || !(copy.state.is_usable() || matches!(copy.state, CopyState::Frozen(_)))
                || settings.is_some_and(|settings| settings.cache)
            {
                continue;
            } else if copy.creator == Creator::EachNode
                || others().any(is_successor)
                || settings.is_some_and(|settings| settings.abandoned.contains(&copy.id))
            {
                let command = copy_command(None, &source.name(), &card.name);
                self.notices.push(format!(
                    "tasks use another copy of {source}; `{command}` restores this one"
                ));
            } else {
                self.manifest.items.push(Item {
                    node: self.old,
                    source,
                    outcome: Outcome::Planned,
                });
            }
        }
    }

    fn add_saved_paths(&mut self, history: &[Backup]) {
        // The inventory leaves out what a job can do without once its node is lost.
        let is_saved_path = |item: &&Item| {
            item.node == self.old
                && item.content().is_some()
                && matches!(item.source, Source::Path { .. })
        };
        let last =
            history.iter().find(|backup| backup.items().iter().any(|item| is_saved_path(&item)));
        for item in last.into_iter().flat_map(Backup::items).filter(is_saved_path) {
            let name = item.source.name();
            // What is below a vital path is restored apart from it.
            let is_new = |known: &Item| {
                let known = known.source.name();
                !overlap(&known, &name) || (known != name && (is_vital(&known) || is_vital(&name)))
            };
            if self.manifest.items.iter().all(is_new) {
                self.manifest.items.push(Item { outcome: Outcome::Planned, ..item.clone() });
            }
        }
    }

    /// A backup from before `--copies` has outdated data for these, and their live data has failed over.
    fn skip_moved_paths(&mut self, reader: Reader<'_>) {
        self.manifest.items.retain(|item| {
            let Source::Path { path, is_definition: false, .. } = &item.source else { return true };
            let Some(project) = moved_path(reader, Some(self.old), path) else { return true };
            self.notices.push(format!(
                "{path} is not restored, because the volume of the project {} has its live data",
                project.name
            ));
            false
        });
    }

    fn add_backups(&mut self, history: &[Backup]) {
        for item in &mut self.manifest.items {
            let id = item.data_id();
            let saved = history.iter().filter_map(|backup| {
                let own = backup.items().iter().find(|other| other.data_id() == id)?;
                Some((
                    backup.quality(own) == Some(Quality::Damaged),
                    &backup.summary,
                    own.content()?,
                ))
            });
            let skipped = saved.clone().take_while(|(is_damaged, ..)| *is_damaged);
            self.lost.extend(skipped.map(|(_, backup, _)| {
                format!("{} as of the damaged backup {}", item.source, backup.id)
            }));
            let Some(((_, backup, content), id)) =
                saved.clone().find(|(is_damaged, ..)| !is_damaged).zip(id.clone())
            else {
                continue;
            };
            self.notices.extend(content.defect.iter().map(|why| format!("{}: {why}", item.source)));
            self.sources.insert(id, LastBackup { id: backup.id.clone(), time: backup.time });
            item.outcome = Outcome::Saved(content.clone());
        }
    }

    fn choose_new(
        &mut self,
        Reader { core, now, .. }: Reader<'_>,
        named: Option<&str>,
        volumes: &[VolumeView],
    ) -> Result<(), ServiceError> {
        let mut cards = available(core);
        cards.remove(&self.old);
        let by_name = |text: &str| {
            Some(Vec::from_iter(cards.iter().filter(|(_, card)| card.name == text)))
                .filter(|all| all.len() == 1)
                .map(|all| *all[0].0)
        };
        let named = named
            .map(|text| {
                by_name(text).map_or_else(|| find(core, now.moment, text).map(|view| view.id), Ok)
            })
            .transpose()?;
        let begun = self.record.new.filter(|node| !core.state().is_out(node));
        if let Some((begun, _)) =
            begun.zip(named).filter(|(begun, named)| begun != named && self.record.is_binding())
        {
            return Err(refusal(
                "changed_before",
                format!("{} has already taken its place", core.node_name(&begun)),
                "repeat the command without a new node; `starling backup restore --volume NAME --as NAME --node NODE` puts data elsewhere",
            ));
        }
        let saved = self
            .manifest
            .items
            .iter()
            .filter(|item| item.content().is_some() && !self.record.has_moved_jobs)
            .map(|item| item.source.name());
        let guarded =
            saved.into_iter().find(|name| name.starts_with('/') && is_guarded(name, Use::Write));
        let may_have_paths =
            |node: &NodeId| guarded.is_none() || *node == core.me() || cards[node].trusts_jobs;
        let of_volumes =
            self.manifest.items.iter().filter(|item| matches!(item.source, Source::Volume { .. }));
        let (needed, views) = (
            of_volumes.filter_map(Item::content).map(|content| content.bytes).sum::<u64>(),
            core.node_views(now.moment),
        );
        let free = |node: &NodeId| {
            Some(views.iter().find(|view| view.id == *node)?.details.as_ref()?.disk?.free)
        };
        let is_too_small =
            |node: &NodeId| free(node).is_some_and(|free| free < needed + FULL_BELOW_BYTES);
        let mismatch =
            |node: &NodeId| Mismatch::of(&self.manifest, &self.old, architecture(core, node));
        let (wanted, mut order) = (named.or(begun), Vec::from_iter(cards.keys().copied()));
        order.sort_by_key(|node| {
            let (card, is_unfit) = (&cards[node], core.node_conditions(node).next().is_some());
            let plain = card.volumes.values().filter(|copy| copy.mirror.is_none()).count();
            let suits = (
                self.rival_copy(node, volumes).is_some() || is_too_small(node),
                !may_have_paths(node),
                mismatch(node),
                card.witness || card.cordoned,
                is_unfit,
                card.name != self.manifest.node_name(&self.old),
            );
            (
                Some(*node) != wanted,
                suits,
                plain + core.state().held_by(node).count(),
                *node != core.me(),
            )
        });
        self.new = wanted.or(order.first().copied()).unwrap_or(core.me());
        let name = core.node_name(&self.new);
        if !cards.contains_key(&self.new) {
            return Err(refusal(
                "unreachable_node",
                format!("{name} cannot take over"),
                "choose a node that is reachable, upgraded and not cordoned",
            ));
        }
        if let Some(volume) = self.rival_copy(&self.new, volumes) {
            return Err(refusal(
                "no_node",
                format!("{name} has another replica's copy of {volume}"),
                "choose a node without one, or join a new node first",
            ));
        }
        if is_too_small(&self.new) && !self.record.is_binding() {
            return Err(refusal(
                "no_space",
                format!("{name} has no space for {} of volumes", show_bytes(needed)),
                "free some there, or choose another node",
            ));
        }
        if let Some(path) = guarded.as_ref().filter(|_| !may_have_paths(&self.new)) {
            return Err(crate::jobs::grants::denial("the restore", path, &name));
        }
        self.notices.extend(mismatch(&self.new).map(|mismatch| mismatch.notice(&name)));
        if self.record.new.replace(self.new) != Some(self.new) && !self.record.has_moved_jobs {
            self.record.paths.clear();
        }
        Ok(())
    }

    /// A node holds one copy of a volume, so another replica's copy can be in the way.
    fn rival_copy(&self, node: &NodeId, volumes: &[VolumeView]) -> Option<&Source> {
        // The empty copy of a job that only reads gives way.
        let is_written = |other: &CopyView| {
            self.nodes.cards[node].volumes.get(&other.directory).is_none_or(|own| !own.unwritten)
        };
        self.manifest.items.iter().map(|item| &item.source).find(|source| {
            let Source::Volume { copy, .. } = source else { return false };
            let mut others = view_of(volumes, copy).into_iter().flat_map(|view| &view.copies);
            others.any(|other| {
                other.node_id == *node
                    && other.key() != copy.id
                    && other.is_needed()
                    && is_written(other)
            })
        })
    }

    /// A job on the new node may have its own data at the same path.
    fn spare_used_paths(&mut self) {
        let old = self.manifest.node_name(&self.old).to_owned();
        let Manifest { jobs, items, .. } = &mut self.manifest;
        let there = jobs.iter().filter(|job| job.nodes.contains(&self.new));
        let used = Vec::from_iter(there.flat_map(|job| job.spec.written_paths()));
        items.retain_mut(|item| {
            let Source::Path { path, .. } = &item.source else { return true };
            if self.record.paths.contains_key(path)
                || !used.iter().any(|other| overlap(path, other))
            {
                return true;
            }
            let backup = item.data_id().and_then(|id| self.sources.get(&id));
            let mut notice = format!("a job has its own {path} on the new node");
            if let Some(LastBackup { id, .. }) = backup {
                let command = copy_command(Some(id), path, &old);
                notice += &format!("; `{command}` restores that of {old}");
                if is_per_node(jobs, self.old, path) {
                    self.notices.push(notice);
                    return false;
                }
                notice += ", or choose another node";
            }
            self.notices.push(notice);
            item.outcome = Outcome::Omitted(String::new());
            true
        });
    }

    fn select_jobs(&mut self) {
        let mut jobs = std::mem::take(&mut self.manifest.jobs);
        for job in &mut jobs {
            // The inventory does not list a removed node.
            job.nodes.extend(
                job.spec
                    .groups
                    .iter()
                    .filter_map(|group| group.pinned_node())
                    .filter(|node| *node == self.old),
            );
        }
        jobs.retain(|job| {
            let can_start = !job.is_over
                || job.spec.kind == JobKind::Service
                || job.spec.schedule.is_some()
                || job.spec.project().is_some()
                || self.record.stopped.contains(&job.last);
            let runs_elsewhere =
                !job.is_over && !job.nodes.is_empty() && !job.nodes.contains(&self.old);
            let is_stranded = !job.is_over
                && (self.lacking(job).is_some()
                    || (job.spec.runs_once()
                        && job.spec.project_service().is_some()
                        && job.nodes == [self.old].into()));
            !self.record.has_moved_jobs
                && can_start
                && !runs_elsewhere
                && (is_stranded
                    || self.record.stopped.contains(&job.last)
                    || self.moved(job) != job.spec.as_asked())
        });
        let lacking = BTreeSet::from_iter(jobs.iter().filter_map(|job| self.lacking(job)));
        self.lost.extend(
            lacking
                .into_iter()
                .filter(|path| self.manifest.items.iter().all(|item| item.source.name() != *path)),
        );
        self.manifest.jobs = jobs;
    }

    pub(super) fn moved(&self, job: &Job) -> JobSpec {
        let mut spec = job.spec.as_asked();
        relocate(&self.manifest, &self.nodes, job, &mut spec);
        spec
    }

    /// A path of the old node without which the job must not start.
    pub(super) fn lacking(&self, job: &Job) -> Option<String> {
        missing_path(&self.manifest, job)
            .filter(|_| job.nodes == [self.old].into() && !job.spec.global)
    }

    pub(super) fn report(&self) -> ReplaceReport {
        let new = self.nodes.name(&self.old).to_owned();
        let open = self.manifest.items.iter().filter(|item| {
            !(self.record.has_moved_jobs && matches!(item.source, Source::Path { .. }))
        });
        let data = open.map(|item| {
            let saved = item.data_id().and_then(|id| self.sources.get(&id).cloned());
            let (backup, unused_backup) =
                if item.content().is_some() { (saved, None) } else { (None, saved) };
            ReplacedData { name: item.source.name(), backup, unused_backup }
        });
        let lost = self.lost.iter().cloned().map(ReplacedData::lost);
        ReplaceReport {
            old: self.manifest.node_name(&self.old).to_owned(),
            data: data.chain(lost).collect(),
            jobs: self.manifest.jobs.iter().map(|job| job.spec.reference()).collect(),
            notices: self.notices.clone(),
            new,
        }
    }
}
