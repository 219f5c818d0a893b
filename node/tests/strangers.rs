//! Whoever is no member, at the gate of the shipped binary: turned away, named, and no
//! trouble to anybody else.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use crate::support::vitals::{SOON, address, answers, log, rss_kib, tcp};
use crate::support::{Host, until};
use gossip::raw::{Knock, Raw};
use gossip_core::grant::Chain;
use gossip_core::sign::Key;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpSocket;
use tokio::task::JoinSet;

/// Far more than one connection costs, far less than many do.
const GROWTH_MAX_KIB: u64 = 48 * 1024;

/// A few lines, however often somebody knocks.
const LOG_BYTES_MAX: usize = 16 * 1024;

fn key(n: u32) -> Key {
    let mut seed = [7; 32];
    seed[..4].copy_from_slice(&n.to_be_bytes());
    Key::from_seed(seed)
}

#[tokio::test(flavor = "multi_thread")]
async fn strangers_with_keys_of_their_own_cost_little_and_are_named() {
    strangers(300).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes minutes"]
async fn ten_thousand_strangers_cost_no_more() {
    strangers(10_000).await;
}

async fn strangers(count: u32) {
    const AT_ONCE: usize = 16;
    let host = Host::new("h1");
    host.up();
    let (agent, before, written) = (host.agent(), rss_kib(host.agent()), log(&host).len());
    let addresses = [address(&host, "tcp"), address(&host, "udp")];
    let mut knocking = JoinSet::new();
    for n in 0..count {
        if knocking.len() >= AT_ONCE {
            knocking.join_next().await.expect("some").expect("none panics");
        }
        let address = addresses[n as usize % 2].clone();
        knocking.spawn(async move {
            let key = key(n);
            let error = Raw::connect(&key, Chain::found(&key, 1), &address).await;
            assert!(error.is_err(), "let in: {error:?}");
        });
        if n % 300 == 150 {
            answers(&host);
        }
    }
    while let Some(done) = knocking.join_next().await {
        done.expect("none panics");
    }
    answers(&host);
    assert_eq!(host.agent(), agent, "the same agent");
    let grown = rss_kib(agent).saturating_sub(before);
    assert!(grown < GROWTH_MAX_KIB, "{grown} KiB more");
    let told = log(&host)[written..].to_owned();
    assert!(told.len() < LOG_BYTES_MAX, "{told}");
    assert!(told.contains("turned away") && told.contains("127.0.0.1"), "{told}");
    assert!(told.contains("not a member of this cluster"), "{told}");
    assert_eq!(host.json(&["node", "ls"])["items"].as_array().map(Vec::len), Some(1));
}

/// Does something at the gate of a host that has turned nobody away yet: it has to end that in time,
/// and to say who it was.
async fn is_turned_away(transport: &str, does: impl AsyncFnOnce(&mut Knock)) {
    let host = Host::new("h1");
    host.up();
    let (agent, begun) = (host.agent(), Instant::now());
    let mut knock = Knock::at(&key(900), &address(&host, transport)).await.expect("a stream");
    does(&mut knock).await;
    let asked = Instant::now();
    let heard = knock.until_ended().await.expect("it is ended");
    assert!(heard.is_empty(), "{heard:?}");
    assert!(asked.elapsed() < SOON * 8, "{transport}: {:?}", asked.elapsed());
    assert!(begun.elapsed() < SOON * 10, "{transport}: {:?}", begun.elapsed());
    answers(&host);
    assert_eq!(host.agent(), agent, "the same agent");
    let is_named = |line: &str| line.contains("turned away") && line.contains("from=127.0.0.1");
    until("it says who it was", || log(&host).lines().any(is_named));
    assert!(!log(&host).contains("panicked"), "{}", log(&host));
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_no_admission_ends_the_connection_and_nothing_else() {
    let huge = [0xff; 4].to_vec();
    let enormous = (1_u64 << 63).to_be_bytes().to_vec();
    let garbage = [&64_u32.to_be_bytes()[..], &[0xa5; 64]].concat();
    let cut_short = [&100_u32.to_be_bytes()[..], b"a few bytes"].concat();
    let nothing = Vec::new();
    for transport in ["tcp", "udp"] {
        for said in [&huge, &enormous, &garbage, &cut_short, &nothing] {
            // It may be hung up on before the last byte is out.
            is_turned_away(transport, async |knock| drop(knock.say(said).await)).await;
        }
        let drips = async |knock: &mut Knock| {
            let begun = Instant::now();
            knock.say(&1000_u32.to_be_bytes()).await.expect("it listens");
            while knock.say(b"x").await.is_ok() && begun.elapsed() < SOON * 20 {
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        };
        is_turned_away(transport, drips).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn connections_that_say_nothing_or_nonsense_keep_nobody_else_out() {
    // Far more than the gate has places.
    const MANY: usize = 600;
    let (h1, h2) = (Host::new("h1"), Host::new("h2"));
    h1.up();
    let (there, token) = (tcp(&h1), h1.invite(1));
    let agent = h1.agent();
    let before = rss_kib(agent);
    // From another address of this machine than members come from.
    let mut held = Vec::new();
    for n in 0..MANY {
        let socket = TcpSocket::new_v4().expect("a socket");
        socket.bind(SocketAddr::from(([127, 0, 0, 2], 0))).expect("an address");
        let Ok(mut stream) = socket.connect(there).await else { continue };
        match n {
            0..20 => drop(stream.write_all(&[0xff; 256]).await),
            // Half of a handshake.
            20..40 => drop(stream.write_all(b"\x13/multistream/1.0.0\n").await),
            _ => {}
        }
        held.push(stream);
    }
    let datagrams = std::net::UdpSocket::bind("127.0.0.2:0").expect("a socket");
    let port = address(&h1, "udp");
    let port = port.split('/').nth(4).and_then(|port| port.parse::<u16>().ok()).expect("a port");
    for n in 0..1000_u32 {
        let bytes: Vec<u8> = (0..1200_u32).map(|at| (n ^ at) as u8).collect();
        let _may_be_full = datagrams.send_to(&bytes, ("127.0.0.1", port));
    }
    answers(&h1);
    h2.join(&token);
    until("it is a member", || h1.run(&["node", "ls"]).ok().contains("h2"));
    assert_eq!(h1.agent(), agent, "the same agent");
    let grown = rss_kib(agent).saturating_sub(before);
    assert!(grown < GROWTH_MAX_KIB, "{grown} KiB more");
    until("it says who it was", || {
        let told = log(&h1);
        told.contains("turned away") && told.contains("from=127.0.0.2")
    });
    drop(held);
}
