//! Swarms alone, over real sockets: whom they take, and how often.

use futures::future::select_all;
use futures::{FutureExt as _, StreamExt as _};
use gossip_core::grant::{Chain, Role};
use gossip_core::sign::Key;
use libp2p::Multiaddr;
use libp2p::multiaddr::Protocol;
use libp2p::swarm::dial_opts::DialOpts;
use libp2p::swarm::{ListenError, SwarmEvent};

use super::*;
use crate::transport::backlog::WAITING_MAX;
use crate::transport::peer_ids;

type Said = SwarmEvent<BehaviourEvent>;

fn key(number: u8) -> Key {
    Key::from_seed([number; 32])
}

/// Makes that key a member of the cluster of that founder.
fn admit(gatekeeper: &Gatekeeper, number: u8, founder: u8) {
    let (cluster, first) = Chain::found(&key(founder), 1);
    let chain = first.extend(&key(founder), &cluster, key(number).id(), Role::Member, 1);
    gatekeeper.settle(cluster, chain.expect("a short chain"));
}

fn member(number: u8, founder: u8) -> (Swarm<Behaviour>, Arc<Gatekeeper>, Inbound) {
    let gatekeeper = Arc::new(Gatekeeper::new(&key(number)));
    admit(&gatekeeper, number, founder);
    let keypair = peer_ids::keypair(&key(number)).expect("a key");
    let (swarm, inbound) =
        build(&keypair, Arc::clone(&gatekeeper), Door::new().0, false).expect("built");
    (swarm, gatekeeper, inbound)
}

/// Runs all until one of them says what is looked for.
async fn until<T>(
    all: &mut [Swarm<Behaviour>],
    whose: usize,
    found: impl Fn(Said) -> Option<T>,
) -> T {
    let search = async {
        loop {
            let (said, by, _) = select_all(all.iter_mut().map(|it| it.select_next_some())).await;
            if by == whose
                && let Some(it) = found(said)
            {
                return it;
            }
        }
    };
    tokio::time::timeout(Duration::from_secs(60), search).await.expect("it is said")
}

async fn listen(all: &mut [Swarm<Behaviour>], who: usize, at: Multiaddr) -> Multiaddr {
    all[who].listen_on(at).expect("listens");
    let there = |said| match said {
        Said::NewListenAddr { address, .. } => Some(address),
        _ => None,
    };
    until(all, who, there).await
}

/// What becomes of a dial, as the one sees it that is dialed.
#[expect(clippy::result_large_err, reason = "libp2p defines the error")]
async fn dial(
    all: &mut [Swarm<Behaviour>],
    (from, to): (usize, usize),
    at: &Multiaddr,
) -> Result<(), ListenError> {
    let options = DialOpts::unknown_peer_id().address(at.clone()).allocate_new_port().build();
    all[from].dial(options).expect("dials");
    let end = |said| match said {
        Said::ConnectionEstablished { .. } => Some(Ok(())),
        Said::IncomingConnectionError { error, .. } => Some(Err(error)),
        _ => None,
    };
    until(all, to, end).await
}

fn anywhere() -> Multiaddr {
    "/ip4/127.0.0.1/udp/0/quic-v1".parse().expect("an address")
}

#[tokio::test]
async fn a_relay_that_lets_a_stranger_in_does_not_bring_it_past_the_gate() {
    let (relay, gate_of_relay, _) = member(1, 100);
    let mut all = [relay, member(2, 100).0, member(3, 100).0, member(4, 200).0];
    let relay = listen(&mut all, 0, anywhere()).await;
    all[0].add_external_address(relay.clone());
    let through = relay.with(Protocol::P2p(*all[0].local_peer_id())).with(Protocol::P2pCircuit);
    let behind = listen(&mut all, 1, through).await;
    dial(&mut all, (2, 1), &behind).await.expect("a member passes that way");

    admit(&gate_of_relay, 1, 200);
    let refused = dial(&mut all, (3, 1), &behind).await.expect_err("a stranger does not");
    assert!(format!("{refused:?}").contains("TurnedAway(NotAMember)"), "{refused:?}");
    assert!(!all[1].is_connected(all[3].local_peer_id()));
}

#[tokio::test]
async fn one_member_gets_so_many_connections_and_others_get_theirs_all_the_same() {
    let mut all = [1, 2, 3].map(|number| member(number, 100).0);
    let at = listen(&mut all, 0, anywhere()).await;
    // Its own limit is not what is asked.
    *all[1].behaviour_mut().limits.limits_mut() = ConnectionLimits::default();
    for _ in 0..CONNECTIONS_PER_PEER_MAX {
        dial(&mut all, (1, 0), &at).await.expect("within the limit");
    }
    let refused = dial(&mut all, (1, 0), &at).await;
    assert!(matches!(refused, Err(ListenError::Denied { .. })), "{refused:?}");
    dial(&mut all, (2, 0), &at).await.expect("another member");
}

#[tokio::test]
async fn streams_wait_for_a_task_that_is_late_and_one_who_opens_too_many_loses_only_its_own() {
    let (late, _, mut inbound) = member(1, 100);
    let mut all = [late, member(2, 100).0, member(3, 100).0];
    let at = listen(&mut all, 0, anywhere()).await;
    let [to, greedy, modest] = all.each_ref().map(|it| *it.local_peer_id());
    let mut open = Vec::new();
    for (who, count) in [(1, WAITING_MAX + 10), (2, 1)] {
        let options = DialOpts::unknown_peer_id().address(at.clone()).build();
        all[who].dial(options).expect("dials");
        until(&mut all, who, |it| matches!(it, Said::ConnectionEstablished { .. }).then_some(()))
            .await;
        let mut control = all[who].behaviour().streams.new_control();
        for _ in 0..count {
            tokio::select! {
                stream = control.open_stream(to, PEER_PROTOCOL) => open.push(stream.expect("opens")),
                () = until(&mut all, 0, |_| None) => {}
            }
        }
    }
    let waiting = std::iter::from_fn(|| inbound.frames.next().now_or_never()?);
    let from: Vec<_> = waiting.map(|(peer, _)| peer).collect();
    let counts = [greedy, modest].map(|peer| from.iter().filter(|it| **it == peer).count());
    assert_eq!(counts, [WAITING_MAX + 1, 1]);
}
