//! The conditions that every node derives from the replicated state and from membership.

use std::collections::BTreeMap;
use std::time::Duration;

use gossip_core::condition::NodeCondition;
use gossip_core::id::{JobId, NodeId};
use gossip_core::moment::WallTime;
use starling_api::times;
use starling_core::Core;
use starling_core::cluster::flaps;
use starling_core::effect::Now;
use starling_core::problems::{Code, Condition};

use crate::agent::flaws::Flaw;
use crate::store::Reader;

const FLAPPING_FROM: usize = 3;
/// A cordoned node is usually being rebooted.
const MAINTENANCE: Duration = Duration::from_secs(600);
/// An agent that has exited is usually being restarted, and its tasks go on.
const AGENT_RESTART: Duration = Duration::from_secs(20);

pub(super) fn conditions(reader: Reader<'_>, flaws: BTreeMap<NodeId, Flaw>) -> Vec<Condition> {
    let Reader { core, now, .. } = reader;
    // The state of a removed node is stale.
    if core.own_removal().is_some() {
        return Vec::new();
    }
    let mut all = core.job_conditions(now.wall);
    // A failed job also stays after it was started again, or after its container was removed.
    let is_current = |job: JobId| {
        core.state().spec_of(&job).is_some_and(|(_, spec)| reader.can_run_again(&job, spec))
    };
    all.retain(|condition| {
        let problem = condition.problem();
        problem.code != Code::TaskFailed || problem.job.is_some_and(is_current)
    });
    all.extend(core.state().nodes().filter_map(|(node, _)| lost(core, now, node)));
    for (node, card) in core.state().nodes() {
        all.extend(flapping(&card.name, core.flaps(node, now.moment)));
        all.extend(card.lacks.iter().filter(|_| !core.is_lost(node)).map(|lack| {
            let warning = format!("{} {}", card.name, lack.what);
            let condition =
                Condition::new(Code::RequirementMissing, &card.name, warning.clone(), &lack.fix);
            condition.on_node(&card.name).with_warning(format!("{warning}; fix: {}", lack.fix))
        }));
        let conditions = core.node_conditions(node).filter(|_| !core.is_lost(node));
        all.extend(conditions.filter_map(|condition| unfit(&card.name, condition)));
    }
    all.extend(clocks(core));
    all.extend(crate::upgrades::conditions(core));
    all.extend(crate::jobs::conflicts::conditions(reader));
    all.extend(crate::network::restrictions::conditions(reader));
    all.extend(crate::volumes::problems::conditions(core));
    all.extend(crate::volumes::mirrors::tiebreaker::conditions(core));
    all.extend(crate::maintenance::conditions(core, now.wall));
    all.extend(crate::projects::impact::conditions(reader));
    all.extend(crate::projects::revisions::safeguards::conditions(reader));
    all.extend(crate::objects::commands::missing_objects(core));
    all.extend(crate::backups::status::conditions(core, now.wall));
    all.extend(crate::monitoring::alerts::undelivered(core));
    let of_members = flaws.iter().filter(|(author, _)| core.state().node(author).is_some());
    all.extend(of_members.map(|(author, flaw)| invalid_records(&core.node_name(author), flaw)));
    all
}

fn lost(core: &Core, now: Now, node: &NodeId) -> Option<Condition> {
    let card = core.state().node(node).filter(|_| *node != core.me())?;
    let has_exited = core.judged_of(node).is_some_and(|judged| judged.opinion.is_gone());
    if !core.is_lost(node) && !has_exited {
        return None;
    }
    let name = &card.name;
    let step = if card.is_outdated() { "upgrade it" } else { "check its power and its link" };
    let hint = format!(
        "{step}, and run `starling up` there; if it is gone for good, run \
         `starling node replace {name}`, or `starling node rm {name}` to give up its data"
    );
    let silence = core.silence(node, now.moment).unwrap_or_default();
    let since = WallTime(now.wall.0.saturating_sub(silence.as_secs().saturating_mul(1000)));
    let cause = format!("{name} is unreachable from {}", core.node_name(&core.me()));
    let lost = Condition::new(Code::NodeLost, name, cause, hint).on_node(name).since(since);
    Some(match () {
        () if card.cordoned => lost.after(MAINTENANCE),
        () if core.is_lost(node) => lost,
        () => lost.after(AGENT_RESTART),
    })
}

fn flapping(name: &str, outages: usize) -> Option<Condition> {
    (outages >= FLAPPING_FROM).then(|| {
        let cause = format!(
            "{name} was unreachable {outages} times in {} minutes, while its agent kept running",
            flaps::REMEMBERED_FOR.as_secs() / 60
        );
        let hint = "check its cable, its switch port or its radio link, and its load";
        Condition::new(Code::NodeFlapping, name, cause, hint)
            .on_node(name)
            .due_to(vec![name.to_owned()])
    })
}

/// A host reports its other conditions itself, with details that only it has.
fn unfit(name: &str, condition: NodeCondition) -> Option<Condition> {
    let (of_disk, of_tasks) = (
        "see `dmesg` there, and repair or replace the disk",
        "`starling stats` shows what its tasks use, and `starling why JOB` whether one was evicted",
    );
    let (code, what, hint) = match condition {
        NodeCondition::DiskHung => (
            Code::DiskHung,
            "has a disk that does not respond, so its tasks move if they can",
            of_disk,
        ),
        NodeCondition::DiskReadOnly => {
            (Code::DiskReadOnly, "cannot write to its disk, so its tasks move if they can", of_disk)
        }
        NodeCondition::MemoryPressure => (Code::MemoryPressure, "is short of memory", of_tasks),
        NodeCondition::PidPressure => (Code::PidPressure, "is short of process ids", of_tasks),
        _ => return None,
    };
    Some(Condition::new(code, name, format!("{name} {what}"), hint).on_node(name))
}

fn clocks(core: &Core) -> Option<Condition> {
    let (other, ahead_ms) = core.clock_disagreement()?;
    let mut names = [core.me(), other].map(|node| core.node_name(&node));
    names.sort();
    let difference = times::show(ahead_ms.unsigned_abs() / 1000);
    let cause = format!("the clocks of {} differ by {difference}", names.join(" and "));
    let hint = "synchronize both with `timedatectl set-ntp true`";
    Some(Condition::new(Code::ClockSkew, "cluster", cause, hint))
}

fn invalid_records(author: &str, Flaw { count, last }: &Flaw) -> Condition {
    let what = if *count == 1 { "an invalid record" } else { "invalid records" };
    let cause = format!("{author} wrote {what}, which members ignore ({count}, the last: {last})");
    let hint = format!("check the version and the disk of {author}; remove it if this continues");
    Condition::new(Code::InvalidRecords, author, cause.clone(), hint)
        .on_node(author)
        .with_warning(cause)
}
