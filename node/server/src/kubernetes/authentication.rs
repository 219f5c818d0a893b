//! Identifies the caller of a Kubernetes request by its token.

use axum::Extension;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::Next;
use starling_agent::kubernetes::Caller;
use starling_agent::service::Service;

use super::status::{Reply, Status};
use crate::auth::token::{check_origin, presented};
use crate::body::Unread;
use crate::listen::connection::{Connection, Credential};

/// Whom a listener serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Audience {
    Users,
    /// Service account tokens are accepted as well as API tokens.
    Pods,
}

pub(super) async fn authenticate(
    State((service, audience)): State<(Service, Audience)>,
    Extension(connection): Extension<Connection>,
    request: Request,
    next: Next,
) -> Reply {
    let (mut head, body) = request.into_parts();
    let identified = identify(&service, audience, &head.headers).await;
    match identified {
        Ok((caller, credential)) => {
            connection.authenticated(credential);
            head.extensions.insert(caller);
            Ok(next.run(Request::from_parts(head, body)).await)
        }
        Err(status) => {
            drop(Unread::new(body));
            Err(status)
        }
    }
}

async fn identify(
    service: &Service,
    audience: Audience,
    headers: &HeaderMap,
) -> Result<(Caller, Credential), Status> {
    // Java clients send an origin with each WebSocket. A foreign page cannot add a bearer token.
    let is_bearer = headers
        .get(header::AUTHORIZATION)
        .is_some_and(|value| value.as_bytes().starts_with(b"Bearer "));
    if !is_bearer {
        check_origin(headers, None)?;
    }
    let token = presented(headers).ok_or_else(unauthorized)?;
    // Ignoring the header would act with more rights than the client asked for.
    if headers.contains_key("impersonate-user") {
        let message = "impersonation is not supported; use that user's own token instead of --as";
        return Err(Status::new(StatusCode::FORBIDDEN, "Forbidden", message));
    }
    if audience == Audience::Pods {
        let account = service.authenticate_pod(&token).await?;
        if let Some(account) = account {
            return Ok((Caller::Pod(account), Credential::PodToken(token)));
        }
    }
    let principal = service.authenticate(&token).await?.ok_or_else(unauthorized)?;
    Ok((Caller::Token(principal), Credential::Token(token)))
}

fn unauthorized() -> Status {
    let message = "this request needs a valid token; see `starling kubeconfig`";
    Status::new(StatusCode::UNAUTHORIZED, "Unauthorized", message)
}
