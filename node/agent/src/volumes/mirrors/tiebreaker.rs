//! The cluster's tie-breaker: its stored settings, and what the volumes report of it.

mod address;
mod commands;

use std::sync::{Arc, Mutex, PoisonError};

use gossip_core::mirror::tiebreaker_object;
use gossip_core::object::{Body, Kind};
use mirror::TiebreakerUse;
use mirror::tiebreaker::Settings;
use runtime::http::Proxies;
use serde::{Deserialize, Serialize};
use starling_api::volumes::backups::Repository;
use starling_core::Core;
use starling_core::problems::{Code, Condition};
use starling_core::view::mirror_views::MirrorPlacement;

pub(crate) use self::commands::{PATH, called};
use crate::agent::Agent;
use crate::objects::{StoredValue, defaults};

/// The value of its object, as JSON.
#[derive(Serialize, Deserialize)]
struct Stored {
    repository: Repository,
    secret: [u8; 32],
}

#[derive(Clone, Debug)]
pub(super) struct Tiebreaker {
    repository: Repository,
    pub(super) settings: Settings,
}

impl Stored {
    fn open(self, proxies: Proxies) -> Result<Tiebreaker, starling_api::types::Complaint> {
        let (address, secret) =
            (address::of(&self.repository, proxies)?, mirror::tiebreaker::Secret(self.secret));
        Ok(Tiebreaker { repository: self.repository, settings: Settings { address, secret } })
    }
}

/// Its object, and those that have the cluster's proxy.
pub(super) struct Sealed(StoredValue, Vec<StoredValue>);

type Versions = Vec<Arc<Body>>;

/// The versions that were decrypted last.
#[derive(Debug, Default)]
pub(super) struct Cache(Mutex<Option<(Versions, Tiebreaker)>>);

impl Cache {
    /// `None` also until a new member has its key.
    pub(super) fn open(&self, agent: &Agent, sealed: Option<Sealed>) -> Option<Tiebreaker> {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let (Sealed(own, shared), old) = (sealed?, known.take());
        let readable = shared.iter().filter(|own| own.has_key()).chain([&own]);
        let versions = Vec::from_iter(readable.map(|own| Arc::clone(&own.body)));
        let decrypt = || {
            let text = own.plaintext(Kind::Tiebreaker, &agent.facts.key)?;
            let proxies = defaults::proxies(&defaults::open(agent, &shared).unwrap_or_default());
            let opened = serde_json::from_slice::<Stored>(&text).ok()?.open(proxies).ok()?;
            Some((versions.clone(), opened))
        };
        *known = old.filter(|(old, _)| *old == versions).or_else(decrypt);
        known.as_ref().map(|(_, opened)| opened.clone())
    }
}

pub(super) fn sealed(core: &Core) -> Option<Sealed> {
    Some(Sealed(StoredValue::named(core, &tiebreaker_object())?, defaults::sealed(core)))
}

fn is_set(core: &Core) -> bool {
    core.state().version_of(&tiebreaker_object()).is_some()
}

/// While the other holder's agent is away, the primary takes the only vote. Changes of its project
/// need a majority of the voters' agents.
pub(super) fn use_for(core: &Core, placement: Option<&MirrorPlacement>) -> TiebreakerUse {
    match placement.filter(|wanted| wanted.voters.is_empty() && is_set(core)) {
        None => TiebreakerUse::Unused,
        Some(wanted) if wanted.holders.iter().any(|node| core.is_lost(node)) => {
            TiebreakerUse::Suspended
        }
        Some(_) => TiebreakerUse::Wanted,
    }
}

fn problems(core: &Core) -> Vec<String> {
    let mut errors = core.state().tiebreaker_errors(|node| !core.is_lost(node));
    errors.sort_unstable();
    errors.iter().map(|(node, error)| format!("{node} cannot use it: {error}")).collect()
}

pub(crate) fn conditions(core: &Core) -> Option<Condition> {
    let problems = Some(problems(core)).filter(|all| !all.is_empty())?.join(", and ");
    let warning = format!(
        "the tie-breaker does not vote, because {problems}; fix: repair the store, or run \
         `starling cluster tiebreaker set` with another, or `starling cluster tiebreaker rm`"
    );
    Some(Condition::of_warning(Code::TiebreakerFailing, "tiebreaker", warning, ""))
}
