//! Tests of revisions, from Compose files to rollback targets.

use gossip_core::id::NodeId;
use serde_json::json;

use super::*;
use crate::file::checkout::{Checkout, Origin};
use crate::file::compose::{Project, Site};
use crate::file::project::{Home, UpRequest};

fn home() -> Home {
    Home { node: NodeId::new([1; 32]), directory: None, files: Vec::new() }
}

fn app(version: &str) -> String {
    format!("services: {{app: {{image: box, environment: {{VERSION: '{version}'}}}}}}")
}

fn request(file: &str, directory: &str) -> UpRequest {
    let env_file = format!("COMPOSE_PROJECT_NAME=shop\nKEY=hunter2{}", directory.len());
    let file = SourceFile { text: file.to_owned(), env_file };
    let project = Project::of_text(&file, Default::default(), None).expect("a project");
    let stack = project.translate(&Site::new("default", &home(), |_| Ok(()))).expect("a stack");
    let values = stack.prerequisites(&|_, _| Ok(Vec::new())).expect("its values");
    let checkout = Checkout { directory: directory.into(), ..Checkout::default() };
    let origin = Some(Origin { checkout, is_confirmed: true, commit: None, url: None });
    UpRequest { model: Some(project.model()), origin, ..stack.into_request(home(), values) }
}

/// A history, with the definition of each revision.
#[derive(Default)]
struct Deployed(History, Vec<Definition>);

impl Deployed {
    fn current(&self) -> Definition {
        self.1.last().cloned().unwrap_or_else(|| Definition::empty(home()))
    }

    fn push(&mut self, source: Source, next: Definition) {
        let chunks = Chunks { slot: self.0.free_slot(), ..Chunks::default() };
        self.0.push(Author { time: WallTime(0), actor: None, source }, &next, chunks);
        self.1.push(next);
    }

    /// Returns the changes.
    fn send(&mut self, request: &UpRequest) -> Result<Vec<String>, Complaint> {
        let current = self.current();
        let next = current.after(request, &current.services.keys().cloned().collect());
        self.0.check_release(request, &current, &next)?;
        let (origin, changes) = (request.origin.as_ref(), next.changes_since(&current));
        self.0.remember(origin.expect("an origin"), request, &next);
        if !current.is_same(&next) {
            self.push(Source::Checkout { directory: PathBuf::new(), commit: None }, next);
        }
        Ok(changes)
    }

    fn up(&mut self, file: &str, directory: &str) -> Result<Vec<String>, String> {
        self.send(&request(file, directory)).map_err(|complaint| complaint.code.to_string())
    }

    fn of(versions: &[&str]) -> Self {
        let mut deployed = Self::default();
        versions.iter().for_each(|version| _ = deployed.up(&app(version), "/a").expect("new"));
        deployed
    }

    fn roll_back(&mut self, named: Option<u64>) -> Option<u64> {
        let to = self.0.target("shop", named).ok()?.number;
        self.0.reject_current();
        let earlier = self.1[usize::try_from(to).expect("small") - 1].clone();
        self.push(Source::Rollback { to }, earlier);
        Some(to)
    }
}

#[test]
fn repeated_rollbacks_go_further_back_and_never_to_a_rejected_version() {
    let mut deployed = Deployed::of(&["a", "b", "c"]);
    assert_eq!([(); 3].map(|()| deployed.roll_back(None)), [Some(2), Some(1), None]);
    assert_eq!(deployed.roll_back(Some(99)), None);
    deployed.up(&app("d"), "/a").expect("a changed checkout");
    assert_eq!(deployed.roll_back(None), Some(5));
    assert_eq!(deployed.roll_back(Some(3)), Some(3));
}

#[test]
fn failures_do_not_push_out_the_last_good_revision() {
    let mut deployed = Deployed::of(&["old", "good"]);
    for attempt in 0..30 {
        deployed.up(&app(&attempt.to_string()), "/a").expect("a changed checkout");
        deployed.0.set_failure(deployed.0.number(), Some("it exited"));
    }
    let slots = BTreeSet::from_iter(deployed.0.revisions.iter().map(|each| each.chunks.slot));
    assert_eq!((deployed.0.revisions.len(), slots.len()), (REVISIONS_MAX, REVISIONS_MAX));
    assert_eq!(deployed.roll_back(None), Some(2));
}

