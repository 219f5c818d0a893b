//! Specs as bytes: of older versions, of newer ones, and those that cannot be.

use super::*;
use crate::job::container::{ContainerSpec, ImageSpec, NetworkSpec, Pull, RootSpec};
use crate::job::quota::Quota;
use crate::job::restart::Restart;

fn spec() -> JobSpec {
    let task = TaskSpec::of(Program::process(vec!["true".into()], None));
    JobSpec::of_task("web".into(), JobKind::Batch, 1, task)
}

#[test]
fn a_spec_survives_its_blob() {
    let (hash, bytes) = spec().to_blob().expect("encodes");
    assert_eq!(JobSpec::from_blob(&bytes).expect("decodes"), spec());
    assert_eq!(ContentHash::of(&bytes), hash);
}

/// As version 0.1 wrote it, before there were labels, restarts and images.
const OLDER: &str = "\
    bf6776657273696f6e01646e616d65656f6c646572696e616d6573706163656764656661756c7465\
    6f776e657260646b696e6467736572766963656667726f75707381bf646e616d65646d61696e6563\
    6f756e7402657461736b7381bf646e616d65646d61696e6372756ea169636f6e7461696e6572b064\
    726f6f74a16470617468692f7372762f726f6f74646172677683627368622d636474727565696469\
    726563746f7279f66475736572f668686f73746e616d65f6676e6574776f726b6662726964676565\
    706f72747381a467686f73742d6970f664686f7374191f9069636f6e7461696e6572185063756470\
    f469726561642d6f6e6c79f4666d6f756e747381a166766f6c756d65a3646e616d65646461746166\
    746172676574652f6461746169726561645f6f6e6c79f4676465766963657380676361702d616464\
    80686361702d64726f70806773797363746c73a064696e6974f46973686d2d6279746573f6657472\
    7573748063656e76a161416162697265736f7572636573a2696370755f6d696c6c6918646c6d656d\
    6f72795f62797465731a04000000666c696d697473a3696370752d6d696c6c69f66c6d656d6f7279\
    2d6279746573f66470696473f667756c696d697473a06773747265616d7366636c6f7365646b7374\
    6f705f7369676e616c66534947494e546d73746f705f67726163655f6d73192710ffffff";

#[test]
fn an_older_spec_is_read_and_keeps_its_bytes() {
    let bytes = data_encoding::HEXLOWER.decode(OLDER.as_bytes()).expect("hex");
    let read = JobSpec::from_blob(&bytes).expect("reads");
    let task = &read.groups[0].tasks[0];
    assert!(read.labels.is_empty() && !read.remove && task.restart.is_none());
    assert_eq!(read.to_blob().expect("encodes").1, bytes, "its hash names it");
}

/// One spec per line for formats 1 to 20, taken from the journal of a format 20 agent.
/// Never regenerate these: a call for bids re-encodes the spec, and bidders check its hash.
const STORED_FORMATS: &str = include_str!("stored_formats.hex");

#[test]
fn stored_specs_of_every_released_format_reencode_to_the_same_bytes() {
    assert_eq!(STORED_FORMATS.lines().count(), 20);
    for (version, line) in (1_u32..).zip(STORED_FORMATS.lines()) {
        let bytes = data_encoding::HEXLOWER.decode(line.as_bytes()).expect("hex");
        let read = JobSpec::from_blob(&bytes).expect("decodes");
        assert_eq!(read.version, version);
        assert!(read.unknown.is_empty(), "format {version}: {:?}", read.unknown);
        assert_eq!(read.to_blob().expect("encodes").1, bytes, "format {version}");
    }
}

#[test]
fn a_process_brings_files_to_where_it_starts_and_nowhere_else() {
    let mut spec = spec();
    let files = ImageSpec { id: Some(ContentHash::of(b"x")), ..ImageSpec::named("./x".into()) };
    let run = |directory: Option<&str>| Program::Process {
        argv: vec!["./x".into()],
        directory: directory.map(str::to_owned),
        user: None,
        files: Some(files.clone()),
    };
    spec.groups[0].tasks[0].run = run(None);
    assert_eq!(spec.groups[0].tasks[0].run.image(), Some(&files));
    assert_eq!(spec.groups[0].tasks[0].run.command(), "./x");
    let (_, bytes) = spec.to_blob().expect("encodes");
    assert_eq!(JobSpec::from_blob(&bytes).expect("decodes"), spec);
    spec.groups[0].tasks[0].run = run(Some("/srv"));
    assert!(matches!(spec.check(), Err(BadSpec::Elsewhere)));
}

