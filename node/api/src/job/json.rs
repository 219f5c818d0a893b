//! Reads a `JobRequest` from a JSON object. Unknown fields and contradictions are errors.

use std::collections::BTreeSet;

use serde_json::{Map, Value};

use super::JobRequest;
use super::options::Options as _;

/// Fields that exclude each other. A test of the CLI compares these tables with its flags.
const CONFLICTS: &[(&str, &[&str])] = &[
    ("exec", &["rootfs"]),
    ("replicas", &["array"]),
    ("global", &["replicas", "array", "cron", "interactive", "tty"]),
    ("max_concurrent", &["gang"]),
    ("cron", &["replicas", "interactive", "tty"]),
    ("interactive", &["replicas", "array"]),
    ("tty", &["replicas", "array"]),
    ("ship", &["workdir"]),
    ("uts", &["hostname"]),
    ("health_http", &["health_cmd"]),
    ("health_tcp", &["health_cmd", "health_http"]),
    (
        "no_healthcheck",
        &[
            "health_cmd",
            "health_interval",
            "health_timeout",
            "health_retries",
            "health_start_period",
            "health_start_interval",
            "health_http",
            "health_tcp",
            "health_on_failure",
        ],
    ),
    ("ready_http", &["ready_cmd"]),
    ("ready_tcp", &["ready_cmd", "ready_http"]),
    (
        "no_readycheck",
        &["ready_interval", "ready_deadline", "ready_cmd", "ready_http", "ready_tcp"],
    ),
    ("update_max_surge", &["update_parallelism", "update_order"]),
    ("update_max_unavailable", &["update_parallelism", "update_order"]),
];

/// Each field with the one that it needs.
const REQUIRES: &[(&str, &str)] =
    &[("gang", "array"), ("max_concurrent", "array"), ("time_zone", "cron"), ("ship", "exec")];

const ALIASES: &[(&str, &str)] =
    &[("net", "network"), ("net_alias", "network_alias"), ("dns_opt", "dns_option")];

/// A field that cannot be accepted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FieldError {
    pub field: String,
    pub reason: String,
    /// For an unknown field, the most similar valid name.
    pub nearest: Option<String>,
}

impl JobRequest {
    /// The JSON Schema of each field, by name.
    pub fn properties() -> Map<String, Value> {
        let mut properties = Map::new();
        Self::describe(&mut properties);
        properties
    }

    /// Reads the fields of one job. In their names, `-` and `_` are equivalent.
    pub fn from_fields(fields: &Map<String, Value>) -> Result<Self, FieldError> {
        let invalid = |field: &str, reason: String| FieldError {
            field: field.to_owned(),
            reason,
            nearest: None,
        };
        let (mut request, mut given) = (Self::default(), BTreeSet::<String>::new());
        for (field, value) in fields {
            let key = field.replace('-', "_");
            let key = ALIASES.iter().find(|it| it.0 == key).map_or(key.as_str(), |it| it.1);
            let Some(is_set) = request.set(key, value) else {
                let properties = Self::properties();
                let names = properties.keys().map(String::as_str).chain([crate::file::SIDECARS]);
                let nearest = crate::text::nearest(key, names).map(str::to_owned);
                return Err(FieldError { nearest, ..invalid(field, "unknown field".to_owned()) });
            };
            if is_set.map_err(|reason| invalid(field, reason))? {
                given.insert(key.to_owned());
            }
        }
        for (field, others) in CONFLICTS.iter().filter(|it| given.contains(it.0)) {
            if let Some(other) = others.iter().find(|it| given.contains(**it)) {
                return Err(invalid(field, format!("cannot be used with {other}")));
            }
        }
        // As with flags, a field is not required if another one excludes it.
        let excludes = |a: &str, b: &str| CONFLICTS.iter().any(|it| it.0 == a && it.1.contains(&b));
        let is_missing = |field: &str| {
            !given.iter().any(|it| it == field || excludes(it, field) || excludes(field, it))
        };
        match REQUIRES.iter().find(|it| given.contains(it.0) && is_missing(it.1)) {
            Some((field, other)) => Err(invalid(field, format!("requires {other}"))),
            None => Ok(request),
        }
    }

    /// The first field that needs the caller's files or environment, which an agent cannot read.
    pub fn client_only_field(&self) -> Option<&'static str> {
        let fields = [
            ("env_file", !self.env_file.is_empty()),
            ("label_file", !self.label_file.is_empty()),
            ("ship", !self.ship.is_empty()),
            ("env", self.env.iter().any(|(_, value)| value.is_none())),
        ];
        fields.into_iter().find(|it| it.1).map(|it| it.0)
    }
}
