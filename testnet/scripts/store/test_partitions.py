"""Objects that both sides of a partition changed merge as a whole, and leave no hidden copy."""

import json

import pytest

from ..common import expect, wait_until
from ..data.steps import isolated
from ..kubernetes.kubectl import manifest
from ..volumes.steps import eventually
from .steps import (
    TIMEOUT,
    V1,
    V2,
    V3,
    app,
    concurrently,
    containers,
    content,
    deployment,
    marathon,
    mounted,
    pod_spec,
    running,
    user_of,
    values,
)
from .views import (
    APP_VIEWS,
    DEPLOYMENT_VIEWS,
    POD_VIEWS,
    TASK_VIEWS,
    Checker,
    Expected,
    expect_deployment,
)


def apply_on_each_side(cluster, minority, majority):
    writes = [(cluster.first, document) for document in minority]
    writes += [(cluster.hosts[1], document) for document in majority]
    concurrently(lambda write: cluster.kubectl(write[0]).apply(write[1]), writes)


def expect_conflict(cluster, name):
    def listed():
        return [name in json.dumps(host.json("conflicts")) for host in cluster.hosts]

    eventually(f"{name} in the conflicts", listed, [True] * 3)


def expect_containers(cluster, expected):
    eventually(
        "the containers",
        lambda: [containers(cluster, host) for host in cluster.hosts],
        [expected] * 3,
    )


def test_one_edit_of_a_deployment_wins_whole(cluster):
    # Hashes break ties, so one Deployment could pass by chance.
    names = [f"web{index}" for index in range(4)]
    with Checker(cluster) as checker:
        cluster.kubectl().apply(*map(deployment, names))
        checker.check("create", dict.fromkeys(names, Expected(DEPLOYMENT_VIEWS, [[V1]])))
        with isolated(cluster, cluster.first):
            # This changes the document once more than the job.
            cluster.kubectl()("annotate", "deployment", names[0], "side=minority")
            minority = [deployment(name, V2, replicas=2) for name in names]
            apply_on_each_side(cluster, minority, [deployment(name, V3) for name in names])
        checker.check("healing", dict.fromkeys(names, Expected(DEPLOYMENT_VIEWS, [[V2] * 2, [V3]])))


def test_one_copy_remains_of_what_both_sides_created(cluster):
    views = {
        "twin-deployment": DEPLOYMENT_VIEWS,
        "twin-pod": (*TASK_VIEWS, *POD_VIEWS),
        "twin-app": APP_VIEWS,
    }

    def create(side):
        host, release = side
        pod = manifest("Pod", "twin-pod", spec=pod_spec("twin-pod", release))
        cluster.kubectl(host).apply(deployment("twin-deployment", release), pod)
        marathon(host, "POST", "apps", app("twin-app", release)).expect("creating the app", 201)

    with isolated(cluster, cluster.first):
        concurrently(create, [(cluster.first, V1), (cluster.hosts[1], V2)])
        eventually("both copies", lambda: [len(running(cluster, name)) for name in views], [2] * 3)
    with Checker(cluster) as checker:
        checker.check("healing", {name: Expected(views[name], [[V1], [V2]]) for name in views})
        expect_conflict(cluster, "twin-deployment")
        expect_conflict(cluster, "twin-pod")
        cluster.kubectl()("delete", "deployment/twin-deployment", "pod/twin-pod")
        marathon(cluster.first, "DELETE", "apps/twin-app?force=true").expect("the deletion", 200)
        checker.check("deletion", {name: Expected(views[name], []) for name in views})


def test_containers_of_one_name_both_remain(cluster):
    def run(host):
        return cluster.docker(host).output("run", "-d", *V1.run_args("twin-container"))

    with isolated(cluster, cluster.first):
        ids = concurrently(run, cluster.hosts[:2])
    eventually(
        "both containers",
        lambda: [set(containers(cluster, host)) for host in cluster.hosts],
        [set(ids)] * 3,
    )
    expect_conflict(cluster, "twin-container")
    assert running(cluster, "twin-container") == [V1] * 2
    cluster.docker().cli("rm", "-f", ids[0])
    expect_containers(cluster, {ids[1]: ("twin-container", "running")})


