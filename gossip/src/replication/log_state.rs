//! What follows from the logs held here: members, redemptions, documents.
//!
//! Fed with verified batches in each log's order, from peers, from this node
//! and from the journal alike, so a restart knows what it knew before. A log
//! counts only if its first record proves that its writer is a member; a
//! record that does not hold is skipped and named, and nothing else suffers.

use std::cell::RefCell;

use gossip_core::fact::{Claim, NodeCard, Outcome, Record, Update};
use gossip_core::grant::{Chain, Role};
use gossip_core::id::{ClusterId, JobId, NodeId};
use gossip_core::invite::Invitation;
use gossip_core::labels::{NODE_LABEL_BYTES_MAX, NODE_LABELS_MAX};
use gossip_core::log::{BATCH_BYTES_MAX, Batch, Coverage, LogId, Vector, next_of};
use gossip_core::object::{Body, ObjectChange, ObjectUpdate};
use gossip_core::slot::{COUNTER_MAX, ClaimRank};
use gossip_core::spec::{BadSpec, JobSpec};

use crate::admission::invitations::Invitations;
use crate::admission::members::Members;
use crate::replication::crash_guard::Suspects;
use crate::replication::document::{Chapter, Resting};
use crate::replication::documents::{self, Documents, Offer};

mod checkpoints;
mod claims;
mod floor;
mod objects;
use checkpoints::Checkpoints;
use claims::OpenClaims;
use floor::{Floors, Origin};

/// The most addresses on a card.
const CARD_ADDRESSES_MAX: usize = 32;

/// The longest text on a card.
const CARD_TEXT_MAX: usize = 256;

/// Far more than this version lets anybody say of a node: a later one may allow more.
const CARD_LABELS_MAX: usize = 4 * NODE_LABELS_MAX;
const CARD_LABEL_MAX: usize = 4 * NODE_LABEL_BYTES_MAX;

/// What a batch brought.
#[derive(Debug, Default)]
pub(crate) struct News {
    pub(crate) updates: Vec<(LogId, Update)>,
    pub(crate) rejected: Vec<(LogId, u64, String)>,
    /// What checkpoints cover: of each log the records before that number.
    pub(crate) dropped: Vec<(LogId, u64)>,
    /// Whose earlier logs need not be kept, and which.
    pub(crate) covered: Vec<(NodeId, Coverage)>,
}

/// A record that holds, and what it says.
#[derive(Debug)]
#[allow(clippy::large_enum_variant, reason = "nearly all are updates, and none is kept")]
pub(crate) enum Meaning {
    Update(Update),
    /// A change of a job's document, in the name of that log; only the document can tell
    /// whether it holds.
    Change(Chapter, LogId, Origin, Vec<u8>),
    /// A change of an object's document.
    ObjectChange(ObjectChange),
    Redeemed {
        invitation: NodeId,
        subject: NodeId,
    },
    Invited(Invitation),
    Revoked(NodeId),
    /// All that its writer holds, and what else it begins to say again.
    Checkpoint(Box<(NodeCard, Vec<Claim>, Coverage)>),
    /// It has said again what it began with at this number.
    CheckpointEnd {
        first: u64,
        bytes: u64,
    },
    /// Only newer versions know what it says: they read it again.
    Newer,
}

/// Whether a batch may be taken now.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Admission {
    Yes,
    /// Not before some of its author's changes that wait have found their place.
    Later,
    /// Its log is not a member's, or it is no batch that a member writes.
    No(String),
}

/// Everything derived.
#[derive(Debug)]
pub(crate) struct Knowledge {
    cluster: ClusterId,
    held: Vector,
    members: Members,
    /// The proof that verified last: it is looked at again as it is learned, and most others begin
    /// as it does.
    proven: RefCell<Option<Chain>>,
    invitations: Invitations,
    documents: Documents,
    /// The documents of objects. They are never buried, so floors do not apply to them.
    objects: Documents,
    checkpoints: Checkpoints,
    floors: Floors,
    claims: OpenClaims,
    suspects: Suspects,
}

impl Knowledge {
    pub(crate) fn new(cluster: ClusterId) -> Self {
        Self {
            suspects: Suspects::default(),
            cluster,
            held: Vector::new(),
            members: Members::default(),
            proven: RefCell::default(),
            invitations: Invitations::default(),
            documents: Documents::default(),
            objects: Documents::default(),
            checkpoints: Checkpoints::default(),
            floors: Floors::default(),
            claims: OpenClaims::default(),
        }
    }

