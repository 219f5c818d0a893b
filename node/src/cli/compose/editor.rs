//! `compose edit`: changes a live file of the project in the user's editor.
//!
//! Invariant: neither a task's write nor the user's draft is lost.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use runtime::volume::edits::{Report, Scan};
use starling_api::file::compose::{LocalMount, LocalUse};
use starling_api::text::segment;
use starling_api::types::Complaint;

use super::deployment::{Deployment, Renew, Translated};
use super::edits::{absolute_path, send};
use crate::cli::errors::Failed;
use crate::cli::interrupt::Interrupts;
use crate::cli::output::Output;
use crate::client::Client;

#[derive(Args, Clone, Debug)]
pub(super) struct EditorArgs {
    /// The file's path in the checkout, which need not have it
    #[arg(value_parser = absolute_path)]
    path: PathBuf,
}

pub(super) async fn edit(
    EditorArgs { path }: EditorArgs,
    deployment: &Deployment,
    client: &mut Client,
    out: Output,
) -> Result<u8, Failed> {
    let Translated { stack, is_at_home, .. } = deployment.translate(Renew::Nothing, client).await?;
    let all = stack.jobs.iter().flat_map(|job| &job.local);
    let mount =
        all.filter(|mount| path.starts_with(&mount.source)).max_by_key(|mount| &mount.source);
    let refused = |why: &str, hint: &str| {
        let complaint = Complaint::new("not_live", format!("cannot edit {}", path.display()));
        Err(complaint.because(why).hint(hint).into())
    };
    let (source, volume, top) = match mount {
        Some(LocalMount { source, delivery: Some((volume, top)), .. }) => (source, volume, top),
        Some(LocalMount { how: LocalUse::Bound | LocalUse::Live, .. }) if is_at_home => {
            return run_editor(&path).await.map(|()| 0);
        }
        Some(LocalMount { how: LocalUse::Bound | LocalUse::Live, .. }) => {
            return refused("it is mounted in place", "edit it on the project's home node");
        }
        Some(_) => {
            return refused("no volume has it", "edit it here, and run `starling compose up -d`");
        }
        None => return refused("no service mounts it", "give a path below a relative bind mount"),
    };
    let inner = Path::new(top).join(path.strip_prefix(source).unwrap_or(&path));
    let inner = PathBuf::from_iter(inner.components()).to_string_lossy().into_owned();
    let (route, mut read) = (deployment.volume_route(volume), Vec::new());
    let mut content = client.download(&format!("{route}/file?path={}", segment(&inner))).await?;
    while let Some(piece) = content.next().await? {
        read.extend(piece);
    }
    let private = std::os::unix::fs::PermissionsExt::from_mode(0o700);
    let directory =
        tempfile::Builder::new().prefix("starling-edit-").permissions(private).tempdir()?;
    let draft = directory.path().join(path.file_name().unwrap_or_default());
    std::fs::write(&draft, &read)?;
    let edited = run_editor(&draft).await;
    if runtime::input::read_file(&draft, read.len()).is_ok_and(|content| content == read) {
        return edited.map(|()| out.note("the file is unchanged")).map(|()| 0);
    }
    let save = async {
        edited?;
        let scan = Arc::new(Scan::of_draft(&inner, &read, &draft, *source == path)?);
        // The connection may have closed while the editor ran.
        let (route, mut client) = (format!("{route}/edits"), Client::new(client.door().clone()));
        let Report { conflicts, .. } = send(&route, scan, false, &mut client).await?;
        let complaint = Complaint::new("edit_conflict", "the live file has changed meanwhile");
        conflicts.is_empty().then_some(()).ok_or(Failed::from(complaint.hint("edit it again")))
    };
    if let Err(failed) = save.await {
        let _kept = directory.keep();
        return Err(failed.because(&format!("your draft is in {}", draft.display())));
    }
    out.note("saved; `starling compose restart` applies it if the program does not reload it");
    Ok(0)
}

/// As for Git, the variable is a shell command, and Ctrl-C belongs to the editor.
async fn run_editor(file: &Path) -> Result<(), Failed> {
    let named = ["VISUAL", "EDITOR"].into_iter().flat_map(std::env::var).find(|it| !it.is_empty());
    let (editor, _interrupts) = (named.unwrap_or_else(|| "vi".to_owned()), Interrupts::catch()?);
    let mut command = tokio::process::Command::new("sh");
    let status = command.args(["-c", &format!("{editor} \"$@\""), "sh"]).arg(file).status().await?;
    if status.success() {
        return Ok(());
    }
    let complaint = Complaint::new("editor_failed", format!("the editor `{editor}` failed"));
    Err(complaint.because(status).hint("name another in EDITOR").into())
}
