//! `version`: this program's; an agent's is in `status`.

use crate::cli::errors::Failed;
use crate::cli::output::{Format, Output};

pub(super) const VERSION: &str = env!("CARGO_PKG_VERSION");
pub(super) const COMMIT: &str = env!("BUILD_COMMIT");
pub(super) const FULL: &str = concat!(env!("CARGO_PKG_VERSION"), " (", env!("BUILD_COMMIT"), ")");

/// `starling version`.
pub(crate) fn run(out: Output) -> Result<u8, Failed> {
    match out.format {
        Format::Json => out.json(
            serde_json::json!({ "version": VERSION, "commit": COMMIT }).to_string().as_bytes(),
        )?,
        Format::Quiet => out.line(VERSION)?,
        Format::Human => out.line(&format!("starling {FULL}"))?,
    }
    Ok(0)
}
