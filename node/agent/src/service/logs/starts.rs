//! What one allocation wrote on this node, start after start.
//!
//! ```text
//! 7          … 39 40      41 ──ended──▶ 42 ──runs──▶ (43)
//! first      removed      kept          kept         awaited while the allocation lives
//! failure
//! ```

use std::time::Duration;

use gossip_core::fact::{Outcome, TaskEnd};
use runtime::{LogError, LogRecord, LogRequest, LogStream};
use starling_api::types::LogItem;
use starling_core::Core;

use super::Source;
use super::filter::{Filter, Selection};
use crate::agent::stream::{Left, Lines};
use crate::host::launch::naming;
use crate::jobs::spot::{self, Which};
use crate::service::Service;

/// How often it is looked whether the allocation lives, if nothing changes.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Why not all was sent.
#[derive(Debug)]
enum Stopped {
    Left,
    Log(LogError),
}

impl From<Left> for Stopped {
    fn from(_: Left) -> Self {
        Self::Left
    }
}

impl From<LogError> for Stopped {
    fn from(error: LogError) -> Self {
        Self::Log(error)
    }
}

/// Sends what this node has of an allocation's output; if it follows, until the allocation ends.
pub(crate) async fn send(service: &Service, source: &Source, follow: bool, lines: &Lines) {
    let starts = Starts { service, source, lines };
    let sent = tokio::select! {
        sent = starts.send(follow) => sent,
        () = lines.left() => return,
        () = service.parts.agent.stop.cancelled() => return lines.cut_off().await,
    };
    if let Err(Stopped::Log(error)) = sent {
        let message = format!("{}: {error}", source.label);
        // The reader left: nobody is there to be told.
        let _ = lines.item(&LogItem::Notice { message, lost: true }).await;
    }
}

struct Starts<'a> {
    service: &'a Service,
    source: &'a Source,
    lines: &'a Lines,
}

