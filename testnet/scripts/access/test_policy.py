"""`starling namespace`. The table in test_admission.py checks each rule in each front end."""

import pytest

from ..common import expect
from ..frameworks.wire import Json
from ..kubernetes.kubectl import IMAGE
from ..volumes.steps import eventually
from .front_ends import Caller, Jobs, Workload
from .lab import IDLE_COMMAND, Lab, expect_error, expect_success

SETTINGS = {
    "ports": "8000-8099,9000",
    "hosts": "a.test,*.b.test",
    "preemption": "never",
    "host_network": "false",
    "processes": "false",
    "process_users": "nobody,daemon",
    "registries": "registry.test/team,localhost",
    "require_memory_limit": "true",
    "open": "true",
}


def inspect(lab: Lab, namespace: str) -> Json:
    return lab.first.json("namespace", "inspect", namespace)


def set_policy(lab: Lab, namespace: str, *flags: str) -> Json:
    lab.cli("namespace", "set", namespace, *flags)
    return inspect(lab, namespace)["policy"]


def test_set_changes_only_named_settings(lab: Lab) -> None:
    lab.cli("quota", "set", "edited", "--cpus=2")
    original = inspect(lab, "edited")
    assert original.keys() >= {"namespace", "policy", "quota", "used", "violations"}
    before = original["policy"]
    assert before.keys() == SETTINGS.keys()
    for name, text in SETTINGS.items():
        after = set_policy(lab, "edited", f"--{name.replace('_', '-')}={text}")
        expect("changed settings", [key for key in after if after[key] != before[key]], [name])
        before = after
    expect("after --reset", set_policy(lab, "edited", "--reset"), original["policy"])
    expect("the quota", inspect(lab, "edited")["quota"], original["quota"])


def test_restricted_stands_for_its_settings(lab: Lab) -> None:
    flags = ["--ports=none", "--hosts=none", "--host-network=false", "--processes=false"]
    flags += ["--registries=docker.io/library,localhost", "--require-memory-limit=true"]
    assert set_policy(lab, "short", "--restricted") == set_policy(lab, "long", *flags)
    flags = ["--ports=any", "--hosts=any", "--host-network=true", "--processes=true"]
    flags += ["--registries=any", "--require-memory-limit=false", "--process-users=none"]
    assert set_policy(lab, "short", *flags) == set_policy(lab, "long", "--reset")


@pytest.mark.parametrize(
    "flag", ["--ports=9-1", "--ports=70000", "--hosts=a.*.test", "--preemption=always"]
)
def test_invalid_setting_changes_nothing(lab: Lab, flag: str) -> None:
    before = set_policy(lab, "invalid", "--restricted")
    assert lab.cli("namespace", "set", "invalid", "--processes=true", flag, check=False).returncode
    assert inspect(lab, "invalid")["policy"] == before


def test_team_reads_only_its_policy_and_cannot_change_it(lab: Lab) -> None:
    policy = set_policy(lab, "team", "--restricted")
    set_policy(lab, "other", "--restricted")
    assert {item["namespace"] for item in lab.first.items("namespace", "ls")} >= {"team", "other"}
    listed = lab.api(lab.team, "GET /v1/namespaces").json()["items"]
    assert [item["namespace"] for item in listed] == ["team"]
    assert lab.api(lab.team, "GET /v1/namespaces/team").json()["policy"] == policy
    expect_error("a read", lab.api(lab.team, "GET /v1/namespaces/other"), 403, "forbidden")
    expect_error("a change", lab.api(lab.team, "POST /v1/namespaces/team", {}), 403, "forbidden")


def test_earlier_job_is_listed_as_a_violation(lab: Lab) -> None:
    caller = Caller(lab, "earlier")
    for name, workload in {"process": Workload(process=True), "container": Workload()}.items():
        expect_success(name, Jobs(caller).submit(name, workload))
    assert not inspect(lab, "earlier")["violations"]
    set_policy(lab, "earlier", "--restricted")
    assert len(inspect(lab, "earlier")["violations"]) == 1
    expect_success("the control", caller.api("POST /v1/jobs/container/scale", {"replicas": 2}))
    scaled = caller.api("POST /v1/jobs/process/scale", {"replicas": 2})
    expect_error("scaling up", scaled, 403, "forbidden")
    expect_success("the removal", caller.api("DELETE /v1/jobs/process"))
    eventually("no violations", lambda: len(inspect(lab, "earlier")["violations"]), 0)


@pytest.mark.parametrize(("required", "counted_mib"), [("false", 16), ("true", 128)])
def test_quota_counts_required_memory_limits(lab: Lab, required: str, counted_mib: int) -> None:
    namespace = f"memory-{required}"
    lab.cli("quota", "set", namespace, "--memory=200m")
    set_policy(lab, namespace, f"--require-memory-limit={required}")
    job = {"name": "app", "image": IMAGE, "command": IDLE_COMMAND}
    job |= {"memory": "128m", "reserve_memory": "16m"}
    expect_success("the job", Caller(lab, namespace).api("POST /v1/jobs", job))
    lab.wait_until_running(f"{namespace}/app")
    expect("counted memory", lab.used(namespace)["memory_bytes"], counted_mib << 20)


def test_policy_replicates_and_survives_a_restart(lab: Lab) -> None:
    policy, token = set_policy(lab, "durable", "--processes=false"), lab.deployer("durable")

    def check() -> None:
        for node in lab.nodes:
            assert node.json("namespace", "inspect", "durable")["policy"] == policy
            container, process = (
                lab.api(token, "POST /v1/jobs", {"command": ["true"], **fields}, node)
                for fields in ({"image": IMAGE}, {"exec": True})
            )
            expect_success(f"a container at {node.name}", container)
            expect_error(f"a process at {node.name}", process, 403, "forbidden")

    check()
    lab.restart_agents()
    check()
