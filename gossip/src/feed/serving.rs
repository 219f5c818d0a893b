//! How much one peer is sent of the records that it asks for.
//!
//! A pull costs its sender a few bytes, and this node a megabyte that the scribe reads between
//! its commits. So a peer has one answer at a time, and so many bytes a second; a pull beyond
//! that is not answered, and an honest peer asks again, here or elsewhere.

use std::time::{Duration, Instant};

use crate::transport::rate_limit::{Budget, Rate};

/// What counts as one; an answer without records does too.
const PAGE_BYTES: usize = 4096;

/// 16 MiB a second, and twice that at once: the whole state of most clusters.
const PAGES: Rate = Rate::new(4096, Duration::from_secs(2));

/// The answers to one peer's pulls.
#[derive(Debug, Default)]
pub(super) struct Serving {
    is_reading: bool,
    sent: Budget,
}

impl Serving {
    /// Has `read` begin an answer if one is due; it says whether it did.
    pub(super) fn pulled(&mut self, now: Instant, read: impl FnOnce() -> bool) {
        if !self.is_reading && self.sent.allows(&PAGES, now) {
            self.is_reading = read();
        }
    }

    /// The answer is there, and has so many bytes.
    pub(super) fn answered(&mut self, bytes: usize, now: Instant) {
        self.is_reading = false;
        self.sent.take(u32::try_from(bytes / PAGE_BYTES).unwrap_or(u32::MAX), &PAGES, now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_answered(serving: &mut Serving, now: Instant) -> bool {
        let mut is_read = false;
        serving.pulled(now, || {
            is_read = true;
            true
        });
        is_read
    }

    #[test]
    fn who_pulls_without_end_gets_one_answer_at_a_time_and_sixteen_megabytes_a_second() {
        let (start, mut serving) = (Instant::now(), Serving::default());
        let mut megabytes = [0; 3];
        for millisecond in 0..3000_u16 {
            let now = start + Duration::from_millis(millisecond.into());
            if is_answered(&mut serving, now) {
                assert!(!is_answered(&mut serving, now), "the last is still being read");
                serving.answered((1 << 20) - PAGE_BYTES, now);
                megabytes[usize::from(millisecond / 1000)] += 1;
            }
        }
        assert_eq!(megabytes, [32 + 16, 16, 16]);
    }
}
