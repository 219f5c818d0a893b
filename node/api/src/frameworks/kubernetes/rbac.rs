//! Roles and bindings: what a service account may do. They do not apply to Starling's own tokens.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{Resource, items};

pub const READ_VERBS: [&str; 3] = ["get", "list", "watch"];

/// The cluster roles that exist without being stored.
pub const BUILT_IN: [&str; 4] = ["admin", "cluster-admin", "edit", "view"];

/// The most combinations of verb, group, resource and name in a role that a pod writes or binds.
const COMBINATIONS_MAX: usize = 10_000;

/// A field that the request lacks is empty.
#[derive(Clone, Debug, Default)]
pub struct Request {
    pub verb: String,
    pub group: String,
    /// `pods`, or `pods/log`.
    pub resource: String,
    pub namespace: String,
    pub name: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Rule {
    verbs: Vec<String>,
    api_groups: Vec<String>,
    resources: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    resource_names: Vec<String>,
}

impl Rule {
    /// For all groups.
    pub fn new<'a>(verbs: &[&str], resources: impl IntoIterator<Item = &'a str>) -> Self {
        Self {
            verbs: verbs.iter().copied().map(str::to_owned).collect(),
            api_groups: vec!["*".to_owned()],
            resources: resources.into_iter().map(str::to_owned).collect(),
            resource_names: Vec::new(),
        }
    }

    pub fn of_role(role: &Value) -> Vec<Self> {
        Vec::deserialize(&role["rules"]).unwrap_or_default()
    }

    pub fn allows(&self, request: &Request) -> bool {
        self.matches([&request.verb, &request.group, &request.resource, &request.name])
    }

    fn matches(&self, [verb, group, resource, name]: [&String; 4]) -> bool {
        let has =
            |all: &[String], wanted: &str| all.iter().any(|item| item == "*" || item == wanted);
        has(&self.verbs, verb)
            && has(&self.api_groups, group)
            && (has(&self.resources, resource)
                || resource
                    .split_once('/')
                    .is_some_and(|(_, part)| has(&self.resources, &format!("*/{part}"))))
            && (self.resource_names.is_empty()
                || (!name.is_empty() && self.resource_names.contains(name)))
    }
}

/// Whether `held` allows everything that `granted` does.
pub fn covers(held: &[Rule], granted: &[Rule]) -> bool {
    let (any, mut count) = ([String::new()], 0);
    for rule in granted {
        let names = if rule.resource_names.is_empty() { &any[..] } else { &rule.resource_names };
        let actions = rule
            .verbs
            .iter()
            .flat_map(|verb| rule.api_groups.iter().map(move |group| (verb, group)));
        for (verb, group) in actions.take_while(|_| !rule.resources.is_empty()) {
            for (resource, name) in rule
                .resources
                .iter()
                .flat_map(|resource| names.iter().map(move |name| (resource, name)))
            {
                count += 1;
                if count > COMBINATIONS_MAX
                    || !held.iter().any(|own| own.matches([verb, group, resource, name]))
                {
                    return false;
                }
            }
        }
    }
    true
}

/// One of [`BUILT_IN`].
pub fn built_in(name: &str) -> Option<Value> {
    let except = |hidden: &'static [Resource]| {
        Resource::ALL
            .into_iter()
            .filter(move |resource| resource.is_namespaced() && !hidden.contains(resource))
            .map(|resource| resource.names().plural)
    };
    let visible = except(&[Resource::Secret, Resource::Role, Resource::RoleBinding]);
    let view =
        Rule::new(&READ_VERBS, visible.chain(["namespaces", "pods/log", "*/status", "*/scale"]));
    let parts = ["pods/exec", "pods/attach", "pods/portforward", "pods/eviction", "*/scale"];
    let rules = match name {
        "view" => vec![view],
        "edit" => vec![
            view,
            Rule::new(&["*"], except(&[Resource::Role, Resource::RoleBinding]).chain(parts)),
        ],
        "admin" => vec![view, Rule::new(&["*"], except(&[]).chain(parts))],
        "cluster-admin" => vec![Rule::new(&["*"], ["*"])],
        _ => return None,
    };
    Some(json!({ "rules": rules }))
}

/// The service accounts that a subject stands for. `None` is any.
#[derive(Debug)]
pub struct Accounts<'a> {
    pub namespace: Option<&'a str>,
    name: Option<&'a str>,
}

/// Each is `None` if it is a user or group that no pod belongs to.
pub fn subjects(binding: &Value) -> impl Iterator<Item = Option<Accounts<'_>>> {
    items(&binding["subjects"]).map(|subject| {
        let (namespace, name) = match (subject["kind"].as_str()?, subject["name"].as_str()?) {
            ("ServiceAccount", name) => (
                Some(subject["namespace"].as_str().unwrap_or(super::meta(binding, "namespace"))),
                Some(name),
            ),
            ("User", name) => {
                Some(name.strip_prefix("system:serviceaccount:")?.split_once(':')?).unzip()
            }
            ("Group", "system:serviceaccounts" | "system:authenticated") => (None, None),
            ("Group", name) => (Some(name.strip_prefix("system:serviceaccounts:")?), None),
            _ => return None,
        };
        Some(Accounts { namespace, name })
    })
}

pub fn binds(binding: &Value, namespace: &str, account: &str) -> bool {
    subjects(binding).flatten().any(|subject| {
        subject.namespace.is_none_or(|own| own == namespace)
            && subject.name.is_none_or(|own| own == account)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_role_covers_only_narrower_ones() {
        let roles = ["view", "edit", "admin", "cluster-admin"]
            .map(|name| Rule::of_role(&built_in(name).expect(name)));
        for (own, held) in roles.iter().enumerate() {
            for (other, granted) in roles.iter().enumerate() {
                assert_eq!(covers(held, granted), own >= other, "{own} over {other}");
            }
        }
        let all = [Rule::new(&["get"], ["secrets"])];
        let one = [Rule { resource_names: vec!["a".to_owned()], ..all[0].clone() }];
        assert_eq!(
            [covers(&all, &one), covers(&one, &all), covers(&roles[0], &one)],
            [true, false, false]
        );
    }
}
