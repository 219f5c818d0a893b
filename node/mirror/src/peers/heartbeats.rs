//! Sends the pings and pongs of all idle volumes in one small packet a second.
//!
//! Both ends of a connection remember each volume's last ping and pong. One that differs only in its
//! time is sent as a bit. A ping's time is rounded down, which can only shorten a lease.

use std::collections::BTreeMap;

use mirror_core::{Body, Millis, PING_EVERY};
use serde::{Deserialize, Serialize};

use super::Envelope;

/// A ping and a pong for each of 64 volumes.
const SLOTS_MAX: usize = 128;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Packet {
    #[serde(rename = "m")]
    Message(Envelope),
    /// For each time, a bit for each slot to repeat.
    #[serde(rename = "r")]
    Repeat(BTreeMap<Millis, [u64; 2]>),
}

fn time_of((_, message): &mut Envelope) -> Option<&mut Millis> {
    match &mut message.body {
        Body::Ping(time, _) | Body::Pong(Some(time), _) => Some(time),
        _ => None,
    }
}

fn key_of((volume, message): &Envelope) -> (u64, bool) {
    (*volume, matches!(message.body, Body::Ping(..)))
}

/// The remembered messages, with a time of zero.
#[derive(Default)]
pub(crate) struct Slots(Vec<Envelope>);

impl Slots {
    /// Returns its slot and time, and whether the slot had the same message.
    fn remember(&mut self, mut envelope: Envelope) -> Option<(usize, Millis, bool)> {
        let time = std::mem::take(time_of(&mut envelope)?);
        if let Some(slot) = self.0.iter().position(|known| key_of(known) == key_of(&envelope)) {
            let old = std::mem::replace(&mut self.0[slot], envelope);
            return Some((slot, time, old == self.0[slot]));
        }
        if self.0.len() == SLOTS_MAX {
            self.0.clear();
        }
        self.0.push(envelope);
        Some((self.0.len() - 1, time, false))
    }

    pub(crate) fn decode(&mut self, packet: Packet) -> Vec<Envelope> {
        let times = match packet {
            Packet::Message(envelope) => {
                self.remember(envelope.clone());
                return vec![envelope];
            }
            Packet::Repeat(times) => times,
        };
        let repeat = |(slot, known): (usize, &Envelope)| {
            let (time, _) =
                times.iter().find(|(_, bits)| (bits[slot / 64] >> (slot % 64)) & 1 == 1)?;
            let mut envelope = known.clone();
            *time_of(&mut envelope)? = *time;
            Some(envelope)
        };
        self.0.iter().enumerate().filter_map(repeat).collect()
    }
}

#[derive(Default)]
pub(super) struct Encoder {
    slots: Slots,
    batch: BTreeMap<usize, Millis>,
}

impl Encoder {
    /// Returns the packet to send now, unless the message has joined the next batch.
    pub(super) fn push(&mut self, mut envelope: Envelope) -> Option<Packet> {
        if let Body::Ping(time, _) = &mut envelope.1.body {
            *time -= *time % PING_EVERY;
        }
        if let Some((slot, time, is_repeated)) = self.slots.remember(envelope.clone()) {
            if is_repeated {
                self.batch.insert(slot, time);
                return None;
            }
            self.batch.remove(&slot);
        }
        Some(Packet::Message(envelope))
    }

    pub(super) fn take_batch(&mut self) -> Option<Packet> {
        let mut times = BTreeMap::<Millis, [u64; 2]>::new();
        for (slot, time) in std::mem::take(&mut self.batch) {
            times.entry(time).or_default()[slot / 64] |= 1 << (slot % 64);
        }
        (!times.is_empty()).then_some(Packet::Repeat(times))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use gossip_core::id::NodeId;
    use mirror_core::{Era, Machine, Record, Stored};
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    #[test]
    fn a_batch_repeats_only_what_was_sent() {
        let (node, mut rng) = (NodeId::new([1; 32]), rand::rngs::StdRng::seed_from_u64(1));
        let stored = Stored::new(1, Some(Record::first(Era(0, node), 1, 1)));
        let mut message = Machine::start(node, 0, 1, stored).greeting(node).expect("a record");
        let (mut encoder, mut slots) = (Encoder::default(), Slots::default());
        let (mut sent, mut repeated) = (HashSet::new(), 0);
        for time in (0..5000).map(|step| step * PING_EVERY) {
            let nonce = rng.random_ratio(1, 10).into();
            message.body =
                if rng.random() { Body::Ping(time, nonce) } else { Body::Pong(Some(time), nonce) };
            let envelope = (rng.random_range(0..70), message.clone());
            sent.insert(envelope.clone());
            let direct = encoder.push(envelope).map(|packet| slots.decode(packet));
            let batch = rng.random_ratio(1, 30).then(|| encoder.take_batch()).flatten();
            let batch = batch.map(|packet| slots.decode(packet)).unwrap_or_default();
            repeated += batch.len();
            assert!(direct.iter().flatten().chain(&batch).all(|envelope| sent.remove(envelope)));
        }
        assert!(repeated > 1000, "{repeated}");
    }
}
