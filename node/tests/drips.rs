//! Registries that give a byte now and then: pulls from them hold nobody else up for long.

use std::process::{Child, Stdio};
use std::time::Duration;

use crate::support::archive::Recipe;
use crate::support::image::{beside, text};
use crate::support::registry::Registry;
use crate::support::{Host, Told, until_promptly};

/// Much more than the image's own programs pack to, so that only this drips.
const LARGE: usize = 24 << 20;

/// As many as a node pulls at a time.
const TURNS: usize = 8;

/// The pulls share a layer, so seven of them request it 10 s after the first. That one fails 20 s
/// later, which is exactly how long a pull waits for a turn. This delay puts the failure early in
/// the wait.
const LAST_PULL_AFTER: Duration = Duration::from_secs(15);

fn pull(host: &Host, name: &str) -> Child {
    let mut command = host.command(&["image", "pull", name]);
    command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it runs")
}

#[test]
fn pulls_that_drip_give_their_turns_back_and_say_why() {
    let (registry, host) = (Registry::open(), Host::new("h1"));
    host.up();
    let at = registry.host();
    let (small, large) = (format!("{at}/app:small"), format!("{at}/app:0"));
    for (name, noise) in [(&small, 0), (&large, LARGE)] {
        let (archive, id) = Recipe { noise, ..Recipe::small(name) }.make(&beside(&host, "image"));
        host.run(&["image", "load", text(&archive)]).ok();
        host.run(&["image", "push", name]).ok();
        for turn in 1..=TURNS {
            let tag = format!("{at}/app:{turn}");
            if noise > 0 {
                host.run(&["image", "tag", name, &tag]).ok();
                host.run(&["image", "push", &tag]).ok();
            }
        }
        host.run(&["image", "rm", "-f", &id]).ok();
    }
    assert_eq!(host.run(&["-q", "images"]).ok(), "");
    registry.shelf.drip_over(LARGE / 2);
    let dripping: Vec<_> =
        (1..=TURNS).map(|turn| pull(&host, &format!("{at}/app:{turn}"))).collect();
    until_promptly("all turns are taken", || registry.shelf.drips() == TURNS);
    std::thread::sleep(LAST_PULL_AFTER);
    // Whoever comes then waits, and is served all the same.
    let told: Told = pull(&host, &small).wait_with_output().expect("it ends").into();
    told.ok();
    for pull in dripping {
        let told: Told = pull.wait_with_output().expect("it ends").into();
        assert!(told.code == 1 && told.err.contains("a layer too slowly"), "{told:?}");
        assert!(told.err.contains("bytes in 30 s"), "{told:?}");
    }
    assert_eq!(host.run(&["-q", "images"]).ok().lines().count(), 1, "nothing of them stays");
}
