//! Images of the whole cluster: listed, inspected, removed wherever they are; loaded and saved
//! at the node that is asked, from where the others fetch what they need.
//!
//! ```text
//! census ──▶ list, inspect, remove, prune      pin ──▶ submissions
//! transfer ◀─▶ archives, registry ◀─▶ registries    local ──▶ other members
//! bring ◀── members, before what is done here       near ──▶ what else may be meant
//! ```

mod bring;
mod census;
mod config;
mod local;
mod near;
mod pin;
mod platforms;
mod registry;
mod tags;
pub mod transfer;
mod verify;

use std::collections::BTreeMap;
use std::time::Duration;

use axum::Router;
use axum::http::{Method, StatusCode};
use axum::routing::{get, post};
use futures::future::join_all;
use gossip_core::id::NodeId;
use runtime::image::{Digest, ImageError, Reference, RegistryError, Removed};
use runtime::unpack::UnpackError;
use starling_api::image_types::{
    ImageDetail, ImageList, ImageView, RemovedImages, RemovedOn, TaggedImage,
};
use starling_api::query::{Named, Prune, RemoveImageQuery, TagQuery};
use starling_api::text::{chain, segment};
use starling_api::types::{Complaint, Failure};

use self::bring::here;
use self::census::Whom;
use self::pin::{Others, unknown};
use super::{DOCUMENTS_BYTES_MAX, ImageManager, change_store, hold, in_store, needed, verified};
use crate::access::Principal;
use crate::error::{ErrorKind, ServiceError};
use crate::host::clock::wall_now;
use crate::peer;

pub(crate) use self::config::apply_config;
pub(crate) use self::pin::pin;
pub(super) use self::tags::may_name_copy;

/// How long a node may take to remove images: the files of many are many.
const REMOVE_FOR: Duration = Duration::from_secs(60);

/// How the error of a line of `--change` begins.
const CHANGE: &str = "the change ";

/// What makes room.
const PRUNE: &str = "starling image prune   removes unused images (-a includes tagged ones); \
    starling doctor   shows disk usage";

/// What members may ask.
pub(crate) fn local_routes() -> Router<ImageManager> {
    Router::new()
        .route("/v1/local/images", get(local::list))
        .route("/v1/local/images/{id}", get(local::documents))
        .route("/v1/local/images/remove", post(local::remove))
        .route("/v1/local/images/prune", post(local::prune))
        .route("/v1/local/layers/{diff_id}", get(local::layer))
        .route("/v1/local/layers/{diff_id}/doubt", post(verify::doubt))
}

