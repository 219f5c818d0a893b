//! Forwards the output of this node's tasks to the cluster's syslog server.
//!
//! ```text
//! log files ─▶ one reader per task ─▶ bounded channel ─▶ connection ─▶ server
//! ```
//!
//! Invariant: it only reads log files, so a slow server delays no task. The files are its queue.

mod connection;
mod forwarder;
mod message;
mod positions;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use gossip_core::moment::WallTime;
use gossip_core::object::{Kind, ObjectName};
use serde::{Deserialize, Serialize};
use starling_api::types::monitoring::SyslogSettings;
use starling_api::types::{Accepted, Complaint};
use starling_core::Core;
use starling_core::effect::Ack;
use starling_core::problems::{Code, Condition};

use self::positions::Positions;
use super::locked;
use crate::access::Principal;
use crate::agent::Agent;
use crate::error::{Gone, ServiceError};
use crate::host::clock::wall_now;
use crate::host::tls::Validity;
use crate::objects::values;
use crate::tasks::Launcher;

/// The least time between two reads of the settings.
const SETTINGS_EVERY: Duration = Duration::from_millis(250);
const CA_BYTES_MAX: usize = 64 * 1024;

#[derive(Clone, Debug)]
pub(crate) struct Syslog {
    agent: Agent,
    launcher: Launcher,
    /// Why the server cannot be reached.
    failure: Arc<Mutex<Option<String>>>,
}

/// The value of the settings object.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Configured {
    settings: SyslogSettings,
    /// Output from before this time is not sent. A change of the server keeps it.
    since: WallTime,
}

fn object() -> ObjectName {
    ObjectName::new(Kind::Syslog, "", "")
}

impl Syslog {
    pub(crate) fn new(agent: &Agent, launcher: &Launcher) -> Self {
        Self { agent: agent.clone(), launcher: launcher.clone(), failure: Arc::default() }
    }

    async fn configured(&self) -> Result<Option<Configured>, Gone> {
        self.agent.store.look(|core, _| core.state().value(&object())).await
    }

    async fn in_effect(&self) -> Result<Option<Configured>, Gone> {
        self.agent
            .store
            .look(|core, _| core.state().value(&object()).filter(|_| !core.state().is_drill()))
            .await
    }

    pub(crate) async fn settings(&self) -> Result<SyslogSettings, Gone> {
        Ok(self.configured().await?.map(|configured| configured.settings).unwrap_or_default())
    }

    /// `None` ends the forwarding.
    pub(crate) async fn configure(
        &self,
        principal: &Principal,
        settings: Option<SyslogSettings>,
    ) -> Result<Accepted, ServiceError> {
        let old = self.settings().await?;
        let settings = settings.map(|new| new.over(old));
        if let Some(settings) = &settings {
            settings.server().map_err(ServiceError::invalid)?;
            let is_valid = |ca: &str| {
                ca.len() <= CA_BYTES_MAX
                    && Validity::of(ca).is_some()
                    && !ca.contains("PRIVATE KEY")
            };
            if !settings.ca.as_deref().is_none_or(is_valid) {
                let complaint = Complaint::new("bad_request", "invalid CA for the syslog server")
                    .hint(
                        "give a PEM file of at most 64 KiB, with certificates and no private key",
                    );
                return Err(ServiceError::invalid(complaint));
            }
        }
        let next = move |core: &Core| {
            let since =
                core.state().value::<Configured>(&object()).map_or_else(wall_now, |old| old.since);
            Ok(settings.clone().map(|settings| Configured { settings, since }))
        };
        let accepted =
            values::update(&self.agent, principal, object(), Ack::Replicated, next).await?;
        self.agent.audit(principal, "configure_syslog", "syslog");
        Ok(Accepted { name: "syslog".to_owned(), ..accepted })
    }

    pub(super) fn condition(&self) -> Option<Condition> {
        let (node, failure) = (&self.agent.facts.name, locked(&self.failure).clone()?);
        let cause = format!("{node} cannot send to the syslog server: {failure}");
        let hint =
            "check the server that `starling syslog show` names; output waits in the tasks' logs";
        Some(Condition::new(Code::SyslogFailing, node, cause, hint))
    }

    /// Runs until the agent stops.
    pub(crate) async fn run(self) {
        let mut positions = Positions::load(&self.agent.facts.data);
        self.agent.stop.run_until_cancelled(self.follow_settings(&mut positions)).await;
        positions.save().await;
    }

    async fn follow_settings(&self, positions: &mut Positions) -> Result<(), Gone> {
        // The subscription spans a change of the settings, so that no short task is missed.
        let (mut starts, mut current) = (self.launcher.follow_starts(), self.in_effect().await?);
        loop {
            *locked(&self.failure) = None;
            let forward = async {
                let Some(configured) = &current else {
                    positions.clear().await;
                    return std::future::pending().await;
                };
                forwarder::run(self, configured, positions, &mut starts).await
            };
            current = tokio::select! {
                ended = forward => return ended,
                next = self.changed(current.as_ref()) => next?,
            };
        }
    }

    async fn changed(&self, current: Option<&Configured>) -> Result<Option<Configured>, Gone> {
        let mut changes = self.agent.store.changes();
        loop {
            let next = self.in_effect().await?;
            if next.as_ref() != current {
                return Ok(next);
            }
            tokio::time::sleep(SETTINGS_EVERY).await;
            changes.changed().await.map_err(|_closed| Gone)?;
        }
    }
}
