//! From a data directory to a running member.
//!
//!     journal ─▶ learn ─▶ listen ─▶ found, resume or join ─▶ scribe, loop
//!
//! Nothing is written until it is clear what this start is: one that fails
//! leaves the data as it was. A start that succeeds has a log of its own, under
//! a start counter that no earlier one used.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use gossip_core::fact::Update;
use gossip_core::grant::{Chain, Role};
use gossip_core::id::{ClusterId, NodeId};
use gossip_core::invite::Token;
use gossip_core::log::LogId;
use gossip_core::object::ObjectUpdate;
use gossip_core::removal::Standing;
use gossip_core::sign::Key;
use gossip_core::watch::Watch;
use libp2p::Multiaddr;
use libp2p::swarm::{Swarm, SwarmEvent};
use rand::RngExt as _;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;

use crate::admission::gatekeeper::{self, Gatekeeper};
use crate::admission::join::{self, JoinError};
use crate::alarm::Alarm;
use crate::api::{Event, Flawed};
use crate::feed::{self, Feed, Inlets, Reach, Roster, Watching};
use crate::handle::Gossip;
use crate::replication::crash_guard::Suspects;
use crate::replication::log_state::{Knowledge, News};
use crate::replication::receipts::Receipts;
use crate::replication::sync::Sync;
use crate::store::journal::{Contents, Journal, Membership};
use crate::store::journal_error::JournalError;
use crate::store::writer::{self, Author, Scribe};
use crate::transport::address_book::Book;
use crate::transport::lazy_stream::Lazy;
use crate::transport::link::{self, Intake};
use crate::transport::listen::listen;
use crate::transport::peer_ids;
use crate::transport::request_streams;
use crate::transport::swarm::{self, Behaviour, BehaviourEvent, Inbound};
use crate::watch::{Door, Watcher};

/// Frames read that the loop has not handled.
const HEARD_MAX: usize = 256;

/// Frames of records on their way through the scribe, of all peers together.
const TAKES_MAX: usize = 16;

/// Where data is kept and peers are awaited.
#[derive(Clone, Debug)]
pub struct Config {
    /// The data directory, with the node's key in it.
    pub data: PathBuf,
    /// Each is QUIC over UDP and TCP on the same port; port 0 lets the system choose.
    pub listen: Vec<SocketAddr>,
    /// Further multiaddrs to tell others, such as a router's that forwards here.
    pub announce: Vec<String>,
    /// Whether members are looked for on this network, by multicast DNS.
    pub mdns: bool,
    /// Of so many removed jobs that it changed this node keeps a tombstone.
    pub tombstones: usize,
}

impl Config {
    /// For a node that announces nothing else, and looks for nobody.
    pub fn new(data: PathBuf, listen: Vec<SocketAddr>) -> Self {
        let tombstones = gossip_core::checkpoint::TOMBSTONES_KEPT;
        Self { data, listen, announce: Vec::new(), mdns: false, tombstones }
    }
}

/// What this start is for.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "made once for each start")]
pub enum Purpose {
    /// Go on as a member.
    Resume,
    /// Found a cluster, or go on if this node is a member already.
    Found,
    /// Join with a token, or go on if this node is a member of that cluster already, and look for
    /// the others at the token's addresses too. A member whose grant was taken away by a removal
    /// joins anew, under its key.
    Join(Token),
}

/// A member that runs.
#[derive(Debug)]
pub struct Started {
    /// What can be asked of it.
    pub gossip: Gossip,
    /// What it tells.
    pub events: mpsc::Receiver<Event>,
    /// Its cluster.
    pub cluster: ClusterId,
    /// Why it may speak.
    pub chain: Chain,
    /// The log of this start. Its first record must be [`gossip_core::fact::Record::Open`].
    pub log: LogId,
    /// What the journal held, each log's in its own order, intents last and whole.
    pub past: Vec<(LogId, Update)>,
    /// Where it listens, for its card.
    pub addresses: Vec<String>,
    /// What others wrote, and does not hold.
    pub flawed: Vec<Flawed>,
    /// Its journal was damaged: [`Event::Outrun`] tells once others have said what it wrote.
    /// Until then nothing is known of what runs here.
    pub is_rescued: bool,
}