/// What the store says, for whoever asked.
pub(crate) fn failed(error: &ImageError) -> ServiceError {
    let (status, code, message, hint) = match error {
        error if error.is_full() => {
            (ErrorKind::DiskFull, "disk_full", "not enough disk space on the node", Some(PRUNE))
        }
        ImageError::Unknown { .. } => (
            ErrorKind::NotFound,
            "no_such_image",
            "no such image on this node",
            Some("starling image ls   lists images"),
        ),
        ImageError::Damaged { .. } => (
            ErrorKind::NotFound,
            "damaged_image",
            "the image is damaged on this node's disk",
            Some(
                "load or pull it again to repair it; starling image where lists the nodes that \
                 have it",
            ),
        ),
        ImageError::Protected(_) => (
            ErrorKind::Forbidden,
            "forbidden",
            "the caller may not move this tag",
            Some("use another tag, or ask an admin"),
        ),
        ImageError::Busy => (
            ErrorKind::Unavailable,
            "busy",
            "too many concurrent image loads",
            Some("try again later, or use another node with --peer"),
        ),
        ImageError::Ambiguous { .. } => (
            ErrorKind::Conflict,
            "ambiguous",
            "the reference matches several images",
            Some("use a longer id prefix or a name"),
        ),
        ImageError::InUse { .. } => (
            ErrorKind::Conflict,
            "in_use",
            "the image is in use",
            Some("stop the jobs that use it, or untag it with --force"),
        ),
        ImageError::Reference(_) => (
            ErrorKind::Invalid,
            "bad_image",
            "invalid image name",
            Some("use a value such as nginx:1.27 or ghcr.io/owner/app:2.1"),
        ),
        ImageError::Store { .. } | ImageError::Foreign { .. } => (
            ErrorKind::Internal,
            "image_store",
            "the node cannot store the image",
            Some("starling doctor   checks disk space"),
        ),
        ImageError::Registry(error) if error.wants_credentials() => (
            ErrorKind::Forbidden,
            "registry",
            "the registry denied access to this node",
            Some(
                "write \"auths\", as in Docker's config.json, into registries.json in the node's \
                  data directory; or docker login, as its agent's user. To give all nodes \
                  the credentials, run `starling registry login`",
            ),
        ),
        ImageError::Registry(
            RegistryError::NoRepository { .. } | RegistryError::NotFound { .. },
        ) => (
            ErrorKind::NotFound,
            "no_such_image",
            "the image was not found in the registry",
            Some("check the name and tag; starling image ls   lists available images"),
        ),
        ImageError::Registry(RegistryError::Busy { .. }) => (
            ErrorKind::Upstream,
            "registry",
            "the registry is overloaded or is rate-limiting this node",
            Some(
                "try again later, log in for a higher limit (docker login, as the agent's user), \
                 or add a mirror with `starling cluster configure --registry-mirror`",
            ),
        ),
        ImageError::Registry(
            RegistryError::Proxy { .. } | RegistryError::Status { status: 407, .. },
        ) => (
            ErrorKind::Upstream,
            "registry",
            "the registry cannot be reached through the proxy",
            Some(
                "check `starling cluster settings`, HTTPS_PROXY, HTTP_PROXY and NO_PROXY in the agent's environment, and \
                 \"proxies\" in registries.json in the node's data directory",
            ),
        ),
        ImageError::Registry(_) => (
            ErrorKind::Upstream,
            "registry",
            "the registry cannot be used",
            Some(
                "`starling cluster configure` has --registry-ca, --plain-registry, --registry-mirror \
                 and --proxy; registries.json in a node's data directory overrides them",
            ),
        ),
        ImageError::CalledOff => {
            (ErrorKind::Conflict, "called_off", "the operation was cancelled", None)
        }
        ImageError::Newer { .. } => (
            ErrorKind::Internal,
            "image_store",
            "the node cannot read its images",
            Some("upgrade the agent to at least the version that stored them"),
        ),
        ImageError::Platform { .. } => (
            ErrorKind::Invalid,
            "bad_image",
            "the image is for another platform",
            Some("rebuild it with docker buildx build --platform, or use a node of that platform"),
        ),
        ImageError::Mismatch { .. } => (
            ErrorKind::Invalid,
            "bad_image",
            "the image cannot be used",
            Some("it was changed or damaged in transit: load or pull it again"),
        ),
        ImageError::Archive { source: UnpackError::Compression { .. } } => (
            ErrorKind::Invalid,
            "bad_image",
            "the image cannot be used",
            Some("decompress it first: xz -dc FILE | starling image load   (bzip2 -dc, lz4 -dc)"),
        ),
        ImageError::Archive { .. } | ImageError::Read { .. } => (
            ErrorKind::Invalid,
            "bad_image",
            "the image cannot be used",
            Some("check that the output of docker save or tar is complete, then load it again"),
        ),
        ImageError::Document { what, .. } if what.starts_with(CHANGE) => (
            ErrorKind::Invalid,
            "bad_image",
            "invalid image configuration",
            Some("write --change like 'CMD [\"/bin/sh\"]', 'ENV A=1' or 'WORKDIR /srv'"),
        ),
        _ => (
            ErrorKind::Invalid,
            "bad_image",
            "the image cannot be used",
            Some("rebuild the image, or use another tag"),
        ),
    };
    let complaint = match error {
        // The error says all of it.
        ImageError::Unknown { .. } => Complaint::new(code, error.to_string()),
        _ => Complaint::new(code, message).because(chain(error)),
    };
    let complaint = hint.into_iter().fold(complaint, Complaint::hint);
    ServiceError::new(status, complaint)
}

