//! Multi-platform images, pinned digests and layer owners in a cluster.
//!
//! The foreign images hold this machine's programs. One that is started by mistake therefore
//! runs, and prints its architecture.

use std::path::Path;

use gossip_core::container::local_architecture;
use gossip_core::id::ContentHash;
use serde_json::json;

use super::servers::{Server, load, shell, workspace};
use crate::support::archive::Recipe;
use crate::support::image::{make, possible, text};
use crate::support::{Host, cluster, until};

const FOREIGN: &str = if cfg!(target_arch = "aarch64") { "amd64" } else { "arm64" };
const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
const INDEX: &str = "application/vnd.oci.image.index.v1+json";

/// Loads an image that prints `ARCHITECTURE VERSION`.
fn load_for(host: &Host, name: &str, architecture: &str, version: u32) {
    let motd = format!("{architecture} {version}\n");
    load(host, &Recipe { motd: &motd, architecture: Some(architecture), ..Recipe::small(name) });
}

fn native(version: u32) -> String {
    format!("{} {version}\n", local_architecture())
}

/// Points `app:latest` at a new index and returns its digest. The host keeps no image.
fn publish(host: &Host, registry: &Server, version: u32) -> String {
    let (dir, address) = (workspace(host), registry.address());
    let curl = format!("curl -fsS --noproxy '*' http://{address}/v2/app/manifests");
    let digest = |text: &str| format!("sha256:{}", ContentHash::of(text.as_bytes()));
    let entries = [FOREIGN, local_architecture()].map(|architecture| {
        let name = format!("{address}/app:{architecture}");
        load_for(host, &name, architecture, version);
        host.run(&["image", "push", &name]).ok();
        host.run(&["image", "rm", &name]).ok();
        let manifest = shell(&dir, &format!("{curl}/{architecture} -H 'Accept: {MANIFEST}'"));
        json!({
            "mediaType": MANIFEST, "digest": digest(&manifest), "size": manifest.len(),
            "platform": { "os": "linux", "architecture": architecture },
        })
    });
    let index = json!({ "schemaVersion": 2, "mediaType": INDEX, "manifests": entries }).to_string();
    shell(&dir, &format!("{curl}/latest -X PUT -H 'Content-Type: {INDEX}' -d '{index}'"));
    digest(&index)
}

/// Submits a container at a host, runs it there and returns its output.
fn run_on(host: &Host, words: &[&str]) -> String {
    let here = format!("node.hostname=={}", host.name());
    host.run(&[&["run", "--network", "none", "--constraint", here.as_str()], words].concat()).ok()
}

#[test]
fn a_node_pulls_its_own_platform_by_digest_after_the_tag_has_moved() {
    if !possible() {
        return;
    }
    let (hosts, registry) = (cluster(2), Server::registry(json!({})));
    let name = format!("{}/app", registry.address());
    publish(&hosts[0], &registry, 1);
    hosts[0].run(&["pull", "--platform", FOREIGN, &name]).ok();
    assert_eq!(hosts[0].json(&["image", "ls"])["items"][0]["platform"], format!("linux/{FOREIGN}"));
    publish(&hosts[0], &registry, 2);
    assert_eq!(run_on(&hosts[1], &[&name]), native(1));
    assert_eq!(run_on(&hosts[1], &["--pull", "always", &name]), native(2));
}

#[test]
fn members_resolve_an_index_digest_without_the_registry() {
    if !possible() {
        return;
    }
    let (hosts, registry) = (cluster(2), Server::registry(json!({})));
    let name = format!("{}/app", registry.address());
    let digest = publish(&hosts[0], &registry, 1);
    hosts[0].run(&["pull", &name]).ok();
    drop(registry);
    assert_eq!(run_on(&hosts[1], &[&format!("{name}@{digest}")]), native(1));
}

#[test]
fn loaded_images_of_one_name_are_pinned_per_platform_and_bundled_together() {
    if !possible() {
        return;
    }
    let (hosts, name) = (cluster(2), "localhost/app:1");
    load_for(&hosts[0], name, local_architecture(), 1);
    load_for(&hosts[1], name, FOREIGN, 1);
    assert_eq!(run_on(&hosts[1], &["--name", "app", "--pull", "never", name]), native(1));
    let bundle = workspace(&hosts[0]).join("bundle");
    hosts[1].run(&["bundle", "export", "-o", text(&bundle), "app"]).ok();
    let other = cluster(1);
    other[0].run(&["bundle", "import", text(&bundle)]).ok();
    assert_eq!(other[0].run(&["-q", "image", "ls"]).ok().lines().count(), 2);
}

#[test]
fn a_node_declines_another_platform_unless_it_has_an_emulator() {
    if !possible() {
        return;
    }
    let (hosts, registry) = (cluster(1), Server::registry(json!({})));
    let (host, name) = (&hosts[0], format!("{}/app", registry.address()));
    publish(host, &registry, 1);
    let platform = format!("linux/{FOREIGN}");
    run_on(host, &["-d", "--name", "app", "--platform", &platform, &name, "sleep", "600"]);
    let emulator = if FOREIGN == "arm64" { "qemu-aarch64" } else { "qemu-x86_64" };
    if Path::new("/proc/sys/fs/binfmt_misc").join(emulator).exists() {
        until("it is emulated", || host.running("app") == 1);
    } else {
        until("the node declines", || host.run(&["why", "app"]).out.contains(&platform));
        assert_eq!(host.running("app"), 0);
    }
    let absent = host.run(&["pull", "--platform", "linux/s390x", &name]);
    assert!(absent.code == 1 && absent.err.contains(&platform), "{absent:?}");
}

#[test]
fn files_of_high_owners_are_usable_and_are_saved_unchanged() {
    if !possible() {
        return;
    }
    let hosts = cluster(1);
    let (host, dir) = (&hosts[0], workspace(&hosts[0]));
    make(&dir.join("root"));
    shell(&dir, "mkdir root/data; echo text >root/data/file; chmod 600 root/data/file");
    shell(&dir, "tar -cf layer --owner=:1500000000 --group=:1500000000 -C root .");
    host.run(&["image", "import", text(&dir.join("layer")), "box"]).ok();
    assert_eq!(run_on(host, &["box", "cat", "/data/file"]), "text\n");
    assert_eq!(run_on(host, &["-v", "fresh:/data", "box", "cat", "/data/file"]), "text\n");
    host.run(&["image", "save", "-o", text(&dir.join("saved")), "box"]).ok();
    shell(&dir, "tar -xOf saved blobs/sha256/$(sha256sum layer | cut -c-64) | cmp - layer");
}
