//! Which content a job's image is: found once, when the job is submitted, so that every copy
//! runs the same whatever the name means later or elsewhere.
//!
//! ```text
//! name ──▶ here, if somebody loaded it here ──▶ the members ──▶ its registry
//! ```
//!
//! Where a name stands for several images, whoever asked is told which was taken, and who has
//! another.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use gossip_core::container::{ImagePins, Pull, architecture_of, local_architecture};
use gossip_core::id::{ContentHash, NodeId};
use gossip_core::spec::{JobSpec, Program};
use runtime::image::{
    Digest, ImageConfig, ImageError, ImageInfo, ImageSource, Origin, Reference, RegistryError,
};
use starling_api::image_types::{Documents, ImageItem};
use starling_api::text::chain;
use starling_api::types::Complaint;

use super::census::{self, Census, Whom};
use super::platforms::{self, Targets, hash};
use super::transfer::turn;
use super::{failed, near, tags};
use crate::access::{Principal, forbidden};
use crate::error::{ErrorKind, ServiceError};
use crate::images::sources::{PullRequest, PullSecrets};
use crate::images::{DOCUMENTS_BYTES_MAX, ImageManager, in_store, sources, verified};
use crate::peer;

/// How long the others may take to say whether they call another image so: they are waited
/// for only to tell of that.
const DIFFERING_WITHIN: Duration = Duration::from_millis(500);

/// The most copies of one name that are listed where they differ.
const DIFFERING_NAMED_MAX: usize = 5;

/// The most layers that a job names of an image, and the least bytes of each: others hardly change a price.
const LAYERS_PRICED_MAX: usize = 8;
const LAYER_PRICED_BYTES_MIN: u64 = 4 << 20;

/// An image that somebody may mean, and who has it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Candidate {
    pub(super) info: ImageInfo,
    pub(super) node: NodeId,
    pub(super) node_name: String,
}

/// What a name stands for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Pinned {
    pub(super) id: Digest,
    /// Bytes of its uncompressed layers.
    pub(super) bytes: u64,
    /// The largest of them.
    layers: BTreeMap<ContentHash, u64>,
    /// The image for each architecture.
    pins: Option<ImagePins>,
    /// The registry index or manifest that the pins come from.
    source: Option<ImageSource>,
    /// Something that whoever asked should know.
    pub(super) notice: Option<String>,
    /// That other members have another image under the name.
    pub(super) differs: Option<String>,
}

impl Pinned {
    /// For whoever asked what an image is.
    pub(super) fn item(self) -> ImageItem {
        let notices: Vec<_> = self.notices().cloned().collect();
        let notice = (!notices.is_empty()).then(|| notices.join("; "));
        ImageItem::Meant {
            id: self.id,
            bytes: self.bytes,
            layers: self.layers,
            pins: self.pins.map(Box::new),
            notice,
        }
    }

    /// Narrows it to the requested platform, and makes `id` this node's image if there is one:
    /// older agents run `id`.
    pub(super) fn for_job(mut self, text: &str, targets: &Targets) -> Result<Self, ImageError> {
        if let Some(requested) = targets.requested() {
            // An id with a platform overrides a config that names the wrong architecture.
            let is_id = self.id.hex().starts_with(text.trim_start_matches("sha256:"));
            let pins = self.pins.take().filter(|_| !is_id);
            let mut pins = pins.unwrap_or_else(|| platforms::forced(requested, hash(self.id)));
            if !pins.images.contains_key(requested) {
                let (wanted, has) = (format!("linux/{requested}"), vec![pins.platforms()]);
                return Err(ImageError::Platform { wanted, has });
            }
            pins.images.retain(|architecture, _| architecture == requested);
            self.pins = Some(pins);
        }
        if let Some(pins) = &self.pins {
            self.notice = targets.warning(text, pins).or_else(|| {
                let missing = targets.unpinned(self.source.as_ref()?, pins)?;
                Some(format!(
                    "{text} is not pinned for linux/{missing}, because that manifest was not \
                     fetched; pull the image and deploy again"
                ))
            });
            let preferred = pins.native(targets.requested().unwrap_or(local_architecture()));
            if let Some((_, pin)) = preferred.filter(|(_, pin)| pin.id != hash(self.id)) {
                // The other image's size remains as an estimate.
                self.id = Digest::new(*pin.id.as_bytes());
                self.layers.clear();
            }
        }
        Ok(self)
    }

