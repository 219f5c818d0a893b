//! The watch as a table: one member, and what it does when this and that befalls it.

mod resting;

use super::*;

fn key(number: u8) -> Key {
    Key::from_seed([number; 32])
}

fn cluster() -> ClusterId {
    ClusterId::new([9; 32])
}

fn life(number: u8) -> LogId {
    LogId { node: key(number).id(), start: 1, nonce: 1 }
}

fn say(by: u8, about: LogId, round: u64, word: Word) -> Input {
    let statement = Statement { about, round, word };
    Input::Said(Signed::seal(&key(by), &cluster(), statement).expect("seals"))
}

/// One member under test, and what it did since it was asked last.
struct Table {
    watch: Watch,
    out: Vec<Effect>,
    now: u64,
}

impl Table {
    /// Member 1, connected with as many others, whose watches it has open.
    fn with(others: u8) -> Self {
        let watch = Watch::new(key(1), cluster(), life(1));
        let mut table = Self { watch, out: Vec::new(), now: 0 };
        for other in 2..=others + 1 {
            table.put(Input::TakesWatches(life(other)));
            table.put(Input::Connected(life(other).node));
        }
        for (node, number) in table.dials() {
            table.put(Input::Watch(node, number, Seen::Opened(Duration::ZERO)));
        }
        table.out.clear();
        table
    }

    fn put(&mut self, input: Input) {
        self.watch.handle(Moment(self.now), input, &mut self.out);
    }

    /// Lets time pass; those in `heard` say something all the while.
    fn wait(&mut self, millis: u64, heard: &[u8]) {
        let until = self.now + millis;
        while self.now < until {
            self.now = (self.now + 200).min(until);
            heard.iter().for_each(|other| self.put(Input::Heard(life(*other).node)));
            self.put(Input::Tick);
        }
    }

    fn dials(&mut self) -> Vec<(NodeId, u64)> {
        let dial = |effect: &Effect| match effect {
            Effect::Dial { node, number, .. } => Some((*node, *number)),
            _ => None,
        };
        self.out.iter().filter_map(dial).collect()
    }

    /// What it told its agent of one other.
    fn verdicts(&mut self, about: u8) -> Vec<Opinion> {
        let told = std::mem::take(&mut self.out);
        let verdict = |effect| match effect {
            Effect::Judged(verdict) if verdict.node == life(about).node => Some(verdict.opinion),
            _ => None,
        };
        told.into_iter().filter_map(verdict).collect()
    }

    fn said(&self) -> Vec<Statement> {
        let tell = |effect: &Effect| match effect {
            Effect::Tell(_, signed) if signed.by == life(1).node => Some(signed.statement),
            _ => None,
        };
        self.out.iter().filter_map(tell).collect()
    }

    /// The watch on one other, which is open, is closed, and then refused.
    fn refuse(&mut self, other: u8) {
        let node = life(other).node;
        let number = self.watch.members.get(&node).expect("known").number().expect("watched");
        self.put(Input::Watch(node, number, Seen::Closed));
        let number = self.watch.members.get(&node).expect("known").number().expect("asked again");
        self.put(Input::Watch(node, number, Seen::Refused));
    }
}

const ENDED: [Opinion; 1] = [Opinion::Suspect(Cause::Ended)];
const SILENT: [Opinion; 1] = [Opinion::Suspect(Cause::Silent)];

#[test]
fn of_two_members_the_other_ones_evidence_is_enough() {
    let mut table = Table::with(1);
    table.refuse(2);
    assert_eq!(table.verdicts(2), ENDED);
    table.wait(2900, &[]);
    assert_eq!(table.verdicts(2), [], "it may be back");
    table.wait(200, &[]);
    assert_eq!(table.verdicts(2), [Opinion::Dead(Cause::Ended)]);
}

