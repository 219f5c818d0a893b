//! Label and field selectors of list, watch and delete requests.

use serde_json::Value;

const FIELDS: [&str; 5] =
    ["metadata.name", "metadata.namespace", "spec.nodeName", "status.phase", "type"];

#[derive(Clone, Debug, Default)]
pub struct Selector(Vec<Term>);

#[derive(Clone, Debug)]
struct Term {
    /// A JSON pointer.
    path: String,
    /// `None` asks only whether it is present.
    values: Option<Vec<String>>,
    is_negated: bool,
}

impl Selector {
    pub fn parse(labels: &str, fields: &str) -> Result<Self, String> {
        let mut all = Vec::new();
        for text in terms(labels) {
            let (key, values, is_negated) =
                term(text).ok_or_else(|| format!("invalid label selector {text:?}"))?;
            all.push(Term {
                path: format!("/metadata/labels/{}", key.replace('/', "~1")),
                values,
                is_negated,
            });
        }
        for text in terms(fields) {
            let is_known = |key: &str| FIELDS.contains(&key) || key.starts_with("involvedObject.");
            let parsed = term(text).filter(|(key, values, _)| is_known(key) && values.is_some());
            let (key, values, is_negated) = parsed.ok_or_else(|| {
                format!("unsupported field selector {text:?}; use {}", FIELDS.join(", "))
            })?;
            all.push(Term { path: format!("/{}", key.replace('.', "/")), values, is_negated });
        }
        Ok(Self(all))
    }

    /// The only name that it matches, if it asks for one.
    pub fn name(&self) -> Option<&str> {
        let term = self.0.iter().find(|term| term.path == "/metadata/name" && !term.is_negated)?;
        if let [only] = term.values.as_deref()? { Some(only) } else { None }
    }

    pub fn matches(&self, object: &Value) -> bool {
        self.0.iter().all(|term| {
            let value = object.pointer(&term.path).and_then(Value::as_str);
            term.is_negated
                != value.is_some_and(|value| {
                    term.values.as_ref().is_none_or(|all| all.iter().any(|it| it == value))
                })
        })
    }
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
