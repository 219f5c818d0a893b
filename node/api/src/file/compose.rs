//! Compose and stack files: reads them into the model that `docker compose config` prints, and
//! translates that into jobs.
//!
//! Each file is parsed, interpolated and put into long syntax on its own. Only then are `extends`,
//! `include` and override files merged. All file access goes through [`Files`].
//!
//! Invariant: every key is applied, or reported with its file and line.

mod canonical;
mod copies;
mod environment;
mod export;
mod hooks;
mod interpolate;
mod keys;
mod merge;
mod model;
mod mounts;
mod networks;
mod objects;
mod placement;
mod protection;
mod service;
mod site;
mod translate;
mod yaml;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use runtime::input::Text;
use serde_json::{Map, Value, json};

pub use self::export::{Exported, ExportedObject};
pub use self::interpolate::{Variables, dotenv, interpolate};
pub use self::mounts::{LocalMount, LocalUse, seed_volume, unseed_steps};
pub use self::placement::{is_released, uses_machine};
pub use self::service::inherit_volumes;
pub use self::site::{LocalPath, Site};
pub(super) use self::translate::shortened;
pub use self::translate::{Build, Content, Stack, StackJob, StackObject};
pub use self::yaml::{Document, documents};
use crate::file::project::{Condition, Dependencies};
use crate::file::resources::ProfileNeeds;
use crate::file::{FILE_BYTES_MAX, Files, JOBS_MAX};
use crate::frameworks::json::{entries, items};
use crate::job::mounts::in_full;
use crate::types::Complaint;

/// How deep `extends` and `include` may nest. It also ends a cycle.
const NESTING_MAX: usize = 16;
/// How many files one project may read.
const READS_MAX: usize = 1000;

const RESOURCES: [&str; 4] = ["networks", "volumes", "secrets", "configs"];

/// What the command line says of a project.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// Absolute paths. Later files override earlier ones.
    pub files: Vec<PathBuf>,
    /// Relative paths in the files start here.
    pub directory: PathBuf,
    pub name: Option<String>,
    /// The default name, if it is not that of `directory`.
    pub folder: Option<String>,
    /// Without any, `.env` in the directory is read if it exists.
    pub env_files: Vec<PathBuf>,
    pub profiles: Vec<String>,
    /// Services that are enabled whatever their profiles.
    pub services: Vec<String>,
    /// The caller's environment. It wins over `.env`.
    pub variables: Variables,
}

/// A loaded project.
#[derive(Debug)]
pub struct Project {
    pub name: String,
    /// Whether its name was given, instead of taken from its directory.
    pub has_stated_name: bool,
    pub directory: PathBuf,
    pub files: Vec<PathBuf>,
    pub warnings: Vec<String>,
    /// The services that are defined, but whose profiles are off.
    pub disabled: BTreeSet<String>,
    profile_needs: ProfileNeeds,
    /// The host paths that any service writes to, whatever its profiles.
    written: BTreeSet<PathBuf>,
    /// The volume keys and host paths that stay out of the project volume.
    unreplicated: BTreeSet<String>,
    document: Document,
    variables: Variables,
}

/// Whether the text is meant as a Compose file rather than a job file.
pub fn is_compose(text: &str) -> bool {
    let sections = ["services:", "\"services\":", "'services':", "include:"];
    let is_section = |line: &str| sections.iter().any(|it| line.starts_with(it));
    let text = text.trim_start_matches('\u{feff}');
    let is_json = || {
        let services =
            serde_json::from_str::<Value>(text).ok()?.get("services")?.as_object()?.clone();
        services
            .values()
            .all(|it| it.get("image").or(it.get("build")).is_some())
            .then_some(!services.is_empty())
    };
    text.split(['\n', '\r']).any(is_section) || is_json() == Some(true)
}

pub(crate) fn invalid(why: impl ToString) -> Complaint {
    Complaint::new("bad_file", "invalid Compose file").because(why)
}

/// The text without what a project's name may not have.
pub fn project_name(text: &str) -> String {
    let mut name = text.to_lowercase();
    name.retain(|letter| letter.is_ascii_alphanumeric() || "_-".contains(letter));
    name.trim_start_matches(['_', '-']).to_owned()
}

