//! What a Starling cluster knows, as pure types and machines.
//!
//! Ids, resources, job specs, grants, adverts, intent, facts, signed logs and
//! the words peers say to each other. Everything here is a function of its
//! arguments: the same bytes give the same answer on every node, which is what
//! lets replicas that exchanged everything be equal.
//!
//! *Invariant:* no clock, no randomness, no I/O, no async, no iteration order
//! of a hash map. Time and random numbers come in as arguments.

pub mod by_node;
pub mod codec;
pub mod compact;
pub mod id;
pub mod job;
pub mod membership;
pub mod moment;
pub mod protocol;
pub mod rendezvous;
pub mod replica;
pub mod sign;

// The short paths that other crates import.
pub use job::pod::{self, label_selector};
pub use job::{
    constraint, container, dns as names, gpus, health, labels, limits, namespace, object_ref, pool,
    quota, resource_set, resources, restart, schedule, slot, spec, spread,
};
pub use membership::{description, duplicate_key as twin, grant, invite, removal, watch};
pub use protocol::{advert, bulletin, condition, indices, lease, market, wire, witnesses as panel};
pub use replica::{
    bid_round as round, checkpoint, disk_space as room, fact, intent, log, mirror, object, origin,
    outcomes as endings, overlay, reboot, settings, state, upgrade, volume,
};
