//! This node's own batches between their sync and their signature.
//!
//! A signature is for others, and takes a fifth as long as a fast disk: whoever waits for the
//! disk need not wait for that. Ed25519 makes the same one whenever it is made, after a crash too.
//!
//! Must never: let such a batch get further than the journal's tail.

use gossip_core::id::ClusterId;
use gossip_core::log::Batch;
use gossip_core::sign::Key;

/// Signs a batch if it is such a one, and says so.
pub(crate) fn sign(batch: &mut Batch, key: &Key, cluster: &ClusterId) -> bool {
    let is_one = batch.signature == Batch::BLANK && batch.log.node == key.id();
    if is_one {
        batch.sign_anew(key, cluster);
    }
    is_one
}
