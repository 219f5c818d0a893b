//! The words of `run` for what becomes of work where it fails, a node is lost or the network splits. Pure.

use std::num::NonZeroU32;

use gossip_core::spec::{Heal, JobSpec, OnLoss};

use super::options::{one_of, options, parsed};

options! {
    /// What is to be done then.
    #[derive(Clone, Debug, Default)]
    pub struct LossOptions {
        /// What to do when a node is lost: replace starts its replicas elsewhere, with empty
        /// volumes; wait never moves them; never-twice moves those without volumes once they have
        /// stopped [default: single batch tasks and replicas with volumes wait, others are
        /// replaced]
        on_loss: Option<OnLoss> = on_loss,
        /// Which of two replicas stays after a partition [default: original]
        heal: Option<String> = one_of(&["replacement", "original"]),
        /// When to rerun a lost batch task: on-loss, at most N times, or never, which waits for an
        /// unreachable node. A task with no reruns left fails with exit code 125
        /// [default: on-loss, but a single task waits for an unreachable node]
        rerun: Option<Reruns> = rerun,
        /// Reschedule a failing task up to N times, on another node if possible: a batch task after
        /// its restarts, a replica after three consecutive failures [default: 0]
        reschedule: Option<u32> = parsed,
    }
}

/// How often, where there is a limit.
#[derive(Clone, Copy, Debug)]
pub struct Reruns(Option<u32>);

impl LossOptions {
    pub fn change(&self, spec: &mut JobSpec) {
        spec.reruns = self.rerun.and_then(|Reruns(most)| most);
        let usual = if spec.runs_once() { OnLoss::Wait } else { OnLoss::Replace };
        spec.on_loss = self.on_loss.unwrap_or(usual);
        spec.abandons_volumes = self.on_loss == Some(OnLoss::Replace);
        spec.heals = matches!(self.rerun, Some(Reruns(None)));
        spec.reschedules = self.reschedule.and_then(NonZeroU32::new);
        let policy = |it| if it == "original" { Heal::Original } else { Heal::Replacement };
        spec.heal = self.heal.as_deref().map(policy);
    }
}

pub fn on_loss(text: &str) -> Result<OnLoss, String> {
    match text {
        "replace" => Ok(OnLoss::Replace),
        "wait" => Ok(OnLoss::Wait),
        "never-twice" => Ok(OnLoss::NeverTwice),
        _ => Err("use replace, wait or never-twice".to_owned()),
    }
}

pub fn rerun(text: &str) -> Result<Reruns, String> {
    match text {
        "on-loss" => Ok(Reruns(None)),
        "never" => Ok(Reruns(Some(0))),
        _ => text.parse().map(Some).map(Reruns).or(Err("use on-loss, never or a number".into())),
    }
}