#[test]
fn labels_restarts_and_images_survive_a_blob() {
    let mut image = ContainerSpec::new(
        RootSpec::Image(ImageSpec { pull: Pull::Always, ..ImageSpec::named("web:1".into()) }),
        vec![],
    );
    image.entrypoint = Some(vec!["sh".into()]);
    let mut spec = spec();
    spec.labels.insert("tier".into(), "front".into());
    spec.remove = true;
    spec.groups[0].tasks[0].run = Program::Container(Box::new(image));
    spec.groups[0].tasks[0].restart = Some(Restart::OnFailure { most: Some(3) });
    let (_, bytes) = spec.to_blob().expect("encodes");
    assert_eq!(JobSpec::from_blob(&bytes).expect("decodes"), spec);
    assert_eq!(spec.groups[0].tasks[0].run.command(), "web:1");
}

#[test]
fn a_job_is_written_so_that_nodes_without_its_words_refuse_it() {
    let version = |spec: &JobSpec| {
        let (_, bytes) = spec.to_blob().expect("encodes");
        JobSpec::from_blob(&bytes).expect("decodes").version
    };
    let mut spec = spec();
    assert_eq!(version(&spec), 1);
    spec.groups[0].tasks[0].resources.gpus = 1;
    assert_eq!(version(&spec), 2, "what reads up to 1 declines it");
    spec.groups[0].constraints = vec!["node.hostname==h1".parse().expect("one")];
    assert_eq!(version(&spec), 3);
    spec.on_loss = OnLoss::Wait;
    assert_eq!(version(&spec), 4, "who does not know it would replace them");
    spec.kind = JobKind::Batch;
    spec.schedule = Some(Box::new(Schedule::new("@daily".into(), None)));
    assert_eq!(version(&spec), 5, "who does not know it would run it now");
    spec.after = vec!["db".into()];
    assert_eq!(version(&spec), 6, "who does not know it would not wait");
    (spec.schedule, spec.kind, spec.global) = (None, JobKind::Service, true);
    spec.groups[0].tasks[0].restart = None;
    spec.groups[0].count = 3;
    assert!(matches!(spec.check(), Err(BadSpec::Global)));
    spec.count_no_nodes();
    assert_eq!(version(&spec), 7, "who does not know it would run one");
    spec.on_loss = OnLoss::NeverTwice;
    assert_eq!(version(&spec), 8, "who does not know it would not ask");
    spec.update.canaries = Some(1);
    assert_eq!(version(&spec), 9, "who does not know it would replace all");
    (spec.kind, spec.global) = (JobKind::Batch, false);
    spec.schedule = Some(Box::new(Schedule::new(crate::job::schedule::NEVER.into(), None)));
    assert_eq!(version(&spec), 10, "who does not know it cannot read it");
    spec.gang = true;
    assert_eq!(version(&spec), 11, "who does not know it would start some");
    let quota = JobSpec::of_quota("team".into(), Quota { tasks: Some(1), ..Quota::default() });
    assert_eq!(version(&quota), 12, "who does not know it has no such job");
    let mut container = ContainerSpec::new(RootSpec::Path("/r".into()), vec!["true".into()]);
    container.network = NetworkSpec::Job("db".into());
    spec.groups[0].tasks[0].run = Program::Container(Box::new(container.clone()));
    assert_eq!(version(&spec), 13, "who does not know it cannot read it");
    container.own_clocks = true;
    spec.groups[0].tasks[0].run = Program::Container(Box::new(container));
    assert_eq!(version(&spec), 15, "who does not know it would leave it out");
    spec.name = "db".into();
    assert!(matches!(spec.check(), Err(BadSpec::JoinsItself)));
}

