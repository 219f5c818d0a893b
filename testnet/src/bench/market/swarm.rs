//! Docker Swarm from the distribution: one manager that runs the tasks too, without a network for
//! them, asked through its API.

use std::io;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use serde_json::json;
use testnet::fabric::http::Http;

use super::{timed, until};
use crate::bench::images::Docker;
use crate::bench::run_to_end;

/// A thirtieth of what one task takes.
const LOOK_EVERY: Duration = Duration::from_millis(10);

#[derive(Debug)]
pub(super) struct Swarm {
    api: Http,
    _engine: Docker,
}

impl Swarm {
    /// With an image of the files in `root`.
    pub(super) fn start(dir: &Path, root: &Path) -> io::Result<Self> {
        let engine = Docker::start(dir)?;
        let archive = dir.join("root.tar");
        run_to_end(Command::new("tar").arg("-cf").arg(&archive).arg("-C").arg(root).arg("."))?;
        run_to_end(engine.command(&["import"]).arg(archive).arg("bench"))?;
        run_to_end(&mut engine.command(&["swarm", "init", "--advertise-addr", "127.0.0.1"]))?;
        let mut swarm = Self { api: Http::connect(engine.socket())?, _engine: engine };
        swarm.serve(1).map(|_first| swarm)
    }

    /// From the making of a service until so many copies run.
    pub(super) fn serve(&mut self, copies: u32) -> io::Result<Duration> {
        // By its id it is not looked for at any registry.
        let image = self.api.get("/images/bench/json")?["Id"].take();
        let container = json!({"Image": image, "Command": ["/sleeper"], "StopSignal": "SIGKILL"});
        let service = json!({
            "Name": "bench",
            "TaskTemplate": {"ContainerSpec": container},
            "Mode": {"Replicated": {"Replicas": copies}},
        });
        let took = timed(|| {
            let id = self.api.ask("POST", "/services/create", &service.to_string())?["ID"].take();
            until("Swarm's copies run", LOOK_EVERY, || {
                let tasks = self.api.get("/tasks")?;
                let its = tasks.as_array().into_iter().flatten().filter(|it| it["ServiceID"] == id);
                Ok(its.filter(|it| it["Status"]["State"] == "running").count() >= copies as usize)
            })
        })?;
        self.api.ask("DELETE", "/services/bench", "")?;
        until("Swarm's copies are gone", LOOK_EVERY * 10, || {
            Ok(self.api.get("/containers/json?all=true")? == json!([]))
        })?;
        Ok(took)
    }
}
