//! What breaks when: a script that follows from a seed.
//!
//! It comes in spells of up to three faults that overlap. After some there is time to heal, and
//! after others not. The first is a split and nothing else: there the agents' own count of double
//! runs has to be right. Must never look at what the agents do.

use testnet::fabric::link::Dice;

/// Seconds: a first split that outlasts every lease, and a calm that outlasts healing.
const SPLIT: u64 = 18;
const CALM: u64 = 20;

/// The drift that leases allow for, in millionths.
const DRIFT_MAX: u64 = 15_000;

/// Clocks jump by up to three years.
const SKEW_MAX: u64 = 3 * 365 * 86_400;

struct Nemesis {
    dice: Dice,
    hosts: u64,
    /// Tenths of a second, and what happens then.
    lines: Vec<(u64, String)>,
}

/// Faults for so many hosts and about so long.
pub(crate) fn script(seed: u64, hosts: u8, seconds: u64) -> String {
    let mut it = Nemesis { dice: Dice::seeded(seed), hosts: hosts.into(), lines: Vec::new() };
    let split = it.partition(2);
    it.lines.extend([(0, split), (SPLIT * 10, "heal".to_owned())]);
    let mut at = (SPLIT + CALM) * 10;
    while at < seconds * 10 {
        at = it.spell(at);
        at += if it.dice.below(3) == 0 { CALM * 10 } else { 5 + it.dice.below(50) };
    }
    it.lines.sort_by_key(|(at, _)| *at);
    it.lines.iter().map(|(at, line)| format!("{}.{} {line}\n", at / 10, at % 10)).collect()
}

impl Nemesis {
    /// When it is over. No host has two faults of its own at once.
    fn spell(&mut self, at: u64) -> u64 {
        let (first, mut over) = (self.dice.below(self.hosts), at);
        for nth in 0..=self.dice.below(3) {
            let host = format!("h{}", (first + nth) % self.hosts + 1);
            let from = at + self.dice.below(40);
            let until = from + 5 + self.dice.below(200);
            if self.dice.below(5) < 2 {
                self.of_links(&host, from, until);
            } else {
                self.of_host(&host, from, until);
            }
            over = over.max(until);
        }
        over
    }

    fn of_links(&mut self, host: &str, mut from: u64, until: u64) {
        let fault = match self.dice.below(7) {
            0 => self.partition(2),
            1 => self.partition(3),
            2 => format!("cut {host} * --one-way"),
            3 => format!("cut * {host} --one-way"),
            4 => format!("cut {host} h{}", if host == "h1" { 2 } else { 1 }),
            5 => "link * * --loss 5 --delay 20 --jitter 30 --duplicate 3 --corrupt 1".to_owned(),
            _ => {
                while from + 30 < until {
                    let split = self.partition(2);
                    self.lines.extend([(from, split), (from + 20, "heal --cuts".to_owned())]);
                    from += 30;
                }
                format!("isolate {host}")
            }
        };
        self.lines.extend([(from, fault), (until, "heal".to_owned())]);
    }

    fn of_host(&mut self, host: &str, from: u64, until: u64) {
        let mut around = |most: u64| self.dice.below(2 * most).cast_signed() - most.cast_signed();
        let clock = format!("clock @ --skew {} --drift {}", around(SKEW_MAX), around(DRIFT_MAX));
        let (fault, ends): (_, &[_]) = match self.dice.below(9) {
            0 | 1 => ("kill @", &["restart @"]),
            2 => ("kill @ --agent-only", &["restart @"]),
            3 => ("restart @", &[]),
            4 => ("pause @", &["resume @"]),
            5 => ("disk @ full", &["disk @ mend"]),
            6 => ("disk @ stall", &["disk @ mend"]),
            7 => ("disk @ fail", &["kill @", "restart @"]),
            _ => (clock.as_str(), &[]),
        };
        self.lines.push((from, fault.replace('@', host)));
        self.lines.extend(ends.iter().map(|end| (until, end.replace('@', host))));
    }

    /// Into so many sides, none of them empty.
    fn partition(&mut self, count: u64) -> String {
        let mut sides = vec![Vec::new(); count as usize];
        let first = self.dice.below(self.hosts);
        for nth in 0..self.hosts {
            let side = if nth < count { nth } else { self.dice.below(count) };
            sides[side as usize].push(format!("h{}", (first + nth) % self.hosts + 1));
        }
        let sides: Vec<_> = sides.iter().map(|side| side.join(",")).collect();
        format!("partition {}", sides.join(" "))
    }
}

#[cfg(test)]
mod tests {
    use super::super::weather::Weather;
    use super::*;

    #[test]
    fn a_seed_repeats_its_script_which_mends_all_that_it_breaks() {
        for seed in 0..5 {
            let (text, mut weather) = (script(seed, 3, 600), Weather::default());
            assert!(text == script(seed, 3, 600) && text != script(seed + 1, 3, 600));
            for line in crate::script::parse(&text).expect("a script") {
                weather.note(&line.command, 0..0);
            }
            assert_eq!(weather.mending(), "");
        }
    }
}
