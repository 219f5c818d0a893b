//! Obtains and renews the certificates of routes with `tls=acme` and `tls=cluster`.
//!
//! The members are ranked, and a later one acts only if a certificate is still due after a delay.
//! No election is needed, because two nodes that act at once only get two valid certificates.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use gossip_core::container::Tls;
use gossip_core::id::ContentHash;
use gossip_core::object::{Kind, ObjectName};
use gossip_core::overlay::OverlaySettings;
use gossip_core::rendezvous;
use starling_api::network::{IssuedCertificates, RetryCertificates};
use starling_api::text::chain;
use starling_api::times::timestamp;
use starling_api::types::Complaint;
use starling_core::problems::{Code, Condition};
use tokio::time::{Instant, sleep};

use super::schedule::Schedule;
use super::{Certificate, certificate_of, routes, store};
use crate::access::Principal;
use crate::agent::Agent;
use crate::error::{ErrorKind, Gone, ServiceError};
use crate::host::authority::{Authority, Failure};
use crate::host::clock::wall_now;
use crate::host::tls::Validity;
use crate::network::directory::stored;
use crate::network::{NetworkManager, acme, locked};
use crate::objects::StoredValue;
use crate::objects::authority::Authorities;
use crate::store::Reader;

const STEP_EVERY: Duration = Duration::from_secs(2);
/// How often the first node fetches the challenge of a name that has not led to the cluster.
const CHECK_EVERY: Duration = Duration::from_secs(10);
/// How long each member waits for the one ranked before it.
const TURN: Duration = Duration::from_secs(120);
/// How long two concurrent changes of a schedule take to meet.
const SETTLES_WITHIN: Duration = Duration::from_secs(1);
const DAY_S: i64 = 24 * 3600;
/// Of a certificate from the cluster's authority.
const LIFETIME_S: i64 = 90 * DAY_S;
const ERROR_BYTES_MAX: usize = 400;

/// A certificate that a route needs.
struct Wanted {
    object: ObjectName,
    namespace: String,
    is_acme: bool,
    certificate: Option<StoredValue>,
    schedule: Option<StoredValue>,
}

/// What the replicated state says.
struct Survey {
    settings: OverlaySettings,
    authorities: Authorities,
    /// This node's, and the number of ranked nodes. All names have one ranking, so that one node
    /// creates the account.
    rank: (usize, usize),
    wanted: Vec<Wanted>,
}

fn schedule_object(host: &str) -> ObjectName {
    ObjectName::new(Kind::Acme, "schedule", host)
}

fn now_s() -> i64 {
    (wall_now().0 / 1000).cast_signed()
}

impl Wanted {
    fn host(&self) -> &str {
        &self.object.name
    }
}

/// `None` until this node has the key.
fn read_schedule(agent: &Agent, stored: Option<&StoredValue>) -> Option<Schedule> {
    let Some(stored) = stored else { return Some(Schedule::default()) };
    let bytes = stored.plaintext(Kind::Acme, &agent.facts.key)?;
    Some(serde_json::from_slice(&bytes).unwrap_or_default())
}

impl Survey {
    fn of(reader @ Reader { core, .. }: Reader<'_>) -> Self {
        let mut wanted = BTreeMap::new();
        for (namespace, route) in routes(reader) {
            let is_acme = route.tls == Some(Tls::Acme);
            // A drill must not use up the limits of the real cluster.
            if (route.tls == Some(Tls::Cluster) || (is_acme && !core.state().is_drill()))
                && let Some(object) = certificate_of(&route, namespace)
            {
                wanted.entry(object.clone()).or_insert_with(|| Wanted {
                    namespace: namespace.to_owned(),
                    is_acme,
                    certificate: stored(core, &object),
                    schedule: stored(core, &schedule_object(&route.host)).filter(|_| is_acme),
                    object,
                });
            }
        }
        let (settings, wanted) =
            (core.state().overlay_settings(), Vec::from_iter(wanted.into_values()));
        if wanted.is_empty() {
            return Self { settings, authorities: Authorities::default(), rank: (0, 1), wanted };
        }
        let able = core.role_candidates(|card| card.overlay.is_some());
        let rank = match able.contains(&core.me()) {
            true => rendezvous::rank(b"acme", &core.me(), &able),
            false => able.len(),
        };
        Self { settings, authorities: Authorities::of(core), rank: (rank, able.len()), wanted }
    }

