//! The metrics of this node, in the OpenMetrics text format.

mod health;

use std::sync::atomic::Ordering;

use gossip_core::fact::NodeCard;
use prometheus_client::metrics::counter::{ConstCounter, Counter};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::registry::Registry;
use starling_api::access::Role;
use starling_api::types::ScrapeTarget;
use starling_core::view::JobState;

use super::Service;
use crate::access::Principal;
use crate::error::ServiceError;
use crate::images::download::Shares;
use crate::store::Reader;

impl Service {
    /// The nodes that serve `/v1` over HTTPS, for Prometheus's HTTP service discovery.
    pub async fn scrape_targets(
        &self,
        principal: &Principal,
    ) -> Result<Vec<ScrapeTarget>, ServiceError> {
        principal.authorize_cluster(Role::Viewer, "scrape_targets")?;
        let target = |card: &NodeCard| {
            let mut address = *card.listeners.get("http")?;
            if address.ip().is_unspecified() {
                address.set_ip(crate::store::node_ip(card));
            }
            let labels = [
                ("node", card.name.as_str()),
                ("__scheme__", "https"),
                ("__metrics_path__", "/v1/metrics"),
            ];
            let labels = labels.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
            Some(ScrapeTarget { targets: vec![address.to_string()], labels })
        };
        Ok(self
            .parts
            .agent
            .store
            .look(move |core, _| core.state().nodes().filter_map(|it| target(it.1)).collect())
            .await?)
    }
    /// `GET /v1/metrics`.
    pub async fn metrics(&self, principal: &Principal) -> Result<String, ServiceError> {
        principal.authorize_cluster(Role::Viewer, "metrics")?;
        let peers = self.parts.agent.gossip.peers().len();
        let events = self.parts.agent.events.counts();
        let shares = self.parts.images.shares().clone();
        let tasks = task_usage(self).await?;
        let problems = self.parts.problems.observe().await?.problems_for(principal);
        let disk = crate::host::usage::Space::under(&self.parts.agent.facts.data);
        let text = self
            .parts
            .agent
            .store
            .read(move |Reader { core, now, counters, .. }| {
                let mut page = Page::default();
                page.0.register(
                    "starling_store_jobs_read",
                    "Jobs that front ends and admission have read",
                    counters.jobs_read.clone(),
                );
                page.0.register(
                    "starling_store_listings",
                    "Reads of all workloads of a front end",
                    counters.listings.clone(),
                );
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
                if let Some(disk) = disk {
                    let family =
                        page.gauges("starling_node_disk_bytes", "The data directory's file system");
                    family
                        .get_or_create(&[("kind", "capacity")])
                        .set(signed(disk.used + disk.free));
                    family.get_or_create(&[("kind", "free")]).set(signed(disk.free));
                }
                health::problem_series(&mut page.0, &problems);
                health::service_series(&mut page.0, core, &jobs);
                images(&mut page, &shares);
                task_series(&mut page, &tasks);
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

type TaskLabels = [(&'static str, String); 3];

/// What each task on this node uses.
async fn task_usage(service: &Service) -> Result<Vec<(TaskLabels, runtime::Usage)>, ServiceError> {
    let running = |core: &starling_core::Core, _| {
        let tasks = core.allocations().values().filter(|it| it.has_task()).filter_map(|it| {
            let spec = core.state().spec(&it.generation.spec)?;
            let labels = [
                ("name", spec.task_name(&it.id.slot)),
                ("namespace", spec.namespace.clone()),
                ("starling_job", spec.name.clone()),
            ];
            Some((labels, crate::host::launch::naming::task_id(&it.id, it.restarts)?))
        });
        // A replica and its replacement can overlap. Each series must be unique.
        tasks.collect::<std::collections::BTreeMap<_, _>>()
    };
    let mut all = Vec::new();
    for (labels, task) in service.parts.agent.store.look(running).await? {
        all.extend(service.parts.agent.runtime.usage(&task).await.map(|usage| (labels, usage)));
    }
    Ok(all)
}

/// The series have cAdvisor's names, so that existing dashboards and alerts work.
fn task_series(page: &mut Page, tasks: &[(TaskLabels, runtime::Usage)]) {
    let cpu = Family::<TaskLabels, Counter<f64, std::sync::atomic::AtomicU64>>::default();
    page.0.register("container_cpu_usage_seconds", "CPU time", cpu.clone());
    let gauges = [
        ("container_memory_usage_bytes", "Memory, including the page cache"),
        ("container_memory_working_set_bytes", "Memory without inactive file pages"),
        ("container_processes", "Processes and threads"),
        ("container_last_seen", "Time of the scrape"),
    ];
    let gauges = gauges.map(|(name, help)| {
        let family = Family::<TaskLabels, Gauge>::default();
        page.0.register(name, help, family.clone());
        family
    });
    let now = crate::host::clock::wall_now().0 / 1000;
    for (labels, usage) in tasks {
        usage
            .cpu_ns
            .into_iter()
            .for_each(|ns| _ = cpu.get_or_create(labels).inc_by(ns as f64 / 1e9));
        let working_set =
            usage.memory_bytes.map(|it| it.saturating_sub(usage.inactive_file_bytes.unwrap_or(0)));
        for (family, value) in
            gauges.iter().zip([usage.memory_bytes, working_set, usage.pids, Some(now)])
        {
            value.into_iter().for_each(|value| _ = family.get_or_create(labels).set(signed(value)));
        }
    }
}
