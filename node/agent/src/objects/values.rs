//! Writes the unencrypted objects that hold a typed value: volumes, quotas, tokens and others.

use std::time::Duration;

use gossip_core::codec;
use gossip_core::object::{Blob, Body, Object, ObjectName};
use serde::Serialize;
use starling_api::types::{Accepted, Complaint};
use starling_core::Core;
use starling_core::effect::{Ack, Ask, Reply};

use crate::event_loop::handle::wall_now;
use crate::service::Service;
use crate::service::error::{ErrorKind, ServiceError};
use crate::service::jobs::accepted;

/// How often, and how far apart, a write is tried while others change the same object.
const TRIES_MAX: u32 = 50;
const PAUSE: Duration = Duration::from_millis(20);

/// Stores a value, or deletes the object.
pub(crate) async fn put<T: Clone + Serialize + Send + 'static>(
    service: &Service,
    name: ObjectName,
    ack: Ack,
    value: Option<T>,
) -> Result<Accepted, ServiceError> {
    update(service, name, ack, move |_| Ok(value.clone())).await
}

/// Stores what `next` computes from the current state. It runs again after a concurrent write.
pub(crate) async fn update<T: Serialize>(
    service: &Service,
    name: ObjectName,
    ack: Ack,
    next: impl Fn(&Core) -> Result<Option<T>, ServiceError> + Clone + Send + 'static,
) -> Result<Accepted, ServiceError> {
    let mut tries = 0;
    loop {
        let (object, next) = (name.clone(), next.clone());
        let body = move |core: &Core, _| {
            let data = next(core)?.map(|value| codec::to_cbor(&value)).transpose();
            let data = data.map_err(|error| {
                let complaint = Complaint::new("internal", "cannot store the value").because(error);
                ServiceError::new(ErrorKind::Internal, complaint)
            })?;
            let counter = core.state().object(&object.id()).map_or(1, Object::next_counter);
            Ok::<_, ServiceError>(Body { object, counter, at: wall_now(), data: data.map(Blob) })
        };
        let body = service.store.look(body).await??;
        tries += 1;
        match service
            .store
            .ask(Ask::WriteObject(Box::new((body, None, Default::default()))), ack)
            .await?
        {
            Reply::ChangedBefore { .. } if tries < TRIES_MAX => tokio::time::sleep(PAUSE).await,
            reply => return accepted(service, reply, name.to_string()).await,
        }
    }
}
