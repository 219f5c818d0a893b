//! The scribe: the one thread that writes the journal and what follows from it.
//!
//!     orders ─▶ check, learn ─▶ one commit for all that waited ─▶ reports
//!
//! Slow disks and hostile documents are met here, away from the loop that
//! talks to peers. Nothing is reported, answered or sent on before the commit
//! that holds it has returned. A commit that fails ends the thread, because
//! what the disk holds is not known any more; one that found no room is made
//! again until there is some (`disk_full`).

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Instant;

use bytes::Bytes;
use gossip_core::fact::{Record, Update};
use gossip_core::grant::Chain;
use gossip_core::id::{ClusterId, JobId, NodeId, Signature};
use gossip_core::invite::Invitation;
use gossip_core::log::{Batch, Coverage, LogId};
use gossip_core::moment::WallTime;
use gossip_core::removal::Removal;
use gossip_core::room::Room;
use gossip_core::sign::Key;
use gossip_core::wire::gate::Refusal;
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};

use crate::admission::members::{Notice, Ruling};
use crate::api::{Entry, Failure, Flawed, Invited};
use crate::replication::log_state::{Knowledge, News};
use crate::replication::receipts::Confirmed;
use crate::replication::sync::Pending;
use crate::store::journal::{Journal, Writes};
use crate::store::journal_error::JournalError;

mod checkpoint;
mod checkpoint_gaps;
mod deferred_reports;
mod disk_full;
mod draft;
mod fast_path;
mod group_commit;
mod orders;
mod removals;
mod tombstones;

pub(crate) use fast_path::{Shortcut, Untold};

/// Orders that wait; the agent's appends are told `Busy` beyond it.
pub(crate) const ORDERS_MAX: usize = 1024;

/// Reports that wait for the loop.
pub(crate) const REPORTS_MAX: usize = 64;

/// The most orders and bytes of one commit.
const ROUND_ORDERS_MAX: usize = 256;
const ROUND_BYTES_MAX: usize = 8 * 1024 * 1024;

/// What the scribe is asked to do.
#[derive(Debug)]
pub(crate) enum Order {
    /// Append to this start's log.
    Append { ticket: u64, entries: Vec<Entry> },
    /// Take what a peer sent; signatures hold already.
    Take { from: NodeId, batches: Vec<Batch>, permit: OwnedSemaphorePermit },
    /// Admit `joiner`, if the invitation allows it.
    Redeem {
        invitation: Box<Invitation>,
        proof: Signature,
        joiner: NodeId,
        now: WallTime,
        answer: oneshot::Sender<Result<Chain, Refusal>>,
    },
    /// Say that an invitation was made, or take one back; answered once that is on the disk,
    /// or with `false`.
    Note { record: Box<Record>, answer: oneshot::Sender<bool> },
    /// All invitations that are known here.
    Invitations(oneshot::Sender<Vec<Invited>>),
    /// Whom a member admitted, nodes and operators, as far as known here.
    AdmittedBy { member: NodeId, answer: oneshot::Sender<Vec<NodeId>> },
    /// Take removals, whose signatures hold, where they are news.
    Heed { removals: Vec<Removal>, answer: Option<oneshot::Sender<bool>> },
    /// All that is on the disk now; no answer where it cannot be had.
    Snapshot(oneshot::Sender<redb::ReadTransaction>),
    /// Read what a peer wants.
    Read { to: NodeId, wants: Vec<(LogId, u64)> },
    /// End, after everything before this.
    Stop,
}

/// What the scribe did.
#[derive(Debug)]
#[allow(clippy::large_enum_variant, reason = "nearly all are commits, and none is kept")]
pub(crate) enum Report {
    Committed(Committed),
    /// A frame of records for that peer; `None` where nothing is to be had.
    Chunk {
        to: NodeId,
        frame: Option<Bytes>,
    },
    /// The room on the disk is another now.
    Room(Room),
    Failed(Failure),
}

