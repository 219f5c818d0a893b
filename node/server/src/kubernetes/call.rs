//! One resource request: its caller, parameters and body.

use std::path::Path;
use std::str::FromStr;
use std::sync::Arc;

use axum::body::Bytes;
use axum::http::{HeaderMap, header};
use serde_json::Value;
use starling_agent::kubernetes::{Caller, Target};
use starling_agent::service::{Principal, Service};
use starling_api::access::Role;
use starling_api::decode::value_count::{self, VALUES_MAX};
use starling_api::file::compose::documents;
use starling_api::frameworks::json;
use starling_api::frameworks::kubernetes::machinery::protobuf;
use starling_api::frameworks::kubernetes::selector::Selector;
use starling_api::frameworks::kubernetes::{Resource, meta, rbac};

use super::catalog::Subresource;
use super::history::{History, Key, Scope};
use super::route::{Route, Verb};
use super::status::Status;

#[derive(Clone)]
pub(super) struct Call {
    pub(super) service: Service,
    pub(super) history: Arc<History>,
    pub(super) caller: Caller,
    /// Valid for this route only. For a pod it may allow more than the pod's roles do.
    pub(super) principal: Principal,
    pub(super) route: Route,
    pub(super) query: Vec<(String, String)>,
    pub(super) headers: HeaderMap,
    pub(super) body: Bytes,
}

pub(super) fn flag(query: &[(String, String)], name: &str) -> bool {
    query
        .iter()
        .any(|(key, value)| key == name && (value == "1" || value.eq_ignore_ascii_case("true")))
}

impl Call {
    pub(super) fn value(&self, name: &str) -> Option<&str> {
        self.query.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    pub(super) fn values(&self, name: &str) -> Vec<String> {
        self.query.iter().filter(|(key, _)| key == name).map(|(_, value)| value.clone()).collect()
    }

    pub(super) fn flag(&self, name: &str) -> bool {
        flag(&self.query, name)
    }

    pub(super) fn number<T: FromStr>(&self, name: &str) -> Result<Option<T>, Status> {
        let number = self.value(name).map(str::parse::<T>).transpose();
        number.map_err(|_invalid| Status::malformed(format!("{name} must be a number")))
    }

    pub(super) fn header(&self, name: header::HeaderName) -> &str {
        self.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
    }

    pub(super) fn media_type(&self) -> &str {
        self.header(header::CONTENT_TYPE).split(';').next().unwrap_or_default().trim()
    }

    pub(super) fn is_yaml(&self) -> bool {
        self.media_type().ends_with("yaml")
    }

    pub(super) fn is_apply(&self) -> bool {
        self.route.verb == Verb::Patch && self.media_type() == "application/apply-patch+yaml"
    }

    pub(super) fn is_dry_run(&self) -> Result<bool, Status> {
        match self.value("dryRun") {
            None => Ok(false),
            Some("All") => Ok(true),
            Some(other) => Err(Status::invalid(format!("dryRun: {other:?} is unknown; use All"))),
        }
    }

    pub(super) fn selector(&self) -> Result<Selector, Status> {
        let [labels, fields] = self.selector_texts();
        let selector = Selector::parse(labels, fields).map_err(Status::malformed)?;
        selector.check_fields(self.route.kind.resource()).map_err(Status::malformed)?;
        Ok(selector)
    }

    fn selector_texts(&self) -> [&str; 2] {
        ["labelSelector", "fieldSelector"].map(|name| self.value(name).unwrap_or_default())
    }

    pub(super) fn history_key(&self) -> Key {
        let identity = self.principal.identity();
        let scope = Scope {
            caller: (identity.name, identity.namespace),
            kind: self.route.kind.names.kind,
            namespace: self.route.namespace.clone(),
        };
        Key { scope, selectors: self.selector_texts().map(str::to_owned) }
    }

    /// Checks that the caller may use `verb` on this route.
    pub(super) async fn authorize(&self, verb: Verb) -> Result<Principal, Status> {
        let Route { kind, namespace, name, subresource, .. } = &self.route;
        let namespace = kind.scope(namespace.as_deref().unwrap_or_default(), name);
        // A viewer may preview a write, as with `starling plan`.
        if let Caller::Token(principal) = &self.caller
            && principal.identity().role == Role::Viewer
            && matches!(verb, Verb::Create | Verb::Update | Verb::Patch)
            && matches!(subresource, None | Some(Subresource::Scale))
            && self.is_dry_run()?
        {
            if !namespace.is_empty() {
                principal.check_namespace(namespace)?;
            }
            return Ok(principal.clone());
        }
        let plural = kind.names.plural;
        let request = rbac::Request {
            verb: verb.name().to_owned(),
            group: kind.group().to_owned(),
            resource: match subresource {
                Some(subresource) => format!("{plural}/{}", subresource.name()),
                None => plural.to_owned(),
            },
            namespace: namespace.to_owned(),
            name: match verb {
                Verb::List | Verb::Watch => self.selector()?.name().unwrap_or_default().to_owned(),
                _ => name.clone(),
            },
        };
        let principal = self.service.authorize_kubernetes(&self.caller, request).await;
        principal.map_err(|error| Status::from(error).about(*kind, name))
    }

    /// Decodes a body of JSON, YAML or protobuf.
    pub(super) fn object(&self) -> Result<Value, Status> {
        if self.media_type().ends_with("protobuf") {
            return Ok(protobuf::decode(&self.body)?);
        }
        match json::object(&self.body) {
            Err(_) if self.is_yaml() => yaml(&self.body),
            object => Ok(object?),
        }
    }

    /// Refuses an object other than the one that the request was authorized for.
    pub(super) fn check_name(&self, object: &Value) -> Result<(), Status> {
        let (sent, expected) = (meta(object, "name"), self.route.name.as_str());
        if sent == expected {
            return Ok(());
        }
        Err(Status::malformed(format!("metadata.name is {sent:?}, but the URL has {expected:?}")))
    }

    pub(super) fn target<'a>(&'a self, resource: Resource, name: &'a str) -> Target<'a> {
        Target::new(resource, self.route.namespace.as_deref().unwrap_or_default(), name)
    }

    pub(super) async fn get(&self, resource: Resource) -> Result<Value, Status> {
        let target = self.target(resource, &self.route.name);
        Ok(self.service.get_kubernetes(&self.principal, target).await?)
    }

    pub(super) async fn list(&self, resource: Resource) -> Result<Vec<Value>, Status> {
        let (selector, namespace) = (self.selector()?, self.route.namespace.as_deref());
        let mut objects =
            self.service.list_kubernetes(&self.principal, resource, namespace).await?;
        objects.retain(|object| selector.matches(object));
        Ok(objects)
    }
}

fn yaml(body: &[u8]) -> Result<Value, Status> {
    let text = std::str::from_utf8(body)
        .map_err(|error| Status::malformed(format!("the body is not valid YAML: {error}")))?;
    let parsed = documents(text, Path::new("body")).map_err(Status::malformed)?;
    let mut values =
        parsed.into_iter().map(|document| document.value).filter(|value| !value.is_null());
    let (Some(object @ Value::Object(_)), None) = (values.next(), values.next()) else {
        return Err(Status::malformed("the body must be one YAML mapping"));
    };
    if value_count::of_value(&object) > VALUES_MAX {
        return Err(Status::malformed(format!("the body may have at most {VALUES_MAX} values")));
    }
    Ok(object)
}
