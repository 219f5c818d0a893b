//! Obtains and renews the certificates of routes with `tls=acme`.
//!
//! The account and the certificates are encrypted objects, so every node has them and can answer
//! the HTTP-01 challenge. The members are ranked for each host name; a later one orders only if
//! the certificate is still missing after a delay. No election is needed, because an order that is
//! made twice only issues two valid certificates.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use gossip_core::container::{Route, Tls};
use gossip_core::id::ContentHash;
use gossip_core::object::{Kind, ObjectName};
use gossip_core::overlay::OverlaySettings;
use gossip_core::rendezvous;
use http_body_util::BodyExt as _;
use instant_acme::{
    Account, AccountBuilder, AccountCredentials, AuthorizationStatus, BodyWrapper, BytesResponse,
    ChallengeType, HttpClient, Identifier, NewAccount, NewOrder, OrderStatus, RetryPolicy,
};
use runtime::http::{Client, Proxies, retry_after};
use serde::{Deserialize, Serialize};
use starling_api::frameworks::document::{Collection, Content};
use starling_api::frameworks::kubernetes::Resource;
use starling_api::text::chain;
use starling_core::problems::{Code, Condition};
use tokio::time::{Instant, sleep, timeout};

use super::directory::{container, stored};
use super::{NetworkManager, locked};
use crate::error::Gone;
use crate::host::clock::wall_now;
use crate::host::tls::{self, Validity};
use crate::objects::StoredValue;
use crate::objects::write::store_managed;
use crate::store::Reader;

const CHECK_EVERY: Duration = Duration::from_secs(2);
/// How long each member waits for the one ranked before it.
const TURN: Duration = Duration::from_secs(120);
/// Let's Encrypt allows five failed validations of a name in an hour.
const RETRY_FIRST: Duration = Duration::from_secs(15);
const RETRY_FACTOR: u32 = 4;
const RETRY_MAX: Duration = Duration::from_secs(3600);
/// A longer `Retry-After` is cut to this, so that a wrong one cannot let a certificate expire.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(24 * 3600);
const ORDER_TIMEOUT: Duration = Duration::from_secs(90);
/// For a new account's thumbprint to reach the proxies of all nodes.
const SPREAD_FOR: Duration = Duration::from_secs(3);

type Failure = Box<dyn std::error::Error + Send + Sync>;

#[derive(Serialize, Deserialize)]
pub(super) struct Certificate {
    directory: String,
    /// Seconds since 1970.
    renew_at: i64,
    /// The chain and the private key.
    pub(super) pem: String,
}

impl Certificate {
    pub(super) fn read(bytes: &[u8]) -> Option<Self> {
        serde_json::from_slice(bytes).ok()
    }
}

#[derive(Serialize, Deserialize)]
struct StoredAccount {
    thumbprint: String,
    credentials: AccountCredentials,
}

pub(super) fn thumbprint(account: &[u8]) -> Option<String> {
    serde_json::from_slice::<StoredAccount>(account).ok().map(|it| it.thumbprint)
}

pub(super) fn account_object(settings: &OverlaySettings) -> ObjectName {
    ObjectName::new(
        Kind::Acme,
        "account",
        &ContentHash::of(settings.acme_directory.as_bytes()).to_string(),
    )
}

/// The object that holds the certificate of a route.
pub(super) fn certificate_of(route: &Route, namespace: &str) -> Option<ObjectName> {
    Some(match route.tls.as_ref()? {
        Tls::Acme => certificate_object(&route.host),
        Tls::Secret(name) => ObjectName::new(Kind::Secret, namespace, name),
    })
}

fn certificate_object(host: &str) -> ObjectName {
    ObjectName::new(Kind::Acme, "certificate", host)
}

/// A host name whose certificate is missing or due.
struct Attempts {
    next: Instant,
    pause: Duration,
    failure: Option<String>,
}

