//! The tie-breaker's authenticated objects, and the proof that only one writer can create each.

use std::io;
use std::net::IpAddr;

use aws_lc_rs::hmac;
use futures::future::{join, join_all};
use gossip_core::codec;
use gossip_core::id::ContentHash;
use mirror_core::Incarnation;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{Address, Settings};
use crate::frames::invalid;
use crate::host::Objects;

const MARKER: &str = "incarnation";
const RACES: u64 = 12;
const TAG_BYTES: usize = 32;

pub struct Store {
    pub(super) settings: Settings,
    /// Keeps the objects of different settings apart.
    prefix: String,
    key: hmac::Key,
    /// Reads have their own connection, because a write may wait for a sleeping disk.
    reader: Box<dyn Objects>,
    writer: Box<dyn Objects>,
}

impl std::fmt::Debug for Store {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Store").field("prefix", &self.prefix).finish_non_exhaustive()
    }
}

pub(super) fn unfit(why: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::Unsupported, why.into())
}

impl Store {
    pub fn new(settings: Settings, open: impl Fn(&Address) -> Box<dyn Objects>) -> Self {
        let secret = &settings.secret.0;
        Self {
            prefix: format!("{:.16}", ContentHash::of(secret).to_string()),
            key: hmac::Key::new(hmac::HMAC_SHA256, secret),
            reader: open(&settings.address),
            writer: open(&settings.address),
            settings,
        }
    }

    fn path(&self, name: &str) -> String {
        format!("{}-{name}", self.prefix)
    }

    /// The tag covers the name, so that no object can stand for another.
    fn seal(&self, name: &str, value: &impl Serialize) -> io::Result<Vec<u8>> {
        let body = codec::to_cbor(value).map_err(invalid)?;
        let tag = hmac::sign(&self.key, &[name.as_bytes(), &[0], &body].concat());
        Ok([tag.as_ref(), &body].concat())
    }

    pub(super) async fn read<T: DeserializeOwned>(&self, name: &str) -> io::Result<Option<T>> {
        let Some(bytes) = self.reader.read(self.path(name)).await? else { return Ok(None) };
        let is_authentic = |(tag, body): &(&[u8], &[u8])| {
            hmac::verify(&self.key, &[name.as_bytes(), &[0], body].concat(), tag).is_ok()
        };
        let (_, body) =
            bytes.split_at_checked(TAG_BYTES).filter(is_authentic).ok_or_else(|| {
                invalid(format!("its file {} is damaged; delete that", self.path(name)))
            })?;
        codec::from_cbor(body).map(Some).map_err(invalid)
    }

    pub(super) async fn create(
        &self,
        name: &str,
        value: &(impl Serialize + Sync),
    ) -> io::Result<bool> {
        self.writer.create(self.path(name), self.seal(name, value)?).await
    }

    pub(super) async fn remove(&self, name: &str) -> io::Result<()> {
        self.writer.remove(self.path(name)).await
    }

    pub(super) async fn incarnation(&self) -> io::Result<Option<Incarnation>> {
        self.read(MARKER).await
    }

    /// A store that has none gets this one.
    pub async fn incarnation_or(&self, new: Incarnation) -> io::Result<Incarnation> {
        if let Some(found) = self.incarnation().await? {
            return Ok(found);
        }
        self.create(MARKER, &new).await?;
        self.incarnation().await?.ok_or_else(|| unfit("it does not keep what is written to it"))
    }

    /// Removes the marker of a store that is no longer used.
    pub async fn retire(&self) -> io::Result<()> {
        self.remove(MARKER).await
    }

    /// Returns its addresses. The error is `Unsupported` if it answers, but cannot vote safely.
    pub async fn check(&self, random: u64) -> io::Result<Vec<IpAddr>> {
        let addresses = self.reader.locate().await?;
        let race = async |number: u64| {
            let name = format!("check-{random:016x}-{number}");
            let result = self.race(&name).await;
            let removed = self.remove(&name).await;
            result.and(removed)
        };
        // The first one shows an unreachable store sooner than all of them would.
        self.incarnation().await?;
        race(0).await?;
        join_all((1..RACES).map(race)).await.into_iter().collect::<io::Result<()>>()?;
        Ok(addresses)
    }

    /// Both connections create one name at once, and one tries again afterwards.
    async fn race(&self, name: &str) -> io::Result<()> {
        let rival = self.reader.create(self.path(name), self.seal(name, &false)?);
        let (own, rival) = join(self.create(name, &true), rival).await;
        let (own, rival) = (own?, rival?);
        if own == rival || self.create(name, &!own).await? || self.read(name).await? != Some(own) {
            return Err(unfit(
                "it lets two writers create one file; an S3 server must enforce If-None-Match",
            ));
        }
        Ok(())
    }
}
