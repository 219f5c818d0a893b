//! Bounds connections and requests, in total and for each client. One HTTP/2 connection carries many
//! requests, and each of them has a connection to a replica and its buffers.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::{Mutex, PoisonError};
use std::task::{Context, Poll};

use hyper::body::{Body, Frame, SizeHint};

const TOTAL_MAX: usize = 4096;
/// Leaves room for the users behind one NAT address.
const PER_CLIENT_MAX: usize = 1024;

#[derive(Clone, Default)]
pub(super) struct Slots(Arc<Mutex<Counts>>);

#[derive(Default)]
struct Counts {
    total: usize,
    clients: HashMap<IpAddr, usize>,
}

/// It is free again when dropped.
pub(super) struct Slot {
    slots: Slots,
    client: IpAddr,
}

impl Slots {
    pub(super) fn is_full(&self) -> bool {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).total >= TOTAL_MAX
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).total == 0
    }

    pub(super) fn take(&self, address: IpAddr) -> Option<Slot> {
        // One IPv6 host can use any address of its /64.
        let client = match address {
            IpAddr::V4(_) => address,
            IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        };
        let mut counts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if counts.total >= TOTAL_MAX || counts.clients.get(&client) >= Some(&PER_CLIENT_MAX) {
            return None;
        }
        counts.total += 1;
        *counts.clients.entry(client).or_default() += 1;
        Some(Slot { slots: self.clone(), client })
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut counts = self.slots.0.lock().unwrap_or_else(PoisonError::into_inner);
        counts.total -= 1;
        if let Some(count @ 2..) = counts.clients.remove(&self.client) {
            counts.clients.insert(self.client, count - 1);
        }
    }
}

/// A response body that holds its request's slot until it has been sent.
pub(super) struct Counted<B> {
    body: B,
    _slot: Option<Slot>,
}

impl<B> Counted<B> {
    pub(super) fn new(body: B, slot: Option<Slot>) -> Self {
        Self { body, _slot: slot }
    }
}

impl<B: Body + Unpin> Body for Counted<B> {
    type Data = B::Data;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<B::Data>, B::Error>>> {
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
