//! A member without an agent: the state alone, as the agent embeds it.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::path::Path;

use gossip::{Config, Entry, Event, Gossip, Purpose, Started};
use gossip_core::fact::{NodeCard, Record};
use gossip_core::id::{ContentHash, JobId};
use gossip_core::intent::Edit;
use gossip_core::moment::WallTime;
use gossip_core::slot::Generation;
use tokio::sync::mpsc;

/// One that founded its cluster, and writes.
pub(super) struct Member {
    gossip: Gossip,
    events: mpsc::Receiver<Event>,
    tickets: u64,
    /// Those that are on the disk, and were not asked after.
    durable: VecDeque<u64>,
}

impl Member {
    pub(super) async fn found(data: &Path) -> io::Result<Self> {
        let key = gossip::load_identity(data).map_err(io::Error::other)?;
        let listen = vec![SocketAddr::from(([127, 0, 0, 1], 0))];
        let config = Config::new(data.to_owned(), listen);
        let started = gossip::start(config, key, Purpose::Found).await;
        let Started { gossip, events, chain, .. } = started.map_err(io::Error::other)?;
        let mut member = Self { gossip, events, tickets: 0, durable: VecDeque::new() };
        let card = NodeCard::of("h0".to_owned(), chain);
        let open = Record::Open { card, holdings: Vec::new() };
        member.commit(vec![Entry::Fact(open)]).await?;
        Ok(member)
    }

    /// Asks for these to be written; answers when nobody has to wait any more to ask.
    pub(super) fn ask(&mut self, entries: Vec<Entry>) -> io::Result<u64> {
        self.tickets += 1;
        self.gossip.try_append(self.tickets, entries).map_err(io::Error::other)?;
        Ok(self.tickets)
    }

    /// The next of those that were asked for that is on the disk.
    pub(super) async fn durable(&mut self) -> io::Result<u64> {
        loop {
            if let Some(ticket) = self.durable.pop_front() {
                return Ok(ticket);
            }
            match self.events.recv().await {
                Some(Event::Committed { tickets, .. }) => self.durable.extend(tickets),
                Some(Event::Refused { reason, .. }) => return Err(io::Error::other(reason)),
                Some(Event::Failed(failure)) => return Err(io::Error::other(failure)),
                Some(_) => {}
                None => return Err(io::Error::other("gossip ended")),
            }
        }
    }

    pub(super) async fn commit(&mut self, entries: Vec<Entry>) -> io::Result<()> {
        let ticket = self.ask(entries)?;
        while self.durable().await? != ticket {}
        Ok(())
    }

    pub(super) async fn end(self) {
        self.gossip.shut_down().await;
    }
}

/// Names the job of that number.
pub(super) fn job(number: u64) -> JobId {
    let mut id = [0; JobId::LENGTH];
    id.copy_from_slice(&ContentHash::of(&number.to_be_bytes()).as_bytes()[..JobId::LENGTH]);
    JobId::new(id)
}

/// Asks for a job at its first generation.
pub(super) fn submit(number: u64, spec: ContentHash) -> Entry {
    let generation = Generation { counter: 1, spec };
    Entry::Edit {
        job: job(number),
        edit: Edit::Submit { generation, over: Vec::new(), at: WallTime(1 + number) },
    }
}