    fn notices(&self) -> impl Iterator<Item = &String> {
        self.differs.iter().chain(&self.notice)
    }
}

/// Writes the content of each image into a job. Answers what its submitter should know.
pub(crate) async fn pin(
    manager: &ImageManager,
    principal: &Principal,
    spec: &mut JobSpec,
) -> Result<Vec<String>, ServiceError> {
    let mut known: BTreeMap<(String, Option<String>), Pinned> = BTreeMap::new();
    let (mut notices, secrets) = (Vec::new(), &PullSecrets::of_job(spec));
    for task in spec.groups.iter_mut().flat_map(|group| &mut group.tasks) {
        if let Program::Container(container) = &mut task.run {
            for files in container.shipped_mut() {
                let id = files.id.map_or_else(
                    || files.name.clone(),
                    |id| Digest::new(*id.as_bytes()).to_string(),
                );
                files.bytes =
                    Some(find(manager, principal, &id, Pull::Never, None, secrets).await?.bytes);
            }
        }
        let is_process = matches!(task.run, Program::Process { .. });
        let Some(image) = task.run.image_mut() else { continue };
        let pull = image.pull;
        image.pull = pull.stored();
        // Policies and tags go by name, so a limited token cannot choose what a name stands for.
        let claimed =
            match principal.namespace.as_ref().filter(|_| !is_process && image.id.is_some()) {
                Some(namespace) if !tags::is_known_in(manager, namespace, image).await? => {
                    image.id.take()
                }
                _ => None,
            };
        if let Some(id) = image.id {
            // Files have no registry: if they are not here by now they never will be.
            if is_process {
                let id = Digest::new(*id.as_bytes());
                image.bytes = Some(
                    find(manager, principal, &id.to_string(), Pull::Never, None, secrets)
                        .await?
                        .bytes,
                );
            } else if let Some(requested) = image.platform.as_deref().and_then(architecture_of) {
                let known = image.current_pins().filter(|it| it.images.contains_key(requested));
                let mut pins = known.cloned().unwrap_or_else(|| platforms::forced(requested, id));
                pins.images.retain(|architecture, _| architecture == requested);
                image.id = pins.images.get(requested).map(|pin| pin.id);
                image.pins = Some(Box::new(pins));
            }
            continue;
        }
        let key = (image.name.clone(), image.platform.clone());
        let pinned = match known.get(&key) {
            Some(pinned) => pinned.clone(),
            None => {
                let pinned =
                    find(manager, principal, &image.name, pull, image.platform.clone(), secrets)
                        .await?;
                notices.extend(pinned.notices().cloned());
                known.insert(key, pinned.clone());
                pinned
            }
        };
        image.id = Some(ContentHash::new(*pinned.id.as_bytes()));
        image.bytes = Some(pinned.bytes);
        image.layers = pinned.layers;
        // Shipped files are not built for a platform.
        image.pins = pinned.pins.filter(|_| !is_process).map(Box::new);
        if claimed.is_some_and(|id| !image.ids().contains(&id)) {
            return Err(forbidden(format!(
                "{} does not have the id that the job gives it",
                image.name
            ))
            .hint("leave out the id, or name the image by its digest"));
        }
    }
    Ok(notices)
}

