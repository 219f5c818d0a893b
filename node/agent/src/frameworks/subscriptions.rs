//! The service's operations for schedulers: subscribing, calling, and removing a framework.

use std::collections::BTreeMap;
use std::sync::Arc;

use gossip_core::id::NodeId;
use gossip_core::moment::WallTime;
use starling_api::Ack;
use starling_api::frameworks::{
    FrameworkInfo, FrameworkState, OfferView, SchedulerCall, SchedulerEvent, Subscribed,
};
use starling_api::types::{Accepted, Complaint};
use starling_core::Core;
use starling_core::worker::frameworks::protocol::SessionId;
use tokio::sync::oneshot;

use super::record::{self, Record};
use super::session::Session;
use super::{Frameworks, Shared, queue};
use crate::access::Principal;
use crate::error::{ErrorKind, ServiceError};
use crate::host::clock::wall_now;

/// The most frameworks that are not removed.
const FRAMEWORKS_MAX: usize = 1024;

/// A subscription at this peer, as its later calls find it.
#[derive(Debug)]
pub struct Gateway {
    pub framework: Subscribed,
    /// Calls must carry it.
    pub stream_id: String,

    pub(super) session: SessionId,
    calls: queue::Sender<QueuedCall>,
    pub(super) offers: Shared<BTreeMap<(NodeId, u64), OfferView>>,
}

/// The session drops the sender once it has handled the call.
pub(super) type QueuedCall = (Principal, SchedulerCall, oneshot::Sender<()>);

/// Dropping `events` ends the subscription.
#[derive(Debug)]
pub struct Subscription {
    pub gateway: Arc<Gateway>,
    /// If so, the only event says that.
    pub is_removed: bool,
    pub events: queue::Receiver<SchedulerEvent>,
}

/// Why a call has no subscription here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotSubscribed {
    Unknown,
    Disconnected,
}

impl Gateway {
    pub fn is_offered(&self, offer: &(NodeId, u64)) -> bool {
        self.offers.lock().contains_key(offer)
    }

    /// Passes on a call of `bytes` bytes. False if the subscription has ended. It waits for the session,
    /// so that the decoded call stays within the memory budget of its request.
    pub async fn call(&self, principal: &Principal, call: SchedulerCall, bytes: usize) -> bool {
        let (pending, handled) = oneshot::channel();
        // It has a fixed size, and most calls are of this kind.
        let is_ack = matches!(
            call,
            SchedulerCall::Node { call: starling_api::frameworks::Call::Acknowledge { .. }, .. }
        );
        let is_queued = self.calls.send((principal.clone(), call, pending), bytes).await;
        if !is_ack {
            let _dropped = handled.await;
        }
        is_queued
    }
}