    /// For a journal that is about to be read: all documents are there once it is
    /// [`Self::settled`].
    pub(crate) fn reading(cluster: ClusterId, mut suspects: Suspects) -> Self {
        let (documents, objects) = if suspects.is_wary() {
            (Documents::default(), Documents::default())
        } else {
            suspects.touch_many(true);
            (Documents::gathering(), Documents::gathering())
        };
        Self { documents, objects, suspects, ..Self::new(cluster) }
    }

    /// All of the journal was read.
    pub(crate) fn settled(mut self, news: &mut News) -> Self {
        for outcome in self.documents.settle().into_iter().chain(self.objects.settle()) {
            if let documents::Outcome::Refused(log, number, reason) = outcome {
                news.rejected.push((log, number, reason));
            }
        }
        let objects: Vec<_> = self.objects.intents().map(|(id, _)| *id).collect();
        objects.into_iter().for_each(|id| self.objects.pack(id));
        self.suspects.touch_many(false);
        self
    }

    pub(crate) fn held(&self) -> &Vector {
        &self.held
    }

    /// The number of the next record wanted of `log`.
    pub(crate) fn next_of(&self, log: &LogId) -> u64 {
        next_of(&self.held, self.covered(&log.node), log)
    }

    pub(crate) fn documents(&self) -> &Documents {
        &self.documents
    }

    /// Who wrote a log that proved its membership, and who was removed since.
    pub(crate) fn members(&self) -> &Members {
        &self.members
    }

    /// All invitations, as far as known here.
    pub(crate) fn invitations(&self) -> &Invitations {
        &self.invitations
    }

    /// Whether a batch that verifies may be taken, where what came of its log ends before `next`.
    pub(crate) fn admits(&self, batch: &Batch, next: u64) -> Admission {
        let no = |reason: &str| Admission::No(reason.to_owned());
        if batch.payload_bytes() > BATCH_BYTES_MAX {
            return no("the batch is too large");
        }
        // Records are dropped by whole batches only, so whoever leaves one out hides it.
        if batch.records.iter().any(Option::is_none) {
            return no("the batch lacks records");
        }
        if next != batch.first || batch.first == 0 {
            let Some(Some(first)) = batch.records.first() else {
                return no("the log is empty");
            };
            let (card, holdings) = match Record::decode(first) {
                Ok(Some(Record::Open { card, holdings })) if batch.first == 0 => (card, holdings),
                Ok(Some(Record::Checkpoint { card, holdings, .. })) => (card, holdings),
                _ => return no("the log does not open with its writer's card"),
            };
            let holds = self.check_card(&batch.log, &card).and_then(|()| check_claims(&holdings));
            if let Err(reason) = holds {
                return Admission::No(reason);
            }
        }
        if self.documents.is_overloaded(&batch.log.node)
            || self.objects.is_overloaded(&batch.log.node)
        {
            return Admission::Later;
        }
        Admission::Yes
    }

    /// Takes a batch that was admitted, or was before it was journaled.
    /// `is_rejected` tells which records were found wanting already.
    pub(crate) fn learn(
        &mut self,
        batch: &Batch,
        is_rejected: impl Fn(u64) -> bool,
        news: &mut News,
    ) {
        self.weigh(batch.log.node, batch.payload_bytes());
        for ((number, record), hash) in (batch.first..).zip(&batch.records).zip(&batch.hashes) {
            let Some(bytes) = record.as_ref().filter(|_| !is_rejected(number)) else { continue };
            let learned = if self.suspects.is_refused(hash) {
                Err("this agent crashed twice as it read it".to_owned())
            } else {
                self.suspects.touch(hash);
                match Record::decode(bytes) {
                    Ok(Some(record)) => self.learn_record(batch.log, number, record, news),
                    // Only newer versions know what it says.
                    Ok(None) => Ok(()),
                    Err(error) => Err(error.to_string()),
                }
            };
            if let Err(reason) = learned {
                let reason = format!("{reason} ({})", hash.short());
                news.rejected.push((batch.log, number, reason));
            }
        }
        self.suspects.let_go();
        self.held.insert(batch.log, batch.end());
    }

    /// Notes that so many more records of `log` are held, which were learned one by one.
    pub(crate) fn advance(&mut self, log: LogId, records: usize, bytes: usize) {
        self.weigh(log.node, bytes);
        *self.held.entry(log).or_default() += records as u64;
    }

