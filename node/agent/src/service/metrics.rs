//! The metrics of this node, in the OpenMetrics text format.

use std::sync::atomic::Ordering;

use prometheus_client::metrics::counter::{ConstCounter, Counter};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::registry::Registry;
use starling_api::access::Role;
use starling_core::view::JobState;

use super::error::ServiceError;
use super::{Principal, Service};
use crate::images::download::Shares;

impl Service {
    /// `GET /v1/metrics`.
    pub async fn metrics(&self, principal: &Principal) -> Result<String, ServiceError> {
        principal.authorize_cluster(Role::Viewer, "metrics")?;
        let peers = self.gossip.peers().len();
        let events = self.events.counts();
        let shares = self.shares.clone();
        let text = self
            .agent
            .look(move |core, now| {
                let mut page = Page::default();
                let version = env!("CARGO_PKG_VERSION");
                page.gauges("starling_build_info", "Build information")
                    .get_or_create(&[("version", version)])
                    .set(1);
                page.gauge("starling_peers_connected", "Members connected now", peers as u64);
                let view = core.freshness(now.moment);
                page.gauge("starling_nodes_known", "Members known", view.known.into());
                page.gauge(
                    "starling_nodes_silent",
                    "Unreachable members",
                    view.silent.len() as u64,
                );
                let told = core.told_free(now.moment) as u64;
                page.gauge(
                    "starling_nodes_current",
                    "Recently seen peers with known free capacity",
                    told,
                );
                let (all, free) = (core.ledger().capacity(), core.ledger().free());
                for (name, help, all, free) in [
                    ("starling_node_cpu_milli", "CPU in millicores", all.cpu_milli, free.cpu_milli),
                    ("starling_node_memory_bytes", "Memory", all.memory_bytes, free.memory_bytes),
                    ("starling_node_gpus", "GPUs", all.gpus, free.gpus),
                ] {
                    let family = page.gauges(name, help);
                    family.get_or_create(&[("kind", "capacity")]).set(signed(all));
                    family.get_or_create(&[("kind", "free")]).set(signed(free));
                }
                let held = core.allocations().len() as u64;
                page.gauge("starling_node_allocations", "Slots claimed here", held);
                let twice = ConstCounter::new(core.ran_twice().as_secs_f64());
                let help = "Time that local tasks overlapped with their replacements";
                page.0.register("starling_double_run_seconds", help, twice);
                let jobs = core.job_views();
                let by_state = page.gauges("starling_jobs", "Jobs, by state");
                for state in [
                    JobState::Pending,
                    JobState::Running,
                    JobState::Succeeded,
                    JobState::Failed,
                    JobState::Stopped,
                    JobState::Scheduled,
                ] {
                    let count = jobs.iter().filter(|job| job.state == state).count() as u64;
                    by_state.get_or_create(&[("state", state.as_str())]).set(signed(count));
                }
                let by_kind = page.counters("starling_events", "Events emitted, by kind");
                for (kind, count) in events {
                    by_kind.get_or_create(&[("event", kind)]).inc_by(count);
                }
                images(&mut page, &shares);
                page.encode()
            })
            .await?;
        Ok(text)
    }
}

/// What went over the links for images: as it went, and as it counts in their layers.
fn images(page: &mut Page, shares: &Shares) {
    let counts = shares.counts();
    let bytes = page
        .counters("starling_image_bytes", "Image bytes transferred between members, by direction");
    for (source, count) in [
        ("sent", &counts.sent),
        ("sent-unpacked", &counts.sent_unpacked),
        ("peer", &counts.peer),
        ("peer-unpacked", &counts.peer_unpacked),
        ("local", &counts.local),
        ("bad", &counts.bad),
    ] {
        bytes.get_or_create(&[("source", source)]).inc_by(count.load(Ordering::Relaxed));
    }
    if let Some(rate) = shares.rate() {
        let what = "Recent image download rate in bytes per second";
        page.gauge("starling_image_link_bytes", what, rate);
    }
}

type Label = [(&'static str, &'static str); 1];

/// The metrics of one scrape. The encoder appends `_total` to the names of counters.
#[derive(Default)]
struct Page(Registry);

impl Page {
    fn gauge(&mut self, name: &str, help: &str, value: u64) {
        self.0.register(name, help, ConstGauge::new(signed(value)));
    }

    fn gauges(&mut self, name: &str, help: &str) -> Family<Label, Gauge> {
        let family = Family::<Label, Gauge>::default();
        self.0.register(name, help, family.clone());
        family
    }

    fn counters(&mut self, name: &str, help: &str) -> Family<Label, Counter> {
        let family = Family::<Label, Counter>::default();
        self.0.register(name, help, family.clone());
        family
    }

    fn encode(&self) -> String {
        let mut text = String::new();
        let _infallible = prometheus_client::encoding::text::encode(&mut text, &self.0);
        text
    }
}

fn signed(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}
