//! Checks the protocol of replicated volumes. Both checks drive the machine that the daemon runs.
//!
//! [`explore`] tries every way to add a few faults to a critical moment. [`simulate`] applies
//! thousands of random ones, and then requires the volume to recover. [`simulate_daemon`] runs the
//! daemon's own sessions, resync and files over a simulated disk and network.

mod checker;
mod daemon;
mod exhaustive;
mod host;
mod random;
mod store;
#[cfg(test)]
mod tests;
mod world;

pub use self::checker::Violation;
pub use self::daemon::simulate_daemon;
pub use self::exhaustive::explore;
pub use self::random::simulate;
pub use self::world::Step;

/// A bug that is injected around the machine. The first eight each break the invariant of that number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Mutant {
    ConfirmsWithoutSync,
    TimeoutReleasesFlush,
    JoinsWithoutResync,
    StaleCopyPromotes,
    IgnoresEpoch,
    RestartSkipsComparison,
    NewDiskKeepsIncarnation,
    OverwritesDivergedCopy,
    ReconnectSkipsResend,
    ForgetsVotes,
    /// The tie-breaker lets a second writer replace an object.
    StoreIgnoresCondition,
    /// No time seems to pass while the tie-breaker is restored, so the hosts keep trusting it.
    RestoreKeepsTrust,
    EmptiedStoreKeepsIncarnation,
}
