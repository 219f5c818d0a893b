//! Redacts the replies that contain specifications, definitions or the output of checks.

use gossip_core::health::{Health, without_check_output};
use starling_core::event::{Event, What};
use starling_core::view::{JobView, Listing, TaskView};

use super::{Redact, assignment, command_line, mount_options, spec};
use crate::file::project::ProjectView;
use crate::frameworks::Snapshot;
use crate::frameworks::docker::Record;
use crate::frameworks::inventory::{Instance, Workload};
use crate::frameworks::marathon::App;
use crate::image_types::ImageDetail;
use crate::types::{JobDetail, JobVersion, Why};

fn detail(text: &mut String) {
    let length = without_check_output(text).len();
    text.truncate(length);
}

impl<T: Redact> Redact for Listing<T> {
    fn redact(&mut self) {
        self.items.redact();
    }
}

impl Redact for Health {
    fn redact(&mut self) {
        self.output.clear();
    }
}

impl Redact for Event {
    fn redact(&mut self) {
        if let What::Checked { health, .. } = &mut self.what {
            health.redact();
        }
    }
}

impl Redact for JobView {
    fn redact(&mut self) {
        spec::labels(&mut self.labels);
        self.updating.iter_mut().for_each(|updating| detail(&mut updating.waits_for));
    }
}

impl Redact for TaskView {
    fn redact(&mut self) {
        spec::labels(&mut self.labels);
        command_line(&mut self.command);
        detail(&mut self.detail);
        self.last_end.iter_mut().for_each(|end| detail(&mut end.detail));
        self.health.redact();
    }
}

impl Redact for JobDetail {
    fn redact(&mut self) {
        self.view.redact();
        self.spec.redact();
        self.before.redact();
    }
}

impl Redact for JobVersion {
    fn redact(&mut self) {
        command_line(&mut self.runs);
    }
}

impl Redact for Why {
    fn redact(&mut self) {
        self.job.redact();
        self.tasks.redact();
    }
}

impl Redact for ProjectView {
    fn redact(&mut self) {
        for job in &mut self.jobs {
            job.view.redact();
            job.spec.redact();
            job.tasks.iter_mut().for_each(|task| task.view.redact());
        }
    }
}

impl Redact for Workload {
    fn redact(&mut self) {
        self.view.redact();
        self.spec.redact();
        self.tasks.redact();
    }
}

impl Redact for Instance {
    fn redact(&mut self) {
        self.view.redact();
        self.readiness.redact();
        self.older.redact();
    }
}

impl Redact for Record {
    fn redact(&mut self) {
        self.config.redact();
        self.baseline.redact();
        self.inherited.env.iter_mut().for_each(assignment);
        self.inherited.mounts.redact();
        let volumes = self.inherited.volume_options.values_mut();
        volumes.filter_map(|options| options.get_mut("o")).for_each(mount_options);
    }
}

impl Redact for App {
    fn redact(&mut self) {
        self.versions.iter_mut().for_each(|(_, spec)| spec.redact());
        self.tasks.redact();
        self.given_back.redact();
    }
}

impl Redact for Snapshot {
    fn redact(&mut self) {
        self.details.values_mut().for_each(Redact::redact);
    }
}

impl Redact for ImageDetail {
    fn redact(&mut self) {
        self.config.redact();
    }
}
