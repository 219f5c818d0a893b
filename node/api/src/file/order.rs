//! In which order the jobs of a file are handed over: each behind those after which it starts. Else it
//! would find their last versions, which have ended well long ago. Pure.

use std::collections::BTreeSet;

use gossip_core::spec::{JobSpec, reference};

use super::build::Job;
use crate::types::Complaint;

/// The first of these jobs after which one starts.
pub fn awaited(spec: &JobSpec, among: &BTreeSet<String>) -> Option<String> {
    spec.after.iter().map(|name| reference(&spec.namespace, name)).find(|it| among.contains(it))
}

/// Refuses those that wait for each other.
pub fn sorted(mut left: Vec<Job>) -> Result<Vec<Job>, Complaint> {
    let mut all = Vec::new();
    while !left.is_empty() {
        let names: BTreeSet<_> = left.iter().map(|job| job.spec.reference()).collect();
        let before = all.len();
        all.extend(left.extract_if(.., |job| awaited(&job.spec, &names).is_none()));
        if all.len() == before {
            let names = Vec::from_iter(names).join(", ");
            return Err(Complaint::new("bad_file", format!("{names} would never start"))
                .because("their dependencies form a cycle")
                .hint("omit one `after`"));
        }
    }
    Ok(all)
}