    /// A certificate that this node cannot decrypt yet is left to the others.
    fn due(&self, agent: &Agent) -> Vec<(&Wanted, Schedule)> {
        let is_due = |wanted: &&Wanted| {
            let Some(stored) = &wanted.certificate else { return true };
            let is_current = |own: Certificate| {
                own.renew_at > now_s()
                    && match wanted.is_acme {
                        true => own.issuer == self.settings.acme_directory,
                        false => {
                            self.authorities.usable().iter().all(|name| own.issuer.contains(name))
                        }
                    }
            };
            let bytes = stored.plaintext(Kind::Acme, &agent.facts.key);
            bytes.is_some_and(|bytes| !Certificate::read(&bytes).is_some_and(is_current))
        };
        let due = self.wanted.iter().filter(is_due);
        due.filter_map(|wanted| Some((wanted, read_schedule(agent, wanted.schedule.as_ref())?)))
            .collect()
    }

    /// Identifies the settings that an order depends on.
    fn version(&self) -> String {
        let OverlaySettings { acme_directory, acme_ca, acme_email, http_port, .. } = &self.settings;
        let all = serde_json::json!([acme_directory, acme_ca, acme_email, http_port]);
        ContentHash::of(all.to_string().as_bytes()).to_string()
    }

    /// How many nodes come before this one.
    fn turn(&self, schedule: &Schedule) -> u32 {
        let (rank, count) = self.rank;
        let turn = if rank < count { (rank + schedule.failed_requests) % count } else { rank };
        turn.try_into().unwrap_or(u32::MAX)
    }

    /// Returns why it has failed.
    async fn obtain(
        &self,
        manager: &NetworkManager,
        wanted: &Wanted,
        old: &Schedule,
    ) -> Result<(), String> {
        let result = match wanted.is_acme {
            true => self.order(manager, wanted, old).await,
            false => issue(&manager.agent, wanted).await,
        };
        let result = result
            .map_err(|error| format!("no certificate for {}: {}", wanted.host(), chain(&*error)));
        result.inspect_err(|error| tracing::warn!("{error}"))
    }

    async fn order(
        &self,
        manager: &NetworkManager,
        wanted: &Wanted,
        old: &Schedule,
    ) -> Result<(), Failure> {
        let (agent, name) = (&manager.agent, schedule_object(wanted.host()));
        begin(agent, &name, old).await?;
        match acme::order(manager, &self.settings, wanted.host()).await {
            Ok(pem) => {
                keep(agent, wanted, self.settings.acme_directory.clone(), pem).await?;
                store(agent, name, &old.succeeded()).await
            }
            Err(mut failed) => {
                failed.error.truncate(failed.error.floor_char_boundary(ERROR_BYTES_MAX));
                let error = failed.error.clone();
                store(agent, name, &old.failed(&self.version(), wall_now(), failed)).await?;
                Err(error.into())
            }
        }
    }

    fn condition(&self, wanted: &Wanted, schedule: &Schedule) -> Option<Condition> {
        let (host, next) = (wanted.host(), schedule.due_at(&self.version(), wall_now()));
        let cause = format!("no certificate for {host}: {}", schedule.error.as_ref()?);
        let step = match &schedule.obstacle {
            Some(why) => format!(
                "make port 80 of that name lead to port {} of a node; a node's own check failed too ({why})",
                self.settings.http_port
            ),
            None => "remove that cause".to_owned(),
        };
        let hint = format!(
            "{step}. It is ordered again by {}, or sooner with `starling network retry`, as far as the CA's limits allow",
            timestamp(next)
        );
        let condition = Condition::new(Code::CertificateMissing, host, cause.clone(), hint);
        Some(condition.with_warning(cause).in_namespace(&wanted.namespace))
    }
}

/// Stores that an order is under way. Of two nodes that do so at once, one fails.
async fn begin(agent: &Agent, name: &ObjectName, old: &Schedule) -> Result<(), Failure> {
    let expect = async |expected: &Schedule| {
        let name = name.clone();
        let current = agent.store.look(move |core, _| stored(core, &name)).await?;
        match read_schedule(agent, current.as_ref()).as_ref() == Some(expected) {
            true => Ok::<_, Failure>(()),
            false => Err("another order for it has just begun".into()),
        }
    };
    expect(old).await?;
    let begun = old.begun(rand::random(), wall_now(), acme::ORDER_TIMEOUT + SETTLES_WITHIN);
    store(agent, name.clone(), &begun).await?;
    sleep(SETTLES_WITHIN).await;
    expect(&begun).await
}

async fn keep(agent: &Agent, wanted: &Wanted, issuer: String, pem: String) -> Result<(), Failure> {
    let Validity { from, until } = Validity::of(&pem).ok_or("the CA sent no certificate")?;
    let certificate = Certificate { issuer, renew_at: until - (until - from) / 3, pem };
    store(agent, wanted.object.clone(), &certificate).await
}

