//! A member that does not behave, against the shipped binary: it says too much, speaks for
//! others, and repeats what is long over. The others go on working, and say who it is.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use crate::support::vitals;
use crate::support::vitals::{address, answers, log, rss_kib};
use crate::support::{Host, PATIENCE, cluster, until};
use gossip::raw::Raw;
use gossip::{Config, PeerStream, Purpose};
use gossip_core::advert::Advert;
use gossip_core::bulletin::{Bulletin, Sealed};
use gossip_core::fact::{NodeCard, Record};
use gossip_core::grant::Chain;
use gossip_core::id::{ClusterId, JobId, NodeId};
use gossip_core::invite::Token;
use gossip_core::log::{Batch, LogId};
use gossip_core::market::Message;
use gossip_core::moment::WallTime;
use gossip_core::resources::Resources;
use gossip_core::sign::Key;
use gossip_core::watch::statement::{Signed, Statement, Word};
use gossip_core::wire::{Age, Frame, HEADER_BYTES, Header};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::task::JoinSet;

/// How long others are kept busy.
const FLOOD: Duration = Duration::from_secs(5);

/// How often a rogue says that it is there: as one that answers when it is doubted.
const BEAT: Duration = gossip_core::watch::TICK;

/// How long a test watches that something does not happen.
const A_WHILE: Duration = Duration::from_secs(2);

/// What queues and their members may come to.
const GROWTH_MAX_KIB: u64 = 64 * 1024;

/// A member's key and grant, without its manners.
#[derive(Clone)]
struct Rogue {
    key: Key,
    cluster: ClusterId,
    chain: Chain,
}

impl Rogue {
    async fn join(host: &Host) -> Self {
        let data = tempfile::tempdir().expect("a directory");
        let key = gossip::load_identity(data.path()).expect("a key");
        let token = Token::from_text(&host.invite(1)).expect("a token");
        let config =
            Config::new(data.path().to_owned(), vec![SocketAddr::from(([127, 0, 0, 1], 0))]);
        let started = gossip::start(config, key.clone(), Purpose::Join(token)).await;
        let started = started.expect("it is let in");
        started.gossip.shut_down().await;
        Self { key, cluster: started.cluster, chain: started.chain }
    }

    async fn connect(&self, host: &Host) -> Raw {
        let member = (self.cluster, self.chain.clone());
        Raw::connect(&self.key, member, &address(host, "udp")).await.expect("let in")
    }

    /// Connects, and says often enough that it is there.
    async fn stay(&self, host: &Host) -> (Raw, JoinSet<()>) {
        let mut raw = self.connect(host).await;
        let mut stream = raw.open().await.expect("opens");
        let alive = Frame::Vector(Vec::new()).encode().expect("encodes");
        let mut beats = JoinSet::new();
        beats.spawn(async move {
            while stream.write_all(&alive).await.is_ok() && stream.flush().await.is_ok() {
                tokio::time::sleep(BEAT).await;
            }
        });
        (raw, beats)
    }

    fn name(&self) -> String {
        self.key.id().short()
    }

    /// In how many lines of a host's log it is named with these words.
    fn named(&self, host: &Host, words: &str) -> usize {
        log(host).lines().filter(|it| it.contains(words) && it.contains(&self.name())).count()
    }

    /// Signs what somebody is to have free.
    fn sign(&self, advert: Advert) -> Sealed {
        Bulletin::of(advert).seal(&self.key, &self.cluster).expect("seals")
    }
}

async fn say(stream: &mut PeerStream, frame: &Frame) {
    stream.write_all(&frame.encode().expect("encodes")).await.expect("it listens");
    stream.flush().await.expect("it listens");
}

/// Asks for all bulletins until one of that node's is among them.
async fn bulletin_of(node: NodeId, raw: &mut Raw) -> Sealed {
    let (mut asking, mut told) =
        (raw.open().await.expect("opens"), raw.accept().await.expect("it speaks"));
    loop {
        let mut header = [0; HEADER_BYTES];
        told.read_exact(&mut header).await.expect("a frame");
        let header = Header::read(header).expect("a header");
        let mut payload = vec![0; header.length];
        told.read_exact(&mut payload).await.expect("a frame");
        match Frame::decode(header, &payload).expect("decodes") {
            Some(Frame::Bulletins(_, all)) => {
                match all.into_iter().find(|it| it.log.node == node) {
                    Some(sealed) => return sealed,
                    None => continue,
                }
            }
            _ => say(&mut asking, &Frame::Numbers(Vec::new())).await,
        }
    }
}

fn advert(log: LogId, number: u64) -> Advert {
    let free = Resources { cpu_milli: 64_000, ..Resources::default() };
    Advert {
        log,
        next: 1,
        number,
        free,
        capacity: free,
        running: 0,
        bidding: true,
        wall: WallTime(0),
        details: None,
    }
}

