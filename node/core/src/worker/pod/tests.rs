//! The order in which a pod's containers start and stop.

use gossip_core::container::{ContainerSpec, RootSpec};
use gossip_core::pod::{PodTask, SANDBOX};
use gossip_core::spec::Program;

use super::*;

const NOW: Now = Now { moment: Moment(0), wall: WallTime(0) };
const SUCCESS: TaskEnd = TaskEnd::Exited { code: 0 };

fn steps(pod: &mut Pod, has_first: bool) -> Vec<String> {
    let describe = |step| match step {
        Step::Launch(task, _) => format!("+{}", task.name),
        Step::Stop { name, .. } => format!("-{name}"),
        Step::LaunchFirst => "+main".to_owned(),
        Step::FailFirst(end) => format!("failed {}", end.exit_code()),
    };
    pod.step(Moment(60_000), has_first).into_iter().map(describe).collect()
}

/// A pod whose init container runs.
fn initializing(kind: JobKind) -> Pod {
    let task = |(name, role): (&str, Role)| TaskSpec {
        name: name.to_owned(),
        pod: Some(PodTask { role, has_sandbox: true, ..PodTask::default() }.into()),
        ..TaskSpec::of(Program::Container(
            ContainerSpec::new(RootSpec::Path("/".into()), Vec::new()).into(),
        ))
    };
    let mut spec = JobSpec::of_task("pod".into(), kind, 1, task(("main", Role::Regular)));
    spec.groups[0].tasks.extend(
        [("second", Role::Regular), ("proxy", Role::Sidecar), ("init", Role::Init)].map(task),
    );
    let mut pod = Pod::new(&spec, &spec.groups[0], &spec.groups[0].tasks[0]).expect("a pod");
    pod.request_first();
    for name in [SANDBOX, "proxy", "init"] {
        assert_eq!(steps(&mut pod, false), [format!("+{name}")]);
        assert_eq!(pod.deadline(), None);
        pod.started(NOW, name, 0);
    }
    pod
}

fn running(kind: JobKind) -> Pod {
    let mut pod = initializing(kind);
    pod.ended(NOW, "init", 0, SUCCESS);
    assert_eq!(steps(&mut pod, false), ["+main", "+second"]);
    pod.started(NOW, "second", 0);
    assert_eq!(pod.ailment(), None);
    pod
}

#[test]
fn a_batch_pod_waits_for_its_second_container_and_fails_with_it() {
    let mut pod = running(JobKind::Batch);
    pod.finish_first(NOW.wall, &SUCCESS);
    assert!(steps(&mut pod, false).is_empty());
    pod.ended(NOW, "second", 0, TaskEnd::Exited { code: 3 });
    for name in ["proxy", SANDBOX] {
        assert_eq!(steps(&mut pod, false), [format!("-{name}")]);
        pod.ended(NOW, name, 0, TaskEnd::Stopped);
    }
    assert_eq!((pod.has_tasks(), pod.failure()), (false, Some(TaskEnd::Exited { code: 3 })));
}

#[test]
fn a_batch_pod_reports_the_eviction_of_its_second_container() {
    let (mut pod, end) =
        (running(JobKind::Batch), TaskEnd::evicted(gossip_core::fact::Shortage::Pids));
    pod.finish_first(NOW.wall, &SUCCESS);
    pod.ended(NOW, "second", 0, end.clone());
    assert_eq!(pod.failure(), Some(end));
}

#[test]
fn containers_restart_alone() {
    let mut pod = running(JobKind::Service);
    pod.request_first();
    assert_eq!(steps(&mut pod, false), ["+main"]);
    pod.ended(NOW, "second", 0, SUCCESS);
    assert_eq!(steps(&mut pod, true), ["+second"]);
    assert_eq!(Vec::from_iter(pod.states().iter().map(|state| state.restarts)), [0, 1, 0, 0]);
}

#[test]
fn a_failed_init_container_runs_again_when_the_allocation_retries() {
    let mut pod = initializing(JobKind::Service);
    pod.ended(NOW, "init", 0, TaskEnd::Exited { code: 7 });
    assert_eq!(steps(&mut pod, false), ["failed 7"]);
    assert_eq!(pod.deadline(), None);
    pod.request_first();
    assert_eq!(steps(&mut pod, false), ["+init"]);
}

#[test]
fn an_interrupted_container_is_no_success() {
    let mut pod = running(JobKind::Batch);
    pod.stop();
    assert_eq!(steps(&mut pod, true), ["-second"]);
    pod.ended(NOW, "second", 0, SUCCESS);
    assert!(steps(&mut pod, true).is_empty());
    assert!(matches!(pod.failure(), Some(TaskEnd::Lost { .. })));
}
