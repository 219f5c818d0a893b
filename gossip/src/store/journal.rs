//! The journal: what survives this process, in a transactional store and its `tail`.
//!
//!     format, node, cluster and chain, start counter   │ meta
//!     (log, first) ─▶ batch as signed                  │ batches
//!     (log, number) ─▶ why                             │ rejected records
//!
//! Batches are kept raw, also those with a record that was rejected: they are
//! what is relayed and what everything else is derived from. What a checkpoint
//! covers goes in the commit that brings its end. A commit has
//! reached the disk when it returns. One that found no room changed nothing, and
//! may be made again; after any other failure the agent ends.
//!
//! A journal that is damaged, too new or another node's is refused and left as
//! it was, byte for byte: it is read through an overlay before it is opened. Only
//! where other members can tell what it said is a damaged one put aside (`recovery`).

mod inspect;
pub(crate) mod tail;

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions, TryLockError};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use gossip_core::codec;
use gossip_core::fact::Update;
use gossip_core::grant::Chain;
use gossip_core::id::{ClusterId, NodeId};
use gossip_core::log::{Batch, LogId};
use gossip_core::room::Room;
use gossip_core::sign::Key;
use redb::{Database, Durability, ReadableDatabase as _, ReadableTable as _, TableDefinition};
use serde::{Deserialize, Serialize};

use self::inspect::inspect;
use self::tail::{Lap, Rows, Tail};
use crate::store::disk::{Disk, RESERVE_BYTES, Reserve};
use crate::store::encoding;
use crate::store::journal_error::{Failed, JournalError};
use crate::store::recovery::{self, Rescue};
use crate::store::unsigned;

/// The format that this code writes.
pub(crate) const FORMAT: u32 = 2;

/// That of a store which needs no tail, as an agent leaves it: earlier versions read that, too.
const FORMAT_WHOLE: u32 = 1;

/// The file's name within the data directory.
pub(crate) const FILE: &str = "journal.redb";
const LOCK: &str = "lock";

/// Enough for the tree's inner pages. Batches are rarely read again, and the kernel caches them.
const CACHE_BYTES: usize = 512 * 1024;

/// The longest reason kept for a rejected record.
const REASON_CHARS_MAX: usize = 400;

pub(crate) const META: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("meta");
pub(crate) const BATCHES: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("batches");
pub(crate) const REJECTED: TableDefinition<'_, &[u8], &str> = TableDefinition::new("rejected");

/// There while nobody has said what this node wrote before its journal was damaged.
const RESCUED: &str = "rescued";

/// Which frames of the tail count; not there where none do.
const LAP: &str = "lap";

/// To which cluster this node belongs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Membership {
    pub(crate) cluster: ClusterId,
    pub(crate) chain: Chain,
    /// Where members listened when this node joined: until it has heard of their cards.
    pub(crate) bootstrap: Vec<String>,
}

/// Everything that was in the journal.
#[derive(Debug, Default)]
pub(crate) struct Contents {
    pub(crate) membership: Option<Membership>,
    pub(crate) start: u64,
    /// Ordered by log and number.
    pub(crate) batches: Vec<Batch>,
    pub(crate) rejected: BTreeMap<(LogId, u64), String>,
    /// It was damaged: what this node wrote is yet to come from others.
    pub(crate) is_rescued: bool,
}

/// What one commit changes.
#[derive(Debug, Default)]
pub(crate) struct Writes {
    pub(crate) batches: Vec<Batch>,
    pub(crate) rejected: Vec<(LogId, u64, String)>,
    /// What is not kept any more: of each log all before that number.
    pub(crate) dropped: Vec<(LogId, u64)>,
    /// The greatest start counter seen for this node's key, where it rose.
    pub(crate) start: Option<u64>,
    /// Others began to say what this node wrote before its journal was damaged.
    pub(crate) is_recalled: bool,
}

impl Writes {
    pub(crate) fn is_empty(&self) -> bool {
        self.batches.is_empty() && self.are_batches_alone()
    }

    fn rows(&self) -> Result<Rows, JournalError> {
        self.batches
            .iter()
            .map(|it| Ok((encoding::key(&it.log, it.first), encoding::encode(it)?)))
            .collect()
    }

    fn are_batches_alone(&self) -> bool {
        let Self { batches: _, rejected, dropped, start, is_recalled } = self;
        rejected.is_empty() && dropped.is_empty() && start.is_none() && !is_recalled
    }
}