/// The routes of all services, running containers and Ingresses, with their namespaces.
pub(super) fn routes(
    Reader { core, documents, .. }: Reader<'_>,
) -> impl Iterator<Item = (&str, Route)> {
    let ingresses =
        documents.list(Collection::Kubernetes(Resource::Ingress), None).flat_map(move |ingress| {
            let rules =
                if let Content::Routes { rules, .. } = &ingress.content { &rules[..] } else { &[] };
            super::selectors::proxied(core, &ingress.namespace, rules)
                .map(|rule| (ingress.namespace.as_str(), rule.route))
        });
    let state = core.state();
    let batches = state
        .all_claims()
        .filter(|(_, claim)| claim.address.is_some())
        .filter_map(|(_, claim)| state.spec(&claim.generation.spec));
    state
        .services()
        .map(|(_, spec)| spec)
        .chain(batches)
        .flat_map(|spec| {
            let routes = container(spec).into_iter().flat_map(|own| &own.networking.routes);
            routes.map(move |route| (spec.namespace.as_str(), route.clone()))
        })
        .chain(ingresses)
}

/// Each host name with this node's rank for it and its stored certificate.
fn hosts(
    reader @ Reader { core, .. }: Reader<'_>,
) -> BTreeMap<String, (usize, Option<StoredValue>)> {
    let mut all = BTreeMap::new();
    for (_, route) in routes(reader) {
        if route.tls == Some(Tls::Acme) && !all.contains_key(&route.host) {
            let able = core.role_candidates(|card| card.overlay.is_some());
            // One ranking for all names, so that one node creates the account.
            let rank = if able.contains(&core.me()) {
                rendezvous::rank(b"acme", &core.me(), &able)
            } else {
                able.len()
            };
            all.insert(route.host.clone(), (rank, stored(core, &certificate_object(&route.host))));
        }
    }
    all
}

pub(super) async fn run(manager: NetworkManager) -> Result<(), Gone> {
    let (mut changes, mut due) =
        (manager.agent.store.changes(), BTreeMap::<String, Attempts>::new());
    let mut settings_before = None;
    while manager.hub.obstacle.is_none() {
        let look = |reader @ Reader { core, .. }: Reader<'_>| {
            let hosts = (!core.state().is_drill()).then(|| hosts(reader));
            (core.state().overlay_settings(), hosts.unwrap_or_default())
        };
        let (settings, mut hosts) = manager.agent.store.read(look).await?;
        let is_idle = hosts.is_empty();
        hosts.retain(|_, (_, stored)| {
            stored.as_ref().is_none_or(|it| is_due(&manager, it, &settings))
        });
        due.retain(|host, _| {
            hosts.contains_key(host) && settings_before.as_ref() == Some(&settings)
        });
        for (host, (rank, _)) in hosts {
            let next = Instant::now() + TURN * u32::try_from(rank).unwrap_or(u32::MAX);
            let attempts = due.entry(host.clone()).or_insert(Attempts {
                next,
                pause: RETRY_FIRST,
                failure: None,
            });
            if Instant::now() >= attempts.next {
                let asked = AskedPause::default();
                let ordered =
                    timeout(ORDER_TIMEOUT, order(&manager, &settings, &host, &asked)).await;
                let failure = ordered.unwrap_or_else(|late| Err(late.into())).err();
                attempts.failure =
                    failure.map(|it| format!("no certificate for {host}: {}", chain(&*it)));
                attempts.failure.iter().for_each(|it| tracing::warn!("{it}"));
                attempts.next = Instant::now() + asked.at_least(attempts.pause);
                attempts.pause = (attempts.pause * RETRY_FACTOR).min(RETRY_MAX);
            }
        }
        let failure = |(host, attempts): (&String, &Attempts)| {
            let hint = "check that the name leads to the HTTP port of a node; it is tried again";
            let warning = attempts.failure.clone()?;
            Some(
                Condition::new(Code::CertificateMissing, host, warning.clone(), hint)
                    .with_warning(warning),
            )
        };
        locked(&manager.hub.seen).acme_failures = due.iter().filter_map(failure).collect();
        settings_before = Some(settings);
        sleep(CHECK_EVERY).await;
        if is_idle {
            changes.changed().await.map_err(|_closed| Gone)?;
        }
    }
    Ok(())
}