/// What one commit put on the disk.
#[derive(Debug, Default)]
pub(crate) struct Committed {
    pub(crate) updates: Vec<(LogId, Update)>,
    /// Fresh batches: who sent them, `None` for this node's own.
    pub(crate) fresh: Vec<(Option<NodeId>, Batch)>,
    /// Logs that were offered again.
    pub(crate) known: Vec<LogId>,
    /// What is not whole yet after it; `None` where nothing was committed.
    pub(crate) pending: Option<Pending>,
    /// Appends, and the number after their last record; or why nothing of them was written.
    pub(crate) appends: Vec<(u64, Result<u64, String>)>,
    /// What was refused whole.
    pub(crate) rejected: Vec<(NodeId, String)>,
    /// Records that are in their log, and do not count.
    pub(crate) flawed: Vec<Flawed>,
    /// Logs that are not to be pulled again for a while.
    pub(crate) refused: Vec<LogId>,
    /// Who sent records, and of which logs they were the next ones wanted, or known already.
    pub(crate) done: Vec<(NodeId, Vec<LogId>)>,
    /// Whose earlier logs need not be kept any more, and which.
    pub(crate) covered: Vec<(NodeId, Coverage)>,
    /// Who is kept out from now on, where that changed.
    pub(crate) ruling: Option<Arc<Ruling>>,
    /// There is a later log of this node's key than this start's, which so says nothing.
    pub(crate) is_outrun: bool,
    /// The agent has yet to hear of its updates and appends.
    pub(crate) untold: Option<Untold>,
}

/// Who writes.
#[derive(Clone, Debug)]
pub(crate) struct Author {
    pub(crate) key: Key,
    pub(crate) cluster: ClusterId,
    pub(crate) chain: Chain,
    pub(crate) log: LogId,
}

#[derive(Debug)]
pub(crate) struct Scribe {
    author: Author,
    journal: Journal,
    knowledge: Knowledge,
    /// The greatest start counter of this node's key that was seen.
    start: u64,
    /// The ruling that was told last, and where.
    told: Arc<Ruling>,
    notice: Notice,
    /// What was told of the disk last.
    room: Room,
    tries: disk_full::Tries,
    crowd: group_commit::Crowd,
    held: deferred_reports::Held,
    leaps: checkpoint_gaps::Leaps,
    /// Orders that wait behind a round which found no room.
    put_off: VecDeque<Order>,
    /// Jobs that were removed a while ago, before the last checkpoint, or before this start: whoever
    /// asked for that has had its answer.
    removed: BTreeSet<JobId>,
    /// All that were removed by some moment since.
    ageing: (Instant, BTreeSet<JobId>),
    tombstones: tombstones::Retention,
}

/// One commit in the making.
#[derive(Debug, Default)]
struct Round {
    /// Records of this node that are to be signed.
    own: Vec<Vec<u8>>,
    writes: Writes,
    /// Who sent each of the batches to write; `None` for this node's own.
    sources: Vec<Option<NodeId>>,
    news: News,
    committed: Committed,
    admitted: Vec<(oneshot::Sender<Result<Chain, Refusal>>, Chain)>,
    noted: Vec<oneshot::Sender<bool>>,
    chunks: Vec<(NodeId, Option<Bytes>)>,
    permits: Vec<OwnedSemaphorePermit>,
    orders: usize,
    bytes: usize,
    stop: bool,
}

impl Round {
    /// What was rejected is written down as well, and what checkpoints cover goes.
    fn note(&mut self) {
        self.writes.dropped = std::mem::take(&mut self.news.dropped);
        self.committed.covered = std::mem::take(&mut self.news.covered);
        for (log, number, reason) in self.news.rejected.drain(..) {
            self.committed.flawed.push(Flawed::new(&log, number, &reason));
            self.writes.rejected.push((log, number, reason));
        }
    }
}

impl Scribe {
    pub(crate) fn new(
        author: Author,
        journal: Journal,
        knowledge: Knowledge,
        notice: Notice,
        tombstones: usize,
    ) -> Self {
        let (start, told) = (author.log.start, Arc::clone(knowledge.members().ruling()));
        notice.post(&told);
        let (room, tries) = (Room::Enough, disk_full::Tries::new(Instant::now()));
        let (put_off, crowd) = (VecDeque::new(), group_commit::Crowd::default());
        let removed = knowledge.documents().removed();
        Self {
            author,
            journal,
            knowledge,
            start,
            told,
            notice,
            room,
            tries,
            crowd,
            held: deferred_reports::Held::default(),
            leaps: checkpoint_gaps::Leaps::default(),
            put_off,
            removed,
            tombstones: tombstones::Retention::new(tombstones),
            ageing: (Instant::now(), BTreeSet::new()),
        }
    }