/// The open journal, and the lock that keeps a second agent out.
#[derive(Debug)]
pub(crate) struct Journal {
    /// `None` while it cannot be opened again after a lack of room.
    store: Option<Database>,
    /// `None` on a test's own store.
    reserve: Option<Arc<Reserve>>,
    tail: Tail,
    path: PathBuf,
    rescue: Rescue,
    _lock: File,
}

fn builder() -> redb::Builder {
    let mut builder = redb::Builder::new();
    builder.set_cache_size(CACHE_BYTES);
    builder
}

impl Journal {
    /// Opens the journal of `node` in `data`, or makes one.
    pub(crate) fn open(data: &Path, node: NodeId) -> Result<(Self, Contents), JournalError> {
        let lock = lock(data)?;
        let path = data.join(FILE);
        if !path.try_exists().map_err(|source| JournalError::Io { path: path.clone(), source })? {
            make(&path, |transaction| begin(transaction, node))?;
        }
        let io = |source| JournalError::Io { path: data.to_owned(), source };
        let (contents, rows) = match inspect(&path, node) {
            Err(JournalError::Corrupt { path, what }) => {
                let Some(membership) = recovery::keep_aside(data, &path, &node).map_err(io)? else {
                    return Err(JournalError::Corrupt { path, what });
                };
                tracing::error!(what, "the journal is damaged: others are asked what was in it");
                make(&path, |transaction| {
                    begin(transaction, node)?;
                    belong(transaction, &membership)?;
                    transaction.open_table(META)?.insert(RESCUED, [].as_slice())?;
                    Ok(())
                })?;
                inspect(&path, node)?
            }
            found => found?,
        };
        let reserve = Some(Arc::new(Reserve::open(data).map_err(io)?));
        let tail = Tail::open(data, rows).map_err(io)?;
        let rescue = Rescue::new(data, node, contents.membership.clone());
        let mut journal = Self { store: None, reserve, tail, path, rescue, _lock: lock };
        journal.store()?;
        Ok((journal, contents))
    }

    /// Notes beside the journal where others listen.
    pub(crate) fn note_cards(&mut self, updates: &[(LogId, Update)]) {
        self.rescue.note(updates);
    }

    /// The store, opened again where a lack of room had closed it.
    fn store(&mut self) -> Result<&Database, JournalError> {
        let opened = match (self.store.take(), &self.reserve) {
            (Some(store), _) => store,
            (None, None) => return Err(Failed::Corrupt("it is closed".into()).at(&self.path)),
            (None, Some(reserve)) => {
                let disk = Disk::open(&self.path, Arc::clone(reserve))
                    .map_err(|source| JournalError::Io { path: self.path.clone(), source })?;
                let opened = builder().create_with_backend(disk);
                opened.map_err(|error| self.judge(error.into()))?
            }
        };
        Ok(self.store.insert(opened))
    }

    /// What a failure comes to: a store that found no room is closed, and can be opened again.
    fn judge(&mut self, failed: Failed) -> JournalError {
        let error = failed.at(&self.path);
        if self.reserve.as_ref().is_some_and(|reserve| reserve.ran_out()) {
            self.store = None;
            return JournalError::Full { path: self.path.clone(), source: Box::new(error) };
        }
        error
    }

    /// What the disk has for this journal.
    pub(crate) fn room(&self) -> Room {
        match self.reserve_left() {
            RESERVE_BYTES.. => Room::Enough,
            _ => Room::Reserve,
        }
    }

    /// Bytes that are set aside still.
    pub(crate) fn reserve_left(&self) -> u64 {
        self.reserve.as_ref().map_or(RESERVE_BYTES, |reserve| reserve.left())
    }

    /// The most bytes of records that one commit surely has room for: the store grows by doubling.
    pub(crate) fn commit_bytes_max(&self) -> usize {
        let free = self.reserve.as_ref().map_or(u64::MAX, |reserve| reserve.free());
        usize::try_from(free / 4).unwrap_or(usize::MAX)
    }

    /// Sets aside again what was used up, as far as there is room; whether there is any.
    pub(crate) fn refill(&self) -> bool {
        self.reserve.as_ref().is_none_or(|reserve| reserve.fill() > 0)
    }