fn id_of(host: &Host, n: usize) -> NodeId {
    let nodes = host.json(&["node", "ls"]);
    nodes["items"][n]["id"].as_str().and_then(|id| id.parse().ok()).expect("its id")
}

fn runs_something(host: &Host) {
    let asked = Instant::now();
    host.run(&["run", "--exec", "--", "true"]).ok();
    let took = asked.elapsed();
    assert!(took < PATIENCE, "{took:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_says_too_much_holds_up_nobody_else() {
    let hosts = cluster(2);
    let rogue = Rogue::join(&hosts[0]).await;
    let mut raw = rogue.connect(&hosts[0]).await;
    let (agent, before) = (hosts[0].agent(), rss_kib(hosts[0].agent()));
    let mut streams = Vec::new();
    for _ in 0..8 {
        streams.push(raw.open().await.expect("opens"));
    }
    let began = Instant::now();
    let mut flood = JoinSet::new();
    for (n, mut stream) in (0..).zip(streams) {
        let said = Frame::Market(Message::Driving { job: JobId::new([n; 16]) });
        let said = said.encode().expect("encodes").repeat(1000);
        flood.spawn(async move { while stream.write_all(&said).await.is_ok() {} });
    }
    // On a busy machine it takes longer to say too much.
    while began.elapsed() < FLOOD || rogue.named(&hosts[0], "says too much") == 0 {
        assert!(began.elapsed() < PATIENCE, "it is not named: {}", log(&hosts[0]));
        answers(&hosts[0]);
        hosts.iter().for_each(runs_something);
    }
    flood.shutdown().await;
    assert_eq!(hosts[0].agent(), agent, "the same agent");
    let grown = rss_kib(agent).saturating_sub(before);
    assert!(grown < GROWTH_MAX_KIB, "{grown} KiB more");
}

#[tokio::test(flavor = "multi_thread")]
async fn who_speaks_for_others_or_without_end_is_not_believed() {
    let hosts = cluster(2);
    let rogue = Rogue::join(&hosts[0]).await;
    let (mut raw, _beats) = rogue.stay(&hosts[0]).await;
    let free = |host: &Host| {
        let nodes = host.json(&["node", "ls"]);
        [0, 1].map(|n| nodes["items"][n]["free"]["cpu_milli"].as_u64().expect("it is told"))
    };
    let before = free(&hosts[0]);
    let h2 = id_of(&hosts[0], 1);
    let mut stream = raw.open().await.expect("opens");
    let forged = rogue.sign(advert(LogId { node: h2, start: 900, nonce: 1 }, 1));
    say(&mut stream, &Frame::Bulletins(Age::Fresh, vec![forged])).await;
    let is_named = |words| rogue.named(&hosts[0], words) > 0;
    until("it is named", || is_named("its node did not sign"));
    let mut say = async |node, numbers: std::ops::Range<u64>| {
        let log = LogId { node, start: 900, nonce: 1 };
        let frames = numbers.map(|number| Frame::Advert(advert(log, number)).encode());
        let bytes: Vec<u8> = frames.flat_map(|frame| frame.expect("encodes")).collect();
        stream.write_all(&bytes).await.expect("it listens");
        stream.flush().await.expect("it listens");
    };
    say(h2, 0..1).await;
    until("it speaks for nobody else", || is_named("in another member's name"));
    say(rogue.key.id(), 0..1000).await;
    until("it says no news for ever", || is_named("says too often"));
    answers(&hosts[0]);
    hosts.iter().for_each(runs_something);
    until("all is free again", || free(&hosts[0]) == before);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_record_that_does_not_hold_is_left_out_and_named_in_status() {
    let hosts = cluster(2);
    let rogue = Rogue::join(&hosts[0]).await;
    let (mut raw, _beats) = rogue.stay(&hosts[0]).await;
    let log = LogId { node: rogue.key.id(), start: 900, nonce: 1 };
    let card = NodeCard::of("rogue".to_owned(), rogue.chain.clone());
    let records = [
        Record::Open { card, holdings: Vec::new() },
        Record::Intent {
            job: JobId::new([1; 16]),
            chapter: 0,
            change: b"no change at all".to_vec(),
        },
    ];
    let records = records.map(|record| record.encode().expect("encodes")).to_vec();
    let batch = Batch::sign(&rogue.key, &rogue.cluster, log, 0, records);
    let mut stream = raw.open().await.expect("opens");
    say(&mut stream, &Frame::Batches(vec![batch])).await;
    let named = |host: &Host| {
        let warnings = host.json(&["status"])["warnings"].to_string();
        warnings.contains("rogue wrote an invalid record") && warnings.contains("it is no change")
    };
    until("all name it", || hosts.iter().all(named));
    let problems = hosts[1].json(&["status"])["problems"].take();
    let mut codes = problems.as_array().into_iter().flatten().map(|problem| &problem["code"]);
    assert!(codes.any(|code| code == "invalid_records"), "{problems}");
    hosts[0].crash_agent();
    hosts[0].up();
    until("it is still named after a restart", || named(&hosts[0]));
    hosts.iter().for_each(runs_something);
}

#[tokio::test(flavor = "multi_thread")]
async fn what_a_node_said_before_it_died_brings_it_back_for_nobody() {
    let hosts = cluster(2);
    let rogue = Rogue::join(&hosts[0]).await;
    let (mut raw, _beats) = rogue.stay(&hosts[0]).await;
    let old = tokio::time::timeout(PATIENCE, bulletin_of(id_of(&hosts[0], 1), &mut raw)).await;
    let old = Frame::Bulletins(Age::Fresh, vec![old.expect("it is overheard")]);
    hosts[1].run(&["down"]).ok();
    hosts[1].up();
    // What it is asked now is on the other disk too before it answers.
    runs_something(&hosts[1]);
    hosts[1].kill_all();
    hosts[0].crash_agent();
    hosts[0].up();
    let ready = || hosts[0].run(&["node", "ls"]).ok().matches("ready").count();
    until("it is gone", || ready() == 1);
    let (mut raw, _beats) = rogue.stay(&hosts[0]).await;
    let mut stream = raw.open().await.expect("opens");
    let end = Instant::now() + A_WHILE;
    while Instant::now() < end {
        say(&mut stream, &old).await;
        assert_eq!(ready(), 1, "an old advert is a sign of life");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn who_says_what_is_no_frame_or_signs_for_nobody_is_named_and_not_without_end() {
    const OFTEN: usize = 100;
    let hosts = cluster(1);
    let (host, agent) = (&hosts[0], hosts[0].agent());
    let rogue = Rogue::join(host).await;
    let (mut raw, _beats) = rogue.stay(host).await;
    let log = LogId { node: rogue.key.id(), start: 900, nonce: 1 };
    let card = NodeCard::of("rogue".to_owned(), rogue.chain.clone());
    let open = Record::Open { card, holdings: Vec::new() }.encode().expect("encodes");
    let batch = Batch::sign(&rogue.key, &rogue.cluster, log, 0, vec![open]);
    say(&mut raw.open().await.expect("opens"), &Frame::Batches(vec![batch.clone()])).await;
    until("it has a life", || host.run(&["node", "ls"]).ok().contains("rogue"));
    let forged = Batch { log: LogId { node: id_of(host, 0), ..log }, ..batch };
    let alive = Statement { about: log, round: 1, word: Word::Alive };
    let unsigned = Signed::seal(&rogue.key, &ClusterId::new([0; 32]), alive).expect("seals");
    let all: [&[u8]; 6] = [
        // Beyond all bounds, cut short, no vector, a list of 2^63.
        &[1, 1, 0xff, 0xff, 0xff, 0xff],
        &[1, 1, 0, 0, 0, 100, 0],
        &[1, 1, 0, 0, 0, 3, 0xff, 0xff, 0xff],
        &[3, 1, 0, 0, 0, 9, 253, 0, 0, 0, 0, 0, 0, 0, 0x80],
        &Frame::Batches(vec![forged]).encode().expect("encodes"),
        &Frame::Said(unsigned.bytes().to_vec()).encode().expect("encodes"),
    ];
    let mut says = async |bytes: &[u8]| {
        let mut stream = raw.open().await.expect("opens");
        // It may be hung up on before the last byte is out.
        let _hung_up = (stream.write_all(bytes).await, stream.shutdown().await);
        let _ended = stream.read(&mut [0]).await;
    };
    for (before, bytes) in all.into_iter().enumerate() {
        says(bytes).await;
        until(&format!("it is named for {bytes:?}"), || rogue.named(host, "rejected a") > before);
        answers(host);
    }
    for _ in 0..OFTEN {
        says(all[0]).await;
    }
    runs_something(host);
    assert!(rogue.named(host, "rejected a") < OFTEN / 2, "{}", vitals::log(host));
    assert_eq!(host.agent(), agent, "the same agent");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_has_only_so_many_streams() {
    const MANY: usize = 32;
    let hosts = cluster(1);
    let rogue = Rogue::join(&hosts[0]).await;
    let (mut raw, _beats) = rogue.stay(&hosts[0]).await;
    let mut open = Vec::new();
    for _ in 0..MANY {
        open.push(raw.open().await.expect("opens"));
    }
    until("it is named", || rogue.named(&hosts[0], "too many streams") > 0);
    let last = open.last_mut().expect("many");
    let ended = tokio::time::timeout(PATIENCE, last.read(&mut [0])).await.expect("it is closed");
    assert!(matches!(ended, Ok(0) | Err(_)), "{ended:?}");
}
