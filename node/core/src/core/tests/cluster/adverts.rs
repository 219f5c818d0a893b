//! How often a node says what it has free.

use crate::core::ADVERT_MIN_GAP;
use crate::core::tests::*;
use crate::worker::stock::Stock;

#[test]
fn changes_that_follow_each_other_closely_are_said_once_and_the_last_is_not_lost() {
    let mut cluster = Cluster::new(&[1000, 1000]);
    let (from, mut now, mut said) = (cluster.logs[1].node, cluster.clock(), Vec::new());
    let gap = ADVERT_MIN_GAP.as_millis() as u64;
    now.moment.0 += gap;
    let start = now.moment.0;
    for after in 0..=gap {
        now.moment.0 = start + after;
        // Each holds some more.
        let input = match after {
            0..3 => {
                let call = call(1, after + 1, &[after as u32], 100);
                Input::Market { from, message: Message::Call(call) }
            }
            _ => Input::Tick,
        };
        let mut out = Vec::new();
        cluster.cores[0].handle(now, &mut cluster.dice, input, &mut out);
        said.extend(out.iter().filter_map(|effect| match effect {
            Effect::Publish { free, .. } => Some((after, free.cpu_milli)),
            _ => None,
        }));
    }
    assert_eq!(said, [(0, 900), (gap, 700)]);
}

#[test]
fn what_its_link_carried_is_said_once_something_was_fetched() {
    let mut cluster = Cluster::new(&[1000]);
    assert_eq!(cluster.cores[0].details().bandwidth, None);
    let (now, stock) = (cluster.clock(), Stock { link: Some(7), ..Stock::default() });
    cluster.cores[0].handle(now, &mut cluster.dice, Input::Stock(stock), &mut Vec::new());
    assert_eq!(cluster.cores[0].details().bandwidth, Some(7));
}

#[test]
fn a_machine_under_pressure_gets_a_copy_last_and_copies_spread_all_the_same() {
    for pressed in 0..2 {
        let mut cluster = Cluster::new(&[1000, 1000]);
        let stock = Stock { pressure: Some(90), ..Stock::default() };
        cluster.mail.push_back((pressed, Input::Stock(stock)));
        cluster.ask(0, crate::core::tests::submit(100));
        let there = cluster.places().iter().filter(|(at, _)| *at == pressed).count();
        assert_eq!((there, cluster.cores[pressed].details().pressure), (1, Some(90)));
    }
}