impl Frameworks {
    /// Replaces the framework's earlier subscription, at whichever peer that is.
    pub(crate) async fn subscribe(
        &self,
        principal: &Principal,
        info: FrameworkInfo,
    ) -> Result<Subscription, ServiceError> {
        let id = info.id.clone().unwrap_or_else(|| {
            format!("{}-{:016x}", self.agent.facts.cluster.short(), rand::random::<u64>())
        });
        let own = id.clone();
        let look = move |core: &Core, _| {
            let live = record::all(core.state())
                .iter()
                .filter(|it| it.1.state != FrameworkState::Completed)
                .count();
            (record::find(core.state(), &own), live)
        };
        let (known, live) = self.agent.store.look(look).await?;
        if known.is_none() && live >= FRAMEWORKS_MAX {
            let complaint = Complaint::new(
                "too_many_frameworks",
                format!("the cluster has {FRAMEWORKS_MAX} frameworks"),
            );
            return Err(ServiceError::new(
                ErrorKind::Unavailable,
                complaint.hint("remove some with `starling framework rm`"),
            ));
        }
        let namespace =
            known.as_ref().map_or(principal.default_namespace(), |it| &it.namespace).to_owned();
        principal.check_namespace(&namespace)?;
        known.iter().try_for_each(|it| principal.authorize(it.access, "resubscribe"))?;
        let number =
            known.as_ref().map_or(0, |it| it.session.number.saturating_add(1)).max(wall_now().0);
        let registered = known.as_ref().map_or(WallTime(number), Record::registered);
        let record = Record {
            name: info.name.clone(),
            namespace: namespace.clone(),
            owner: principal.name.clone(),
            access: principal.role,
            roles: info.roles.clone(),
            failover_timeout_ms: info.failover_timeout_ms,
            session: SessionId { number, gateway: self.agent.facts.node },
            state: FrameworkState::Connected,
            profile: record::profile(&info, registered),
        };
        let ((calls, waiting), (sender, events)) = (queue::channel(), queue::channel());
        let gateway = Arc::new(Gateway {
            framework: Subscribed { id: id.clone(), namespace, info },
            stream_id: format!("{:032x}", rand::random::<u128>()),
            session: record.session,
            calls,
            offers: Shared::default(),
        });
        if known.is_some_and(|it| it.state == FrameworkState::Completed) {
            let _has_room = sender.try_send(SchedulerEvent::Removed, 0);
            return Ok(Subscription { gateway, is_removed: true, events });
        }
        store(self, &id, record.clone()).await?;
        self.register(&gateway);
        self.agent.audit(principal, "subscribe_framework", &id);
        self.agent.tasks.spawn(Session::run(
            self.clone(),
            gateway.clone(),
            record,
            (waiting, sender),
        ));
        Ok(Subscription { gateway, is_removed: false, events })
    }

    /// Concurrent subscriptions arrive here in any order. The session of one that is not registered ends.
    fn register(&self, gateway: &Arc<Gateway>) {
        let mut gateways = self.hub.gateways.lock();
        let id = &gateway.framework.id;
        if gateways.get(id).is_none_or(|current| current.session <= gateway.session) {
            gateways.insert(id.clone(), gateway.clone());
        }
    }

    pub(crate) async fn gateway(
        &self,
        principal: &Principal,
        id: &str,
    ) -> Result<Result<Arc<Gateway>, NotSubscribed>, ServiceError> {
        let here = self.hub.gateways.lock().get(id).cloned();
        if let Some(gateway) = here {
            return principal.check_namespace(&gateway.framework.namespace).map(|()| Ok(gateway));
        }
        let id = id.to_owned();
        let known = self.agent.store.look(move |core, _| record::find(core.state(), &id)).await?;
        let is_known = known.is_some_and(|it| it.state != FrameworkState::Completed);
        Ok(Err(if is_known { NotSubscribed::Disconnected } else { NotSubscribed::Unknown }))
    }

    /// Stops the framework's tasks. It cannot subscribe with this id again.
    pub(crate) async fn remove_framework(
        &self,
        principal: &Principal,
        id: &str,
        ack: Ack,
    ) -> Result<Accepted, ServiceError> {
        let complete = |known: Option<Record>| match known {
            Some(it) => Ok(Some(Record { state: FrameworkState::Completed, ..it })),
            None => {
                let complaint =
                    Complaint::new("no_such_framework", "there is no framework with this id");
                Err(ServiceError::new(
                    ErrorKind::NotFound,
                    complaint.hint("`starling framework ls` lists the ids"),
                ))
            }
        };
        let accepted = record::update(self, id, ack, complete).await?;
        self.agent.audit(principal, "remove_framework", id);
        Ok(accepted)
    }
}

/// Writes the record unless the framework was removed or has subscribed again.
pub(super) async fn store(
    frameworks: &Frameworks,
    id: &str,
    record: Record,
) -> Result<(), ServiceError> {
    let next = move |known: Option<Record>| {
        let stays =
            |it: &Record| it.state == FrameworkState::Completed || it.session > record.session;
        Ok(known.filter(stays).or_else(|| Some(record.clone())))
    };
    record::update(frameworks, id, Ack::Local, next).await.map(drop)
}
