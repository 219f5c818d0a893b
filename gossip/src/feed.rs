//! The loop: everything that happens between peers, scribe and agent.
//!
//!     swarm, readers, scribe, agent ─▶ select! ─▶ one handler ─▶ links, scribe, outbox
//!
//! Only `select!` waits. A handler changes state and queues what follows; the
//! outbox holds what the agent has not taken yet, and while it is full no more
//! is read, so that what must not be lost waits at its source. What may be
//! lost is dropped first. Nothing is pushed to a peer before it is on the disk.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use gossip_core::id::{ClusterId, NodeId};
use gossip_core::log::{LogId, Vector};
use gossip_core::market;
use gossip_core::sign::Key;
use gossip_core::twin::Twin;
use gossip_core::watch::Need;
use gossip_core::wire::Frame;
use gossip_core::wire::gate::Life;
use libp2p::Multiaddr;
use libp2p::swarm::{ConnectionId, Swarm, SwarmEvent};
use libp2p_stream::Control;
use tokio::sync::{mpsc, oneshot};
use tokio::task::{AbortHandle, JoinSet};

use crate::admission::gatekeeper::{Doubt, Gatekeeper};
use crate::admission::members::Notice;
use crate::admission::refusal_log::Nuisance;
use crate::alarm::{self, Alarm};
use crate::api::{Event, Peer, Say, Transport};
use crate::replication::receipts::Receipts;
use crate::replication::sync::Sync;
use crate::store::writer::{Order, Report, Untold};
use crate::transport::address_book::Book;
use crate::transport::lazy_stream::Lazy;
use crate::transport::link::{Heard, Link};
use crate::transport::peer_ids;
use crate::transport::rate_limit::{Budget, Rate};
use crate::transport::stream::{Hold, PeerStream};
use crate::transport::swarm::{Behaviour, BehaviourEvent};
use crate::watch::Watcher;

mod adverts;
mod beating;
mod bulletins;
mod doubting;
mod echoes;
mod errands;
mod meeting;
mod pace;
mod peers;
mod reach;
mod records;
mod seeking;
mod serving;
mod throng;
mod twins;
mod watching;

pub(crate) use reach::Reach;
pub(crate) use watching::Watching;

/// Commands of the agent that wait.
pub(crate) const COMMANDS_MAX: usize = 1024;

/// Events that wait in the channel to the agent.
pub(crate) const EVENTS_MAX: usize = 256;

/// Beyond this many events waiting nothing more is read from peers and disk.
const OUTBOX_MAX: usize = 4096;

/// Beyond this many, what may be lost is lost.
const OUTBOX_SOFT_MAX: usize = 1024;

/// How often one member is named for nonsense: it must not decide how long the log is.
const BLAMED: Rate = Rate::new(1, Duration::from_secs(10));

/// The loop's own rhythm while something goes on: changes are told, dials made.
const TICK: Duration = gossip_core::watch::TICK;

/// A tick this late says that this host slept, and nothing about peers.
const LATE: Duration = Duration::from_secs(2);

/// Two members that dial each other at once have both connections within this.
const SIMULTANEOUS: Duration = Duration::from_secs(2);

/// How long peers may take to read the last that this node has to say.
const LAST_WORDS: Duration = Duration::from_millis(500);

/// How long connections may take to close.
const FAREWELL: Duration = Duration::from_millis(300);

/// What the agent's side asks of the loop.
#[derive(Debug)]
pub(crate) enum Command {
    Send {
        to: NodeId,
        message: market::Message,
    },
    Publish(Say),
    /// A connection to that member is needed; dropped when there is one, or will be none soon.
    Reach(NodeId, oneshot::Sender<()>),
    /// Addresses of this node and of some others, for an invitation.
    Addresses(oneshot::Sender<Vec<String>>),
    /// Members may be at these addresses; answered with how many of them are dialed.
    Seek(Vec<String>, oneshot::Sender<usize>),
    /// How far each log is on the disk.
    Heads(oneshot::Sender<Vector>),
    Metered(bool),
    Floating(Vec<std::net::IpAddr>),
    /// Answered with the members that are heard, now and later.
    Heard(oneshot::Sender<tokio::sync::watch::Receiver<BTreeSet<NodeId>>>),
    Stop,
}

/// Who is connected, for those outside of the loop.
pub(crate) type Roster = Arc<Mutex<BTreeMap<NodeId, (Peer, Hold)>>>;

