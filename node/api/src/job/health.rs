//! `--health-cmd` and its kin: Docker's words for how a task is asked whether it is well; and
//! `--ready-cmd` and its kin, for whether it is ready.
//!
//! Without --health-cmd, --health-http or --health-tcp the others change what the image says. Pure.

use std::time::Duration;

use gossip_core::health::{HealthSpec, HealthTest};

use super::options::{one_of, options, parsed, within};
use crate::times;

options! {
    /// How a task is asked.
    #[derive(Clone, Debug, Default)]
    pub struct HealthOptions {
        /// Health check command, run with /bin/sh; exit code 0 is healthy
        health_cmd: Option<String> = parsed,
        /// HTTP health check, such as 8080/healthz; status 200 to 399 is healthy
        health_http: Option<HealthTest> = http,
        /// TCP port to connect to as a health check
        health_tcp: Option<u16> = within(1..=u16::MAX),
        /// Action for an unhealthy replica; none leaves it running but not ready [default: restart]
        health_on_failure: Option<String> = one_of(&["restart", "none"]),
        /// Time between health checks, such as 10s or 1m30s [default: 30s]
        health_interval: Option<Duration> = times::parse,
        /// Timeout of each health check [default: 30s]
        health_timeout: Option<Duration> = times::parse,
        /// Consecutive failures before a task is unhealthy [default: 3]
        health_retries: Option<u32> = parsed,
        /// Time after startup during which failures are ignored [default: 0s]
        health_start_period: Option<Duration> = times::parse,
        /// Time between health checks in the start period, until one succeeds [default: 5s]
        health_start_interval: Option<Duration> = times::parse,
        /// Disable health checks, including the image's
        no_healthcheck: bool = parsed,
    }
}

impl HealthOptions {
    /// What the job says; nothing if nobody said anything.
    pub fn spec(self) -> Option<HealthSpec> {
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
            start_interval_ms: self.health_start_interval.map(ms),
            retries: self.health_retries,
            spares: self.health_on_failure.is_some_and(|action| action == "none"),
        };
        (spec != HealthSpec::default()).then_some(spec)
    }

    /// What was said comes over what a job says already.
    pub fn change(self, health: &mut Option<HealthSpec>) {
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
            start_interval_ms: new.start_interval_ms.or(old.start_interval_ms),
            retries: new.retries.or(old.retries),
            spares: new.spares || old.spares,
        });
    }
}

options! {
    /// How a task is asked whether it is ready.
    #[derive(Clone, Debug, Default)]
    pub struct ReadyOptions {
        /// Readiness check command, run with /bin/sh. A task that is not ready keeps running;
        /// updates, drains and --after wait for it
        ready_cmd: Option<String> = parsed,
        /// HTTP readiness check, such as 8080/ready
        ready_http: Option<HealthTest> = http,
        /// TCP port to connect to as a readiness check
        ready_tcp: Option<u16> = within(1..=u16::MAX),
        /// Time between readiness checks [default: 2s]
        ready_interval: Option<Duration> = times::parse,
        /// Fail an update if a replica is not ready within this time [default: 5m]
        ready_deadline: Option<Duration> = times::parse,
        /// Disable readiness checks
        no_readycheck: bool = parsed,
    }
}

impl ReadyOptions {
    /// What was said, over what a job says already.
    pub fn over(self, old: Option<Box<HealthSpec>>) -> Option<Box<HealthSpec>> {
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

pub fn http(text: &str) -> Result<HealthTest, &'static str> {
    let (port, path) = text.split_once('/').unwrap_or((text, ""));
    let port =
        port.trim_start_matches(':').parse().or(Err("use a value such as 8080 or 8080/healthz"))?;
    Ok(HealthTest::Port { port, path: Some(format!("/{path}")) })
}