/// The cluster's name for a network, volume, secret or config of a project.
fn full_name(project: &str, key: &str, resource: &Value) -> String {
    match resource["name"].as_str() {
        Some(name) => name.to_owned(),
        None if resource["external"] == true => key.to_owned(),
        None => format!("{project}_{key}"),
    }
}

fn unreadable(path: &Path, error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::NotFound => format!("{} does not exist", path.display()),
        _ => format!("cannot read {}: {error}", path.display()),
    }
}

/// Refuses too many services before any work is spent on them.
fn check_service_count<'a>(
    documents: impl IntoIterator<Item = &'a Document>,
) -> Result<(), Complaint> {
    let services = documents.into_iter().flat_map(|document| entries(&document.value["services"]));
    let count = BTreeSet::from_iter(services.map(|(name, _)| name)).len();
    if count > JOBS_MAX {
        let why = format!("it has {count} services, and a project may have at most {JOBS_MAX}");
        return Err(invalid(why).hint("split it into several projects"));
    }
    Ok(())
}

struct Loader<'a> {
    files: Files<'a>,
    reads: usize,
    /// What `extends` has copied.
    inherited_bytes: usize,
    /// What env files and variables have added to all services.
    variable_bytes: usize,
    /// Those that `reads` has counted.
    env_files: BTreeSet<PathBuf>,
    warnings: Vec<String>,
}

impl<'a> Loader<'a> {
    fn new(files: Files<'a>) -> Self {
        let (env_files, warnings) = Default::default();
        Self { files, reads: 0, inherited_bytes: 0, variable_bytes: 0, env_files, warnings }
    }
}

impl Project {
    /// Its name, unless that comes from its directory. The rest of its files may be invalid.
    pub fn stated_name(options: &Options, files: Files<'_>) -> Result<Option<String>, Complaint> {
        let mut loader = Loader::new(files);
        let variables =
            loader.environment(&options.env_files, &options.directory, &options.variables)?;
        loader.stated_name(options, &variables)
    }

    pub fn load(options: &Options, files: Files<'_>) -> Result<Self, Complaint> {
        let mut loader = Loader::new(files);
        let mut variables =
            loader.environment(&options.env_files, &options.directory, &options.variables)?;
        let stated = loader.stated_name(options, &variables)?;
        let folder = options.directory.file_name().unwrap_or_default().to_string_lossy();
        let name = project_name(stated.as_deref().or(options.folder.as_deref()).unwrap_or(&folder));
        if name.is_empty() {
            return Err(invalid("the project has no name")
                .hint("set `name:` in the file, or give a project name"));
        }
        variables.insert("COMPOSE_PROJECT_NAME".to_owned(), name.clone());
        let document = loader.project(&options.files, &options.directory, &variables, 0)?;
        let directory = options.directory.clone();
        let mut project = Self {
            name,
            has_stated_name: stated.is_some(),
            directory,
            warnings: Vec::new(),
            files: options.files.clone(),
            disabled: BTreeSet::new(),
            profile_needs: ProfileNeeds::default(),
            written: BTreeSet::new(),
            unreplicated: BTreeSet::new(),
            document,
            variables,
        };
        project.profile_needs = project.needs_of_profiles();
        let mounts = project.services().flat_map(|(_, service)| items(&service["volumes"]));
        let written = mounts.filter(|mount| mount["type"] == "bind" && mount["read_only"] != true);
        project.written =
            written.filter_map(|mount| Some(mount["source"].as_str()?.into())).collect();
        project.unreplicated = project.opted_out();
        project.select(options);
        project.complete(&mut loader)?;
        project.warnings = loader.warnings;
        project.warnings.dedup();
        Ok(project)
    }

    /// The model as `docker compose config --format json` prints it.
    pub fn config(&self) -> Value {
        let mut model = self.document.value.clone();
        canonical::for_printing(&mut model);
        model
    }

    /// What each enabled service waits for.
    pub fn dependencies(&self) -> BTreeMap<String, Dependencies> {
        let one = |(other, how): (&String, &Value)| {
            Some((other.clone(), Condition::of_compose(how["condition"].as_str()?)?))
        };
        self.services()
            .map(|(name, service)| {
                (name.clone(), entries(&service["depends_on"]).filter_map(one).collect())
            })
            .collect()
    }

