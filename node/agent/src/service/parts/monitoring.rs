//! Problems, alerts, log forwarding and host usage. Alerts and logs leave the cluster, so only
//! admins of the whole cluster may direct them.

use starling_api::access::Role;
use starling_api::types::Accepted;
use starling_api::types::monitoring::{
    AddAlert, AlertTest, AlertView, HostUsage, SilenceAlerts, SyslogSettings, TestAlerts,
};
use starling_core::problems::Problem;
use starling_core::view::Listing;

use crate::access::Principal;
use crate::error::ServiceError;
use crate::monitoring::host_usage;
use crate::service::Service;

impl Service {
    pub async fn list_problems(
        &self,
        principal: &Principal,
    ) -> Result<Listing<Problem>, ServiceError> {
        principal.authorize(Role::Viewer, "list_problems")?;
        let items = self.parts.problems.observe().await?.problems_for(principal);
        let listing = |core: &starling_core::Core, now: starling_core::effect::Now| Listing {
            items,
            as_of: now.wall,
            view: core.freshness(now.moment),
        };
        self.parts.jobs.public(Ok(self.parts.agent.store.look(listing).await?)).await
    }

    pub async fn host_usage(
        &self,
        principal: &Principal,
    ) -> Result<Listing<HostUsage>, ServiceError> {
        principal.authorize_cluster(Role::Viewer, "host_usage")?;
        Ok(host_usage::list(&self.parts.agent).await?)
    }

    pub async fn list_alerts(
        &self,
        principal: &Principal,
    ) -> Result<Listing<AlertView>, ServiceError> {
        principal.authorize_cluster(Role::Admin, "list_alerts")?;
        Ok(self.parts.alerts.list().await?)
    }

    pub async fn add_alert(
        &self,
        principal: &Principal,
        request: AddAlert,
    ) -> Result<Accepted, ServiceError> {
        principal.authorize_cluster(Role::Admin, "add_alert")?;
        self.parts.alerts.add(principal, request).await
    }

    pub async fn remove_alert(
        &self,
        principal: &Principal,
        name: String,
    ) -> Result<Accepted, ServiceError> {
        principal.authorize_cluster(Role::Admin, "remove_alert")?;
        self.parts.alerts.remove(principal, name).await
    }

    pub async fn test_alerts(
        &self,
        principal: &Principal,
        request: TestAlerts,
    ) -> Result<AlertTest, ServiceError> {
        principal.authorize_cluster(Role::Admin, "test_alerts")?;
        self.parts.alerts.test(request).await
    }

    pub async fn silence_alerts(
        &self,
        principal: &Principal,
        request: SilenceAlerts,
    ) -> Result<Accepted, ServiceError> {
        principal.authorize_cluster(Role::Admin, "silence_alerts")?;
        self.parts.alerts.silence(principal, request).await
    }

    pub async fn syslog_settings(
        &self,
        principal: &Principal,
    ) -> Result<SyslogSettings, ServiceError> {
        principal.authorize_cluster(Role::Admin, "syslog_settings")?;
        Ok(self.parts.syslog.settings().await?)
    }

    pub async fn configure_syslog(
        &self,
        principal: &Principal,
        settings: Option<SyslogSettings>,
    ) -> Result<Accepted, ServiceError> {
        principal.authorize_cluster(Role::Admin, "configure_syslog")?;
        self.parts.syslog.configure(principal, settings).await
    }
}