/// The oldest authority signs it, and the others sign that one, so that a client may trust any.
async fn issue(agent: &Agent, wanted: &Wanted) -> Result<(), Failure> {
    let stored = Authorities::ensure(agent).await.map_err(|error| error.one_line())?;
    let all = stored.open(agent).map(|pem| Authority::open(&pem)).collect::<Result<Vec<_>, _>>()?;
    let (first, others) = all.split_first().ok_or("this node cannot read the authority yet")?;
    // A client's clock may be behind.
    let validity = Validity { from: now_s() - DAY_S, until: now_s() + LIFETIME_S };
    let mut pem = first.issue_for(wanted.host(), validity)?;
    for other in others {
        pem += &other.cross_sign(first)?;
    }
    keep(agent, wanted, stored.usable().join(" "), pem).await
}

pub(crate) async fn run(manager: NetworkManager) -> Result<(), Gone> {
    let (agent, mut next_check) = (&manager.agent, Instant::now());
    let (mut changes, mut due_since) = (agent.store.changes(), BTreeMap::new());
    while manager.hub.obstacle.is_none() {
        let survey = agent.store.read(Survey::of).await?;
        let (due, now) = (survey.due(agent), wall_now());
        let failures =
            due.iter().filter_map(|(wanted, schedule)| survey.condition(wanted, schedule));
        locked(&manager.hub.seen).missing_certificates = failures.collect();
        let checks = Instant::now() >= next_check;
        next_check = if checks { Instant::now() + CHECK_EVERY } else { next_check };
        let is_repaired = async |wanted: &Wanted, schedule: &Schedule| {
            checks
                && schedule.obstacle.is_some()
                && survey.turn(schedule) == 0
                && schedule.allowed_at(now) <= now
                && acme::check(&manager, &survey.settings, wanted.host()).await.is_ok()
        };
        let mut pending = Vec::new();
        for (wanted, schedule) in &due {
            pending.push(is_repaired(wanted, schedule));
        }
        let repaired = join_all(pending).await;
        let (before, mut chosen) = (std::mem::take(&mut due_since), None);
        for ((wanted, schedule), is_repaired) in due.iter().zip(repaired) {
            if is_repaired || schedule.due_at(&survey.version(), now) <= now {
                let since = before.get(&wanted.object).copied().unwrap_or_else(Instant::now);
                due_since.insert(wanted.object.clone(), since);
                let has_turn = since.elapsed() >= TURN.saturating_mul(survey.turn(schedule));
                chosen = chosen.or(has_turn.then_some((wanted, schedule)));
            }
        }
        // An order takes seconds, so the schedules are read again before the next.
        if let Some((wanted, schedule)) = chosen
            && survey.obtain(&manager, wanted, schedule).await.is_ok()
        {
            next_check = Instant::now();
            continue;
        }
        sleep(STEP_EVERY).await;
        if survey.wanted.is_empty() {
            changes.changed().await.map_err(|_closed| Gone)?;
        }
    }
    Ok(())
}

impl NetworkManager {
    /// Orders the missing certificates on this node now, as far as the CA's limits allow.
    pub(crate) async fn retry_certificates(
        &self,
        principal: &Principal,
        RetryCertificates { host }: RetryCertificates,
    ) -> Result<IssuedCertificates, ServiceError> {
        let mut survey = self.agent.store.read(Survey::of).await?;
        let is_named = |own: &str| host.as_ref().is_none_or(|host| host.eq_ignore_ascii_case(own));
        survey.wanted.retain(|wanted| principal.sees(&wanted.namespace) && is_named(wanted.host()));
        if let Some(host) = host.as_ref().filter(|_| survey.wanted.is_empty()) {
            let message = format!("no route with tls=acme or tls=cluster has the host {host:?}");
            let complaint =
                Complaint::new("no_such_route", message).hint("see `starling network services`");
            return Err(ServiceError::new(ErrorKind::NotFound, complaint));
        }
        self.agent.audit(principal, "retry_certificates", host.as_deref().unwrap_or("all"));
        let mut failed = Complaint::new("certificate_missing", "not all certificates were issued")
            .hint("`starling status` shows each cause, and when the cluster tries again");
        let mut hosts = Vec::new();
        for (wanted, schedule) in survey.due(&self.agent) {
            let (host, allowed_at) = (wanted.host(), schedule.allowed_at(wall_now()));
            let result = match allowed_at <= wall_now() {
                true => survey.obtain(self, wanted, &schedule).await,
                false => Err(format!(
                    "{host} is being ordered, or the CA's limits allow no order before {}",
                    timestamp(allowed_at)
                )),
            };
            match result {
                Ok(()) => hosts.push(host.to_owned()),
                Err(why) => failed = failed.because(why),
            }
        }
        if failed.why.is_empty() {
            Ok(IssuedCertificates { hosts })
        } else {
            Err(ServiceError::conflict(failed))
        }
    }
}