/// What the loop is fed from.
pub(crate) struct Inlets {
    pub(crate) swarm: Lazy<Swarm<Behaviour>>,
    pub(crate) commands: mpsc::Receiver<Command>,
    pub(crate) reports: mpsc::Receiver<Report>,
    pub(crate) heard: mpsc::Receiver<(NodeId, Heard)>,
    pub(crate) streams: mpsc::Receiver<(NodeId, PeerStream)>,
    /// Those who come to watch this node.
    pub(crate) watchers: mpsc::Receiver<Watcher>,
    pub(crate) alarm: Alarm,
    /// What the gate has to say about two agents with one key.
    pub(crate) doubts: mpsc::Receiver<Doubt>,
    /// Tasks that run as long as the loop: those that accept streams.
    pub(crate) tasks: JoinSet<()>,
    /// Those that write to peers: they end after everything else, when all is said.
    pub(crate) writers: JoinSet<()>,
    pub(crate) control: Control,
    /// What the swarm said before the loop ran.
    pub(crate) early: Vec<SwarmEvent<BehaviourEvent>>,
}

struct Connection {
    link: Link,
    writer: AbortHandle,
    ways: BTreeMap<ConnectionId, Way>,
    heard: Instant,
    /// When it last did not have to speak by itself; and since when it owes an answer then.
    quiet: Instant,
    awaited: Option<Instant>,
    doubting: doubting::Doubting,
    /// What it was told that this node needs it for.
    need: Need,
    /// How often it was told what this node has free now.
    adverts: u8,
    serving: serving::Serving,
    echoes: echoes::Echoes,
    /// How often it was named for what it said.
    blamed: Budget,
}

impl Connection {
    /// Whether a way to its peer has just been made.
    fn is_new(&self, now: Instant) -> bool {
        self.ways.values().any(|way| now < way.since + SIMULTANEOUS)
    }

    /// Whether its peer is reached through other members alone.
    fn is_far(&self) -> bool {
        self.ways.values().all(Way::is_far)
    }
}

/// One of the connections to a peer.
struct Way {
    life: Life,
    /// This node dialed.
    dialed: bool,
    address: Multiaddr,
    transport: Transport,
    since: Instant,
    /// Its peer closed it, or most likely cannot use it any more.
    is_dead: bool,
}

impl Way {
    /// Whether it leads through another member.
    fn is_far(&self) -> bool {
        self.transport == Transport::Relayed
    }
}

/// The loop's state.
pub(crate) struct Feed {
    pub(crate) key: Key,
    pub(crate) cluster: ClusterId,
    pub(crate) log: LogId,
    reach: Reach,
    meetings: meeting::Meetings,
    pub(crate) book: Book,
    pub(crate) sync: Sync,
    pub(crate) orders: mpsc::Sender<Order>,
    pub(crate) roster: Roster,
    pub(crate) outbox: VecDeque<Event>,
    /// There are events of commits in it.
    untold: Option<Untold>,
    gatekeeper: Arc<Gatekeeper>,
    notice: Notice,
    watching: Watching,
    connections: BTreeMap<NodeId, Connection>,
    /// Who was heard since the agent was told last.
    heard: BTreeSet<NodeId>,
    /// Whose signs of life are on time, for those outside of the loop.
    punctual: tokio::sync::watch::Sender<BTreeSet<NodeId>>,
    /// For how many the ring vouched then.
    vouched: usize,
    /// Who lives beyond the neighbours may be other than the gate was told.
    is_gate_behind: bool,
    adverts: adverts::Adverts,
    bulletins: bulletins::Bulletins,
    errands: errands::Errands,
    seeking: seeking::Seeking,
    /// Pending dials to the addresses of the token that this node joined with.
    seed_dials: BTreeMap<ConnectionId, Multiaddr>,
    throng: throng::Throng,
    /// How soon news is handed on.
    pace: pace::Pace,
    /// Whether somebody was wanted and not connected at the last look.
    is_short_of_peers: bool,
    receipts: Receipts,
    nuisance: Nuisance,
    /// Another agent with this node's key, and when there was word of it last.
    twin: Option<(Twin, Instant)>,
    /// When a later log of this node's key than this one's came.
    outrun: Option<Instant>,
    /// Who is kept out changed: connections are to be looked through.
    ruled: bool,
    beat: Instant,
    ticked: Instant,
    /// When something happened last that ticks have to follow up.
    stirred: Instant,
    /// When records or connections changed last.
    changed: Instant,
    failed: bool,
}

