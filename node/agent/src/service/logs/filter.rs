//! Selects output by its time and by the start that wrote it.

use std::time::Duration;

use starling_api::query::LogQuery;
use starling_api::types::{Complaint, LogItem};

use crate::error::ServiceError;
use crate::host::clock::wall_now;

/// How long a follower waits after `until` for output that is on its way.
const UNTIL_MARGIN: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Filter {
    /// In Unix milliseconds, by the clock of the task's node.
    since: Option<u64>,
    until: Option<u64>,
    pub(super) starts: Selection,
}

/// Which of an allocation's starts are read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Selection {
    #[default]
    All,
    /// The one before the current one.
    Previous,
    Last,
}

impl Filter {
    pub(crate) fn of(
        &LogQuery { since, until, previous, last, .. }: &LogQuery,
    ) -> Result<Self, ServiceError> {
        if since.zip(until).is_some_and(|(since, until)| since > until) {
            let complaint = Complaint::new("bad_request", "`since` is later than `until`");
            return Err(ServiceError::invalid(complaint.hint("swap the two times")));
        }
        let starts = match (previous, last) {
            (true, _) => Selection::Previous,
            (_, true) => Selection::Last,
            _ => Selection::All,
        };
        Ok(Self { since, until, starts })
    }

    /// The same, but no output matches. A follower still sees the task end.
    pub(super) fn without_output(self) -> Self {
        Self { since: Some(self.until.unwrap_or(u64::MAX)), ..self }
    }

    /// The parameters that pass it to a member.
    pub(super) fn query(&self) -> String {
        let since = self.since.map(|since| format!("&since={since}"));
        let until = self.until.map(|until| format!("&until={until}"));
        let starts = match self.starts {
            Selection::All => "",
            Selection::Previous => "&previous=true",
            Selection::Last => "&last=true",
        };
        since.into_iter().chain(until).chain([starts.to_owned()]).collect()
    }

    pub(super) fn admits(&self, item: &LogItem) -> bool {
        let LogItem::Output { at_ns, .. } = item else { return true };
        (self.since.unwrap_or(0)..self.until.unwrap_or(u64::MAX)).contains(&(at_ns / 1_000_000))
    }

    /// Whether more output can match.
    pub(super) fn can_follow(&self) -> bool {
        self.starts != Selection::Previous && self.until.is_none_or(|until| until > wall_now().0)
    }

    pub(super) fn time_left(&self) -> Duration {
        let left = |until: u64| Duration::from_millis(until.saturating_sub(wall_now().0));
        self.until.map_or(Duration::MAX, |until| left(until) + UNTIL_MARGIN)
    }
}