/// What a name of a job stands for, asked for at its registry when the job says so.
async fn find(
    manager: &ImageManager,
    principal: &Principal,
    text: &str,
    pull: Pull,
    platform: Option<String>,
    secrets: &PullSecrets,
) -> Result<Pinned, ServiceError> {
    let targets = Targets::new(manager, platform).await?;
    match known(manager, text, pull, &targets).await? {
        Ok(pinned) => Ok(pinned),
        Err(unheard) if pull == Pull::Never => {
            Err(near::hinted(manager, text, unknown(text, unheard)).await)
        }
        Err(unheard) => {
            from_registry(manager, principal, text, pull, (&targets, secrets), unheard).await
        }
    }
}

/// What a name of a job stands for without pulling the image, if that is enough for it.
pub(super) async fn known(
    manager: &ImageManager,
    text: &str,
    pull: Pull,
    targets: &Targets,
) -> Result<Result<Pinned, Unheard>, ServiceError> {
    if pull == Pull::Always {
        return Ok(Err(Vec::new()));
    }
    let mut pinned = match resolve(manager, text, Others::Unasked).await? {
        Ok(pinned) => pinned,
        Err(unheard) => return Ok(Err(unheard)),
    };
    if pinned.pins.as_ref().is_some_and(|it| it.digest.is_none() && !targets.are_covered_by(it)) {
        pinned = resolve(manager, text, Others::Awaited).await?.unwrap_or(pinned);
    }
    let mut unchecked = None;
    // An image that was loaded or built has no source, and a digest never moves.
    if let Some(source) =
        pinned.source.as_ref().filter(|_| pull == Pull::Newer && !text.contains('@'))
    {
        match platforms::has_moved(manager, pinned.id, source).await {
            Ok(true) => return Ok(Err(Vec::new())),
            Ok(false) => {}
            Err(why) => {
                unchecked = Some(format!(
                    "using the cluster's {text}, because its registry could not be checked: {why}"
                ));
            }
        }
    }
    if pull != Pull::Never
        && unchecked.is_none()
        && let (Some(source), Some(pins)) = (&pinned.source, &mut pinned.pins)
        && targets.unpinned(source, pins).is_some()
    {
        platforms::complete(manager, pinned.id, source, pins).await;
    }
    match pinned.for_job(text, targets) {
        Ok(mut pinned) => {
            pinned.notice = pinned.notice.or(unchecked);
            Ok(Ok(pinned))
        }
        Err(error) if pull == Pull::Never => Err(failed(&error)),
        Err(_other_platform) => Ok(Err(Vec::new())),
    }
}

/// Members whose images are not known: name, and why.
pub(super) type Unheard = Vec<(String, String)>;

/// Whether the others are asked what they call so, where this node knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Others {
    /// They are, and whoever looks is told if it is something else.
    Asked,
    /// They are, however long they take: they may have it for other architectures.
    Awaited,
    /// Whoever starts something does not wait for them.
    Unasked,
}

