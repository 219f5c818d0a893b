//! The watch with no ticks but those that it asks for.

use super::*;

impl Table {
    /// Lets time pass, in which open watches beat on each half second but that on `mute`. Answers
    /// when the ticks were.
    fn sleep(&mut self, millis: u64, mute: Option<NodeId>) -> Vec<u64> {
        let (until, mut ticks) = (self.now + millis, Vec::new());
        while self.now < until {
            self.now += 1;
            let members = self.watch.members.iter().filter(|(node, _)| Some(**node) != mute);
            let open = members.filter_map(|(node, it)| Some((*node, it.number()?)));
            let open: Vec<_> = open.filter(|_| self.now.is_multiple_of(500)).collect();
            open.into_iter().for_each(|(node, it)| self.put(Input::Watch(node, it, Seen::Beat)));
            if self.watch.next_tick() <= Moment(self.now) {
                self.put(Input::Tick);
                ticks.push(self.now);
            }
        }
        ticks
    }

    /// When the first that it watches, mute from now on, is accused, and when it is dead by the
    /// word of one more.
    fn lose_first(&mut self, ring: &[LogId]) -> (u64, u64) {
        let (last_beat, mute) = (self.now / 500 * 500, Some(ring[0].node));
        while self.said().is_empty() {
            self.sleep(1, mute);
        }
        let accused = self.now - last_beat;
        let by = (2..=31).find(|it| life(*it) == ring[1]).expect("one of them");
        self.put(say(by, ring[0], 0, Word::Silent));
        while self.watch.opinion(&ring[0].node) != Some(Opinion::Dead(Cause::Silent)) {
            self.sleep(1, mute);
        }
        (accused, self.now - last_beat)
    }
}

fn at_rest() -> (Table, Vec<LogId>) {
    let (mut table, ring) = among(30);
    table.sleep(30_000, None);
    (table, ring)
}

#[test]
fn at_rest_it_wants_two_ticks_a_second_and_takes_that_for_no_lateness() {
    let (mut table, _) = at_rest();
    assert_eq!(table.sleep(10_000, None).len(), 20);
    assert_eq!((table.watch.rhythm.late, table.said()), (Duration::ZERO, vec![]));
}

#[test]
fn what_happens_ends_the_rest() {
    let (mut table, ring) = at_rest();
    let ticked = *table.sleep(500, None).last().expect("a tick");
    table.put(Input::Hears(ring[9], Arc::new([])));
    assert_eq!(table.watch.next_tick(), Moment(table.now.max(ticked + 200)));
    table.sleep(200, None);
    assert!(!table.watch.has_skimmed());
}

#[test]
fn silence_and_its_verdict_do_not_wait_for_a_tick_whenever_they_fall() {
    for phase in [0, 500, 1000, 1500] {
        let (mut table, ring) = at_rest();
        table.sleep(phase, None);
        assert_eq!(table.lose_first(&ring), (1301, 2002), "{phase}");
    }
}

#[test]
fn a_way_that_was_timed_in_a_busy_moment_widens_patience_only_until_it_is_timed_again() {
    for (ways, expected) in [([300, 300], (2501, 4402)), ([300, 1], (1305, 2010))] {
        let (mut table, ring) = at_rest();
        for way in ways {
            table.put(Input::Timed(ring[0].node, Duration::from_millis(way)));
        }
        assert_eq!(table.lose_first(&ring), expected);
    }
}

#[test]
fn who_slept_through_its_rest_accuses_nobody() {
    let (mut table, _) = at_rest();
    table.now += 5_250;
    table.sleep(3000, None);
    assert_eq!(table.said(), []);
}

#[test]
fn silence_is_accused_when_it_is_too_long_though_patience_shrinks_meanwhile() {
    for late in (100..1200).step_by(50) {
        let (mut table, ring) = at_rest();
        table.watch.rhythm.late = Duration::from_millis(late);
        let mute = ring[0].node;
        while table.said().is_empty() {
            table.sleep(1, Some(mute));
            let (member, late) = (table.watch.members.get(&mute), table.watch.rhythm.late);
            let since = Moment(table.now - 500);
            assert!(!member.expect("known").is_silent(since, late), "{late:?}");
        }
    }
}
