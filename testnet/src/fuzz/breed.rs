//! New input from old: honest bytes, and what is done to them.
//!
//! What a parser checks first is put right again mostly, or nothing behind it would be tried.

use gossip::trial::Trial;
use gossip_core::advert::{Advert, Details, Disk, Images};
use gossip_core::bulletin::Bulletin;
use gossip_core::fact::{Claim, ClaimState, NodeCard, Outcome, Record, TaskEnd};
use gossip_core::grant::Chain;
use gossip_core::id::{ContentHash, JobId};
use gossip_core::intent::Edit;
use gossip_core::lease::{Refusal, Word};
use gossip_core::log::{Batch, Coverage, LogId};
use gossip_core::market::{Answer, Call, Draw, DrawId, Message};
use gossip_core::moment::WallTime;
use gossip_core::resources::Resources;
use gossip_core::sign::Key;
use gossip_core::slot::{ClaimRank, Epoch, Generation, GroupName, SlotId};
use gossip_core::spec::{JobKind, JobSpec, Program, TaskSpec};
use gossip_core::watch::Need;
use gossip_core::wire::{Age, Frame, Pass};
use starling_core::effect::Dice as _;

use super::{Input, JOB, Kind, log, submit};
use crate::sim::dice::Seeded;

/// The most that is done to one.
const CUTS_MAX: u64 = 6;

/// Bytes at the edges of what a length or a number may be.
const EDGES: [u8; 8] = [0, 1, 0x7e, 0x7f, 0x80, 0x81, 0xfe, 0xff];

/// The greatest numbers that CBOR has in each width, and the least.
const NUMBERS: [&[u8]; 4] = [
    &[0x1b, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff],
    &[0x1b, 0x7f, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff],
    &[0x1a, 0xff, 0xff, 0xff, 0xff],
    &[0x3a, 0x7f, 0xff, 0xff, 0xff],
];

/// A document's change begins with four bytes of its own, a checksum of all behind it, its kind
/// and its length.
const CHECKSUM: std::ops::Range<usize> = 4..8;
const LENGTH: usize = 9;

/// What members say in peace.
pub(super) fn honest() -> Vec<Input> {
    let changes = [submit(3), Edit::Stop, Edit::Remove]
        .into_iter()
        .filter_map(|edit| Trial::new(JOB).ok()?.edit(&log(3), &edit));
    let records = whole_log().into_iter().filter_map(|record| record.encode().ok());
    let frames = frames().into_iter().chain(of_the_mesh()).filter_map(|frame| frame.encode().ok());
    let of = |kind| move |bytes| Input { kind, bytes };
    let all = changes.map(of(Kind::Change)).chain(records.map(of(Kind::Record)));
    let seeds = (1..9_u64).map(|seed| of(Kind::Core)(seed.to_be_bytes().to_vec()));
    let all = all.chain(seeds);
    all.chain(frames.map(of(Kind::Frame))).collect()
}

pub(super) fn records() -> Vec<Record> {
    let key = Key::from_seed([1; 32]);
    let (_, chain) = Chain::found(&key, 1);
    let slot = SlotId { job: JOB, group: GroupName::main(), index: 1 };
    let generation = Generation { counter: 1, spec: ContentHash::of(b"spec") };
    let epoch = Epoch { counter: 1, tender: 2 };
    let claim = Claim {
        slot: slot.clone(),
        generation,
        epoch,
        state: ClaimState::Waiting { last: TaskEnd::Exited { code: 1 } },
        since: WallTime(1),
        restarts: 1,
        paused: false,
        health: None,
        on_trial: false,
        ailing: None,
        last_restart: None,
        containers: Vec::new(),
        pod_times: None,
        address: None,
        readiness: None,
        items: Default::default(),
        gpus: vec!["one".to_owned()],
    };
    let end = TaskEnd::Lost { reason: "it is gone".to_owned() };
    let outcome = Outcome {
        containers: Vec::new(),
        final_update: None,
        slot,
        generation,
        epoch,
        end,
        at: WallTime(2),
        restarts: 1,
    };
    let run = Program::process(vec!["true".to_owned()], None);
    let spec = JobSpec::of_task("web".to_owned(), JobKind::Service, 2, TaskSpec::of(run));
    let card = NodeCard::of("h1".to_owned(), chain);
    let mut records = vec![
        Record::Open { card, holdings: vec![claim.clone()] },
        Record::Claim(claim),
        Record::Outcome(outcome),
        Record::Buried(vec![JOB]),
    ];
    records.extend(spec.to_blob().ok().map(|(_, blob)| Record::Spec(blob)));
    records
}

