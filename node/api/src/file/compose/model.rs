//! The form in which a revision stores a project's files: the same from every checkout, and without secrets.

mod text;

use std::path::{Path, PathBuf};

use serde_json::{Map, Value};

use super::canonical::{self, IN_HOME, LOCAL};
use super::{Project, RESOURCES, entries};
use crate::file::revision::{Model, Section};

/// The path as a file in `directory` would name it.
fn relative(directory: &Path, path: &Path) -> Option<String> {
    let mut bases = directory.ancestors().enumerate();
    let (up, rest) = bases.find_map(|(up, base)| Some((up, path.strip_prefix(base).ok()?)))?;
    let start = if up == 0 { PathBuf::from(".") } else { std::iter::repeat_n("..", up).collect() };
    Some(start.join(rest).to_str()?.trim_end_matches('/').to_owned())
}

/// The API reads a null as an absent key.
fn drop_nulls(keys: &mut Map<String, Value>) {
    keys.retain(|_, value| !value.is_null());
    keys.values_mut().filter_map(Value::as_object_mut).for_each(drop_nulls);
}

impl Project {
    pub fn model(&self) -> Model {
        let mut model = self.document.value.clone();
        for kind in ["services", "secrets", "configs"] {
            let all = model.get_mut(kind).and_then(Value::as_object_mut);
            all.into_iter().flatten().for_each(|(_, item)| self.make_portable(kind, item));
        }
        canonical::for_printing(&mut model);
        let section = |kind: &str| -> Section {
            let keys = |(name, item): (&String, &Value)| {
                let mut keys = item.as_object().cloned().unwrap_or_default();
                let extension = self.document.value[kind][name].get("x-starling");
                keys.extend(extension.map(|own| ("x-starling".to_owned(), own.clone())));
                let networks = keys.get_mut("networks").and_then(Value::as_object_mut);
                for (_, options) in networks.into_iter().flatten().filter(|(_, own)| own.is_null())
                {
                    *options = Map::new().into();
                }
                drop_nulls(&mut keys);
                (name.clone(), keys)
            };
            entries(&model[kind]).map(keys).collect()
        };
        let resources = RESOURCES.map(|kind| (kind.to_owned(), section(kind)));
        Model { services: section("services"), resources: resources.into() }
    }

    fn make_portable(&self, kind: &str, item: &mut Value) {
        let Some(keys) = item.as_object_mut() else { return };
        let shorten = |path: Option<&mut Value>| {
            if let Some(Value::String(path)) = path
                && let Some(short) = relative(&self.directory, path.as_ref())
            {
                *path = short;
            }
        };
        match kind {
            // The job has the variables.
            "services" => _ = keys.remove("environment"),
            "secrets" => _ = keys.remove("content"),
            _ => {}
        }
        shorten(keys.get_mut("file"));
        shorten(keys.get_mut("build").and_then(|build| build.get_mut("context")));
        for mount in keys.get_mut("volumes").and_then(Value::as_array_mut).into_iter().flatten() {
            if mount[LOCAL] == true && mount[IN_HOME] != true {
                shorten(mount.get_mut("source"));
            }
        }
    }
}
