//! What members say of each other's lives: signed, small, and about one start of one node.
//!
//! An accusation counts for one *round*. Whoever is accused opens the next one by
//! saying that it lives, and all that was said before is void: no clocks are
//! compared, and an accusation that comes late harms nobody.

use serde::{Deserialize, Serialize};

use crate::codec;
use crate::id::{ClusterId, NodeId, Signature};
use crate::replica::log::LogId;
use crate::sign::{Domain, Key, verifies};

/// The largest statement on the wire, its signature included.
pub const STATEMENT_BYTES_MAX: usize = 512;

/// What is said.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Word {
    /// "I live": by the node itself, and opens a round.
    Alive,
    /// Nothing was heard of it for too long.
    Silent,
    /// Its agent ended: the watch was closed, and nobody listens there any more.
    Ended,
}

/// One statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Statement {
    /// Which start of which node, as the log of that start is named.
    pub about: LogId,
    /// For which round.
    pub round: u64,
    /// What.
    pub word: Word,
}

#[derive(Serialize, Deserialize)]
struct Envelope {
    by: NodeId,
    statement: ciborium::Value,
    signature: Signature,
}

/// A statement with its author, as it came: relayed as it is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Signed {
    /// Who says it.
    pub by: NodeId,
    /// What is said.
    pub statement: Statement,
    bytes: Vec<u8>,
}

impl Signed {
    /// Signs a statement; `None` if it cannot be encoded.
    pub fn seal(key: &Key, cluster: &ClusterId, statement: Statement) -> Option<Self> {
        let body = codec::to_cbor(&statement).ok()?;
        let signature = key.sign(Domain::Watch, cluster, &body);
        let by = key.id();
        let envelope = Envelope { by, statement: ciborium::Value::Bytes(body), signature };
        Some(Self { by, statement, bytes: codec::to_cbor(&envelope).ok()? })
    }

    /// Reads what a peer brought, and believes nothing of it yet: see [`Signed::holds`]. `None`
    /// for nonsense, and for words that only newer versions know.
    pub fn read(bytes: &[u8]) -> Option<Self> {
        if bytes.len() > STATEMENT_BYTES_MAX {
            return None;
        }
        let envelope: Envelope = codec::from_cbor(bytes).ok()?;
        let statement = codec::from_cbor(envelope.statement.as_bytes()?).ok()?;
        Some(Self { by: envelope.by, statement, bytes: bytes.to_vec() })
    }

    /// Whether its author signed it for this cluster.
    pub fn holds(&self, cluster: &ClusterId) -> bool {
        let envelope: Result<Envelope, _> = codec::from_cbor(&self.bytes);
        envelope.is_ok_and(|it| {
            it.statement
                .as_bytes()
                .is_some_and(|body| verifies(&it.by, Domain::Watch, cluster, body, &it.signature))
        })
    }

    /// As it travels.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_statement_holds_for_its_author_and_cluster_only_and_fits_its_bound() {
        let (key, cluster) = (Key::from_seed([1; 32]), ClusterId::new([3; 32]));
        let about = LogId { node: NodeId::new([2; 32]), start: u64::MAX, nonce: u64::MAX };
        let statement = Statement { about, round: u64::MAX, word: Word::Silent };
        let signed = Signed::seal(&key, &cluster, statement).expect("seals");
        assert!(signed.bytes().len() < STATEMENT_BYTES_MAX, "{}", signed.bytes().len());
        let read = Signed::read(signed.bytes()).expect("reads");
        assert_eq!(read, signed);
        assert!(read.holds(&cluster) && !read.holds(&ClusterId::new([4; 32])));
        let mut forged = signed.bytes().to_vec();
        let last = forged.len() - 1;
        forged[last] ^= 1;
        assert!(!Signed::read(&forged).is_some_and(|forged| forged.holds(&cluster)));
        assert_eq!(Signed::read(&forged[..last]), None);
        assert_eq!(Signed::read(&[0; STATEMENT_BYTES_MAX + 1]), None);
    }
}
