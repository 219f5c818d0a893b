//! The state of the cluster's upgrade, and its problems.

use std::time::Duration;

use gossip_core::fact::{NodeCard, PREVIOUS_RELEASE};
use gossip_core::id::NodeId;
use gossip_core::moment::WallTime;
use gossip_core::upgrade::{BuildId, MIRROR_DAEMON, Step, Upgrade};
use starling_api::remote::{Manifest, is_older};
use starling_api::types::upgrade::{NodeUpgrade, UpgradeState, UpgradeView};
use starling_core::Core;
use starling_core::problems::{Code, Condition};
use starling_core::upgrade::{Order, progress};

const FINALIZE_AFTER_MS: u64 = 24 * 3600 * 1000;
/// Most connections end sooner.
const PROXY_DELAY: Duration = Duration::from_secs(600);

pub(super) fn current(core: &Core) -> Option<Upgrade> {
    core.state().value(&Upgrade::object())
}

/// Not verified.
pub(super) fn manifest(upgrade: &Upgrade) -> Option<Manifest> {
    Manifest::parse(upgrade.release.as_ref()?.manifest.as_bytes()).ok()
}

fn state(upgrade: &Upgrade, order: &Order) -> UpgradeState {
    match order.slowest() {
        _ if upgrade.is_finalized
            || order.members.values().any(|member| member.step == Step::Finalized) =>
        {
            UpgradeState::Finalized
        }
        Step::Failed => UpgradeState::Failed,
        Step::Done => UpgradeState::Complete,
        _ => UpgradeState::Running,
    }
}

/// On request, or a day after the last node was done. No node writes the latter, so it cannot conflict.
pub(super) fn is_final(core: &Core, now: WallTime) -> bool {
    let Some(upgrade) = current(core) else { return false };
    let done =
        core.state().nodes().filter_map(|(_, card)| progress(card, upgrade.attempt)?.done_at);
    match state(&upgrade, &Order::of(core, &upgrade)) {
        UpgradeState::Complete => {
            core.clock_is_off().is_none()
                && core.clock_disagreement().is_none()
                && core.state().nodes().all(|(node, _)| !core.is_lost(node))
                && done.max().is_some_and(|last| now.0.saturating_sub(last.0) > FINALIZE_AFTER_MS)
        }
        state => state == UpgradeState::Finalized,
    }
}

pub(super) fn view(core: &Core) -> UpgradeView {
    let upgrade = current(core);
    let attempt = upgrade.as_ref().map(|upgrade| upgrade.attempt);
    let order = upgrade.as_ref().map(|upgrade| Order::of(core, upgrade));
    let node = |(node, card): (&NodeId, &NodeCard)| {
        let step = order.as_ref().and_then(|order| Some(order.members.get(node)?.step));
        let obstacle = || {
            order
                .as_ref()
                .filter(|_| matches!(step, Some(Step::Staged | Step::Confirmed)))?
                .obstacle(node)
        };
        NodeUpgrade {
            name: card.name.clone(),
            build: BuildId::of(card),
            previous: card.software.as_ref().and_then(|software| software.previous.clone()),
            reachable: !core.is_lost(node),
            old_daemons: card
                .software
                .iter()
                .flat_map(|software| software.old_daemons.clone())
                .collect(),
            step,
            note: match step {
                Some(step)
                    if (Step::Fetching..Step::Done).contains(&step) && core.is_lost(node) =>
                {
                    Some("it must return, or be removed".to_owned())
                }
                _ => attempt
                    .and_then(|attempt| progress(card, attempt)?.note.clone())
                    .or_else(obstacle),
            },
        }
    };
    let mut nodes = Vec::from_iter(core.state().nodes().map(node));
    nodes.sort_by(|a, b| a.name.cmp(&b.name));
    UpgradeView {
        state: upgrade
            .as_ref()
            .zip(order)
            .map_or(UpgradeState::None, |(upgrade, order)| state(upgrade, &order)),
        attempt,
        action: upgrade.as_ref().map(|upgrade| upgrade.action),
        release: upgrade.as_ref().and_then(manifest).map(|manifest| manifest.build),
        nodes,
    }
}

fn outdated_condition(card: &NodeCard) -> Condition {
    let name = &card.name;
    let cause = format!("{name} last ran {}, which is too old to connect", BuildId::of(card));
    let hint =
        format!("install {PREVIOUS_RELEASE} there first, or stop it and install this release");
    Condition::new(Code::VersionSkew, name, cause, hint).on_node(name)
}

pub(crate) fn conditions(core: &Core) -> Vec<Condition> {
    let UpgradeView { state, mut nodes, release, .. } = view(core);
    let outdated = Vec::from_iter(
        core.state().nodes().map(|(_, card)| card).filter(|card| card.is_outdated()),
    );
    nodes.retain(|node| outdated.iter().all(|card| card.name != node.name));
    let mut all = Vec::from_iter(outdated.into_iter().map(outdated_condition));
    let is_over = !matches!(state, UpgradeState::Running | UpgradeState::Failed);
    let common =
        release.filter(|release| is_over && nodes.iter().any(|node| node.build == *release));
    let is_moving = nodes
        .iter()
        .any(|node| node.reachable && matches!(node.step, Some(Step::Trial | Step::Handover)));
    for NodeUpgrade { name, build, step, note, old_daemons, .. } in nodes {
        if let Some(release) =
            common.as_ref().filter(|release| **release != build && !is_older(release, &build))
        {
            let cause = format!("{name} runs {build}, and other nodes run {release}");
            all.push(
                Condition::new(
                    Code::VersionSkew,
                    &name,
                    cause,
                    "run `starling upgrade SOURCE` again",
                )
                .on_node(&name),
            );
        }
        match (state, note) {
            (UpgradeState::Failed, Some(why)) if step == Some(Step::Failed) => {
                let cause = format!("the upgrade has stopped, and {name} runs {build}: {why}");
                let hint = "see its log, then run `starling upgrade SOURCE` again, \
                    or `starling upgrade --undo`";
                all.push(Condition::new(Code::UpgradeFailed, &name, cause, hint).on_node(&name));
            }
            (UpgradeState::Running, Some(why)) if !is_moving => all.push(Condition::new(
                Code::UpgradeStuck,
                "cluster",
                format!("{name} is waiting: {why}"),
                "fix that, or run `starling upgrade --undo`; --force ignores degraded volumes and stuck nodes",
            )),
            _ => {}
        }
        for daemon in old_daemons.into_iter().filter(|_| is_over) {
            let cause = format!("the {daemon} daemon of {name} is of another build than its agent");
            let skew = |hint| {
                Condition::new(Code::VersionSkew, &name, cause, hint)
                    .on_node(&name)
                    .of_part(daemon.clone())
            };
            all.push(if daemon == MIRROR_DAEMON {
                skew("run `starling upgrade --daemons`")
            } else {
                let hint = "it exits with its last connection; \
                    `pkill -x starling-drain` there closes them";
                skew(hint).after(PROXY_DELAY)
            });
        }
    }
    all
}
