//! Copies into a job what scheduling must know about its pinned images: volumes and ports.

use std::collections::BTreeSet;
use std::sync::Arc;

use gossip_core::container::{NetworkSpec, PortSpec};
use gossip_core::spec::{JobSpec, Program, TaskSpec};
use runtime::image::{Digest, ImageConfig};

use super::census::{self, Whom};
use crate::error::{ServiceError, validation};
use crate::host::launch::storage::image_volumes;
use crate::images::{DOCUMENTS_BYTES_MAX, ImageManager, in_store, verified};
use crate::peer;

/// Sets `has_image_volumes` and expands `publish-all`. Returns notices for the submitter.
pub(crate) async fn apply_config(
    manager: &ImageManager,
    spec: &mut JobSpec,
) -> Result<Vec<String>, ServiceError> {
    for task in spec.tasks_mut() {
        let Some(id) = task.run.container().and_then(|it| it.image()?.local_id()) else { continue };
        let config = find(manager, Digest::new(*id.as_bytes())).await;
        if let Some(config) = &config {
            task.has_image_volumes = !image_volumes(task, config).is_empty();
        }
        if let Program::Container(it) = &mut task.run
            && it.publish_all
            && it.network == NetworkSpec::Bridge
        {
            let unknown = "--publish-all: no reachable node has the image; pull it first";
            publish(
                &mut it.ports,
                &config.ok_or_else(|| validation::bad(unknown.to_owned()))?.ports,
            )?;
        }
    }
    let mut notices = Vec::new();
    if spec.asks_to_move() && spec.tasks_mut().any(|task| task.has_image_volumes) {
        spec.tasks_mut().for_each(|task| task.has_image_volumes = false);
        notices.push(
            "this job moves replicas between nodes, and the image's volumes do not move with them"
                .to_owned(),
        );
    }
    validation::check(spec)?;
    Ok(notices)
}

impl ImageManager {
    /// The paths at which the image of a job's task gives it anonymous volumes.
    pub(crate) async fn image_volumes(&self, task: &TaskSpec) -> Option<BTreeSet<String>> {
        let id = task.run.container()?.image()?.local_id()?;
        Some(image_volumes(task, &*find(self, Digest::new(*id.as_bytes())).await?))
    }
}

/// Adds exposed ports such as `80/tcp` that are not published yet.
fn publish(ports: &mut Vec<PortSpec>, exposed: &[String]) -> Result<(), ServiceError> {
    for text in exposed {
        let (number, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
        let (Ok(container), "tcp" | "udp") = (number.parse(), protocol) else {
            return Err(validation::bad(format!("--publish-all: cannot publish {text:?}; use -p")));
        };
        let udp = protocol == "udp";
        if !ports.iter().any(|it| (it.container, it.udp) == (container, udp)) {
            ports.push(PortSpec { host_ip: None, host: 0, container, udp, count: 1 });
        }
    }
    Ok(())
}

/// An image's config, from this node or from a member that has it.
async fn find(manager: &ImageManager, id: Digest) -> Option<Arc<ImageConfig>> {
    if let Ok(config) = in_store(manager, move |images| images.config(&id)).await {
        return Some(config);
    }
    let census = census::take(manager, Whom::Others, Some(&id.to_string())).await.ok()?;
    for (node, ..) in census.held.iter().filter(|(.., images)| !images.is_empty()) {
        let path = format!("/v1/local/images/{id}");
        let documents =
            peer::document(&manager.agent, *node, &path, DOCUMENTS_BYTES_MAX).await.ok();
        if let Some((config, _)) = documents.and_then(|it| verified(&it, &id)) {
            return ImageConfig::parse(&config).ok().map(Arc::new);
        }
    }
    None
}
