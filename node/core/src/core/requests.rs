//! Routes user requests to the owners that they change.

use gossip_core::description::Note;
use gossip_core::fact::{Entry, Record};
use gossip_core::room::Room;

use super::Core;
use crate::effect::{Ack, Ask, Description, Effect, Fate, JobEdit, Now, Reply, VolumeChange};
use crate::jobs::requests::About;

impl Core {
    pub(super) fn asked(&mut self, now: Now, (request, ack): (u64, Ack), ask: Ask) {
        if self.jobs.is_busy() || self.cluster.is_rescued() {
            return self.outbox.push(Effect::Reply { request, reply: Reply::Busy });
        }
        if let Ask::Volumes(VolumeChange::Mirrors(copies)) = ask {
            let edited = self.note_mirrors(now, copies);
            return self.reply_to_card_edit(now, request, edited);
        }
        if self.cluster.is_outcast() {
            return self.outbox.push(Effect::Reply { request, reply: Reply::Outcast });
        }
        // To stop something makes room, and to have no more come, and the reserve is for that too.
        let makes_room =
            matches!(&ask, Ask::Stop(_) | Ask::Remove(_) | Ask::Describe(_) | Ask::Volumes(_))
                || matches!(&ask, Ask::Commit(commit) if commit.only_frees());
        if self.cluster.room() == Room::Nothing
            || (self.cluster.room() == Room::Reserve && !makes_room)
        {
            let reply = Reply::NoRoom { fate: Fate::Dropped };
            return self.outbox.push(Effect::Reply { request, reply });
        }
        let commit = match ask {
            Ask::Commit(commit) => *commit,
            Ask::Submit { job, spec } => JobEdit::Submit { job, spec }.into(),
            Ask::SubmitOnce { job, spec, nowhere_else } => {
                JobEdit::SubmitOnce { job, spec, nowhere_else }.into()
            }
            Ask::Update { job, spec, over } => JobEdit::Update { job, spec, over }.into(),
            Ask::Stop(job) => JobEdit::Stop(job).into(),
            Ask::Remove(job) => JobEdit::Remove(job).into(),
            Ask::ShareKeys(keys) => {
                let (about, entries) =
                    ((About::Note, None), vec![Entry::Fact(Record::ObjectKeys(*keys))]);
                return self.jobs.wait_for(now, (request, ack), about, entries, &mut self.outbox);
            }
            Ask::RemoveNode { node, grants } => {
                let entries = vec![Entry::Remove { node, grants, at: now.wall }];
                let about = (About::Node(node), None);
                return self.jobs.wait_for(now, (request, ack), about, entries, &mut self.outbox);
            }
            Ask::Note(to, said) => {
                return match self.cluster.leave_note(to, said) {
                    Ok(card) => self.jobs.wait_for(
                        now,
                        (request, ack),
                        (About::Note, None),
                        card,
                        &mut self.outbox,
                    ),
                    Err(why) => {
                        self.outbox.push(Effect::Reply { request, reply: About::Note.refused(why) })
                    }
                };
            }
            Ask::Describe(said) => {
                let edited = self.describe(now, (said, None));
                return self.reply_to_card_edit(now, request, edited);
            }
            Ask::Volumes(change) => {
                let edited = self.change_volumes(now, change);
                return self.reply_to_card_edit(now, request, edited);
            }
        };
        let subject = commit
            .subject()
            .ok_or_else(|| Reply::BadSpec { reason: "the commit is empty".to_owned() });
        match subject.and_then(|job| {
            Ok((job, self.with_jobs(|jobs, view, out| jobs.commit(view, now, commit, out))?))
        }) {
            Ok((job, (entries, writes))) => self.jobs.wait_for(
                now,
                (request, ack),
                (About::Job(job), Some(writes)),
                entries,
                &mut self.outbox,
            ),
            Err(reply) => self.outbox.push(Effect::Reply { request, reply }),
        }
    }

    /// Replies once the edit is on this node's disk.
    fn reply_to_card_edit(&mut self, now: Now, request: u64, edited: Result<Vec<Entry>, String>) {
        let reply = match edited {
            Ok(entries) if entries.is_empty() => Reply::Described,
            Ok(entries) => {
                let (own, about) = ((request, Ack::Local), (About::Card, None));
                return self.jobs.wait_for(now, own, about, entries, &mut self.outbox);
            }
            Err(reason) => Reply::NotDescribed { reason },
        };
        self.outbox.push(Effect::Reply { request, reply });
    }

    /// Does from now on as the card says.
    pub(super) fn heed_card(&mut self, now: Now) {
        self.worker.allocations.apply_card(&self.cluster, now);
        self.worker.bidding.apply_card(&self.cluster);
    }

    /// Takes what is said of this node from now on, in a note of that number or to itself; answers
    /// what is to be written of it.
    fn describe(
        &mut self,
        now: Now,
        (said, note): (Description, Option<u64>),
    ) -> Result<Vec<Entry>, String> {
        let is_news = self.cluster.edit_card(now, &said, note)?;
        self.heed_card(now);
        // It is said with the next step.
        self.mark_own(now);
        if said.drain.is_some() {
            self.worker.bidding.release_holds();
            self.with_allocations(|it, cx, out| it.empty(cx, now, out));
        }
        Ok(if is_news {
            vec![Entry::Fact(Record::Card(self.cluster.card().clone()))]
        } else {
            Vec::new()
        })
    }

    /// Heeds what others' cards have for this node, and drops own notes that were heeded.
    pub(super) fn read_notes(&mut self, now: Now) {
        let Some((new, void_before)) = self.cluster.collect_notes() else { return };
        for (by, Note { mut said, number, .. }) in new {
            if number < void_before {
                (said.cordoned, said.drain) = (None, None);
            }
            self.cluster.accept_note(by, number, &mut said);
            let _left_out_where_it_fits_no_more = self.describe(now, (said, Some(number)));
        }
        self.outbox.append(vec![Entry::Fact(Record::Card(self.cluster.card().clone()))]);
    }
}
