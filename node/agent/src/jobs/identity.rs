//! Shows all runs of a Compose service as one job, with the id of the first.
//!
//! Invariant: only replies get that id. Inside the agent, an id means one run.

use gossip_core::id::JobId;
use gossip_core::state::State;
use starling_api::deploy::JobReport;
use starling_api::types::{Accepted, JobDetail, Why};
use starling_core::problems::Problem;
use starling_core::view::{JobView, Listing, TaskView};

use super::{Completion, JobManager};
use crate::error::{Gone, ServiceError};

/// A reply that names jobs.
pub(crate) trait Public: Send + 'static {
    fn rename(&mut self, state: &State);
}

impl Public for JobId {
    fn rename(&mut self, state: &State) {
        *self = state.public_id(self);
    }
}

impl Public for JobView {
    fn rename(&mut self, state: &State) {
        self.id.rename(state);
    }
}

impl Public for TaskView {
    fn rename(&mut self, state: &State) {
        self.job.rename(state);
    }
}

impl Public for JobDetail {
    fn rename(&mut self, state: &State) {
        self.view.rename(state);
    }
}

impl Public for Why {
    fn rename(&mut self, state: &State) {
        self.job.rename(state);
        self.tasks.iter_mut().for_each(|task| task.rename(state));
    }
}

impl Public for JobReport {
    fn rename(&mut self, state: &State) {
        let accepted = self.accepted.iter_mut().map(|accepted| &mut accepted.job);
        accepted.chain(&mut self.job).for_each(|job| job.rename(state));
    }
}

impl Public for Problem {
    fn rename(&mut self, state: &State) {
        self.job.iter_mut().for_each(|job| job.rename(state));
    }
}

impl Public for (Completion, Accepted) {
    fn rename(&mut self, state: &State) {
        self.1.job.rename(state);
    }
}

impl<T: Public> Public for Listing<T> {
    fn rename(&mut self, state: &State) {
        self.items.iter_mut().for_each(|item| item.rename(state));
    }
}

impl JobManager {
    pub(crate) async fn public<T: Public>(
        &self,
        reply: Result<T, ServiceError>,
    ) -> Result<T, ServiceError> {
        let mut reply = reply?;
        let rename = move |core: &starling_core::Core, _| {
            reply.rename(core.state());
            reply
        };
        Ok(self.agent.store.look(rename).await?)
    }

    /// Replaces any whole id of a Compose service with that of its newest run.
    pub(crate) async fn newest(&self, text: String) -> Result<String, Gone> {
        let Ok(job) = text.parse::<JobId>() else { return Ok(text) };
        self.agent.store.look(move |core, _| core.state().newest(&job).to_string()).await
    }
}