/// What a text stands for in the cluster: a name, an id, or an id's first digits. If nobody
/// has it: who could not be asked.
pub(super) async fn resolve(
    manager: &ImageManager,
    text: &str,
    others: Others,
) -> Result<Result<Pinned, Unheard>, ServiceError> {
    let owned = text.to_owned();
    let own = match in_store(manager, move |images| images.find(&owned)).await {
        Ok(info) => Some(info),
        Err(ImageError::Unknown { .. }) => None,
        Err(error) => return Err(failed(&error)),
    };
    let reference: Option<Reference> = text.parse().ok();
    let here = (manager.agent.facts.node, manager.agent.facts.name.clone());
    let own = own.map(|info| Candidate { info, node: here.0, node_name: here.1 });
    let census = census::take(manager, Whom::Others, Some(text));
    if let Some(own) = own.as_ref().filter(|own| own.info.origin == Origin::Asked) {
        let is_named = |info: &ImageInfo| names(reference.as_ref(), info);
        if others == Others::Unasked || !is_named(&own.info) {
            return Ok(Ok(pinned(&own.info, reference.as_ref())));
        }
        // What was brought here by somebody is meant here, whatever others call so.
        let answered = if others == Others::Awaited {
            Ok(census.await)
        } else {
            tokio::time::timeout(DIFFERING_WITHIN, census).await
        };
        let mut theirs =
            answered.map_or_else(|_late| Ok(Vec::new()), |census| census.map(candidates))?;
        theirs.sort_by_key(|it| std::cmp::Reverse(it.info.came_ms));
        let meant = |it: &Candidate| it.info.origin == Origin::Asked && is_named(&it.info);
        return Ok(Ok(taken(text, own, theirs.iter().filter(|it| meant(it)))));
    }
    // What only a task brought here may be older than what the name stands for elsewhere.
    let mut census = census.await?;
    let unheard = std::mem::take(&mut census.unheard);
    let mut candidates: Vec<_> = own.into_iter().chain(candidates(census)).collect();
    if let Some(digest) = reference.as_ref().and_then(Reference::digest) {
        candidates = proven(manager, candidates, digest).await;
    }
    if candidates.is_empty() {
        return Ok(Err(unheard));
    }
    choose(text, reference.as_ref(), candidates).map(Ok).map_err(|ids| ambiguous(text, &ids))
}

/// All that the members have of what was asked for.
fn candidates(census: Census) -> Vec<Candidate> {
    let theirs = census.held.into_iter().flat_map(|(node, node_name, images)| {
        let of = move |info| Candidate { info, node, node_name: node_name.clone() };
        images.into_iter().map(of)
    });
    theirs.collect()
}

/// Whether it is called so.
fn names(name: Option<&Reference>, info: &ImageInfo) -> bool {
    name.is_some_and(|name| info.names.contains(name))
}

pub(super) fn pinned(info: &ImageInfo, name: Option<&Reference>) -> Pinned {
    let bytes = info.layers.iter().fold(0, |sum: u64, layer| sum.saturating_add(layer.bytes));
    let layers = info.layers.iter().filter(|it| it.bytes >= LAYER_PRICED_BYTES_MIN);
    let mut layers: Vec<_> =
        layers.map(|it| (ContentHash::new(*it.diff_id.as_bytes()), it.bytes)).collect();
    layers.sort_by_key(|(_, bytes)| *bytes);
    let layers = layers.into_iter().rev().take(LAYERS_PRICED_MAX).collect();
    Pinned {
        id: info.id,
        bytes,
        layers,
        pins: platforms::pins_of(info, name),
        source: name.and_then(|name| info.source(name)).cloned(),
        notice: None,
        differs: None,
    }
}

/// Of those that a text may mean, the one that it does: loaded or pulled by somebody rather
/// than brought for a task, and of those the newest. Digits that begin several ids mean none.
fn choose(
    text: &str,
    name: Option<&Reference>,
    mut candidates: Vec<Candidate>,
) -> Result<Pinned, BTreeSet<Digest>> {
    let is_named = |of: &Candidate| names(name, &of.info);
    let by_digest = name.is_some_and(|name| name.digest().is_some());
    if candidates.iter().any(is_named) {
        candidates.retain(is_named);
    } else if !by_digest {
        let ids: BTreeSet<_> = candidates.iter().map(|it| it.info.id).collect();
        if ids.len() > 1 {
            return Err(ids);
        }
    }
    let rank = |it: &Candidate| (it.info.origin == Origin::Asked, it.info.came_ms, it.info.id);
    candidates.sort_by_key(|it| std::cmp::Reverse(rank(it)));
    let Some(best) = candidates.first() else { return Err(BTreeSet::new()) };
    Ok(taken(text, best, candidates.iter()))
}

