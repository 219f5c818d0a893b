//! Checks that keep the tree as it was meant, as ordinary tests.
//!
//! The package graph, a header in every file, bounded files, no drawers for
//! odds and ends, nothing left open. A rule that cannot fail is no rule: each
//! names what it found.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// Lines above which a file certainly hides a second noun; 100 to 300 is the aim.
const LINES_MAX: usize = 600;

/// What each package may depend on, of our own.
const GRAPH: [(&str, &str, &[&str]); 13] = [
    ("node/workspace-hack", "workspace-hack", &[]),
    ("node/mirror/core", "mirror-core", &[]),
    ("node/mirror", "mirror", &["gossip-core", "mirror-core", "runtime"]),
    ("testnet/mirror", "mirror-model", &["gossip-core", "mirror", "mirror-core"]),
    ("gossip/core", "gossip-core", &[]),
    ("gossip", "gossip", &["gossip-core"]),
    ("node/core", "starling-core", &["gossip-core"]),
    ("node/api", "starling-api", &["gossip-core", "runtime", "starling-core"]),
    (
        "node/agent",
        "starling-agent",
        &["gossip", "gossip-core", "mirror", "runtime", "starling-api", "starling-core"],
    ),
    ("node/server", "starling-server", &["gossip-core", "starling-agent", "starling-api"]),
    (
        "node",
        "starling",
        &[
            "gossip",
            "gossip-core",
            "mirror",
            "runtime",
            "starling-agent",
            "starling-api",
            "starling-core",
            "starling-server",
        ],
    ),
    ("runtime", "runtime", &[]),
    (
        "testnet",
        "testnet",
        &[
            "gossip",
            "gossip-core",
            "mirror",
            "mirror-model",
            "runtime",
            "starling-api",
            "starling-core",
        ],
    ),
];

/// What a core must not even know.
const IMPURE: [&str; 9] =
    ["tokio", "libp2p", "rustix", "libc", "futures", "redb", "hyper", "axum", "automerge"];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the workspace").to_owned()
}

fn sources() -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut dirs: Vec<_> = GRAPH.iter().map(|(dir, ..)| root().join(dir)).collect();
    while let Some(dir) = dirs.pop() {
        for entry in fs::read_dir(&dir).expect("a directory").flatten() {
            let path = entry.path();
            if path.is_dir() && !path.ends_with("target") {
                dirs.push(path);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                found.push(path);
            }
        }
    }
    found.sort();
    found.dedup();
    found
}

fn dependencies(dir: &str) -> BTreeSet<String> {
    let text = fs::read_to_string(root().join(dir).join("Cargo.toml")).expect("a manifest");
    let mut section = String::new();
    let mut names = BTreeSet::new();
    for line in text.lines() {
        if line.starts_with('[') {
            section = line.to_owned();
        } else if section == "[dependencies]"
            && let Some((name, _)) = line.split_once(['.', ' ', '='])
            && !name.starts_with('#')
        {
            names.insert(name.to_owned());
        }
    }
    names
}

#[test]
fn packages_depend_on_each_other_as_designed() {
    let own: BTreeMap<_, _> = GRAPH.iter().map(|(_, name, may)| (*name, *may)).collect();
    for (dir, name, may) in GRAPH {
        let has = dependencies(dir);
        for other in own.keys() {
            let is_allowed = may.contains(other) || *other == "workspace-hack";
            assert!(!has.contains(*other) || is_allowed, "{name} depends on {other}");
        }
        if dir.ends_with("/core") {
            for impure in IMPURE {
                assert!(!has.contains(impure), "{name} depends on {impure}");
            }
        }
    }
}

#[test]
fn every_file_says_what_it_is_and_stays_small() {
    for path in sources() {
        let text = fs::read_to_string(&path).expect("a source file");
        assert!(text.starts_with("//!"), "{} does not open with a header", path.display());
        let lines = text.lines().count();
        assert!(lines <= LINES_MAX, "{} has {lines} lines", path.display());
    }
}

#[test]
fn there_are_no_drawers_for_odds_and_ends() {
    for path in sources() {
        let name = path.file_stem().and_then(|stem| stem.to_str()).unwrap_or_default();
        let drawer = ["util", "utils", "common", "helpers", "misc"].contains(&name);
        assert!(!drawer, "{} needs a noun for a name", path.display());
    }
}

#[test]
fn nothing_is_left_open() {
    let marks = [concat!("TO", "DO"), concat!("FIX", "ME"), concat!("X", "XX")];
    for path in sources() {
        let text = fs::read_to_string(&path).expect("a source file");
        for mark in marks {
            assert!(!text.contains(mark), "{} holds a {mark}", path.display());
        }
    }
}

#[test]
fn unsafe_code_stays_where_it_is_proven() {
    let allowed = ["runtime/src/sys", "testnet/src/sys"];
    for path in sources() {
        let inside = path.strip_prefix(root()).unwrap_or(&path);
        let proven = allowed.iter().any(|dir| inside.to_string_lossy().starts_with(dir));
        let text = fs::read_to_string(&path).expect("a source file");
        let lifted = text.lines().any(|line| line.contains(concat!("allow(", "unsafe_code")));
        assert!(!lifted || proven, "{} lifts the ban on unsafe code", path.display());
    }
}

/// The path, relative to the workspace, and the text of each source file under `dir`.
fn sources_in(dir: &str) -> Vec<(PathBuf, String)> {
    let read = |path: PathBuf| {
        let relative = path.strip_prefix(root()).ok().filter(|it| it.starts_with(dir))?;
        Some((relative.to_owned(), fs::read_to_string(&path).expect("a source file")))
    };
    let found: Vec<_> = sources().into_iter().filter_map(read).collect();
    assert!(!found.is_empty(), "{dir} has no source files");
    found
}