#[test]
fn a_quota_runs_nothing() {
    let quota = JobSpec::of_quota("team".into(), Quota::default());
    assert_eq!(quota.check().map_err(|bad| bad.to_string()), Ok(()));
    let (_, blob) = quota.to_blob().expect("encodes");
    assert_eq!(JobSpec::from_blob(&blob).expect("decodes").quota, quota.quota);
    let running = JobSpec { groups: spec().groups, ..quota.clone() };
    assert!(matches!(running.check(), Err(BadSpec::Quota)));
    assert!(matches!(JobSpec { quota: quota.quota, ..spec() }.check(), Err(BadSpec::Quota)));
    assert!(JobSpec::of_quota("Team".into(), Quota::default()).check().is_err());
}

#[test]
fn a_newer_job_is_called_so_though_nothing_else_of_it_can_be_read() {
    let newer = std::collections::BTreeMap::from([("version", SPEC_VERSION + 1), ("groups", 7)]);
    let bytes = codec::to_cbor(&newer).expect("encodes");
    assert!(matches!(JobSpec::from_blob(&bytes), Err(BadSpec::Newer(_))));
    let bad = std::collections::BTreeMap::from([("version", SPEC_VERSION), ("groups", 7)]);
    let bytes = codec::to_cbor(&bad).expect("encodes");
    assert!(matches!(JobSpec::from_blob(&bytes), Err(BadSpec::Unreadable(_))));
}

#[test]
fn fields_of_a_newer_version_are_kept() {
    let mut newer = spec();
    newer.groups[0].tasks[0].unknown.insert("gpu".into(), ciborium::Value::from(2));
    let (hash, bytes) = newer.to_blob().expect("encodes");
    let again = JobSpec::from_blob(&bytes).expect("decodes").to_blob().expect("encodes");
    assert_eq!(again.0, hash);
}

#[test]
fn what_cannot_run_is_refused_with_a_reason() {
    type Breakage = fn(&mut JobSpec);
    let broken: [(&str, Breakage); 14] = [
        ("format", |s| s.version = SPEC_VERSION + 1),
        ("Web!", |s| s.name = "Web!".into()),
        ("0 to", |s| s.groups.clear()),
        ("two groups", |s| s.groups.push(s.groups[0].clone())),
        ("at most", |s| s.groups[0].count = COUNT_MAX + 1),
        ("has 0 tasks", |s| s.groups[0].tasks.clear()),
        ("NUL", |s| s.groups[0].tasks[0].env.extend([("A".into(), "\0".into())])),
        ("labels", |s| s.labels.extend([("a=b".into(), String::new())])),
        ("labels", |s| s.labels.extend((0..=LABELS_MAX).map(|n| (n.to_string(), "".into())))),
        ("restart", |s| {
            s.kind = JobKind::Service;
            s.groups[0].tasks[0].restart = Some(Restart::OnFailure { most: None });
        }),
        ("no command", |s| {
            let mut spec = ContainerSpec::new(RootSpec::Path("/r".into()), vec![]);
            spec.entrypoint = Some(vec![]);
            s.groups[0].tasks[0].run = Program::Container(Box::new(spec));
        }),
        ("0 is not in 1..=100", |s| s.priority = 0),
        ("gang:", |s| (s.kind, s.gang) = (JobKind::Service, true)),
        ("more than a day", |s| s.groups[0].tasks[0].stop_grace_ms = u64::MAX),
    ];
    for (word, breakage) in broken {
        let mut spec = spec();
        breakage(&mut spec);
        let text = spec.check().expect_err(word).to_string();
        assert!(text.contains(word) || word == "0 to", "{word}: {text}");
    }
}

#[test]
fn only_a_container_over_an_image_may_leave_its_command_to_others() {
    let image = || RootSpec::Image(ImageSpec::named("nginx".into()));
    let of = |root, entrypoint: Option<&[&str]>| {
        let mut container = ContainerSpec::new(root, Vec::new());
        let words = |words: &[&str]| words.iter().map(|word| (*word).to_owned()).collect();
        container.entrypoint = entrypoint.map(words);
        let mut job = spec();
        job.groups[0].tasks[0].run = Program::Container(Box::new(container));
        job.check()
    };
    assert!(of(image(), None).is_ok());
    assert!(of(image(), Some(&["sh"])).is_ok());
    assert!(of(RootSpec::Path("/srv".into()), Some(&["sh"])).is_ok());
    for none in [&[][..], &[""][..]] {
        assert!(matches!(of(image(), Some(none)), Err(BadSpec::NoCommand)), "{none:?}");
    }
    assert!(matches!(of(RootSpec::Path("/srv".into()), None), Err(BadSpec::NoCommand)));
    assert!(matches!(of(image(), Some(&["a\0"])), Err(BadSpec::Container(_))));
}