    /// Where the loop records how much of this start's log each member has.
    pub(crate) fn confirmed(&self) -> Confirmed {
        self.tombstones.confirmed.clone()
    }

    /// Starts the thread; it ends at `Stop`, at a failure, or when nobody can order any more.
    pub(crate) fn spawn(
        self,
        orders: mpsc::Receiver<Order>,
        reports: mpsc::Sender<Report>,
        agent: Shortcut,
    ) -> std::io::Result<JoinHandle<()>> {
        thread::Builder::new()
            .name("scribe".into())
            .spawn(move || self.run(orders, &reports, &agent))
    }

    fn run(
        mut self,
        mut orders: mpsc::Receiver<Order>,
        reports: &mpsc::Sender<Report>,
        agent: &Shortcut,
    ) {
        if let Err(error) = self.work(&mut orders, reports, agent) {
            self.held.release(reports);
            let reason = describe(&error);
            let _nobody_listens =
                reports.blocking_send(Report::Failed(Failure::Journal { reason }));
        }
    }

    fn work(
        &mut self,
        orders: &mut mpsc::Receiver<Order>,
        reports: &mpsc::Sender<Report>,
        agent: &Shortcut,
    ) -> Result<(), JournalError> {
        while let Some(first) = self.next_order(orders, reports) {
            let mut round = Round::default();
            self.collect(first, orders, &mut round, reports)?;
            round.note();
            let begun = Instant::now();
            if !round.writes.is_empty() && !self.commit(&mut round, orders, reports)? {
                return Ok(());
            }
            let took = begun.elapsed();
            self.crowd.note(round.orders, took);
            let stop = round.stop;
            self.journal.note_cards(&round.news.updates);
            round.committed.updates = std::mem::take(&mut round.news.updates);
            agent.tell(&mut round.committed);
            self.sign(&mut round.writes)?;
            let next = (!stop && !orders.is_empty()).then(|| Instant::now() + took);
            self.tell(round, next, reports);
            if stop {
                return Ok(());
            }
        }
        Ok(())
    }

    /// Handles `first` and what waits behind it.
    fn collect(
        &mut self,
        first: Order,
        orders: &mut mpsc::Receiver<Order>,
        round: &mut Round,
        reports: &mpsc::Sender<Report>,
    ) -> Result<(), JournalError> {
        if !matches!(first, Order::Stop) {
            self.lighten(round, reports)?;
        }
        let begun = Instant::now();
        let mut next = Some(first);
        while let Some(order) = next {
            if !matches!(order, Order::Append { .. }) {
                self.held.release(reports);
            }
            round.orders += 1;
            self.handle(order, round)?;
            let is_full = round.orders >= ROUND_ORDERS_MAX || round.bytes >= ROUND_BYTES_MAX;
            let may_grow = !round.stop && !is_full;
            next = if may_grow { self.another_order(orders, round.orders, begun) } else { None };
        }
        self.bury_unsaid(round);
        self.bundle(round);
        Ok(())
    }

    /// One more for a round of so many that `begun` then: it waits already, or is worth waiting for.
    fn another_order(
        &mut self,
        orders: &mut mpsc::Receiver<Order>,
        so_far: usize,
        begun: Instant,
    ) -> Option<Order> {
        loop {
            let waiting = self.waiting_order(orders).ok();
            if waiting.is_some() || !self.crowd.waits(so_far, begun) {
                return waiting;
            }
        }
    }