#[test]
fn only_binaries_use_clap() {
    for (dir, name, _) in GRAPH {
        let is_binary = ["node", "testnet"].contains(&dir);
        assert!(is_binary || !dependencies(dir).contains("clap"), "{name} depends on clap");
    }
}

#[test]
fn the_api_takes_only_value_types_from_the_runtime() {
    let allowed = "image Digest ImageInfo LayerInfo LogLimits Origin PortRange ProcessRow Progress \
                   Reference Removed SourceDocuments Text Usage";
    for (path, text) in sources_in("node/api") {
        for rest in text.split("runtime::").skip(1) {
            let rest = rest
                .trim_start_matches("image::")
                .trim_start_matches("net::overlay::")
                .trim_start_matches("input::");
            let is_separator = |c: char| !c.is_alphanumeric() && c != '_';
            let end = if rest.starts_with('{') { rest.find('}') } else { rest.find(is_separator) };
            for name in rest[..end.unwrap_or(rest.len())].split(is_separator) {
                let is_allowed = name.is_empty() || allowed.split(' ').any(|it| it == name);
                assert!(is_allowed, "{} uses runtime's {name}", path.display());
            }
        }
    }
}

#[test]
fn core_is_implemented_only_in_its_own_module() {
    for (path, text) in sources_in("node/core/src") {
        let is_inside = path.with_extension("").starts_with("node/core/src/core");
        assert!(is_inside || !text.contains("impl Core {"), "{} extends Core", path.display());
    }
}

#[test]
fn no_source_folder_has_over_twenty_files() {
    let mut counts = BTreeMap::<PathBuf, usize>::new();
    for (path, _) in [sources_in("node"), sources_in("gossip")].concat() {
        if path.iter().any(|part| part == "src") {
            *counts.entry(path.parent().expect("a folder").to_owned()).or_default() += 1;
        }
    }
    counts.retain(|_, count| *count > 20);
    assert!(counts.is_empty(), "split these folders: {counts:?}");
}

#[test]
fn front_ends_neither_write_documents_nor_poll() {
    for (path, text) in sources_in("node/server/src") {
        for name in ["put_document", "add_document", "Pulse", "detail.contains"] {
            assert!(!text.contains(name), "{} uses {name}", path.display());
        }
    }
}

/// The modules of the agent, from the bottom up. Each imports only from earlier layers.
const AGENT_LAYERS: [&[&str]; 16] = [
    &["host"],
    &["error"],
    &["access"],
    &["store"],
    &["agent"],
    &["fitness", "peer"],
    &["usage"],
    &["objects"],
    &["images"],
    &["network", "volumes"],
    &["jobs", "tasks"],
    &["containers", "frameworks", "kubernetes"],
    &["backups", "maintenance", "projects", "upgrades"],
    &["monitoring"],
    &["service"],
    &["event_loop", "lib"],
];

/// The names that follow `prefix` in paths, also inside braces.
fn names_after<'a>(text: &'a str, prefix: &'a str) -> impl Iterator<Item = &'a str> {
    let lists = text.split(prefix).skip(1).flat_map(|rest| match rest.strip_prefix('{') {
        Some(list) => list[..list.find(';').unwrap_or(0)].split(',').collect(),
        None => vec![rest],
    });
    lists.filter_map(|path| {
        path.trim_start().split(|c: char| !c.is_alphanumeric() && c != '_').next()
    })
}

#[test]
fn the_agents_modules_import_only_from_lower_layers() {
    let layer = |module: &str| AGENT_LAYERS.iter().position(|layer| layer.contains(&module));
    for (path, text) in sources_in("node/agent/src") {
        let inside = path.strip_prefix("node/agent/src").expect("a prefix").with_extension("");
        let module = inside.iter().next().and_then(|name| name.to_str()).expect("a name");
        let own = layer(module).unwrap_or_else(|| panic!("{module} is in no layer"));
        let to_root = "super::".repeat(inside.iter().count());
        for other in names_after(&text, "crate::").chain(names_after(&text, &to_root)) {
            assert!(
                other == module || layer(other) < Some(own),
                "{} imports {other}",
                path.display()
            );
        }
        assert!(
            module == "service" || !text.contains("impl Service {"),
            "{} extends Service",
            path.display()
        );
    }
}

#[test]
fn only_the_store_sends_commits_to_the_core() {
    for (path, text) in sources_in("node/agent/src") {
        assert_eq!(
            text.contains("Ask::Commit"),
            path.ends_with("store/commit.rs"),
            "{} bypasses admission",
            path.display()
        );
    }
}

/// The constants `NAME_LEVEL` that every supported release has reached.
fn spent_levels(source: &str) -> Vec<&str> {
    let levels = source.lines().filter_map(|line| {
        let (name, value) = line.split_once("const ")?.1.split_once(": u32 = ")?;
        name.ends_with("_LEVEL").then_some((name, value.trim_end_matches(';')))
    });
    let is_needed =
        |value: &str| value.parse::<u32>().is_ok_and(|level| level > gossip_core::fact::LEVEL_MIN);
    levels.filter(|(_, value)| !is_needed(value)).map(|(name, _)| name).collect()
}

#[test]
fn every_feature_level_is_above_the_minimum() {
    let min = gossip_core::fact::LEVEL_MIN;
    let example = format!("pub const OLD_LEVEL: u32 = {min};\nconst NEW_LEVEL: u32 = {};", min + 1);
    assert_eq!(spent_levels(&example), ["OLD_LEVEL"]);

    let source =
        fs::read_to_string(root().join("gossip/core/src/replica/fact.rs")).expect("a file");
    let spent = spent_levels(&source);
    assert!(spent.is_empty(), "delete {spent:?} and their checks: they are not above LEVEL_MIN");
}
