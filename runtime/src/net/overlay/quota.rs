//! Bounds the queries and connections that containers have open at one server of the daemon.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError, Weak};

const OPEN_PER_CLIENT: usize = 128;
const OPEN_MAX: usize = 1024;

#[derive(Clone, Default)]
pub(super) struct Quota(Arc<Mutex<BTreeMap<IpAddr, Weak<()>>>>);

impl Quota {
    /// A token to hold while the work lasts; `None` if there is too much of it.
    pub(super) fn admit(&self, client: IpAddr) -> Option<Arc<()>> {
        let mut open = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        open.retain(|_, token| token.strong_count() > 0);
        let total: usize = open.values().map(Weak::strong_count).sum();
        let token = open.get(&client).and_then(Weak::upgrade).unwrap_or_default();
        open.insert(client, Arc::downgrade(&token));
        (total < OPEN_MAX && Arc::strong_count(&token) <= OPEN_PER_CLIENT).then_some(token)
    }
}