    fn handle(&mut self, order: Order, round: &mut Round) -> Result<(), JournalError> {
        match order {
            Order::Append { ticket, entries } => self.append(ticket, entries, round),
            Order::Take { batches, .. } if !self.takes() => {
                round.committed.refused.extend(batches.iter().map(|batch| batch.log));
            }
            Order::Take { from, batches, permit } => {
                let mut fitting = Vec::new();
                for batch in batches {
                    fitting.extend(self.take(from, batch, round));
                }
                round.committed.done.push((from, fitting));
                round.permits.push(permit);
            }
            Order::Redeem { invitation, proof, joiner, now, answer } => {
                match self.redeem(&invitation, &proof, joiner, now, round) {
                    Ok(chain) => round.admitted.push((answer, chain)),
                    Err(refusal) => {
                        let _joiner_is_gone = answer.send(Err(refusal));
                    }
                }
            }
            Order::Note { record, answer } => {
                if self.note_invitation(*record, round) {
                    round.noted.push(answer);
                } else {
                    let _asker_is_gone = answer.send(false);
                }
            }
            Order::Invitations(answer) => {
                let _asker_is_gone = answer.send(self.invited());
            }
            Order::AdmittedBy { member, answer } => {
                let _asker_is_gone = answer.send(self.admitted_by(&member));
            }
            Order::Snapshot(answer) => self.show(answer)?,
            Order::Heed { removals, answer } => {
                self.heed(removals, round);
                round.noted.extend(answer);
            }
            Order::Read { to, wants } => {
                let frame = self.chunk(&wants)?;
                round.chunks.push((to, frame));
            }
            Order::Stop => round.stop = true,
        }
        Ok(())
    }

    /// Tells what is on the disk now; `next` is as for [`deferred_reports::Held::tell`].
    fn tell(&mut self, round: Round, next: Option<Instant>, reports: &mpsc::Sender<Report>) {
        let Round { writes, sources, mut committed, admitted, noted, .. } = round;
        let (chunks, permits) = (round.chunks, round.permits);
        committed.fresh = sources.into_iter().zip(writes.batches).collect();
        let (waiting, leaps) = (self.knowledge.first_waiting(), self.leaps.ends());
        committed.pending = Some(Pending { waiting, leaps });
        drop(permits);
        let ruling = self.knowledge.members().ruling();
        if !Arc::ptr_eq(ruling, &self.told) {
            self.told = Arc::clone(ruling);
            self.notice.post(ruling);
            committed.ruling = Some(Arc::clone(ruling));
        }
        for (answer, chain) in admitted {
            let _joiner_is_gone = answer.send(Ok(chain));
        }
        for answer in noted {
            let _asker_is_gone = answer.send(true);
        }
        for (to, frame) in chunks {
            let _ended = reports.blocking_send(Report::Chunk { to, frame });
        }
        self.held.tell(committed, next, reports);
    }

    fn invited(&self) -> Vec<Invited> {
        let all = self.knowledge.invitations().all();
        let ruling = self.knowledge.members().ruling();
        all.map(|(id, known)| Invited {
            id: *id,
            invitation: known.invitation.clone(),
            redeemed: known.redeemed.iter().copied().collect(),
            revoked: known.revoked,
            is_void: known.invitation.as_ref().is_some_and(|it| ruling.out.contains(&it.issuer)),
        })
        .collect()
    }

    fn admitted_by(&self, member: &NodeId) -> Vec<NodeId> {
        let members = self.knowledge.members();
        let invited = self.knowledge.invitations().admitted_by(member);
        let mut all: Vec<_> = members.granted_by(member).chain(invited).collect();
        all.retain(|node| members.ruling().removals.of(node).is_none());
        all.sort_unstable();
        all.dedup();
        all
    }

    fn show(&mut self, answer: oneshot::Sender<redb::ReadTransaction>) -> Result<(), JournalError> {
        match self.journal.snapshot() {
            Err(error @ JournalError::Full { .. }) => {
                tracing::warn!(why = describe(&error), "the journal cannot be copied");
            }
            snapshot => drop(answer.send(snapshot?)),
        }
        Ok(())
    }

    fn next(&self) -> u64 {
        self.knowledge.next_of(&self.author.log)
    }
}

fn describe(error: &JournalError) -> String {
    match std::error::Error::source(error) {
        Some(source) => format!("{error}: {source}"),
        None => error.to_string(),
    }
}

#[cfg(test)]
mod tests;
