//! Decides whether this node holds a floating address, from ARP replies alone. Pure.
//!
//! A standby probes the address as in RFC 5227 and takes it when nobody answers. The holder's
//! kernel answers, so a busy or restarting daemon does not lose it. The holder probes too, and of two
//! holders one yields. Time is counted in ticks, so a paused daemon misses no answer.

use std::time::Duration;

use crate::net::Mac;
use crate::net::overlay::plan::Floating;

pub(super) const TICK: Duration = Duration::from_millis(250);
const TICKS_PER_SECOND: u32 = 4;

/// Unanswered probes after which a standby takes the address.
const PROBES: u32 = 6;
const PROBES_OF_LAST_RESORT: u32 = 2 * PROBES;
/// A new holder announces itself once a second for this many ticks, and then every `REFRESH`.
const ANNOUNCE_FOR: u32 = 2 * TICKS_PER_SECOND;
const REFRESH: u32 = 10 * TICKS_PER_SECOND;
/// A conflict is over after so many ticks without an answer.
const CONFLICT_ENDS: u32 = 2;
/// How much longer the stronger of two holders waits for the other to yield.
const PATIENCE_STEP: u32 = 4;
/// A holder counts as isolated after so many unanswered requests for the gateway, for so many ticks.
const GATEWAY_MISSES: u32 = 2;
const ISOLATED_FOR: u32 = 3 * TICKS_PER_SECOND;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Send {
    /// Ask who has the address: this machine, or else all.
    Probe(Option<Mac>),
    /// Gratuitous ARP.
    Announce,
    AskGateway,
}

#[derive(Debug)]
pub(super) struct Election {
    own: Mac,
    has_gateway: bool,
    role: Role,
}

#[derive(Debug)]
enum Role {
    Standby(Standby),
    Holder(Holder),
}

#[derive(Debug, Default)]
struct Standby {
    holder: Option<Mac>,
    unanswered: u32,
    /// Halves the rate of probes while they are answered.
    rests: bool,
    /// The holder was last heard unasked, so it may not receive this node's probes.
    is_one_way: bool,
}

#[derive(Debug, Default)]
struct Holder {
    /// Ticks since it took the address or won a conflict.
    ticks: u32,
    conflict: Option<Conflict>,
    gateway_misses: u32,
    isolated: u32,
}

#[derive(Debug)]
struct Conflict {
    rival: Mac,
    ticks: u32,
    quiet: u32,
}

impl Election {
    pub(super) fn new(own: Mac, has_gateway: bool, holds: bool) -> Self {
        let role =
            if holds { Role::Holder(Holder::default()) } else { Role::Standby(Standby::default()) };
        Self { own, has_gateway, role }
    }

    pub(super) fn holds(&self) -> bool {
        matches!(self.role, Role::Holder(_))
    }

    /// The machine that has the address, as far as this node knows.
    pub(super) fn holder(&self) -> Option<Mac> {
        match &self.role {
            Role::Holder(_) => Some(self.own),
            Role::Standby(standby) => standby.holder.filter(|_| standby.unanswered < PROBES),
        }
    }

    /// Another machine used the address as its own.
    pub(super) fn heard(&mut self, from: Mac) {
        match &mut self.role {
            Role::Standby(standby) => {
                standby.is_one_way = standby.unanswered > 1;
                (standby.holder, standby.unanswered) = (Some(from), 0);
            }
            Role::Holder(holder) => {
                let ticks = holder.conflict.as_ref().map_or(0, |conflict| conflict.ticks);
                holder.conflict = Some(Conflict { rival: from, ticks, quiet: 0 });
            }
        }
    }

    pub(super) fn heard_gateway(&mut self) {
        if let Role::Holder(holder) = &mut self.role {
            holder.gateway_misses = 0;
        }
    }

    /// Call it every [`TICK`]. Add or remove the address before sending what it returns.
    pub(super) fn tick(&mut self, wish: &Floating) -> Vec<Send> {
        match &self.role {
            Role::Standby(standby) if standby.takes(wish) => {
                self.role = Role::Holder(Holder::default());
            }
            Role::Holder(holder) if holder.yields(self.own, wish) => {
                let holder = holder.conflict.as_ref().map(|conflict| conflict.rival);
                self.role =
                    Role::Standby(Standby { holder, is_one_way: true, ..Standby::default() });
            }
            _ => {}
        }
        match &mut self.role {
            Role::Standby(standby) => Vec::from_iter(standby.tick()),
            Role::Holder(holder) => holder.tick(self.has_gateway),
        }
    }
}

