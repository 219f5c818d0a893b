//! Labels: what people say of nodes and jobs, by name.

use std::collections::BTreeMap;

/// Names and their values, which may be empty.
pub type Labels = BTreeMap<String, String>;

/// The most labels of one node: its card travels with each of its logs.
pub const NODE_LABELS_MAX: usize = 64;

/// The longest name and the longest value of a node's label, in bytes.
pub const NODE_LABEL_BYTES_MAX: usize = 256;

/// Whether something can be called so: what no line and no screen can show cannot.
pub fn is_label(name: &str) -> bool {
    !name.is_empty() && !name.contains(|c: char| c == '=' || c.is_control())
}

/// The label that Docker Swarm's words for one of a node name, like `node.labels.zone`.
pub(crate) fn label_of_nodes(about: &str) -> Option<&str> {
    let name = about.strip_prefix("node.labels.").or(about.strip_prefix("engine.labels."))?;
    is_label(name).then_some(name)
}

/// As much of what was written wrongly as is said of it.
pub(crate) fn shown(text: &str) -> String {
    text.chars().take(80).collect()
}

/// Why these cannot be a node's labels; `None` if they can.
pub fn flaw(labels: &Labels) -> Option<String> {
    if labels.len() > NODE_LABELS_MAX {
        return Some(format!("{} labels, and a node has {NODE_LABELS_MAX} at most", labels.len()));
    }
    let is_bad = |(name, value): &(&String, &String)| {
        // In a constraint these would end the name.
        let is_cut = name.contains("!") || name.trim() != name.as_str();
        let is_long = name.len().max(value.len()) > NODE_LABEL_BYTES_MAX;
        !is_label(name) || is_cut || is_long || value.contains(char::is_control)
    };
    let (name, _) = labels.iter().find(is_bad)?;
    Some(format!(
        "invalid label {:?}: its name and value must be short, single-line text",
        shown(name)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_s_labels_fit_a_line_and_a_constraint() {
        let labels = |name: &str, value: &str| Labels::from([(name.to_owned(), value.to_owned())]);
        assert_eq!(flaw(&labels("com.example/zone", "attic, left")), None);
        let long = "x".repeat(NODE_LABEL_BYTES_MAX + 1);
        for (name, value) in [("", "a"), ("a=b", ""), ("a!", ""), (" a", ""), ("a", "b\nc")] {
            assert!(flaw(&labels(name, value)).is_some(), "{name:?} {value:?}");
        }
        assert!(flaw(&labels("a", &long)).is_some() && flaw(&labels(&long, "")).is_some());
        let many = (0..=NODE_LABELS_MAX).map(|n| (n.to_string(), String::new())).collect();
        assert!(flaw(&many).is_some());
    }
}