    /// A commit of the store. It takes the tail along, which goes on with `lap`.
    fn write(
        &mut self,
        lap: Option<Lap>,
        change: impl FnOnce(&redb::WriteTransaction) -> Result<(), Failed>,
    ) -> Result<(), JournalError> {
        // Should this fail, it is not known which lap the store names.
        self.tail.end();
        let transaction = self.store()?.begin_write();
        let run = || -> Result<(), Failed> {
            let mut transaction = transaction?;
            transaction.set_durability(Durability::Immediate)?;
            insert(&transaction, &self.tail.rows)?;
            name_lap(&transaction, lap)?;
            change(&transaction)?;
            transaction.commit()?;
            Ok(())
        };
        run().map_err(|failed| self.judge(failed))?;
        self.tail.begin(lap);
        Ok(())
    }

    /// Makes this node a member.
    pub(crate) fn set_membership(&mut self, membership: &Membership) -> Result<(), JournalError> {
        self.write(None, |transaction| belong(transaction, membership))?;
        self.rescue.belong(membership.clone());
        Ok(())
    }

    /// Notes that starts up to `start` were used.
    pub(crate) fn set_start(&mut self, start: u64) -> Result<(), JournalError> {
        self.commit(&Writes { start: Some(start), ..Writes::default() })
    }

    /// Puts all of it on the disk if the tail takes it, and says so. [`Self::sign`] must follow.
    pub(crate) fn commit_ahead(&mut self, writes: &Writes) -> Result<bool, JournalError> {
        let io = |source| JournalError::Io { path: self.path.with_file_name(tail::FILE), source };
        let bytes: usize = writes.batches.iter().map(Batch::payload_bytes).sum();
        let is_for_it = writes.are_batches_alone() && bytes <= tail::FRAME_BYTES_MAX;
        Ok(is_for_it && self.tail.append(writes.rows()?).map_err(io)?)
    }

    /// Signs those of these that are `unsigned`, in the tail too.
    pub(crate) fn sign(
        &mut self,
        batches: &mut [Batch],
        key: &Key,
        cluster: &ClusterId,
    ) -> Result<(), JournalError> {
        for batch in batches {
            if unsigned::sign(batch, key, cluster)
                && let Some(row) = self.tail.rows.get_mut(&encoding::key(&batch.log, batch.first))
            {
                *row = encoding::encode(batch)?;
            }
        }
        Ok(())
    }

    /// The same of what a crash left in the tail, before anything is written.
    pub(crate) fn sign_tail(&mut self, key: &Key, cluster: &ClusterId) -> Result<(), JournalError> {
        let batches = self.tail.rows.iter().map(|(key, value)| encoding::decode(key, value));
        self.sign(&mut batches.collect::<Result<Vec<_>, _>>()?, key, cluster)
    }

    /// Puts all of it into the store, or nothing. Only [`JournalError::Full`] is not for good.
    pub(crate) fn commit(&mut self, writes: &Writes) -> Result<(), JournalError> {
        let rows = writes.rows()?;
        self.write(self.tail.new_lap(), |transaction| {
            insert(transaction, &rows)?;
            let mut table = transaction.open_table(BATCHES)?;
            let mut rejected = transaction.open_table(REJECTED)?;
            for (log, number, reason) in &writes.rejected {
                let reason: String = reason.chars().take(REASON_CHARS_MAX).collect();
                rejected.insert(encoding::key(log, *number).as_slice(), reason.as_str())?;
            }
            for (log, before) in &writes.dropped {
                let (from, to) = (encoding::key(log, 0), encoding::key(log, *before));
                table.retain_in(from.as_slice()..to.as_slice(), |_, _| false)?;
                rejected.retain_in(from.as_slice()..to.as_slice(), |_, _| false)?;
            }
            if let Some(start) = writes.start {
                let start = start.to_be_bytes();
                transaction.open_table(META)?.insert("start", start.as_slice())?;
            }
            if writes.is_recalled {
                transaction.open_table(META)?.remove(RESCUED)?;
            }
            Ok(())
        })
    }

    /// All that is committed now, for whoever reads it while this writes on.
    pub(crate) fn snapshot(&mut self) -> Result<redb::ReadTransaction, JournalError> {
        self.write(None, |_| Ok(()))?;
        let read = self.store()?.begin_read();
        read.map_err(|error| self.judge(error.into()))
    }