/// A certificate that this node cannot decrypt yet is left to the others.
fn is_due(manager: &NetworkManager, stored: &StoredValue, settings: &OverlaySettings) -> bool {
    let now = i64::try_from(wall_now().0 / 1000).unwrap_or(i64::MAX);
    stored.plaintext(Kind::Acme, &manager.agent.facts.key).is_some_and(|bytes| {
        Certificate::read(&bytes)
            .is_none_or(|it| it.renew_at <= now || it.directory != settings.acme_directory)
    })
}

/// The last `Retry-After` of a refusal during one order. instant-acme's errors omit it.
#[derive(Clone, Default)]
struct AskedPause(Arc<Mutex<Duration>>);

impl AskedPause {
    fn at_least(&self, pause: Duration) -> Duration {
        pause.max(*locked(&self.0))
    }
}

/// Sends the requests of instant-acme.
#[derive(Clone)]
struct Transport {
    client: Client,
    asked: AskedPause,
}

impl Transport {
    fn new(ca: Option<&str>, proxies: Proxies, asked: &AskedPause) -> Result<Self, Failure> {
        let client = Client::new(tls::client_config(ca)?, proxies).https_only().bypassing_local();
        Ok(Self { client, asked: asked.clone() })
    }

    fn for_settings(settings: &OverlaySettings, asked: &AskedPause) -> Result<Self, Failure> {
        Self::new(settings.acme_ca.as_deref(), Proxies::default().or_environment(), asked)
    }

    fn account_builder(&self) -> AccountBuilder {
        Account::builder_with_http(Box::new(self.clone()))
    }

    async fn send(
        &self,
        request: hyper::Request<BodyWrapper<Bytes>>,
    ) -> Result<BytesResponse, Failure> {
        let (head, body) = request.into_parts();
        let url = url::Url::parse(&head.uri.to_string())?;
        let body = body.collect().await?.to_bytes();
        let response = self.client.send(head.method, &url, head.headers, body).await?;
        if let Some(wait) = retry_after(response.status(), response.headers()) {
            *locked(&self.asked.0) = wait.min(RETRY_AFTER_MAX);
        }
        Ok(BytesResponse::from(hyper::Response::<reqwest::Body>::from(response)))
    }
}

