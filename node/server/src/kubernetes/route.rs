//! Parses the method and path of a resource request.

use axum::http::{Method, StatusCode};
use percent_encoding::percent_decode_str;

use super::catalog::{Backend, Kind, Subresource};
use super::status::Status;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verb {
    Get,
    List,
    Watch,
    Create,
    Update,
    Patch,
    Delete,
    DeleteCollection,
}

impl Verb {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Get => "get",
            Self::List => "list",
            Self::Watch => "watch",
            Self::Create => "create",
            Self::Update => "update",
            Self::Patch => "patch",
            Self::Delete => "delete",
            Self::DeleteCollection => "deletecollection",
        }
    }
}

/// A request that the catalog allows. Only namespaced kinds have a namespace, and they lack one
/// only in a list or watch.
#[derive(Clone, Debug)]
pub(super) struct Route {
    pub(super) verb: Verb,
    pub(super) kind: Kind,
    pub(super) namespace: Option<String>,
    /// Empty for a collection.
    pub(super) name: String,
    pub(super) subresource: Option<Subresource>,
}

impl Route {
    pub(super) fn parse(method: &Method, path: &str, is_watch: bool) -> Result<Self, Status> {
        let unknown = || {
            let group = path.strip_prefix("/apis/").and_then(|rest| rest.split('/').next());
            let why =
                starling_api::frameworks::kubernetes::why_unsupported(group.unwrap_or_default());
            let message =
                format!("{path} is not part of Starling's subset of the Kubernetes API: {why}");
            Status::new(StatusCode::NOT_FOUND, "NotFound", message)
        };
        let parts = segments(path);
        let (group, version, rest) = match &parts[..] {
            ["api", version, rest @ ..] => ("", *version, rest),
            ["apis", group, version, rest @ ..] => (*group, *version, rest),
            _ => return Err(unknown()),
        };
        let (namespace, rest) = match rest {
            ["namespaces", _] | ["namespaces", _, "status"] => (None, rest),
            ["namespaces", namespace, rest @ ..] => (Some(decode(namespace)?), rest),
            _ => (None, rest),
        };
        let (plural, rest) = rest.split_first().ok_or_else(unknown)?;
        let kind = Kind::find(group, plural)
            .filter(|kind| kind.version() == version && (kind.is_namespaced || namespace.is_none()))
            .ok_or_else(unknown)?;
        let spans_namespaces = kind.is_namespaced && namespace.is_none();
        let (name, subresource) = match rest {
            [] => (String::new(), None),
            _ if spans_namespaces => return Err(unknown()),
            [name] => (decode(name)?, None),
            [name, part] => (decode(name)?, Some(kind.subresource(part).ok_or_else(unknown)?)),
            _ => return Err(unknown()),
        };
        let verb = match (method.as_str(), rest) {
            ("GET", []) if is_watch => Some(Verb::Watch),
            ("GET", []) => Some(Verb::List),
            _ if spans_namespaces => None,
            ("GET", _) if subresource.is_some_and(Subresource::is_session) => Some(Verb::Create),
            ("GET", _) => Some(Verb::Get),
            ("POST", [] | [_, _]) => Some(Verb::Create),
            ("PUT", [_, ..]) => Some(Verb::Update),
            ("PATCH", [_, ..]) => Some(Verb::Patch),
            ("DELETE", []) => Some(Verb::DeleteCollection),
            ("DELETE", _) => Some(Verb::Delete),
            _ => None,
        };
        let allowed = subresource.map_or(kind.verbs(), Subresource::verbs);
        let verb = verb.filter(|verb| allowed.contains(verb)).ok_or_else(|| {
            let cause = match kind.backend {
                Backend::Empty => format!("Starling has no {plural}; use Deployments"),
                Backend::Objects(resource) if !resource.is_writable() => {
                    format!("{plural} are read-only")
                }
                _ => "`kubectl api-resources -o wide` lists the verbs".to_owned(),
            };
            let message = format!("{method} {path} is not supported: {cause}");
            Status::new(StatusCode::METHOD_NOT_ALLOWED, "MethodNotAllowed", message)
        })?;
        Ok(Self { verb, kind, namespace, name, subresource })
    }
}

pub(super) fn segments(path: &str) -> Vec<&str> {
    path.split('/').filter(|segment| !segment.is_empty()).collect()
}

fn decode(segment: &str) -> Result<String, Status> {
    match percent_decode_str(segment).decode_utf8() {
        Ok(name) if !name.contains(['/', '%']) => Ok(name.into_owned()),
        _ => Err(Status::malformed(format!("invalid name {segment:?}; use UTF-8 without / or %"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_cannot_borrow_the_rights_of_another_scope() {
        for (method, path) in [
            (Method::GET, "/api/v1/namespaces/team/nodes"),
            (Method::DELETE, "/api/v1/namespaces/team/namespaces/other"),
            (Method::GET, "/api/v1/namespaces/team/pods/other%2Fweb"),
            (Method::GET, "/api/v1/secrets/login"),
            (Method::DELETE, "/api/v1/pods"),
            (Method::PUT, "/api/v1/namespaces/team/pods/web/status"),
        ] {
            assert!(Route::parse(&method, path, false).is_err(), "{method} {path}");
        }
    }

    #[test]
    fn names_are_decoded_and_sessions_need_create() {
        let path = "/api/v1/namespaces/team/pods/web%2D1/exec";
        let route = Route::parse(&Method::GET, path, false).expect("a route");
        assert_eq!((route.verb, route.name.as_str()), (Verb::Create, "web-1"));
    }
}
