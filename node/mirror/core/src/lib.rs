//! The protocol of one replicated volume on one node. It has no disk, socket or clock.
//!
//! A [`Record`] names the primary and the copies that are in sync. Its voters change it by
//! consensus. These invariants hold whatever the clocks do; the lease only limits stale reads.
//!
//! 1. A flush succeeds only when every recorded in-sync copy has all earlier writes on disk.
//! 2. Only a committed record releases a flush from a replica. A timeout only proposes one.
//! 3. A copy is recorded as in sync only after a resync, and once flushes wait for it.
//! 4. Only an in-sync copy is promoted automatically. The last one is never dropped.
//! 5. A replica accepts writes only from the primary of its newest record.
//! 6. A primary that starts compares each replica with its own copy before that confirms anything.
//! 7. So does every new connection. A copy on a replaced or restored disk is not in sync.
//! 8. A diverged copy is never overwritten.
//! 9. A primary that starts behind an in-sync replica hands over to it.

mod consensus;
mod lineage;
mod machine;
mod presence;
mod record;
mod tenure;
mod tiebreaker;

pub use self::consensus::{Acceptor, Ballot, Vote};
pub use self::lineage::{Lineage, Position};
pub use self::machine::{Body, Effect, Input, Machine, Message, PING_EVERY, Peer, Stored};
pub use self::presence::Presence;
pub use self::record::{Era, Incarnation, Node, Record, Term, Version};
pub use self::tenure::{Goal, Progress, Tenure};
pub use self::tiebreaker::{Question, TRUST_FOR, TiebreakerUse};

/// Milliseconds of a clock that never goes back, and that runs while the host is suspended.
pub type Millis = u64;

/// How long a majority's replies let the primary serve.
pub const LEASE: Millis = 8_000;
/// How long a voter must miss the primary before it helps to replace it. The margin over the lease
/// covers clock drift.
pub const PROMOTE_AFTER: Millis = 10_000;
