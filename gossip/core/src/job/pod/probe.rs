//! The probes and lifecycle hooks of a pod's container.

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Probe {
    pub action: Action,
    pub delay_s: u32,
    pub period_s: u32,
    pub timeout_s: u32,
    /// How many results in a row change the verdict.
    pub successes: u32,
    pub failures: u32,
}

/// Connections are made from inside the pod's network.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Action {
    Exec(Vec<String>),
    Tcp {
        host: Option<String>,
        port: u16,
    },
    Http {
        host: Option<String>,
        port: u16,
        tls: bool,
        path: String,
        headers: Vec<(String, String)>,
    },
    Grpc {
        port: u16,
        service: String,
    },
    Sleep {
        seconds: u32,
    },
}

impl Probe {
    pub(super) fn check(&self) -> Result<(), String> {
        if [self.period_s, self.timeout_s, self.successes, self.failures].contains(&0) {
            return Err(
                "the period, timeout and thresholds of a probe must be at least 1".to_owned()
            );
        }
        Ok(())
    }
}
