//! Sends a test alert at once, from the node that sends the real ones.

use axum::Json;
use axum::extract::State;
use futures::future::join_all;
use starling_api::types::Complaint;
use starling_api::types::monitoring::{AlertTest, Delivery, TestAlerts};
use starling_core::Core;
use starling_core::problems::{Code, Condition};

use super::delivery::Http;
use super::payload::Origin;
use super::queue::{Notification, Status};
use super::{Alerts, decrypt, no_such_alert, sender, stored_queues, stored_receivers};
use crate::error::{ErrorKind, Gone, ServiceError};
use crate::host::clock::wall_now;
use crate::objects::StoredValue;
use crate::peer;

pub(crate) const PATH: &str = "/v1/local/alerts/test";

pub(crate) async fn local(
    State(alerts): State<Alerts>,
    Json(request): Json<TestAlerts>,
) -> Result<Json<AlertTest>, ServiceError> {
    alerts.send_test(request).await.map(Json)
}

impl Alerts {
    pub(crate) async fn test(&self, request: TestAlerts) -> Result<AlertTest, ServiceError> {
        crate::backups::refuse_in_drill(&self.agent, "sends no alert").await?;
        let other =
            |core: &Core, _| sender(core, &stored_queues(core)).filter(|node| *node != core.me());
        match self.agent.store.look(other).await? {
            Some(node) => peer::lasting::call(&self.agent, node, PATH, &request).await,
            None => self.send_test(request).await,
        }
    }

    async fn send_test(&self, TestAlerts { name }: TestAlerts) -> Result<AlertTest, ServiceError> {
        let mut receivers = self.agent.store.look(|core, _| stored_receivers(core)).await?;
        receivers.retain(|own, _| name.as_ref().is_none_or(|name| name == own));
        if receivers.is_empty() {
            let none = Complaint::new("no_such_alert", "there is no alert receiver")
                .hint("add one with `starling alert add URL`");
            return Err(name
                .as_deref()
                .map_or(ServiceError::new(ErrorKind::NotFound, none), no_such_alert));
        }
        let (facts, now) = (&self.agent.facts, wall_now());
        let origin =
            Origin { cluster: facts.cluster.short(), sender: facts.name.clone(), dropped: 0, now };
        let test = Condition::new(
            Code::Test,
            "alerts",
            "this is a test message".to_owned(),
            "nothing needs to be done",
        )
        .since(now);
        let message =
            [Notification { status: Status::Firing, at: now, problem: test.problem().clone() }];
        let proxies = crate::objects::defaults::own_proxies(&self.agent).await?;
        let http =
            tokio::task::spawn_blocking(|| Http::new(proxies)).await.map_err(|_cancelled| Gone)?;
        let deliver = async |(name, stored): (String, StoredValue)| {
            let error = match (&http, decrypt(&stored, &facts.key)) {
                (Err(error), _) => Some(error.to_string()),
                (_, None) => Some(format!("{} cannot decrypt its URL yet", facts.name)),
                (Ok(http), Some(receiver)) => {
                    let alerts = if receiver.interval_s.is_some() { &[][..] } else { &message };
                    http.deliver(&receiver, &origin, alerts)
                        .await
                        .err()
                        .map(|error| error.to_string())
                }
            };
            Delivery { name, error }
        };
        let deliveries = join_all(receivers.into_iter().map(deliver)).await;
        Ok(AlertTest { sender: origin.sender, deliveries })
    }
}
