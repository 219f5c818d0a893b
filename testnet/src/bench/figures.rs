//! The table of a benchmark: figures of several units, each against a named one.

use std::fmt::Write as _;
use std::time::Duration;

use serde::Serialize;
use serde_json::json;

use super::{Measured, at};
use crate::commands::table::{cells, columns};

/// What a figure must be.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Must {
    /// At most this share of what it is held against.
    RatioAtMost(f64),
    /// At least this share of it.
    RatioAtLeast(f64),
    /// Below this, in its own unit.
    Below(f64),
    /// At most this, in its own unit.
    AtMost(f64),
}

/// How the samples of a figure lie.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Spread {
    samples: usize,
    least: f64,
    p90: f64,
    most: f64,
}

/// One figure.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Figure {
    pub(crate) what: String,
    pub(crate) unit: &'static str,
    /// None where it could not be measured; `note` says why.
    pub(crate) value: Option<f64>,
    /// None where it was taken once.
    pub(crate) spread: Option<Spread>,
    /// What it is held against, in the same unit.
    pub(crate) against: Option<(String, f64)>,
    pub(crate) must: Option<Must>,
    pub(crate) note: String,
}

impl Figure {
    pub(crate) fn new(what: impl Into<String>, unit: &'static str, value: Option<f64>) -> Self {
        let (what, note) = (what.into(), String::new());
        Self { what, unit, value, spread: None, against: None, must: None, note }
    }

    /// The median of these.
    pub(crate) fn of(what: impl Into<String>, unit: &'static str, samples: &[f64]) -> Self {
        Self::new(what, unit, at(samples.to_vec(), 50)).with_spread(samples)
    }

    pub(crate) fn timed(what: impl Into<String>, samples: &[Duration]) -> Self {
        Self::of(what, "ms", &Vec::from_iter(samples.iter().map(|it| it.as_secs_f64() * 1000.0)))
    }

    pub(crate) fn with_spread(self, all: &[f64]) -> Self {
        let spread = match [0, 90, 100].map(|percent| at(all.to_vec(), percent)) {
            [Some(least), Some(p90), Some(most)] => {
                Some(Spread { samples: all.len(), least, p90, most })
            }
            _ => None,
        };
        Self { spread, ..self }
    }

    /// Held against another row, by that one's name.
    pub(crate) fn beside(self, other: &Figure) -> Self {
        self.against(&other.what, other.value)
    }

    pub(crate) fn against(self, name: &str, value: Option<f64>) -> Self {
        let against = value.map(|value| (name.to_owned(), value));
        let note = if against.is_none() { format!("{name} is not available") } else { self.note };
        Self { against, note, ..self }
    }

    pub(crate) fn must(self, must: Must) -> Self {
        Self { must: Some(must), ..self }
    }

    pub(crate) fn note(self, note: impl Into<String>) -> Self {
        Self { note: note.into(), ..self }
    }

    fn ratio(&self) -> Option<f64> {
        Some(self.value? / self.against.as_ref()?.1)
    }

    /// Whether it is as it must be; none without a must, or without what it is held against.
    pub(crate) fn holds(&self) -> Option<bool> {
        Some(match self.must? {
            _ if self.value.is_none() => false,
            Must::RatioAtMost(most) => self.ratio()? <= most,
            Must::RatioAtLeast(least) => self.ratio()? >= least,
            Must::Below(bound) => self.value? < bound,
            Must::AtMost(bound) => self.value? <= bound,
        })
    }
}

/// What a benchmark has to say. A peer that is not there misses nothing; a figure of ours does.
pub(crate) fn report(name: &'static str, setting: &str, rounds: u32, all: &[Figure]) -> Measured {
    let text = format!("bench {name}: {setting} ({rounds} rounds)\n{}", table(all));
    let one = |it: &Figure| {
        let mut value = json!(it);
        (value["ratio"], value["holds"]) = (json!(it.ratio()), json!(it.holds()));
        value
    };
    let figures: Vec<_> = all.iter().map(one).collect();
    let json = json!({"name": name, "setting": setting, "rounds": rounds, "figures": figures});
    Measured { name, text, json, holds: all.iter().all(|it| it.holds() != Some(false)) }
}