#[test]
fn a_watch_that_led_nowhere_is_tried_again_where_its_member_listens_now() {
    let watch = Watch::new(key(1), cluster(), life(1));
    let mut table = Table { watch, out: Vec::new(), now: 0 };
    table.put(Input::TakesWatches(life(2)));
    let node = life(2).node;
    // While it is being tried, and when it has failed.
    for has_failed in [false, true] {
        let dials = std::mem::take(&mut table.out).len();
        assert_eq!(dials, 1, "{has_failed}");
        if has_failed {
            let number =
                table.watch.members.get(&node).expect("known").number().expect("being made");
            table.put(Input::Watch(node, number, Seen::Refused));
            table.wait(1000, &[2]);
            assert_eq!(table.dials(), [], "there is nothing to try");
        }
        table.put(Input::Moved(node));
    }
    let number = table.watch.members.get(&node).expect("known").number().expect("being made");
    table.put(Input::Watch(node, number, Seen::Opened(Duration::ZERO)));
    table.out.clear();
    table.put(Input::Moved(node));
    assert_eq!(table.dials(), [], "it is open");
}

#[test]
fn of_more_members_it_takes_two() {
    for others in [2, 3, 5] {
        let mut table = Table::with(others);
        table.refuse(2);
        assert_eq!(table.verdicts(2), [], "{others} others");
        table.put(say(3, life(2), 0, Word::Ended));
        assert_eq!(table.verdicts(2), ENDED, "{others} others");
    }
}

#[test]
fn whoever_hears_as_little_seconds_a_single_accuser() {
    let mut table = Table::with(6);
    let unwatched = |other: &u8| {
        table.watch.members.get(&life(*other).node).expect("known").line == Line::Unwatched
    };
    let silent = (2..=7).find(unwatched).expect("it watches three");
    let others: Vec<_> = (2..=7).filter(|other| *other != silent).collect();
    table.wait(6000, &others);
    assert_eq!(table.said(), [], "it is for others to watch");
    table.put(say(others[0], life(silent), 0, Word::Silent));
    table.wait(200, &others);
    assert_eq!(table.verdicts(silent), SILENT);
}

#[test]
fn who_starts_again_in_time_was_never_dead() {
    let mut table = Table::with(1);
    table.refuse(2);
    table.wait(2500, &[]);
    assert_eq!(table.verdicts(2), ENDED);
    table.put(Input::TakesWatches(LogId { start: 2, ..life(2) }));
    assert_eq!(table.dials().len(), 1, "it is watched anew");
    assert_eq!(table.verdicts(2), [Opinion::Alive]);
    table.wait(5000, &[2]);
    assert_eq!(table.verdicts(2), []);
}

#[test]
fn silence_makes_a_suspect_who_may_say_that_it_lives() {
    let mut table = Table::with(1);
    table.wait(2000, &[]);
    assert_eq!(table.verdicts(2), []);
    table.wait(200, &[]);
    assert_eq!(table.verdicts(2), SILENT);
    table.put(say(2, life(2), 1, Word::Alive));
    assert_eq!(table.verdicts(2), [Opinion::Alive]);
    table.wait(2800, &[]);
    assert_eq!(table.verdicts(2), SILENT, "silent twice as long as before: it was wrong once");
    table.wait(800, &[]);
    assert_eq!(table.verdicts(2), [Opinion::Dead(Cause::Silent)]);
}

#[test]
fn whom_one_hears_is_not_silent_whoever_says_so() {
    let mut table = Table::with(4);
    for accuser in [3, 4] {
        table.put(say(accuser, life(2), 0, Word::Silent));
    }
    table.wait(3000, &[2, 3, 4, 5]);
    assert_eq!(table.verdicts(2), []);
    table.wait(2200, &[3, 4, 5]);
    assert_eq!(table.verdicts(2), SILENT);
}

