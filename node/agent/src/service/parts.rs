//! The parts of the agent. In the modules here, `Service` checks the caller's role and calls the
//! part's method of the same name, which checks namespaces and is documented there.

mod backups;
mod containers;
mod frameworks;
mod images;
mod jobs;
mod kubernetes;
mod maintenance;
mod monitoring;
mod network;
mod objects;
mod projects;
mod upgrades;
mod volumes;

use crate::agent::Agent;
use crate::agent::flaws::Flaws;
use crate::backups::Backups;
use crate::containers::Containers;
use crate::frameworks::Frameworks;
use crate::images::ImageManager;
use crate::jobs::JobManager;
use crate::kubernetes::Kubernetes;
use crate::monitoring::{Alerts, Problems, Syslog};
use crate::network::NetworkManager;
use crate::objects::Objects;
use crate::projects::Projects;
use crate::tasks::Launcher;
use crate::volumes::VolumeManager;

/// What start-up builds.
#[derive(Debug)]
pub(crate) struct Parts {
    pub(crate) agent: Agent,
    /// The invalid records of members.
    pub(crate) flaws: Flaws,
    pub(crate) images: ImageManager,
    pub(crate) volumes: VolumeManager,
    pub(crate) network: NetworkManager,
    pub(crate) jobs: JobManager,
    pub(crate) launcher: Launcher,
    pub(crate) containers: Containers,
    pub(crate) kubernetes: Kubernetes,
    pub(crate) frameworks: Frameworks,
    pub(crate) projects: Projects,
    pub(crate) objects: Objects,
    pub(crate) backups: Backups,
    pub(crate) problems: Problems,
    pub(crate) alerts: Alerts,
    pub(crate) syslog: Syslog,
    pub(crate) upgrades: crate::upgrades::Upgrades,
}
