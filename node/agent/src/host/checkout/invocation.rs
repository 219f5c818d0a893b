//! Finds a project's files as Compose does, from its options, working directory and environment.
//!
//! Docker Compose tells the engine nothing but the project's name, so for a local client these are
//! read from its process. Blocks.

use std::io;
use std::path::{Path, PathBuf};

use runtime::input;
use starling_api::file::FILE_BYTES_MAX;
use starling_api::file::arguments::Arguments;
use starling_api::file::compose::{Options, Variables, dotenv};

const NAMES: [&str; 4] =
    ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];
/// Linux allows 6 MiB of arguments and variables.
const PROCESS_BYTES_MAX: usize = 8 << 20;

/// What a Compose command was started with.
#[derive(Debug)]
pub struct Invocation {
    pub working_directory: PathBuf,
    pub variables: Variables,
    pub arguments: Arguments,
}

/// The first Compose file in this directory or one above, with its override file.
fn default_files(start: &Path) -> Vec<PathBuf> {
    let found =
        start.ancestors().flat_map(|it| NAMES.map(|name| it.join(name))).find(|it| it.is_file());
    let overrides = found
        .iter()
        .flat_map(|it| ["override.yaml", "override.yml"].map(|end| it.with_extension(end)));
    let first_override = overrides.into_iter().find(|it| it.is_file());
    found.into_iter().chain(first_override).collect()
}

impl Invocation {
    /// `None` if the process cannot be read, or only relays for Docker Compose, as over SSH.
    pub(crate) fn of_process(pid: u32) -> Option<Self> {
        let process = PathBuf::from(format!("/proc/{pid}"));
        let list = |name: &str| -> io::Result<Vec<String>> {
            let bytes = input::read_file(&process.join(name), PROCESS_BYTES_MAX)?;
            Ok(String::from_utf8_lossy(&bytes).split('\0').map(str::to_owned).collect())
        };
        let mut arguments = Arguments::parse(&list("cmdline").ok()?)?;
        let pairs = list("environ").ok()?;
        let pairs = pairs.iter().filter_map(|pair| pair.split_once('='));
        let variables: Variables =
            pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        if let Some(list) =
            variables.get("COMPOSE_ENV_FILES").filter(|_| arguments.env_files.is_empty())
        {
            arguments.env_files = list.split_terminator(',').map(PathBuf::from).collect();
        }
        let real = process.join("cwd").read_link().ok()?;
        // Go uses the path that the shell took, with its links.
        let typed = variables.get("PWD").map(PathBuf::from);
        let is_same =
            |typed: &PathBuf| typed.is_absolute() && super::is_same_directory(typed, &real);
        let working_directory = typed.filter(is_same).unwrap_or(real);
        Some(Self { working_directory, variables, arguments })
    }

    /// Whether it names a project, or has a Compose file that does.
    pub(crate) fn selects_project(&self) -> bool {
        self.arguments.name.is_some()
            || self.variables.contains_key("COMPOSE_PROJECT_NAME")
            || self.options().is_some()
    }

    pub fn absolute(&self, path: &Path) -> PathBuf {
        let joined = self.working_directory.join(path);
        gossip_core::container::normalize_path(&joined.to_string_lossy()).into()
    }

    /// `None` if there is no Compose file.
    pub fn options(&self) -> Option<Options> {
        let given = self.arguments.directory.as_ref().map(|path| self.absolute(path));
        let start = given.as_ref().unwrap_or(&self.working_directory);
        let env_files =
            Vec::from_iter(self.arguments.env_files.iter().map(|path| self.absolute(path)));
        let in_env_file = || {
            let default = start.join(".env");
            let path = Some(env_files.last().unwrap_or(&default)).filter(|path| path.is_file())?;
            let file = input::read_file(path, FILE_BYTES_MAX).ok()?;
            dotenv(&file, &|name| self.variables.get(name).cloned()).ok()?.remove("COMPOSE_FILE")
        };
        let listed = self.variables.get("COMPOSE_FILE").cloned().or_else(in_env_file);
        let files = match listed.filter(|list| !list.is_empty()) {
            _ if !self.arguments.files.is_empty() => self.arguments.files.clone(),
            Some(list) => std::env::split_paths(&list).collect(),
            None => default_files(start),
        };
        let files = Vec::from_iter(files.iter().map(|path| self.absolute(path)));
        let first = files.first()?.parent()?.to_owned();
        Some(Options {
            directory: given.unwrap_or(first),
            files,
            name: self.arguments.name.clone(),
            env_files,
            variables: self.variables.clone(),
            ..Options::default()
        })
    }
}
