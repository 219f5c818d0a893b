//! A job and its document reach a disk together, so that no crash separates them.
//!
//! With mixed jobs, each submission also writes a document that is named after its job.

use gossip_core::fact::Update;
use gossip_core::id::JobId;
use gossip_core::object::{Blob, Kind, ObjectName, ObjectUpdate};
use gossip_core::state::State;
use starling_core::effect::{Ask, Commit, JobEdit, ObjectWrite};

use super::super::journal::Item;
use super::{Bench, Judge};

fn document(job: &JobId) -> ObjectName {
    ObjectName::new(Kind::Kubernetes, "simulated", &job.to_string())
}

impl Bench {
    pub(crate) fn with_document(&self, state: &State, ask: Ask) -> Ask {
        match ask {
            Ask::Submit { job, spec } if self.is_mixed => {
                let (name, data) =
                    (document(&job), spec.to_blob().ok().map(|(_, bytes)| Blob(bytes)));
                let write =
                    ObjectWrite { expected: state.version_of(&name), name, data, keys: None };
                Ask::Commit(Box::new(Commit {
                    objects: vec![write],
                    ..JobEdit::Submit { job, spec }.into()
                }))
            }
            other => other,
        }
    }

    /// One write of a host's own records has ended. The host may crash before the next.
    pub(crate) fn check_commit(&mut self, at: u64, items: &[std::rc::Rc<Item>]) {
        for (index, item) in items.iter().enumerate() {
            let Item::Fact(Update::Object(_, ObjectUpdate::Body(_, body))) = &**item else {
                continue;
            };
            if !items[index..].iter().any(
                |later| matches!(&**later, Item::Edit { job, .. } if document(job) == body.object),
            ) {
                self.complain(
                    Judge::Commits,
                    at,
                    format!("{} is on disk without its job", body.object),
                );
            }
        }
    }
}
