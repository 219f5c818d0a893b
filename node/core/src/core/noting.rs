//! Noting: what is said of a node that is away waits on the card of whoever was told.
//!
//! Must never: heed a note twice. What was said since would be undone.

use gossip_core::codec;
use gossip_core::description::{Description, Note};
use gossip_core::fact::{Entry, Record};
use gossip_core::id::NodeId;

use super::Core;
use super::describing::described;
use crate::effect::{Effect, Now};

/// The most bytes of all notes on a card, which goes with every opening and checkpoint.
const NOTES_BYTES_MAX: usize = 32 * 1024;

impl Core {
    /// Answers what is to be written of it.
    pub(super) fn leave_note(
        &mut self,
        now: Now,
        to: NodeId,
        said: Description,
    ) -> Result<Vec<Entry>, String> {
        let theirs =
            self.state.node(&to).filter(|_| !self.state.is_out(&to)).ok_or("it is no member")?;
        described(theirs, &said)?;
        let mut left = self.unheeded();
        let last = left.iter().filter(|it| it.to == to).map(|it| it.number).max();
        // The clock helps where this disk is an older copy.
        let number =
            last.unwrap_or(theirs.notes.heeded(&self.me)).saturating_add(1).max(now.wall.0);
        left.push(Note { to, number, said });
        if !codec::to_cbor(&left).is_ok_and(|bytes| bytes.len() <= NOTES_BYTES_MAX) {
            return Err("too much waits here for nodes that are away".to_owned());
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

    /// Heeds what the card of `writer` has for this node, and drops own notes that were heeded.
    pub(super) fn read_notes(&mut self, now: Now, writer: NodeId, out: &mut Vec<Effect>) {
        let counts = !self.is_rescued && !self.state.is_out(&writer);
        let Some(card) = self.state.node(&writer).filter(|_| counts) else { return };
        let is_new = |it: &&Note| it.to == self.me && it.number > self.card.notes.heeded(&writer);
        let (new, left) =
            (Vec::from_iter(card.notes.left.iter().filter(is_new).cloned()), self.unheeded());
        if new.is_empty() && left.len() == self.card.notes.left.len() {
            return;
        }
        self.card.notes.left = left;
        self.card.notes.heeded.extend(new.iter().map(|it| (writer, it.number)).max());
        // Who was drained and then let work again must not stop anything.
        let last_word = new.iter().rposition(|it| it.said.cordoned == Some(false));
        for (at, Note { mut said, .. }) in new.into_iter().enumerate() {
            said.drain = said.drain.filter(|_| Some(at) >= last_word);
            let _left_out_where_it_fits_no_more = self.describe(now, said, out);
        }
        self.append(vec![Entry::Fact(Record::Card(self.card.clone()))], out);
    }
}
