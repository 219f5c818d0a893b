//! A run in which all went well, and for each judge what it has to complain of.

use super::super::weather::Spell;
use super::*;

const END: u64 = 60_000;

/// A split until 20 s: `web` was doubled for 16 s, `single` moved, `sum` was done.
fn run() -> Evidence {
    let asked = [
        ("web", OnLoss::Replace, Role::Standing),
        ("single", OnLoss::NeverTwice, Role::Standing),
        ("sum", OnLoss::Replace, Role::Batch),
    ];
    let lives = [
        ("web", "h1", 0, 22_000),
        ("single", "h1", 0, 9000),
        ("sum", "h2", 100, 900),
        ("web", "h2", 6000, END),
        ("single", "h2", 12_000, END),
    ];
    let mut run =
        Evidence { ended: END, counted: [(23_000, 16_000)].into(), ..Evidence::default() };
    run.weather.spells.push(Spell { time: 0..20_000, is_split: true });
    for (name, on_loss, role) in asked {
        run.asked.push(Asked { name: name.into(), count: 1, on_loss, role, is_acknowledged: true });
    }
    for (epoch, (job, host, first, last)) in (0..).zip(lives) {
        let (id, is_done) = (format!("{epoch}"), job == "sum");
        let (job, host) = (job.into(), host.into());
        run.logs.insert(id.clone(), vec![1, 2]);
        run.lives.push(Life { id, job, index: 1, epoch, host, first, last, printed: 2, is_done });
    }
    run
}

fn complaining(run: &Evidence) -> Vec<&'static str> {
    run.judge().into_iter().filter(|(_, all)| !all.is_empty()).map(|(judge, _)| judge).collect()
}

#[test]
fn overlap_and_gap_are_measured_and_within_their_bounds_nobody_complains() {
    let it = run().figures(0);
    assert_eq!((it.gap_ms, it.overlap_when_mended_ms, it.doubled_ms.0), (3000, 2000, 16_000));
    assert_eq!(complaining(&run()), [""; 0]);
}

#[test]
fn each_judge_sees_what_it_is_there_for() {
    type Flaw = fn(&mut Evidence);
    let flaws: [(&str, Flaw); 10] = [
        ("one each", |run| run.lives[3].first = 0),
        ("never two", |run| run.lives[1].last = 12_001),
        ("never two", |run| run.lives[4].epoch = 0),
        ("exactly one", |run| run.lives[0].last = 36_000),
        ("exactly one", |run| run.lives[4].first = 36_000),
        ("no avoidable gap", |run| run.lives[0].last = 3000),
        ("no lost work", |run| run.lives[2].is_done = false),
        ("every line", |run| run.lives[2].printed = 3),
        ("every line", |run| run.logs.values_mut().for_each(|lines| lines.push(2))),
        ("double runs", |run| run.counted.clear()),
    ];
    for (judge, flaw) in flaws {
        let mut run = run();
        flaw(&mut run);
        assert!(complaining(&run).iter().any(|it| it.starts_with(judge)), "{judge}");
    }
}