/// Those, and another job that is submitted and said again by a checkpoint.
pub(super) fn whole_log() -> Vec<Record> {
    let (key, mut all) = (Key::from_seed([1; 32]), records());
    let (own, job) = (LogId { node: key.id(), ..log(1) }, JobId::new([8; JobId::LENGTH]));
    let change = Trial::new(job).ok().and_then(|it| it.edit(&own, &submit(1))).unwrap_or_default();
    let (card, number) = (NodeCard::of("h1".to_owned(), Chain::found(&key, 1).1), all.len() as u64);
    let (mut covers, origin) = (Coverage::default(), Some([1, 1, number]));
    covers.add(&LogId { start: 0, ..own }, 0);
    all.extend([
        Record::Intent { job, chapter: 0, change: change.clone() },
        Record::Checkpoint { card, holdings: Vec::new(), covers },
        Record::FormerIntent { job, chapter: 0, start: 1, nonce: 1, origin, change },
        Record::CheckpointEnd { first: number + 1, bytes: 1 },
    ]);
    all
}

fn advert(log: LogId) -> Advert {
    let (free, wall) = (Resources::new(1000, 1 << 30), WallTime(1));
    let details = Some(Box::new(Details {
        problems: None,
        conditions: Some([gossip_core::condition::NodeCondition::DiskHung].into()),
        memory_headroom: Some(6),
        memory_used: vec![(7, 8)],
        platform: Some("linux/riscv64".to_owned()),
        pools: "port".parse().into_iter().map(|name| (name, 5)).collect(),
        disk: Some(Disk { free: 1, all: 2 }),
        images: Images::of(&[ContentHash::of(b"image")].into()),
        bandwidth: Some(3),
        round_trip_us: Some(4),
        pressure: Some(50),
    }));
    Advert {
        log,
        next: 1,
        number: 1,
        free,
        capacity: free,
        running: 0,
        bidding: true,
        wall,
        details,
    }
}

/// Frames that no core hears of.
fn of_the_mesh() -> Vec<Frame> {
    let key = Key::from_seed([1; 32]);
    let ((cluster, _), own) = (Chain::found(&key, 1), LogId { node: key.id(), ..log(1) });
    let bulletin = Bulletin { hears: vec![log(2).node], ..Bulletin::of(advert(own)) };
    vec![
        Frame::Bulletins(Age::Fresh, bulletin.seal(&key, &cluster).into_iter().collect()),
        Frame::Numbers(vec![(own, 3)]),
        Frame::Need(Need::Work),
        Frame::Pass(Pass { log: own, token: ContentHash::of(b"token") }),
        Frame::Meet(vec![(std::net::Ipv4Addr::LOCALHOST, 1).into()]),
        Frame::Doubted(1),
        Frame::Ping,
        Frame::Echo(1),
        Frame::Echoed(1),
    ]
}

pub(super) fn frames() -> Vec<Frame> {
    let key = Key::from_seed([1; 32]);
    let (cluster, _) = Chain::found(&key, 1);
    let own = log(1);
    let run = Program::process(vec!["true".to_owned()], None);
    let spec = JobSpec::of_task("web".to_owned(), JobKind::Service, 2, TaskSpec::of(run));
    let (hash, blob) = spec.to_blob().unwrap_or((ContentHash::of(b""), Vec::new()));
    let (group, epoch) = (GroupName::main(), Epoch { counter: 3, tender: 2 });
    let generation = Generation { counter: 2, spec: hash };
    let rank = ClaimRank { generation, epoch, node: own.node };
    let slot = SlotId { job: JOB, group: group.clone(), index: 1 };
    let (indices, prices, held) = (vec![1, 2], vec![5, 6], vec![(1, rank)]);
    let call = Call {
        epoch,
        job: JOB,
        generation,
        spec: blob,
        group,
        indices: indices.clone().into(),
        hold_ms: 4000,
    };
    let of = DrawId { job: JOB, epoch, number: 1 };
    let market = [
        Message::Call(call.clone()),
        Message::Call(Call { indices: (1..5000).collect(), ..call.clone() }),
        Message::Draw(Draw::Offer(call.clone())),
        Message::Draw(Draw::Ask { of, count: 2 }),
        Message::Draw(Draw::Given { of, indices: indices.clone() }),
        Message::MakeWay(call),
        Message::Answer(Answer { epoch, prices, decline: None, held }),
        Message::Award { epoch, indices: indices.clone() },
        Message::Claimed { epoch, indices },
        Message::Driving { job: JOB },
        Message::Away { for_ms: 5 },
        Message::Probe { slot: slot.clone(), rank, nonce: 1 },
        Message::Ready { slot: slot.clone(), rank, nonce: 1 },
        Message::ReadyFor { slot: slot.clone(), rank, ms: 1 },
        Message::Lease(Word::Ask { slot: slot.clone(), epoch, round: 1, holds: true }),
        Message::Lease(Word::AskAs {
            panel: gossip_core::panel::Panel { term: 1, witnesses: Vec::new() },
            slot: slot.clone(),
            epoch,
            round: 1,
            holds: false,
        }),
        Message::Lease(Word::Granted { slot: slot.clone(), round: 1 }),
        Message::Lease(Word::Refused { slot: slot.clone(), round: 1, why: Refusal::Outranked }),
        Message::Lease(Word::End { slot, epoch }),
    ];
    let mut frames = vec![
        Frame::Vector(vec![(own, 3)]),
        Frame::Pull(vec![(own, 3)]),
        Frame::Batches(vec![Batch::sign(&key, &cluster, own, 0, vec![vec![1, 2, 3]])]),
        Frame::Persisted(own, 3),
        Frame::SeenAt(std::net::Ipv4Addr::LOCALHOST.into()),
        Frame::Advert(advert(own)),
    ];
    frames.extend(market.into_iter().map(Frame::Market));
    frames
}

