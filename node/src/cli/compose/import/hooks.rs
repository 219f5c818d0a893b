//! Runs the hooks of a Compose file in Docker's containers. Docker's own API knows no hooks.

use std::time::Duration;

use gossip_core::container::Hook;
use hyper::Method;
use serde::Deserialize;
use serde_json::{Value, json};
use starling_agent::host::dockerd::Dockerd;
use starling_api::types::Complaint;

const POLL: Duration = Duration::from_millis(100);

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Created {
    id: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Exec {
    running: bool,
    exit_code: Option<i32>,
}

fn parse<T: serde::de::DeserializeOwned>(reply: Value) -> Result<T, Complaint> {
    serde_json::from_value(reply).map_err(failed)
}

fn failed(why: impl ToString) -> Complaint {
    Complaint::new("hook_failed", "a hook failed in Docker's container")
        .because(why)
        .hint("try its command with `docker compose exec`")
}

/// Runs them in order, up to the first failure.
pub(super) async fn run(
    docker: &Dockerd,
    container: &str,
    hooks: &[Hook],
) -> Result<(), Complaint> {
    for (number, Hook { argv, env, directory, user }) in (1..).zip(hooks) {
        let env = Vec::from_iter(env.iter().map(|(name, value)| format!("{name}={value}")));
        let body = json!({"Cmd": argv, "Env": env, "WorkingDir": directory, "User": user});
        let route = format!("/containers/{container}/exec");
        let Created { id } = parse(docker.call(Method::POST, &route, body).await?)?;
        docker.call(Method::POST, &format!("/exec/{id}/start"), json!({"Detach": true})).await?;
        loop {
            match parse(docker.get(&format!("/exec/{id}/json")).await?)? {
                Exec { running: true, .. } | Exec { exit_code: None, .. } => {
                    tokio::time::sleep(POLL).await
                }
                Exec { exit_code: Some(0), .. } => break,
                Exec { exit_code: Some(code), .. } => {
                    return Err(failed(format!("hook {number} exited with code {code}")));
                }
            }
        }
    }
    Ok(())
}
