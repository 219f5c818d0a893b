//! Validates a submitted spec and fills in what the cluster decides.

use std::collections::BTreeSet;

use gossip_core::id::JobId;
use gossip_core::rendezvous;
use gossip_core::spec::{JobKind, JobSpec, OnLoss};

use super::quota;
use crate::cluster::Cluster;
use crate::effect::Reply;
use crate::leases::witness::seats;
use crate::view::View;

/// What a job would be as it is written, or why it cannot be so, whoever has room for it.
pub(crate) fn vetted(view: View<'_>, job: &JobId, spec: &JobSpec) -> Result<JobSpec, Reply> {
    let bad = |reason: String| Reply::BadSpec { reason };
    let spec = as_written(view.cluster, job, spec)?;
    spec.check().map_err(|e| bad(e.to_string()))?;
    quota::outgrows(view, job, &spec).map_or(Ok(spec), |flaw| Err(bad(flaw)))
}

/// The spec as it is written: with its heal policy and its witnesses, where it needs some.
/// They are its first panel for good.
pub(crate) fn as_written(cluster: &Cluster, job: &JobId, spec: &JobSpec) -> Result<JobSpec, Reply> {
    let bad = |reason: String| Reply::BadSpec { reason };
    let mut spec = spec.as_asked();
    spec.heal = spec.heal.or(spec.implied_heal());
    let is_leased = spec.on_loss == OnLoss::NeverTwice;
    if cluster.state().job(job).is_some() {
        // What it runs is not known here yet.
        let (_, before) = cluster.state().spec_of(job).ok_or(Reply::Busy)?;
        if (before.on_loss == OnLoss::NeverTwice || before.is_pinned()) != is_leased {
            let why = "never-twice cannot be turned on or off by an update; submit a new job";
            return Err(bad(why.to_owned()));
        }
        if is_leased {
            spec.witnessed_by(before.witnesses.clone());
        }
        // Released agents wrote no policy for a batch job, and a changed spec would run it again.
        if spec.kind == JobKind::Batch
            && spec.schedule.is_none()
            && *before == (JobSpec { version: before.version, heal: None, ..spec.clone() })
        {
            spec.heal = None;
        }
    } else if is_leased && cluster.has_met_nobody() {
        return Err(Reply::Busy);
    } else if is_leased {
        let members: BTreeSet<_> = cluster.others().chain([cluster.me()]).collect();
        let mut ranked: Vec<_> = members.iter().copied().collect();
        ranked.sort_by_key(|node| rendezvous::rank(job.as_bytes(), node, &members));
        ranked.truncate(seats(members.len()));
        spec.witnessed_by(ranked);
    }
    Ok(spec)
}
