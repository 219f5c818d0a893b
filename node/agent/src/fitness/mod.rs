//! Watches this host's disk, link, memory and process ids, and tells the core what it finds.

mod disk;
mod eviction;
mod guard;
mod link;

use std::time::Duration;

use gossip_core::condition::NodeConditions;
use starling_core::effect::Input;

use self::disk::DiskProbe;
use self::link::Link;
use crate::agent::Agent;
use crate::error::Gone;

/// A lost carrier must be seen before the peers are declared lost.
const INTERVAL: Duration = Duration::from_secs(2);

pub(crate) fn start(agent: &Agent) {
    agent.tasks.spawn(agent.stop.clone().run_until_cancelled_owned(report(agent.clone())));
    agent.tasks.spawn(agent.stop.clone().run_until_cancelled_owned(guard::run(agent.clone())));
}

async fn report(agent: Agent) -> Result<(), Gone> {
    let (disk, mut link, mut reported) =
        (DiskProbe::start(&agent), Link::default(), NodeConditions::new());
    loop {
        disk.probe().await;
        let symptoms = agent.symptoms.take(INTERVAL);
        if symptoms != reported {
            reported.clone_from(&symptoms);
            agent.store.report(Input::Symptoms(symptoms)).await;
        }
        if link.is_down(&agent).await? {
            agent.store.report(Input::LinkDown).await;
        }
        tokio::time::sleep(INTERVAL).await;
    }
}