impl ImageManager {
    /// `GET /v1/images`.
    pub(crate) async fn list_images(&self) -> Result<ImageList, ServiceError> {
        let census = census::take(self, Whom::All, None).await?;
        let view = self.agent.store.look(|core, now| core.freshness(now.moment)).await?;
        let unheard = census.unheard.clone();
        Ok(ImageList { items: census.merged(), as_of: wall_now(), view, unheard })
    }

    /// `GET /v1/images/inspect`.
    pub(crate) async fn inspect_image(
        &self,
        Named { name }: Named,
    ) -> Result<ImageDetail, ServiceError> {
        let Meant { view: image, unheard, differs } = one(self, &name).await?;
        let config = config(self, &image).await?;
        Ok(ImageDetail { image, config, unheard, differs })
    }

    /// `DELETE /v1/images`: on each node that is meant, or on none where a task runs from it or a
    /// job may start one, or where the name stands for several images.
    pub(crate) async fn remove_image(
        &self,
        principal: &Principal,
        RemoveImageQuery { name, force, all_nodes, all_versions }: RemoveImageQuery,
    ) -> Result<RemovedImages, ServiceError> {
        let mut census = census::take(self, Whom::All, Some(&name)).await?;
        let (is_local, me) = (!all_nodes && !all_versions, self.agent.facts.node);
        let others = census.held.extract_if(.., |(node, ..)| is_local && *node != me);
        let kept_on: Vec<_> =
            others.filter(|(.., images)| !images.is_empty()).map(|(_, node, _)| node).collect();
        let reference: Option<Reference> = name.parse().ok();
        let is_named =
            |names: &[Reference]| reference.as_ref().is_some_and(|it| names.contains(it));
        let mut having = Vec::new();
        let mut ids = std::collections::BTreeSet::new();
        let mut versions: BTreeMap<Digest, Vec<String>> = BTreeMap::new();
        let live = needed(self).await?;
        let (mut used, mut is_needed) = (Vec::new(), false);
        for (node, node_name, images) in &census.held {
            for info in images {
                // One of several names is only a name, and no task needs it.
                let is_last = !is_named(&info.names) || info.names.len() == 1;
                if info.in_use && is_last {
                    used.push(node_name.clone());
                }
                is_needed |= is_last && live.contains(&info.id);
                if is_named(&info.names) {
                    versions.entry(info.id).or_default().push(node_name.clone());
                } else {
                    ids.insert(info.id);
                }
            }
            if !images.is_empty() {
                having.push((*node, node_name.clone()));
            }
        }
        if having.is_empty() && !kept_on.is_empty() {
            let complaint = Complaint::new(
                "no_such_image",
                format!("{name} is not on {}", self.agent.facts.name),
            )
            .because(format!("it is on {}", kept_on.join(", ")))
            .hint("`starling image rm --all-nodes` removes it there");
            return Err(ServiceError::new(ErrorKind::NotFound, complaint));
        } else if having.is_empty() {
            return Err(near::hinted(self, &name, unknown(&name, census.unheard)).await);
        }
        // The images of one index are one version.
        let held = census.held.iter().flat_map(|(_, _, images)| images);
        let digests: std::collections::BTreeSet<_> = held
            .map(|info| {
                reference.as_ref().and_then(|it| info.source(it)).map_or(info.id, |it| it.digest)
            })
            .collect();
        if versions.len() > 1 && digests.len() > 1 && !all_versions {
            return Err(several(&name, &versions));
        }
        if ids.len() > 1 {
            let wanted = name;
            return Err(failed(&ImageError::Ambiguous { wanted, count: ids.len() }));
        }
        if (is_needed || !used.is_empty()) && !force {
            let why = match used.is_empty() {
                true => "a job or container refers to it, or may on an unreachable node".to_owned(),
                false => format!("tasks use it on {}", used.join(", ")),
            };
            let complaint =
                Complaint::new("in_use", format!("{name} is in use")).because(why).hint(
                    "remove them first, or use --force; running tasks then keep it until they end",
                );
            return Err(ServiceError::new(ErrorKind::Conflict, complaint));
        }
        let path = format!("/v1/local/images/remove?name={}&force={force}", segment(&name));
        let mut removed = everywhere(self, having, &path, {
            let name = name.clone();
            move |images| images.remove(&name, force)
        })
        .await;
        removed.failed.extend(census.unheard.into_iter().filter(|_| !is_local));
        removed.kept_on = kept_on;
        self.agent.audit(principal, "remove_image", &name);
        Ok(removed)
    }