    pub fn services(&self) -> impl Iterator<Item = (&String, &Value)> {
        entries(&self.document.value["services"])
    }

    /// The name of the image that is built for a service that names none.
    fn built_image(&self, service: &str) -> String {
        format!("{}-{}", self.name, service.to_lowercase())
    }

    fn needs_of_profiles(&self) -> ProfileNeeds {
        let mut needs = ProfileNeeds { project: self.name.clone(), ..ProfileNeeds::default() };
        for (name, service) in self.services().filter(|it| items(&it.1["profiles"]).count() > 0) {
            let image = service["image"].as_str().map(str::to_owned);
            needs.images.insert(image.unwrap_or_else(|| self.built_image(name)));
            let binds = items(&service["volumes"]).filter(|mount| mount["type"] == "bind");
            needs.volumes.extend(binds.filter_map(|mount| {
                Some(mounts::seed_volume(
                    &self.name,
                    &self.directory,
                    mount["source"].as_str()?.as_ref(),
                ))
            }));
            for (kind, key) in canonical::references(service) {
                let name = translate::shortened(
                    &full_name(&self.name, &key, &self.document.value[kind][&key]),
                    translate::OBJECT_NAME_MAX,
                );
                match kind {
                    "volumes" => needs.volumes.insert(name),
                    "secrets" => needs.secrets.insert(name),
                    "configs" => needs.configs.insert(name),
                    _ => continue,
                };
            }
        }
        needs
    }

    /// The services that neither these profiles enable, nor those of these services.
    pub fn disabled_by(&self, profiles: &[String], services: &[String]) -> BTreeSet<String> {
        let listed = self.variables.get("COMPOSE_PROFILES").filter(|_| profiles.is_empty());
        let mut active: BTreeSet<_> =
            profiles.iter().map(|it| json!(it)).map(|it| it.to_string()).collect();
        active.extend(
            listed.iter().flat_map(|it| it.split(',')).map(|it| json!(it.trim()).to_string()),
        );
        let named = services.iter().map(|name| &self.document.value["services"][name]["profiles"]);
        active.extend(named.flat_map(items).map(Value::to_string));
        let is_off = |service: &Value| {
            let mut profiles = items(&service["profiles"]).peekable();
            profiles.peek().is_some()
                && !active.contains("\"*\"")
                && !profiles.any(|it| active.contains(&it.to_string()))
        };
        self.services().filter(|(_, it)| is_off(it)).map(|(name, _)| name.clone()).collect()
    }

    /// Drops the services whose profiles are off.
    fn select(&mut self, options: &Options) {
        self.disabled = self.disabled_by(&options.profiles, &options.services);
        if let Some(services) = self.document.value["services"].as_object_mut() {
            services.retain(|name, _| !self.disabled.contains(name));
        }
    }

