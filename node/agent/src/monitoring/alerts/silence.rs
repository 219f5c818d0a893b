//! A silence holds back new alerts for a time. Problems that remain at its end fire then.

use gossip_core::moment::WallTime;
use gossip_core::object::{Kind, ObjectName};
use starling_api::types::monitoring::SilenceAlerts;
use starling_api::types::{Accepted, Complaint};
use starling_core::Core;
use starling_core::effect::Ack;

use super::Alerts;
use crate::access::Principal;
use crate::error::ServiceError;
use crate::host::clock::wall_now;
use crate::objects::values;

const DURATION_S_MAX: u64 = 30 * 86_400;
/// A silence that begins further in the future was set by a wrong clock.
const SKEW_MS_MAX: u64 = 300_000;

/// Its value is the start and the end.
fn object() -> ObjectName {
    ObjectName::new(Kind::AlertState, "", "silence")
}

pub(super) fn until(core: &Core, now: WallTime) -> Option<WallTime> {
    let (start, end): (WallTime, WallTime) = core.state().value(&object())?;
    (start.0 <= now.0 + SKEW_MS_MAX && now < end).then_some(end)
}

impl Alerts {
    pub(crate) async fn silence(
        &self,
        principal: &Principal,
        SilenceAlerts { duration_s }: SilenceAlerts,
    ) -> Result<Accepted, ServiceError> {
        if duration_s > DURATION_S_MAX {
            let complaint = Complaint::new("bad_request", "a silence lasts at most 30 days");
            return Err(ServiceError::invalid(
                complaint.hint("to stop alerts for good, run `starling alert rm NAME`"),
            ));
        }
        let start = wall_now();
        let period =
            (start, WallTime(if duration_s == 0 { 0 } else { start.0 + duration_s * 1000 }));
        let accepted =
            values::put(&self.agent, principal, object(), Ack::Replicated, Some(period)).await?;
        self.agent.audit(principal, "silence_alerts", &format!("{duration_s}s"));
        Ok(accepted)
    }
}
