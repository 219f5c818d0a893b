//! What is said with one registry about one repository: who we are, where it sends us, and
//! what its refusals mean.
//!
//! ```text
//! ask ──401, challenge──▶ token from the realm ──▶ ask again ──307──▶ another host, without it
//! ```
//!
//! Invariant: credentials and tokens go to the very server that was named (scheme, host and
//! port), and credentials to the realm of its own challenge; once an answer has sent us to
//! another server, neither is sent again. Such a server's challenge is answered only with an
//! anonymous token. A registry with TLS never leads to a server without it.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::SystemTime;

use bytes::Bytes;
use hyper::header::{
    AUTHORIZATION, HeaderMap, HeaderName, HeaderValue, LOCATION, WWW_AUTHENTICATE,
};
use hyper::{Method, StatusCode};
use tokio::sync::{Mutex, OnceCell};

use super::challenge::Challenge;
use super::refusal::{REFUSAL_BYTES_MAX, plain};
use super::retry::{Met, Tries};
use super::transport::{Body, Content, Pieces, Transport};
use super::url::{Allowed, Reach, Server, Url, reach};
use super::{Credential, Patience, RegistryError, RegistryOptions, Speak};

/// How often one request may be sent elsewhere: as often as browsers go along.
pub(super) const REDIRECTS_MAX: usize = 10;

/// What is to be done with a repository.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Wish {
    Pull,
    Push,
}

/// One registry and one repository of it.
pub(super) struct Session {
    transport: Arc<Transport>,
    /// As people write it.
    pub(super) host: String,
    pub(super) server: Server,
    pub(super) repository: String,
    pub(super) wish: Wish,
    inline: Option<Credential>,
    /// The credential helper of this host, and its answer once it has run.
    pub(super) helper: Option<String>,
    pub(super) from_helper: OnceCell<std::io::Result<Option<Credential>>>,
    pub(super) patience: Patience,
    /// The header that shows who we are, once that was asked for.
    pub(super) pass: Mutex<Option<String>>,
    /// The `Authorization` headers for the targets of redirects, obtained without credentials.
    anonymous: Mutex<BTreeMap<Server, String>>,
    met: AtomicBool,
}

/// One request.
#[derive(Debug)]
pub(super) struct Ask {
    pub(super) method: Method,
    pub(super) url: Url,
    pub(super) headers: Vec<(HeaderName, String)>,
    pub(super) content: Option<Bytes>,
}

/// The answer to one.
#[derive(Debug)]
pub(super) struct Answer {
    pub(super) status: StatusCode,
    pub(super) headers: HeaderMap,
    pub(super) body: Body,
    /// Who gave it.
    pub(super) url: Url,
    /// Whether that is the registry itself.
    pub(super) ours: bool,
}

impl Ask {
    pub(super) fn new(method: Method, url: Url) -> Self {
        Self { method, url, headers: Vec::new(), content: None }
    }

    pub(super) fn with(mut self, name: HeaderName, value: impl Into<String>) -> Self {
        self.headers.push((name, value.into()));
        self
    }
}

impl Answer {
    pub(super) fn challenge(&self) -> Option<Challenge> {
        let headers = self.headers.get_all(WWW_AUTHENTICATE).iter();
        Challenge::choose(headers.filter_map(|header| header.to_str().ok()))
    }

    pub(super) fn header(&self, name: &HeaderName) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }
}

impl fmt::Debug for Session {
    fn fmt(&self, to: &mut fmt::Formatter) -> fmt::Result {
        write!(to, "Session({}/{})", self.host, self.repository)
    }
}

impl Session {
    pub(super) fn new(
        transport: &Arc<Transport>,
        host: &str,
        repository: &str,
        wish: Wish,
        options: &RegistryOptions,
    ) -> Result<Self, RegistryError> {
        let server = Server::named(host, options).ok_or_else(|| RegistryError::NoHost {
            host: host.to_owned(),
            source: std::io::ErrorKind::InvalidInput.into(),
        })?;
        Ok(Self {
            transport: Arc::clone(transport),
            host: host.to_owned(),
            server,
            repository: repository.to_owned(),
            wish,
            inline: options.credentials.get(host).cloned(),
            helper: options.helpers.for_host(host),
            from_helper: OnceCell::new(),
            patience: options.patience.clone(),
            pass: Mutex::default(),
            anonymous: Mutex::default(),
            met: AtomicBool::new(false),
        })
    }

