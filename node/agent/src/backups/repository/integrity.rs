//! Finds damage, and makes the index true again, so that the next backup saves what is missing.

use std::collections::BTreeSet;
use std::fs;
use std::process::Stdio;

use serde::Deserialize;
use starling_api::text::few;

use super::Repository;
use super::locks::Need;
use crate::backups::catalog::Catalog;
use crate::backups::manifest::Item;
use crate::backups::operation::Progress;
use crate::backups::restic_errors::Fault;
use crate::backups::{blocking, cause, failed};
use crate::error::ServiceError;
use crate::host::clock::wall_now;

const PARTS: u32 = 30;
/// Each takes out as many packs as one check reports.
const REPAIRS_MAX: u32 = 8;
/// Keeps what a repair takes out: in the repository if that is a path, or else in the data directory.
const QUARANTINE: &str = "damaged-packs";

/// How much data a check reads. Each checks the whole structure.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::backups) enum Depth {
    Structure,
    NextPart,
    All,
}

impl Repository<'_> {
    /// Returns whether no damage is known. It also reads the catalog again.
    pub(in crate::backups) async fn check(&mut self, depth: Depth) -> Result<bool, ServiceError> {
        let depth = if self.health.needs_full_read { Depth::All } else { depth };
        // Its exclusive lock would be a write, and would fail other clusters' backups.
        let mut command = self.restic.command(&["check", "--no-lock"]);
        command.args(match depth {
            Depth::Structure => None,
            Depth::NextPart => {
                Some(format!("--read-data-subset={}/{PARTS}", 1 + self.health.parts_read % PARTS))
            }
            Depth::All => Some("--read-data".to_owned()),
        });
        let (ended, catalog) = tokio::join!(
            self.restic.attempt(command, "checking the repository", self.progress),
            Catalog::read(&self.restic)
        );
        self.catalog = catalog?;
        let mut ended = ended?;
        let found = ended
            .fault
            .take_if(|fault| *fault == Fault::Damaged)
            .map(|_| "`restic check` finds errors".to_owned());
        if found.is_some() {
            tracing::warn!(errors = ended.errors.text(), "the backup repository is damaged");
        }
        let suspects = &self.health.packs | &ended.errors.packs;
        self.suspects.clone_from(&suspects);
        self.restic.output_of(ended)?;
        self.health.packs = self.corrupt(suspects).await?;
        if depth != Depth::Structure {
            (self.health.verified, self.health.needs_full_read) = (Some(wall_now()), false);
            self.health.parts_read = self.health.parts_read.wrapping_add(1);
        }
        self.unreadable =
            if found.is_some() { self.unreadable_snapshots().await? } else { Vec::new() };
        let unreadable = self.unreadable.first().map(|id| {
            format!(
                "snapshots/{id} is unreadable, and must be moved out of a remote repository by hand"
            )
        });
        let packs = self.health.packs.len();
        let own = self.read_all(self.own_history()).await;
        let lost = own
            .iter()
            .find_map(|backup| self.catalog.check_snapshots(backup.items()).err())
            .map(cause);
        self.health.damage = (packs > 0)
            .then(|| format!("{packs} of its packs have wrong content"))
            .or(unreadable)
            .or(found)
            .or(lost);
        if self.health.damage.is_none() {
            self.health.damaged.clear();
            self.health.lost.clear();
        }
        Ok(self.health.damage.is_none())
    }

    async fn unreadable_snapshots(&self) -> Result<Vec<String>, ServiceError> {
        let mut all = self.restic.list("snapshots").await?;
        // Twice, because a bad link can also make one fail.
        for _ in 0..2 {
            if all.is_empty() {
                break;
            }
            let readable = Catalog::list(&self.restic, &["--no-cache"]).await?;
            all.retain(|id| !readable.has(id));
        }
        Ok(all)
    }

    /// A bad link can also make a pack fail once.
    async fn corrupt(&self, suspects: BTreeSet<String>) -> Result<BTreeSet<String>, ServiceError> {
        let mut all = BTreeSet::new();
        let present =
            if suspects.is_empty() { Vec::new() } else { self.restic.list("packs").await? };
        for id in present.into_iter().filter(|id| suspects.contains(id)) {
            let mut command = self.restic.command(&["cat", "pack", "--no-lock", "--no-cache", &id]);
            command.stdout(Stdio::null());
            let ended = self.restic.attempt(command, "", &Progress::NONE).await?;
            if ended.fault.is_some() {
                self.restic.check_access().await?;
            }
            all.extend(
                (ended.fault.is_some() || ended.errors.mentioned == Some(Fault::Damaged))
                    .then_some(id),
            );
        }
        Ok(all)
    }

    /// Afterwards the index has only what can be read. It deletes no data.
    pub(in crate::backups) async fn repair(&mut self) -> Result<(), ServiceError> {
        for _ in 0..REPAIRS_MAX {
            let had_corrupt_packs = !self.health.packs.is_empty();
            self.repair_known().await?;
            // A disk that has damaged one pack has probably damaged more.
            if had_corrupt_packs {
                self.check(Depth::All).await?;
            }
            if self.health.packs.is_empty() {
                return self.reload().await;
            }
        }
        Err(failed("too many of its packs are damaged; configure another repository"))
    }

    async fn repair_known(&mut self) -> Result<(), ServiceError> {
        self.clear_locks(Need::Exclusive).await?;
        self.release_reserve().await;
        let can_salvage = self.restic.supports("repair", "packs").await;
        let packs = self
            .health
            .packs
            .iter()
            .filter(|_| !can_salvage)
            .map(|id| (format!("data/{id:.2}/{id}"), id.clone()));
        let snapshots = self
            .unreadable
            .iter()
            .filter(|_| self.directory().is_some())
            .map(|id| (format!("snapshots/{id}"), id.clone()));
        let files = packs.chain(snapshots).collect();
        self.quarantine(files).await?;
        self.unreadable.clear();
        let rebuild = if can_salvage { &["repair", "index"][..] } else { &["rebuild-index"] };
        let mut command = self.restic.command(rebuild);
        command.arg("--no-cache");
        self.restic.run(command, "repairing the index", self.progress).await?;
        if can_salvage && !self.health.packs.is_empty() {
            // restic writes a copy of each pack into its working directory.
            let kept = self
                .directory()
                .unwrap_or(&self.backups.agent.facts.data)
                .join(QUARANTINE)
                .join(wall_now().0.to_string());
            tokio::fs::create_dir_all(&kept).await.map_err(failed)?;
            let mut command = self.restic.command(&["repair", "packs"]);
            command.args(&self.health.packs).current_dir(kept);
            if self.restic.query(&["version"]).await?.starts_with(b"restic 0.16") {
                command.env("RESTIC_FEATURES", "repair-packs-v1");
            }
            self.restic.run(command, "salvaging the damaged packs", self.progress).await?;
        }
        self.health.packs.clear();
        Ok(())
    }

    /// Takes each file with its id.
    async fn quarantine(&self, files: Vec<(String, String)>) -> Result<(), ServiceError> {
        match self.directory().map(ToOwned::to_owned) {
            _ if files.is_empty() => Ok(()),
            Some(root) => {
                blocking(move || {
                    fs::create_dir_all(root.join(QUARANTINE))?;
                    files.iter().try_for_each(|(file, id)| {
                        fs::rename(root.join(file), root.join(QUARANTINE).join(id))
                    })
                })
                .await
            }
            None => Err(failed(format!(
                "this restic cannot repair a remote repository; install restic 0.17 or later, or move these files out of it: {}",
                few(files.into_iter().map(|(file, _)| file).collect()).join(" ")
            ))),
        }
    }

    /// Whether the index has all that the snapshots need. Call it after a repair.
    pub(in crate::backups) async fn is_whole(
        &self,
        snapshots: Vec<&str>,
    ) -> Result<bool, ServiceError> {
        if snapshots.is_empty() || !snapshots.iter().all(|id| self.catalog.has(id)) {
            return Ok(snapshots.is_empty());
        }
        let mut command =
            self.restic.command(&["stats", "--mode=raw-data", "--no-lock", "--no-cache", "--"]);
        command.args(snapshots);
        let ended = self.restic.attempt(command, "", &Progress::NONE).await?;
        // It only warns of a snapshot that it cannot read.
        if ended.errors.mentioned == Some(Fault::Damaged) {
            return Ok(false);
        }
        self.restic.output_of(ended).map(|_| true)
    }

    /// Finds out which backups are intact, as a deletion must know.
    pub(super) async fn diagnose(&mut self) -> Result<(), ServiceError> {
        if !self.check(Depth::Structure).await? {
            self.repair().await?;
            self.assess().await?;
        }
        Ok(())
    }

    /// Records which backups the last check has found damaged. It writes nothing to the repository.
    pub(super) async fn record_check(&mut self) {
        if self.health.damage.is_some() {
            // The search may take long.
            self.save_health().await;
            let marked = async {
                self.assess().await?;
                self.mark_users_of_bad_packs().await
            };
            if let Err(error) = marked.await {
                tracing::warn!(error = cause(error), "cannot tell which backups are damaged");
            }
            self.health.awaits_repair = !self.suspects.is_empty();
        }
        self.close().await;
    }

    /// Until a repair, the index lists the data of corrupt and missing packs, so `assess` misses it.
    async fn mark_users_of_bad_packs(&mut self) -> Result<(), ServiceError> {
        #[derive(Deserialize)]
        struct Match {
            snapshot: String,
        }
        let present = BTreeSet::from_iter(self.restic.list("packs").await?);
        let packs = &(&self.suspects - &present) | &self.health.packs;
        let mut readable = Vec::new();
        for backup in self.read_all(self.summaries()).await {
            let own = backup.items().iter().filter_map(Item::snapshot);
            let own = own.filter(|id| !self.health.lost.contains(*id));
            readable.extend(own.map(|id| (id.to_owned(), backup.summary.id.clone())));
        }
        if packs.is_empty() || readable.is_empty() {
            return Ok(());
        }
        let mut find = self.restic.command(&[
            "find",
            "--pack",
            "--json",
            "--quiet",
            "--no-lock",
            "--no-cache",
        ]);
        find.args(readable.iter().map(|(id, _)| format!("--snapshot={id}"))).args(&packs);
        let output = self.restic.run(find, "looking for damaged backups", self.progress).await?;
        let found = serde_json::from_slice::<Vec<Match>>(&output).map_err(failed)?;
        let users = BTreeSet::from_iter(found.into_iter().map(|own| own.snapshot));
        // restic 0.14 reports only the start of a new snapshot's id.
        readable.retain(|(id, _)| users.iter().any(|user| user.starts_with(id)));
        for (snapshot, backup) in readable {
            self.health.lost.insert(snapshot);
            self.health.damaged.insert(backup);
        }
        Ok(())
    }

    /// Finds the backups that still lack data. Call it after a repair.
    pub(in crate::backups) async fn assess(&mut self) -> Result<(), ServiceError> {
        let (mut damaged, mut lost) = (BTreeSet::new(), BTreeSet::new());
        self.progress.say("looking for damaged backups".to_owned());
        for backup in self.read_all(self.summaries()).await {
            let snapshots = Vec::from_iter(
                backup
                    .items()
                    .iter()
                    .filter_map(Item::snapshot)
                    .chain(self.catalog.manifest_of(&backup.summary.id)),
            );
            if !self.is_whole(snapshots.clone()).await? {
                for id in snapshots {
                    lost.extend((!self.is_whole(vec![id]).await?).then(|| id.to_owned()));
                }
                damaged.insert(backup.summary.id);
            }
        }
        (self.health.damaged, self.health.lost) = (damaged, lost);
        self.health.awaits_repair = false;
        Ok(())
    }
}
