//! What a volume keeps in memory, and how its writer and links follow its machine. Nothing here waits.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Weak};

use gossip_core::id::NodeId;
use gossip_core::mirror::Damage;
use mirror_core::{Machine, Millis, Position, Presence, TiebreakerUse};

use super::asking::Asking;
use super::pace::Pace;
use super::space::Space;
use super::voter::Voter;
use crate::host::Socket;
use crate::link::{Handle, Link};
use crate::source::Source;
use crate::storage::copy::Summary;
use crate::storage::snapshot::Snapshot;
use crate::{Goal, LinkStatus, Record, Term, VolumeStatus};

const REPAIRS_KEPT_S: u64 = 30 * 24 * 3600;

pub(super) struct State {
    pub(super) voter: Voter,
    /// Set while this node has a copy.
    pub(super) summary: Option<Summary>,
    pub(super) space: Space,
    pub(super) conflicts: u64,
    /// The scrubs that are running or requested.
    pub(super) scrubs: u8,
    pub(super) snapshot: Weak<Snapshot>,
    /// The number of the writer that is not fenced.
    pub(super) writer: u64,
    /// On a replica, the primary's stream.
    stream: Option<((NodeId, Term), Arc<dyn Socket>)>,
    /// The rest is for a primary.
    term: Option<Term>,
    pub(super) source: Option<Arc<Source>>,
    pub(super) links: BTreeMap<NodeId, Arc<Handle>>,
    pub(super) export: Option<u64>,
    /// The last flush that a saved record has released.
    pub(super) released: u64,
    /// The image's size, and for a sparse one the space that the data takes.
    pub(super) wanted: (u64, Option<u64>),
    pub(super) pace: Pace,
    pub(super) asking: Asking,
    /// What an export's waiters last saw, with the end of the lease.
    signalled: (u64, Option<u64>, Option<Millis>),
}

impl State {
    pub(super) fn new(voter: Voter) -> Self {
        Self {
            voter,
            summary: None,
            space: Space::default(),
            conflicts: 0,
            scrubs: 0,
            snapshot: Weak::new(),
            writer: 0,
            stream: None,
            term: None,
            source: None,
            links: BTreeMap::new(),
            export: None,
            released: 0,
            wanted: (0, None),
            pace: Pace::default(),
            asking: Asking::default(),
            signalled: (0, None, None),
        }
    }

    pub(super) fn machine(&self) -> &Machine<NodeId> {
        &self.voter.machine
    }

    pub(super) fn may_serve(&self, now: Millis) -> bool {
        self.source.is_some() && self.machine().may_serve(now)
    }

    /// Ends the source or the stream.
    pub(super) fn fence(&mut self) {
        std::mem::take(&mut self.links).values().for_each(|link| link.disconnect());
        self.stream.take().iter().for_each(|(_, socket)| socket.close());
        self.pace = Pace::default();
        (self.writer, self.source, self.export, self.released) = (self.writer + 1, None, None, 0);
    }

    /// Returns the number of the stream's writer.
    pub(super) fn admit(
        &mut self,
        primary: (NodeId, Term),
        socket: Arc<dyn Socket>,
    ) -> io::Result<u64> {
        if !self.machine().accepts(primary.0, primary.1) {
            return Err(io::Error::other("its copy has diverged, or it has another record"));
        }
        self.fence();
        self.stream = Some((primary, socket));
        Ok(self.writer)
    }

    /// Returns the links to start.
    pub(super) fn follow(&mut self, now: Millis) -> Vec<Link> {
        let machine = self.machine();
        let term = machine.tenure().and(machine.record()).map(Record::term);
        let is_refused =
            self.stream.as_ref().is_some_and(|((node, term), _)| !machine.accepts(*node, *term));
        if std::mem::replace(&mut self.term, term) != term || is_refused {
            self.fence();
        }
        let (machine, mut new) = (&self.voter.machine, Vec::new());
        let (Some(source), Some(tenure), Some(record)) =
            (&self.source, machine.tenure(), machine.record())
        else {
            return new;
        };
        if self.voter.is_durable() {
            self.released = tenure.released();
        }
        let dropped =
            self.links.iter().filter(|(node, link)| link.is_attached() && !tenure.has_link(**node));
        dropped.for_each(|(_, link)| link.disconnect());
        for node in record.holders.iter().copied().filter(|node| *node != record.primary) {
            if !self.links.contains_key(&node) && machine.may_serve(now) {
                let handle = Arc::clone(self.links.entry(node).or_default());
                new.push(Link { source: Arc::clone(source), node, handle });
            }
        }
        new
    }