#[test]
fn only_a_changed_or_forced_checkout_replaces_another_release() {
    let (mut deployed, refused) = (Deployed::of(&["a"]), Err("newer_revision".to_owned()));
    assert_eq!(deployed.up(&app("a"), "/a"), Ok(Vec::new()));
    deployed.up(&app("b"), "/ci").expect("a new version");
    assert_eq!(deployed.up(&app("a"), "/a"), refused);
    assert_eq!(deployed.up(&app("a"), "/copy"), refused);
    assert_eq!(deployed.up(&app("b"), "/a"), Ok(Vec::new()));
    deployed.roll_back(None);
    assert_eq!(deployed.up(&app("b"), "/ci"), refused);
    assert!(deployed.send(&UpRequest { force: true, ..request(&app("b"), "/ci") }).is_ok());
    assert!(deployed.up(&app("a"), "/ci").is_ok(), "a checkout may revert its own change");
    assert_eq!(deployed.0.number(), 5);
}

#[test]
fn an_unchanged_checkout_neither_removes_nor_revives_a_service() {
    let both = "services: {app: {image: box}, cache: {image: box}}";
    let one = "services: {app: {image: box}}";
    let without_cache =
        |directory| UpRequest { orphans: ["cache".to_owned()].into(), ..request(one, directory) };
    let mut deployed = Deployed::default();
    deployed.up(one, "/a").expect("the first");
    deployed.up(both, "/b").expect("a new service");
    assert!(deployed.send(&without_cache("/a")).is_err());
    deployed.up(both, "/a").expect("the same");
    deployed.send(&without_cache("/b")).expect("its own service");
    assert!(deployed.up(both, "/a").is_err());
}

#[test]
fn changes_and_the_deployed_file_name_keys_and_hide_secrets() {
    let mut deployed = Deployed::of(&["a"]);
    let file = "{services: {app: {image: 'box:2', ports: ['80:80'], secrets: [key], \
        environment: {VERSION: private, PRICE: $$5}}}, secrets: {key: {environment: KEY}}}";
    let changes = deployed.up(file, "/a").expect("a changed checkout").join("\n");
    for word in ["box:2", "VERSION", "PRICE", "ports", "secrets"] {
        assert!(changes.contains(word), "{word}: {changes}");
    }
    assert!(!changes.contains("private") && !changes.contains("hunter2"), "{changes}");
    let config = json!(deployed.current().deployed("shop", 2).config).to_string();
    assert!(!config.contains("hunter2"), "{config}");
    let again = deployed.current().after(&request(&config, "/a"), &BTreeSet::new());
    assert_eq!(again.version(), deployed.current().version(), "{config}");
}

#[test]
fn a_version_does_not_depend_on_its_directory() {
    let version = |directory: &str, source: &str| {
        let home = Home { directory: Some(directory.into()), ..home() };
        let file = format!("services: {{app: {{image: box, volumes: ['{source}:/data']}}}}");
        let request = UpRequest { home: home.clone(), ..request(&file, directory) };
        Definition::empty(home).after(&request, &BTreeSet::new()).version()
    };
    assert_eq!(version("/ci/1", "/ci/1/data"), version("/ci/2", "/ci/2/data"));
    assert_eq!(version("/ci/1", "/ci/1"), version("/ci/2", "/ci/2"));
    assert_ne!(version("/ci/1", "/ci/10"), version("/ci/2", "/ci/20"));
}

const WITH_KEY: &str =
    "{services: {app: {image: box, secrets: [key]}}, secrets: {key: {environment: KEY}}}";

#[test]
fn a_request_for_no_service_does_not_revert_a_secret() {
    let mut deployed = Deployed::default();
    deployed.up(WITH_KEY, "/a").expect("the first");
    deployed.up(WITH_KEY, "/other").expect("another value");
    let run = |directory| UpRequest { services: BTreeMap::new(), ..request(WITH_KEY, directory) };
    assert!(deployed.send(&run("/a")).is_err());
    assert_eq!(deployed.send(&run("/other")).ok(), Some(Vec::new()));
}

#[test]
fn a_rollback_leaves_a_secret_alone_that_has_become_external() {
    let mut deployed = Deployed::default();
    deployed.up(WITH_KEY, "/a").expect("the first");
    let mut earlier = deployed.current();
    earlier.disown_external(&deployed.current());
    assert_eq!(earlier.values().count(), 1);
    let external = WITH_KEY.replace("environment: KEY", "external: true, name: shop_key");
    deployed.up(&external, "/a").expect("a changed checkout");
    earlier.disown_external(&deployed.current());
    assert_eq!(earlier.values().count(), 0);
}
