//! Orders one certificate from an ACME server, with the HTTP-01 challenge.
//!
//! The account is an encrypted object, so every node has it and can answer the challenge.

use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use gossip_core::id::ContentHash;
use gossip_core::object::{Kind, ObjectName};
use gossip_core::overlay::OverlaySettings;
use http_body_util::BodyExt as _;
use instant_acme::{
    Account, AccountBuilder, AccountCredentials, AuthorizationStatus, BodyWrapper, BytesResponse,
    ChallengeType, HttpClient, Identifier, NewAccount, NewOrder, Order, OrderStatus, RetryPolicy,
};
use runtime::http::{Client, Proxies, Trust, retry_after};
use serde::{Deserialize, Serialize};
use starling_api::text::chain;
use tokio::time::{sleep, timeout};

use super::certificates::schedule::{Failed, Stage};
use super::certificates::store;
use super::directory::stored;
use super::{NetworkManager, locked};
use crate::host::authority::Failure;
use crate::host::tls;
use crate::objects::defaults::own_proxies;

/// A longer `Retry-After` is cut to this, so that a wrong one cannot let a certificate expire.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(24 * 3600);
pub(super) const ORDER_TIMEOUT: Duration = Duration::from_secs(90);
/// For a new account's thumbprint to reach the proxies of all nodes.
const SPREAD_FOR: Duration = Duration::from_secs(3);
const CHECK_WITHIN: Duration = Duration::from_secs(4);
/// A new route's port may not be open yet.
const CHECKS_PER_ORDER: usize = 2;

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

/// The last `Retry-After` of a refusal during one order. instant-acme's errors omit it.
#[derive(Clone, Default)]
struct AskedPause(Arc<Mutex<Duration>>);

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
        &manager.agent,
        account_object(settings),
        &StoredAccount { thumbprint: account.key_thumbprint().to_owned(), credentials },
    )
    .await?;
    Ok(account)
}

/// Fetches a challenge as the CA will. That uses none of the CA's limits.
pub(super) async fn check(
    manager: &NetworkManager,
    settings: &OverlaySettings,
    host: &str,
) -> Result<(), String> {
    let (agent, name) = (&manager.agent, account_object(settings));
    let token = format!("starling-{:016x}", rand::random::<u64>());
    let fetch = async {
        let account = agent.store.look(move |core, _| stored(core, &name)).await?;
        let account = account.and_then(|own| own.plaintext(Kind::Acme, &agent.facts.key));
        let thumbprint =
            account.and_then(|own| thumbprint(&own)).ok_or("there is no account yet")?;
        let url = url::Url::parse(&format!("http://{host}/.well-known/acme-challenge/{token}"))?;
        let client = Client::new(Trust::empty().client_config()?, own_proxies(agent).await?);
        let mut response = client.bypassing_local().get(url).await?;
        let (expected, mut body) = (format!("{token}.{thumbprint}"), Vec::new());
        while body.len() < expected.len()
            && let Some(chunk) = response.chunk().await?
        {
            body.extend(chunk);
        }
        match body == expected.as_bytes() {
            true => Ok::<_, Failure>(()),
            false => Err(format!("another server answers, with {}", response.status()).into()),
        }
    };
    let result = timeout(CHECK_WITHIN, fetch).await.unwrap_or_else(|_| Err("no answer".into()));
    result.map_err(|error| chain(&*error))
}

/// Returns the chain and the private key as PEM.
pub(super) async fn order(
    manager: &NetworkManager,
    settings: &OverlaySettings,
    host: &str,
) -> Result<String, Failed> {
    let (asked, mut stage) = (AskedPause::default(), Stage::Request);
    let ordered = timeout(ORDER_TIMEOUT, try_order(manager, settings, host, &asked, &mut stage));
    let ordered = ordered.await.unwrap_or_else(|_| Err("the CA did not answer in time".into()));
    ordered.map_err(|error| Failed { error: chain(&*error), stage, retry_after: *locked(&asked.0) })
}

async fn try_order(
    manager: &NetworkManager,
    settings: &OverlaySettings,
    host: &str,
    asked: &AskedPause,
    stage: &mut Stage,
) -> Result<String, Failure> {
    let proxies = own_proxies(&manager.agent).await?;
    let transport = &Transport::new(settings.acme_ca.as_deref(), proxies, asked)?;
    let names = [Identifier::Dns(host.to_owned())];
    let request = NewOrder::new(&names);
    let mut order = match account(manager, settings, transport).await?.new_order(&request).await {
        Err(error) if is_forgotten(&error) => {
            register(manager, settings, transport).await?.new_order(&request).await?
        }
        order => order?,
    };
    // A failed check stops nothing: behind many routers, a node cannot reach its own public address.
    for _ in 0..CHECKS_PER_ORDER {
        sleep(SPREAD_FOR).await;
        let obstacle = check(manager, settings, host).await.err();
        let has_passed = obstacle.is_none();
        *stage = Stage::Validation { obstacle };
        if has_passed {
            break;
        }
    }
    let mut authorizations = order.authorizations();
    while let Some(mut authorization) = authorizations.next().await.transpose()? {
        if authorization.status == AuthorizationStatus::Pending {
            let challenge = authorization.challenge(ChallengeType::Http01);
            challenge.ok_or("the CA offers no HTTP-01 challenge")?.set_ready().await?;
        }
    }
    let status = order.poll_ready(&RetryPolicy::default()).await;
    if !matches!(status, Ok(OrderStatus::Ready)) {
        let reason = refusal(&mut order).await.or(status.err().map(|error| chain(&error)));
        return Err(format!("the CA cannot validate it: {}", reason.unwrap_or_default()).into());
    }
    let key = rcgen::KeyPair::generate()?;
    let mut request = rcgen::CertificateParams::new([host.to_owned()])?;
    request.distinguished_name = rcgen::DistinguishedName::new();
    order.finalize_csr(request.serialize_request(&key)?.der()).await?;
    let chain = order.poll_certificate(&RetryPolicy::default()).await?;
    Ok(format!("{chain}\n{}", key.serialize_pem()))
}

/// Why the CA has failed a challenge, in its own words.
async fn refusal(order: &mut Order) -> Option<String> {
    let mut authorizations = order.authorizations();
    let mut authorization = authorizations.next().await?.ok()?;
    let state = authorization.refresh().await.ok()?;
    let problem = state.challenges.iter().find_map(|challenge| challenge.error.as_ref())?;
    Some(problem.detail.clone().unwrap_or_else(|| problem.to_string()))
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
    async fn retry_after_is_noted() {
        let (url, serve) = mock_server::busy().await;
        let tls = runtime::http::Trust::empty().client_config().expect("a configuration");
        let client = Client::new(tls, Proxies::default());
        let transport = Transport { client, asked: AskedPause::default() };
        let (sent, _head) = tokio::join!(transport.request(get(&url)), serve);
        assert!(sent.is_ok());
        assert_eq!(*locked(&transport.asked.0), Duration::from_secs(120));
    }
}
