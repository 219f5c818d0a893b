//! What a node needs to know of itself once its journal is damaged.
//!
//!     members ◀── who this node is, and where some others are ── journal
//!     a journal that cannot be read ─▶ journal.damaged, and an empty one in its place
//!
//! All that a member wrote lies on the others' disks, too. So a node whose journal does not
//! open asks them: it begins with an empty one, hears what its own logs said, and starts once
//! more, as it does where its disk is an older copy. A node that knows of nobody else keeps what
//! it has, for nobody else could tell.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use gossip_core::codec;
use gossip_core::fact::Update;
use gossip_core::id::NodeId;
use gossip_core::log::LogId;

use crate::store::journal::{Membership, tail};

/// The file's name within the data directory.
pub(crate) const FILE: &str = "members";

/// Where a damaged journal is put; an earlier one there is replaced.
const DAMAGED: &str = "journal.damaged";

/// So many others are enough to find all.
const OTHERS_MAX: usize = 8;

/// The damaged journal in `data` that was put aside, if there is one.
pub fn damaged_journal(data: &Path) -> Option<PathBuf> {
    Some(data.join(DAMAGED)).filter(|path| path.exists())
}

/// What is kept beside the journal.
#[derive(Debug)]
pub(crate) struct Rescue {
    data: PathBuf,
    node: NodeId,
    membership: Option<Membership>,
    others: BTreeMap<NodeId, Vec<String>>,
}

impl Rescue {
    pub(crate) fn new(data: &Path, node: NodeId, membership: Option<Membership>) -> Self {
        Self { data: data.to_owned(), node, membership, others: BTreeMap::new() }
    }

    /// This node's membership, as its journal has it.
    pub(crate) fn belong(&mut self, membership: Membership) {
        self.membership = Some(membership);
    }

    /// Others listen there. Written only where that is news, and never needed while the journal
    /// is sound: a failure is no reason to stop.
    pub(crate) fn note(&mut self, updates: &[(LogId, Update)]) {
        let mut is_news = false;
        for (LogId { node, .. }, update) in updates {
            let (Update::Opened { card, .. } | Update::Card(card)) = update else { continue };
            let (node, addresses) = (*node, &card.addresses);
            let is_known = self.others.contains_key(&node);
            let is_wanted = node != self.node && (is_known || self.others.len() < OTHERS_MAX);
            if is_wanted && !addresses.is_empty() && self.others.get(&node) != Some(addresses) {
                self.others.insert(node, addresses.clone());
                is_news = true;
            }
        }
        if is_news && let Err(error) = self.write() {
            tracing::warn!(%error, "cannot note where other members are");
        }
    }

    fn write(&self) -> io::Result<()> {
        let Some(membership) = &self.membership else { return Ok(()) };
        let bootstrap = self.others.values().flatten().cloned().collect();
        let noted = Membership { bootstrap, ..membership.clone() };
        let bytes = codec::to_cbor(&noted).map_err(io::Error::other)?;
        let (path, draft) = (self.data.join(FILE), self.data.join(format!("{FILE}.draft")));
        if fs::read(&path).is_ok_and(|there| there == bytes) {
            return Ok(());
        }
        let mut file = File::create(&draft)?;
        file.write_all(&bytes)?;
        file.sync_all()?;
        fs::rename(draft, path)
    }
}

/// Keeps the damaged journal at `path` under another name as well, if others can tell what
/// `node` wrote; answers how it belongs to them. So there is a journal at any time: without one
/// this host would seem to belong to no cluster.
pub(crate) fn keep_aside(
    data: &Path,
    path: &Path,
    node: &NodeId,
) -> io::Result<Option<Membership>> {
    let Ok(bytes) = fs::read(data.join(FILE)) else { return Ok(None) };
    let noted = codec::from_cbor::<Membership>(&bytes).ok();
    let Some(membership) = noted.filter(|it| it.chain.verify(&it.cluster, node).is_ok()) else {
        return Ok(None);
    };
    let aside = data.join(DAMAGED);
    match fs::remove_file(&aside) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => fs::hard_link(path, aside)?,
    }
    // A copy, for the next journal writes over it.
    let _may_be_missing = fs::copy(data.join(tail::FILE), data.join(format!("{DAMAGED}.tail")));
    Ok(Some(membership))
}
