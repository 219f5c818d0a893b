//! Translates a container's `env` and `envFrom`. Its node resolves all but the literal values.

use std::collections::BTreeMap;

use gossip_core::object::Kind;
use gossip_core::pod::{Content, Variable, expand};
use serde_json::Value;

use crate::frameworks::json::{Bad, Field, entries, items};
use crate::frameworks::kubernetes::machinery::quantity;
use crate::frameworks::kubernetes::meta;
use crate::frameworks::kubernetes::pod::Translation;
use crate::frameworks::kubernetes::workloads::template;

#[derive(Debug, Default)]
pub(super) struct Environment {
    pub(super) literals: BTreeMap<String, String>,
    pub(super) variables: Vec<Variable>,
}

impl Environment {
    /// Expands `$(NAME)`. `None` if only the node can.
    pub(super) fn expand(
        &self,
        context: &mut Translation<'_>,
        text: &str,
    ) -> Result<Option<String>, Bad> {
        let mut is_complete = true;
        let expanded = expand(text, gossip_core::spec::SPEC_BYTES_MAX, |name| {
            let literal = self.literals.get(name).map(String::as_str);
            is_complete &= literal.is_some()
                || (self.variables.is_empty() && !name.starts_with("KUBERNETES_"));
            literal
        });
        context.count(expanded.as_ref().map_or(usize::MAX, String::len))?;
        Ok(expanded.filter(|_| is_complete))
    }

    pub(super) fn read(context: &mut Translation<'_>, container: &Field<'_>) -> Result<Self, Bad> {
        let mut all = Self::default();
        for from in container.list("envFrom")? {
            let source = match from.get("secretRef")? {
                secret if secret.is_set() => context.source(Kind::Secret, &secret)?,
                _ => context.source(Kind::Config, &from.require("configMapRef")?)?,
            };
            all.variables.push(Variable::All {
                prefix: from.text("prefix")?.unwrap_or_default().to_owned(),
                source,
            });
        }
        for variable in container.list("env")? {
            let (name, from) =
                (variable.require("name")?.as_text()?.to_owned(), variable.get("valueFrom")?);
            from.allow(&["fieldRef", "resourceFieldRef", "secretKeyRef", "configMapKeyRef"])?;
            let keyed = [
                (Kind::Secret, from.get("secretKeyRef")?),
                (Kind::Config, from.get("configMapKeyRef")?),
            ];
            let value = match keyed.into_iter().find(|(_, reference)| reference.is_set()) {
                Some((kind, reference)) => {
                    let source = context.source(kind, &reference)?;
                    context.key(&source, reference.require("key")?.as_text()?)
                }
                None if from.is_set() => downward(context, container.value, &from)?,
                None => {
                    let text = variable.text("value")?.unwrap_or_default();
                    all.expand(context, text)?
                        .map_or_else(|| Content::Template(text.to_owned()), Content::Text)
                }
            };
            all.define(name, value);
        }
        Ok(all)
    }

    /// The node sets the literals first. A variable whose position matters is therefore not one.
    fn define(&mut self, name: String, value: Content) {
        let reference = format!("$({name})");
        let is_used_earlier = self.variables.iter().any(|variable| matches!(variable, Variable::One { value: Content::Template(text), .. } if text.contains(&reference)));
        match value {
            Content::Text(text) if !is_used_earlier => {
                self.literals.insert(name, text);
            }
            value => {
                if let Some(text) = self.literals.remove(&name) {
                    let overridden = self.variables.iter().rposition(|variable| match variable {
                        Variable::All { .. } => true,
                        Variable::One { name: other, .. } => *other == name,
                    });
                    let earlier = Variable::One { name: name.clone(), value: Content::Text(text) };
                    self.variables.insert(overridden.map_or(0, |at| at + 1), earlier);
                }
                self.variables.push(Variable::One { name, value });
            }
        }
    }
}

/// The value that a `fieldRef` or `resourceFieldRef` names.
pub(super) fn downward(
    context: &mut Translation<'_>,
    container: &Value,
    from: &Field<'_>,
) -> Result<Content, Bad> {
    let (object, path) = (context.object, from.get("fieldRef")?.get("fieldPath")?);
    let (metadata, is_pod) = (&template(object)["metadata"], object["kind"] == "Pod");
    let text = match path.value.as_str() {
        None => amount(context, container, &from.require("resourceFieldRef")?)?,
        Some("status.podIP" | "status.podIPs") => return Ok(Content::Address),
        Some("status.hostIP" | "status.hostIPs") => return Ok(Content::NodeAddress),
        Some("spec.nodeName") => return Ok(Content::NodeName),
        Some("metadata.name") if !is_pod => return Ok(Content::Name),
        Some("metadata.uid") if !is_pod => return Ok(Content::Uid),
        Some("spec.serviceAccountName") => context.account().to_owned(),
        Some(other) => match other.strip_prefix("metadata.").unwrap_or_default() {
            field @ ("name" | "namespace" | "uid") => meta(object, field).to_owned(),
            map @ ("labels" | "annotations") => {
                Vec::from_iter(entries(&metadata[map]).map(|(key, value)| format!("{key}={value}")))
                    .join("\n")
            }
            entry => {
                let parts = entry.strip_suffix("']").and_then(|entry| entry.split_once("['"));
                let (map, key) =
                    parts.ok_or_else(|| path.invalid("this value is not supported"))?;
                metadata[map][key].as_str().unwrap_or_default().to_owned()
            }
        },
    };
    context.count(text.len()).map(|()| Content::Text(text))
}

fn amount(
    context: &mut Translation<'_>,
    own: &Value,
    reference: &Field<'_>,
) -> Result<String, Bad> {
    let spec = &template(context.object)["spec"];
    let named = items(&spec["containers"])
        .chain(items(&spec["initContainers"]))
        .find(|other| other["name"] == reference.value["containerName"]);
    let (resources, resource) =
        (&named.unwrap_or(own)["resources"], reference.require("resource")?);
    let (list, name) = resource
        .as_text()?
        .split_once('.')
        .ok_or_else(|| resource.invalid("use a name such as limits.cpu"))?;
    let amount =
        [list, "limits"].iter().find_map(|list| quantity::parse(resources[list][name].as_str()?));
    if amount.is_none() && list == "limits" {
        context.warn(&resource, "the container has no such limit, so the value is empty");
        return Ok(String::new());
    }
    let divisor = reference
        .text("divisor")?
        .and_then(quantity::parse)
        .filter(|divisor| *divisor > 0.0)
        .unwrap_or(1.0);
    Ok(((amount.unwrap_or(0.0) * 1000.0).round() / (divisor * 1000.0)).ceil().to_string())
}
