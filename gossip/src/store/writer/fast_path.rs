//! From the scribe straight to the agent, which waits for most commits.
//!
//! The way through the loop wakes one more thread, which takes half as long as a fast disk's sync.
//!
//! Must never: wait for the agent, or overtake records that are still on that way.

use std::sync::Arc;

use gossip_core::fact::Update;
use tokio::sync::mpsc;

use super::Committed;
use crate::api::Event;

/// Kept by the loop until the agent has the events of the commit that it came with.
pub(crate) type Untold = Arc<()>;

#[derive(Debug)]
pub(crate) struct Shortcut {
    events: mpsc::WeakSender<Event>,
    untold: Untold,
}

impl Shortcut {
    pub(crate) fn to(events: &mpsc::Sender<Event>) -> Self {
        Self { events: events.downgrade(), untold: Untold::default() }
    }

    /// Tells the records and appends of a commit, or marks them as left to the loop.
    pub(super) fn tell(&self, committed: &mut Committed) {
        // The loop has to know first who is a member, and where.
        let is_of_members = |(_, it): &(_, Update)| {
            matches!(it, Update::Opened { .. } | Update::Card(_) | Update::Removal(_))
        };
        let is_free =
            Arc::strong_count(&self.untold) == 1 && !committed.updates.iter().any(is_of_members);
        let events = self.events.upgrade().filter(|_| is_free);
        let count = 1 + committed.appends.iter().filter(|(_, written)| written.is_err()).count();
        match events.as_ref().and_then(|it| it.try_reserve_many(count).ok()) {
            Some(places) => places.zip(committed.events()).for_each(|(place, it)| place.send(it)),
            None => committed.untold = Some(Arc::clone(&self.untold)),
        }
    }
}

impl Committed {
    /// What the agent is told of it, as a rule with one wake-up; that takes the updates out.
    pub(crate) fn events(&mut self) -> impl Iterator<Item = Event> {
        let updates = std::mem::take(&mut self.updates);
        let written = self.appends.iter().filter(|(_, written)| written.is_ok());
        let tickets: Vec<_> = written.map(|(ticket, _)| *ticket).collect();
        let is_news = !updates.is_empty() || !tickets.is_empty();
        let refused = self.appends.iter().filter_map(|(ticket, written)| {
            Some(Event::Refused { ticket: *ticket, reason: written.clone().err()? })
        });
        is_news.then_some(Event::Committed { updates, tickets }).into_iter().chain(refused)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_overtakes_what_found_no_room() {
        let (sender, mut events) = mpsc::channel(1);
        let shortcut = Shortcut::to(&sender);
        let tell = |ticket| {
            let mut committed =
                Committed { appends: vec![(ticket, Ok(1))], ..Committed::default() };
            shortcut.tell(&mut committed);
            committed.untold
        };
        let mut told = || match events.try_recv() {
            Ok(Event::Committed { tickets, .. }) => tickets,
            other => panic!("{other:?}"),
        };
        let (first, second) = (tell(1), tell(2));
        assert_eq!(told(), [1]);
        assert!(first.is_none() && second.is_some() && tell(3).is_some());
        drop(second);
        assert!(tell(4).is_none() && told() == [4]);
    }
}
