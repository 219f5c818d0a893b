//! Keeps a node with an incomplete view from starting a replica on an empty volume.
//!
//! That a replica has no recorded data may only mean that the record has not arrived. So the node
//! that accepted the job places it, or one that has caught up with that node or with a majority.

use std::collections::BTreeSet;
use std::time::Duration;

use gossip_core::id::{JobId, NodeId};
use gossip_core::moment::Moment;
use gossip_core::slot::{Generation, SlotId};

use super::{Scheduler, election};
use crate::cluster::Cluster;
use crate::cluster::contact::CATCH_UP;
use crate::outbox::Outbox;
use crate::policy::volumes::creation;

const LOOK_EVERY: Duration = Duration::from_millis(500);

/// Calls go beyond this epoch where an unreachable node may have placed the replica. If it has,
/// its replica then ranks as the original.
const UNSEEN_EPOCHS: u64 = 1000;

impl Scheduler {
    /// Removes the open slots that may have data which this node does not know of.
    pub(super) fn withhold_new_volumes(
        &mut self,
        cluster: &Cluster,
        now: Moment,
        job: &JobId,
        open: &mut Vec<(SlotId, Generation)>,
        out: &mut Outbox,
    ) {
        let creates = |(slot, generation): &(SlotId, Generation)| {
            creation::starts_empty(cluster, slot, generation)
        };
        if self.is_informed_author(cluster, job) || !open.iter().any(creates) {
            return;
        }
        let drive = self.drives.entry(*job).or_default();
        let has_caught_up = |node: &NodeId| cluster.contact().has_caught_up(node, now);
        // Records that follow the job's need time to arrive too.
        let has_waited = drive.need_since.is_some_and(|since| since + CATCH_UP <= now);
        let author = election::author(cluster, job).copied().filter(has_caught_up);
        // An author that was placing the job knew of no data, which stays true if it is lost.
        let is_confirmed = drive.other.is_some_and(|(driver, _)| Some(driver) == author)
            || drive.caught_up_with.as_ref().is_some_and(BTreeSet::is_empty);
        drive.caught_up_with = match author {
            _ if is_confirmed => Some(BTreeSet::new()),
            Some(author) => Some([author].into()),
            None => (has_waited && cluster.is_majority(has_caught_up))
                .then(|| cluster.others().filter(has_caught_up).collect()),
        };
        if drive.caught_up_with.is_some() {
            drive.go_beyond(UNSEEN_EPOCHS);
        } else {
            open.retain(|it| !creates(it));
            out.look_again(*job, now + LOOK_EVERY);
        }
    }

    fn is_informed_author(&self, cluster: &Cluster, job: &JobId) -> bool {
        let is_behind = || cluster.contact().is_newcomer() && cluster.others().next().is_some();
        self.drives.get(job).is_some_and(|it| it.own && !is_behind())
    }

    /// The peers that must answer before this node creates a volume for the job.
    pub(super) fn informants(&self, cluster: &Cluster, job: &JobId) -> Option<&BTreeSet<NodeId>> {
        self.drives
            .get(job)?
            .caught_up_with
            .as_ref()
            .filter(|_| !self.is_informed_author(cluster, job))
    }

    /// Explains why this node withholds the slot.
    pub(crate) fn volume_doubt(&self, cluster: &Cluster, slot: &SlotId) -> Option<String> {
        let (generation, _) = cluster.state().spec_of(&slot.job)?;
        let is_withheld = !self.is_informed_author(cluster, &slot.job)
            && self.informants(cluster, &slot.job).is_none()
            && creation::starts_empty(cluster, slot, &generation);
        let lost = cluster.others().filter(|node| is_withheld && cluster.is_lost(node));
        let names: Vec<_> = lost.map(|node| cluster.node_name(&node)).collect();
        (!names.is_empty()).then(|| {
            format!(
                "its volume may already exist on an unreachable node ({}); if that node is gone \
                 for good, run `starling node rm --force {}`",
                names.join(", "),
                names[0]
            )
        })
    }
}
