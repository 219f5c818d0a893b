//! Builds the parts of the agent from the bottom up, and starts their background work.

use starling_core::stock::Stock;
use tokio::sync::mpsc;

use super::Frontend;
use crate::agent::Agent;
use crate::agent::flaws::Flaws;
use crate::backups::{self, Backups};
use crate::containers::{self, Containers};
use crate::frameworks::{self, Frameworks};
use crate::images::download::Shares;
use crate::images::{self, ImageManager};
use crate::jobs::JobManager;
use crate::kubernetes::{self, Kubernetes};
use crate::monitoring::{Alerts, Problems, Syslog};
use crate::network::{self, NetworkManager};
use crate::objects::{self, Objects};
use crate::projects::Projects;
use crate::service::{Parts, Service};
use crate::tasks::{self, Launcher, Listener};
use crate::volumes::{self, VolumeManager};

type Listeners = mpsc::UnboundedReceiver<Listener>;

pub(super) fn build(
    agent: Agent,
    flaws: Flaws,
    shares: Shares,
    overlay: network::Hub,
) -> (Parts, frameworks::Effects, Listeners) {
    let ((connections, effects), (opened, listeners)) =
        (frameworks::Hub::new(), mpsc::unbounded_channel());
    tasks::shares::clear(&agent.runtime);
    let objects = Objects::new(&agent);
    let images = ImageManager::new(&agent, shares);
    let volumes = VolumeManager::new(&agent, &images);
    let network = NetworkManager::new(&agent, overlay);
    let launcher = Launcher::new(&agent, &images, &volumes, &network, opened);
    let jobs = JobManager::new(&agent, &images, &network, &volumes);
    let containers = Containers::new(&agent, &images, &jobs);
    let kubernetes = Kubernetes::new(&agent, &images, &jobs, &volumes, &network);
    let frameworks = Frameworks::new(&agent, &images, &jobs, &volumes, &launcher, connections);
    let backups = Backups::new(&agent, &images, &volumes, &network);
    let projects = Projects::new(
        &agent,
        &images,
        &objects,
        &volumes,
        &network,
        &jobs,
        (&kubernetes, &containers),
    );
    let upgrades = crate::upgrades::Upgrades::new(&agent, &volumes, &network);
    let syslog = Syslog::new(&agent, &launcher);
    let problems = Problems::new(&agent, &flaws, &volumes, &network, &syslog);
    let alerts = Alerts::new(&agent, &problems);
    (
        Parts {
            agent,
            flaws,
            images,
            volumes,
            network,
            jobs,
            launcher,
            containers,
            kubernetes,
            frameworks,
            projects,
            objects,
            backups,
            problems,
            alerts,
            syslog,
            upgrades,
        },
        effects,
        listeners,
    )
}

pub(super) fn start(parts: &Parts, stock: mpsc::Sender<Stock>) {
    let tracker = &parts.agent.tasks;
    tracker.spawn(super::settling::settle(parts.agent.clone()));
    tracker.spawn(parts.agent.events.clone().persist(parts.agent.stop.clone()));
    tracker.spawn(parts.agent.stop.clone().run_until_cancelled_owned(parts.problems.clone().run()));
    tracker.spawn(
        parts.agent.stop.clone().run_until_cancelled_owned(Box::pin(parts.alerts.clone().run())),
    );
    tracker.spawn(parts.syslog.clone().run());
    crate::fitness::start(&parts.agent);
    objects::start(&parts.agent);
    tracker.spawn(images::keep(parts.images.clone()));
    tracker.spawn(images::standby::run(parts.images.clone()));
    tracker.spawn(images::tell_stock(parts.images.clone(), stock));
    volumes::start(&parts.volumes);
    network::start(&parts.network);
    tracker.spawn(tasks::collector::run(parts.launcher.clone()));
    tracker.spawn(tasks::provided::maintain(parts.launcher.clone()));
    tracker.spawn(containers::reap(parts.containers.clone()));
    tracker.spawn(
        parts
            .agent
            .stop
            .clone()
            .run_until_cancelled_owned(crate::projects::duplicates::run(parts.agent.clone())),
    );
    tracker.spawn(
        parts
            .agent
            .stop
            .clone()
            .run_until_cancelled_owned(tasks::pod::refresh(parts.launcher.clone())),
    );
    let requirements =
        Box::pin(crate::monitoring::requirements::run(parts.agent.clone(), parts.backups.clone()));
    tracker.spawn(parts.agent.stop.clone().run_until_cancelled_owned(requirements));
    let host_needs = Box::pin(crate::jobs::host_needs::run(parts.agent.clone()));
    tracker.spawn(parts.agent.stop.clone().run_until_cancelled_owned(host_needs));
    let reboots = Box::pin(crate::maintenance::run(parts.agent.clone()));
    tracker.spawn(parts.agent.stop.clone().run_until_cancelled_owned(reboots));
    kubernetes::start(&parts.kubernetes);
    tracker.spawn(
        parts
            .agent
            .stop
            .clone()
            .run_until_cancelled_owned(Box::pin(backups::status::schedule(parts.backups.clone()))),
    );
}

/// Hands the sockets that are opened for tasks to their front ends.
pub(super) async fn serve(service: Service, frontend: Frontend, mut listeners: Listeners) {
    service.resume_projects();
    while let Some(Some(listener)) = service.shutdown().run_until_cancelled(listeners.recv()).await
    {
        match listener {
            Listener::Api(socket, caller) => (frontend.serve_api)(&service, socket, caller),
            Listener::Docker(socket, caller) => (frontend.serve_docker)(&service, socket, caller),
            Listener::Pods(socket, pem) => (frontend.serve_pods)(&service, socket, &pem),
            Listener::Executors(socket) => (frontend.serve_executors)(&service, socket),
        }
    }
}
