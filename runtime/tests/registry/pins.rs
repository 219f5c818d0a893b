//! Stored indexes, and pulls of an image whose tag has moved.

use std::sync::Arc;

use runtime::image::{
    Digest, ImageError, PinnedImage, Platform, PullOptions, RegistryError, pull_manifests,
};
use serde_json::json;

use super::image::{Image, Layer, OCI_INDEX};
use super::pulls::{entry, index};
use super::shelf::Shelf;
use super::stage::{Stage, options, registry};
use super::stub::Stub;

const FOREIGN: &str = if cfg!(target_arch = "aarch64") { "amd64" } else { "arm64" };

fn serve() -> (Arc<Shelf>, Stub, String) {
    let shelf = Arc::new(Shelf::new());
    let served = Arc::clone(&shelf);
    let stub = Stub::start(move |request| served.answer(request));
    let name = format!("{}/app", stub.host());
    (shelf, stub, name)
}

/// Points `latest` at a new index. Returns its digest, the native image and the foreign one.
fn publish(shelf: &Shelf, version: &str) -> (Digest, Image, Image) {
    let native = Image::new(vec![Layer::gzip("native", version.as_bytes())]);
    let foreign = Image::new(vec![Layer::gzip("foreign", version.as_bytes())]);
    shelf.put("native", &native);
    shelf.put("foreign", &foreign);
    let here = Platform::here();
    let index = index(vec![
        entry(&native, json!({ "os": "linux", "architecture": here.architecture() })),
        entry(&foreign, json!({ "os": "linux", "architecture": FOREIGN })),
    ]);
    shelf.put_manifest("latest", OCI_INDEX, &index);
    (Digest::of(&index), native, foreign)
}

#[tokio::test]
async fn the_stored_index_proves_the_image_of_each_platform() {
    let (shelf, _stub, name) = serve();
    let (digest, native, foreign) = publish(&shelf, "1");
    let stage = Stage::new();
    let info = stage.pull(&name).await.unwrap();
    assert_eq!(info.sources[0].siblings[FOREIGN].id, foreign.id());
    assert_eq!(stage.images.find(&format!("{name}@{digest}")).unwrap().id, native.id());
    let stored = stage.images.source_documents(&info.id).remove(0);
    assert_eq!(stored.verify(&Digest::of(b"another image")), None);
    for document in 0..stored.documents.len() {
        let mut altered = stored.clone();
        altered.documents[document].push(' ');
        assert_ne!(altered.verify(&info.id).as_ref(), info.sources.first(), "{document}");
    }
}

#[tokio::test]
async fn an_unchanged_tag_costs_no_get_request() {
    let (shelf, stub, name) = serve();
    publish(&shelf, "1");
    let stage = Stage::new();
    let first = stage.pull(&name).await.unwrap();
    let gets = stub.count("GET", "/");
    assert_eq!(stage.pull(&name).await.unwrap().sources, first.sources);
    assert_eq!((stub.count("HEAD", "/"), stub.count("GET", "/")), (1, gets));
    let (_, newer, _) = publish(&shelf, "2");
    assert_eq!(stage.pull(&name).await.unwrap().id, newer.id());
}

#[tokio::test]
async fn a_pinned_image_is_pulled_by_digest_and_the_moved_tag_is_never_downloaded() {
    let (shelf, stub, name) = serve();
    let (index, old, _) = publish(&shelf, "1");
    let (_, new, _) = publish(&shelf, "2");
    let pinned = |digest, manifest| PullOptions {
        pinned: Some(PinnedImage { id: old.id(), digest, manifest }),
        ..options()
    };
    let deleted = Some(Digest::of(b"deleted"));
    for digest in [Some(index), deleted, None] {
        let stage = Stage::new();
        stage.pull_with(&name, &pinned(digest, Some(old.digest()))).await.unwrap();
        stage.holds(&old);
    }
    let error = registry(Stage::new().refused(&name, &pinned(deleted, None)).await);
    assert!(matches!(error, RegistryError::TagMoved { .. }), "{error:?}");
    assert_eq!(stub.count("GET", &new.layers[0].digest().to_string()), 0);
}

#[tokio::test]
async fn an_index_overrides_the_architecture_of_a_config() {
    let (shelf, _stub, name) = serve();
    // Both configs name this machine's architecture.
    let (_, native, foreign) = publish(&shelf, "1");
    let options = PullOptions { platform: Some(Platform::new("linux", FOREIGN, "")), ..options() };
    let info = Stage::new().pull_with(&name, &options).await.unwrap();
    assert_eq!(info.id, foreign.id());
    assert_eq!(Vec::from_iter(&info.sources[0].architectures), [FOREIGN]);
    assert_eq!(info.sources[0].siblings[Platform::here().architecture()].id, native.id());

    shelf.put_manifest("latest", OCI_INDEX, &index(vec![entry(&foreign, json!(null))]));
    let error = Stage::new().refused(&name, &options).await;
    assert!(matches!(error, ImageError::Platform { .. }), "{error:?}");
}

#[tokio::test]
async fn another_architectures_manifest_is_fetched_only_once_the_cluster_has_it() {
    let (shelf, stub, name) = serve();
    let (digest, native, foreign) = publish(&shelf, "1");
    let (stage, here) = (Stage::new(), Platform::here().architecture().to_owned());
    let uniform = PullOptions { architectures: Some([here.clone()].into()), ..options() };
    let source = stage.pull_with(&name, &uniform).await.unwrap().sources.remove(0);
    assert!(source.siblings.is_empty() && source.available.contains(FOREIGN));
    assert_eq!(stub.count("GET", "/manifests/"), 2);

    // The tag moves, and then a node of the other architecture joins.
    publish(&shelf, "2");
    let pinned = Some(PinnedImage { id: native.id(), digest: Some(digest), manifest: None });
    let architectures = Some([here, FOREIGN.to_owned()].into());
    let mixed = PullOptions { architectures, pinned, ..options() };
    let completed = pull_manifests(&stage.images, &source.name, &mixed).await.unwrap().unwrap();
    assert_eq!(completed.siblings[FOREIGN].id, foreign.id());

    // The stored manifest outlives that node.
    let again = stage.pull_with(&name, &PullOptions { pinned, ..uniform }).await.unwrap();
    assert_eq!(again.sources, [completed]);
    assert_eq!(stub.count("GET", &foreign.digest().to_string()), 1);
}