impl HttpClient for Transport {
    fn request(
        &self,
        request: hyper::Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, instant_acme::Error>> + Send>> {
        let transport = self.clone();
        Box::pin(async move { transport.send(request).await.map_err(instant_acme::Error::Other) })
    }
}

async fn store(
    manager: &NetworkManager,
    name: ObjectName,
    value: &impl Serialize,
) -> Result<(), Failure> {
    Ok(store_managed(&manager.agent, Kind::Acme, name, Some(&serde_json::to_vec(value)?))
        .await
        .map_err(|it| it.one_line())?)
}

async fn account(
    manager: &NetworkManager,
    settings: &OverlaySettings,
    transport: &Transport,
) -> Result<Account, Failure> {
    let wanted = account_object(settings);
    if let Some(known) = manager.agent.store.look(move |core, _| stored(core, &wanted)).await? {
        let bytes = known
            .plaintext(Kind::Acme, &manager.agent.facts.key)
            .ok_or("this node cannot read the account yet")?;
        let known: StoredAccount = serde_json::from_slice(&bytes)?;
        return Ok(transport.account_builder().from_credentials(known.credentials).await?);
    }
    register(manager, settings, transport).await
}

/// Whether the CA has deleted or deactivated the account (RFC 8555, 6.2 and 7.3.6).
fn is_forgotten(error: &instant_acme::Error) -> bool {
    let instant_acme::Error::Api(problem) = error else { return false };
    let kind =
        problem.r#type.as_deref().and_then(|kind| kind.strip_prefix("urn:ietf:params:acme:error:"));
    matches!(kind, Some("accountDoesNotExist" | "unauthorized"))
}

async fn register(
    manager: &NetworkManager,
    settings: &OverlaySettings,
    transport: &Transport,
) -> Result<Account, Failure> {
    let contact = settings.acme_email.as_ref().map(|it| format!("mailto:{it}"));
    let contact = Vec::from_iter(contact.as_deref());
    let request = NewAccount {
        contact: &contact,
        terms_of_service_agreed: true,
        only_return_existing: false,
    };
    let (account, credentials) =
        transport.account_builder().create(&request, settings.acme_directory.clone(), None).await?;
    store(
        manager,
        account_object(settings),
        &StoredAccount { thumbprint: account.key_thumbprint().to_owned(), credentials },
    )
    .await?;
    Ok(account)
}

async fn order(
    manager: &NetworkManager,
    settings: &OverlaySettings,
    host: &str,
    asked: &AskedPause,
) -> Result<(), Failure> {
    let transport = &Transport::for_settings(settings, asked)?;
    let names = [Identifier::Dns(host.to_owned())];
    let request = NewOrder::new(&names);
    let mut order = match account(manager, settings, transport).await?.new_order(&request).await {
        Err(error) if is_forgotten(&error) => {
            register(manager, settings, transport).await?.new_order(&request).await?
        }
        order => order?,
    };
    sleep(SPREAD_FOR).await;
    let mut authorizations = order.authorizations();
    while let Some(mut authorization) = authorizations.next().await.transpose()? {
        if authorization.status == AuthorizationStatus::Pending {
            let challenge = authorization.challenge(ChallengeType::Http01);
            challenge.ok_or("the CA offers no HTTP-01 challenge")?.set_ready().await?;
        }
    }
    if order.poll_ready(&RetryPolicy::default()).await? != OrderStatus::Ready {
        let port = settings.http_port;
        return Err(format!(
            "the CA cannot validate it; its DNS name must lead to port {port} of a node"
        )
        .into());
    }
    let key = rcgen::KeyPair::generate()?;
    let mut request = rcgen::CertificateParams::new([host.to_owned()])?;
    request.distinguished_name = rcgen::DistinguishedName::new();
    order.finalize_csr(request.serialize_request(&key)?.der()).await?;
    let chain = order.poll_certificate(&RetryPolicy::default()).await?;
    let Validity { from, until } = Validity::of(&chain).ok_or("the CA sent no certificate")?;
    let certificate = Certificate {
        directory: settings.acme_directory.clone(),
        renew_at: until - (until - from) / 3,
        pem: format!("{chain}\n{}", key.serialize_pem()),
    };
    store(manager, certificate_object(host), &certificate).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::mock_server;

    fn get(url: &str) -> hyper::Request<BodyWrapper<Bytes>> {
        hyper::Request::get(url).body(BodyWrapper::default()).expect("a request")
    }

    #[tokio::test]
    async fn requests_use_the_proxy_unless_no_proxy_lists_the_ca() {
        let (proxy, serve) = mock_server::busy().await;
        let (https_proxy, no_proxy) = (Some(proxy), Some("203.0.113.8".to_owned()));
        let proxies = Proxies { http_proxy: None, https_proxy, no_proxy };
        let transport = Transport::new(None, proxies, &AskedPause::default()).expect("a client");
        let (sent, head) = tokio::join!(transport.request(get("https://203.0.113.7/")), serve);
        assert!(sent.is_err() && head.starts_with("CONNECT 203.0.113.7:443 "), "{head}");
        let listed = url::Url::parse("https://203.0.113.8/").expect("a URL");
        assert!(matches!(transport.client.proxy_for(&listed).await, Ok(None)));
    }

    #[tokio::test]
    async fn retry_after_delays_the_next_order() {
        let (url, serve) = mock_server::busy().await;
        let tls = runtime::http::Trust::empty().client_config().expect("a configuration");
        let client = Client::new(tls, Proxies::default());
        let transport = Transport { client, asked: AskedPause::default() };
        let (sent, _head) = tokio::join!(transport.request(get(&url)), serve);
        assert!(sent.is_ok());
        assert_eq!(transport.asked.at_least(RETRY_FIRST), Duration::from_secs(120));
        assert_eq!(transport.asked.at_least(RETRY_MAX), RETRY_MAX);
    }
}
