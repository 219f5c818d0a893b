//! Where images come from and go to outside of the cluster: archives and registries, in the
//! runtime's words.

mod pulls;
mod registries;
mod secrets;

use std::io::{self, Write};
use std::path::Path;

use runtime::image::{
    self, Changes, Digest, ImageError, ImageInfo, Images, LoadOptions, Loaded, Origin, PushOptions,
    Reference, RegistryOptions, SharedWatcher, Watcher,
};
use starling_api::text::chain;

use super::{ImageManager, Outlet, in_store};
use crate::objects::defaults;

pub(crate) use self::pulls::{Pull, PullRequest, Pulled, Pulls, Tagging, pull, pull_manifests};
pub(crate) use self::secrets::PullSecrets;

/// Takes an archive of `docker save` or an OCI layout in. Blocks.
pub(crate) fn load(
    images: &Images,
    mut from: Outlet,
    protected: Vec<Reference>,
    watcher: Watcher,
) -> Result<Vec<ImageInfo>, ImageError> {
    let loaded = image::load(
        images,
        &mut from,
        &LoadOptions { protected, ..LoadOptions::default() },
        watcher,
    )?;
    Ok(loaded.into_iter().map(told).collect())
}

/// Makes an image of an archive of plain files. Blocks.
pub(crate) fn import(
    images: &Images,
    mut from: Outlet,
    name: Option<&Reference>,
    changes: &Changes,
    origin: Origin,
    watcher: Watcher,
) -> Result<Vec<ImageInfo>, ImageError> {
    let options = LoadOptions { origin, ..LoadOptions::default() };
    let loaded = image::import(images, &mut from, name, changes, &options, watcher)?;
    Ok(vec![told(loaded)])
}

pub(crate) fn add_layer(
    images: &Images,
    mut from: Outlet,
    name: Option<Reference>,
    config: serde_json::Value,
    watcher: Watcher,
) -> Result<Vec<ImageInfo>, ImageError> {
    Ok(vec![told(image::add_layer(images, &mut from, name, config, watcher)?)])
}

/// The image, with the names that it was given just now.
fn told(loaded: Loaded) -> ImageInfo {
    let Loaded { info, names, .. } = loaded;
    ImageInfo { names, ..info }
}

/// Writes a directory that holds an OCI layout, or what `docker save` packs, as an archive.
/// Blocks.
pub fn pack_directory(path: &Path, to: &mut dyn Write) -> io::Result<()> {
    image::pack_layout(path, to).map_err(|error| io::Error::other(chain(&error)))
}

/// How registries are reached from this node.
async fn options(manager: &ImageManager) -> Result<RegistryOptions, ImageError> {
    let data = manager.agent.facts.data.clone();
    let mut options: RegistryOptions =
        in_store(manager, move |_| Ok(registries::options(&data)?)).await?;
    // The node's own settings and credentials take precedence.
    let shared = defaults::read(&manager.agent).await.unwrap_or_default();
    options.proxies = options.proxies.or(defaults::proxies(&shared));
    options.mirrors = shared.registry_mirrors.into_iter().chain(options.mirrors).collect();
    options
        .speak
        .extend(shared.plain_registries.into_iter().map(|host| (host, image::Speak::Plain)));
    options.certificates = shared.registry_ca;
    for (host, credential) in crate::objects::registry_credentials(&manager.agent).await {
        options.credentials.entry(host).or_insert(credential);
    }
    Ok(options)
}

/// The options with each credential of these Secrets for a registry, and last those of the node.
async fn logins(
    manager: &ImageManager,
    secrets: PullSecrets,
    host: &str,
) -> Result<std::vec::IntoIter<RegistryOptions>, ImageError> {
    let (own, mut all) = (options(manager).await?, Vec::new());
    for credential in secrets.credentials(&manager.agent, host).await {
        let mut login = own.clone();
        login.credentials.insert(host.to_owned(), credential);
        login.helpers = Default::default();
        all.push(login);
    }
    all.push(own);
    Ok(all.into_iter())
}

/// Pushes an image of this node to a registry.
pub(crate) async fn push(
    manager: &ImageManager,
    id: Digest,
    to: Reference,
    watcher: SharedWatcher,
) -> Result<ImageInfo, ImageError> {
    let options = PushOptions { registry: options(manager).await?, ..Default::default() };
    let images = manager.agent.runtime.images();
    image::push(images, &id, &to, &options, watcher).await?;
    let info = images.get(&id);
    let info = info.ok_or_else(|| ImageError::Unknown { wanted: id.to_string() })?;
    Ok(ImageInfo { names: vec![to], ..info })
}
