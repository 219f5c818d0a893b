//! Responses: errors as `Status` objects, and warnings as headers.

use axum::Json;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde_json::{Value, json};
use starling_agent::error::{ErrorKind, ServiceError};
use starling_agent::peer::http::status_of;
use starling_api::frameworks::json::Bad;
use starling_api::frameworks::kubernetes::machinery::managed::ApplyError;

use super::catalog::Kind;

pub(super) const WARNINGS_MAX: usize = 32;
const WARNING_CHARS_MAX: usize = 512;

pub(super) type Reply = Result<Response, Status>;

/// An error as Kubernetes reports it.
#[derive(Debug)]
pub(super) struct Status {
    pub(super) code: StatusCode,
    reason: &'static str,
    message: String,
    details: Option<Box<Value>>,
}

impl Status {
    pub(super) fn new(code: StatusCode, reason: &'static str, message: impl Into<String>) -> Self {
        Self { code, reason, message: message.into(), details: None }
    }

    pub(super) fn malformed(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "BadRequest", message)
    }

    pub(super) fn invalid(message: impl Into<String>) -> Self {
        Self::new(StatusCode::UNPROCESSABLE_ENTITY, "Invalid", message)
    }

    pub(super) fn not_found(kind: Kind, name: &str) -> Self {
        let message = format!("{} {name:?} not found", kind.names.plural);
        Self::new(StatusCode::NOT_FOUND, "NotFound", message)
    }

    fn with_details(self, details: Value) -> Self {
        Self { details: Some(Box::new(details)), ..self }
    }

    /// Names the object that the error is about, unless the error already has details.
    pub(super) fn about(self, kind: Kind, name: &str) -> Self {
        if self.details.is_some() || name.is_empty() {
            return self;
        }
        let mut details = details(kind, name);
        match self.code {
            StatusCode::NOT_FOUND | StatusCode::CONFLICT | StatusCode::FORBIDDEN => {}
            // kubectl prints the causes instead of the message, so they must hold all of it.
            StatusCode::UNPROCESSABLE_ENTITY => {
                let cause = self.message.split_once(": ").filter(|(field, _)| !field.contains(' '));
                let Some((field, message)) = cause else { return self };
                details["kind"] = kind.names.kind.into();
                details["causes"] =
                    json!([{ "reason": "FieldValueInvalid", "field": field, "message": message }]);
            }
            _ => return self,
        }
        self.with_details(details)
    }

    pub(super) fn into_object(self) -> Value {
        let mut object = json!({
            "apiVersion": "v1",
            "kind": "Status",
            "metadata": {},
            "status": "Failure",
            "reason": self.reason,
            "message": self.message,
            "code": self.code.as_u16(),
        });
        if let Some(details) = self.details {
            object["details"] = *details;
        }
        object
    }
}

impl IntoResponse for Status {
    fn into_response(self) -> Response {
        (self.code, Json(self.into_object())).into_response()
    }
}

impl From<ServiceError> for Status {
    fn from(error: ServiceError) -> Self {
        let (kind, complaint) = (error.kind(), error.complaint());
        let message = complaint.one_line();
        let reason = match (kind, complaint.code.as_str()) {
            (_, "disruption_budget") => {
                let causes = json!([{ "reason": "DisruptionBudget", "message": message }]);
                return Self::new(StatusCode::TOO_MANY_REQUESTS, "TooManyRequests", message)
                    .with_details(json!({ "causes": causes }));
            }
            // Clients take 404 to mean the object that they named.
            (ErrorKind::Invalid, _) | (ErrorKind::NotFound, "no_such_image") => {
                return Self::invalid(message);
            }
            (ErrorKind::Conflict, "already_exists" | "name_taken") => "AlreadyExists",
            (ErrorKind::Conflict, _) => "Conflict",
            (ErrorKind::NotFound, _) => "NotFound",
            (ErrorKind::Malformed, _) => "BadRequest",
            (ErrorKind::Unauthenticated, _) => "Unauthorized",
            (ErrorKind::Forbidden, _) => "Forbidden",
            (ErrorKind::Unsupported, _) => "MethodNotAllowed",
            (ErrorKind::TooLarge, _) => "RequestEntityTooLarge",
            (ErrorKind::Unavailable, _) => "ServiceUnavailable",
            _ => "InternalError",
        };
        Self::new(status_of(kind), reason, message)
    }
}

impl From<Bad> for Status {
    fn from(bad: Bad) -> Self {
        ServiceError::from(bad).into()
    }
}

impl From<ApplyError> for Status {
    fn from(error: ApplyError) -> Self {
        let conflicts = match error {
            ApplyError::Bad(bad) => return bad.into(),
            ApplyError::Conflict(conflicts) => conflicts,
        };
        let (mut lines, mut causes) = (Vec::new(), Vec::new());
        for (field, manager) in conflicts {
            let text = format!("conflict with {manager:?}");
            lines.push(format!("{text}: {field}"));
            causes
                .push(json!({ "reason": "FieldManagerConflict", "message": text, "field": field }));
        }
        let noun = if lines.len() == 1 { "conflict" } else { "conflicts" };
        let message = format!("Apply failed with {} {noun}: {}", lines.len(), lines.join("\n"));
        Self::new(StatusCode::CONFLICT, "Conflict", message)
            .with_details(json!({ "causes": causes }))
    }
}

/// Identifies an object in a `Status`. The field `kind` holds the plural, as in Kubernetes.
pub(super) fn details(kind: Kind, name: &str) -> Value {
    let mut details = json!({ "name": name, "kind": kind.names.plural });
    if !kind.group().is_empty() {
        details["group"] = kind.group().into();
    }
    details
}

pub(super) fn ok(object: Value) -> Reply {
    reply(StatusCode::OK, object, &[])
}

pub(super) fn reply(code: StatusCode, object: Value, warnings: &[String]) -> Reply {
    let mut response = (code, Json(object)).into_response();
    for warning in warnings.iter().take(WARNINGS_MAX) {
        let printable = warning.chars().filter(|character| (' '..='~').contains(character));
        let text: String = printable.take(WARNING_CHARS_MAX).collect();
        let escaped = text.replace('\\', "\\\\").replace('"', "\\\"");
        if let Ok(value) = HeaderValue::from_str(&format!("299 - \"{escaped}\"")) {
            response.headers_mut().append(header::WARNING, value);
        }
    }
    Ok(response)
}
