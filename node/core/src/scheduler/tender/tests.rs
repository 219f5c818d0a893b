//! Tables for one tender: who wins, who is released, what silence costs.

use super::*;
use gossip_core::id::ContentHash;
use gossip_core::market::Decline;

const A: NodeId = NodeId::new([1; 32]);
const B: NodeId = NodeId::new([2; 32]);

fn epoch() -> Epoch {
    Epoch { counter: 1, tender: 7 }
}

fn lot(indices: &[u32]) -> Lot {
    Lot {
        job: JobId::new([1; 16]),
        generation: Generation { counter: 1, spec: ContentHash::of(b"") },
        spec: vec![],
        group: GroupName::main(),
        indices: indices.to_vec(),
        homes: BTreeMap::new(),
        homebound: [].into(),
        excluded: [].into(),
        doubted: BTreeMap::new(),
        deciders: None,
        sharing: Sharing::default(),
        all_or_none: false,
        heeds_older: false,
        is_unsure: false,
    }
}

fn bid(prices: &[u64]) -> Heard {
    Heard::Answer(Answer { epoch: epoch(), prices: prices.to_vec(), decline: None, held: vec![] })
}

fn open(indices: &[u32]) -> Tender {
    let mut out = Vec::new();
    let tender = Tender::open(Moment(0), epoch(), lot(indices), BTreeSet::from([A, B]), &mut out);
    let calls = out.iter().filter(|step| matches!(step, Step::Send(_, Message::Call(_)))).count();
    assert_eq!(calls, 2);
    tender
}

fn sent(out: &[Step]) -> Vec<(NodeId, Message)> {
    out.iter()
        .filter_map(|step| match step {
            Step::Send(to, message) => Some((*to, message.clone())),
            _ => None,
        })
        .collect()
}

fn closed(out: &[Step]) -> Option<Closed> {
    out.iter().find_map(|step| match step {
        Step::Closed(closed) => Some(closed.clone()),
        _ => None,
    })
}

#[test]
fn each_slot_goes_to_the_best_next_price_as_soon_as_all_have_answered() {
    let mut tender = open(&[1, 2, 3]);
    let mut out = Vec::new();
    tender.hear(Moment(5), A, bid(&[10, 30, 50]), &mut out);
    assert_eq!(sent(&out), []);
    tender.hear(Moment(6), B, bid(&[20, 60]), &mut out);
    let award = |indices: &[u32]| Message::Award { epoch: epoch(), indices: indices.to_vec() };
    assert_eq!(sent(&out), [(A, award(&[1, 3])), (B, award(&[2]))]);
    out.clear();
    tender.hear(Moment(7), A, Heard::Claimed(vec![1, 3, 3, 9]), &mut out);
    assert_eq!(closed(&out), None);
    tender.hear(Moment(8), B, Heard::Claimed(vec![2]), &mut out);
    let all = closed(&out).expect("closed");
    assert_eq!(all.claimed, [(1, A), (3, A), (2, B)]);
    assert!(all.open.is_empty() && all.unanswered.is_empty());
    assert_eq!(tender.deadline(), None);
}

#[test]
fn nobody_waits_for_who_is_gone_but_what_it_was_awarded_may_be_claimed() {
    let (mut tender, mut out) = (open(&[1, 2]), Vec::new());
    tender.hear(Moment(5), A, bid(&[10, 30]), &mut out);
    tender.lose(Moment(6), &B, &mut out);
    assert!(!sent(&out).is_empty(), "awarded at once");
    tender.lose(Moment(7), &A, &mut out);
    assert_eq!(closed(&out).expect("closed").unanswered, [(1, A), (2, A)]);
}

#[test]
fn a_slot_whose_files_a_bidder_has_is_its_own_whatever_others_take_for_it() {
    let homes = [(2, B), (3, B), (1, NodeId::new([3; 32]))].into();
    let (mut out, bidders) = (Vec::new(), BTreeSet::from([A, B]));
    let lot = Lot { homes, ..lot(&[1, 2, 3]) };
    let mut tender = Tender::open(Moment(0), epoch(), lot, bidders, &mut out);
    out.clear();
    tender.hear(Moment(5), A, bid(&[10, 20, 30]), &mut out);
    tender.hear(Moment(6), B, bid(&[1000]), &mut out);
    let award = |indices: &[u32]| Message::Award { epoch: epoch(), indices: indices.to_vec() };
    assert_eq!(sent(&out), [(A, award(&[1, 3])), (B, award(&[2]))], "it has room for one");
}

#[test]
fn losers_are_released_and_what_nobody_took_is_said() {
    let mut tender = open(&[1, 2]);
    let mut out = Vec::new();
    tender.hear(Moment(1), A, bid(&[10]), &mut out);
    let decline = Some(Decline::Full { lacks: "cpu".into() });
    let no = Answer { epoch: epoch(), prices: vec![], decline, held: vec![] };
    tender.hear(Moment(2), B, Heard::Answer(no), &mut out);
    assert!(sent(&out).contains(&(B, Message::Release { epoch: epoch() })));
    tender.hear(Moment(3), A, Heard::Claimed(vec![1]), &mut out);
    assert_eq!(closed(&out).expect("closed").open, [2]);
}

