//! An image of Debian's static BusyBox, named `box`.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::process::Command;

use super::archive::Recipe;
use super::{Host, image};

/// A running node with the image, or none where containers cannot run.
pub(crate) fn host(flags: &str, config: &str) -> Option<Host> {
    image::possible().then(|| {
        let host = Host::new("h1");
        host.line(&format!("up {flags}")).ok();
        load(&host, config);
        host
    })
}

pub(crate) fn load(host: &Host, config: &str) {
    let recipe = Recipe { says: config, ..Recipe::small("box:latest") };
    let (archive, _) = recipe.make_over(&image::beside(host, "box"), &files);
    host.run(&["image", "load", image::text(&archive)]).ok();
}

fn files(root: &Path) {
    image::make(root);
    fs::copy("/bin/busybox", root.join("bin/busybox")).expect("busybox-static is installed");
    let list = Command::new("/bin/busybox").arg("--list").output().expect("it runs").stdout;
    for name in String::from_utf8_lossy(&list).lines() {
        if !root.join("bin").join(name).exists() {
            symlink("busybox", root.join("bin").join(name)).expect("a link");
        }
    }
    fs::copy(root.join("bin/id"), root.join("setuid-id")).expect("copied");
    fs::set_permissions(root.join("setuid-id"), fs::Permissions::from_mode(0o4755)).expect("set");
    fs::create_dir(root.join("data")).expect("a directory");
    fs::write(root.join("data/seed"), "seed\n").expect("written");
    fs::write(root.join("etc/group"), "root:x:0:\nvideo:x:44:\n").expect("written");
    symlink("../run/resolver/resolv.conf", root.join("etc/resolv.conf")).expect("a link");
}
