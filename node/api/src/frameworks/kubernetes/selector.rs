//! Label and field selectors of list, watch and delete requests.

use serde_json::Value;

use super::{Resource, entries, items};

/// The fields that select objects of any kind.
const COMMON_FIELDS: &[&str] = &["metadata.name", "metadata.namespace"];

fn fields_of(resource: Resource) -> &'static [&'static str] {
    match resource {
        Resource::Pod => &[
            "spec.nodeName",
            "spec.restartPolicy",
            "spec.schedulerName",
            "spec.serviceAccountName",
            "spec.hostNetwork",
            "status.phase",
            "status.podIP",
            "status.nominatedNodeName",
        ],
        Resource::Event => &[
            "involvedObject.apiVersion",
            "involvedObject.kind",
            "involvedObject.namespace",
            "involvedObject.name",
            "involvedObject.uid",
            "involvedObject.resourceVersion",
            "involvedObject.fieldPath",
            "reason",
            "reportingComponent",
            "source",
            "type",
        ],
        Resource::Secret => &["type"],
        Resource::Service => &["spec.clusterIP", "spec.type"],
        Resource::Namespace | Resource::Claim => &["status.phase"],
        Resource::Node => &["spec.unschedulable"],
        Resource::ReplicaSet => &["status.replicas"],
        Resource::Job => &["status.successful"],
        _ => &[],
    }
}

#[derive(Clone, Debug, Default)]
pub struct Selector {
    labels: Vec<LabelTerm>,
    fields: Vec<FieldTerm>,
}

#[derive(Clone, Debug)]
struct LabelTerm {
    key: String,
    /// `None` asks only whether the label is present.
    values: Option<Vec<String>>,
    is_negated: bool,
}

#[derive(Clone, Debug)]
struct FieldTerm {
    field: &'static str,
    value: String,
    is_negated: bool,
}

impl Selector {
    /// Accepts the fields of all kinds; see [`Self::check_fields`].
    pub fn parse(labels: &str, fields: &str) -> Result<Self, String> {
        let mut selector = Self::default();
        for text in terms(labels) {
            let (key, values, is_negated) =
                term(text).ok_or_else(|| format!("invalid label selector {text:?}"))?;
            selector.labels.push(LabelTerm { key: key.to_owned(), values, is_negated });
        }
        for text in fields.split(',').map(str::trim).filter(|text| !text.is_empty()) {
            selector.fields.push(FieldTerm::parse(text).ok_or_else(|| {
                format!("unsupported field selector {text:?}; use one such as metadata.name=NAME")
            })?);
        }
        Ok(selector)
    }

    /// Refuses fields that this kind lacks. `None` is a kind with only the common fields.
    pub fn check_fields(&self, resource: Option<Resource>) -> Result<(), String> {
        let known = [COMMON_FIELDS, resource.map(fields_of).unwrap_or_default()].concat();
        match self.fields.iter().find(|term| !known.contains(&term.field)) {
            Some(term) => Err(format!(
                "unsupported field selector {:?}; use {}",
                term.field,
                known.join(", ")
            )),
            None => Ok(()),
        }
    }

    /// The only name that it matches, if it asks for one.
    pub fn name(&self) -> Option<&str> {
        let term =
            self.fields.iter().find(|term| term.field == "metadata.name" && !term.is_negated)?;
        Some(&term.value)
    }

    pub fn matches(&self, object: &Value) -> bool {
        self.labels.iter().all(|term| term.matches(object))
            && self.fields.iter().all(|term| term.matches(object))
    }
}

impl LabelTerm {
    fn matches(&self, object: &Value) -> bool {
        let label = object["metadata"]["labels"][self.key.as_str()].as_str();
        let is_selected = label.is_some_and(|label| {
            self.values.as_ref().is_none_or(|values| values.iter().any(|value| value == label))
        });
        is_selected != self.is_negated
    }
}