#[test]
fn the_newest_words_must_go_together_and_are_not_run_by_those_who_do_not_know_them() {
    type Said = fn(&mut JobSpec);
    let table: [(JobKind, Said, Option<&str>); 12] = [
        (JobKind::Batch, |s| s.max_concurrent = 2.try_into().ok(), None),
        (JobKind::Service, |s| s.max_concurrent = 2.try_into().ok(), Some("max_concurrent")),
        (JobKind::Batch, |s| s.reruns = Some(RERUNS_MAX + 1), Some("reruns")),
        (JobKind::Service, |s| s.heal = Some(Heal::Original), None),
        (
            JobKind::Service,
            |s| (s.heal, s.on_loss) = (Some(Heal::Original), OnLoss::Wait),
            Some("heal"),
        ),
        (JobKind::Batch, |s| s.reruns = Some(2), None),
        (JobKind::Service, |s| s.reruns = Some(2), Some("reruns")),
        (JobKind::Batch, |s| (s.reruns, s.on_loss) = (Some(0), OnLoss::Wait), None),
        (JobKind::Batch, |s| s.reruns = Some(0), Some("reruns")),
        (JobKind::Service, |s| s.groups[0].rebalances = true, None),
        (JobKind::Batch, |s| s.groups[0].rebalances = true, Some("strategy")),
        (JobKind::Service, |s| (s.groups[0].rebalances, s.global) = (true, true), Some("strategy")),
    ];
    for (row, (kind, say, field)) in table.into_iter().enumerate() {
        let task = TaskSpec::of(Program::process(vec!["true".to_owned()], None));
        let mut spec = JobSpec::of_task("job".to_owned(), kind, 1, task);
        say(&mut spec);
        match (JobSpec::from_blob(&spec.to_blob().expect("small").1), field) {
            (Ok(read), None) => assert_eq!(read, JobSpec { version: 16, ..spec }),
            (Err(bad), Some(field)) => assert!(bad.to_string().starts_with(field), "{bad}"),
            (other, _) => panic!("row {row}: {other:?}"),
        }
    }
}

#[test]
fn removed_replicas_return_after_those_that_stayed() {
    let task = TaskSpec::of(Program::process(vec!["true".to_owned()], None));
    let mut spec = JobSpec::of_task("db".to_owned(), JobKind::Service, 5, task);
    spec.groups[0].remove_replicas(&[5].into());
    assert!(!spec.groups[0].has_mesos_options(), "0.1.0 can remove the last one");
    spec.groups[0].remove_replicas(&[1, 3].into());
    let mut stored = JobSpec::from_blob(&spec.to_blob().expect("valid").1).expect("valid");
    assert_eq!((stored.version, stored.groups[0].count), (25, 2));
    for indices in [&[][..], &[2], &[2, 4], &[1, 2, 4], &[1, 2, 3, 4], &[1, 2, 3, 4, 5]] {
        stored.groups[0].count = indices.len() as u32;
        assert_eq!(Vec::from_iter(stored.groups[0].indices()), indices);
    }
    stored.groups[0].order = vec![2, 2];
    assert!(stored.check().is_err());
}

#[test]
fn a_root_path_pins_a_job_only_once_it_has_a_source_node() {
    let (mut spec, node) = (spec(), crate::id::NodeId::new([1; 32]));
    let container = ContainerSpec::new(RootSpec::Path("/r".into()), vec!["true".into()]);
    spec.groups[0].tasks[0].run = Program::Container(Box::new(container));
    assert!(spec.needs_source_node(&spec.groups[0]) && !spec.is_tied_by_paths(&spec.groups[0]));
    assert_eq!(spec.groups[0].pinned_node(), None);
    spec.groups[0].source_node = Some(node);
    assert_eq!(spec.groups[0].pinned_node(), Some(node));
    spec.groups[0].constraints.push("node.platform.os==linux".parse().expect("valid"));
    assert_eq!(spec.groups[0].pinned_node(), None);
}
