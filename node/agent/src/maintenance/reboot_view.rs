//! How far the rolling reboot has come, and whether it has halted.

use gossip_core::id::NodeId;
use gossip_core::moment::WallTime;
use gossip_core::reboot::{Reboot, Step};
use starling_api::times;
use starling_api::types::maintenance::{NodeReboot, RebootState, RebootView};
use starling_core::Core;
use starling_core::problems::{Code, Condition};

/// A node that runs reports its own failure first.
const MARGIN_MS: u64 = 5_000;

/// When the last step of any node began.
fn last_change(core: &Core, reboot: &Reboot) -> WallTime {
    let state = core.state();
    let written = state.object(&Reboot::object().id()).and_then(|own| Some(own.current()?.1.at));
    let steps = reboot.nodes.iter().filter_map(|node| Some(reboot.progress(state, node)?.since));
    steps.chain(written).max().unwrap_or(WallTime(0))
}

pub(super) fn is_overdue(core: &Core, reboot: &Reboot, now: WallTime) -> bool {
    now.0.saturating_sub(last_change(core, reboot).0) > reboot.timeout_s.saturating_mul(1000)
}

fn halt(core: &Core, reboot: &Reboot, node: &NodeId, now: WallTime) -> Option<String> {
    let (own, limit) = (reboot.progress(core.state(), node), times::show(reboot.timeout_s));
    let why = match own.map(|own| (own.step, own.note)) {
        Some((Step::Failed, note)) => note.unwrap_or_default(),
        _ if !is_overdue(core, reboot, WallTime(now.0.saturating_sub(MARGIN_MS))) => return None,
        Some((Step::Rebooting, _)) => format!("it has not returned within {limit}"),
        None => format!("its turn has not begun within {limit} of the last step"),
        _ => format!("it has made no progress for {limit}"),
    };
    Some(format!("the reboot has halted at {}: {why}", core.node_name(node)))
}

pub(crate) fn view(core: &Core, now: WallTime) -> RebootView {
    let Some(reboot) = Reboot::of(core.state()) else { return RebootView::default() };
    let describe = |node: &NodeId| {
        let own = reboot.progress(core.state(), node);
        let step = match own.as_ref().map(|own| own.step) {
            _ if core.state().is_out(node) => "removed",
            None => "waiting",
            Some(Step::Draining) => "draining",
            Some(Step::Rebooting) => "rebooting",
            Some(Step::Recovering) => "recovering",
            Some(Step::Done) => "done",
            Some(Step::Failed) => "failed",
        };
        NodeReboot {
            node: core.node_name(node),
            step: step.to_owned(),
            note: own.and_then(|own| own.note),
        }
    };
    let turn = reboot.remaining(core.state()).next();
    let error = turn.and_then(|node| halt(core, &reboot, &node, now));
    let state = match (turn, &error) {
        (None, _) => RebootState::Done,
        (_, None) => RebootState::Running,
        (_, Some(_)) => RebootState::Halted,
    };
    let nodes = reboot.nodes.iter().map(describe).collect();
    RebootView { attempt: reboot.attempt, state, nodes, error }
}

pub(crate) fn conditions(core: &Core, now: WallTime) -> Option<Condition> {
    let warning = format!(
        "{}; fix: remove the cause and run `starling node reboot` with the remaining nodes, or with --cancel",
        view(core, now).error?
    );
    Some(Condition::of_warning(Code::RebootHalted, "reboot", warning, ""))
}