impl FieldTerm {
    fn parse(text: &str) -> Option<Self> {
        let (head, value) = text.split_once('=')?;
        let name = head.strip_suffix('!').unwrap_or(head).trim();
        let known = Resource::ALL.into_iter().flat_map(fields_of).chain(COMMON_FIELDS);
        Some(Self {
            field: known.copied().find(|field| *field == name)?,
            value: value.strip_prefix('=').unwrap_or(value).trim().to_owned(),
            is_negated: head.ends_with('!'),
        })
    }

    fn matches(&self, object: &Value) -> bool {
        // An absent field has the zero value of its type.
        let (path, zero) = match self.field {
            "source" => ("source.component", ""),
            "status.successful" => ("status.succeeded", "0"),
            "status.replicas" => (self.field, "0"),
            "spec.hostNetwork" | "spec.unschedulable" => (self.field, "false"),
            field => (field, ""),
        };
        let actual = match path.split('.').fold(object, |parent, name| &parent[name]) {
            Value::Null => zero.to_owned(),
            Value::String(text) => text.clone(),
            other => other.to_string(),
        };
        (actual == self.value) != self.is_negated
    }
}

/// Whether an object has the labels that a `LabelSelector` asks for. An absent one selects all.
pub(super) fn selects(selector: &Value, object: &Value) -> bool {
    Selector::parse(&to_text(selector), "").is_ok_and(|parsed| parsed.matches(object))
}

/// Writes a `LabelSelector` object in the syntax of the `labelSelector` parameter.
pub fn to_text(selector: &Value) -> String {
    let labels = entries(&selector["matchLabels"])
        .map(|(key, value)| format!("{key}={}", value.as_str().unwrap_or_default()));
    let expressions = items(&selector["matchExpressions"]).map(|expression| {
        let key = expression["key"].as_str().unwrap_or_default();
        let values: Vec<_> = items(&expression["values"]).filter_map(Value::as_str).collect();
        match expression["operator"].as_str().unwrap_or_default() {
            "Exists" => key.to_owned(),
            "DoesNotExist" => format!("!{key}"),
            operator => format!("{key} {} ({})", operator.to_lowercase(), values.join(",")),
        }
    });
    labels.chain(expressions).collect::<Vec<_>>().join(",")
}

/// Splits at the commas that are outside parentheses.
fn terms(text: &str) -> impl Iterator<Item = &str> {
    let mut is_inside = false;
    let is_separator = move |it: char| {
        is_inside = (is_inside || it == '(') && it != ')';
        it == ',' && !is_inside
    };
    text.split(is_separator).map(str::trim).filter(|it| !it.is_empty())
}

fn term(text: &str) -> Option<(&str, Option<Vec<String>>, bool)> {
    let (key, values, is_negated) = if let Some((head, list)) = text.split_once('(') {
        let (key, operator) =
            head.trim().split_once(' ').filter(|it| ["in", "notin"].contains(&it.1.trim()))?;
        (
            key,
            Some(list.strip_suffix(')')?.split(',').map(|it| it.trim().to_owned()).collect()),
            operator.trim() == "notin",
        )
    } else if let Some((key, value)) = text.split_once('=') {
        (
            key.trim_end_matches('!'),
            Some(vec![value.trim_start_matches('=').trim().to_owned()]),
            key.ends_with('!'),
        )
    } else {
        (text.trim_start_matches('!'), None, text.starts_with('!'))
    };
    let key = key.trim();
    (!key.is_empty() && key.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_./".contains(&it)))
        .then_some((key, values, is_negated))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn fields_belong_to_a_kind_and_default_to_zero() {
        let selector = Selector::parse("", "spec.nodeName=,spec.hostNetwork!=true").expect("valid");
        assert!(selector.matches(&json!({})));
        assert!(!selector.matches(&json!({ "spec": { "hostNetwork": true } })));
        assert!(selector.check_fields(Some(Resource::Pod)).is_ok());
        assert!(selector.check_fields(Some(Resource::Secret)).is_err());
    }
}
