//! Addresses from a token, where a member may answer: in which order they are dialed, and when.
//!
//! One after the other, for most often the first answers. Must never dial a host over TCP and
//! QUIC at the same moment: one that lets many in at once would have twice the work.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use gossip_core::invite::TOKEN_ADDRESSES_MAX;
use libp2p::Multiaddr;

use crate::api::Transport;
use crate::transport::address;

/// Between two addresses of one transport.
const STAGGER: Duration = Duration::from_millis(250);

/// QUIC is tried alone for so long.
const HEAD_START: Duration = Duration::from_secs(1);

/// Those that were not dialed yet, the next first.
#[derive(Debug, Default)]
pub(crate) struct Leads(VecDeque<(Instant, Multiaddr)>);

impl Leads {
    /// Those of these texts that are addresses, and `is_worth` a dial.
    pub(crate) fn new(
        texts: &[String],
        is_worth: impl Fn(&Multiaddr) -> bool,
        now: Instant,
    ) -> Self {
        let all = texts.iter().take(TOKEN_ADDRESSES_MAX).filter_map(|text| text.parse().ok());
        let all = all.filter(|it| address::transport_of(it).is_some() && is_worth(it));
        let (quic, others): (Vec<_>, Vec<_>) =
            all.partition(|it| address::transport_of(it) == Some(Transport::Quic));
        let later = if quic.is_empty() { now } else { now + HEAD_START };
        let from = |first: Instant| (0..).map(move |nth| first + STAGGER * nth);
        let mut all: Vec<_> = from(now).zip(quic).chain(from(later).zip(others)).collect();
        all.sort_by_key(|(due, _)| *due);
        Self(all.into())
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn addresses(&self) -> impl Iterator<Item = Multiaddr> {
        self.0.iter().map(|(_, address)| address.clone())
    }

    /// When the next one is due.
    pub(crate) fn next(&self) -> Option<Instant> {
        self.0.front().map(|(due, _)| *due)
    }

    /// The next one, if it is due.
    pub(crate) fn take(&mut self, now: Instant) -> Option<Multiaddr> {
        self.next().filter(|due| *due <= now)?;
        self.0.pop_front().map(|(_, address)| address)
    }

    /// One led nowhere: the next need not wait for it.
    pub(crate) fn failed(&mut self, now: Instant) {
        self.0.front_mut().into_iter().for_each(|(due, _)| *due = now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(hosts: &[u8]) -> Vec<String> {
        let both =
            |it| [format!("/ip4/10.0.0.{it}/udp/7/quic-v1"), format!("/ip4/10.0.0.{it}/tcp/7")];
        hosts.iter().flat_map(both).chain(["nonsense".to_owned()]).collect()
    }

    fn all(mut leads: Leads, start: Instant) -> Vec<(u128, String)> {
        let next = || {
            let due = leads.next()?;
            Some(((due - start).as_millis(), leads.take(due)?.to_string()))
        };
        std::iter::from_fn(next).collect()
    }

    #[test]
    fn tcp_waits_for_quic_unless_that_failed_or_there_is_none() {
        let (now, two) = (Instant::now(), texts(&[1, 2]));
        let due = |all: &[(u128, usize)]| -> Vec<_> {
            all.iter().map(|(ms, nth)| (*ms, two[*nth].clone())).collect()
        };
        let every = Leads::new(&two, |_| true, now);
        assert_eq!(all(every, now), due(&[(0, 0), (250, 2), (1000, 1), (1250, 3)]));
        let tcp = Leads::new(&two, |it| it.to_string().contains("tcp"), now);
        assert_eq!(all(tcp, now), due(&[(0, 1), (250, 3)]));
        let mut one = Leads::new(&texts(&[1]), |_| true, now);
        assert!(one.take(now).is_some() && one.take(now).is_none());
        one.failed(now);
        assert_eq!(all(one, now), due(&[(0, 1)]));
    }
}
