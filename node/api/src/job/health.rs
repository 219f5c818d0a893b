//! `--health-cmd` and its kin: Docker's words for how a task is asked whether it is well; and
//! `--ready-cmd` and its kin, for whether it is ready.
//!
//! Without --health-cmd, --health-http or --health-tcp the others change what the image says. Pure.

use std::time::Duration;

use clap::Args;
use gossip_core::health::{HealthSpec, HealthTest};

use crate::cli::times;

/// How a task is asked.
#[derive(Args, Clone, Debug, Default)]
#[command(next_help_heading = "Health")]
pub(crate) struct HealthArgs {
    /// Ask whether it is well with this line for its /bin/sh: 0 means it is
    #[arg(long, value_name = "LINE")]
    health_cmd: Option<String>,
    /// Ask by HTTP at a port of its own, like 8080/healthz: 200 to 399 mean that it is well
    #[arg(long, value_name = "PORT[/PATH]", value_parser = http, conflicts_with = "health_cmd")]
    health_http: Option<HealthTest>,
    /// Ask whether it takes connections at a port of its own
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..),
        conflicts_with_all = ["health_cmd", "health_http"])]
    health_tcp: Option<u16>,
    /// What becomes of a service's task that is not well; with none it goes on, and is not ready
    /// [default: restart]
    #[arg(long, value_name = "ACTION", value_parser = ["restart", "none"])]
    health_on_failure: Option<String>,
    /// Time between two checks, like 10s or 1m30s [default: 30s]
    #[arg(long, value_name = "TIME", value_parser = times::parse)]
    health_interval: Option<Duration>,
    /// How long one may take [default: 30s]
    #[arg(long, value_name = "TIME", value_parser = times::parse)]
    health_timeout: Option<Duration>,
    /// How many failures in a row mean that it is not well [default: 3]
    #[arg(long, value_name = "N")]
    health_retries: Option<u32>,
    /// How long after its start failures do not count [default: 0s]
    #[arg(long, value_name = "TIME", value_parser = times::parse)]
    health_start_period: Option<Duration>,
    /// Do not ask, whatever its image says
    #[arg(long, conflicts_with_all = ["health_cmd", "health_interval", "health_timeout",
        "health_retries", "health_start_period", "health_http", "health_tcp", "health_on_failure"])]
    no_healthcheck: bool,
}

impl HealthArgs {
    /// What the job says; nothing if nobody said anything.
    pub(crate) fn spec(self) -> Option<HealthSpec> {
        let tcp = self.health_tcp.map(|port| HealthTest::Port { port, path: None });
        let test = match (self.health_cmd, self.no_healthcheck) {
            (_, true) => Some(HealthTest::None),
            (line, false) => line.map(HealthTest::Shell).or(self.health_http).or(tcp),
        };
        let spec = HealthSpec {
            test,
            interval_ms: self.health_interval.map(ms),
            timeout_ms: self.health_timeout.map(ms),
            start_period_ms: self.health_start_period.map(ms),
            retries: self.health_retries,
            spares: self.health_on_failure.is_some_and(|action| action == "none"),
        };
        (spec != HealthSpec::default()).then_some(spec)
    }

    /// What was said comes over what a job says already.
    pub(crate) fn change(self, health: &mut Option<HealthSpec>) {
        if let Some(old) = health.as_mut().filter(|_| self.health_on_failure.is_some()) {
            old.spares = false;
        }
        let Some(new) = self.spec() else { return };
        let old = health.take().filter(|_| new.test != Some(HealthTest::None));
        let old = old.unwrap_or_default();
        *health = Some(HealthSpec {
            test: new.test.or(old.test),
            interval_ms: new.interval_ms.or(old.interval_ms),
            timeout_ms: new.timeout_ms.or(old.timeout_ms),
            start_period_ms: new.start_period_ms.or(old.start_period_ms),
            retries: new.retries.or(old.retries),
            spares: new.spares || old.spares,
        });
    }
}

/// How a task is asked whether it is ready.
#[derive(Args, Clone, Debug, Default)]
#[command(next_help_heading = "Health")]
pub(crate) struct ReadyArgs {
    /// Ask whether it is ready with this line for its /bin/sh. One that is not goes on; updates,
    /// drains and --after wait for it
    #[arg(long, value_name = "LINE", group = "ready")]
    ready_cmd: Option<String>,
    /// Ask that by HTTP at a port of its own, like 8080/ready
    #[arg(long, value_name = "PORT[/PATH]", value_parser = http, group = "ready")]
    ready_http: Option<HealthTest>,
    /// It is ready when it takes connections at a port of its own
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..), group = "ready")]
    ready_tcp: Option<u16>,
    /// Time between two of these checks [default: 2s]
    #[arg(long, value_name = "TIME", value_parser = times::parse)]
    ready_interval: Option<Duration>,
    /// An update has failed with a copy that is not ready after so long [default: 5m]
    #[arg(long, value_name = "TIME", value_parser = times::parse)]
    ready_deadline: Option<Duration>,
    /// Do not ask whether it is ready
    #[arg(long, group = "ready", conflicts_with_all = ["ready_interval", "ready_deadline"])]
    no_readycheck: bool,
}

impl ReadyArgs {
    /// What was said, over what a job says already.
    pub(crate) fn over(self, old: Option<Box<HealthSpec>>) -> Option<Box<HealthSpec>> {
        let mut it = old.unwrap_or_default();
        let tcp = self.ready_tcp.map(|port| HealthTest::Port { port, path: None });
        it.test = self.ready_cmd.map(HealthTest::Shell).or(self.ready_http).or(tcp).or(it.test);
        it.interval_ms = self.ready_interval.map(ms).or(it.interval_ms);
        it.start_period_ms = self.ready_deadline.map(ms).or(it.start_period_ms);
        (!self.no_readycheck && *it != HealthSpec::default()).then_some(it)
    }
}

fn ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

fn http(text: &str) -> Result<HealthTest, &'static str> {
    let (port, path) = text.split_once('/').unwrap_or((text, ""));
    let port =
        port.trim_start_matches(':').parse().or(Err("write it like 8080 or 8080/healthz"))?;
    Ok(HealthTest::Port { port, path: Some(format!("/{path}")) })
}