    /// The helper's credentials if it supplied any, or else the inline ones.
    pub(super) fn credential(&self) -> Option<&Credential> {
        match self.from_helper.get() {
            Some(Ok(Some(credential))) => Some(credential),
            _ => self.inline.as_ref(),
        }
    }

    /// Something of this repository: `manifests/latest`.
    pub(super) fn at(&self, what: &str) -> Url {
        self.server.at(format!("/v2/{}/{what}", self.repository))
    }

    /// Asks until there is an answer of success, or it is of no use.
    pub(super) async fn persist(&self, ask: &Ask, wanted: &str) -> Result<Answer, RegistryError> {
        self.persist_within(&mut Tries::new(), ask, wanted).await
    }

    /// The same as a part of something that has its own tries: tries within tries would
    /// multiply, and a registry that fell silent be waited for by the half hour.
    pub(super) async fn persist_within(
        &self,
        tries: &mut Tries,
        ask: &Ask,
        wanted: &str,
    ) -> Result<Answer, RegistryError> {
        loop {
            let error = match self.once(ask, wanted).await {
                Ok(answer) => return Ok(answer),
                Err(error) => error,
            };
            self.pause(tries, error).await?;
        }
    }

    /// Asks once. An answer that is none of success is an error.
    pub(super) async fn once(&self, ask: &Ask, wanted: &str) -> Result<Answer, RegistryError> {
        let answer = self.follow(ask).await?;
        if answer.status.is_success() {
            return Ok(answer);
        }
        Err(self.refusal(answer, wanted).await)
    }

    /// Waits before the next try, or gives the error back if there is to be none.
    pub(super) async fn pause(
        &self,
        tries: &mut Tries,
        error: RegistryError,
    ) -> Result<(), RegistryError> {
        let met = if self.met.load(Ordering::Relaxed) { Met::Before } else { Met::Never };
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
        let chance = now.map_or(0, |now| u64::from(now.subsec_micros()));
        let Some(pause) = tries.next(&error, met, &self.patience, chance) else {
            return Err(error);
        };
        tracing::debug!(host = self.host, %error, ?pause, "trying again");
        tokio::time::sleep(pause).await;
        Ok(())
    }

    /// Asks, shows who we are if that is wanted, and goes where the answer sends us.
    pub(super) async fn follow(&self, ask: &Ask) -> Result<Answer, RegistryError> {
        let mut url = ask.url.clone();
        let mut ours = url.server == self.server;
        let mut renewed = false;
        let mut challengers = Vec::new();
        let mut left = REDIRECTS_MAX;
        loop {
            let pass = if ours {
                self.pass.lock().await.clone()
            } else {
                self.anonymous.lock().await.get(&url.server).cloned()
            };
            let answer = Answer { ours, ..self.exchange(ask, &url, pass.as_deref()).await? };
            self.met.fetch_or(ours, Ordering::Relaxed);
            if answer.status == StatusCode::UNAUTHORIZED && ours && !renewed {
                renewed = true;
                url = answer.url.clone();
                self.renew(pass, answer).await?;
                continue;
            }
            if answer.status == StatusCode::UNAUTHORIZED
                && self.wish == Wish::Pull
                && answer.url.server != self.server
                && !challengers.contains(&answer.url.server)
                && let Some(Challenge::Bearer { realm, service }) = answer.challenge()
            {
                url = answer.url;
                answer.body.little(REFUSAL_BYTES_MAX).await;
                challengers.push(url.server.clone());
                let token = self.token(&realm, service.as_deref(), Some(&url)).await?;
                self.anonymous.lock().await.insert(url.server.clone(), format!("Bearer {token}"));
                continue;
            }
            if !redirects(answer.status, &ask.method) {
                return Ok(answer);
            }
            if left == 0 {
                return Err(RegistryError::Circles { host: self.host.clone() });
            }
            left -= 1;
            url = self.next(&answer)?;
            answer.body.little(REFUSAL_BYTES_MAX).await;
            ours &= url.server == self.server;
        }
    }

