//! Finds and loads a project's files.

use std::io;
use std::path::{Path, PathBuf};

use runtime::input;
use starling_agent::host::checkout::{CURRENT, Invocation};
use starling_api::file::FILE_BYTES_MAX;
use starling_api::file::arguments::Arguments;
use starling_api::file::compose::{Options, Project};
use starling_api::types::Complaint;

use super::ProjectArgs;
use crate::cli::errors::Failed;
use crate::cli::output::Output;

/// The directory as the shell names it, if the shell got there through a link.
pub(super) fn through_link(directory: &Path) -> Option<PathBuf> {
    let (typed, real) = (PathBuf::from(std::env::var_os("PWD")?), std::env::current_dir().ok()?);
    let is_here = typed.canonicalize().ok()? == real;
    let link = match directory.strip_prefix(&real) {
        Ok(inside) => typed.join(inside),
        Err(_) => {
            let is_same = |above: &&Path| above.canonicalize().is_ok_and(|it| it == directory);
            typed.ancestors().find(is_same)?.to_owned()
        }
    };
    (is_here && link != directory).then_some(link)
}

pub(super) fn load(
    args: &ProjectArgs,
    services: &[String],
    out: Output,
) -> Result<Project, Failed> {
    let is_piped = args.file.iter().any(|it| it == Path::new("-"));
    let text = is_piped.then(|| input::read_text(io::stdin(), FILE_BYTES_MAX)).transpose();
    let unreadable =
        |error| Complaint::new("bad_file", "cannot read standard input").because(error);
    load_with(args, services, text.map_err(unreadable)?.as_deref(), out)
}

/// `piped` is the content of the file `-`.
pub(super) fn load_with(
    args: &ProjectArgs,
    services: &[String],
    piped: Option<&str>,
    out: Output,
) -> Result<Project, Failed> {
    let invocation = Invocation {
        working_directory: std::env::current_dir()?,
        variables: std::env::vars_os()
            .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()))
            .collect(),
        arguments: Arguments {
            files: args.file.clone(),
            name: args.project_name.clone(),
            directory: args.project_directory.clone(),
            env_files: args.env_file.clone(),
        },
    };
    let Some(found) = invocation.options() else {
        let complaint = Complaint::new(
            "no_compose_file",
            "there is no Compose file in this directory or above",
        );
        return Err(complaint.hint("name one with -f FILE").into());
    };
    // Each release has another name, and would be a new project with empty volumes.
    let is_release = through_link(&found.directory).is_some_and(|link| link.ends_with(CURRENT));
    let options = Options {
        folder: is_release.then(|| CURRENT.to_owned()),
        profiles: args.profile.clone(),
        services: services.to_vec(),
        ..found
    };
    let stdin = invocation.absolute(Path::new("-"));
    let read = |path: &Path, limit| match piped {
        Some(text) if path == stdin => input::read(text.as_bytes(), limit),
        _ => input::read_file(path, limit),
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
