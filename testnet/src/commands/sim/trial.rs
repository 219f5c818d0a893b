//! `testnet sim --job FILE`: a user's own jobs, and how they fared beside what was promised.
//!
//! The file is read by `starling plan`, and must never be by anything of ours: what is tried is what
//! would be deployed.

use std::io;
use std::path::Path;

use gossip_core::spec::JobSpec;
use serde_json::Value;
use starling_core::promise::Promise;
use testnet::complaint::{Complaint, USAGE};
use testnet::sim::{Summary, fit_for_trial};

use crate::bench::cluster::Cluster;
use crate::commands::table::{cells, columns, seconds};

/// More copies of a job show nothing new, and take long.
const COPIES_MAX: u32 = 20;

/// The jobs of a file, as they can be simulated.
pub(super) fn read(starling: &Path, file: &Path) -> Result<Vec<JobSpec>, Complaint> {
    let mut specs = planned(starling, file).map_err(|error| {
        let what = format!("cannot try the jobs of {}", file.display());
        Complaint::caused(what, &error, "`starling deploy --help` shows such a file")
            .with_code(USAGE)
    })?;
    for spec in &mut specs {
        let mut without = fit_for_trial(spec);
        for group in spec.groups.iter_mut().filter(|group| group.count > COPIES_MAX) {
            group.count = COPIES_MAX;
            without.insert("most of its copies");
        }
        if !without.is_empty() {
            eprintln!("{} is tried without {}", spec.name, Vec::from_iter(without).join(", "));
        }
    }
    Ok(specs)
}

fn planned(starling: &Path, file: &Path) -> io::Result<Vec<JobSpec>> {
    // Three, as what never runs twice needs them even to be planned.
    let (cluster, file) = (Cluster::start(starling)?, file.to_string_lossy());
    // Its complaints are for people this way.
    cluster.run(0, &["plan", &file])?;
    let said = cluster.run(0, &["--json", "plan", &file])?;
    let jobs = serde_json::Deserializer::from_str(&said).into_iter::<Value>();
    jobs.map(|job| Ok(serde_json::from_value(job?["spec"].take())?)).collect()
}

pub(super) fn table(specs: &[JobSpec], summary: &Summary) -> String {
    let mut rows = vec![cells(["JOB", "WORST GAP", "PROMISED", "WORST OVERLAP", "PROMISED"])];
    for spec in specs {
        let (name, promise) = (spec.reference(), Promise::of(spec, &Default::default()));
        let or = |ms: Option<u64>, word: &str| ms.map_or(word.to_owned(), seconds);
        rows.push(match summary.worst.get(&name) {
            None => vec![name, "never ran".to_owned()],
            Some(worst) => vec![
                name,
                or(worst.gap_ms, "none seen"),
                or(promise.gap_ms, "until its node is back"),
                or(worst.overlap_ms, "none seen"),
                or(promise.overlap_ms, "none"),
            ],
        });
    }
    columns(&rows)
        + "gap: a host is off for 40 s, all else is well; it takes another that the copy may run on\n\
           overlap: from the end of a split\n\
           these hosts have room for all: whether yours do, `starling plan` says\n"
}
