//! Odd words: what a member may say by all rules, and none in its right mind does.
//!
//! Honest words with the greatest and the least numbers in them, with parts missing or twice.
//! Bred bytes seldom come to that, since most do not even parse.

use gossip_core::advert::Advert;
use gossip_core::fact::{Claim, NodeCard, Outcome, Record, Update};
use gossip_core::health::HealthSpec;
use gossip_core::market::Message;
use gossip_core::restart::Restart;
use gossip_core::schedule::Schedule;
use gossip_core::spec::{JobKind, JobSpec, OnLoss, UpdateSpec};
use gossip_core::wire::Frame;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use starling_core::effect::{Dice as _, Input};

use super::{breed, log, mind};
use crate::sim::dice::Seeded;

/// The most that is odd about one.
const ODDS_MAX: u64 = 4;

/// Where numbers end, and begin.
const NUMBERS: [i128; 9] = [
    0,
    1,
    -1,
    i32::MAX as i128,
    u32::MAX as i128,
    i64::MAX as i128,
    u64::MAX as i128,
    gossip_core::slot::COUNTER_MAX as i128,
    gossip_core::spec::COUNT_MAX as i128,
];

/// What a node hears, always the same for a seed; `None` where it would not be taken.
pub(super) fn word(seed: u64) -> Option<Input> {
    let dice = &mut Seeded::new(seed);
    let said = |update| Some(Input::Updates(vec![(log(3), update)]));
    if dice.chance(300) {
        let mut spec = rich()?;
        if dice.chance(300) {
            spec.kind = JobKind::Batch;
            spec.schedule = Some(Box::new(Schedule::new("* * * * * *".to_owned(), None)));
        } else if dice.chance(300) {
            spec.global = true;
            spec.count_no_nodes();
        }
        let spec: JobSpec = made_odd(dice, &spec)?;
        return said(mind::meaning(Record::Spec(spec.to_blob().ok()?.1))?);
    }
    if dice.chance(500) {
        let records = breed::records();
        return match records.get(dice.index(records.len()))? {
            Record::Open { card, holdings } => {
                let card: NodeCard = made_odd(dice, card)?;
                let holdings: Vec<Claim> = made_odd(dice, holdings)?;
                said(mind::meaning(Record::Open { card, holdings })?)
            }
            Record::Claim(claim) => said(mind::meaning(Record::Claim(made_odd(dice, claim)?))?),
            Record::Outcome(outcome) => {
                let outcome: Outcome = made_odd(dice, outcome)?;
                said(mind::meaning(Record::Outcome(outcome))?)
            }
            _ => said(Update::Buried(Vec::new())),
        };
    }
    let frames = breed::frames();
    match frames.get(dice.index(frames.len()))? {
        Frame::Advert(advert) => {
            let advert: Advert = made_odd(dice, advert)?;
            // It needs no signature, but to be its sender's.
            Some(Input::Advert(Advert { log: log(3), ..advert }.into()))
        }
        Frame::Market(message) => {
            let message: Message = made_odd(dice, message)?;
            Some(Input::Market { from: log(3).node, message })
        }
        _ => None,
    }
}

/// A spec in which there is something of all that cores look at.
fn rich() -> Option<JobSpec> {
    let spec = breed::records().into_iter().find_map(|record| match record {
        Record::Spec(blob) => JobSpec::from_blob(&blob).ok(),
        _ => None,
    });
    let mut spec = spec?;
    spec.update = UpdateSpec {
        parallelism: 2,
        monitor_ms: 100,
        anew: 1,
        canaries: Some(2),
        rolls_back: true,
        ..spec.update
    };
    spec.on_loss = OnLoss::Wait;
    let task = spec.groups.first_mut()?.tasks.first_mut()?;
    task.restart = Some(Restart::OnFailure { most: Some(2) });
    let (some_ms, retries) = (Some(1000), Some(3));
    let (interval_ms, timeout_ms, start_period_ms) = (some_ms, some_ms, some_ms);
    let test = None;
    task.health = Some(HealthSpec {
        test,
        interval_ms,
        timeout_ms,
        start_period_ms,
        retries,
        spares: true,
        start_interval_ms: interval_ms,
    });
    task.time_limit_ms = Some(5000);
    Some(spec)
}

fn made_odd<T: Serialize, U: DeserializeOwned>(dice: &mut Seeded, honest: &T) -> Option<U> {
    let mut value = serde_json::to_value(honest).ok()?;
    for _ in 0..dice.range(1, ODDS_MAX) {
        turn(dice, &mut value);
    }
    serde_json::from_value(value).ok()
}

/// Makes something in it odd.
fn turn(dice: &mut Seeded, value: &mut Value) {
    match value {
        Value::Object(fields) if !fields.is_empty() => {
            let at = dice.index(fields.len());
            let name = fields.keys().nth(at).cloned().unwrap_or_default();
            if dice.chance(50) {
                fields.remove(&name);
            } else if let Some(field) = fields.get_mut(&name) {
                turn(dice, field);
            }
        }
        Value::Array(items) if !items.is_empty() => {
            let at = dice.index(items.len());
            match dice.below(8) {
                0 => drop(items.remove(at)),
                1 => items.push(items[at].clone()),
                _ => turn(dice, &mut items[at]),
            }
        }
        Value::Number(_) | Value::Null => {
            let number = NUMBERS[dice.index(NUMBERS.len())];
            *value = i64::try_from(number).map_or_else(|_| json!(number as u64), |it| json!(it));
        }
        Value::Bool(is) => *is = !*is,
        Value::String(text) if dice.chance(200) => *text = "x".repeat(dice.index(300)),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Debug builds look for numbers that overflow, too.
    #[test]
    fn whatever_a_member_says_a_node_goes_on() {
        let mut heard = 0;
        for seed in 0..6000 {
            if let Some(word) = word(seed) {
                heard += 1;
                assert_eq!(mind::hears(word), Ok(()), "seed {seed}");
            }
        }
        assert!(heard > 1000, "{heard}");
    }
}
