//! What gossip tells the agent, as inputs of the core and lines of the log.
//!
//! Must never wait, nor take so many events at once that users have to.

use gossip::Room;
use starling_api::types::Complaint;
use starling_core::effect::Input;
use tokio::sync::oneshot;

use super::Running;
use crate::agent::symptoms::DiskWait;
use crate::store::{How, Question};

/// How many inputs are taken in a row before effects are performed.
const INPUTS_AT_ONCE: usize = 64;

impl Running {
    /// One event and those right behind it.
    pub(super) fn gossip_events_from(
        &mut self,
        first: gossip::Event,
    ) -> Result<Vec<Input>, Complaint> {
        let mut inputs = Vec::new();
        let mut next = Some(first);
        while let Some(event) = next {
            match event {
                gossip::Event::Committed { updates, tickets } => {
                    inputs.extend((!updates.is_empty()).then_some(Input::Updates(updates)));
                    inputs.extend(tickets.into_iter().map(Input::Durable));
                }
                gossip::Event::Refused { ticket, reason } => {
                    inputs.push(Input::Refused { ticket, reason });
                }
                gossip::Event::Persisted { ticket, by } => {
                    inputs.push(Input::Persisted { ticket, by });
                }
                gossip::Event::Advert(advert) => inputs.push(Input::Advert(advert.into())),
                gossip::Event::Market { from, message } => {
                    inputs.push(Input::Market { from, message });
                }
                gossip::Event::Heard(nodes) => inputs.push(Input::HeardAll(nodes)),
                gossip::Event::Judged(verdict) => inputs.push(Input::Judged(verdict)),
                gossip::Event::Listening(addresses) => {
                    inputs.push(Input::Listening(addresses));
                }
                gossip::Event::PeerUp(node) => {
                    tracing::info!(peer = %node.short(), "connected");
                    inputs.push(Input::Heard(node));
                }
                gossip::Event::PeerDown(node) => {
                    tracing::info!(peer = %node.short(), "connection closed");
                }
                gossip::Event::Stream { from, stream } => {
                    let routes = self.routes.clone();
                    self.parts
                        .agent
                        .tasks
                        .spawn(crate::service::members::member(from, stream, routes));
                }
                gossip::Event::Rejected { author, reason } => {
                    tracing::warn!(author = %author.short(), reason, "rejected a member's message");
                }
                gossip::Event::Flawed(flawed) => {
                    let (author, reason) = (flawed.author.short(), &flawed.reason);
                    tracing::warn!(author, reason, "invalid record");
                    self.parts.flaws.note(flawed);
                }
                gossip::Event::Room(room) => inputs.push(self.has_room(room)),
                gossip::Event::Twin(twin) => {
                    if let Some(twin) = twin {
                        tracing::error!(?twin, "another agent has this node's key");
                    }
                    inputs.push(Input::Twin(twin));
                }
                gossip::Event::Outrun => {
                    tracing::warn!(
                        "this data directory was restored from an older copy; restarting so \
                         that members accept this host's records"
                    );
                    self.then = super::Ended::Anew;
                    let (done, _) = oneshot::channel();
                    inputs.extend(self.question(Question::Down(How::TasksStay, done)));
                }
                gossip::Event::Failed(failure) => {
                    return Err(Complaint::new(
                        "storage",
                        "the agent has to stop; its tasks keep running",
                    )
                    .because(&failure)
                    .hint("check the disk under the data directory, then `starling up`"));
                }
            }
            next = if inputs.len() < INPUTS_AT_ONCE {
                self.gossip_events.try_recv().ok()
            } else {
                None
            };
        }
        for input in &inputs {
            if let Input::Durable(ticket) | Input::Refused { ticket, .. } = input {
                self.parts.agent.symptoms.end_wait(DiskWait::Append(*ticket));
            }
        }
        Ok(inputs)
    }

    /// The room on the disk is another now.
    fn has_room(&self, room: Room) -> Input {
        let data = self.parts.agent.facts.data.display();
        match room {
            Room::Enough => tracing::info!(%data, "the disk has free space again"),
            Room::Reserve => tracing::error!(
                %data,
                "the disk is full: this node accepts no new tasks and is using its reserve"
            ),
            Room::Nothing => tracing::error!(
                %data,
                "the disk is full, including the reserve: nothing is stored until space is freed"
            ),
        }
        Input::Room(room)
    }
}
