//! Rewrites a project's model so that it refers only to the files of an exported directory.

use gossip_core::container::normalize_path;
use serde_json::{Value, json};

use super::{Content, Project, canonical};
use crate::frameworks::json::{entries, items};

/// Every path is relative to the exported directory.
#[derive(Debug)]
pub struct Exported(Value);

/// A secret or a config whose value is not in the model.
#[derive(Debug)]
pub struct ExportedObject {
    /// Where the model now expects its file.
    pub path: String,
    /// `None` if it is external.
    pub content: Option<Content>,
}

impl Project {
    pub fn exported(&self) -> (Exported, Vec<ExportedObject>) {
        let (mut model, mut objects) = (self.document.value.clone(), Vec::new());
        for kind in ["secrets", "configs"] {
            let all = entries(&self.document.value[kind]);
            for (key, own) in all.filter(|(_, own)| own.get("content").is_none()) {
                let file = own["file"].as_str().map(|path| Content::File(path.into()));
                let variable =
                    own["environment"].as_str().and_then(|name| self.variables.get(name));
                let (path, content) =
                    (format!("{kind}/{key}"), file.or(variable.cloned().map(Content::Text)));
                model[kind][key] = json!({ "file": format!("./{path}") });
                objects.push(ExportedObject { path, content });
            }
        }
        (Exported(model), objects)
    }
}

impl Exported {
    /// Replaces the service's mount at this target, if it has one.
    pub fn bind(&mut self, service: &str, target: &str, path: &str, read_only: bool) {
        let volumes = &mut self.0["services"][service]["volumes"];
        let is_other = |mount: &&Value| {
            mount["target"].as_str().map(normalize_path) != Some(normalize_path(target))
        };
        let source = format!("./{path}");
        let bind =
            json!({ "type": "bind", "source": source, "target": target, "read_only": read_only });
        *volumes = items(volumes).filter(is_other).cloned().chain([bind]).collect();
    }

    /// Makes the service use an image that `docker load` provides.
    pub fn set_image(&mut self, service: &str, name: &str) {
        let Some(keys) = self.0["services"][service].as_object_mut() else { return };
        keys.retain(|key, _| !["build", "pull_policy", "develop"].contains(&key.as_str()));
        keys.insert("image".to_owned(), name.into());
    }

    pub fn set_hostname(&mut self, service: &str, name: &str) {
        // Docker refuses a host name for a container in another's network.
        let keys = &mut self.0["services"][service];
        if keys["network_mode"].as_str().is_none_or(|mode| !mode.contains(':')) {
            keys["hostname"] = name.into();
        }
    }

    /// The model as `config` prints it.
    pub fn finish(mut self) -> Value {
        canonical::for_printing(&mut self.0);
        self.0
    }
}
