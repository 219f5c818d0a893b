//! What is said of a node that is away waits on the card of whoever was told.
//!
//! Must never: heed a note twice. What was said since would be undone.

use gossip_core::codec;
use gossip_core::description::{Description, Note};
use gossip_core::fact::{Entry, Record};
use gossip_core::id::NodeId;

use super::Cluster;
use super::card::described;

/// The most bytes of all notes on a card, which goes with every opening and checkpoint.
const NOTES_BYTES_MAX: usize = 32 * 1024;

impl Cluster {
    /// Answers what is to be written of it.
    pub(crate) fn leave_note(
        &mut self,
        to: NodeId,
        said: Description,
    ) -> Result<Vec<Entry>, String> {
        let theirs = self
            .state
            .node(&to)
            .filter(|_| !self.state.is_out(&to))
            .ok_or("the node is not a cluster member")?;
        described(theirs, &said)?;
        let mut left = self.unheeded();
        let all = self.state.nodes().flat_map(|(_, card)| &card.notes.left).chain(&left);
        let numbers = all
            .filter(|it| it.to == to)
            .map(|it| it.number)
            .chain(theirs.notes.heeded.values().copied());
        let number = numbers.fold(theirs.notes.latest(), u64::max).saturating_add(1);
        left.push(Note { to, number, said });
        if !codec::to_cbor(&left).is_ok_and(|bytes| bytes.len() <= NOTES_BYTES_MAX) {
            return Err(
                "too many changes are queued for unreachable nodes; retry when they are back"
                    .to_owned(),
            );
        }
        self.card.notes.left = left;
        Ok(vec![Entry::Fact(Record::Card(self.card.clone()))])
    }

    fn unheeded(&self) -> Vec<Note> {
        let waits = |note: &&Note| {
            let card = self.state.node(&note.to).filter(|_| !self.state.is_out(&note.to));
            card.is_some_and(|card| card.notes.heeded(&self.me) < note.number)
        };
        self.card.notes.left.iter().filter(waits).cloned().collect()
    }

    /// Drops delivered notes. Returns the unread ones in order, and the number below which a
    /// cordon or drain is obsolete. Returns `None` if the card needs no change.
    pub(crate) fn collect_notes(&mut self) -> Option<(Vec<(NodeId, Note)>, u64)> {
        let all =
            self.state.nodes().flat_map(|(by, card)| card.notes.left.iter().map(|it| (*by, it)));
        let new = all.filter(|(by, it)| it.to == self.me && it.number > self.card.notes.heeded(by));
        let (mut new, left) =
            (Vec::from_iter(new.map(|(by, it)| (by, it.clone()))), self.unheeded());
        if self.is_rescued || (new.is_empty() && left.len() == self.card.notes.left.len()) {
            return None;
        }
        new.sort_by_key(|(_, it)| it.number);
        // Who was drained and then let work again must not stop anything.
        let let_work = new.iter().filter(|(_, it)| it.said.cordoned == Some(false));
        let void_before =
            let_work.map(|(_, it)| it.number).fold(self.card.notes.last_word, u64::max);
        self.card.notes.left = left;
        Some((new, void_before))
    }

    /// Marks a note as read and removes the parts that later edits override.
    pub(crate) fn accept_note(&mut self, by: NodeId, number: u64, said: &mut Description) {
        self.card.notes.heeded.insert(by, number);
        self.card.notes.outrank(said, number);
    }
}