def test_edit_wins_over_deletion(cluster):
    cluster.kubectl().apply(deployment("edited"))
    expect_deployment(cluster, "create", "edited", [V1])
    with isolated(cluster, cluster.first):
        cluster.kubectl().apply(deployment("edited", V2))
        cluster.kubectl(cluster.hosts[1])("delete", "deployment/edited")
    expect_deployment(cluster, "healing", "edited", [V2])


def test_deployment_starts_with_a_config_map_from_the_other_side(cluster):
    with isolated(cluster, cluster.first):
        config = values("ConfigMap", "waiting", {"a": "1"})
        apply_on_each_side(cluster, [user_of("ConfigMap", "waiting")], [config])
        assert running(cluster, "waiting") == []
    expect_deployment(cluster, "healing", "waiting", [V1])
    assert mounted(cluster, "waiting") == [{"a": "1"}]


def test_keys_merge_as_a_whole(cluster):
    old = dict.fromkeys("abcd", "old")
    changes = {
        "same": [dict.fromkeys(old, "left"), dict.fromkeys(old, "right")],
        "different": [old | {"a": "left", "e": "left"}, old | {"b": "right", "f": "right"}],
    }
    rows = [
        (kind, f"{kind.lower()}-{keys}", sides)
        for kind in ("Secret", "ConfigMap")
        for keys, sides in changes.items()
    ]
    for kind, name, _ in rows:
        cluster.kubectl().apply(values(kind, name, old), user_of(kind, name))
    with Checker(cluster) as checker:
        checker.check("create", {name: Expected(DEPLOYMENT_VIEWS, [[V1]]) for _, name, _ in rows})
    with isolated(cluster, cluster.first):
        minority = [values(kind, name, sides[0]) for kind, name, sides in rows]
        majority = [values(kind, name, sides[1]) for kind, name, sides in rows]
        apply_on_each_side(cluster, minority, majority)

    def merged():
        for kind, name, sides in rows:
            for host in cluster.hosts:
                winner = content(cluster.kubectl(host).get(kind, name))
                expect(f"{winner} is one side's {name}", winner in sides, True)
                expect(f"the files of {name}", mounted(cluster, name), [winner])
        return True

    wait_until("the pods to have one side's content", merged, TIMEOUT)
    # New pods read the current values, not those that an earlier job kept.
    cluster.kubectl()("delete", "deployments", "--all")
    eventually(
        "the pods to stop", lambda: any(running(cluster, name) for _, name, _ in rows), False
    )
    cluster.kubectl().apply(*(user_of(kind, name) for kind, name, _ in rows))
    wait_until("new pods to have one side's content", merged, TIMEOUT)


@pytest.mark.parametrize("late", ["rename", "removal"])
def test_late_change_leaves_a_newer_container_intact(cluster, late):
    minority, majority = map(cluster.docker, cluster.hosts[:2])
    old = majority.output("create", *V1.run_args("old"))
    expect_containers(cluster, {old: ("old", "created")})
    with isolated(cluster, cluster.first):
        majority.cli("rm", old)
        new = majority.output("run", "-d", *V2.run_args("new"))
        # The side with more changes wins a conflict.
        for index in range(4):
            minority.cli("rename", old, f"renamed{index}")
        if late == "removal":
            minority.cli("rm", old)
        # A host that lists this container has all of the minority's changes.
        last = minority.output("create", *V1.run_args("last"))

    def listed():
        listings = [containers(cluster, host) for host in cluster.hosts]
        return [last in listing and listing.get(new) for listing in listings]

    eventually("the new container", listed, [("new", "running")] * 3)
    assert running(cluster, "new") == [V2]
    minority.cli("rm", "-f", "new")
    eventually("the new container to stop", lambda: running(cluster, "new"), [])
