//! Finds and loads a project's files.

use std::io;
use std::path::{Path, PathBuf, absolute};

use starling_api::file::compose::{Options, Project, dotenv};
use starling_api::job::listed;
use starling_api::types::Complaint;

use super::ProjectArgs;
use crate::cli::errors::Failed;
use crate::cli::job::run::{bounded, bounded_file};
use crate::cli::output::Output;

const NAMES: [&str; 4] =
    ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];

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

pub(super) fn load(
    args: &ProjectArgs,
    services: &[String],
    out: Output,
) -> Result<Project, Failed> {
    let is_piped = args.file.iter().any(|it| it == Path::new("-"));
    let text = is_piped.then(|| bounded(io::stdin())).transpose()?;
    load_with(args, services, text.as_deref().map(String::from_utf8_lossy).as_deref(), out)
}

/// `piped` is the content of the file `-`.
pub(super) fn load_with(
    args: &ProjectArgs,
    services: &[String],
    piped: Option<&str>,
    out: Output,
) -> Result<Project, Failed> {
    let full = |path: &PathBuf| {
        absolute(path)
            .map(|it| PathBuf::from(gossip_core::container::normalize_path(&it.to_string_lossy())))
    };
    let (here, stdin) = (std::env::current_dir()?, full(&"-".into())?);
    let given = args.project_directory.as_ref().map(full).transpose()?;
    let in_env_file = || {
        let default = given.as_ref().unwrap_or(&here).join(".env");
        let text =
            listed::text(bounded_file(args.env_file.last().unwrap_or(&default)).ok()?).ok()?;
        dotenv(&text, &|name| std::env::var(name).ok()).ok()?.remove("COMPOSE_FILE")
    };
    let listed_files = std::env::var("COMPOSE_FILE").ok().or_else(in_env_file);
    let files = match listed_files.filter(|it| !it.is_empty()) {
        _ if !args.file.is_empty() => args.file.clone(),
        Some(list) => std::env::split_paths(&list).collect(),
        None => default_files(given.as_ref().unwrap_or(&here)),
    };
    let files = files.iter().map(full).collect::<io::Result<Vec<_>>>()?;
    let Some(first) = files.first().and_then(|it| it.parent()) else {
        let complaint = Complaint::new(
            "no_compose_file",
            "there is no Compose file in this directory or above",
        );
        return Err(complaint.hint("name one with -f FILE").into());
    };
    let options = Options {
        directory: given.unwrap_or_else(|| first.to_owned()),
        files,
        name: args.project_name.clone(),
        env_files: args.env_file.iter().map(full).collect::<io::Result<_>>()?,
        profiles: args.profile.clone(),
        services: services.to_vec(),
        variables: std::env::vars_os()
            .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()))
            .collect(),
    };
    let read = |path: &Path| match bounded_file(path) {
        _ if path == stdin => Ok(piped.map(str::to_owned)),
        Ok(bytes) => listed::text(bytes).map(Some),
        Err(error)
            if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::IsADirectory) =>
        {
            Ok(None)
        }
        Err(error) => Err(error.to_string()),
    };
    let project = Project::load(&options, &read)?;
    project.warnings.iter().for_each(|it| out.warn(&format!("warning: {it}")));
    if let Some(unknown) =
        services.iter().find(|it| project.services().all(|(name, _)| name != *it))
    {
        return Err(no_such_service(unknown).into());
    }
    Ok(project)
}

pub(super) fn no_such_service(name: &str) -> Complaint {
    Complaint::new("no_such_service", format!("the project has no service {name}"))
        .hint("`starling compose config --services` lists them")
}
