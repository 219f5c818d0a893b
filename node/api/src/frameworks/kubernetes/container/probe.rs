//! Translates a container's probes into health checks.

use gossip_core::health::{HealthSpec, HealthTest};

use crate::frameworks::health_check::HealthCheck;
use crate::frameworks::json::{Bad, Field, items};

pub(super) fn probe(container: &Field<'_>, name: &str) -> Result<Option<HealthSpec>, Bad> {
    let Some(probe) = Some(container.get(name)?).filter(Field::is_set) else { return Ok(None) };
    probe.allow(&[
        "exec",
        "httpGet",
        "tcpSocket",
        "initialDelaySeconds",
        "periodSeconds",
        "timeoutSeconds",
        "failureThreshold",
        "successThreshold",
    ])?;
    let (http, tcp) = (probe.get("httpGet")?, probe.get("tcpSocket")?);
    http.allow(&["path", "port", "scheme"])?;
    tcp.allow(&["port"])?;
    if http.text("scheme")?.is_some_and(|it| it != "HTTP")
        || probe.integer::<u32>("successThreshold")?.is_some_and(|it| it > 1)
    {
        return Err(probe.invalid("only the scheme HTTP and a successThreshold of 1 are supported"));
    }
    let port = |of: &Field<'_>| {
        let field = of.require("port")?;
        let named = items(&container.value["ports"])
            .find(|it| it["name"] == *field.value)
            .map_or(field.value, |it| &it["containerPort"]);
        named
            .as_u64()
            .and_then(|it| u16::try_from(it).ok())
            .ok_or_else(|| field.invalid("use a number or the name of a port of this container"))
    };
    let test = match (http.is_set(), tcp.is_set()) {
        (true, _) => HealthTest::Port {
            port: port(&http)?,
            path: Some(format!(
                "/{}",
                http.text("path")?.unwrap_or_default().trim_start_matches('/')
            )),
        },
        (_, true) => HealthTest::Port { port: port(&tcp)?, path: None },
        _ => HealthTest::Command(probe.require("exec")?.texts("command")?),
    };
    let ms = |name: &str, default: u64| {
        Ok::<_, Bad>(
            Some(
                probe.integer::<u32>(name)?.filter(|it| *it > 0).map_or(default, u64::from) * 1000,
            )
            .filter(|it| *it > 0),
        )
    };
    let check = HealthCheck::new(test)
        .interval(ms("periodSeconds", 10)?)
        .timeout(ms("timeoutSeconds", 1)?)
        .start_period(ms("initialDelaySeconds", 0)?)
        .failures(
            probe.integer::<u64>("failureThreshold")?.filter(|count| *count > 0).unwrap_or(3),
        );
    Ok(Some(check.build()))
}
