//! Encrypts object values with HPKE (RFC 9180): X25519, HKDF-SHA256 and AES-256-GCM.
//!
//! Each version has its own key pair. The value is sealed to that pair once, and the pair's private
//! key is sealed to each member, so a member adds 81 bytes whatever the size of the value.
//!
//! A sealed message is a format byte, the encapsulated key and the ciphertext. HPKE's `info` binds
//! it to its purpose and its object. The signature of the log authenticates the author.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use gossip_core::id::NodeId;
use gossip_core::object::{Blob, ObjectId};
use gossip_core::sign::{Key, x25519_public_key};
use rustls::crypto::aws_lc_rs::hpke::DH_KEM_X25519_HKDF_SHA256_AES_256 as SUITE;
use rustls::crypto::hpke::{EncapsulatedSecret, Hpke as _, HpkePrivateKey, HpkePublicKey};

const FORMAT: u8 = 1;
const ENCAPSULATED_BYTES: usize = 32;
const VALUE: &[u8] = b"starling object value 1\0";
const KEY: &[u8] = b"starling object key 1\0";

/// The cryptographic library failed.
#[derive(Debug, thiserror::Error)]
#[error("cannot encrypt the value")]
pub struct SealError(#[from] rustls::Error);

/// The key of one version of an object. It is zeroed when dropped.
pub struct ValueKey {
    object: ObjectId,
    private: HpkePrivateKey,
}

impl fmt::Debug for ValueKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ValueKey").field("object", &self.object).finish_non_exhaustive()
    }
}

impl ValueKey {
    /// Encrypts a value under a new key.
    pub fn encrypt(object: ObjectId, value: &[u8]) -> Result<(Self, Blob), SealError> {
        let (public, private) = SUITE.generate_key_pair()?;
        Ok((Self { object, private }, seal(VALUE, object, value, &public)?))
    }

    /// Decrypts a value with the first of `sealed_keys` that fits both it and `node`.
    pub fn decrypt(
        object: ObjectId,
        ciphertext: &Blob,
        node: &Key,
        sealed_keys: &BTreeSet<Blob>,
    ) -> Option<(Self, Vec<u8>)> {
        let own = HpkePrivateKey::from(node.x25519_private_key().to_vec());
        sealed_keys.iter().find_map(|sealed| {
            let private = HpkePrivateKey::from(open(KEY, object, sealed, &own)?);
            let value = open(VALUE, object, ciphertext, &private)?;
            Some((Self { object, private }, value))
        })
    }

    /// Seals this key for each member.
    pub fn seal_for(
        &self,
        members: &BTreeSet<NodeId>,
    ) -> Result<BTreeMap<NodeId, Blob>, SealError> {
        let mut sealed = BTreeMap::new();
        for member in members {
            let public = x25519_public_key(member).ok_or(rustls::Error::EncryptError)?;
            let public = HpkePublicKey(public.to_vec());
            sealed.insert(*member, seal(KEY, self.object, self.private.secret_bytes(), &public)?);
        }
        Ok(sealed)
    }
}

fn info(purpose: &[u8], object: ObjectId) -> Vec<u8> {
    [purpose, object.0.as_bytes().as_slice()].concat()
}

fn seal(
    purpose: &[u8],
    object: ObjectId,
    plaintext: &[u8],
    to: &HpkePublicKey,
) -> Result<Blob, SealError> {
    let (encapsulated, ciphertext) = SUITE.seal(&info(purpose, object), &[], plaintext, to)?;
    Ok(Blob([vec![FORMAT], encapsulated.0, ciphertext].concat()))
}

fn open(purpose: &[u8], object: ObjectId, sealed: &Blob, key: &HpkePrivateKey) -> Option<Vec<u8>> {
    let message = sealed.0.strip_prefix(&[FORMAT])?;
    let (encapsulated, ciphertext) = message.split_at_checked(ENCAPSULATED_BYTES)?;
    let encapsulated = EncapsulatedSecret(encapsulated.to_vec());
    SUITE.open(&encapsulated, &info(purpose, object), &[], ciphertext, key).ok()
}

#[cfg(test)]
mod tests {
    use gossip_core::object::{Kind, ObjectName};

    use super::*;

    #[test]
    fn only_a_recipient_decrypts_and_only_an_intact_value_of_the_same_object() {
        let [member, stranger] = [1, 2].map(|seed| Key::from_seed([seed; 32]));
        let [id, other] = ["a", "b"].map(|it| ObjectName::new(Kind::Secret, "default", it).id());
        let (key, ciphertext) = ValueKey::encrypt(id, b"value").expect("encrypted");
        let sealed = key.seal_for(&[member.id()].into()).expect("sealed");
        // A useless key from another member must not hide the real one.
        let keys: BTreeSet<_> = sealed.into_values().chain([Blob(vec![FORMAT])]).collect();
        let read =
            |id, data: &Blob, node: &Key| ValueKey::decrypt(id, data, node, &keys).map(|it| it.1);
        assert_eq!(read(id, &ciphertext, &member), Some(b"value".to_vec()));
        assert_eq!(read(id, &ciphertext, &stranger), None);
        assert_eq!(read(other, &ciphertext, &member), None);
        for at in 0..ciphertext.0.len() {
            let mut damaged = ciphertext.clone();
            damaged.0[at] ^= 1;
            assert_eq!(read(id, &damaged, &member), None, "byte {at} flipped");
            damaged.0.truncate(at);
            assert_eq!(read(id, &damaged, &member), None, "cut at {at}");
        }
    }
}