impl Feed {
    #[expect(clippy::too_many_arguments, reason = "each is one thing that the loop is made of")]
    pub(crate) fn new(
        key: Key,
        cluster: ClusterId,
        log: LogId,
        reach: Reach,
        book: Book,
        sync: Sync,
        receipts: Receipts,
        orders: mpsc::Sender<Order>,
        roster: Roster,
        gatekeeper: Arc<Gatekeeper>,
        watching: Watching,
    ) -> Self {
        let now = Instant::now();
        Self {
            key,
            cluster,
            log,
            reach,
            meetings: meeting::Meetings::default(),
            book,
            sync,
            orders,
            roster,
            outbox: VecDeque::new(),
            untold: None,
            notice: gatekeeper.notice(),
            gatekeeper,
            watching,
            connections: BTreeMap::new(),
            heard: BTreeSet::new(),
            punctual: tokio::sync::watch::Sender::default(),
            vouched: 0,
            is_gate_behind: false,
            adverts: adverts::Adverts::default(),
            bulletins: bulletins::Bulletins::default(),
            errands: errands::Errands::default(),
            seeking: seeking::Seeking::default(),
            seed_dials: BTreeMap::new(),
            throng: throng::Throng::new(now),
            pace: pace::Pace::new(now),
            is_short_of_peers: true,
            receipts,
            nuisance: Nuisance::new(now),
            twin: None,
            outrun: None,
            ruled: false,
            beat: now,
            ticked: now,
            stirred: now,
            changed: now,
            failed: false,
        }
    }

    /// Runs until the agent stops it or is gone.
    pub(crate) async fn run(mut self, mut inlets: Inlets, events: mpsc::Sender<Event>) {
        for event in std::mem::take(&mut inlets.early) {
            self.on_swarm(event, &mut inlets);
        }
        loop {
            self.hand_over(&events);
            self.untold.take_if(|_| self.outbox.is_empty());
            let has_room = self.outbox.len() < OUTBOX_MAX;
            let spread = self.spread().into_iter().chain(self.hand_on_late()).min();
            let (meeting, tick) = (self.meetings.next(), self.next_tick());
            tokio::select! {
                permit = events.reserve(), if !self.outbox.is_empty() => {
                    let Ok(permit) = permit else { break };
                    if let Some(event) = self.outbox.pop_front() {
                        permit.send(event);
                    }
                }
                command = inlets.commands.recv() => match command {
                    None | Some(Command::Stop) => break,
                    Some(command) => self.on_command(command, &mut inlets.swarm),
                },
                report = inlets.reports.recv(), if has_room && !self.failed => {
                    self.on_report(report);
                    self.part(&mut inlets.swarm);
                }
                Some((from, heard)) = inlets.heard.recv(), if has_room => {
                    self.on_heard(from, heard);
                    self.part(&mut inlets.swarm);
                }
                Some((from, stream)) = inlets.streams.recv() => {
                    self.tell_softly(Event::Stream { from, stream });
                }
                Some(watcher) = inlets.watchers.recv() => self.watching.beats.serve(watcher),
                () = self.watching.lines.rung() => self.look_at_lines(Instant::now(), true),
                Some(dialed) = self.watching.dials.join_next() => {
                    dialed.into_iter().for_each(|dialed| self.on_dialed(dialed));
                }
                Some(doubt) = inlets.doubts.recv() => self.on_doubt(doubt),
                event = inlets.swarm.said() => self.on_swarm(event, &mut inlets),
                Some(_ended) = inlets.tasks.join_next() => {}
                Some(_ended) = inlets.writers.join_next() => {}
                () = alarm::until(meeting) => self.meet(Instant::now(), &mut inlets.swarm),
                () = alarm::until(spread) => {}
                () = inlets.alarm.at(tick) => self.on_tick(&mut inlets.swarm),
            }
        }
        self.close(inlets).await;
    }

