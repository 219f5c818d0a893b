//! Ties problems to the node failure that caused them, so that one cause is one alert.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{Code, Condition, Problem};

/// A failure names this many of its effects. All of them name the failure.
const EFFECTS_MAX: usize = 50;
/// A backup that fails later has an alert of its own.
const BACKUP_WITHIN_MS: u64 = 3_600_000;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Effect {
    pub code: Code,
    pub subject: String,
}

impl Problem {
    pub fn as_effect(&self) -> Effect {
        Effect { code: self.code, subject: self.subject.clone() }
    }

    /// Its effects in one line, if it has any.
    pub fn effects_text(&self) -> Option<String> {
        self.effects.first()?;
        let all = self.effects.iter().map(|Effect { code, subject }| format!("{code} {subject}"));
        Some(all.collect::<Vec<_>>().join(", "))
    }

    fn is_node_failure(&self) -> bool {
        matches!(self.code, Code::NodeLost | Code::DiskHung | Code::DiskReadOnly)
    }
}

/// Fills in `caused_by` and `effects`. A failure also names the `conditions` that are not listed yet,
/// because its alert is sent before their delay is over.
pub fn attribute(problems: &mut [Problem], conditions: &[Condition]) {
    let failures: Vec<_> =
        problems.iter().filter(|problem| problem.is_node_failure()).cloned().collect();
    for failure in failures {
        let direct =
            conditions.iter().filter(|condition| condition.suspects.contains(&failure.subject));
        let project = |Condition { problem, .. }: &Condition| {
            problem.job.and(problem.project.clone()).zip(problem.namespace.clone())
        };
        let projects: BTreeSet<_> = direct.clone().filter_map(project).collect();
        // A project's other services usually fail because one of them is down.
        let indirect = conditions
            .iter()
            .filter(|condition| project(condition).is_some_and(|own| projects.contains(&own)));
        let mut effects: BTreeSet<_> =
            direct.chain(indirect).map(|condition| condition.problem.as_effect()).collect();
        for problem in problems.iter_mut().filter(|problem| !problem.is_node_failure()) {
            let is_backup = matches!(problem.code, Code::BackupFailed | Code::BackupLate)
                && problem.since.0 <= failure.since.0.saturating_add(BACKUP_WITHIN_MS);
            // A volume notices a hung disk sooner than its node does.
            if problem.since < failure.since && problem.code != Code::VolumeDegraded {
                effects.remove(&problem.as_effect());
            } else if is_backup || effects.contains(&problem.as_effect()) {
                problem.caused_by.get_or_insert_with(|| failure.subject.clone());
                effects.insert(problem.as_effect());
            }
        }
        if let Some(listed) = problems.iter_mut().find(|problem| problem.key() == failure.key()) {
            listed.effects = effects.into_iter().take(EFFECTS_MAX).collect();
        }
    }
}