/// The one that is taken, and who has another under its name.
fn taken<'a>(text: &str, best: &Candidate, all: impl Iterator<Item = &'a Candidate>) -> Pinned {
    let id = best.info.id;
    let name: Option<Reference> = text.parse().ok();
    let mut chosen = pinned(&best.info, name.as_ref());
    let mut others: Vec<_> = all.filter(|it| it.info.id != id).collect();
    if let Some(pins) = &mut chosen.pins {
        if pins.digest.is_none() {
            let theirs = others.iter().filter_map(|it| platforms::pins_of(&it.info, None));
            for (architecture, pin) in theirs.flat_map(|it| it.images) {
                pins.images.entry(architecture).or_insert(pin);
            }
        }
        others.retain(|it| pins.images.values().all(|pin| pin.id != hash(it.info.id)));
    }
    let others: Vec<_> = others
        .into_iter()
        .take(DIFFERING_NAMED_MAX)
        .map(|it| format!("{} has {}", it.node_name, it.info.id.short()))
        .collect();
    let differs = (!others.is_empty()).then(|| {
        let (short, node) = (id.short(), &best.node_name);
        let others = others.join(", ");
        format!("{text} differs between nodes: using {short} of {node}, {others}")
    });
    Pinned { differs, ..chosen }
}

/// Those whose manifest or index has this digest, as its bytes say and not only whoever has it.
async fn proven(
    manager: &ImageManager,
    candidates: Vec<Candidate>,
    digest: &Digest,
) -> Vec<Candidate> {
    let mut proven: Vec<Candidate> = Vec::new();
    for mut candidate in candidates {
        let (id, info) = (candidate.info.id, &mut candidate.info);
        let has_source = |info: &ImageInfo| info.sources.iter().any(|it| it.digest == *digest);
        let is_claimed = info.manifest == Some(*digest) || has_source(info);
        if !is_claimed || proven.iter().any(|it| it.info.id == id) {
            continue;
        }
        // This node's store has verified its own images.
        if candidate.node != manager.agent.facts.node {
            let path = format!("/v1/local/images/{id}");
            let answer = peer::document::<Documents>(
                &manager.agent,
                candidate.node,
                &path,
                DOCUMENTS_BYTES_MAX,
            );
            let Ok(documents) = answer.await else { continue };
            let Some((config, manifest)) = verified(&documents, &id) else { continue };
            let Ok(config) = ImageConfig::parse(&config) else { continue };
            info.platform = config.platform();
            info.manifest = manifest.as_deref().map(Digest::of);
            info.sources = documents.sources.iter().filter_map(|it| it.verify(&id)).collect();
        }
        if info.manifest == Some(*digest) || has_source(info) {
            proven.push(candidate);
        }
    }
    proven
}

/// Pulls what no member has, so that its content is known. Whoever stops waiting ends it.
async fn from_registry(
    manager: &ImageManager,
    principal: &Principal,
    text: &str,
    pull: Pull,
    (targets, secrets): (&Targets, &PullSecrets),
    unheard: Unheard,
) -> Result<Pinned, ServiceError> {
    let refused = match text.parse::<Reference>() {
        Err(_no_name) => unknown(text, unheard),
        Ok(name) => {
            let _turn = turn(manager).await?;
            let tagging = tags::for_job(manager, principal, &name).await?;
            let request = PullRequest {
                secrets: secrets.clone(),
                ..targets.pull_request(name.clone(), tagging)
            };
            match sources::pull(manager, request).done().await {
                Ok(info) => {
                    return pinned(&info, Some(&name))
                        .for_job(text, targets)
                        .map_err(|it| failed(&it));
                }
                Err(error) if secrets.is_empty() => not_pulled(text, &name, pull, unheard, &error),
                Err(error) => {
                    not_pulled(text, &name, pull, unheard, &error).hint_first(SECRETS_HINT)
                }
            }
        }
    };
    Err(near::hinted(manager, text, refused).await)
}

