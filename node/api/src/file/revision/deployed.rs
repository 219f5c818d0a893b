//! Turns a definition back into a Compose file.

use std::collections::BTreeMap;

use gossip_core::spec::Program;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::changes::{image_name, replicas, variables};
use super::{Definition, Service};

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct DeployedConfig {
    pub revision: u64,
    /// As `compose config` prints it, with relative paths, and without the values of secrets.
    pub config: Map<String, Value>,
    /// Why it may be incomplete or outdated.
    pub warnings: Vec<String>,
}

fn escaped(text: &str) -> Value {
    text.replace('$', "$$").into()
}

impl Service {
    /// Its keys in the file, with what its job has instead.
    fn config(&self) -> Map<String, Value> {
        let (spec, mut keys) = (&self.spec, self.keys.clone().unwrap_or_default());
        let environment =
            Map::from_iter(variables(spec).map(|(name, value)| (name.clone(), escaped(value))));
        keys.extend(
            (!environment.is_empty()).then(|| ("environment".to_owned(), environment.into())),
        );
        keys.extend(image_name(spec).map(|image| ("image".to_owned(), image.into())));
        let stated = keys.get("scale").or_else(|| keys.get("deploy")?.get("replicas"));
        if !spec.global && stated.and_then(Value::as_u64).unwrap_or(1) != u64::from(replicas(spec))
        {
            keys.remove("scale");
            let deploy = keys.entry("deploy").or_insert_with(|| json!({})).as_object_mut();
            deploy
                .into_iter()
                .for_each(|deploy| _ = deploy.insert("replicas".to_owned(), replicas(spec).into()));
        }
        let task = spec.groups.first().and_then(|group| group.tasks.first());
        if let Some(Program::Container(container)) = task.map(|task| &task.run)
            && !container.argv.is_empty()
        {
            keys.insert(
                "command".to_owned(),
                container.argv.iter().map(|word| escaped(word)).collect(),
            );
        }
        keys
    }
}

impl Definition {
    pub fn deployed(&self, project: &str, revision: u64) -> DeployedConfig {
        let services =
            BTreeMap::from_iter(self.services.iter().map(|(name, own)| (name, own.config())));
        let mut config = Map::from_iter([
            ("name".to_owned(), json!(project)),
            ("services".to_owned(), json!(services)),
        ]);
        let resources = self.resources.iter().filter(|(_, section)| !section.is_empty());
        config.extend(resources.map(|(kind, section)| (kind.clone(), json!(section))));
        config.extend(
            (self.copies > 1).then(|| ("x-starling".to_owned(), json!({ "copies": self.copies }))),
        );
        let warning = |(name, service): (&String, &Service)| {
            let what = match service.keys {
                None => {
                    "the cluster has no file of it, so only its image, command, variables and replicas are shown"
                }
                Some(_) if service.is_edited => {
                    "a command has changed it, and only its image, command, variables and replicas show that"
                }
                Some(_) => return None,
            };
            Some(format!(
                "{name}: {what}; `starling inspect {}` has all settings",
                service.spec.reference()
            ))
        };
        DeployedConfig {
            revision,
            config,
            warnings: self.services.iter().filter_map(warning).collect(),
        }
    }
}