    /// Applies defaults, reads `env_file`s, checks references and drops unused resources.
    fn complete(&mut self, loader: &mut Loader<'_>) -> Result<(), Complaint> {
        let names: Vec<_> = self.services().map(|(name, _)| name.clone()).collect();
        if names.is_empty() {
            return Err(if self.disabled.is_empty() {
                invalid("it has no service").hint("define one under `services:`")
            } else {
                invalid("no service has a profile that is on").hint("enable one with --profile")
            });
        }
        let mut used = BTreeSet::new();
        for name in &names {
            let mut service = self.document.value["services"][name].take();
            let at = |key: &str, why: String| {
                invalid(self.document.locate(&format!("services.{name}.{key}"), &why))
            };
            for option in canonical::take_unknown_mount_options(&mut service) {
                let why = format!("the mount option {option} is unknown, and has no effect");
                loader
                    .warnings
                    .push(self.document.locate(&format!("services.{name}.volumes"), &why));
            }
            loader
                .count_passed_variables(&service, &self.variables)
                .map_err(|why| at("environment", why))?;
            loader.read_files(&mut service, &self.variables).map_err(|(key, why)| at(key, why))?;
            canonical::apply_defaults(&mut service, &self.directory, &self.variables);
            if service
                .get("image")
                .or(service.get("build"))
                .or(service["x-starling"].get("exec"))
                .or(service.get("provider"))
                .is_none()
            {
                return Err(at("image", "a service needs an image or a build".to_owned()));
            }
            for (other, how) in entries(&service["depends_on"]) {
                if !names.contains(other) && how["required"] != false {
                    return Err(at("depends_on", format!("there is no enabled service {other}")));
                }
            }
            for (kind, resource) in canonical::references(&service) {
                let is_implied = (kind, resource.as_str()) == ("networks", "default");
                if !is_implied && self.document.value[kind].get(&resource).is_none() {
                    return Err(at(
                        kind,
                        format!("{resource} is not defined under the top-level {kind}"),
                    ));
                }
                used.insert((kind, resource));
            }
            self.document.value["services"][name] = service;
        }
        let Some(model) = self.document.value.as_object_mut() else { return Ok(()) };
        for kind in RESOURCES {
            let (mut defined, mut kept) = (model.remove(kind).unwrap_or_default(), Map::new());
            for (_, key) in used.iter().filter(|it| it.0 == kind) {
                let mut resource = defined
                    .get_mut(key)
                    .map(Value::take)
                    .filter(Value::is_object)
                    .unwrap_or(json!({}));
                let variable = resource["environment"].as_str();
                if let Some((name, value)) =
                    variable.and_then(|name| self.variables.get_key_value(name))
                {
                    loader.count_variable(name, value).map_err(invalid)?;
                }
                if resource.get("name").is_none() {
                    resource["name"] = full_name(&self.name, key, &resource).into();
                }
                kept.insert(key.clone(), resource);
            }
            model.extend((!kept.is_empty()).then(|| (kind.to_owned(), kept.into())));
        }
        model.remove("version");
        model.insert("name".to_owned(), json!(self.name));
        Ok(())
    }
}

