//! The flags that fill in a `LossOptions`.

use clap::Args;
use gossip_core::spec::OnLoss;
use starling_api::job::loss::{LossOptions, Reruns, on_loss, rerun};

/// What is to be done then.
#[derive(Args, Clone, Debug)]
pub(crate) struct LossArgs {
    /// What to do when a node is lost: replace starts its replicas elsewhere, with empty volumes;
    /// wait never moves them; never-twice moves those without volumes once they have stopped
    /// [default: single batch tasks and replicas with volumes wait, others are replaced]
    #[arg(long, value_name = "WHAT", value_parser = on_loss, help_heading = "Lifecycle")]
    on_loss: Option<OnLoss>,
    /// Which of two replicas stays after a partition [default: original]
    #[arg(long, value_name = "WHICH", value_parser = ["replacement", "original"],
        help_heading = "Lifecycle")]
    heal: Option<String>,
    /// When to rerun a lost batch task: on-loss, at most N times, or never, which waits for an
    /// unreachable node. A task with no reruns left fails with exit code 125
    /// [default: on-loss, but a single task waits for an unreachable node]
    #[arg(long, value_name = "WHEN", value_parser = rerun, help_heading = "Lifecycle")]
    rerun: Option<Reruns>,
    /// Reschedule a failing task up to N times, on another node if possible: a batch task after its
    /// restarts, a replica after three consecutive failures [default: 0]
    #[arg(long, value_name = "N", help_heading = "Lifecycle")]
    reschedule: Option<u32>,
}

impl From<LossArgs> for LossOptions {
    fn from(args: LossArgs) -> Self {
        Self {
            on_loss: args.on_loss,
            heal: args.heal,
            rerun: args.rerun,
            reschedule: args.reschedule,
        }
    }
}