#[test]
fn a_member_that_was_away_accuses_nobody() {
    let mut table = Table::with(2);
    table.wait(1000, &[2, 3]);
    table.now += 60_000;
    table.put(Input::Tick);
    table.wait(1000, &[]);
    assert_eq!(table.said(), []);
    table.wait(1000, &[2, 3]);
    assert_eq!((table.said(), table.verdicts(2)), (vec![], vec![]));
}

#[test]
fn the_accused_refutes_at_once_and_not_without_end() {
    let mut table = Table::with(2);
    let refuted = |table: &mut Table, round| {
        let alive = Statement { about: life(1), round, word: Word::Alive };
        let is_said = table.said().contains(&alive);
        table.out.clear();
        is_said
    };
    table.put(say(2, life(1), 0, Word::Silent));
    assert!(refuted(&mut table, 1));
    table.put(say(3, life(1), 0, Word::Silent));
    assert!(refuted(&mut table, 1), "it missed the answer");
    table.put(say(3, life(1), 1, Word::Silent));
    assert!(!refuted(&mut table, 2), "not so soon");
    table.wait(200, &[2, 3]);
    assert!(refuted(&mut table, 2));
    table.put(say(3, life(1), u64::MAX, Word::Ended));
    table.put(say(3, life(1), 2 + JUMP_MAX + 1, Word::Ended));
    table.wait(20_000, &[2, 3]);
    assert!(table.said().iter().all(|said| said.round <= 2), "rounds that were never opened");
}

#[test]
fn who_missed_much_still_believes_that_a_member_lives() {
    let mut table = Table::with(1);
    table.refuse(2);
    assert_eq!(table.verdicts(2), ENDED);
    table.put(say(2, life(2), JUMP_MAX * 9, Word::Alive));
    assert_eq!(table.verdicts(2), [Opinion::Alive]);
    // What is said against it from then on counts.
    let number =
        table.watch.members.get(&life(2).node).expect("known").number().expect("watched anew");
    table.put(Input::Watch(life(2).node, number, Seen::Opened(Duration::ZERO)));
    table.wait(2000, &[2]);
    table.refuse(2);
    assert_eq!(table.said().last().map(|said| said.round), Some(JUMP_MAX * 9));
}

#[test]
fn who_said_goodbye_is_accused_by_nobody() {
    let mut table = Table::with(1);
    let node = life(2).node;
    let number = table.watch.members.get(&node).expect("known").number().expect("watched");
    table.put(Input::Watch(node, number, Seen::Left));
    table.wait(30_000, &[]);
    assert_eq!(table.verdicts(2), []);
}

#[test]
fn older_agents_are_left_in_peace() {
    let mut table = Table::with(1);
    table.put(Input::Life(life(3)));
    table.put(Input::Connected(life(3).node));
    table.wait(30_000, &[2]);
    assert_eq!((table.dials(), table.verdicts(3)), (vec![], vec![]));
}

#[test]
fn nobody_speaks_for_another_nor_about_itself_but_that_it_lives() {
    let mut table = Table::with(3);
    table.wait(3000, &[3, 4]);
    table.out.clear();
    table.put(say(3, life(2), 1, Word::Alive));
    table.put(say(2, life(2), 0, Word::Ended));
    table.put(say(7, life(2), 0, Word::Ended));
    table.put(say(3, LogId { start: 9, ..life(2) }, 0, Word::Ended));
    assert!(table.out.is_empty(), "{:?}", table.out);
}

#[test]
fn a_member_that_comes_and_goes_is_told_of_only_so_often() {
    let mut table = Table::with(1);
    for start in 2..50 {
        table.refuse(2);
        table.put(Input::TakesWatches(LogId { start, ..life(2) }));
        for (node, number) in table.dials().into_iter().rev().take(1) {
            table.put(Input::Watch(node, number, Seen::Opened(Duration::ZERO)));
        }
        table.now += 1500;
    }
    let told = table.verdicts(2);
    let bad = told.iter().filter(|opinion| **opinion != Opinion::Alive).count();
    assert!((6..=14).contains(&bad), "{bad} of 48 in 72 seconds");
    assert_eq!(told.last(), Some(&Opinion::Alive));
}

