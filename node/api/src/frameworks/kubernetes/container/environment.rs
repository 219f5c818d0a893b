//! Translates a container's `env` and `envFrom`.

use std::collections::BTreeMap;

use gossip_core::container::ReplicaField;
use gossip_core::object_ref::ObjectRef;
use serde_json::Value;

use super::{grant, keys};
use crate::frameworks::json::{Bad, Field, entries};
use crate::frameworks::kubernetes::meta;
use crate::frameworks::kubernetes::pod::Translation;
use crate::frameworks::kubernetes::workloads::template;

/// References can repeat a value any number of times. No job with this much is valid.
const EXPANDED_BYTES_MAX: usize = 4 * gossip_core::spec::SPEC_BYTES_MAX;

/// Each variable is in one of these.
#[derive(Debug, Default)]
pub(super) struct Environment {
    pub(super) values: BTreeMap<String, String>,
    pub(super) on_node: BTreeMap<String, ReplicaField>,
    pub(super) objects: BTreeMap<String, ObjectRef>,
    expanded_bytes: std::cell::Cell<usize>,
}

impl Environment {
    /// Replaces `$(NAME)` by a variable that is defined so far, and `$$` by `$`.
    pub(super) fn expand(&self, text: &str) -> Result<String, Bad> {
        let (mut done, mut rest) = (String::new(), text);
        while let Some((before, after)) = rest.split_once('$') {
            let known = after
                .strip_prefix('(')
                .and_then(|it| it.split_once(')'))
                .and_then(|(name, tail)| Some((self.values.get(name)?.as_str(), tail)));
            let (value, tail) = known.unwrap_or(("$", after.strip_prefix('$').unwrap_or(after)));
            self.count(value.len())?;
            done.extend([before, value]);
            rest = tail;
        }
        Ok(done + rest)
    }

    fn count(&self, bytes: usize) -> Result<(), Bad> {
        self.expanded_bytes.update(|sum| sum + bytes);
        if self.expanded_bytes.get() > EXPANDED_BYTES_MAX {
            return Err(Bad::Invalid(
                "the variables and arguments of a container expand to more than 1 MiB".to_owned(),
            ));
        }
        Ok(())
    }

    /// A later definition replaces an earlier one of any kind.
    fn forget(&mut self, name: &str) {
        self.values.remove(name);
        self.on_node.remove(name);
        self.objects.remove(name);
    }

    fn variable_from(&mut self, name: String, object: &Value, key: &str) -> Result<(), Bad> {
        self.count(name.len() + object["data"][key].as_str().map_or(0, str::len))?;
        self.forget(&name);
        match object["data"][key].as_str().filter(|_| object["kind"] == "ConfigMap") {
            Some(value) => _ = self.values.insert(name, value.to_owned()),
            None => _ = self.objects.insert(name.clone(), grant(object, key, name, true)),
        }
        Ok(())
    }

    pub(super) fn read(
        &mut self,
        context: &mut Translation<'_>,
        container: &Field<'_>,
    ) -> Result<(), Bad> {
        for source in container.list("envFrom")? {
            let (kind, from) = if source.get("secretRef")?.is_set() {
                ("Secret", source.get("secretRef")?)
            } else {
                ("ConfigMap", source.require("configMapRef")?)
            };
            let Some(object) = context.find(
                kind,
                from.require("name")?.as_text()?,
                from.value["optional"] == true,
            ) else {
                continue;
            };
            for (key, _) in entries(&object["data"]) {
                self.variable_from(
                    format!("{}{key}", source.text("prefix")?.unwrap_or_default()),
                    object,
                    key,
                )?;
            }
        }
        for variable in container.list("env")? {
            let (name, from) =
                (variable.require("name")?.as_text()?.to_owned(), variable.get("valueFrom")?);
            from.allow(&["fieldRef", "secretKeyRef", "configMapKeyRef"])?;
            let keyed = [
                ("Secret", from.get("secretKeyRef")?),
                ("ConfigMap", from.get("configMapKeyRef")?),
            ]
            .into_iter()
            .find(|it| it.1.is_set());
            if let Some((kind, from)) = keyed {
                let (of, key, is_optional) = (
                    from.require("name")?.as_text()?,
                    from.require("key")?.as_text()?,
                    from.value["optional"] == true,
                );
                match context.find(kind, of, is_optional).filter(|it| keys(it).any(|it| it == key))
                {
                    Some(object) => self.variable_from(name, object, key)?,
                    None if is_optional => {}
                    None => context.lacks(format!("{kind} {of:?} has no key {key:?}")),
                }
                continue;
            }
            let (object, path) = (context.object, from.get("fieldRef")?.get("fieldPath")?);
            let value = match path.value.as_str() {
                None => Ok(self.expand(variable.text("value")?.unwrap_or_default())?),
                Some("status.podIP" | "status.podIPs") => Err(ReplicaField::Address),
                Some("spec.nodeName") => Err(ReplicaField::NodeName),
                Some("metadata.name") if object["kind"] != "Pod" => Err(ReplicaField::Name),
                Some("metadata.uid") if object["kind"] == "Pod" => {
                    Ok(meta(object, "uid").to_owned())
                }
                Some(it @ ("metadata.name" | "metadata.namespace")) => {
                    Ok(meta(object, &it["metadata.".len()..]).to_owned())
                }
                Some(other) => {
                    let parts = other
                        .strip_prefix("metadata.")
                        .and_then(|it| it.strip_suffix("']")?.split_once("['"));
                    let (map, key) =
                        parts.ok_or_else(|| path.invalid("this value is not supported"))?;
                    Ok(template(object)["metadata"][map][key]
                        .as_str()
                        .unwrap_or_default()
                        .to_owned())
                }
            };
            self.count(value.as_ref().map_or(0, String::len))?;
            self.forget(&name);
            match value {
                Ok(text) => _ = self.values.insert(name, text),
                Err(on_node) => _ = self.on_node.insert(name, on_node),
            }
        }
        Ok(())
    }
}