    /// `POST /v1/images/prune`.
    pub(crate) async fn prune_images(
        &self,
        principal: &Principal,
        wish: Prune,
    ) -> Result<RemovedImages, ServiceError> {
        let mut nodes = self.agent.store.look(|core, now| core.presences(now.moment)).await?;
        nodes.retain(|node| node.me || wish.all_nodes);
        let (ready, silent): (Vec<_>, Vec<_>) =
            nodes.into_iter().partition(|node| node.me || node.is_ready);
        let unused = wish.unused_s.map_or(String::new(), |s| format!("&unused_s={s}"));
        let path = format!("/v1/local/images/prune?all={}{unused}", wish.all);
        let nodes = ready.into_iter().map(|node| (node.id, node.name)).collect();
        let own = local::before(&wish);
        let needed = needed(self).await?;
        let here = move |images: &runtime::image::Images| {
            let _held = hold(images, &needed);
            images.prune(wish.all, own)
        };
        let mut removed = everywhere(self, nodes, &path, here).await;
        self.agent.audit(principal, "prune_images", "");
        removed
            .failed
            .extend(silent.into_iter().map(|node| (node.name, "is unreachable".to_owned())));
        Ok(removed)
    }

    /// `POST /v1/images/tag`: names are this node's own, so the image comes here too. What others
    /// call so stays theirs, and is told.
    pub(crate) async fn tag_image(
        &self,
        principal: &Principal,
        TagQuery { name, to: text }: TagQuery,
    ) -> Result<TaggedImage, ServiceError> {
        let to: Reference = text.parse().map_err(|bad| failed(&ImageError::Reference(bad)))?;
        if to.digest().is_some() {
            let complaint = Complaint::new("bad_image", "an image cannot be named by a digest")
                .because("a digest is computed from the image's content")
                .hint("use a value such as app:2.1");
            return Err(ServiceError::new(ErrorKind::Invalid, complaint));
        }
        tags::check_move(self, principal, Some(&to)).await?;
        let view = one(self, &name).await?.view;
        let _held = here(self, view.id, &name).await?;
        let id = view.id;
        in_store(self, move |images| images.tag(&id, &to)).await.map_err(|e| failed(&e))?;
        self.agent.audit(principal, "tag_image", &text);
        let image = one(self, &id.to_string()).await?.view;
        let named = pin::resolve(self, &text, Others::Asked).await?.ok();
        let differs = named.and_then(|named| named.differs);
        Ok(TaggedImage { image, node: self.agent.facts.name.clone(), differs })
    }
}

/// What a text means.
struct Meant {
    view: ImageView,
    unheard: pin::Unheard,
    /// That it means something else on other members.
    differs: Option<String>,
}

/// The image that a text means, as it is in the cluster now.
async fn one(manager: &ImageManager, text: &str) -> Result<Meant, ServiceError> {
    let mut census = census::take(manager, Whom::All, Some(text)).await?;
    let unheard = std::mem::take(&mut census.unheard);
    if census.held.iter().any(|(_, _, images)| !images.is_empty())
        && let Ok(pinned) = pin::resolve(manager, text, Others::Asked).await?
    {
        let id = pinned.id;
        // Others may have it under no name.
        let all = census::take(manager, Whom::All, Some(&id.to_string())).await?;
        let found = all.merged().into_iter().find(|view| view.id == id);
        if let Some(view) = found {
            return Ok(Meant { view, unheard, differs: pinned.differs });
        }
    }
    Err(near::hinted(manager, text, unknown(text, unheard)).await)
}

