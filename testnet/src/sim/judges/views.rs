//! What every node shows is what runs.

use std::collections::BTreeMap;

use gossip_core::id::JobId;
use gossip_core::spec::JobKind;

use super::super::host::Host;
use super::{Bench, Judge};

impl Bench {
    /// Every node shows as many copies of each service as there are.
    pub(crate) fn compare_views(&mut self, at: u64, hosts: &[Host]) {
        let mut running: BTreeMap<JobId, u32> = BTreeMap::new();
        for it in self.sight.slots().iter().filter(|it| it.kind == JobKind::Service) {
            if self.sight.is_stopping(&it.slot.job) {
                // What was told to end may count or not, as long as it takes.
                continue;
            }
            let runs = self.sight.copies_of(&it.slot) > 0;
            *running.entry(it.slot.job).or_default() += u32::from(runs);
        }
        for (index, host) in hosts.iter().enumerate() {
            let Some(core) = host.core() else { continue };
            for (job, there) in &running {
                let shown = core.job_view(job).map_or(0, |view| view.running);
                if shown != *there {
                    let what = format!("h{} shows {shown} of {job:?}, {there} run", index + 1);
                    self.complain(Judge::Views, at, what);
                }
            }
        }
    }
}
