//! What was wrong when, by the commands that were played: judges ask it what may be excused.
//!
//! A clock that is off excuses nothing. Links count as mended only after a plain `heal`.

use std::collections::BTreeSet;
use std::ops::Range;

use crate::cli::{Command, DiskFault, Heal};

/// In the order in which they have to be mended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Trouble {
    Links,
    Failed,
    Disk,
    Paused,
    Down,
}

/// A time in which something was wrong without a break.
#[derive(Clone, Debug)]
pub(super) struct Spell {
    pub(super) time: Range<u64>,
    /// It was one partition, and nothing else.
    pub(super) is_split: bool,
}

/// Times are milliseconds since the script began.
#[derive(Debug, Default)]
pub(super) struct Weather {
    open: BTreeSet<(Trouble, String)>,
    pub(super) spells: Vec<Spell>,
    /// While which a host lost its power.
    pub(super) cuts: Vec<(String, Range<u64>)>,
    /// When it could not keep what was written, or lost what it had not synced.
    pub(super) losses: Vec<(String, Range<u64>)>,
}

impl Weather {
    /// A command was played, and took this time.
    pub(super) fn note(&mut self, command: &Command, time: Range<u64>) {
        use Trouble::{Disk, Down, Failed, Links, Paused};
        let (host, begins, ends): (&str, _, &[_]) = match command {
            Command::Heal(Heal { a: None, cuts: false, .. }) => ("", None, &[Links]),
            Command::Pause(it) => (&it.host, Some(Paused), &[]),
            Command::Resume(it) => (&it.host, None, &[Paused]),
            Command::Kill(it) if it.agent_only => (&it.host, Some(Down), &[]),
            Command::Kill(it) => (&it.host, Some(Down), &[Failed, Paused]),
            Command::Restart(it) => (&it.host, None, &[Down]),
            Command::Disk(it) if it.what == DiskFault::Mend => (&it.host, None, &[Disk]),
            Command::Disk(it) if it.what == DiskFault::Fail => (&it.host, Some(Failed), &[]),
            Command::Disk(it) => (&it.host, Some(Disk), &[]),
            Command::Clock(_) | Command::Heal(_) => return,
            _ => ("", Some(Links), &[]),
        };
        let host = format!("h{}", host.trim_start_matches('h'));
        match self.spells.last_mut().filter(|_| !self.open.is_empty()) {
            Some(spell) => {
                spell.time.end = time.end;
                spell.is_split &= ends == [Links];
            }
            None => {
                let is_split = matches!(command, Command::Partition(_));
                self.spells.push(Spell { time: time.clone(), is_split });
            }
        }
        self.open.retain(|(trouble, of)| *of != host || !ends.contains(trouble));
        self.open.extend(begins.map(|trouble| (trouble, host.clone())));
        self.note_losses(command, host, time);
    }

    fn note_losses(&mut self, command: &Command, host: String, time: Range<u64>) {
        match command {
            Command::Kill(it) if !it.agent_only => {
                let synced = self.spells.iter().nth_back(1).map_or(0, |before| before.time.end);
                self.losses.push((host.clone(), synced..time.end));
                self.cuts.push((host, time));
            }
            Command::Disk(it) if it.what == DiskFault::Full => {
                self.losses.push((host, time.start..u64::MAX))
            }
            Command::Disk(it) if it.what == DiskFault::Mend => {
                let own = self.losses.iter_mut().filter(|(of, _)| *of == host);
                own.for_each(|(_, loss)| loss.end = loss.end.min(time.end));
            }
            _ => {}
        }
    }

    /// Whether nothing is wrong. Disks are to be synced then: a power cut excuses nothing older.
    pub(super) fn is_calm(&self) -> bool {
        self.open.is_empty()
    }

    /// Whether something is wrong with a host itself.
    pub(super) fn is_harmed(&self, host: &str) -> bool {
        self.open.iter().any(|(_, of)| of == host)
    }

    /// A script that ends all that is wrong.
    pub(super) fn mending(&self) -> String {
        let line = |(trouble, host): &(Trouble, String)| match trouble {
            Trouble::Links => "0 heal\n".to_owned(),
            Trouble::Failed => format!("0 kill {host}\n0 restart {host}\n"),
            Trouble::Disk => format!("0 disk {host} mend\n"),
            Trouble::Paused => format!("0 resume {host}\n"),
            Trouble::Down => format!("0 restart {host}\n"),
        };
        self.open.iter().map(line).collect()
    }

    /// The times around the spells, the last one until then.
    pub(super) fn calms(&self, until: u64) -> impl Iterator<Item = Range<u64>> {
        let ends = self.spells.iter().map(|next| next.time.start).chain([until]);
        let starts = [0].into_iter().chain(self.spells.iter().map(|last| last.time.end));
        starts.zip(ends).map(|(start, end)| start..end)
    }
}