#[test]
fn each_watches_three_and_the_next_where_one_is_gone() {
    let mut table = Table::with(6);
    let watched = |table: &Table| {
        let members = table.watch.members.iter();
        let on = members.filter(|(_, member)| member.line != Line::Unwatched);
        on.map(|(node, _)| *node).collect::<BTreeSet<_>>()
    };
    let before = watched(&table);
    assert_eq!(before.len(), WATCHED);
    let first = (2..=7).find(|other| before.contains(&life(*other).node)).expect("one");
    let second = (2..=7).find(|other| *other != first).expect("another");
    table.refuse(first);
    table.put(say(second, life(first), 0, Word::Ended));
    let after = watched(&table);
    assert_eq!((after.len(), after.contains(&life(first).node)), (WATCHED, false));
}

/// Member 1 of so many others at rest, and those round the ring from it on.
fn among(others: u8) -> (Table, Vec<LogId>) {
    let mesh = Mesh::of((1..=others + 1).map(life));
    let watch = mesh.watch(Moment(0), key(1), cluster(), life(1));
    let ring = watch.after_me().map(|node| LogId { node, ..life(1) }).collect();
    let mut table = Table { watch, out: Vec::new(), now: 0 };
    table.put(Input::Tick);
    for (node, number) in table.dials() {
        table.put(Input::Watch(node, number, Seen::Opened(Duration::ZERO)));
    }
    table.rest(3000);
    (table, ring)
}

#[test]
fn among_many_a_bulletin_is_hurried_to_the_next_in_each_ring_that_is_connected() {
    let (mut table, ring) = among(40);
    let by_key = table.watch.members.around(&life(1).node).next().expect("others").0.to_owned();
    assert_eq!(table.watch.hurries_to(), BTreeSet::from([ring[0].node, by_key]));
    table.put(Input::Disconnected(ring[0].node));
    assert!(table.watch.hurries_to().contains(&ring[1].node));
    assert_eq!(among(16).0.watch.hurries_to().len(), 16);
}

impl Table {
    /// Lets time pass, in which all open watches beat.
    fn rest(&mut self, millis: u64) {
        for _ in 0..millis / 200 {
            let members = self.watch.members.iter();
            let open: Vec<_> =
                members.filter_map(|(node, it)| Some((*node, it.number()?))).collect();
            open.into_iter()
                .for_each(|(node, number)| self.put(Input::Watch(node, number, Seen::Beat)));
            self.wait(200, &[]);
        }
    }

    /// The places of those in `ring` of whom this holds.
    fn places(&self, ring: &[LogId], holds: fn(&Watch, &NodeId) -> bool) -> Vec<usize> {
        (0..ring.len()).filter(|at| holds(&self.watch, &ring[*at].node)).collect()
    }

    /// The three before a place hear nobody from there on.
    fn open_ring_before(&mut self, ring: &[LogId], place: usize) {
        for at in place - WATCHED..place {
            let hears = ring[at + 1..place].iter().map(|it| it.node).collect();
            self.put(Input::Hears(ring[at], hears));
        }
        self.rest(200);
    }
}

#[test]
fn up_to_sixteen_others_all_are_near_and_beyond_eight_at_most() {
    let (few, ring) = among(16);
    assert_eq!(few.places(&ring, Watch::is_near).len(), 16);
    assert_eq!(few.watch.vouched().count(), 0, "they speak for themselves");
    let (many, ring) = among(17);
    let near = many.places(&ring, Watch::is_near);
    assert!(near.len() <= 8 && near.starts_with(&[0, 1, 2]) && near.ends_with(&[14, 15, 16]));
    assert_eq!(many.places(&ring, Watch::may_be_quiet).len(), 17);
    assert!(!many.watch.is_unheard() && many.said().is_empty());
}

