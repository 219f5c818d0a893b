//! Translates an app's health and readiness checks. They run inside the task's network.

use gossip_core::health::{HealthSpec, HealthTest, RETRIES_MAX, TIME_MS_MAX};
use gossip_core::spec::{MarathonTask, TaskSpec};

use super::Warnings;
use crate::frameworks::health_check::{HealthCheck, http_test};
use crate::frameworks::json::{Bad, Field};

/// Stands for a port that is known only when the task starts.
const LATER: u16 = 1;

pub(super) fn apply(
    app: &Field<'_>,
    task: &mut TaskSpec,
    own: &mut MarathonTask,
    warnings: &mut Warnings,
) -> Result<(), Bad> {
    warnings.no_effect(app, &["check"], "use healthChecks or readinessChecks")?;
    let mut health = combine(app.get("healthChecks")?, |check| health(check, task, own), warnings)?;
    // The form that 0.1.0 reads.
    if let Some(check) = &mut health
        && let Some(HealthTest::AtPort { index, test }) = check.test.clone()
    {
        (own.checked_port, check.test) = (Some(index), Some(*test));
    }
    task.health = health.or(task.run.image().map(|_| HealthCheck::disabled()));
    task.readiness = combine(app.get("readinessChecks")?, |check| readiness(check, own), warnings)?
        .map(Box::new)
        .or(task.readiness.take());
    for check in app.list("readinessChecks")? {
        warnings.no_effect(&check, &["preserveLastResponse"], "responses are not stored")?;
    }
    for check in app.list("healthChecks")? {
        warnings.no_effect(&check, &["ignoreHttp1xx"], "these codes count as failures")?;
    }
    Ok(())
}

/// Several checks run as one, which fails no earlier than any of them would.
fn combine(
    list: Field<'_>,
    read: impl Fn(&Field<'_>) -> Result<HealthSpec, Bad>,
    warnings: &mut Warnings,
) -> Result<Option<HealthSpec>, Bad> {
    let mut all: Vec<_> = list.clone().items().iter().map(read).collect::<Result<_, _>>()?;
    if all.len() < 2 {
        return Ok(all.pop());
    }
    let tests = all.iter_mut().filter_map(|check| check.test.take()).collect();
    if all.iter().any(|check| *check != all[0]) {
        warnings
            .add(&list, "they run together, with the longest of their times and the most failures");
    }
    Ok(Some(HealthSpec {
        test: Some(HealthTest::All(tests)),
        interval_ms: all.iter().filter_map(|check| check.interval_ms).max(),
        timeout_ms: all.iter().filter_map(|check| check.timeout_ms).max(),
        start_period_ms: all.iter().filter_map(|check| check.start_period_ms).max(),
        retries: all.iter().filter_map(|check| check.retries).max(),
        spares: all.iter().any(|check| check.spares),
        start_interval_ms: None,
    }))
}

fn ms(check: &Field<'_>, name: &str, default_seconds: u64) -> Result<u64, Bad> {
    Ok(check.amount(name, 1000)?.unwrap_or(default_seconds * 1000))
}

fn health(check: &Field<'_>, task: &TaskSpec, own: &MarathonTask) -> Result<HealthSpec, Bad> {
    check.allow(&[
        "protocol",
        "path",
        "port",
        "portIndex",
        "command",
        "gracePeriodSeconds",
        "intervalSeconds",
        "timeoutSeconds",
        "maxConsecutiveFailures",
        "delaySeconds",
        "ipProtocol",
        "ignoreHttp1xx",
    ])?;
    let protocol = check.text("protocol")?.unwrap_or("HTTP").trim_start_matches("MESOS_");
    let at = |port| match protocol {
        "TCP" => Ok(HealthTest::Port { port, path: None }),
        scheme => http_test(scheme, port, check.text("path")?.unwrap_or("/"), Vec::new()),
    };
    let index = check.integer("portIndex")?.unwrap_or(0);
    let test = match check
        .integer("port")?
        .or(task.ports().get(index).map(|port: &gossip_core::container::PortSpec| port.container))
    {
        _ if protocol == "COMMAND" => HealthTest::Shell(check.id("command")?.to_owned()),
        Some(port) => at(port)?,
        None if index < own.ports.len() => HealthTest::AtPort { index, test: at(LATER)?.into() },
        None => return Err(check.get("portIndex")?.invalid("the app has no such port")),
    };
    let failures = check.integer("maxConsecutiveFailures")?.unwrap_or(3_u32);
    let check = HealthCheck::new(test)
        .interval(ms(check, "intervalSeconds", 60)?)
        .timeout(ms(check, "timeoutSeconds", 20)?)
        .start_period(ms(check, "gracePeriodSeconds", 300)?.max(ms(check, "delaySeconds", 0)?))
        .failures(u64::from(failures.max(1)))
        .restarts(failures > 0);
    Ok(check.build())
}

fn readiness(check: &Field<'_>, own: &MarathonTask) -> Result<HealthSpec, Bad> {
    check.allow(&[
        "name",
        "protocol",
        "path",
        "portName",
        "intervalSeconds",
        "timeoutSeconds",
        "httpStatusCodesForReady",
        "preserveLastResponse",
    ])?;
    let name = check.text("portName")?.unwrap_or("http-api");
    let index = own
        .ports
        .iter()
        .position(|port| port == name)
        .ok_or_else(|| check.invalid("portName names no port of the app"))?;
    let status = |code: &Field<'_>| match code.as_number()? as u16 {
        code @ 100..=999 => Ok(code),
        _ => Err(code.invalid("use a code from 100 to 999")),
    };
    let mut statuses: Vec<_> =
        check.list("httpStatusCodesForReady")?.iter().map(status).collect::<Result<_, _>>()?;
    statuses.extend(statuses.is_empty().then_some(200));
    let test = http_test(
        check.text("protocol")?.unwrap_or("HTTP"),
        LATER,
        check.text("path")?.unwrap_or("/"),
        statuses,
    )?;
    // Marathon waits without a deadline, and a task that was ready once stays so.
    let check = HealthCheck::new(HealthTest::AtPort { index, test: test.into() })
        .interval(ms(check, "intervalSeconds", 30)?)
        .timeout(ms(check, "timeoutSeconds", 10)?)
        .start_period(TIME_MS_MAX)
        .failures(u64::from(RETRIES_MAX));
    Ok(check.build())
}
