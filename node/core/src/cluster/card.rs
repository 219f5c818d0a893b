//! What people say of this node, whether it takes new work, and whether it is emptied.
//!
//! All of that is the node's own word, on its card: nobody else can be of another mind about
//! it, and it judges by it what it bids for. It holds over restarts.

use std::collections::BTreeMap;

use gossip_core::fact::{Emptied, Entry, NodeCard, Record};
use gossip_core::id::JobId;
use gossip_core::labels;
use gossip_core::labels::Labels;
use gossip_core::moment::WallTime;
use gossip_core::overlay;
use gossip_core::panel::Vote;
use gossip_core::pool::{POOLS_MAX, Pools};

use gossip_core::volume::Copies;

use super::Cluster;
use crate::effect::{Description, Now};
use crate::outbox::Outbox;

/// A word to the node itself outranks so many notes that it has not heard of yet.
const SAID_DIRECTLY: u64 = 1 << 16;

impl Cluster {
    /// Chooses another overlay block if this node has none or lost a collision. True if it did.
    pub(crate) fn settle_overlay_block(&mut self, now: Now) -> bool {
        let Some(own) = self.card.overlay.as_deref_mut() else { return false };
        let range = self.state.overlay_settings().subnet;
        let others = self.state.overlay_cards().filter(|(node, _)| *node != self.me);
        let owners = overlay::block_owners(range, others.chain([(self.me, &*own)]));
        let block =
            overlay::choose_block(range, self.me, &owners, &self.state.excluded_networks(range));
        let is_change = block != own.block;
        if is_change {
            (own.block, own.since) = (block, now.wall);
        }
        is_change
    }

    pub(crate) fn report_overlay(&mut self, report: overlay::OverlayReport, out: &mut Outbox) {
        if let Some(own) = self.card.overlay.as_mut().filter(|it| it.report() != report) {
            (own.port, own.networks, own.floating) =
                (report.port, report.networks, report.floating);
            self.publish_card(out);
        }
    }

    pub(crate) fn report_software(
        &mut self,
        software: Box<gossip_core::upgrade::Software>,
        out: &mut Outbox,
    ) {
        if self.card.software.as_ref() != Some(&software) {
            (self.card.level, self.card.software) = (software.level(), Some(software));
            self.publish_card(out);
        }
    }

    /// Sets one field of the card, and publishes that if it has changed.
    pub(crate) fn report<T: PartialEq>(
        &mut self,
        value: T,
        field: fn(&mut NodeCard) -> &mut T,
        out: &mut Outbox,
    ) {
        let own = field(&mut self.card);
        if *own != value {
            *own = value;
            self.publish_card(out);
        }
    }

    pub(crate) fn publish_card(&self, out: &mut Outbox) {
        out.append(vec![Entry::Fact(Record::Card(self.card.clone()))]);
    }

    pub(crate) fn set_reservations(
        &mut self,
        all: gossip_core::resource_set::ResourceSet,
        out: &mut Outbox,
    ) {
        self.card.reservations = all;
        self.publish_card(out);
    }
    /// What was said of this node before it started again holds still. Returns the volume
    /// directories that the agent found on disk and put on the new card.
    pub(crate) fn stay_described(&mut self) -> Copies {
        let found = std::mem::take(&mut self.card.volumes);
        if let Some(before) = self.state.node(&self.me) {
            self.card.volumes.clone_from(&before.volumes);
            (self.card.labels, self.card.cordoned) = (before.labels.clone(), before.cordoned);
            self.card.notes.clone_from(&before.notes);
            self.card.emptied = before.emptied;
            self.card.lacks.clone_from(&before.lacks);
            self.card.unmet.clone_from(&before.unmet);
            self.card.pools.clone_from(&before.pools);
            self.card.votes.clone_from(&before.votes);
            self.card.reservations.clone_from(&before.reservations);
            if let (Some(own), Some(before)) = (&mut self.card.software, &before.software) {
                own.progress.clone_from(&before.progress);
            }
            if let (Some(own), Some(before)) = (&mut self.card.overlay, &before.overlay) {
                (own.block, own.since) = (before.block, before.since);
                (own.networks, own.floating) = (before.networks.clone(), before.floating.clone());
                own.port = if own.port == 0 { before.port } else { own.port };
            }
        }
        found
    }

    /// Replaces this node's volume copies. Returns whether they changed.
    pub(crate) fn set_volumes(&mut self, copies: Copies) -> bool {
        std::mem::replace(&mut self.card.volumes, copies) != self.card.volumes
    }

    /// The card follows where this node listens.
    pub(crate) fn listens(&mut self, addresses: Vec<String>, out: &mut Outbox) {
        if self.card.addresses != addresses {
            self.card.addresses = addresses;
            out.append(vec![Entry::Fact(Record::Card(self.card.clone()))]);
        }
    }

    /// Edits this node's card and forces a new advert. Returns whether the card changed.
    pub(crate) fn edit_card(
        &mut self,
        now: Now,
        said: &Description,
        note: Option<u64>,
    ) -> Result<bool, String> {
        let (labels, pools) = described(&self.card, said)?;
        let cordoned = said.drain.map(|_| true).or(said.cordoned).unwrap_or(self.card.cordoned);
        let emptied = said.drain.map(|drain| Emptied {
            until: WallTime(now.wall.0.saturating_add(drain.deadline_ms)),
            leaves_files: drain.leaves_files,
            moves_volumes: drain.moves_volumes,
        });
        let emptied = emptied.or(self.card.emptied).filter(|_| cordoned);
        let mut card = NodeCard { labels, pools, cordoned, emptied, ..self.card.clone() };
        card.notes.hear(said, note.unwrap_or(card.notes.latest().saturating_add(SAID_DIRECTLY)));
        let is_news = card != self.card;
        self.card = card;
        self.published = None;
        Ok(is_news)
    }

    /// Casts or withdraws this node's vote on a job's witness panel.
    pub(crate) fn set_vote(&mut self, job: JobId, vote: Option<Vote>) {
        match vote {
            Some(vote) => self.card.votes.insert(job, vote),
            None => self.card.votes.remove(&job),
        };
    }
}

/// A card's labels and pools once that is said, or why they cannot be so.
pub(super) fn described(card: &NodeCard, said: &Description) -> Result<(Labels, Pools), String> {
    let labels = changed(&card.labels, said.labels.clone());
    let pools = changed(&card.pools, said.pools.clone());
    if pools.len() > POOLS_MAX {
        return Err(format!("a node has at most {POOLS_MAX} named resources"));
    }
    labels::flaw(&labels).map_or(Ok((labels, pools)), Err)
}

/// With what is said now; a name without a value is said no more.
fn changed<K: Ord + Clone, V: Clone>(
    before: &BTreeMap<K, V>,
    said: BTreeMap<K, Option<V>>,
) -> BTreeMap<K, V> {
    let mut all = before.clone();
    for (name, value) in said {
        match value {
            Some(value) => all.insert(name, value),
            None => all.remove(&name),
        };
    }
    all
}
