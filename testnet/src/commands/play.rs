//! `testnet play FILE`: the faults of a script befall the fabric that is up.

use std::path::Path;
use std::time::Instant;

use serde_json::json;
use testnet::complaint::Complaint;

use super::{Report, dispatch, open};
use crate::cli::Play;
use crate::script;

pub(crate) fn run(dir: &Path, args: &Play) -> Result<Report, Complaint> {
    let lines = script::read(&args.script)?;
    script::fits(&lines, &open(dir)?)?;
    let began = Instant::now();
    for line in &lines {
        line.wait(began);
        dispatch(dir, &line.command)?;
    }
    Ok(Report::new(format!("played {} lines", lines.len()), json!({ "played": lines.len() })))
}
