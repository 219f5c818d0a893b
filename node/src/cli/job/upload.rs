//! Uploads the files of `--ship` to the agent.

use std::io::BufWriter;
use std::path::{Path, PathBuf};

use gossip_core::id::ContentHash;
use starling_api::job::ship::Shipment;
use starling_api::types::Complaint;

use crate::cli::errors::{Failed, without_number};
use crate::cli::image::transfer::{PIECE_BYTES, upload};
use crate::cli::output::Output;
use crate::client::Client;

/// Sends them to the agent, where nodes fetch them from. Answers what they are.
pub(crate) async fn send(
    shipment: Shipment,
    client: &mut Client,
    out: Output,
) -> Result<(ContentHash, u64), Failed> {
    send_paths(shipment.into_paths(), client, out).await
}

/// As [`send`], with the name that each path gets.
pub(crate) async fn send_paths(
    paths: Vec<(PathBuf, PathBuf)>,
    client: &mut Client,
    out: Output,
) -> Result<(ContentHash, u64), Failed> {
    paths.iter().try_for_each(|(path, name)| readable(path, name))?;
    let path = "/v1/images/import?origin=needed";
    let pack =
        move |to: &mut _| runtime::pack_plain(&paths, BufWriter::with_capacity(PIECE_BYTES, to));
    let done = upload(path, None, pack, client, out).await?;
    let Some(image) = done.images.first() else {
        return Err(Complaint::new("bad_answer", "the agent did not confirm the upload").into());
    };
    let bytes = image.layers.iter().fold(0, |sum: u64, layer| sum.saturating_add(layer.bytes));
    Ok((ContentHash::new(*image.id.as_bytes()), bytes))
}

fn readable(path: &Path, name: &Path) -> Result<(), Complaint> {
    let failed = |why: String| {
        let what = format!("{} cannot be shipped", path.display());
        Complaint::new("no_such_file", what).because(why)
    };
    let found = std::fs::metadata(path).map_err(|error| failed(without_number(&error)))?;
    match (found.is_dir(), found.is_file()) {
        (false, true) if name != Path::new(".") => Ok(()),
        (true, _) => Ok(()),
        (false, true) => Err(failed("it is not a directory".to_owned())),
        _ => Err(failed("it is neither a file nor a directory".to_owned())),
    }
}