    /// Whether an export's waiters should look again.
    pub(super) fn take_change(&mut self, now: Millis) -> bool {
        let lease =
            self.machine().tenure().filter(|_| self.may_serve(now)).map(|own| own.lease_until());
        let current = (self.released, self.export, lease);
        std::mem::replace(&mut self.signalled, current) != current
    }

    /// The term, position and run of the source that should be started.
    pub(super) fn due_source(&self) -> Option<(Term, Position, u64)> {
        let is_due = self.source.is_none() && self.voter.is_durable();
        let start = self.machine().tenure().filter(|_| is_due)?.start()?;
        Some((self.term?, start, self.machine().stored().lineage.run_of(u64::MAX)?))
    }

    /// A backup may still be reading it.
    pub(super) fn has_surplus_copy(&self) -> bool {
        self.summary.is_some()
            && self.voter.is_durable()
            && self.machine().is_surplus()
            && self.snapshot.strong_count() == 0
    }

    pub(super) fn handover_goal(&self) -> Option<Goal> {
        let (tenure, record) = self.machine().tenure().zip(self.machine().record())?;
        let staying =
            self.machine().peers().iter().filter(|(_, peer)| peer.presence == Presence::Staying);
        let primary = staying
            .map(|(node, _)| *node)
            .find(|node| record.in_sync.contains_key(node) && tenure.is_current(*node))?;
        let voters = record.voters.keys().copied().filter(|_| record.voters.len() > 2).collect();
        let tiebreaker = record.tiebreaker.map_or(TiebreakerUse::Unused, |_| TiebreakerUse::Wanted);
        Some(Goal {
            primary,
            holders: record.holders.clone(),
            voters,
            tiebreaker,
            min_copies: record.min_copies,
        })
    }

    pub(super) fn recent_repairs(&self, unix_seconds: u64) -> u64 {
        let (count, last) = self.voter.header.repairs;
        if unix_seconds.abs_diff(last) < REPAIRS_KEPT_S { count } else { 0 }
    }

    pub(super) fn status(&self, now: Millis, unix_seconds: u64) -> VolumeStatus {
        let (machine, summary) = (self.machine(), self.summary.unwrap_or_default());
        let link = |(node, link): (&NodeId, &Arc<Handle>)| {
            let is_current = machine.tenure().is_some_and(|tenure| tenure.is_current(*node));
            (*node, LinkStatus { is_current, ..link.status() })
        };
        let silence =
            machine.peers().iter().map(|(node, peer)| (*node, now.saturating_sub(peer.heard)));
        VolumeStatus {
            record: machine.record().cloned(),
            size: self.summary.map(|summary| summary.size),
            is_in_sync: machine.is_in_sync(),
            is_diverged: machine.stored().is_diverged,
            is_incomplete: summary.is_incomplete,
            may_serve: self.may_serve(now),
            is_exported: self.export.is_some(),
            is_scrubbing: self.scrubs > 0,
            is_needed: machine.is_needed(now),
            damage: Damage {
                damaged_blocks: summary.damaged,
                repaired_blocks: self.recent_repairs(unix_seconds),
                conflicting_blocks: self.conflicts,
            },
            slow: self.pace.slow(now),
            limit: None,
            checkpoints: Vec::new(),
            tiebreaker_error: None,
            silence: silence.collect(),
            links: self.links.iter().map(link).collect(),
            error: self.voter.is_hung.then(|| "its disk does not respond".to_owned()),
        }
    }
}
