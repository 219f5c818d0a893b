//! The command line's side of the operators' door.

use std::net::SocketAddr;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use gossip_core::grant::{Chain, Role};
use gossip_core::id::ClusterId;
use gossip_core::invite::Token;
use gossip_core::removal::Removal;
use gossip_core::sign::Key;
use gossip_core::wire::gate::{Claim, Hello, Life, Refusal, Reply, VERSION};
use starling_api::types::{Complaint, PORT};
use starling_server::auth::{hello, tls};
use tokio::io::{AsyncRead, AsyncWrite};

use crate::client::login::Login;

/// How long a peer may take to let an operator in.
const CONNECT_FOR: Duration = Duration::from_secs(5);

/// The member that answered last is preferred for so long. Then another is tried at each interval.
const HEAD_START: Duration = Duration::from_millis(500);
const NEXT_AFTER: Duration = Duration::from_millis(100);

/// Nobody checks it: keys are names here. It must be a valid name all the same.
const SERVER_NAME: &str = "starling";

/// A connection that was let in; each stream is one HTTP connection.
#[derive(Debug)]
pub(crate) struct Remote {
    /// Keeps the socket.
    _endpoint: quinn::Endpoint,
    connection: quinn::Connection,
}

impl Remote {
    /// Tries the known members in their order, each a little after the one before.
    pub(crate) async fn connect_any(login: &Login) -> Result<Self, Complaint> {
        let attempts = login.addresses.iter().zip(0_u32..).map(async |(address, turn)| {
            tokio::time::sleep(HEAD_START * turn.min(1) + NEXT_AFTER * turn).await;
            Self::connect(login, address).await
        });
        let (mut attempts, mut refusal) = (attempts.collect::<FuturesUnordered<_>>(), None);
        while let Some(attempt) = attempts.next().await {
            match attempt {
                Ok(remote) => return Ok(remote),
                Err(complaint) if complaint.code == "unreachable" => {}
                Err(complaint) => refusal = refusal.or(Some(complaint)),
            }
        }
        Err(refusal.unwrap_or_else(|| {
            let tried = starling_api::text::few(login.addresses.clone()).join(", ");
            unreachable(
                &format!("cluster {}", login.cluster.short()),
                format!("no answer from {tried}"),
            )
            .hint("check that a member runs, and that UDP port 7828 is open; if the members have new addresses, run `starling --peer ADDRESS status` once")
        }))
    }

    pub(crate) async fn connect(login: &Login, peer: &str) -> Result<Self, Complaint> {
        let hello = Hello {
            version: VERSION,
            cluster: login.cluster,
            claim: Claim::Member { chain: login.chain.clone() },
            removals: Vec::new(),
            life: Life::default(),
        };
        let (remote, reply) = talk(peer, &login.key(), |_| hello, login.cluster).await?;
        match reply {
            Reply::Welcome { .. } => Ok(remote),
            Reply::Granted { .. } => Err(odd(peer)),
            Reply::Refused(refusal) => Err(refused(peer, refusal)),
            Reply::Removed { proof } => Err(removed(peer, &proof)),
        }
    }

    pub(super) fn socket(&self) -> SocketAddr {
        self.connection.remote_address()
    }

    /// Opens one HTTP connection.
    pub(crate) async fn open(
        &self,
    ) -> Result<impl AsyncRead + AsyncWrite + Send + Unpin + 'static, Complaint> {
        let (send, receive) = self.connection.open_bi().await.map_err(|e| {
            Complaint::new("unreachable", "the peer disconnected")
                .because(e)
                .hint("try again, or another peer")
        })?;
        Ok(tokio::io::join(receive, send))
    }
}

/// Redeems an operator's token at the first of its addresses that can.
pub(crate) async fn login(token: &Token) -> Result<Login, Complaint> {
    if token.invitation.role != Role::Operator {
        return Err(Complaint::new("member_token", "this token is for a host, not an operator")
            .hint("`starling join TOKEN` uses it; `starling invite --operator` prints one for a person"));
    }
    let key = Key::from_seed(rand::random());
    let cluster = token.invitation.cluster;
    let mut last = Complaint::new("unreachable", "the token contains no address")
        .hint("create a new token: `starling invite --operator`");
    for address in &token.addresses {
        let hello = |asked| Hello {
            version: VERSION,
            cluster,
            claim: Claim::Invited {
                invitation: Box::new(token.invitation.clone()),
                proof: token.proof(&key.id(), &asked),
            },
            removals: Vec::new(),
            life: Life::default(),
        };
        match talk(address, &key, hello, cluster).await {
            Ok((_, Reply::Granted { yours, .. })) => {
                check(&yours, &cluster, &key, Role::Operator).ok_or_else(|| odd(address))?;
                return Ok(Login::new(cluster, &key, yours, token.addresses.clone()));
            }
            // What one member cannot do, another may.
            Ok((_, Reply::Refused(refusal @ (Refusal::NotReady | Refusal::Disk)))) => {
                last = refused(address, refusal);
            }
            Ok((_, Reply::Refused(refusal))) => return Err(refused(address, refusal)),
            Ok((_, Reply::Welcome { .. })) => last = odd(address),
            // Another member may be one still.
            Ok((_, Reply::Removed { proof })) => last = removed(address, &proof),
            Err(complaint) => last = complaint,
        }
    }
    Err(last)
}

