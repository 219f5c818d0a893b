//! The hunt: processes that read what is bred for as long as they are let.
//!
//! ```text
//! a hunter: breed ─▶ write it down ─▶ attempt ─▶ …     the keeper: does its count still grow?
//!                          └──────── read by the keeper once the hunter is dead or stuck
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::breed::{breed, honest};
use super::{Fate, attempt, corpus, parsers};
use crate::sim::dice::Seeded;

/// No input may take longer.
const SLOW: Duration = Duration::from_secs(1);

/// A hunter that tried nothing new for so long hangs.
const STUCK: Duration = Duration::from_secs(10);

const LOOK_EVERY: Duration = Duration::from_millis(200);

/// The most that one hunter learns from what it bred.
const KNOWN_MAX: usize = 4096;

/// What a hunter has to say at its end.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Bag {
    /// Input that was tried, and taken.
    pub tried: u64,
    /// Of that, what was taken.
    pub taken: u64,
    /// New places where a library panicked and was held off, each with input that leads there.
    pub held: BTreeMap<String, String>,
    /// What must not happen, and the input that makes it.
    pub found: Vec<(String, String)>,
}

/// Where the last panic was.
static PLACE: Mutex<String> = Mutex::new(String::new());

fn place() -> String {
    PLACE.lock().unwrap_or_else(PoisonError::into_inner).clone()
}

/// Hunts until the time is over; called in a process that may die of it.
pub fn hunt(seed: u64, time: Duration, note: &Path) -> io::Result<Bag> {
    std::panic::set_hook(Box::new(|panic| {
        let place = panic.location().map(ToString::to_string).unwrap_or_default();
        *PLACE.lock().unwrap_or_else(PoisonError::into_inner) = place;
    }));
    let note = File::create(note)?;
    let (dice, end) = (&mut Seeded::new(seed), Instant::now() + time);
    // The parsers accept many mutations, which would crowd peer messages out of a shared pool.
    let mut pools = [[corpus(), honest()].concat(), parsers::seeds()];
    let (mut bag, mut places) = (Bag::default(), BTreeSet::new());
    for input in pools.iter().flatten() {
        if attempt(input) == Ok(Fate::Held) {
            places.insert(place());
        }
    }
    while bag.found.is_empty() && Instant::now() < end {
        let known = &mut pools[usize::from(dice.chance(500))];
        let Some(input) = breed(dice, known) else { break };
        bag.tried += 1;
        let line = format!("{} {}\n", bag.tried, input.to_line());
        note.write_all_at(line.as_bytes(), 0)?;
        let begun = Instant::now();
        let fate = attempt(&input);
        let took = begun.elapsed();
        match fate {
            Err(what) => bag.found.push((what, input.to_line())),
            _ if took > SLOW => bag.found.push((format!("it takes {took:?}"), input.to_line())),
            Ok(Fate::Held) => {
                let place = place();
                if places.insert(place.clone()) {
                    bag.held.insert(place, input.to_line());
                }
            }
            Ok(Fate::Taken) => {
                bag.taken += 1;
                if known.len() < KNOWN_MAX {
                    known.push(input);
                }
            }
            Ok(Fate::Refused) => {}
        }
    }
    Ok(bag)
}

/// A hunter's process, and where it writes down what it tries.
struct Hunter {
    process: Child,
    note: PathBuf,
    tried: String,
    since: Instant,
}

impl Hunter {
    /// What it tries now: its number, and the input.
    fn now(&self) -> (String, String) {
        let first = File::open(&self.note).map(BufReader::new).and_then(|mut note| {
            let mut line = String::new();
            note.read_line(&mut line).map(|_length| line)
        });
        let line = first.unwrap_or_default();
        let (number, input) = line.trim_end().split_once(' ').unwrap_or_default();
        (number.to_owned(), input.to_owned())
    }

    /// Waits for its end, and kills it where it is stuck.
    fn end(mut self) -> io::Result<Bag> {
        loop {
            let (number, input) = self.now();
            if let Some(status) = self.process.try_wait()? {
                let output = self.process.wait_with_output()?;
                let said = serde_json::from_slice(&output.stdout);
                return Ok(said.unwrap_or_else(|_died| {
                    let found = vec![(format!("it ends the process: {status}"), input)];
                    Bag { found, ..Bag::default() }
                }));
            }
            if number != self.tried {
                (self.tried, self.since) = (number, Instant::now());
            } else if self.since.elapsed() > STUCK {
                self.process.kill()?;
                self.process.wait()?;
                let found = vec![("it does not come to an end".to_owned(), input)];
                return Ok(Bag { found, ..Bag::default() });
            }
            thread::sleep(LOOK_EVERY);
        }
    }
}

/// Sends out a hunter for each processor; `program` hunts when it is given a seed, seconds and a
/// file for its notes.
pub fn lead(program: &[&str], seed: u64, time: Duration, notes: &Path) -> io::Result<Bag> {
    fs::create_dir_all(notes)?;
    let count = thread::available_parallelism().map_or(1, usize::from);
    let begin = |number: usize| {
        let note = notes.join(format!("hunter-{number}"));
        let seed = seed.wrapping_add(number as u64).to_string();
        let mut command = Command::new(std::env::current_exe()?);
        command.args(program).args([&seed, &time.as_secs().to_string()]).arg(&note);
        let process = command.stdout(Stdio::piped()).spawn()?;
        Ok(Hunter { process, note, tried: String::new(), since: Instant::now() })
    };
    let hunters = (0..count).map(begin).collect::<io::Result<Vec<_>>>()?;
    let mut all = Bag::default();
    for hunter in hunters {
        let bag = hunter.end()?;
        all.tried += bag.tried;
        all.taken += bag.taken;
        all.held.extend(bag.held);
        all.found.extend(bag.found);
    }
    Ok(all)
}