    /// Batches of `log` from number `first` on, at least one if there is any, up to `budget` bytes.
    pub(crate) fn read(
        &mut self,
        log: &LogId,
        first: u64,
        budget: usize,
    ) -> Result<Vec<Batch>, JournalError> {
        let transaction = self.store()?.begin_read();
        let run = || -> Result<Vec<Batch>, Failed> {
            let table = transaction?.open_table(BATCHES)?;
            let (from, to) = (encoding::key(log, first), encoding::key(log, u64::MAX));
            let mut batches = Vec::new();
            let mut bytes = 0;
            let mut takes = |key: &[u8], value: &[u8]| -> Result<bool, Failed> {
                bytes += value.len();
                let fits = batches.is_empty() || bytes <= budget;
                if fits {
                    batches.push(encoding::decode(key, value)?);
                }
                Ok(fits)
            };
            for entry in table.range(from.as_slice()..to.as_slice())? {
                let (key, value) = entry?;
                if !takes(key.value(), value.value())? {
                    break;
                }
            }
            for (key, value) in self.tail.rows.range(from..to) {
                takes(key, value)?;
            }
            Ok(batches)
        };
        run().map_err(|failed| self.judge(failed))
    }
}

impl Drop for Journal {
    fn drop(&mut self) {
        if !std::thread::panicking()
            && self.tail.end()
            && let Err(error) = self.write(None, |_| Ok(()))
        {
            tracing::debug!(%error, "the journal's tail is left to the next start");
        }
    }
}

#[cfg(test)]
impl Journal {
    /// A journal of `node` on a store of the test's own.
    pub(crate) fn on(backend: impl redb::StorageBackend, data: &Path) -> Self {
        let store = Some(builder().create_with_backend(backend).expect("a store"));
        let lock = lock(data).expect("a lock");
        let nobody = NodeId::new([0; NodeId::LENGTH]);
        let (path, rescue) = (data.join(FILE), Rescue::new(data, nobody, None));
        Self { store, reserve: None, tail: Tail::default(), path, rescue, _lock: lock }
    }
}

fn lock(data: &Path) -> Result<File, JournalError> {
    let path = data.join(LOCK);
    let io = |source| JournalError::Io { path: path.clone(), source };
    let mut options = OpenOptions::new();
    let file = options.write(true).create(true).truncate(false).mode(0o600).open(&path);
    let file = file.map_err(io)?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(JournalError::InUse { data: data.to_owned() }),
        Err(TryLockError::Error(source)) => Err(io(source)),
    }
}

/// Makes a journal in the place of whatever is at `path`, whole or not at all.
pub(crate) fn make(
    path: &Path,
    fill: impl FnOnce(&redb::WriteTransaction) -> Result<(), Failed>,
) -> Result<(), JournalError> {
    let draft = path.with_extension("draft");
    let io = |source| JournalError::Io { path: draft.clone(), source };
    let _left_by_a_crash = fs::remove_file(&draft);
    let mut options = OpenOptions::new();
    options.read(true).write(true).create_new(true).mode(0o600).open(&draft).map_err(io)?;
    let run = || -> Result<(), Failed> {
        let store = builder().create(&draft)?;
        let transaction = store.begin_write()?;
        fill(&transaction)?;
        transaction.commit()?;
        Ok(())
    };
    run().map_err(|failed| failed.at(&draft))?;
    File::open(&draft).and_then(|file| file.sync_all()).map_err(io)?;
    fs::rename(&draft, path).map_err(io)?;
    let directory = path.parent().unwrap_or(Path::new("."));
    File::open(directory).and_then(|directory| directory.sync_all()).map_err(io)
}

/// What a journal of `node` begins with.
fn begin(transaction: &redb::WriteTransaction, node: NodeId) -> Result<(), Failed> {
    name_lap(transaction, None)?;
    transaction.open_table(META)?.insert("node", node.as_bytes().as_slice())?;
    transaction.open_table(BATCHES)?;
    transaction.open_table(REJECTED)?;
    Ok(())
}

fn name_lap(transaction: &redb::WriteTransaction, lap: Option<Lap>) -> Result<(), Failed> {
    let mut meta = transaction.open_table(META)?;
    meta.insert("format", lap.map_or(FORMAT_WHOLE, |_| FORMAT).to_be_bytes().as_slice())?;
    match lap {
        Some(lap) => meta.insert(LAP, lap.as_slice())?,
        None => meta.remove(LAP)?,
    };
    Ok(())
}

fn insert(transaction: &redb::WriteTransaction, rows: &Rows) -> Result<(), Failed> {
    let mut table = transaction.open_table(BATCHES)?;
    for (key, value) in rows {
        table.insert(key.as_slice(), value.as_slice())?;
    }
    Ok(())
}

fn belong(transaction: &redb::WriteTransaction, membership: &Membership) -> Result<(), Failed> {
    let bytes = codec::to_cbor(membership)?;
    transaction.open_table(META)?.insert("membership", bytes.as_slice())?;
    Ok(())
}

#[cfg(test)]
mod tests;