    /// Takes one record; an error says why it does not hold, and nothing changed.
    pub(crate) fn learn_record(
        &mut self,
        log: LogId,
        number: u64,
        record: Record,
        news: &mut News,
    ) -> Result<(), String> {
        let meaning = self.read(&log, number, record)?;
        self.accept(log, number, meaning, news)
    }

    /// What record `number` of `log` says, or why it does not hold.
    pub(crate) fn read(&self, log: &LogId, number: u64, record: Record) -> Result<Meaning, String> {
        let update = match record {
            Record::Open { card, holdings } => {
                if number != 0 {
                    return Err("a log opens once".to_owned());
                }
                self.check_card(log, &card)?;
                check_claims(&holdings)?;
                Update::Opened { card, holdings }
            }
            Record::Card(card) => {
                self.check_card(log, &card)?;
                Update::Card(card)
            }
            Record::Claim(claim) => {
                check_rank(&claim.rank(log.node))?;
                Update::Claim(claim)
            }
            Record::Outcome(outcome) => {
                check_outcome(log, &outcome)?;
                Update::Outcome(outcome)
            }
            Record::Round(round) if round.is_bounded() => Update::Round(round),
            Record::Round(_) => return Err("a round of bids is too large".to_owned()),
            Record::Spec(blob) => {
                let spec = match JobSpec::from_blob(&blob) {
                    Err(BadSpec::Newer(_)) => return Ok(Meaning::Newer),
                    read => read.map_err(|error| error.to_string())?,
                };
                Update::of_spec(blob, spec)
            }
            Record::Intent { job, chapter, change } => {
                let chapter = Chapter { job, number: chapter };
                return Ok(Meaning::Change(chapter, *log, (*log, number), change));
            }
            Record::FormerIntent { job, chapter, start, nonce, origin, change } => {
                let writer = LogId { node: log.node, start, nonce };
                let origin = origin.map_or((*log, number), |[start, nonce, number]| {
                    (LogId { start, nonce, ..*log }, number)
                });
                return Ok(Meaning::Change(
                    Chapter { job, number: chapter },
                    writer,
                    origin,
                    change,
                ));
            }
            Record::Checkpoint { card, holdings, covers } => {
                self.check_card(log, &card)?;
                check_claims(&holdings)?;
                return Ok(Meaning::Checkpoint(Box::new((card, holdings, covers))));
            }
            Record::CheckpointEnd { first, bytes } => {
                return Ok(Meaning::CheckpointEnd { first, bytes });
            }
            Record::Buried(jobs) => Update::Buried(jobs),
            Record::ObjectBody(blob) => {
                let (version, body) = Body::decode(&blob).map_err(|error| error.to_string())?;
                Update::Object(body.object.id(), ObjectUpdate::Body(version, body.into()))
            }
            Record::ObjectKeys(keys) => Update::Object(keys.object, ObjectUpdate::Keys(keys)),
            Record::ObjectChange(change) => return Ok(Meaning::ObjectChange(change)),
            Record::Redeemed { invitation, subject } => {
                return Ok(Meaning::Redeemed { invitation, subject });
            }
            Record::Invited(invitation) => {
                if invitation.issuer != log.node || !invitation.is_genuine(&self.cluster) {
                    return Err("an invitation in another's name".to_owned());
                }
                return Ok(Meaning::Invited(invitation));
            }
            Record::Revoked { invitation } => return Ok(Meaning::Revoked(invitation)),
            Record::Removal(removal) => {
                removal.verify(&self.cluster).map_err(|bad| bad.to_string())?;
                Update::Removal(removal)
            }
        };
        Ok(Meaning::Update(update))
    }