#[test]
fn who_is_behind_a_gap_is_lost_until_one_there_speaks_and_for_as_long() {
    let (mut table, ring) = among(30);
    table.open_ring_before(&ring, 10);
    assert_eq!(table.places(&ring, Watch::vouches_for), Vec::from_iter(0..10));
    assert!(table.watch.is_unheard(), "who watches this node is lost too");
    table.put(Input::Heard(ring[20].node));
    table.rest(2400);
    assert_eq!(table.places(&ring, Watch::vouches_for), Vec::from_iter((0..10).chain(20..30)));
    assert_eq!(table.places(&ring, Watch::may_be_quiet), Vec::from_iter(0..10));
    table.rest(200);
    assert_eq!(table.places(&ring, Watch::vouches_for), Vec::from_iter(0..10));
}

#[test]
fn the_lost_are_dialed_one_after_the_other_and_no_more_once_they_are_back() {
    let (mut table, ring) = among(60);
    table.open_ring_before(&ring, 10);
    let mut counts = Vec::new();
    for millis in [0, 1000, 1000, 8000] {
        table.rest(millis);
        counts.push(table.places(&ring, Watch::is_near).len());
    }
    assert!(
        counts[0] <= 10 && counts.is_sorted() && counts[2] < 30 && counts[3] > 50,
        "{counts:?}"
    );
    table.put(Input::Hears(ring[9], Arc::new([ring[10].node])));
    table.rest(200);
    assert_eq!(table.watch.vouched().count(), 60);
    assert!(table.places(&ring, Watch::is_near).len() <= 8);
}

#[test]
fn who_leaves_is_not_vouched_for_and_what_an_earlier_start_heard_counts_for_nothing() {
    let (mut table, ring) = among(30);
    table.put(Input::Leaves(ring[15]));
    assert_eq!(table.watch.vouched().count(), 29);
    for life in &ring[20..23] {
        table.put(Input::Life(LogId { start: 2, ..*life }));
        table.put(Input::Hears(*life, Arc::new([ring[23].node])));
    }
    table.rest(200);
    assert_eq!(table.places(&ring, Watch::vouches_for), Vec::from_iter((0..15).chain(16..23)));
}

#[test]
fn among_many_a_watch_that_accused_in_vain_is_made_anew() {
    let (mut table, ring) = among(30);
    table.wait(1600, &[]);
    assert_eq!(table.said().len(), WATCHED);
    table.out.clear();
    let by = (2..=31).find(|it| life(*it) == ring[0]).expect("one of them");
    table.put(say(by, ring[0], 1, Word::Alive));
    assert!(table.dials().iter().any(|(node, _)| *node == ring[0].node));
}

#[test]
fn two_that_hear_only_each_other_vouch_for_nobody() {
    let (mut table, ring) = among(30);
    table.open_ring_before(&ring, 10);
    table.put(Input::Hears(ring[12], Arc::new([ring[13].node])));
    table.put(Input::Hears(ring[13], Arc::new([ring[12].node])));
    table.put(Input::Heard(ring[12].node));
    table.rest(200);
    assert!(table.watch.vouches_for(&ring[13].node));
    table.rest(3000);
    assert_eq!(table.places(&ring, Watch::vouches_for), Vec::from_iter(0..10));
}

#[test]
fn who_is_removed_does_not_count_and_among_few_again_all_are_near() {
    let (mut table, ring) = among(18);
    for (removed, is_sparse) in [(10, true), (11, false)] {
        table.put(Input::Out(BTreeSet::from([ring[removed].node])));
        table.rest(200);
        assert_eq!(table.watch.is_sparse(), is_sparse);
    }
    assert_eq!(table.places(&ring, Watch::is_near).len(), ring.len());
    assert!(table.watch.hears().is_empty() && table.watch.vouched().count() == 0);
}
