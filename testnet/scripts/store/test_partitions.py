"""Objects that both sides of a partition changed merge as a whole, and leave no hidden copy."""

import json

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
    wait_until_settled,
)


def create_everywhere(cluster, deployments, *documents):
    """Apply the documents, and wait until every host knows a replica of each of the Deployments."""
    cluster.kubectl().apply(*documents)
    wait_until_settled(cluster, dict.fromkeys(deployments, Expected(DEPLOYMENT_VIEWS, [[V1]])))


def apply_on_each_side(cluster, minority, majority):
    sides = zip(cluster.hosts[:2], (minority, majority), strict=True)
    concurrently(lambda side: cluster.kubectl(side[0]).apply(*side[1]), sides)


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


def test_deployments_merge_changes_of_both_sides(cluster):
    """One edit wins whole, an edit wins over a deletion, and a ConfigMap reaches its user."""
    # Hashes break ties, so one Deployment could pass by chance.
    names = [f"web{index}" for index in range(4)]
    create_everywhere(cluster, [*names, "edited"], *map(deployment, [*names, "edited"]))
    with isolated(cluster, cluster.first):
        # This changes the document once more than the job.
        cluster.kubectl()("annotate", "deployment", names[0], "side=minority")
        minority = [deployment(name, V2, replicas=2) for name in names]
        minority += [deployment("edited", V2), user_of("ConfigMap", "waiting")]
        majority = [deployment(name, V3) for name in names]
        majority += [values("ConfigMap", "waiting", {"a": "1"})]
        apply_on_each_side(cluster, minority, majority)
        cluster.kubectl(cluster.hosts[1])("delete", "deployment/edited")
        assert running(cluster, "waiting") == []
    outcomes = dict.fromkeys(names, ([V2] * 2, [V3])) | {"edited": [[V2]], "waiting": [[V1]]}
    with Checker(cluster) as checker:
        expected = {name: Expected(DEPLOYMENT_VIEWS, outcomes[name]) for name in outcomes}
        checker.check("healing", expected)
    assert mounted(cluster, "waiting") == [{"a": "1"}]


def test_both_sides_create_one_name(cluster):
    """One copy remains of a Deployment, a pod and an app. Containers both remain."""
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
        return cluster.docker(host).output("run", "-d", *V1.run_args("twin-container"))

    with isolated(cluster, cluster.first):
        ids = concurrently(create, [(cluster.first, V1), (cluster.hosts[1], V2)])
        eventually("both copies", lambda: [len(running(cluster, name)) for name in views], [2] * 3)
    with Checker(cluster) as checker:
        checker.check("healing", {name: Expected(views[name], [[V1], [V2]]) for name in views})
        expect_conflict(cluster, "twin-deployment")
        expect_conflict(cluster, "twin-pod")
        cluster.kubectl()("delete", "deployment/twin-deployment", "pod/twin-pod")
        marathon(cluster.first, "DELETE", "apps/twin-app?force=true").expect("the deletion", 200)
        checker.check("deletion", {name: Expected(views[name], []) for name in views})

    def twins():
        listings = (containers(cluster, host).items() for host in cluster.hosts)
        # The tasks of a deleted app remain as exited containers.
        return [{key: row for key, row in rows if "twin-app" not in row[0]} for rows in listings]

    eventually("both containers", lambda: list(map(set, twins())), [set(ids)] * 3)
    expect_conflict(cluster, "twin-container")
    assert running(cluster, "twin-container") == [V1] * 2
    cluster.docker().cli("rm", "-f", ids[0])
    eventually("the other container", twins, [{ids[1]: ("twin-container", "running")}] * 3)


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
    users = [user_of(kind, name) for kind, name, _ in rows]
    originals = [values(kind, name, old) for kind, name, _ in rows]
    create_everywhere(cluster, [name for _, name, _ in rows], *originals, *users)
    with isolated(cluster, cluster.first):
        minority = [values(kind, name, sides[0]) for kind, name, sides in rows]
        majority = [values(kind, name, sides[1]) for kind, name, sides in rows]
        apply_on_each_side(cluster, minority, majority)

    def merged():
        for kind, name, sides in rows:
            for host in cluster.hosts:
                winner = content(cluster.kubectl(host).read(f"{kind.lower()}s", f"/{name}"))
                expect(f"{winner} is one side's {name}", winner in sides, True)
                expect(f"the files of {name}", mounted(cluster, name), [winner])
        return True

    wait_until("the pods to have one side's content", merged, TIMEOUT)
    # New pods read the current values, not those that an earlier job kept.
    cluster.kubectl()("delete", "deployments", "--all")
    eventually(
        "the pods to stop", lambda: any(running(cluster, name) for _, name, _ in rows), False
    )
    cluster.kubectl().apply(*users)
    wait_until("new pods to have one side's content", merged, TIMEOUT)


def test_late_changes_leave_newer_containers_intact(cluster):
    """The last change of the minority to an old container is a rename, or a removal."""
    minority, majority = map(cluster.docker, cluster.hosts[:2])
    changes = ("rename", "removal")
    old = {late: majority.output("create", *V1.run_args(f"old-{late}")) for late in changes}
    expect_containers(cluster, {old[late]: (f"old-{late}", "created") for late in changes})

    def replace(late):
        majority.cli("rm", old[late])
        new = majority.output("run", "-d", *V2.run_args(f"new-{late}"))
        # The side with more changes wins a conflict.
        for index in range(4):
            minority.cli("rename", old[late], f"{late}{index}")
        if late == "removal":
            minority.cli("rm", old[late])
        return f"new-{late}", new

    with isolated(cluster, cluster.first):
        new = dict(map(replace, changes))
        # A host that lists this container has all of the minority's changes.
        last = minority.output("create", *V1.run_args("last"))

    def listed():
        listings = [containers(cluster, host) for host in cluster.hosts]
        return [last in listing and list(map(listing.get, new.values())) for listing in listings]

    eventually("the new containers", listed, [[(name, "running") for name in new]] * 3)
    assert [running(cluster, name) for name in new] == [[V2]] * 2
    minority.cli("rm", "-f", *new)
    eventually(
        "the new containers to stop", lambda: [running(cluster, name) for name in new], [[]] * 2
    )