/// Why a node does not run. Its data is as it was.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The data directory.
    #[error(transparent)]
    Journal(#[from] JournalError),
    /// Nothing to resume.
    #[error("this node belongs to no cluster; create one, or join one with a token")]
    NotAMember,
    /// It can be in one cluster only.
    #[error("this node belongs to cluster {}, and the token is for {}; \
             give the new one a --data of its own", ours.short(), theirs.short())]
    OtherCluster {
        /// Its own.
        ours: ClusterId,
        /// The token's.
        theirs: ClusterId,
    },
    /// For a person, not a node.
    #[error("this token admits an operator, not a host; ask for one that admits a host")]
    OperatorToken,
    /// Nobody let it in.
    #[error(transparent)]
    Join(#[from] JoinError),
    /// No socket.
    #[error(
        "cannot listen on {socket} ({reason}); is another agent running? \
             Choose another with --listen"
    )]
    Listen {
        /// Which.
        socket: SocketAddr,
        /// Why.
        reason: String,
    },
    /// Not a multiaddr.
    #[error("cannot announce {0:?}; an address looks like /ip4/203.0.113.7/udp/7827/quic-v1")]
    Announce(String),
    /// The system refused something basic.
    #[error("cannot start the network")]
    Io(#[from] std::io::Error),
}

/// Starts a node for `purpose`.
pub async fn start(config: Config, key: Key, purpose: Purpose) -> Result<Started, StartError> {
    let announced = announced(&config.announce)?;
    let (data, node) = (config.data.clone(), key.id());
    let opened = tokio::task::spawn_blocking(move || Journal::open(&data, node));
    let (mut journal, contents) = opened.await.map_err(std::io::Error::other)??;
    let (known, is_rescued) = (contents.membership.clone(), contents.is_rescued);
    check_purpose(known.as_ref(), &purpose)?;

    let gatekeeper = Arc::new(Gatekeeper::new(&key));
    let mut learned = None;
    if let Some(Membership { cluster, chain, .. }) = known.clone() {
        journal.sign_tail(&key, &cluster)?;
        // Who was removed is known before anybody can knock.
        let suspects = Suspects::open(&config.data)?;
        let learning =
            tokio::task::spawn_blocking(move || learn(&contents, cluster, node, suspects));
        let known = learning.await.map_err(std::io::Error::other)?;
        gatekeeper.notice().post(known.knowledge.members().ruling());
        learned = Some(known);
        gatekeeper.settle(cluster, chain);
    }
    let keypair = peer_ids::keypair(&key).map_err(std::io::Error::other)?;
    let (door, watchers) = Door::new();
    let on_lan = config.mdns && config.listen.iter().any(|socket| !socket.ip().is_loopback());
    let (mut swarm, inbound) =
        swarm::build(&keypair, Arc::clone(&gatekeeper), Arc::clone(&door), on_lan)?;
    let mut early = Vec::new();
    let listening = listen(&mut swarm, &config.listen, &mut early).await?;

    let is_orphan = |chain: &Chain| {
        matches!(gatekeeper.notice().read().removals.standing(chain), Standing::Orphaned(_))
    };
    let mut leads = None;
    let membership = match (known.clone(), purpose) {
        // Whose grant was taken away is no member, and may be admitted anew under its key.
        (Some(ours), Purpose::Join(token)) if is_orphan(&ours.chain) => {
            let (cluster, bootstrap) = (ours.cluster, token.addresses.clone());
            let chain = join::join(&mut swarm, &gatekeeper, token, &mut early).await?;
            Membership { cluster, chain, bootstrap }
        }
        (Some(membership), Purpose::Join(token)) => {
            leads = Some(token.addresses);
            membership
        }
        (Some(membership), _) => membership,
        (None, Purpose::Join(token)) => {
            let (cluster, bootstrap) = (token.invitation.cluster, token.addresses.clone());
            let chain = join::join(&mut swarm, &gatekeeper, token, &mut early).await?;
            Membership { cluster, chain, bootstrap }
        }
        (None, _) => {
            let (cluster, chain) = Chain::found(&key, rand::rng().random());
            Membership { cluster, chain, bootstrap: Vec::new() }
        }
    };

    let reach = Reach::new(config.listen, announced, listening, Instant::now());
    let addresses = reach.card();
    let learned = match learned {
        Some(learned) => learned,
        None => Learned::nothing(membership.cluster, Suspects::open(&config.data)?),
    };
    let Learned { knowledge, past, flawed, start } = learned;
    // What it says before it knows what it said must not count for more than that.
    let start = if is_rescued { 0 } else { start.saturating_add(1) };
    let is_new = known.as_ref() != Some(&membership);
    let written = membership.clone();
    let ready = tokio::task::spawn_blocking(move || -> Result<_, StartError> {
        if is_new {
            journal.set_membership(&written)?;
        }
        journal.set_start(start)?;
        journal.note_cards(&past);
        Ok((journal, past))
    });
    let (journal, past) = ready.await.map_err(std::io::Error::other)??;
    let log = LogId { node, start, nonce: rand::rng().random() };
    let synced = Sync::new(log, knowledge.held().clone(), knowledge.all_covered());
    let notice = gatekeeper.notice();
    let author = Author { key, cluster: membership.cluster, chain: membership.chain.clone(), log };
    let scribe = Scribe::new(author.clone(), journal, knowledge, notice, config.tombstones);
    gatekeeper.settle(membership.cluster, membership.chain.clone());
    let parts = Parts { swarm, inbound, early, gatekeeper, scribe, author, synced, door, watchers };
    let (gossip, events) = assemble(parts, &membership, &past, reach)?;
    if let Some(addresses) = leads {
        gossip.seek(addresses).await;
    }
    let Membership { cluster, chain, .. } = membership;
    Ok(Started { gossip, events, cluster, chain, log, past, addresses, flawed, is_rescued })
}