/// Its config, from whichever node gives it.
async fn config(
    manager: &ImageManager,
    image: &ImageView,
) -> Result<serde_json::Value, ServiceError> {
    let id = image.id;
    let mut complaint = Complaint::new("unreachable_node", "no node provided the image's config");
    for place in &image.nodes {
        let bytes = if place.node == manager.agent.facts.node {
            in_store(manager, move |images| images.config_bytes(&id)).await.map_err(|e| chain(&e))
        } else {
            let path = format!("/v1/local/images/{id}");
            let read = peer::document(&manager.agent, place.node, &path, DOCUMENTS_BYTES_MAX).await;
            let checked = |documents| {
                verified(&documents, &id)
                    .map(|it| it.0)
                    .ok_or_else(|| "sent a different config".to_owned())
            };
            read.map_err(|error| error.to_string()).and_then(checked)
        };
        let parsed = bytes
            .and_then(|bytes| serde_json::from_slice(&bytes).map_err(|error| error.to_string()));
        match parsed {
            Ok(config) => return Ok(config),
            Err(why) => complaint = complaint.because(format!("{}: {why}", place.name)),
        }
    }
    Err(ServiceError::new(ErrorKind::Upstream, complaint))
}

/// A name is to go that stands for several images: whoever means one of them must say which.
fn several(name: &str, versions: &BTreeMap<Digest, Vec<String>>) -> ServiceError {
    let complaint = Complaint::new("ambiguous", format!("{name} matches several images"));
    let complaint = versions.iter().fold(complaint, |complaint, (id, nodes)| {
        complaint.because(format!("{} on {}", id.short(), nodes.join(", ")))
    });
    let hint =
        "starling image rm --all-nodes ID   removes one of them; --all-versions   untags them all";
    ServiceError::new(ErrorKind::Conflict, complaint.hint(hint))
}

/// Has the same done on each of these nodes, this one among them or not.
async fn everywhere(
    manager: &ImageManager,
    nodes: Vec<(NodeId, String)>,
    path: &str,
    here: impl FnOnce(&runtime::image::Images) -> Result<Removed, ImageError> + Send + 'static,
) -> RemovedImages {
    let others = nodes.iter().filter(|(node, _)| *node != manager.agent.facts.node);
    let asked = others.map(|(node, name)| async move {
        let answer = peer::ask_within(&manager.agent, *node, Method::POST, path, REMOVE_FOR).await;
        (name.clone(), answer.map_err(|error| error.to_string()).and_then(read))
    });
    let own = async {
        let me = nodes.iter().find(|(node, _)| *node == manager.agent.facts.node)?;
        let done = change_store(manager, here).await.map_err(|error| chain(&error));
        Some((me.1.clone(), done))
    };
    let (own, others) = futures::join!(own, join_all(asked));
    let mut all = RemovedImages::default();
    for (node, done) in own.into_iter().chain(others) {
        match done {
            Ok(removed) if removed == Removed::default() => {}
            Ok(removed) => all.on.push(RemovedOn { node, removed }),
            Err(why) => all.failed.push((node, why)),
        }
    }
    all.on.sort_by(|a, b| a.node.cmp(&b.node));
    all
}

/// What a member answered to that.
fn read((status, body): (StatusCode, bytes::Bytes)) -> Result<Removed, String> {
    if status.is_success() {
        return serde_json::from_slice(&body).map_err(|error| error.to_string());
    }
    let failure: Option<Failure> = serde_json::from_slice(&body).ok();
    let told = failure.map(|failure| failure.error);
    Err(told.map_or_else(
        || format!("answered with status {status}"),
        |it| it.why.into_iter().next().unwrap_or(it.message),
    ))
}