fn number(value: Option<f64>) -> String {
    match value {
        None => "-".to_owned(),
        Some(value) if value.abs() >= 1000.0 => format!("{value:.0}"),
        Some(value) if value != 0.0 && value.abs() < 0.1 => format!("{value:.4}"),
        Some(value) => format!("{value:.2}"),
    }
}

/// The table, and the verdicts.
fn table(figures: &[Figure]) -> String {
    let heads = ["WHAT", "MEDIAN", "", "OF", "LEAST", "P90", "MOST", "RATIO", "AGAINST"];
    let row = |it: &Figure| {
        let spread = |part: fn(Spread) -> f64| number(it.spread.map(part));
        let samples = it.spread.map_or(it.value.iter().len(), |it| it.samples);
        let against =
            it.against.iter().map(|(name, its)| format!("{name}: {}", number(Some(*its))));
        let note = (!it.note.is_empty()).then(|| format!("({})", it.note));
        vec![
            it.what.clone(),
            number(it.value),
            it.unit.to_owned(),
            samples.to_string(),
            spread(|it| it.least),
            spread(|it| it.p90),
            spread(|it| it.most),
            number(it.ratio()),
            Vec::from_iter(against.chain(note)).join(" "),
        ]
    };
    let rows: Vec<_> = [cells(heads)].into_iter().chain(figures.iter().map(row)).collect();
    let mut text = columns(&rows);
    for it in figures {
        let Some(must) = it.must else { continue };
        let verdict = match it.holds() {
            Some(true) => "PASS",
            Some(false) => "MISS",
            None => "----",
        };
        let against = it.against.as_ref().map_or("", |(name, _)| name.as_str());
        let must = match must {
            Must::RatioAtMost(most) => format!("<= {most} of {against}"),
            Must::RatioAtLeast(least) => format!(">= {least} of {against}"),
            Must::Below(bound) => format!("< {bound} {}", it.unit),
            Must::AtMost(bound) => format!("<= {bound} {}", it.unit),
        };
        let is = number(it.ratio().or(it.value));
        let why = if it.holds().and(it.value).is_none() {
            format!("not measured: {}", it.note)
        } else {
            format!("is {is}")
        };
        // Writing to a String cannot fail.
        let _ = writeln!(text, "{verdict}  {}: {must}, {why}", it.what);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_miss_and_a_figure_that_is_not_there_are_told_apart() {
        let figure = Figure::new("x", "ms", Some(2.0)).against("y", Some(4.0));
        assert_eq!(figure.clone().must(Must::RatioAtMost(0.5)).holds(), Some(true));
        let missed = figure.must(Must::RatioAtMost(0.4));
        assert_eq!(missed.holds(), Some(false));
        let none =
            Figure::new("z", "ms", Some(2.0)).against("y", None).must(Must::RatioAtMost(1.0));
        assert_eq!(none.holds(), None);
        let holds = |it: &Figure| report("n", "", 5, std::slice::from_ref(it)).holds;
        let broken = Figure::of("w", "ms", &[]).must(Must::Below(1.0));
        assert_eq!([&missed, &none, &broken].map(holds), [false, true, false]);
        let text = table(&[missed, none, Figure::of("v", "ms", &[9.0, 1.0, 3.0])]);
        let words = |line: &str| Vec::from_iter(line.split_whitespace()).join(" ");
        assert!(text.lines().any(|it| words(it) == "v 3.00 ms 3 1.00 3.00 9.00 -"), "{text}");
        assert!(text.contains("MISS  x") && text.contains("----  z"), "{text}");
        assert!(text.contains("y is not available"), "{text}");
    }
}
