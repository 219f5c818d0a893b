//! The flags that fill in a `HealthOptions`.

use std::time::Duration;

use clap::Args;
use gossip_core::health::HealthTest;
use starling_api::job::health::{HealthOptions, ReadyOptions, http};
use starling_api::times;

/// How a task is asked.
#[derive(Args, Clone, Debug, Default)]
#[command(next_help_heading = "Health")]
pub(crate) struct HealthArgs {
    /// Health check command, run with /bin/sh; exit code 0 is healthy
    #[arg(long, value_name = "LINE")]
    health_cmd: Option<String>,
    /// HTTP health check, such as 8080/healthz; status 200 to 399 is healthy
    #[arg(long, value_name = "PORT[/PATH]", value_parser = http, conflicts_with = "health_cmd")]
    health_http: Option<HealthTest>,
    /// TCP port to connect to as a health check
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..),
        conflicts_with_all = ["health_cmd", "health_http"])]
    health_tcp: Option<u16>,
    /// Action for an unhealthy replica; none leaves it running but not ready [default: restart]
    #[arg(long, value_name = "ACTION", value_parser = ["restart", "none"])]
    health_on_failure: Option<String>,
    /// Time between health checks, such as 10s or 1m30s [default: 30s]
    #[arg(long, value_name = "TIME", value_parser = times::parse)]
    health_interval: Option<Duration>,
    /// Timeout of each health check [default: 30s]
    #[arg(long, value_name = "TIME", value_parser = times::parse)]
    health_timeout: Option<Duration>,
    /// Consecutive failures before a task is unhealthy [default: 3]
    #[arg(long, value_name = "N")]
    health_retries: Option<u32>,
    /// Time after startup during which failures are ignored [default: 0s]
    #[arg(long, value_name = "TIME", value_parser = times::parse)]
    health_start_period: Option<Duration>,
    /// Time between health checks in the start period, until one succeeds [default: 5s]
    #[arg(long, value_name = "TIME", value_parser = times::parse)]
    health_start_interval: Option<Duration>,
    /// Disable health checks, including the image's
    #[arg(long, conflicts_with_all = ["health_cmd", "health_interval", "health_timeout",
        "health_retries", "health_start_period", "health_start_interval", "health_http", "health_tcp",
        "health_on_failure"])]
    no_healthcheck: bool,
}

impl From<HealthArgs> for HealthOptions {
    fn from(args: HealthArgs) -> Self {
        Self {
            health_cmd: args.health_cmd,
            health_http: args.health_http,
            health_tcp: args.health_tcp,
            health_on_failure: args.health_on_failure,
            health_interval: args.health_interval,
            health_timeout: args.health_timeout,
            health_retries: args.health_retries,
            health_start_period: args.health_start_period,
            health_start_interval: args.health_start_interval,
            no_healthcheck: args.no_healthcheck,
        }
    }
}

/// How a task is asked whether it is ready.
#[derive(Args, Clone, Debug, Default)]
#[command(next_help_heading = "Health")]
pub(crate) struct ReadyArgs {
    /// Readiness check command, run with /bin/sh. A task that is not ready keeps running; updates,
    /// drains and --after wait for it
    #[arg(long, value_name = "LINE", group = "ready")]
    ready_cmd: Option<String>,
    /// HTTP readiness check, such as 8080/ready
    #[arg(long, value_name = "PORT[/PATH]", value_parser = http, group = "ready")]
    ready_http: Option<HealthTest>,
    /// TCP port to connect to as a readiness check
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..), group = "ready")]
    ready_tcp: Option<u16>,
    /// Time between readiness checks [default: 2s]
    #[arg(long, value_name = "TIME", value_parser = times::parse)]
    ready_interval: Option<Duration>,
    /// Fail an update if a replica is not ready within this time [default: 5m]
    #[arg(long, value_name = "TIME", value_parser = times::parse)]
    ready_deadline: Option<Duration>,
    /// Disable readiness checks
    #[arg(long, group = "ready", conflicts_with_all = ["ready_interval", "ready_deadline"])]
    no_readycheck: bool,
}

impl From<ReadyArgs> for ReadyOptions {
    fn from(args: ReadyArgs) -> Self {
        Self {
            ready_cmd: args.ready_cmd,
            ready_http: args.ready_http,
            ready_tcp: args.ready_tcp,
            ready_interval: args.ready_interval,
            ready_deadline: args.ready_deadline,
            no_readycheck: args.no_readycheck,
        }
    }
}