    /// Lets the scribe finish what it was given and the peers hear of it, then closes.
    async fn close(mut self, inlets: Inlets) {
        let Inlets { mut swarm, mut reports, mut tasks, mut writers, .. } = inlets;
        self.watching.beats.leave();
        tasks.shutdown().await;
        let orders = self.orders.clone();
        let stopping = orders.send(Order::Stop);
        tokio::pin!(stopping);
        let mut is_told = false;
        loop {
            tokio::select! {
                _ended = &mut stopping, if !is_told => is_told = true,
                report = reports.recv() => match report {
                    Some(report) => self.on_report(Some(report)),
                    None => break,
                },
                // Streams need it; nobody hears of connections any more.
                _unheard = swarm.said() => {}
            }
        }
        let peers: Vec<_> = self.connections.keys().filter_map(peer_ids::peer_of).collect();
        // Writers end when their link is gone and what was in it is read.
        self.connections.clear();
        let last_words = async {
            tokio::select! {
                () = async { while writers.join_next().await.is_some() {} } => {}
                () = async { loop { swarm.said().await; } } => {}
            }
        };
        let _late = tokio::time::timeout(LAST_WORDS, last_words).await;
        writers.shutdown().await;
        for peer in peers {
            let _was_connected = swarm.disconnect_peer_id(peer);
        }
        // A moment for the farewells to leave; then the sockets close with the swarm.
        let farewell = async {
            while swarm.network_info().num_peers() > 0 {
                swarm.said().await;
            }
        };
        let _late = tokio::time::timeout(FAREWELL, farewell).await;
        self.roster.lock().unwrap_or_else(PoisonError::into_inner).clear();
    }

    /// Hands on what is new; answers when to do so instead, where that would be too often. Where all
    /// are connected records come from their authors, and what else is held waits for a tick.
    fn spread(&mut self) -> Option<Instant> {
        let has_moved = self.watching.watch.is_sparse() && self.sync.has_moved();
        if !has_moved && !self.bulletins.has_news() {
            return None;
        }
        let now = Instant::now();
        if let Err(then) = self.pace.step(now) {
            return Some(then);
        }
        self.hand_on(now);
        if has_moved {
            self.tell_changes();
        }
        None
    }

    /// Gives the agent what it has room for, without a turn of the loop for each.
    fn hand_over(&mut self, events: &mpsc::Sender<Event>) {
        while !self.outbox.is_empty()
            && let Ok(permit) = events.try_reserve()
            && let Some(event) = self.outbox.pop_front()
        {
            permit.send(event);
        }
        if self.outbox.is_empty() {
            self.outbox.shrink_to(EVENTS_MAX);
        }
    }

    /// For what may be lost when the agent is slow.
    fn tell_softly(&mut self, event: Event) {
        if self.outbox.len() < OUTBOX_SOFT_MAX {
            self.outbox.push_back(event);
        }
    }

    /// Tells the agent that a member said what none should.
    fn blame(&mut self, author: NodeId, reason: String) {
        let peer = self.connections.get_mut(&author);
        if peer.is_some_and(|it| it.blamed.allows(&BLAMED, Instant::now())) {
            self.tell_softly(Event::Rejected { author, reason });
        }
    }

    fn send(&self, to: &NodeId, frame: &Frame) {
        self.send_all([to], frame);
    }

    /// The same to several, encoded once.
    fn send_all<'a>(&self, to: impl IntoIterator<Item = &'a NodeId>, frame: &Frame) {
        let mut peers = to.into_iter().filter_map(|node| self.connections.get(node)).peekable();
        if peers.peek().is_none() {
            return;
        }
        match frame.encode().map(Bytes::from) {
            Ok(bytes) => peers.for_each(|peer| peer.link.send(bytes.clone())),
            Err(error) => tracing::warn!(%error, "a frame cannot be sent"),
        }
    }

    fn on_command(&mut self, command: Command, swarm: &mut Swarm<Behaviour>) {
        self.stirred = Instant::now();
        match command {
            Command::Send { to, message } if to == self.key.id() => {
                self.tell_softly(Event::Market { from: to, message });
            }
            Command::Send { to, message } => self.deliver(to, message, swarm),
            Command::Publish(say) => self.say(say),
            Command::Reach(node, done) => self.reach_for(node, done, swarm),
            Command::Addresses(answer) => {
                let mut addresses: Vec<_> = self.reach.own().map(Multiaddr::to_string).collect();
                for node in self.connections.keys() {
                    addresses.extend(self.book.addresses(node).map(Multiaddr::to_string));
                }
                let _asker_is_gone = answer.send(addresses);
            }
            Command::Seek(addresses, answer) => {
                let _asker_is_gone = answer.send(self.seek(&addresses, swarm));
            }
            Command::Heads(answer) => {
                let _asker_is_gone = answer.send(self.sync.heads());
            }
            Command::Metered(is_metered) => {
                self.watch(gossip_core::watch::Input::Metered(is_metered))
            }
            Command::Floating(addresses) => swarm.behaviour_mut().lan.floating = addresses,
            Command::Heard(answer) => {
                let _asker_is_gone = answer.send(self.punctual.subscribe());
            }
            Command::Stop => {}
        }
    }
}
