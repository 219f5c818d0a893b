//! The helper containers that Docker's tools start by themselves.

use std::path::Path;

use serde_json::json;
use starling_api::access::Role;
use starling_api::frameworks::docker::{Record, SOCKET_LABEL};

use crate::docker::{Call, Refusal, text};

fn is_image(name: &str, repository: &str) -> bool {
    name.trim_start_matches("docker.io/").split([':', '@']).next() == Some(repository)
}

/// With a daemon that has no BuildKit, buildx starts one in a privileged container.
pub(in crate::docker) async fn check_builder(call: &Call, image: &str) -> Result<(), Refusal> {
    if !is_image(image, "moby/buildkit") || !image.ends_with(":buildx-stable-1") {
        return Ok(());
    }
    let node = call.service.inspect_node(&call.principal, call.service.node().to_string()).await;
    // The implied builder would leave its result in its cache. A user who creates one knows that.
    if node.is_ok_and(|node| node.trusts_jobs)
        && call.value("name") != Some("buildx_buildkit_default")
    {
        return Ok(());
    }
    Err(Refusal::unsupported(
        "the privileged builder of buildx",
        "set DOCKER_BUILDKIT=0, or use `starling build`",
    ))
}

/// A mount of the socket that the client uses stands for Docker's, as in Testcontainers.
pub(super) fn provide_socket(call: &Call, record: &mut Record) {
    let is_own = |source: &str| {
        source.starts_with('/')
            && call.engine.socket.is_some()
            && Path::new(source).canonicalize().ok() == call.engine.socket
    };
    record.change_binds(|source| is_own(source).then(|| "/var/run/docker.sock".to_owned()));
    // Ryuk removes what a test has left, which a read-only socket would refuse. It needs no privileges.
    if is_image(text(&record.config["Image"]), "testcontainers/ryuk")
        && call.principal.identity().role == Role::Admin
    {
        let mut labels = record.labels();
        if labels[SOCKET_LABEL].is_null() {
            labels[SOCKET_LABEL] = json!("admin");
        }
        (record.config["Labels"], record.config["HostConfig"]["Privileged"]) =
            (labels, json!(false));
    }
}
