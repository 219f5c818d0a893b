//! The shipped cores where no machine is large enough: what a call costs whoever makes it, and how
//! well bidding places beside a scheduler that knows everything.

use std::time::{Duration, Instant};

use gossip_core::constraint::Place;
use gossip_core::id::{JobId, NodeId};
use gossip_core::labels::Labels;
use gossip_core::market::Message;
use gossip_core::moment::Moment;
use gossip_core::resources::DEFAULT_ASK;
use gossip_core::slot::{Epoch, Generation, GroupName, SlotId};
use gossip_core::spec::{COUNT_MAX, JobKind, JobSpec, Program, TaskSpec};
use starling_core::bidder::{Bidder, Lacks, Trust};
use starling_core::ledger::{AllocationId, Ledger};
use starling_core::tender::{Heard, Lot, Step, Tender};
use testnet::sim::load::{Load, Times};

use crate::bench::at;
use crate::bench::figures::{Figure, Must};

/// The most nodes, and the slots for each of a call at any size: there it is the largest that can be.
const NODES_MAX: u32 = 5000;
const SLOTS_A_NODE: u32 = COUNT_MAX / NODES_MAX;

/// What each node has room for.
const ROOM: u32 = 16;

/// Sizes of clusters under load.
const LOADED: [usize; 5] = [1, 10, 25, 100, 1000];

const JOB: JobId = JobId::new([1; 16]);

pub(super) fn figures() -> Vec<Figure> {
    let ms = |nodes, slots| {
        let times = (0..5).map(|_| Some(call(nodes, slots)?.as_secs_f64() * 1000.0));
        at(times.collect::<Option<_>>()?, 50)
    };
    let a_slot =
        |nodes| Some(ms(nodes, nodes * SLOTS_A_NODE)? * 1000.0 / f64::from(nodes * SLOTS_A_NODE));
    let mut figures = vec![
        Figure::new("10,000 slots over 1,000 nodes: driver and bidders", "ms", ms(1000, 10_000))
            .must(Must::Below(200.0)),
        Figure::new("a slot among 5,000 nodes", "us", a_slot(NODES_MAX))
            .against("among 10", a_slot(10))
            .must(Must::RatioAtMost(2.0)),
    ];
    for nodes in LOADED {
        eprintln!("{nodes} simulated nodes under load");
        figures.extend(loaded(nodes, 80));
        figures.extend(loaded(nodes, 90).map(|figure| Figure { must: None, ..figure }));
    }
    figures
}

fn loaded(nodes: usize, percent: u64) -> [Figure; 3] {
    let load = Load::mixed(1, nodes, percent);
    let (ours, central, sampled) = (load.by_bidding(), load.by_oracle(), load.by_sampling());
    let figure = |what: &str, part: fn(&Times) -> u64, (name, theirs), most| {
        let seconds = |times: &Times| Some(part(times) as f64 / 1000.0);
        Figure::new(format!("{nodes} nodes at {percent} %: {what}"), "s", seconds(&ours))
            .against(name, seconds(theirs))
            .must(Must::RatioAtMost(most))
    };
    [
        figure("makespan", |it| it.makespan_ms, ("omniscient", &central), 1.12),
        figure("p95 response", |it| it.p95_ms, ("omniscient", &central), 1.12),
        figure("p95 response", |it| it.p95_ms, ("Sparrow", &sampled), 1.0),
    ]
}

/// From the call to the last claim, all on this thread; `None` if a slot stays open.
fn call(nodes: u32, slots: u32) -> Option<Duration> {
    let task = TaskSpec::of(Program::process(vec!["true".to_owned()], None));
    let spec = JobSpec::of_task("array".to_owned(), JobKind::Batch, 1, task);
    let (hash, blob) = spec.to_blob().ok()?;
    let mut bidders: Vec<_> = (0..nodes).map(bidder).collect();
    let began = Instant::now();
    let lot = Lot {
        excluded: Default::default(),
        job: JOB,
        generation: Generation { counter: 1, spec: hash },
        spec: blob,
        group: GroupName::main(),
        indices: (1..=slots).collect(),
        homes: Default::default(),
        homebound: [].into(),
        doubted: Default::default(),
        deciders: None,
        sharing: Default::default(),
        all_or_none: false,
        heeds_older: false,
        is_unsure: false,
    };
    let claimed = settle(Epoch { counter: 1, tender: 1 }, lot, &spec, &mut bidders)?;
    (claimed == slots as usize).then(|| began.elapsed())
}

fn bidder(number: u32) -> Bidder {
    let mut key = [0; 32];
    key[..4].copy_from_slice(&number.to_be_bytes());
    let place = Place { id: NodeId::new(key), name: String::new(), labels: Labels::new() };
    let ledger = Ledger::new(DEFAULT_ASK.times(ROOM), Vec::new());
    Bidder::new(ledger, Trust::Withheld, Lacks::default(), place)
}

/// One tender among bidders in the order of their keys; how many slots were claimed.
fn settle(epoch: Epoch, lot: Lot, spec: &JobSpec, bidders: &mut [Bidder]) -> Option<usize> {
    let (now, driver, mut steps) = (Moment(0), bidders.first()?.place.id, Vec::new());
    let all = bidders.iter().map(|it| it.place.id).collect();
    let mut tender = Tender::open(now, epoch, lot, all, &mut steps);
    let mut claimed = None;
    while let Some(step) = steps.pop() {
        let (to, message) = match step {
            Step::Send(to, message) => (to, message),
            Step::Tell(_) => continue,
            Step::Closed(closed) => {
                claimed = Some(closed.claimed.len());
                continue;
            }
        };
        let bidder = &mut bidders[bidders.binary_search_by_key(&to, |it| it.place.id).ok()?];
        if let Message::Call(call) = message {
            let answer = bidder.answer(now, driver, &call, spec, Vec::new());
            tender.hear(now, to, Heard::Answer(answer), &mut steps);
            continue;
        }
        if let Message::Award { indices, .. } = message {
            for index in &indices {
                let slot = SlotId { job: JOB, group: GroupName::main(), index: *index };
                bidder.ledger.claim(&AllocationId { slot, epoch })?;
            }
            tender.hear(now, to, Heard::Claimed(indices), &mut steps);
        }
        bidder.release(&driver, &epoch);
    }
    claimed
}
