//! Tables: which words change what of a job, and that they leave the rest alone.

use clap::Parser;
use gossip_core::container::{ContainerSpec, ImageSpec, RootSpec};
use gossip_core::id::ContentHash;
use gossip_core::spec::{JobKind, JobSpec, Program, TaskSpec};
use starling_api::job::Outside;
use starling_api::job::change::JobChange;
use starling_api::types::Complaint;

use crate::cli::flags::change::ChangeArgs;

#[derive(Parser)]
struct Words {
    #[command(flatten)]
    change: ChangeArgs,
}

fn change(spec: &JobSpec, words: &str) -> Result<JobSpec, Complaint> {
    let words = words.split(' ').filter(|word| !word.is_empty());
    let words = Words::try_parse_from(std::iter::once("update").chain(words));
    let words = words.map_err(|bad| Complaint::new("usage", bad.to_string()))?;
    let outside = Outside {
        made_up: "",
        variable: &|_| None,
        file: &|_, _| Err(std::io::ErrorKind::NotFound.into()),
    };
    let mut spec = spec.clone();
    JobChange::from(words.change).change(&mut spec, &outside).map(|()| spec)
}

fn web() -> JobSpec {
    let image = ImageSpec { id: Some(ContentHash::of(b"1")), ..ImageSpec::named("app:1".into()) };
    let container = ContainerSpec::new(RootSpec::Image(image), vec!["serve".into()]);
    let task = TaskSpec::of(Program::Container(Box::new(container)));
    let spec = JobSpec::of_task("web".into(), JobKind::Service, 2, task);
    change(&spec, "-e A=1 -e B=2 -p 8080:80 -v data:/srv -m 64m --reserve-cpu 0.2").expect("web")
}

fn parts(spec: &JobSpec) -> (&TaskSpec, &ContainerSpec) {
    let task = &spec.groups[0].tasks[0];
    let Program::Container(container) = &task.run else { panic!("a container") };
    (task, container)
}

#[test]
fn only_what_is_named_changes() {
    assert_eq!(change(&web(), "").expect("nothing"), web());
    let changed = change(&web(), "--image app:2 --env-rm A -e B=3 --replicas 5").expect("changed");
    let (task, container) = parts(&changed);
    let image = container.image().expect("an image");
    assert_eq!((image.name.as_str(), image.id), ("app:2", None), "its content is found anew");
    assert_eq!(task.env.iter().map(|(n, v)| format!("{n}={v}")).collect::<Vec<_>>(), ["B=3"]);
    assert_eq!((changed.groups[0].count, container.argv.len()), (5, 1));
    assert_eq!(container.ports, parts(&web()).1.ports);
    let changed = change(&web(), "--publish-rm 80 -p 81:80 --mount-rm /srv -- other").expect("ok");
    let (_, container) = parts(&changed);
    assert_eq!(container.ports.iter().map(|port| port.host).collect::<Vec<_>>(), [81]);
    assert!(container.mounts.is_empty() && container.argv == ["other"]);
}

#[test]
fn what_is_set_aside_follows_its_limit_unless_it_was_said_by_itself() {
    let changed = change(&web(), "-m 128m --cpus 2").expect("changed");
    let (task, _) = parts(&changed);
    assert_eq!(
        (task.resources.memory_bytes, task.limits.memory_bytes),
        (128 << 20, Some(128 << 20))
    );
    let changed = change(&changed, "--reserve-cpu 0.5").expect("changed");
    let changed = change(&changed, "--cpus 3").expect("changed");
    let (task, _) = parts(&changed);
    assert_eq!((task.resources.cpu_milli, task.limits.cpu_milli), (500, Some(3000)));
}

#[test]
fn surge_and_unavailable_are_each_changed_alone() {
    let mut spec = web();
    for (words, both) in [
        ("--update-max-surge 2", (2, 1)),
        ("--update-max-unavailable 3", (2, 3)),
        ("--update-max-surge 0", (0, 3)),
        ("--update-order start-first", (3, 0)),
    ] {
        spec = change(&spec, words).expect(words);
        assert_eq!(spec.update.surge_and_unavailable(), both, "{words}");
    }
    assert!(change(&spec, "--update-max-surge 0").is_err());
}
