//! The metrics of problems and services. Every node reports them for the whole cluster.

use std::collections::BTreeMap;

use gossip_core::spec::JobKind;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use starling_core::Core;
use starling_core::problems::{Code, Problem};
use starling_core::view::JobView;

use super::signed;

type Gauges = Family<Vec<(&'static str, String)>, Gauge>;

fn gauges(registry: &mut Registry, name: &str, help: &str) -> Gauges {
    let family = Gauges::default();
    registry.register(name, help, family.clone());
    family
}

/// The encoder writes label values as they are.
fn labels(pairs: &[(&'static str, &str)]) -> Vec<(&'static str, String)> {
    let escape = |text: &str| text.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
    pairs.iter().map(|(name, value)| (*name, escape(value))).collect()
}

pub(super) fn problem_series(registry: &mut Registry, problems: &[Problem]) {
    let counts = gauges(registry, "starling_problems", "Problems in the cluster, by code");
    let starts = gauges(registry, "starling_problem_start_time_seconds", "When each problem began");
    let of_code = |code: Code| [("code", code.as_str()), ("severity", code.severity().as_str())];
    for code in Code::ALL {
        counts.get_or_create(&labels(&of_code(*code))).set(0);
    }
    for Problem { code, subject, node, since, .. } in problems {
        counts.get_or_create(&labels(&of_code(*code))).inc();
        let place = [("subject", subject.as_str()), ("node", node.as_deref().unwrap_or_default())];
        starts
            .get_or_create(&labels(&[of_code(*code), place].concat()))
            .set(signed(since.0 / 1000));
    }
}

pub(super) fn service_series(registry: &mut Registry, core: &Core, jobs: &[JobView]) {
    let replicas = gauges(registry, "starling_job_replicas", "Replicas of each service");
    let restarts = gauges(registry, "starling_job_restarts", "Restarts of its current replicas");
    let mut counts = BTreeMap::<_, i64>::new();
    for (_, claim) in core.state().all_claims() {
        *counts.entry(claim.slot.job).or_default() += i64::from(claim.restarts);
    }
    for job in jobs.iter().filter(|job| job.kind == Some(JobKind::Service) && job.state.is_live()) {
        let name = [("namespace", job.namespace.as_str()), ("starling_job", job.name.as_str())];
        for (kind, count) in
            [("wanted", job.wanted), ("running", job.running), ("ready", job.ready)]
        {
            replicas
                .get_or_create(&labels(&[&name[..], &[("kind", kind)]].concat()))
                .inc_by(count.into());
        }
        restarts.get_or_create(&labels(&name)).inc_by(counts.get(&job.id).copied().unwrap_or(0));
    }
}
