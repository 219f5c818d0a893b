//! The jobs of Compose projects, which Docker's labels identify whichever client made them.

use super::{CONTAINER_LABEL, JobSpec};

/// The label of a job that names its Compose project.
pub const PROJECT_LABEL: &str = "com.docker.compose.project";

pub const SERVICE_LABEL: &str = "com.docker.compose.service";
/// `True` for the job of a `compose run`.
pub const ONE_OFF_LABEL: &str = "com.docker.compose.oneoff";

/// Set on the jobs of a project with several copies.
pub const FAILOVER_LABEL: &str = "starling.compose.failover";

impl JobSpec {
    pub fn is_one_off(&self) -> bool {
        self.labels.get(ONE_OFF_LABEL).is_some_and(|value| value == "True")
    }

    pub fn wants_failover(&self) -> bool {
        self.labels.contains_key(FAILOVER_LABEL)
    }

    pub fn project(&self) -> Option<&str> {
        self.labels.get(PROJECT_LABEL).map(String::as_str)
    }

    /// The project and the service that it runs. One-off and scheduled runs have none.
    pub fn project_service(&self) -> Option<(&str, &str)> {
        let names = (self.project()?, self.labels.get(SERVICE_LABEL)?.as_str());
        (!self.is_one_off() && self.run_of.is_none()).then_some(names)
    }

    /// Whether it runs a service for `starling compose`, rather than a container for Docker Compose.
    pub fn is_compose_service(&self) -> bool {
        self.project_service().is_some() && self.document_id().is_none() && !self.is_held()
    }

    /// Whether two different jobs would run one service twice. Docker Compose has a job for each replica.
    pub fn duplicates_service(&self, other: &Self) -> bool {
        let containers = [self, other].map(|job| job.labels.contains_key(CONTAINER_LABEL));
        self.project_service().is_some_and(|own| Some(own) == other.project_service())
            && self.namespace == other.namespace
            && !self.is_held()
            && !other.is_held()
            && (containers[0] != containers[1] || self.name == other.name)
    }
}
