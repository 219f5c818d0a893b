//! Builds the health checks of all front ends.

use gossip_core::health::{HealthSpec, HealthTest, HttpTest, INTERVAL_MS_MIN};

use super::json::{Bad, invalid};

/// What is not set comes from the image, or else from Starling's defaults. Times are milliseconds.
#[derive(Clone, Debug)]
pub struct HealthCheck(HealthSpec);

impl HealthCheck {
    pub fn new(test: impl Into<Option<HealthTest>>) -> Self {
        Self(HealthSpec { test: test.into(), ..HealthSpec::default() })
    }

    /// Runs no check, not even the image's.
    pub fn disabled() -> HealthSpec {
        Self::new(HealthTest::None).build()
    }

    /// A shorter interval than Starling supports becomes the shortest.
    pub fn interval(self, ms: impl Into<Option<u64>>) -> Self {
        Self(HealthSpec { interval_ms: ms.into().map(|ms| ms.max(INTERVAL_MS_MIN)), ..self.0 })
    }

    pub fn timeout(self, ms: impl Into<Option<u64>>) -> Self {
        Self(HealthSpec { timeout_ms: ms.into(), ..self.0 })
    }

    pub fn start_period(self, ms: impl Into<Option<u64>>) -> Self {
        Self(HealthSpec { start_period_ms: ms.into(), ..self.0 })
    }

    pub fn start_interval(self, ms: Option<u64>) -> Self {
        Self(HealthSpec { start_interval_ms: ms.map(|ms| ms.max(INTERVAL_MS_MIN)), ..self.0 })
    }

    /// How many failures in a row make the task unhealthy.
    pub fn failures(self, count: impl Into<Option<u64>>) -> Self {
        Self(HealthSpec {
            retries: count.into().map(|count| count.try_into().unwrap_or(u32::MAX)),
            ..self.0
        })
    }

    /// Whether an unhealthy task is restarted. By default it is.
    pub fn restarts(self, restarts: bool) -> Self {
        Self(HealthSpec { spares: !restarts, ..self.0 })
    }

    pub fn build(self) -> HealthSpec {
        self.0
    }
}

/// The HTTP check of a Mesos task or a Marathon app. No `statuses` means 200 to 399.
pub(super) fn http_test(
    scheme: &str,
    port: u16,
    path: &str,
    statuses: Vec<u16>,
) -> Result<HealthTest, Bad> {
    let path = format!("/{}", path.strip_prefix('/').unwrap_or(path));
    match scheme.to_lowercase().as_str() {
        "http" if statuses.is_empty() => Ok(HealthTest::Port { port, path: Some(path) }),
        known @ ("http" | "https") => {
            Ok(HealthTest::Http(Box::new(HttpTest { port, path, tls: known == "https", statuses })))
        }
        _ => Err(invalid(
            "protocol",
            format!("{scheme:.32} is not supported in a check; use HTTP or HTTPS"),
        )),
    }
}