fn announced(texts: &[String]) -> Result<Vec<Multiaddr>, StartError> {
    let parse =
        |text: &String| text.parse().map_err(|_no_multiaddr| StartError::Announce(text.clone()));
    texts.iter().map(parse).collect()
}

fn check_purpose(known: Option<&Membership>, purpose: &Purpose) -> Result<(), StartError> {
    match (known, purpose) {
        (None, Purpose::Resume) => Err(StartError::NotAMember),
        (None, Purpose::Join(token)) if token.invitation.role != Role::Member => {
            Err(StartError::OperatorToken)
        }
        (Some(ours), Purpose::Join(token)) if ours.cluster != token.invitation.cluster => {
            Err(StartError::OtherCluster { ours: ours.cluster, theirs: token.invitation.cluster })
        }
        _ => Ok(()),
    }
}

/// What a journal comes to.
pub(crate) struct Learned {
    pub(crate) knowledge: Knowledge,
    pub(crate) past: Vec<(LogId, Update)>,
    flawed: Vec<Flawed>,
    /// The greatest start counter that was used.
    start: u64,
}

impl Learned {
    fn nothing(cluster: ClusterId, suspects: Suspects) -> Self {
        let contents = Contents::default();
        learn(&contents, cluster, NodeId::new([0; NodeId::LENGTH]), suspects)
    }
}

/// Learns everything again.
pub(crate) fn learn(
    contents: &Contents,
    cluster: ClusterId,
    node: NodeId,
    suspects: Suspects,
) -> Learned {
    let mut knowledge = Knowledge::reading(cluster, suspects);
    let mut news = News::default();
    let mut start = contents.start;
    for batch in &contents.batches {
        let is_rejected = |number| contents.rejected.contains_key(&(batch.log, number));
        knowledge.learn(batch, is_rejected, &mut news);
        if batch.log.node == node {
            start = start.max(batch.log.start);
        }
    }
    let knowledge = knowledge.settled(&mut news);
    let mut past = news.updates;
    past.retain(|(_, update)| !matches!(update, Update::Intent { .. }));
    // Of each intent only what it says in the end, whoever said it.
    let own = LogId { node, start, nonce: 0 };
    let intents = knowledge.documents().intents();
    past.extend(
        intents.map(|(job, intent)| {
            (own, Update::Intent { job: *job, intent: intent.as_ref().clone() })
        }),
    );
    for (id, history) in knowledge.object_histories() {
        past.push((own, Update::Object(id, ObjectUpdate::History(history.clone()))));
    }
    let rejected = news.rejected.iter().map(|(log, number, reason)| (log, number, reason));
    let before = contents.rejected.iter().map(|((log, number), reason)| (log, number, reason));
    let flawed = before.chain(rejected);
    let flawed = flawed.map(|(log, number, reason)| Flawed::new(log, *number, reason)).collect();
    Learned { knowledge, past, flawed, start }
}

