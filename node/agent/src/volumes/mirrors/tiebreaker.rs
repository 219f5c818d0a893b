//! The cluster's tie-breaker: its stored settings, and what the volumes report of it.

mod address;
mod commands;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use gossip_core::mirror::tiebreaker_object;
use gossip_core::object::{Body, Kind};
use mirror::TiebreakerUse;
use mirror::tiebreaker::Settings;
use serde::{Deserialize, Serialize};
use starling_api::volumes::backups::Repository;
use starling_core::Core;
use starling_core::problems::{Code, Condition};
use starling_core::view::mirror_views::MirrorPlacement;

pub(crate) use self::commands::{PATH, called};
use crate::agent::Agent;
use crate::objects::StoredValue;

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
    fn open(self) -> Result<Tiebreaker, starling_api::types::Complaint> {
        let (address, secret) =
            (address::of(&self.repository)?, mirror::tiebreaker::Secret(self.secret));
        Ok(Tiebreaker { repository: self.repository, settings: Settings { address, secret } })
    }
}

/// The version that was decrypted last.
#[derive(Debug, Default)]
pub(super) struct Cache(Mutex<Option<(Arc<Body>, Tiebreaker)>>);

impl Cache {
    /// `None` also until a new member has its key.
    pub(super) fn open(&self, agent: &Agent, sealed: Option<StoredValue>) -> Option<Tiebreaker> {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let (sealed, old) = (sealed?, known.take());
        let decrypt = || {
            let text = sealed.plaintext(Kind::Tiebreaker, &agent.facts.key)?;
            let opened = serde_json::from_slice::<Stored>(&text).ok()?.open().ok()?;
            Some((Arc::clone(&sealed.body), opened))
        };
        *known = old.filter(|(body, _)| *body == sealed.body).or_else(decrypt);
        known.as_ref().map(|(_, opened)| opened.clone())
    }
}

pub(super) fn sealed(core: &Core) -> Option<StoredValue> {
    StoredValue::named(core, &tiebreaker_object())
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

/// Why each reachable node cannot use it, by the node's name.
fn errors(core: &Core) -> BTreeMap<&str, &str> {
    let reachable = core.state().nodes().filter(|(node, _)| is_set(core) && !core.is_lost(node));
    let failing = reachable.filter_map(|(_, card)| {
        let mut reports = card.volumes.values().filter_map(|copy| copy.mirror.as_deref());
        Some((&*card.name, reports.find_map(|own| own.tiebreaker_error.as_deref())?))
    });
    failing.collect()
}

pub(crate) fn is_working(core: &Core) -> bool {
    is_set(core) && errors(core).is_empty()
}

fn problems(core: &Core) -> Vec<String> {
    errors(core).iter().map(|(node, error)| format!("{node} cannot use it: {error}")).collect()
}

pub(crate) fn conditions(core: &Core) -> Option<Condition> {
    let problems = Some(problems(core)).filter(|all| !all.is_empty())?.join(", and ");
    let warning = format!(
        "the tie-breaker does not vote, because {problems}; fix: repair the store, or run \
         `starling cluster tiebreaker set` with another, or `starling cluster tiebreaker rm`"
    );
    Some(Condition::of_warning(Code::TiebreakerFailing, "tiebreaker", warning, ""))
}
