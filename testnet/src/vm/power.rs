//! The journal under power cuts: a guest is killed while its agent acknowledges jobs, and the next
//! guest on that disk has to know them all, and to run its service again from its image.
//!
//! What the guest's kernel had not written is lost. What it had written and not flushed is not: a
//! disk's own cache is beyond this.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::Path;

use serde::Serialize;

use super::{Afterwards, Close, Event, Guest, Job, RunFile, VmError, Who, io_error, suite};

/// The file is sparse.
const DISK_BYTES: u64 = 2 << 30;

/// What all lives came to.
#[derive(Debug, Default, Serialize)]
pub struct Survival {
    pub acknowledged: BTreeSet<String>,
    /// Cuts that took a file which nobody had synced: the others prove little.
    pub biting: u32,
    pub wrong: Vec<String>,
}

/// Cuts the power of such a guest so often.
pub fn run(
    guest: &Guest,
    starling: &Path,
    cuts: u32,
    watch: &mut dyn FnMut(Event<'_>),
) -> Result<Survival, VmError> {
    let path = guest.cache.join(format!("run-{}.disk", std::process::id()));
    let made =
        fs::create_dir_all(&guest.cache).and_then(|()| File::create(&path)?.set_len(DISK_BYTES));
    made.map_err(io_error(&path))?;
    let guest =
        Guest { disk: Some(path.clone()), carry: vec![starling.to_owned()], ..guest.clone() };
    let _disk = RunFile { path, afterwards: Afterwards::Remove };
    let mut survival = Survival::default();
    for life in 0..=cuts {
        watch(Event::Step(&format!("after {life} of {cuts} power cuts")));
        let end = if life < cuts { "cut" } else { "last" };
        let words = [
            "sh",
            "-c",
            include_str!("power.sh"),
            "sh",
            &starling.to_string_lossy(),
            &life.to_string(),
            end,
        ]
        .map(Into::into);
        let job =
            Job { title: String::new(), dir: "/tmp".into(), argv: words.to_vec(), who: Who::Root };
        let outcome = super::run(&guest, &[job], watch)?;
        let said = outcome.runs.first().map_or("", |run| &run.output);
        survival.hear(life, said);
        if life < cuts && !matches!(outcome.close, Close::Cut) {
            survival
                .wrong
                .push(format!("life {life} ended by itself: {}", suite::last_words(said)));
            break;
        }
    }
    if survival.biting == 0 {
        survival.wrong.push("no cut lost what was not synced".to_owned());
    }
    Ok(survival)
}

impl Survival {
    fn hear(&mut self, life: u32, said: &str) {
        let after = |word| {
            said.lines().filter_map(move |line| Some(line.strip_prefix(word)?.trim().to_owned()))
        };
        let known = after("known ").collect();
        let lost = self.acknowledged.difference(&known);
        self.wrong.extend(lost.map(|job| format!("{job} is not known in life {life}")));
        if !said.contains("the service runs") {
            self.wrong.push(format!("the service does not run in life {life}"));
        }
        self.biting += u32::from(said.contains("what was not synced is lost"));
        self.acknowledged.extend(after("acknowledged "));
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_job_that_is_gone_and_a_service_that_stays_down_are_named() {
        let mut it = super::Survival::default();
        it.hear(0, "the service runs\nacknowledged a\nacknowledged b\n");
        it.hear(1, "known a\nknown c\n");
        assert_eq!(it.wrong, ["b is not known in life 1", "the service does not run in life 1"]);
    }
}
