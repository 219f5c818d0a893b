//! Names the health or readiness probe that a task is failing, without its arguments.

use gossip_core::fact::Claim;
use gossip_core::health::{CHECK_OUTPUT, Concern, HealthState, HealthTest, program_of};
use gossip_core::spec::TaskSpec;

/// Describes the task's probe of that kind.
pub(super) fn name(task: Option<&TaskSpec>, concern: Concern) -> String {
    let Some(task) = task else { return "unknown".to_owned() };
    let check = match concern {
        Concern::Health => task.health.as_ref(),
        Concern::Readiness => task.readiness.as_deref(),
    };
    describe(check.and_then(|it| it.test.as_ref()))
}

fn describe(test: Option<&HealthTest>) -> String {
    match test {
        Some(HealthTest::Http(test)) => request(&test.path, test.port),
        Some(HealthTest::All(tests)) => {
            tests.iter().map(Some).map(describe).collect::<Vec<_>>().join(" and ")
        }
        Some(HealthTest::AtPort { index, .. }) => format!("the check of $PORT{index}"),
        Some(HealthTest::Command(argv)) => command(argv.first().map_or("", String::as_str)),
        Some(HealthTest::Shell(line)) => command(line),
        Some(HealthTest::Port { port, path: Some(path) }) => request(path, *port),
        Some(HealthTest::Port { port, path: None }) => format!("TCP port {port}"),
        Some(HealthTest::None) | None => "the image's health check".to_owned(),
    }
}

fn command(line: &str) -> String {
    format!("command {:?}", program_of(line).unwrap_or("sh"))
}

fn request(path: &str, port: u16) -> String {
    format!("HTTP GET {} on port {port}", path.split('?').next().unwrap_or_default())
}

/// The probe and the output of a failed check.
pub(super) fn failure(task: Option<&TaskSpec>, concern: Concern, output: &str) -> String {
    let separator = if output.is_empty() { "" } else { CHECK_OUTPUT };
    format!("check failed (probe: {}){separator}{output}", name(task, concern))
}

pub(super) fn health_failure(task: Option<&TaskSpec>, claim: &Claim) -> Option<String> {
    let health = claim.health.as_ref().filter(|it| it.state == HealthState::Unhealthy)?;
    Some(format!("health {}", failure(task, Concern::Health, &health.output)))
}

#[cfg(test)]
mod tests {
    use gossip_core::health::{Health, HealthSpec, without_check_output};

    use super::*;
    use crate::core::tests::{allocation, spec};

    #[test]
    fn a_failure_names_the_probe_of_the_job_or_the_image() {
        let (mut task, mut claim) = (spec(100).groups[0].tasks[0].clone(), allocation().claim);
        assert_eq!(health_failure(Some(&task), &claim), None);
        claim.health = Some(Health { state: HealthState::Unhealthy, output: "503".into() });
        assert!(health_failure(Some(&task), &claim).expect("unhealthy").contains("image"));

        let check = |port| HealthSpec {
            test: Some(HealthTest::Port { port, path: Some("/up".into()) }),
            ..HealthSpec::default()
        };
        (task.health, task.readiness) = (Some(check(81)), Some(Box::new(check(82))));
        let text = health_failure(Some(&task), &claim).expect("unhealthy");
        assert!(["503", "/up", "81"].into_iter().all(|it| text.contains(it)), "{text}");
        assert!(name(Some(&task), Concern::Readiness).contains("82"));
    }

    #[test]
    fn a_probe_is_named_without_its_arguments() {
        for (test, program) in [
            (HealthTest::Command(vec!["mysqladmin".into(), "-phunter2".into()]), "mysqladmin"),
            (HealthTest::Shell("redis-cli -a hunter2 ping".into()), "redis-cli"),
            (HealthTest::Shell("PGPASSWORD=hunter2 psql".into()), "sh"),
            (HealthTest::Port { port: 80, path: Some("/up?key=hunter2".into()) }, "/up"),
        ] {
            let text = describe(Some(&test));
            assert!(text.contains(program) && !text.contains("hunter2"), "{text}");
        }
        let text = failure(None, Concern::Health, "hunter2");
        assert!(text.contains("hunter2") && !without_check_output(&text).contains("hunter2"));
    }
}
