//! Fuzz targets for object bodies, sealed values and `--secret`.
//!
//! The seeds are fixed bytes and must stay readable, so they also pin the stored format.

use gossip::sealing::ValueKey;
use gossip_core::object::{self, Blob, Body, ObjectName};
use gossip_core::object_ref::ObjectRef;
use gossip_core::sign::Key;

use super::ensure;
use crate::fuzz::{Fate, Input, Kind};

const BODY: &[u8] = b"\xa4\x66object\xa3\x64kind\x66config\x69namespace\x67default\x64name\x62db\
    \x67counter\x01\x62at\x02\x64data\x45value";

/// A sealed key followed by the sealed text `value`, both made with Python's `cryptography` 48.
const SEALED: &[u8] = b"\
    \x01\x58\x4e\xf4\xd9\x9a\x1f\x34\xec\x4e\x73\x61\x31\xb9\xa1\xab\x14\x96\x8e\xde\xbf\xfd\
    \x55\x2b\xc1\x89\x2c\x84\xc2\x0b\xe2\x61\x42\xb5\x75\xe4\xb7\x9b\x1c\xf1\x7d\x27\xf7\x9a\
    \x7d\x6e\x9a\x40\x2d\x72\x46\x11\xcf\x2d\x1d\xbd\xf6\x4a\x96\x96\x28\xe5\x8f\xb6\x25\xca\
    \xea\x54\xb0\xa6\x12\xaf\x0b\xe1\xd6\x94\x62\x9b\xd9\x2e\xfc\x01\x87\x8e\xb1\x16\x53\x0d\
    \x29\xf5\x8c\x81\xa7\x65\xe3\x30\x25\x02\x4b\x77\x27\x06\x1d\x59\x57\x89\xa9\xf8\x64\x20\
    \x36\xf3\xec\x0b\xe1\xf9\x02\xc2\xa2\xbb\xed\x2a\x97\x4d\x7e\xc0\xbf\xaf\x6e\x76\x44\x0e\
    \xa7\x5a\xaf";

const SEALED_KEY_BYTES: usize = 81;

pub(super) fn seeds() -> [Input; 4] {
    [
        (Kind::ObjectBody, BODY),
        (Kind::Sealed, SEALED),
        (Kind::ObjectRef, b"source=db.key,target=../a//b".as_slice()),
        (Kind::ObjectRef, b"db,type=env,target=PASSWORD".as_slice()),
    ]
    .map(|(kind, bytes)| Input { kind, bytes: bytes.to_vec() })
}

pub(in crate::fuzz) fn body(bytes: &[u8]) -> Result<Fate, String> {
    let Ok((_, body)) = Body::decode(bytes) else { return Ok(Fate::Refused) };
    let (version, encoded) = body.encode().map_err(|error| error.to_string())?;
    ensure(Body::decode(&encoded).ok() == Some((version, body)), "the body does not round-trip")?;
    Ok(Fate::Taken)
}

pub(in crate::fuzz) fn sealed(bytes: &[u8]) -> Result<Fate, String> {
    let (key, ciphertext) = bytes.split_at(SEALED_KEY_BYTES.min(bytes.len()));
    let id = ObjectName::new(object::Kind::Secret, "default", "db").id();
    let (node, keys) = (Key::from_seed([1; 32]), [Blob(key.to_vec())].into());
    let Some((_, value)) = ValueKey::decrypt(id, &Blob(ciphertext.to_vec()), &node, &keys) else {
        return Ok(Fate::Refused);
    };
    ensure(bytes == SEALED && value == b"value", "a modified message was decrypted")?;
    Ok(Fate::Taken)
}

pub(in crate::fuzz) fn reference(text: &str) -> Result<Fate, String> {
    let Ok(it) = ObjectRef::parse(object::Kind::Secret, text) else { return Ok(Fate::Refused) };
    ensure(it.env != it.target.starts_with('/'), "the target does not fit its type")?;
    let delivery = if it.env { "env" } else { "mount" };
    let full = format!("source={},target={},type={delivery}", it.source, it.target);
    ensure(ObjectRef::parse(it.kind, &full) == Ok(it), "the long form parses differently")?;
    Ok(Fate::Taken)
}
