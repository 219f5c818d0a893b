//! What the watch ring tells each core of the others: soon true, and sometimes false.
//!
//! The ring itself has a simulation of its own ([`super::ring`]); here its verdicts
//! only have to be as good and as bad as they can be. While the network is foul some
//! are false for a while, for an opinion must never stop or double any work.

use std::collections::BTreeMap;

use gossip_core::id::NodeId;
use gossip_core::watch::{Cause, Opinion, Verdict};

use super::NODES_MAX;
use super::air::{Air, Event, Mail};
use super::dice::Seeded;
use super::host::Host;

/// Opinions change this often.
const LOOK_MS: u64 = 100;

/// An agent that ended is dead after this, and a silent one suspect and then dead.
const GRACE_MS: u64 = 3_000;
const SILENT_MS: (u64, u64) = (1_400, 2_100);

/// A false verdict begins, of a thousand looks at one node by another.
const FALSE: u64 = 2;

#[derive(Debug, Clone, Copy)]
struct Told {
    opinion: Opinion,
    /// To which start of the one that is told.
    start: u64,
    /// A false one stands until then.
    false_until: u64,
}

#[derive(Debug)]
pub(super) struct Rumours {
    dice: Seeded,
    /// Since when an agent does not answer.
    away: BTreeMap<usize, u64>,
    /// To whom, and about whom.
    told: [[Option<Told>; NODES_MAX]; NODES_MAX],
}

impl Rumours {
    pub(super) fn new(seed: u64) -> Self {
        let dice = Seeded::new(seed ^ 0x7275_6d6f_7572);
        Self { dice, away: BTreeMap::new(), told: Default::default() }
    }

    /// Tells everybody what changed, and comes again.
    pub(super) fn spread(&mut self, air: &mut Air, hosts: &[Host], nodes: &[NodeId]) {
        air.after(LOOK_MS, Event::Rumours);
        for (about, host) in hosts.iter().enumerate() {
            if host.answers() {
                self.away.remove(&about);
            } else {
                self.away.entry(about).or_insert(air.now);
            }
        }
        for (by, host) in hosts.iter().enumerate() {
            for about in (0..hosts.len()).filter(|about| *about != by && hosts[*about].starts() > 0)
            {
                let truth = self.truth(air.now, about, &hosts[about]);
                let fresh = Told { opinion: Opinion::Alive, start: host.starts(), false_until: 0 };
                let before = self.told[by][about];
                let mut told = before.filter(|it| it.start == fresh.start).unwrap_or(fresh);
                let opinion = if air.links.is_foul() {
                    self.opinion(air.now, truth, &mut told)
                } else {
                    truth
                };
                if opinion != told.opinion {
                    told.opinion = opinion;
                    let verdict = Verdict { node: nodes[about], opinion, by: Vec::new() };
                    let mail = Mail::Judged(verdict);
                    air.after(0, Event::Agent { host: by, start: Some(fresh.start), mail });
                }
                self.told[by][about] = Some(told);
            }
        }
    }

    fn truth(&self, now: u64, about: usize, host: &Host) -> Opinion {
        let Some(since) = self.away.get(&about) else { return Opinion::Alive };
        let away = now - since;
        match host.core() {
            None if away < GRACE_MS => Opinion::Suspect(Cause::Ended),
            None => Opinion::Dead(Cause::Ended),
            Some(_) if away < SILENT_MS.0 => Opinion::Alive,
            Some(_) if away < SILENT_MS.1 => Opinion::Suspect(Cause::Silent),
            Some(_) => Opinion::Dead(Cause::Silent),
        }
    }

    fn opinion(&mut self, now: u64, truth: Opinion, told: &mut Told) -> Opinion {
        if self.dice.chance(FALSE) {
            told.false_until = now + self.dice.range(100, 8_000);
        }
        match truth {
            Opinion::Alive if now < told.false_until => Opinion::Dead(Cause::Ended),
            truth => truth,
        }
    }
}