    /// Sends a stream to where an earlier answer of this registry said. It is sent once.
    pub(super) async fn send(
        &self,
        method: Method,
        url: Url,
        headers: &[(HeaderName, String)],
        pieces: Pieces,
    ) -> Result<Answer, RegistryError> {
        let ours = url.server == self.server;
        let pass = if ours { self.pass.lock().await.clone() } else { None };
        self.request(&method, url, headers, pass.as_deref(), Content::Stream(pieces)).await
    }

    /// Sends a request to `url`, which a redirect may have changed, and returns any answer.
    pub(super) async fn exchange(
        &self,
        ask: &Ask,
        url: &Url,
        pass: Option<&str>,
    ) -> Result<Answer, RegistryError> {
        let content = Content::Whole(ask.content.clone().unwrap_or_default());
        self.request(&ask.method, url.clone(), &ask.headers, pass, content).await
    }

    /// Where an answer sends us, if we go there.
    pub(super) fn next(&self, answer: &Answer) -> Result<Url, RegistryError> {
        let host = || self.host.clone();
        let Some(location) = answer.header(&LOCATION) else {
            let why = "sent a redirect without a location".to_owned();
            return Err(RegistryError::Nonsense { host: host(), why });
        };
        let Some(url) = answer.url.join(location) else {
            let to = plain(location);
            return Err(RegistryError::Forbidden {
                host: host(),
                to,
                why: "which is not a valid URL",
            });
        };
        self.check(url)
    }

    /// Checks what can be seen of a place before its name is resolved.
    pub(super) fn check(&self, url: Url) -> Result<Url, RegistryError> {
        let forbidden = |why| {
            let (host, to) = (self.host.clone(), plain(&url.to_string()));
            Err(RegistryError::Forbidden { host, to, why })
        };
        if url.server.speak == Speak::Plain && self.server.speak == Speak::Tls {
            return forbidden("which is not encrypted");
        }
        let allowed = self.allowed(&url.server);
        if url.server.host.parse().is_ok_and(|address| !allowed.has(address)) {
            return forbidden("which is a loopback or link-local address");
        }
        Ok(url)
    }

    /// Which addresses a server may have.
    fn allowed(&self, server: &Server) -> Allowed {
        let name = self.server.host.as_str();
        if *server == self.server {
            return Allowed::Any;
        }
        let here = name == "localhost" || name.ends_with(".localhost");
        let own = if here { Some(Reach::Machine) } else { name.parse().ok().map(reach) };
        let own = own.or_else(|| self.transport.reach_of(&self.server));
        Allowed::As(own.unwrap_or(Reach::Wide))
    }

    async fn request(
        &self,
        method: &Method,
        url: Url,
        headers: &[(HeaderName, String)],
        pass: Option<&str>,
        content: Content,
    ) -> Result<Answer, RegistryError> {
        let pass = pass.map(|pass| (AUTHORIZATION, pass.to_owned()));
        let mut all = HeaderMap::new();
        for (name, value) in headers.iter().chain(&pass) {
            // Only credentials and tokens can contain what is invalid in a header.
            let value =
                HeaderValue::from_str(value).map_err(|_invalid| match self.credential() {
                    Some(_) => self.unauthorised(),
                    None => self.nonsense("returned a token that is not valid in a header"),
                })?;
            all.append(name, value);
        }
        let allowed = self.allowed(&url.server);
        let (status, headers, body) =
            self.transport.send(method, &url, allowed, all, content).await?;
        Ok(Answer { status, headers, body, ours: url.server == self.server, url })
    }

    pub(super) fn nonsense(&self, why: impl Into<String>) -> RegistryError {
        RegistryError::Nonsense { host: self.host.clone(), why: why.into() }
    }
}

/// Whether to go on elsewhere. What changes something there is not sent a second time.
pub(super) fn redirects(status: StatusCode, method: &Method) -> bool {
    matches!(status.as_u16(), 301 | 302 | 303 | 307 | 308)
        && (method == Method::GET || method == Method::HEAD)
}