struct Parts {
    swarm: Swarm<Behaviour>,
    inbound: Inbound,
    early: Vec<SwarmEvent<BehaviourEvent>>,
    gatekeeper: Arc<Gatekeeper>,
    scribe: Scribe,
    author: Author,
    synced: Sync,
    door: Arc<Door>,
    watchers: mpsc::Receiver<Watcher>,
}

/// Starts the thread and the tasks.
fn assemble(
    parts: Parts,
    membership: &Membership,
    past: &[(LogId, Update)],
    reach: Reach,
) -> Result<(Gossip, mpsc::Receiver<Event>), StartError> {
    let Parts { mut swarm, inbound, early, gatekeeper, scribe, author, synced, door, watchers } =
        parts;
    let (orders, orders_taken) = mpsc::channel(writer::ORDERS_MAX);
    let (reports_made, reports) = mpsc::channel(writer::REPORTS_MAX);
    let (commands_made, commands) = mpsc::channel(feed::COMMANDS_MAX);
    let (events_made, events) = mpsc::channel(feed::EVENTS_MAX);
    let (heard_made, heard) = mpsc::channel(HEARD_MAX);
    let (streams_made, streams) = mpsc::channel(request_streams::STREAMS_MAX);
    let (doubts_made, doubts) = mpsc::channel(gatekeeper::DOUBTS_MAX);

    // Members that relay tell these to whom they relay.
    reach.own().for_each(|address| swarm.add_external_address(address.clone()));
    let control = swarm.behaviour().streams.new_control();
    let intake = Intake {
        cluster: author.cluster,
        heard: heard_made,
        orders: orders.clone(),
        permits: Arc::new(Semaphore::new(TAKES_MAX)),
        verified: Arc::default(),
    };
    let mut tasks = JoinSet::new();
    tasks.spawn(link::accept(inbound.frames, intake));
    tasks.spawn(request_streams::accept(inbound.requests, streams_made));

    let now = Instant::now();
    let bootstrap = membership.bootstrap.iter().filter_map(|text| text.parse().ok()).collect();
    let mut book = Book::new(author.log.node, bootstrap, now);
    let watch = Watch::new(author.key.clone(), author.cluster, author.log);
    let (mut watching, alarm) = (Watching::new(watch, door)?, Alarm::new()?);
    let ruling = gatekeeper.notice().read();
    for (log, update) in past {
        if let Update::Opened { card, .. } | Update::Card(card) = update {
            if !ruling.out.contains(&log.node) {
                watching.remember(*log);
            }
            book.learn(log.node, &card.addresses, now);
            gatekeeper.note_card(*log, card);
        }
    }
    book.keep_out(&ruling.out);
    let roster = Roster::default();
    let feed = Feed::new(
        author.key.clone(),
        author.cluster,
        author.log,
        reach,
        book,
        synced,
        Receipts::new(scribe.confirmed()),
        orders.clone(),
        Arc::clone(&roster),
        Arc::clone(&gatekeeper),
        watching,
    );
    let writer = scribe.spawn(orders_taken, reports_made, writer::Shortcut::to(&events_made))?;
    gatekeeper.admit_through(orders.clone());
    gatekeeper.doubt_through(doubts_made);
    let (writers, shared) = (JoinSet::new(), control.clone());
    let inlets = Inlets {
        swarm: Lazy::new(swarm),
        commands,
        reports,
        heard,
        streams,
        watchers,
        alarm,
        doubts,
        tasks,
        writers,
        control: shared,
        early,
    };
    let running = tokio::spawn(feed.run(inlets, events_made));
    let gossip =
        Gossip::new(author, commands_made, orders, roster, control, gatekeeper, (running, writer));
    Ok((gossip, events))
}
