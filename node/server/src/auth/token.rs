//! Authenticates the callers of the TCP listeners, and refuses requests that other sites cause.

use axum::Extension;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderValue, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use starling_agent::error::{ErrorKind, ServiceError};
use starling_agent::service::{Principal, Service};
use starling_api::types::Complaint;

use crate::listen::connection::{Connection, Credential};

/// How one listener treats its callers.
#[derive(Clone, Debug)]
pub(crate) struct Gate {
    pub(crate) service: Service,
    /// Whether it serves the dashboard. No other listener takes requests from pages.
    pub(crate) has_pages: bool,
    pub(crate) allows_anonymous: bool,
}

/// The token in any of its forms. Credentials that cannot be read are an empty token.
pub fn presented(headers: &HeaderMap) -> Option<String> {
    let Some(value) = headers.get(header::AUTHORIZATION) else {
        // A browser can set no other header on a WebSocket.
        let mut protocols = headers.get(header::SEC_WEBSOCKET_PROTOCOL)?.to_str().ok()?.split(',');
        return protocols.find_map(|it| it.trim().strip_prefix("bearer.")).map(str::to_owned);
    };
    let password = |encoded: &str| {
        let pair =
            String::from_utf8(data_encoding::BASE64.decode(encoded.as_bytes()).ok()?).ok()?;
        Some(pair.split_once(':')?.1.to_owned())
    };
    let token =
        value.to_str().ok().and_then(|it| it.split_once([' ', '='])).and_then(|(scheme, rest)| {
            match scheme.to_lowercase().as_str() {
                // DC/OS clients send `token=SECRET`.
                "bearer" | "token" => Some(rest.trim().to_owned()),
                "basic" => password(rest.trim()),
                _ => None,
            }
        });
    Some(token.unwrap_or_default())
}

/// Refuses a request from a page, unless this listener served that page under `scheme`.
pub fn check_origin(headers: &HeaderMap, scheme: Option<&str>) -> Result<(), ServiceError> {
    let own = scheme.zip(headers.get(header::HOST).and_then(|it| it.to_str().ok()));
    let is_own = |origin: &HeaderValue| {
        own.is_some_and(|(scheme, host)| *origin == format!("{scheme}://{host}"))
    };
    if headers.get(header::ORIGIN).is_none_or(is_own) {
        return Ok(());
    }
    let complaint = Complaint::new("foreign_origin", "requests from other sites are refused")
        .hint("a proxy must pass the Host header on unchanged");
    Err(ServiceError::new(ErrorKind::Forbidden, complaint))
}

pub(crate) async fn authenticate(
    State(gate): State<Gate>,
    Extension(connection): Extension<Connection>,
    mut request: Request,
    next: Next,
) -> Result<Response, ServiceError> {
    check_origin(request.headers(), gate.has_pages.then_some("https"))?;
    let token = presented(request.headers());
    let principal = match &token {
        Some(token) => gate.service.authenticate(token).await?,
        None => gate.allows_anonymous.then(Principal::anonymous),
    };
    let Some(principal) = principal else {
        let complaint = Complaint::new("unauthenticated", "this request needs a valid token")
            .because(if token.is_some() { "the token is unknown, revoked or expired" } else { "it has none" })
            .hint("create one with `starling token create`; send it as Bearer or as the Basic password, or save it with `starling context add`");
        drop(crate::body::Unread::new(request.into_body()));
        // A Basic challenge would make browsers cover the dashboard with their own dialog.
        let challenge = if gate.has_pages { "Bearer" } else { "Basic realm=\"starling\"" };
        let error = ServiceError::new(ErrorKind::Unauthenticated, complaint);
        return Ok(([(header::WWW_AUTHENTICATE, challenge)], error).into_response());
    };
    connection.authenticated(token.map_or(Credential::Anonymous, Credential::Token));
    request.extensions_mut().insert(principal);
    Ok(next.run(request).await)
}