impl Standby {
    fn takes(&self, wish: &Floating) -> bool {
        if !wish.is_preferred {
            let next_announcement = if self.is_one_way { REFRESH } else { 0 };
            return self.unanswered >= PROBES_OF_LAST_RESORT + next_announcement;
        }
        self.unanswered >= PROBES || self.holder.is_some_and(|mac| wish.leaving.contains(&mac.0))
    }

    fn tick(&mut self) -> Option<Send> {
        let answering = self.holder.filter(|_| self.unanswered == 0);
        self.rests = answering.is_some() && !self.rests;
        if self.rests {
            return None;
        }
        self.unanswered += 1;
        Some(Send::Probe(answering))
    }
}

impl Holder {
    /// A holder that was cut off from the LAN yields first, because clients used the other one. Then
    /// the higher MAC address does. The last one yields too, since its rival is no member then.
    fn yields(&self, own: Mac, wish: &Floating) -> bool {
        self.conflict.as_ref().is_some_and(|conflict| {
            // A rival that is to give the address up may not know that.
            let strength = match wish.leaving.contains(&conflict.rival.0) {
                true => 4,
                false => 2 * u32::from(self.isolated == 0) + u32::from(own < conflict.rival),
            };
            let defends = wish.is_preferred && !wish.successors.contains(&conflict.rival.0);
            let patience = if defends { strength * PATIENCE_STEP } else { 0 };
            conflict.quiet == 0 && conflict.ticks >= patience
        })
    }

