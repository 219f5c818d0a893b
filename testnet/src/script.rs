//! Faults by the clock: on each line the seconds since the start, and a command of `testnet`.
//!
//!     0    partition h1 h2,h3    # what follows a hash is for people
//!     12.5 heal
//!
//! Must never begin one of which any line makes no sense.

use std::fmt;
use std::path::Path;
use std::time::{Duration, Instant};

use clap::Parser as _;
use testnet::complaint::{Complaint, USAGE};
use testnet::fabric::Fabric;

use crate::cli::{Cli, Command};

/// What may stand in a script.
const VERBS: [&str; 11] = [
    "cut",
    "heal",
    "isolate",
    "partition",
    "link",
    "pause",
    "resume",
    "kill",
    "restart",
    "disk",
    "clock",
];

/// No line comes later: a month.
const SECONDS_MAX: f64 = 31.0 * 86_400.0;

/// One command, and when.
#[derive(Debug)]
pub(crate) struct Line {
    at: Duration,
    words: String,
    pub(crate) command: Command,
}

/// The lines of a script in the order of their times.
pub(crate) fn parse(text: &str) -> Result<Vec<Line>, Complaint> {
    let lines = text.lines().map(|line| line.split('#').next().unwrap_or_default().trim());
    let lines = (1..).zip(lines).filter(|(_, line)| !line.is_empty()).map(|(number, line)| {
        Line::parse(line).map_err(|why| {
            let what = format!("line {number} of the script makes no sense");
            Complaint::new(what, why, "write it like `12.5 cut h1 h2`").with_code(USAGE)
        })
    });
    let mut lines = lines.collect::<Result<Vec<_>, _>>()?;
    lines.sort_by_key(|line| line.at);
    Ok(lines)
}

/// The same of a file.
pub(crate) fn read(path: &Path) -> Result<Vec<Line>, Complaint> {
    parse(&std::fs::read_to_string(path).map_err(|error| {
        Complaint::caused(format!("cannot read {}", path.display()), &error, "is it there?")
    })?)
}

/// Refuses one that names a host which a fabric has not.
pub(crate) fn fits(lines: &[Line], fabric: &Fabric) -> Result<(), Complaint> {
    for line in lines {
        let mut hosts = line.words.split([' ', ',']).skip(1).filter(|word| word.starts_with('h'));
        hosts.try_for_each(|name| fabric.host(name).map(drop)).map_err(|error| {
            let what = format!("`{}` cannot be played", line.words);
            Complaint::caused(what, &error, "nothing of the script was begun").with_code(USAGE)
        })?;
    }
    Ok(())
}

impl Line {
    fn parse(line: &str) -> Result<Self, String> {
        // Quotes are for shells, and a line may be copied from one.
        let mut words = line.split_whitespace().map(|word| word.trim_matches(['\'', '"']));
        let at = words.next().and_then(|at| at.parse().ok());
        let at = at.filter(|at| (0.0..=SECONDS_MAX).contains(at));
        let at = Duration::from_secs_f64(at.ok_or("it does not begin with seconds")?);
        let words: Vec<_> = words.collect();
        if !words.first().is_some_and(|verb| VERBS.contains(verb)) {
            return Err(format!("its command is none of {}", VERBS.join(", ")));
        }
        let cli = Cli::try_parse_from(["testnet"].iter().chain(&words)).map_err(|error| {
            let said = error.to_string().replace("error: ", "");
            let first = said.lines().map(str::trim).take_while(|line| !line.is_empty());
            first.collect::<Vec<_>>().join(" ")
        })?;
        Ok(Self { at, words: words.join(" "), command: cli.command })
    }

    /// Returns when it is due, in a script that `began` then, and says so.
    pub(crate) fn wait(&self, began: Instant) {
        std::thread::sleep(self.at.saturating_sub(began.elapsed()));
        eprintln!("{self}");
    }
}

impl fmt::Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:>6.1} {}", self.at.as_secs_f64(), self.words)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_come_by_their_times_and_a_wrong_one_is_named() {
        let lines =
            parse("# a split\n9 heal\n\n0.5 link h1 '*' --loss 5 # foul").expect("a script");
        let said: Vec<_> = lines.iter().map(Line::to_string).collect();
        assert_eq!(said, ["   0.5 link h1 * --loss 5", "   9.0 heal"]);
        for wrong in ["heal", "-1 heal", "NaN heal", "1e99 heal", "1", "1 down", "1 cut h1"] {
            let complaint = parse(&format!("0 heal\n{wrong}")).expect_err(wrong).to_string();
            assert!(complaint.contains("line 2") && complaint.lines().count() == 3, "{complaint}");
        }
    }
}
