//! The tie-breaker's acceptor for one version of a volume's record.
//!
//! Each change is the next numbered object, and only one node can create that.

use std::io;
use std::sync::{Arc, Mutex};

use gossip_core::id::NodeId;
use mirror_core::{Acceptor, Era, Incarnation, Question, Version, Vote};

use super::Store;
use crate::locked;

/// The machine repeats a request that has lost this often.
const TRIES: u32 = 4;

pub(crate) struct Register {
    pub(crate) version: Version<NodeId>,
    store: Arc<Store>,
    tiebreaker: Incarnation,
    prefix: String,
    /// The newest object that this node has seen, and its number.
    seen: Mutex<(u64, Acceptor<NodeId>)>,
}

impl Register {
    pub(super) fn new(store: Arc<Store>, volume: u64, question: &Question<NodeId>) -> Self {
        let Question { tiebreaker, version: version @ Version(Era(era, author), count), .. } =
            *question;
        let prefix = format!("{tiebreaker:016x}-{volume:016x}-{era}-{}-{count}", author.short());
        Self { version, store, tiebreaker, prefix, seen: Mutex::default() }
    }

    fn name(&self, number: u64) -> String {
        format!("{}-{number}", self.prefix)
    }

    fn note(&self, number: u64, acceptor: &Acceptor<NodeId>) {
        let mut seen = locked(&self.seen);
        if number > seen.0 {
            *seen = (number, acceptor.clone());
        }
    }

    /// Fails if the store has lost what this node has seen there.
    async fn newest(&self) -> io::Result<(u64, Acceptor<NodeId>)> {
        let known = locked(&self.seen).clone();
        let (mut number, mut acceptor) = known.clone();
        while let Some(next) = self.store.read(&self.name(number + 1)).await? {
            (number, acceptor) = (number + 1, next);
        }
        let is_kept = match known {
            (0, _) => self.store.incarnation().await? == Some(self.tiebreaker),
            (number, known) => self.store.read(&self.name(number)).await? == Some(known),
        };
        if !is_kept {
            return Err(io::Error::other("it was emptied, restored or replaced"));
        }
        self.note(number, &acceptor);
        Ok((number, acceptor))
    }

    pub(crate) async fn ask(
        &self,
        question: &Question<NodeId>,
    ) -> io::Result<Option<Vote<NodeId>>> {
        for _ in 0..TRIES {
            let (number, old) = self.newest().await?;
            let mut new = old.clone();
            let reply = question.answer(&mut new);
            if new == old {
                return Ok(reply);
            } else if self.store.create(&self.name(number + 1), &new).await? {
                self.note(number + 1, &new);
                return Ok(reply);
            }
        }
        Ok(None)
    }

    /// No node may have its version any longer.
    pub(crate) async fn remove(&self) -> io::Result<()> {
        for number in (1..=self.newest().await?.0).rev() {
            self.store.remove(&self.name(number)).await?;
        }
        Ok(())
    }
}