    fn tick(&mut self, has_gateway: bool) -> Vec<Send> {
        self.isolated = match self.gateway_misses {
            ..=GATEWAY_MISSES => self.isolated.saturating_sub(1),
            _ => ISOLATED_FOR,
        };
        if self.conflict.take_if(|conflict| conflict.quiet >= CONFLICT_ENDS).is_some() {
            self.ticks = 0;
        }
        if let Some(conflict) = &mut self.conflict {
            // It defends the address once, as RFC 5227 allows.
            let defence = (conflict.ticks == 0).then_some(Send::Announce);
            (conflict.ticks, conflict.quiet) = (conflict.ticks + 1, conflict.quiet + 1);
            return defence.into_iter().chain([Send::Probe(None)]).collect();
        }
        let mut sends = Vec::new();
        if self.ticks.is_multiple_of(TICKS_PER_SECOND) {
            let announces = self.ticks <= ANNOUNCE_FOR || self.ticks.is_multiple_of(REFRESH);
            sends.extend(announces.then_some(Send::Announce));
            sends.push(Send::Probe(None));
            sends.extend(has_gateway.then_some(Send::AskGateway));
            self.gateway_misses = self.gateway_misses.saturating_add(has_gateway.into());
        }
        self.ticks = self.ticks.wrapping_add(1);
        sends
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    const FOREIGN: Mac = Mac([0xfe; 6]);

    /// Nodes on one switch. The gateway is on side 0.
    struct Lan {
        nodes: Vec<(Election, Floating)>,
        sides: Vec<u8>,
        has_foreign_user: bool,
    }

    fn mac(node: usize) -> Mac {
        Mac([node as u8; 6])
    }

    impl Lan {
        fn new(size: usize, holder: usize) -> Self {
            let wish = Floating {
                address: Ipv4Addr::LOCALHOST,
                is_preferred: true,
                leaving: vec![],
                successors: vec![],
            };
            let node = |at| (Election::new(mac(at), true, at == holder), wish.clone());
            Self {
                nodes: (0..size).map(node).collect(),
                sides: vec![0; size],
                has_foreign_user: false,
            }
        }

        fn step(&mut self, at: usize) {
            let (election, wish) = &mut self.nodes[at];
            for send in election.tick(wish) {
                let near = |other: &usize| *other != at && self.sides[*other] == self.sides[at];
                for other in (0..self.nodes.len()).filter(near) {
                    match send {
                        Send::Announce => self.nodes[other].0.heard(mac(at)),
                        Send::Probe(to)
                            if self.nodes[other].0.holds()
                                && to.is_none_or(|to| to == mac(other)) =>
                        {
                            self.nodes[at].0.heard(mac(other));
                        }
                        _ => {}
                    }
                }
                match send {
                    Send::AskGateway if self.sides[at] == 0 => self.nodes[at].0.heard_gateway(),
                    Send::Probe(_) if self.has_foreign_user => self.nodes[at].0.heard(FOREIGN),
                    _ => {}
                }
            }
        }

        fn holders(&self) -> Vec<usize> {
            (0..self.nodes.len()).filter(|at| self.nodes[*at].0.holds()).collect()
        }

        /// Returns the holders after each tick.
        fn run(&mut self, ticks: u32) -> Vec<Vec<usize>> {
            let tick = |_| {
                (0..self.nodes.len()).for_each(|at| self.step(at));
                self.holders()
            };
            (0..ticks).map(tick).collect()
        }
    }

    #[test]
    fn one_standby_takes_over_within_two_seconds_and_keeps_the_address() {
        for (size, holder, phase) in [(2, 0, 40), (2, 1, 41), (5, 0, 42), (5, 4, 43)] {
            let mut lan = Lan::new(size, holder);
            assert!(lan.run(phase).iter().all(|holders| *holders == [holder]));
            lan.sides[holder] = 1;
            lan.run(8);
            let [next] =
                lan.holders().into_iter().filter(|at| *at != holder).collect::<Vec<_>>()[..]
            else {
                panic!("{:?}", lan.holders());
            };
            lan.run(phase);
            lan.sides[holder] = 0;
            assert!(lan.run(8).iter().all(|holders| holders.contains(&next)));
            assert!(lan.run(100).iter().all(|holders| *holders == [next]), "{size} {holder}");
        }
    }

    #[test]
    fn a_draining_holder_hands_over_without_a_gap_or_keeps_the_address_if_alone() {
        for size in 1..5 {
            let mut lan = Lan::new(size, 0);
            lan.run(10);
            lan.nodes[0].1.is_preferred = false;
            lan.nodes.iter_mut().for_each(|(_, wish)| wish.leaving = vec![mac(0).0]);
            assert!(lan.run(4).iter().all(|holders| !holders.is_empty()));
            assert!(lan.run(100).iter().all(|holders| *holders == [usize::from(size > 1)]));
        }
    }

    #[test]
    fn members_leave_the_address_to_a_machine_that_keeps_it() {
        let mut lan = Lan::new(3, 0);
        lan.has_foreign_user = true;
        lan.run(20);
        assert!(lan.run(100).iter().all(Vec::is_empty));
        assert!(lan.nodes.iter().all(|(election, _)| election.holder() == Some(FOREIGN)));
        lan.has_foreign_user = false;
        lan.run(8);
        assert_eq!(lan.holders().len(), 1);
    }

    #[test]
    fn any_series_of_partitions_ends_with_one_holder() {
        for seed in 0..500_u64 {
            let mut state = seed;
            let mut random = |below: u64| {
                state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                (state >> 33) % below
            };
            let mut lan = Lan::new(2 + random(4) as usize, 0);
            for _ in 0..6 {
                lan.sides.iter_mut().for_each(|side| *side = random(3) as u8);
                lan.run(random(30) as u32);
            }
            lan.sides.fill(0);
            lan.run(28);
            let settled = lan.holders();
            assert_eq!(settled.len(), 1, "seed {seed}");
            assert!(lan.run(60).iter().all(|holders| *holders == settled), "seed {seed}");
        }
    }

    #[test]
    fn a_last_resort_defers_to_a_holder_that_cannot_hear_it() {
        let wish = Floating {
            address: Ipv4Addr::LOCALHOST,
            is_preferred: false,
            leaving: vec![],
            successors: vec![],
        };
        let mut election = Election::new(mac(1), false, true);
        for tick in 0..3 * REFRESH {
            if tick.is_multiple_of(REFRESH) {
                election.heard(mac(2));
            }
            election.tick(&wish);
            assert!(!election.holds(), "tick {tick}");
        }
        for _ in 0..2 * PROBES_OF_LAST_RESORT {
            election.tick(&wish);
        }
        assert!(election.holds());
    }
}
