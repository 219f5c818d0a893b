//! Measured claims: each benchmark is one table of what must hold.
//!
//! A row compares ours with a floor (what the machine itself costs) or a named
//! peer in the same run, as a ratio of medians over interleaved rounds, never
//! with a figure from another day. Ours is always the shipped release binary
//! through its command line or API. Must never be called from a unit test.

pub(crate) mod cluster;
mod figures;
pub(crate) mod gossip;
pub(crate) mod images;
pub(crate) mod market;
mod peers;
pub(crate) mod place;
pub(crate) mod run_latency;
pub(crate) mod runtime;
pub(crate) mod scale;
pub(crate) mod state;

use std::io;
use std::time::{Duration, Instant};

use testnet::program::run_to_end;

/// The fewest rounds that count: medians decide.
pub(crate) const ROUNDS_MIN: u32 = 5;

/// Whoever is asked something and says nothing for so long hangs.
const PATIENCE: Duration = Duration::from_secs(600);

/// What any benchmark has to say.
#[derive(Debug)]
pub(crate) struct Measured {
    /// Which.
    pub(crate) name: &'static str,
    /// For people.
    pub(crate) text: String,
    /// The same for programs.
    pub(crate) json: serde_json::Value,
    /// Whether all is as it must be.
    pub(crate) holds: bool,
}

/// How long some work takes.
fn timed(work: impl FnOnce() -> io::Result<()>) -> io::Result<Duration> {
    let began = Instant::now();
    work().map(|()| began.elapsed())
}

/// Looks so often until something holds; nothing here takes two minutes unless it is broken.
fn until(
    what: &str,
    every: Duration,
    mut holds: impl FnMut() -> io::Result<bool>,
) -> io::Result<()> {
    let end = Instant::now() + Duration::from_secs(120);
    while !holds()? {
        if Instant::now() > end {
            return Err(io::Error::other(format!("never: {what}")));
        }
        std::thread::sleep(every);
    }
    Ok(())
}

/// The value below which `percent` of the samples lie, in milliseconds.
pub(crate) fn percentile(samples: &mut [Duration], percent: usize) -> f64 {
    samples.sort_unstable();
    let at = (samples.len().saturating_sub(1)) * percent / 100;
    samples.get(at).map_or(f64::NAN, |sample| sample.as_secs_f64() * 1000.0)
}

/// The same of other figures; none where there are none.
pub(crate) fn at(mut values: Vec<f64>, percent: usize) -> Option<f64> {
    values.sort_by(f64::total_cmp);
    values.get(values.len().saturating_sub(1) * percent / 100).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_median_is_one_of_the_samples() {
        let mut samples: Vec<_> = [5, 1, 3].map(Duration::from_millis).to_vec();
        assert_eq!((percentile(&mut samples, 50), percentile(&mut samples, 100)), (3.0, 5.0));
        assert!(percentile(&mut [], 50).is_nan());
    }
}