/// The peer, this operator or the node that admitted it was removed.
fn removed(peer: &str, proof: &Removal) -> Complaint {
    let (whom, by) = (proof.subject.short(), proof.issuer().unwrap_or(proof.subject).short());
    Complaint::new("removed", format!("{peer} rejected this login"))
        .because(format!("node {by} removed the node or operator {whom} from the cluster"))
        .hint("try another peer, or get a new token from `starling invite --operator`")
}

fn check(chain: &Chain, cluster: &ClusterId, key: &Key, role: Role) -> Option<()> {
    (chain.verify(cluster, &key.id()) == Ok(role)).then_some(())
}

async fn talk(
    peer: &str,
    key: &Key,
    hello: impl FnOnce(gossip_core::id::NodeId) -> Hello,
    cluster: ClusterId,
) -> Result<(Remote, Reply), Complaint> {
    let late =
        |_elapsed| unreachable(peer, format!("no answer within {} s", CONNECT_FOR.as_secs()));
    tokio::time::timeout(CONNECT_FOR, async {
        let address = resolve(peer).await?;
        let any: SocketAddr = if address.is_ipv4() {
            (std::net::Ipv4Addr::UNSPECIFIED, 0).into()
        } else {
            (std::net::Ipv6Addr::UNSPECIFIED, 0).into()
        };
        let endpoint = quinn::Endpoint::client(any).map_err(|e| unreachable(peer, e))?;
        let config = tls::client(key).map_err(|e| unreachable(peer, e))?;
        let connecting = endpoint.connect_with(config, address, SERVER_NAME);
        let connection = connecting.map_err(|e| unreachable(peer, e))?;
        let connection = connection.await.map_err(|e| unreachable(peer, e))?;
        let asked = tls::peer(&connection).ok_or_else(|| odd(peer))?;
        let (mut send, mut receive) =
            connection.open_bi().await.map_err(|e| unreachable(peer, e))?;
        hello::say(&mut send, &hello(asked)).await.map_err(|e| unreachable(peer, e))?;
        let reply: Reply = hello::hear(&mut receive).await.map_err(|e| unreachable(peer, e))?;
        let chain = match &reply {
            Reply::Welcome { chain, .. } | Reply::Granted { chain, .. } => Some(chain),
            Reply::Refused(_) | Reply::Removed { .. } => None,
        };
        if chain.is_some_and(|chain| chain.verify(&cluster, &asked) != Ok(Role::Member)) {
            let complaint =
                Complaint::new("impostor", format!("{peer} is not a member of this cluster"));
            return Err(complaint
                .because("it received this operator's identity and grant, but no secret or request")
                .hint("check the address"));
        }
        Ok((Remote { _endpoint: endpoint, connection }, reply))
    })
    .await
    .map_err(late)?
}

async fn resolve(peer: &str) -> Result<SocketAddr, Complaint> {
    let bare_v6 = peer.parse::<std::net::Ipv6Addr>().is_ok();
    let has_port =
        !bare_v6 && peer.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    let full = match (has_port, bare_v6) {
        (true, _) => peer.to_owned(),
        (false, true) => format!("[{peer}]:{PORT}"),
        (false, false) => format!("{peer}:{PORT}"),
    };
    let mut found = tokio::net::lookup_host(full).await.map_err(|e| unreachable(peer, e))?;
    found.next().ok_or_else(|| unreachable(peer, "the name does not resolve"))
}

fn unreachable(peer: &str, why: impl ToString) -> Complaint {
    Complaint::new("unreachable", format!("cannot reach {peer}")).because(why).hint(
        "check the address, and that UDP reaches its --operator-listen port (7828 by default)",
    )
}

fn refused(peer: &str, refusal: Refusal) -> Complaint {
    Complaint::new("not_authorised", format!("{peer} rejected this operator"))
        .because(refusal)
        .hint("`starling invite --operator` on a member, then `starling login TOKEN` here")
}

fn odd(peer: &str) -> Complaint {
    Complaint::new("bad_answer", format!("{peer} sent an unexpected response"))
        .hint("client and agent may differ: compare `starling version` on both")
}