    /// Takes what record `number` of `log` says; of what was read only a change may be refused.
    pub(crate) fn accept(
        &mut self,
        log: LogId,
        number: u64,
        meaning: Meaning,
        news: &mut News,
    ) -> Result<(), String> {
        self.heed_floor((log, number), &meaning, news);
        if self.is_repeated(&log, &meaning) {
            return Ok(());
        }
        match meaning {
            Meaning::Update(update) => {
                self.note_member(&log, &update);
                self.claims.apply(log, &update);
                if let Update::Buried(jobs) = &update {
                    self.documents.bury(jobs);
                }
                news.updates.push((log, update));
            }
            Meaning::Change(chapter, ..) if self.is_buried(&chapter.job) => {}
            Meaning::Change(chapter, writer, _, change) => {
                let offer = Offer { log, number, writer, chapter: chapter.number, change };
                let outcomes = self.documents.offer(chapter.job, offer);
                let taken = self.note(chapter.job, Some((log, number)), outcomes, news);
                return taken.inspect_err(|_| self.misunderstood(&log));
            }
            Meaning::ObjectChange(change) => self.change_object(log, number, change, news),
            Meaning::Checkpoint(said) => {
                let (card, holdings, covers) = *said;
                if !self.begin_checkpoint(log, number, covers) {
                    let opened = Update::Opened { card, holdings };
                    self.note_member(&log, &opened);
                    self.claims.apply(log, &opened);
                    news.updates.push((log, opened));
                }
            }
            Meaning::CheckpointEnd { first, bytes } => {
                return self.end_checkpoint(log, first..number, bytes, news);
            }
            Meaning::Redeemed { invitation, subject } => {
                self.invitations.redeemed(log.node, invitation, subject);
            }
            Meaning::Invited(invitation) => self.invitations.made(invitation),
            Meaning::Revoked(invitation) => self.invitations.revoke(invitation, log.node),
            Meaning::Newer => {}
        }
        Ok(())
    }

    fn note_member(&mut self, log: &LogId, update: &Update) {
        match update {
            Update::Opened { card, .. } | Update::Card(card) => {
                self.members.learn(*log, &card.chain);
            }
            Update::Removal(removal) => self.members.remove(removal.clone()),
            _ => {}
        }
    }

    /// Takes a document that changes of `log` were tried on, from that number on.
    pub(crate) fn adopt(
        &mut self,
        (log, number): Origin,
        chapter: Chapter,
        tried: Resting,
        news: &mut News,
    ) {
        self.floors.name(
            chapter.job,
            (log, number),
            (chapter.number == 0).then_some((log, number)),
        );
        let outcomes = self.documents.adopt(log, chapter, tried);
        if let Err(reason) = self.note(chapter.job, None, outcomes, news) {
            tracing::error!(reason, "a change that was tried is refused");
        }
    }

    /// Notes what came of changes; an error is about `this` record.
    fn note(
        &self,
        job: JobId,
        this: Option<(LogId, u64)>,
        outcomes: Vec<documents::Outcome>,
        news: &mut News,
    ) -> Result<(), String> {
        let mut result = Ok(());
        let mut by = None;
        for outcome in outcomes {
            match outcome {
                documents::Outcome::Applied(log) => by = Some(log),
                documents::Outcome::Refused(log, number, reason) if Some((log, number)) == this => {
                    result = Err(reason);
                }
                documents::Outcome::Refused(log, number, reason) => {
                    news.rejected.push((log, number, reason));
                }
            }
        }
        // However many changes fitted: the intent is told once, and whole.
        if let (Some(log), Some(intent)) = (by, self.documents.intent(&job)) {
            news.updates.push((log, Update::Intent { job, intent: intent.as_ref().clone() }));
        }
        result
    }

    fn check_card(&self, log: &LogId, card: &NodeCard) -> Result<(), String> {
        // Every start shows it again, and a journal holds many starts.
        if !self.members.showed(&log.node, &card.chain) {
            let role =
                card.chain.verify_beside(self.proven.borrow().as_ref(), &self.cluster, &log.node);
            let role = role.map_err(|bad| bad.to_string())?;
            self.proven.replace(Some(card.chain.clone()));
            if role != Role::Member {
                return Err("an operator's key writes no log".to_owned());
            }
        }
        let texts = card.addresses.iter().chain([&card.name, &card.version]);
        let mut labels = card.labels.iter().flat_map(|(name, value)| [name, value]);
        let is_sane = card.addresses.len() <= CARD_ADDRESSES_MAX
            && texts.into_iter().all(|text| text.len() <= CARD_TEXT_MAX)
            && card.labels.len() <= CARD_LABELS_MAX
            && labels.all(|text| text.len() <= CARD_LABEL_MAX);
        if is_sane { Ok(()) } else { Err("the card is too large".to_owned()) }
    }
}

fn check_rank(rank: &ClaimRank) -> Result<(), String> {
    if rank.generation.counter.max(rank.epoch.counter) > COUNTER_MAX {
        return Err("an absurd number".to_owned());
    }
    Ok(())
}

fn check_claims(claims: &[Claim]) -> Result<(), String> {
    let nobody = NodeId::new([0; NodeId::LENGTH]);
    claims.iter().try_for_each(|claim| check_rank(&claim.rank(nobody)))
}

fn check_outcome(log: &LogId, outcome: &Outcome) -> Result<(), String> {
    check_rank(&outcome.rank(log.node))
}