impl Loader<'_> {
    fn count_read(&mut self) -> Result<(), String> {
        self.reads += 1;
        if self.reads > READS_MAX {
            return Err(format!("a project may read at most {READS_MAX} files"));
        }
        Ok(())
    }

    /// The documents of a Compose file, as they are written.
    fn parse(&mut self, path: &Path) -> Result<Vec<Document>, Complaint> {
        self.count_read().map_err(invalid)?;
        let text = (self.files)(path, FILE_BYTES_MAX)
            .and_then(|bytes| Ok(Text::decode(&bytes).into_string()?))
            .map_err(|error| invalid(unreadable(path, &error)))?;
        let all = documents(&text, path).map_err(invalid)?;
        check_service_count(&all)?;
        Ok(all)
    }

    fn stated_name(
        &mut self,
        options: &Options,
        variables: &Variables,
    ) -> Result<Option<String>, Complaint> {
        let mut name = options
            .name
            .clone()
            .or_else(|| variables.get("COMPOSE_PROJECT_NAME").cloned())
            .filter(|it| !it.is_empty());
        for path in options.files.iter().rev() {
            if name.is_none() {
                let stated = self
                    .parse(path)?
                    .iter()
                    .rev()
                    .find_map(|it| Some(it.value["name"].as_str()?.to_owned()));
                name = stated.and_then(|it| {
                    interpolate(&it, &|name| variables.get(name).cloned(), &mut Vec::new()).ok()
                });
            }
        }
        Ok(name.filter(|name| !name.is_empty()))
    }

    /// The documents of one file, interpolated and in long syntax.
    fn file(
        &mut self,
        path: &Path,
        directory: &Path,
        variables: &Variables,
    ) -> Result<Vec<Document>, Complaint> {
        let (mut all, mut bytes) = (self.parse(path)?, 0);
        for document in &mut all {
            interpolate::document(document, variables, &mut bytes, &mut self.warnings)
                .map_err(invalid)?;
            canonical::document(document, directory, variables.get("HOME")).map_err(invalid)?;
        }
        Ok(all)
    }

    fn project(
        &mut self,
        files: &[PathBuf],
        directory: &Path,
        variables: &Variables,
        depth: usize,
    ) -> Result<Document, Complaint> {
        let mut whole = Document::empty();
        for path in files {
            for mut document in self.file(path, directory, variables)? {
                let names: Vec<_> =
                    entries(&document.value["services"]).map(|(name, _)| name.clone()).collect();
                for name in names {
                    self.extend(&mut document, &name, (directory, variables), depth)?;
                }
                let includes = document
                    .value
                    .as_object_mut()
                    .and_then(|it| it.remove("include"))
                    .unwrap_or_default();
                for include in items(&includes) {
                    let included = self.include(include, (directory, variables), depth + 1);
                    merge::documents(
                        &mut whole,
                        included.map_err(|it| {
                            it.because(document.locate("include", "included here"))
                        })?,
                    );
                }
                merge::documents(&mut whole, document);
            }
            check_service_count([&whole])?;
        }
        Ok(whole)
    }

    fn include(
        &mut self,
        include: &Value,
        (base, outer): (&Path, &Variables),
        depth: usize,
    ) -> Result<Document, Complaint> {
        let paths = |value: &Value| -> Vec<_> {
            value
                .as_str()
                .into_iter()
                .chain(items(value).filter_map(Value::as_str))
                .map(|it| resolve(base, it))
                .collect()
        };
        let files = paths(if include.is_string() { include } else { &include["path"] });
        let Some(first) = files.first().filter(|_| depth <= NESTING_MAX) else {
            return Err(invalid(format!(
                "an include needs a path, and includes nest at most {NESTING_MAX} deep"
            )));
        };
        let directory =
            paths(&include["project_directory"]).pop().unwrap_or_else(|| in_full(first, ".."));
        let variables = self.environment(&paths(&include["env_file"]), &directory, outer)?;
        let mut document = self.project(&files, &directory, &variables, depth)?;
        let services = document.value.get_mut("services").and_then(Value::as_object_mut);
        for service in services.into_iter().flat_map(Map::values_mut) {
            canonical::resolve_in(service, &directory, &variables);
        }
        document.value.as_object_mut().into_iter().for_each(|it| {
            it.retain(|key, _| key == "services" || RESOURCES.contains(&key.as_str()))
        });
        Ok(document)
    }

    /// Replaces a service's `extends` by what it inherits.
    fn extend(
        &mut self,
        document: &mut Document,
        name: &str,
        context: (&Path, &Variables),
        depth: usize,
    ) -> Result<(), Complaint> {
        let service = document.value["services"].get_mut(name).and_then(Value::as_object_mut);
        let Some(extends) = service.and_then(|it| it.remove("extends")) else { return Ok(()) };
        let here = document.locate(&format!("services.{name}.extends"), "");
        let Some(base) =
            extends.as_str().or(extends["service"].as_str()).filter(|_| depth < NESTING_MAX)
        else {
            return Err(invalid(format!(
                "{here}it needs a service, and nests at most {NESTING_MAX} deep"
            )));
        };
        let source = match extends["file"].as_str().map(|it| resolve(context.0, it)) {
            Some(path) => {
                let directory = in_full(&path, "..");
                let mut other =
                    self.file(&path, &directory, context.1)?.pop().unwrap_or_else(Document::empty);
                self.extend(&mut other, base, (&directory, context.1), depth + 1)?;
                other.service(base, name)
            }
            None => {
                // Left in place meanwhile, so that a cycle runs into the limit.
                document.value["services"][name]["extends"] = extends.clone();
                self.extend(document, base, context, depth + 1)?;
                document.value["services"][name].as_object_mut().map(|it| it.remove("extends"));
                document.service(base, name)
            }
        };
        let mut merged =
            source.ok_or_else(|| invalid(format!("{here}there is no service {base}")))?;
        self.inherited_bytes += merged.bytes();
        if self.inherited_bytes > yaml::EXPANDED_BYTES_MAX {
            return Err(invalid(format!("{here}the project expands to more than 16 MiB")));
        }
        document.service(name, name).into_iter().for_each(|own| merge::documents(&mut merged, own));
        document.value["services"][name] = merged.value["services"][name].take();
        document.lines.extend(merged.lines);
        Ok(())
    }
}

/// An absolute path without `.` and `..`.
fn resolve(directory: &Path, path: &str) -> PathBuf {
    in_full(if path.starts_with('/') { Path::new("/") } else { directory }, path)
}

#[cfg(test)]
mod input_tests;
#[cfg(test)]
mod tests;
