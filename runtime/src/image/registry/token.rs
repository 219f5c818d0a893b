//! How a registry is shown who we are: by a password, or by a token that it has given out
//! elsewhere.
//!
//! A token is for one repository and what is to be done with it, and is kept as long as the
//! registry takes it. Several requests that are refused at once get one new token among them.

use bytes::Bytes;
use hyper::header::CONTENT_TYPE;
use hyper::{Method, StatusCode};
use serde::Deserialize;

use super::challenge::Challenge;
use super::refusal::REFUSAL_BYTES_MAX;
use super::session::{Answer, Ask, REDIRECTS_MAX, Session, Wish, redirects};
use super::url::{Url, escape};
use super::{Credential, RegistryError, credential_helper};

/// Longest token and what comes with it; those of large clouds have some 10 KiB.
const TOKEN_BYTES_MAX: usize = 256 << 10;

impl Session {
    /// Gets what the challenge of this answer wants, unless somebody got it meanwhile.
    pub(super) async fn renew(
        &self,
        shown: Option<String>,
        answer: Answer,
    ) -> Result<(), RegistryError> {
        let mut pass = self.pass.lock().await;
        if *pass != shown {
            return Ok(());
        }
        let challenge = answer.challenge();
        answer.body.little(REFUSAL_BYTES_MAX).await;
        if let Some(helper) = &self.helper {
            let answer =
                self.from_helper.get_or_init(|| credential_helper::get(helper, &self.host));
            // Not fatal yet: a public image needs only an anonymous token.
            if let Err(error) = answer.await {
                tracing::warn!(%helper, host = self.host, %error, "credential helper failed");
            }
        }
        let new = match challenge {
            None => return Err(self.unauthorised()),
            Some(Challenge::Basic) => self.credential().and_then(Credential::basic),
            Some(Challenge::Bearer { realm, service }) => {
                Some(format!("Bearer {}", self.token(&realm, service.as_deref(), None).await?))
            }
        };
        // The same again would be refused again.
        if new.is_none() || new == shown {
            return Err(self.unauthorised());
        }
        *pass = new;
        Ok(())
    }

    /// Fetches a token for the registry, or an anonymous one for the target of a `redirect`.
    pub(super) async fn token(
        &self,
        realm: &str,
        service: Option<&str>,
        redirect: Option<&Url>,
    ) -> Result<String, RegistryError> {
        let url =
            Url::parse(realm).ok_or_else(|| self.nonsense("returned an invalid token URL"))?;
        let url = self.check(url)?;
        let actions = if self.wish == Wish::Pull { "pull" } else { "pull,push" };
        let repository = redirect.and_then(repository_of).unwrap_or(self.repository.as_str());
        let scope = format!("repository:{repository}:{actions}");
        let credential = self.credential().filter(|_| redirect.is_none());
        let ask = match credential {
            Some(Credential::Identity(token)) => Ask {
                content: Some(Bytes::from(form(token, service, &scope))),
                ..Ask::new(Method::POST, url)
                    .with(CONTENT_TYPE, "application/x-www-form-urlencoded")
            },
            _ => {
                let url = service.map_or(url.clone(), |service| url.with("service", service));
                Ask::new(Method::GET, url.with("scope", &scope))
            }
        };
        let mut answer = self.request_token(&ask, credential.and_then(Credential::basic)).await?;
        answer.ours &= redirect.is_none();
        match answer.status {
            StatusCode::OK => {}
            StatusCode::BAD_REQUEST | StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN
                if answer.ours =>
            {
                return Err(self.unauthorised());
            }
            _ => return Err(self.refusal(answer, "token").await),
        }
        let bytes = answer.body.whole("a token", TOKEN_BYTES_MAX).await?;
        let token: Option<Token> = serde_json::from_slice(&bytes).ok();
        let token = token.and_then(|it| it.token.or(it.access_token)).filter(|it| !it.is_empty());
        token.ok_or_else(|| self.nonsense("returned an invalid token response"))
    }

    /// Follows the redirects of a token endpoint. Credentials stay on the endpoint's own server.
    async fn request_token(
        &self,
        ask: &Ask,
        basic: Option<String>,
    ) -> Result<Answer, RegistryError> {
        let (mut url, mut ours) = (ask.url.clone(), true);
        for _ in 0..=REDIRECTS_MAX {
            let pass = basic.as_deref().filter(|_| ours);
            let answer = Answer { ours, ..self.exchange(ask, &url, pass).await? };
            let keeps_method = matches!(answer.status.as_u16(), 307 | 308);
            if !keeps_method && !redirects(answer.status, &ask.method) {
                return Ok(answer);
            }
            url = self.next(&answer)?;
            ours &= url.server == ask.url.server;
            // The body contains the identity token.
            if !ours && ask.content.is_some() {
                return Ok(answer);
            }
            answer.body.little(REFUSAL_BYTES_MAX).await;
        }
        Err(RegistryError::Circles { host: self.host.clone() })
    }

    pub(super) fn unauthorised(&self) -> RegistryError {
        let (host, repository) = (self.host.clone(), self.repository.clone());
        if let (Some(helper), Some(Err(error))) = (&self.helper, self.from_helper.get()) {
            let (helper, why) = (helper.clone(), error.to_string());
            return RegistryError::CredentialHelper { host, helper, why };
        }
        match self.credential() {
            Some(_) => RegistryError::WrongCredentials { host, repository },
            None => RegistryError::NeedsCredentials { host, repository },
        }
    }
}

/// The repository in `/v2/REPOSITORY/KIND/REFERENCE`. A redirect may change it.
fn repository_of(url: &Url) -> Option<&str> {
    url.path.split('?').next()?.strip_prefix("/v2/")?.rsplitn(3, '/').nth(2)
}

fn form(identity: &str, service: Option<&str>, scope: &str) -> String {
    format!(
        "grant_type=refresh_token&client_id=starling&service={}&scope={}&refresh_token={}",
        escape(service.unwrap_or_default()),
        escape(scope),
        escape(identity)
    )
}

#[derive(Deserialize)]
struct Token {
    token: Option<String>,
    access_token: Option<String>,
}
