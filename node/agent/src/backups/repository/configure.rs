//! Changes the cluster's backup settings.
//!
//! Invariant: no setting returns to its default unasked, because the retention decides what is deleted.

use gossip_core::schedule::Schedule;
use starling_api::text::{argument, few};
use starling_api::types::{Accepted, Complaint};
use starling_api::volumes::backups::{
    BackupSettings, ConfigureBackups, RepositoryChange, Retention,
};
use starling_core::effect::Ack;

use super::Repository;
use super::health::Health;
use crate::access::Principal;
use crate::backups::operation::{Call, Progress};
use crate::backups::restic::{Restic, Site};
use crate::backups::{Backups, Configured, cause, failed, inventory, refuse_in_drill};
use crate::error::ServiceError;
use crate::host::grants::resolve;
use crate::store::Commit;

const PAUSES_MS: std::ops::RangeInclusive<u64> = 1..=3_600_000;
const EXCLUDED_MAX: usize = 256;

fn invalid(why: String) -> ServiceError {
    let complaint = Complaint::new("bad_request", "invalid backup settings").because(why);
    ServiceError::invalid(complaint.hint("see `starling backup configure --help`"))
}

fn check(settings: &BackupSettings) -> Result<(), ServiceError> {
    let verify_schedule = settings.verify_schedule.iter().filter(|cron| *cron != "off");
    for cron in settings.schedule.iter().chain(verify_schedule) {
        Schedule::new(cron.clone(), None).check().map_err(invalid)?;
    }
    if !PAUSES_MS.contains(&settings.max_pause_ms) || settings.exclude.len() > EXCLUDED_MAX {
        return Err(invalid(format!(
            "the pause is from 1 ms to 1 hour, and at most {EXCLUDED_MAX} names can be excluded"
        )));
    }
    Ok(())
}

impl Backups {
    /// If the request names a repository, it is created where there is none.
    pub(crate) async fn configure(
        &self,
        principal: &Principal,
        mut request: ConfigureBackups,
    ) -> Result<Accepted, ServiceError> {
        refuse_in_drill(&self.agent, "writes nothing to a repository").await?;
        let (old, keep, mut commit) = (self.old_settings().await?, request.keep, Commit::default());
        let (is_first, is_named) = (old.is_none(), request.repository.is_some());
        let mut site = match (request.repository.take(), &old) {
            (Some(change), old) => self.changed_site(change, old.as_ref())?,
            (None, Some(old)) => old.site(),
            (None, None) => return Err(invalid("no repository is configured or given".to_owned())),
        };
        let has_exclusions = request.exclude.is_some();
        let mut settings = request.over(old.map(|old| old.settings), site.repository.clone());
        check(&settings)?;
        if is_named {
            site = self.site(principal, Some(site.repository)).await?;
            Restic::new(&self.agent, &site).await?.initialize().await?;
            settings.repository = site.repository.clone();
            commit.notices = self.repository_notices(&site).await?;
        }
        if has_exclusions {
            commit.notices.extend(self.exclusion_notice(settings.exclude.clone()).await?);
        }
        if is_first {
            settings.keep = keep.over(self.last_retention(&site).await);
        }
        let configured = Configured { settings, node: site.node };
        let slow = self.too_slow(&configured).await?;
        self.stage_settings(Some((configured, slow)), &mut commit).await?;
        self.agent.commit(principal, commit, Ack::Replicated).await
    }

    async fn old_settings(&self) -> Result<Option<Configured>, ServiceError> {
        let object = self.settings_object().await?;
        if object.exists() && object.value(&self.agent).is_none() {
            let why = format!("{} has no key for the present settings yet", self.agent.facts.name);
            return Err(failed(why).hint("try again, or use another node"));
        } else if !object.exists() {
            return Ok(None);
        }
        let mut old = self.configured().await?;
        old.settings.verify_schedule =
            self.agent.store.look(|core, _| Health::of(core).verify_schedule).await?;
        Ok(Some(old))
    }

    /// The same path on another node is another repository.
    fn changed_site(
        &self,
        change: RepositoryChange,
        old: Option<&Configured>,
    ) -> Result<Site, ServiceError> {
        let is_same = |old: &&Configured| {
            let location = &old.settings.repository.location;
            match old.node {
                Some(node) => {
                    node == self.agent.facts.node
                        && resolve(change.location.as_ref()) == std::path::Path::new(location)
                }
                None => change.location == *location,
            }
        };
        let old = old.filter(is_same).map(|old| &old.settings.repository);
        Ok(Site { repository: change.over(old).map_err(ServiceError::invalid)?, node: None })
    }

    /// The retention under which this cluster's backups were made, before a `backup disable`.
    async fn last_retention(&self, site: &Site) -> Option<Retention> {
        let progress = Progress::NONE;
        let repository = Repository::open(self, site.clone(), &progress).await.ok()?;
        for backup in repository.own_history() {
            if let Ok(manifest) = repository.catalog.load(&repository.restic, &backup).await {
                return manifest.settings.map(|settings| settings.keep);
            }
        }
        None
    }

    /// A name may be excluded before its data exists, so this is no error.
    async fn exclusion_notice(&self, names: Vec<String>) -> Result<Option<String>, ServiceError> {
        let names = self.agent.store.read(|reader| inventory::unmatched(reader, names)).await?;
        let names = Vec::from_iter(names.iter().map(|name| argument(name).into_owned()));
        Ok((!names.is_empty()).then(|| {
            format!(
                "no data matches the exclusion of {} yet; name a whole volume or mounted path, as `starling backup inspect` lists it",
                few(names).join(", ")
            )
        }))
    }

    /// It also asks the other nodes whether they can use the repository.
    async fn repository_notices(&self, site: &Site) -> Result<Vec<String>, ServiceError> {
        let mut notices = vec![
            "keep the repository's location and password outside the cluster; a restore needs both"
                .to_owned(),
        ];
        notices.extend(site.node.map(|_| {
            format!(
                "the repository is a path of {}; it must be on storage that outlives that node",
                self.agent.facts.name
            )
        }));
        let others = |core: &starling_core::Core, _| {
            let all = core.state().nodes().map(|(node, _)| *node);
            Vec::from_iter(all.filter(|node| *node != core.me()))
        };
        let checks = (self.agent.store.look(others).await?.into_iter())
            .map(|node| self.call::<()>(node, Call::Check(site.clone()), &Progress::NONE));
        let errors = futures::future::join_all(checks).await.into_iter().filter_map(Result::err);
        notices.extend(errors.map(|error| format!("backups may be partial: {}", cause(error))));
        Ok(notices)
    }
}