impl Starts<'_> {
    async fn send(&self, follow: bool) -> Result<(), Stopped> {
        let mut changes = self.service.parts.agent.store.changes();
        let mut next = 0;
        // Asked first: of one that is over no start comes that is not in the plan.
        let is_over = self.held().await.is_none();
        let plan = self.plan().await?;
        if self.source.attached
            && plan.is_empty()
            && self.outcome().await.is_some_and(|it| it.end == TaskEnd::Exited { code: 0 })
        {
            self.lines.item(&LogItem::dropped(&self.source.label, None)).await?;
        }
        for (start, tail) in plan {
            self.report_gap(next, start, tail).await?;
            self.read(start, LogRequest { follow, tail }).await?;
            next = start + 1;
        }
        if !follow || is_over {
            return Ok(());
        }
        loop {
            changes.mark_unchanged();
            if next > 0 && self.source.filter.starts == Selection::Last {
                return Ok(());
            }
            // In this order: once it does not live, no start comes that is not there already.
            let held = self.held().await;
            match self.starts_from(next).await?.first().copied() {
                Some(start) => {
                    self.read(start, LogRequest { follow, tail: None }).await?;
                    next = start + 1;
                }
                None if held.is_none() => return Ok(()),
                None => {
                    let changed = tokio::time::timeout(LOOK_EVERY, changes.changed()).await;
                    if let Ok(Err(_agent_gone)) = changed {
                        return Ok(());
                    }
                }
            }
        }
    }

    /// Reports removed starts to a reader who asked for all output.
    async fn report_gap(&self, next: u32, start: u32, tail: Option<usize>) -> Result<(), Left> {
        if start == next || tail.is_some() || self.source.filter != Filter::default() {
            return Ok(());
        }
        let (label, count) = (&self.source.label, start - next);
        let message = format!(
            "{label} was restarted; the output of {count} of its starts is no longer available"
        );
        self.lines.item(&LogItem::Notice { message, lost: true }).await
    }

    /// The starts that are kept, and how many of each one's last lines are wanted.
    async fn plan(&self) -> Result<Vec<(u32, Option<usize>)>, LogError> {
        let kept = self.kept().await?;
        let Some(mut wanted) = self.source.tail else {
            return Ok(kept.into_iter().map(|start| (start, None)).collect());
        };
        let Some((newest, older)) = kept.split_last() else { return Ok(Vec::new()) };
        // The newest is read in any case, for more may come.
        let mut plan = vec![(*newest, Some(wanted))];
        let mut later = *newest;
        for start in older.iter().rev() {
            wanted = wanted.saturating_sub(self.count(later, wanted).await?);
            if wanted == 0 {
                break;
            }
            plan.push((*start, Some(wanted)));
            later = *start;
        }
        plan.reverse();
        Ok(plan)
    }

    /// The starts that have output here and are asked for, oldest first.
    async fn kept(&self) -> Result<Vec<u32>, LogError> {
        let mut kept = self.starts_from(0).await?;
        let newest = kept.last().copied().unwrap_or(0);
        let below = match self.source.filter.starts {
            Selection::All => return Ok(kept),
            Selection::Previous => self.held().await.unwrap_or(0).max(newest),
            Selection::Last => u32::MAX,
        };
        kept.retain(|start| *start < below);
        Ok(Vec::from_iter(kept.pop()))
    }

    async fn starts_from(&self, first: u32) -> Result<Vec<u32>, LogError> {
        let (runtime, which) = (&self.service.parts.agent.runtime, &self.source.which);
        let mut found = Vec::new();
        let known =
            naming::starts_of(runtime, (which.tender, which.index), which.sidecar.as_deref());
        for (start, id) in
            known.range(first..).filter_map(|start| Some((*start, which.id(*start)?)))
        {
            match runtime.logs(&id, LogRequest::default()).await {
                Ok(_reader) => found.push(start),
                Err(LogError::Unknown { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(found)
    }

    /// How many of its last lines a start has, up to so many.
    async fn count(&self, start: u32, most: usize) -> Result<usize, LogError> {
        let Some(id) = self.source.which.id(start) else { return Ok(0) };
        let request = LogRequest { follow: false, tail: Some(most) };
        let mut reader = match self.service.parts.agent.runtime.logs(&id, request).await {
            Err(LogError::Unknown { .. }) => return Ok(0),
            opened => opened?,
        };
        let (mut lines, mut ended) = (0, true);
        while let Some(record) = reader.next().await? {
            if let LogRecord::Output { bytes, .. } = record {
                lines += bytes.iter().filter(|byte| **byte == b'\n').count();
                ended = bytes.ends_with(b"\n");
            }
        }
        Ok(lines + usize::from(!ended))
    }

    async fn read(&self, start: u32, request: LogRequest) -> Result<(), Stopped> {
        let Some(id) = self.source.which.id(start) else { return Ok(()) };
        let mut reader = match self.service.parts.agent.runtime.logs(&id, request).await {
            // Removed since it was found.
            Err(LogError::Unknown { .. }) => return Ok(()),
            opened => opened?,
        };
        if self.source.attached {
            reader.attach()?;
        }
        while let Some(record) = reader.next().await? {
            let item = self.item(record);
            if self.source.filter.admits(&item) {
                self.lines.item(&item).await?;
            }
        }
        Ok(())
    }

    fn item(&self, record: LogRecord) -> LogItem {
        let task = &self.source.label;
        match record {
            LogRecord::Output { unix_ns, stream, bytes, .. } => LogItem::Output {
                task: task.clone(),
                node: self.service.parts.agent.facts.name.clone(),
                at_ns: unix_ns,
                stream: if stream == LogStream::Stdout { 1 } else { 2 },
                data: data_encoding::BASE64.encode(&bytes),
            },
            LogRecord::Missing { bytes } => LogItem::dropped(task, bytes),
        }
    }

    /// How often it was started again, if it lives here. The newest start may have a higher number.
    async fn held(&self) -> Option<u32> {
        spot::restarts(&self.service.parts.jobs, &self.source.which).await.ok().flatten()
    }

    async fn outcome(&self) -> Option<Outcome> {
        let Which { tender, index, .. } = self.source.which;
        let look = move |core: &Core, _| {
            let mut all = core.state().all_outcomes().map(|(_, it)| it);
            all.find(|it| it.epoch.tender == tender && it.slot.index == index).cloned()
        };
        self.service.parts.agent.store.look(look).await.ok().flatten()
    }
}