#[test]
fn a_silent_candidate_costs_one_deadline_and_a_silent_winner_counts_as_holding() {
    let mut tender = open(&[1]);
    let mut out = Vec::new();
    tender.hear(Moment(1), A, bid(&[10]), &mut out);
    tender.step(Moment(599), &mut out);
    assert_eq!(sent(&out), []);
    tender.step(Moment(600), &mut out);
    assert_eq!(sent(&out).len(), 2, "an award, and a release for the silent one");
    tender.hear(Moment(601), B, bid(&[1]), &mut out);
    tender.step(Moment(2599), &mut out);
    assert_eq!(closed(&out), None);
    tender.step(Moment(2600), &mut out);
    assert_eq!(closed(&out).expect("closed").unanswered, [(1, A)]);
}

#[test]
fn a_slot_that_somebody_holds_is_not_awarded_again() {
    let mut tender = open(&[1, 2]);
    let mut out = Vec::new();
    let rank = ClaimRank { generation: lot(&[]).generation, epoch: epoch(), node: B };
    let held = Answer { epoch: epoch(), prices: vec![], decline: None, held: vec![(1, rank)] };
    tender.hear(Moment(1), B, Heard::Answer(held), &mut out);
    tender.hear(Moment(1), A, bid(&[10, 11]), &mut out);
    let award = Message::Award { epoch: epoch(), indices: vec![2] };
    assert!(sent(&out).contains(&(A, award)));
    tender.hear(Moment(3), A, Heard::Claimed(vec![2]), &mut out);
    assert_eq!(closed(&out).expect("closed").held, [(1, rank)]);
}

#[test]
fn a_tender_learns_from_declines_how_far_bidders_are() {
    let mut tender = open(&[1]);
    let mut out = Vec::new();
    for (node, answered) in [(A, 9), (B, 4)] {
        let decline = Some(Decline::Outdated { answered });
        let no = Answer { epoch: epoch(), prices: vec![], decline, held: vec![] };
        tender.hear(Moment(1), node, Heard::Answer(no), &mut out);
    }
    let closed = closed(&out).expect("closed");
    assert_eq!((closed.open, closed.outdated), (vec![1], Some(9)));
}

#[test]
fn standing_down_releases_everybody_before_the_award_only() {
    let mut tender = open(&[1]);
    let mut out = Vec::new();
    assert!(tender.clone().stand_down(&mut out));
    assert_eq!(sent(&out).len(), 2);
    tender.hear(Moment(1), A, bid(&[10]), &mut out);
    tender.hear(Moment(1), B, bid(&[10]), &mut out);
    assert!(!tender.stand_down(&mut out));
}

#[test]
fn copies_are_spread_over_the_places_that_have_fewest_whatever_they_cost_there() {
    let (c, d) = (NodeId::new([3; 32]), NodeId::new([4; 32]));
    let zones = [(A, "attic"), (B, "attic"), (c, "cellar"), (d, "cellar")];
    let labels = zones.map(|(node, zone)| {
        (node, gossip_core::labels::Labels::from([("zone".to_owned(), zone.to_owned())]))
    });
    let spread = ["node.labels.zone".parse().expect("a label")];
    let mut sharing = Sharing::over(&spread, labels.iter().map(|(node, it)| (node, it)));
    sharing.take(&A);
    let mut steps = Vec::new();
    let nodes = BTreeSet::from([A, B, c, d]);
    let lot = Lot { sharing, ..lot(&[1, 2, 3]) };
    let mut tender = Tender::open(Moment(0), epoch(), lot, nodes, &mut steps);
    for (node, price) in [(A, 1), (B, 2), (c, 50), (d, 60)] {
        let prices = vec![price, price + 100, price + 200];
        let answer = Answer { epoch: epoch(), prices, decline: None, held: vec![] };
        tender.hear(Moment(1), node, Heard::Answer(answer), &mut steps);
    }
    let won = steps.iter().filter_map(|step| match step {
        Step::Send(node, Message::Award { indices, .. }) => Some((*node, indices.clone())),
        _ => None,
    });
    // The cellar has none, then both have one.
    assert_eq!(won.collect::<Vec<_>>(), [(A, vec![2]), (c, vec![1]), (d, vec![3])]);
}

#[test]
fn who_may_not_be_the_first_to_call_waits_for_a_stalled_holder_and_leaves_it_an_older_copy() {
    let (mut out, first) = (Vec::new(), lot(&[1]));
    let older = ClaimRank { generation: first.generation, epoch: epoch(), node: B };
    let generation = Generation { counter: 2, ..first.generation };
    let lot = Lot { generation, heeds_older: true, is_unsure: true, ..first };
    let mut tender = Tender::open(Moment(0), epoch(), lot, BTreeSet::from([A, B]), &mut out);
    tender.hear(Moment(5), A, bid(&[10]), &mut out);
    tender.step(Moment(2000), &mut out);
    let answer = Answer { epoch: epoch(), prices: vec![], decline: None, held: vec![(1, older)] };
    tender.hear(Moment(2000), B, Heard::Answer(answer), &mut out);
    assert_eq!(closed(&out), Some(Closed { held: vec![(1, older)], ..Closed::default() }));
}