/// Something new, of one of `known`.
pub(super) fn breed(dice: &mut Seeded, known: &[Input]) -> Option<Input> {
    let mut input = known.get(dice.index(known.len()))?.clone();
    let bytes = &mut input.bytes;
    for _ in 0..dice.range(1, CUTS_MAX) {
        let at = dice.index(bytes.len());
        let end = (at + dice.index(9)).min(bytes.len());
        match dice.below(10) {
            0 => drop(bytes.drain(at..end)),
            1 => bytes.insert(at, EDGES[dice.index(EDGES.len())]),
            2 => {
                let piece = bytes[at..end].to_vec();
                bytes.splice(at..at, piece);
            }
            3 => {
                let other = &known[dice.index(known.len())].bytes;
                let from = dice.index(other.len());
                let piece = other[from..(from + dice.index(32)).min(other.len())].to_vec();
                bytes.splice(at..end, piece);
            }
            4 | 5 => {
                let number = NUMBERS[dice.index(NUMBERS.len())];
                bytes.splice(at..(at + 1).min(bytes.len()), number.iter().copied());
            }
            6 | 7 => bytes.iter_mut().skip(at).take(1).for_each(|it| *it ^= 1 << dice.below(8)),
            _ => {
                let edge = EDGES[dice.index(EDGES.len())];
                bytes.iter_mut().skip(at).take(1).for_each(|it| *it = edge);
            }
        }
    }
    if input.kind == Kind::Change && dice.chance(950) {
        put_right(&mut input.bytes);
    }
    Some(input)
}

/// A change whose length and checksum are what follows.
fn put_right(bytes: &mut Vec<u8>) {
    let Some(head) = bytes.get(LENGTH..) else { return };
    let digits = head.iter().take_while(|byte| **byte >= 0x80).count() + 1;
    let Some(body) = head.get(digits..) else { return };
    let (mut length, mut said) = (body.len(), Vec::new());
    loop {
        let low = (length & 0x7f) as u8;
        length >>= 7;
        said.push(if length > 0 { low | 0x80 } else { low });
        if length == 0 {
            break;
        }
    }
    bytes.splice(LENGTH..LENGTH + digits, said);
    let sum = ContentHash::of(&bytes[CHECKSUM.end..]);
    bytes[CHECKSUM].copy_from_slice(&sum.as_bytes()[..CHECKSUM.len()]);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fuzz::{Fate, attempt};

    #[test]
    fn what_is_honest_is_taken_and_some_of_what_is_bred_too() {
        let honest = honest();
        for input in &honest {
            let fate = attempt(input);
            // A seed may come to nothing.
            let is_seed = input.kind == Kind::Core && fate == Ok(Fate::Refused);
            assert!(is_seed || fate == Ok(Fate::Taken), "{input:?}: {fate:?}");
        }
        let dice = &mut Seeded::new(1);
        let bred = (0..300).filter_map(|_| breed(dice, &honest));
        let taken = bred.filter(|input| attempt(input) == Ok(Fate::Taken)).count();
        assert!((5..250).contains(&taken), "{taken}");
    }
}