/// What whoever asked for an image is told that its registry did not give.
pub(super) fn not_pulled(
    text: &str,
    name: &Reference,
    pull: Pull,
    unheard: Unheard,
    error: &ImageError,
) -> ServiceError {
    let is_unknown = matches!(
        error,
        ImageError::Registry(RegistryError::NoRepository { .. } | RegistryError::NotFound { .. })
    );
    if is_unknown {
        return unknown(text, unheard).because(format!("{}: {}", name.host(), chain(error)));
    }
    let refused = failed(error).told(|what| match pull {
        Pull::Always | Pull::Newer => format!("{text} cannot be pulled: {what}"),
        Pull::Missing | Pull::Never => format!("no member has {text}, and {what}"),
    });
    let because = |refused: ServiceError, (node, why)| {
        refused.because(format!("{node} was not asked: {why}"))
    };
    unheard.into_iter().fold(refused, because)
}

/// What whoever asked for it is told.
pub(super) fn unknown(text: &str, unheard: Unheard) -> ServiceError {
    let mut complaint = Complaint::new("no_such_image", format!("there is no image {text}"));
    for (node, why) in unheard {
        complaint = complaint.because(format!("{node} was not asked: {why}"));
    }
    ServiceError::new(ErrorKind::NotFound, complaint.hint(HINT))
}

const SECRETS_HINT: &str =
    "the imagePullSecrets must exist before the pod, with a valid login for that registry";

const HINT: &str = "starling image load FILE   from an archive of docker save or an OCI layout\n\
    starling image pull NAME   from a registry\n\
    starling image ls   lists images";

fn ambiguous(text: &str, ids: &BTreeSet<Digest>) -> ServiceError {
    let ids: Vec<_> = ids.iter().take(DIFFERING_NAMED_MAX).map(Digest::short).collect();
    let complaint = Complaint::new("ambiguous", format!("{text:?} matches several images"))
        .because(format!("it is a prefix of {}", ids.join(", ")))
        .hint("use a longer id prefix or a name");
    ServiceError::new(ErrorKind::Conflict, complaint)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::images::manage::census::tests::image;

    fn at(node: &str, info: ImageInfo) -> Candidate {
        Candidate { info, node: NodeId::new([1; 32]), node_name: node.to_owned() }
    }

    fn needed(info: ImageInfo) -> ImageInfo {
        ImageInfo { origin: Origin::Needed, ..info }
    }

    #[test]
    fn of_several_copies_the_newest_that_somebody_loaded_is_meant() {
        let name: Reference = "app:1".parse().expect("a name");
        let old = || image("old", &["app:1"], 10);
        let new = || image("new", &["app:1"], 20);
        let of = |candidates: Vec<Candidate>| choose("app:1", Some(&name), candidates);
        let same = of(vec![at("h1", old()), at("h2", old())]).expect("one");
        assert_eq!((same.id, same.bytes, same.notices().count()), (Digest::of(b"old"), 10, 0));
        let newer = of(vec![at("h1", old()), at("h2", new())]).expect("one");
        assert_eq!(newer.id, Digest::of(b"new"));
        let notice = newer.differs.expect("they differ");
        assert!(notice.contains("of h2,") && notice.contains("h1 has"), "{notice}");
        // A task's copy came late, and says nothing of what the name stands for.
        let brought = of(vec![at("h1", old()), at("h2", needed(new()))]).expect("one");
        assert_eq!(brought.id, Digest::of(b"old"));
    }

    #[test]
    fn digits_must_begin_one_image_only() {
        let (a, b) = (image("a", &["app:1"], 1), image("b", &[], 2));
        let none: Option<&Reference> = None;
        let both = choose("4", none, vec![at("h1", a.clone()), at("h2", b.clone())]);
        assert_eq!(both.expect_err("two").len(), 2);
        assert!(choose("4", none, vec![at("h1", a.clone()), at("h2", a.clone())]).is_ok());
        // A name that could be digits too is a name first.
        let name: Reference = "app:1".parse().expect("a name");
        let named = choose("app:1", Some(&name), vec![at("h1", a.clone()), at("h2", b)]);
        assert_eq!(named.map(|it| it.id), Ok(a.id));
    }
}
