//! Names of images: one that stands for several on several hosts, and one that is nowhere.

use super::*;

/// Two hosts that call different images `app:1`; the images' ids.
fn two_of_one_name() -> (Host, Host, String, String) {
    let founder = Host::new("h1");
    founder.up();
    let other = joined(&founder, "h2");
    let (archive, first) = Recipe::small("app:1").make(&beside(&founder, "image"));
    load(&founder, &archive);
    let second = Recipe { motd: "of the second\n", ..Recipe::small("app:1") };
    let (archive, second) = second.make(&beside(&other, "image"));
    let told = other.run(&["image", "load", text(&archive)]);
    assert!(told.err.contains("app:1 differs between nodes"), "{told:?}");
    assert_ne!(first, second);
    (founder, other, first, second)
}

#[test]
fn a_name_of_several_images_is_the_hosts_own_and_the_others_are_told() {
    let (founder, other, first, second) = two_of_one_name();
    let (a, b) = (&first[..12], &second[..12]);
    let says = |host: &Host, words: &[&str], taken: &str, rest: &str| {
        let sentence = format!("note: app:1 differs between nodes: using {taken}, {rest}\n");
        let mut told = Told { code: 0, out: String::new(), err: String::new() };
        // A host that is busy may not answer in time to be told of.
        until("it is told", || {
            told = host.run(words);
            assert_eq!(told.code, 0, "{told:?}");
            told.err == sentence
        });
        told.out
    };
    let id_of = |out: String| {
        let shown: serde_json::Value = serde_json::from_str(&out).expect("JSON");
        shown[0]["Id"].as_str().expect("an id").to_owned()
    };
    let inspect = ["image", "inspect", "app:1"];
    let of_h1 = (format!("{a} of h1"), format!("h2 has {b}"));
    let of_h2 = (format!("{b} of h2"), format!("h1 has {a}"));
    let out = says(&founder, &inspect, &of_h1.0, &of_h1.1);
    assert_eq!(id_of(out), format!("sha256:{first}"));
    let out = says(&other, &inspect, &of_h2.0, &of_h2.1);
    assert_eq!(id_of(out), format!("sha256:{second}"));
    // Of a host that has neither it is the newest.
    let third = joined(&founder, "h3");
    until("it knows both", || third.run(&["-q", "image", "ls"]).ok().lines().count() == 2);
    let out = says(&third, &inspect, &of_h2.0, &of_h2.1);
    assert_eq!(id_of(out), format!("sha256:{second}"));
    if image::possible() {
        assert_eq!(run(&founder, &["--rm", "app:1"]).ok(), "of the image\n");
        assert_eq!(run(&other, &["--rm", "app:1"]).ok(), "of the second\n");
    }
    // By its id there is one only.
    let told = founder.run(&["image", "inspect", b]);
    assert!(told.code == 0 && told.err.is_empty(), "{told:?}");
}

#[test]
fn a_name_of_several_images_is_removed_only_from_those_that_are_meant() {
    let (founder, other, first, second) = two_of_one_name();
    let told = founder.run(&["image", "rm", "--all-nodes", "app:1"]);
    assert_eq!(told.code, 1, "{told:?}");
    for words in [
        "app:1 matches several images",
        &format!("{} on h1", &first[..12]),
        &format!("{} on h2", &second[..12]),
        "starling image rm --all-nodes ID",
        "--all-versions",
    ] {
        assert!(told.err.contains(words), "no {words:?} in {told:?}");
    }
    let forced = founder.run(&["rmi", "--all-nodes", "-f", "app:1"]);
    assert!(forced.code == 1 && forced.err.contains("several images"), "{forced:?}");
    assert_eq!(founder.run(&["-q", "image", "ls"]).ok().lines().count(), 2, "both are there");
    assert_eq!(founder.run(&["image", "rm", &second]).code, 1, "only h2 has it");
    founder.run(&["image", "rm", "--all-nodes", &second]).ok();
    assert!(places(&other, "app:1").iter().all(|(node, _)| node == "h1"));
    // A name that moves on one host only, which that host says.
    let (archive, spare) =
        Recipe { motd: "spare\n", ..Recipe::small("app:2") }.make(&beside(&other, "spare"));
    load(&other, &archive);
    let told = other.run(&["image", "tag", "app:2", "app:1"]);
    let (of_h1, of_h2) = (format!("h1 has {}", &first[..12]), format!("{} of h2", &spare[..12]));
    assert!(told.code == 0 && told.out.is_empty(), "{told:?}");
    assert!(told.err.contains(&of_h1) && told.err.contains(&of_h2), "{told:?}");
    let told = other.run(&["image", "tag", "app:2", "app:3"]);
    assert!(told.code == 0 && told.err.is_empty(), "nobody else calls one so: {told:?}");
    let told = founder.run(&["image", "rm", "--all-versions", "app:1"]).ok();
    assert!(told.contains("h1: untagged app:1") && told.contains("h2: untagged app:1"), "{told}");
    assert_eq!(founder.run(&["-q", "image", "ls"]).ok(), format!("{}\n", &spare[..12]));
}

#[test]
fn rm_and_prune_spare_other_nodes_by_default() {
    for words in ["image rm app:1", "image prune -af"] {
        let (founder, other, _, second) = two_of_one_name();
        founder.line(words).ok();
        assert_eq!(other.line("-q image ls").ok(), format!("{}\n", &second[..12]), "{words}");
        founder.line(&format!("{words} --all-nodes")).ok();
        assert_eq!(other.line("-q image ls").ok(), "", "{words}");
    }
}

#[test]
fn a_name_that_is_nowhere_leads_to_those_that_are_near() {
    let host = Host::new("h1");
    host.up();
    let (archive, _) = Recipe::small("bb:1").make(&beside(&host, "image"));
    load(&host, &archive);
    let other = joined(&host, "h2");
    let ways: [&[&str]; 4] = [
        &["run", "--network", "none", "--pull", "never", "bb"],
        &["image", "inspect", "bb"],
        &["image", "save", "bb"],
        &["image", "rm", "bb"],
    ];
    for words in ways {
        let told = other.run(words);
        let hints: Vec<_> = told.err.lines().filter(|line| line.contains("hint:")).collect();
        assert!(told.code != 0 && told.err.contains("there is no image bb"), "{told:?}");
        assert_eq!(hints.first(), Some(&" hint: did you mean bb:1?"), "{words:?}: {told:?}");
    }
    let told = other.run(&["image", "inspect", "elsewhere"]);
    assert!(told.code == 1 && !told.err.contains("did you mean"), "{told:?}");
}
