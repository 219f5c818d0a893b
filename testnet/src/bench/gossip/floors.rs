//! What this machine takes for the least that a crowd has to do, in one process.
//!
//! Must never do more than every agent must: no handshake, no disk, no loop.

use std::hint::black_box;
use std::io;
use std::net::{Ipv4Addr, UdpSocket};
use std::thread;
use std::time::{Duration, Instant};

use gossip_core::id::ClusterId;
use gossip_core::sign::{Domain, Key, verifies};

use super::SETTLE;
use super::serf::NEWS_BYTES;

/// On a card: its member's, and that of whoever granted it.
const SIGNATURES: usize = 2;

/// To bring a datagram to each of so many sockets.
pub(super) fn fan_out(members: usize) -> io::Result<Duration> {
    let bind = |_| UdpSocket::bind((Ipv4Addr::LOCALHOST, 0));
    let (from, all) = (bind(0)?, (1..members).map(bind).collect::<io::Result<Vec<_>>>()?);
    all.iter().try_for_each(|it| it.set_read_timeout(Some(SETTLE)))?;
    let (began, mut news) = (Instant::now(), [0; NEWS_BYTES]);
    all.iter().try_for_each(|it| from.send_to(&news, it.local_addr()?).map(drop))?;
    all.iter().try_for_each(|it| it.recv(&mut news).map(drop))?;
    Ok(began.elapsed())
}

/// For each of so many to check the signatures of the others' cards, on all processors.
pub(super) fn proofs(members: usize) -> io::Result<Duration> {
    let (key, cluster) = (Key::from_seed([1; 32]), ClusterId::new([1; 32]));
    let (signer, signature) = (key.id(), key.sign(Domain::Batch, &cluster, &[]));
    let cores = thread::available_parallelism()?.get();
    let each = SIGNATURES * members * (members - 1) / cores;
    let holds = |_| verifies(&signer, Domain::Batch, &cluster, black_box(&[]), &signature);
    let began = Instant::now();
    let hold = thread::scope(|all| {
        let checks: Vec<_> = (0..cores).map(|_| all.spawn(|| (0..each).all(holds))).collect();
        checks.into_iter().all(|it| it.join().unwrap_or(false))
    });
    hold.then(|| began.elapsed()).ok_or_else(|| io::Error::other("a signature does not hold"))
}
