"""The files, owners and modes of a pod's volumes."""

import time
from functools import partial

import pytest

from ...common import run, wait_until
from ..kubectl import (
    IDLE,
    claim,
    eventually,
    manifest,
    mounts,
    pod,
    shell,
    stays,
    template,
    workload,
)

DATA = {"name": "data", "persistentVolumeClaim": {"claimName": "data"}}
# Files change within about 2 s. The rest is slack for a busy machine.
UPDATE_SECONDS = 10


@pytest.fixture
def node_count():
    return 1


def sub_path(volume, path, at):
    return {"name": volume, "subPath": path, "mountPath": at}


@pytest.mark.breadth
def test_projections(target):
    kubectl = target.kubectl
    fields = {"name": "metadata.name", "labels": "metadata.labels"}
    items = [{"path": path, "fieldRef": {"fieldPath": field}} for path, field in fields.items()]
    limit = {"containerName": "main", "resource": "limits.memory", "divisor": "1Mi"}
    sources = [
        {"configMap": {"name": "scripts"}},
        {"secret": {"name": "login", "items": [{"key": "word", "path": "a/word", "mode": 0o400}]}},
        {"secret": {"name": "absent", "optional": True}},
        {"downwardAPI": {"items": [{"path": "memory", "resourceFieldRef": limit}]}},
        {"serviceAccountToken": {"path": "token"}},
    ]
    volumes = [
        DATA,
        {"name": "scripts", "configMap": {"name": "scripts", "defaultMode": 0o755}},
        {"name": "about", "downwardAPI": {"items": items}},
        {"name": "all", "projected": {"sources": sources}},
    ]
    container = mounts("data", "scripts", "about", "all")
    container["resources"] = {"limits": {"memory": "64Mi"}}
    user = {"runAsUser": 1001, "runAsGroup": 1002, "fsGroup": 2000}
    kubectl.apply(
        claim("data"),
        manifest("ConfigMap", "scripts", data={"start": "#!/bin/sh\necho started"}),
        manifest("Secret", "login", stringData={"word": "hidden"}),
    )
    spec = {"volumes": volumes, "serviceAccountName": "default"}
    script = "stat -Lc %a:%g /all/a/word; umask 077; echo old >/data/old"
    assert kubectl.output("root", script, container, **spec) == "400:0\n"
    expected = {
        "/scripts/start": "started",
        "cat /about/name": "user",
        "cat /about/labels": 'app="user"',
        "ls /all": "a memory start token",
        "cat /all/memory": "64",
        "cat /all/a/word": "hidden",
        "stat -Lc %a:%g /all/a/word /all/start": "440:2000 644:2000",
        "touch /all/new || echo read-only": "read-only",
        "id -G": "1002 2000",
        "echo new >>/data/old; cat /data/old": "old new",
        "touch /data/new; stat -c %u:%g /data/new": "1001:2000",
    }
    script = "\n".join(f"echo `({command}) 2>/dev/null`" for command in expected)
    lines = kubectl.output("user", script, container, **spec, securityContext=user)
    assert dict(zip(expected, lines.splitlines(), strict=True)) == expected


def test_sub_paths(target):
    kubectl, outside = target.kubectl, target.scratch / "outside"
    outside.mkdir()
    (outside / "file").write_text("host")
    volumes = [DATA, {"name": "work", "emptyDir": {}}]
    container = mounts("data", "work") | {"env": [{"name": "PART", "value": "logs"}]}
    container["volumeMounts"] += [
        sub_path("data", "a/b", "/nested"),
        sub_path("work", "made", "/etc/made"),
        {"name": "work", "subPathExpr": "$(PART)", "mountPath": "/logs"},
    ]
    setup = [shell("setup", "echo 1 >/work/made", **mounts("work"))]
    script = f"""echo 2 >/nested/file; echo 3 >/logs/file
        cat /etc/made /data/a/b/file /work/logs/file
        ln -s {outside} /data/absolute; ln -s {"../" * 20}{outside} /data/relative
    """
    kubectl.apply(claim("data"))
    output = kubectl.output("parts", script, container, volumes=volumes, initContainers=setup)
    assert output.split() == ["1", "2", "3"]

    def user(name, path):
        mount = {"volumeMounts": [sub_path("data", path, "/part")]}
        return pod(name, "cat /part/file || :; touch /part/written", mount, volumes=[DATA])

    links = {"absolute": "absolute", "relative": "relative", "below": "absolute/new"}
    kubectl.apply(*(user(name, path) for name, path in links.items()), user("control", "a/b"))
    kubectl.wait_for_phase("control", "Succeeded")
    succeeded = partial(kubectl.listed, "pods", "?fieldSelector=status.phase%3DSucceeded")
    stays("pods that ran", succeeded, ["control", "parts"])
    assert [file.name for file in outside.iterdir()] == ["file"]
    pods = f"/api/v1/namespaces/{kubectl.namespace}/pods"
    assert kubectl.status("POST", pods, user("parent", "a/../.."))["code"] == 422


@pytest.mark.breadth
def test_containers_share_a_directory_in_memory(target):
    volumes = [{"name": "keys", "emptyDir": {"medium": "Memory", "sizeLimit": "1Mi"}}]
    container = mounts("keys")
    container["volumeMounts"] += [sub_path("keys", "key", "/etc/key")]
    setup = [shell("setup", "umask 077; echo hidden >/keys/key", **mounts("keys"))]
    script = "cat /etc/key; stat -fc %T /keys; head -c 2000000 /dev/zero >/keys/big || echo full"
    spec = {"volumes": volumes, "initContainers": setup}
    output = target.kubectl.output("user", f"({script}) 2>/dev/null", container, **spec)
    assert output.split() == ["hidden", "tmpfs", "full"]
    target.kubectl("delete", "pod/user")

    def mounted():
        tables = (run(*host.prefix, "cat", "/proc/self/mounts").stdout for host in target.hosts)
        return any("@keys" in table for table in tables)

    eventually("a mounted tmpfs", mounted, False)


def test_claim_in_use(target):
    kubectl = target.kubectl
    kubectl.apply(claim("data"), pod("user", IDLE, mounts("data"), volumes=[DATA]))
    kubectl.ready_pods("user", 1)
    kubectl.sh("user", "echo kept >/data/file")
    kubectl("delete", "pvc/data", "--wait=false")
    stays("the claim", lambda: [row["STATUS"] for row in kubectl.table("pvc")], ["Terminating"])
    assert kubectl.get("pvc/data")["metadata"]["deletionTimestamp"]
    assert kubectl.sh("user", "cat /data/file") == "kept"
    claims = f"/api/v1/namespaces/{kubectl.namespace}/persistentvolumeclaims"
    assert kubectl.status("POST", claims, claim("data"))["code"] == 409
    kubectl("delete", "pod/user")
    eventually("the claim to be freed", partial(kubectl.listed, "persistentvolumeclaims"), [])
    kubectl.apply(claim("data"))
    assert kubectl.output("next", "ls /data", mounts("data"), volumes=[DATA]) == ""


@pytest.mark.breadth
@pytest.mark.parametrize("node_count", [3])
def test_live_updates(target):
    kubectl = target.kubectl

    def write(value, key):
        kubectl.apply(
            manifest("ConfigMap", "settings", data={"LEVEL": value, key: ""}),
            manifest("Secret", "login", stringData={"WORD": value}),
        )

    volumes = [
        {"name": "settings", "configMap": {"name": "settings"}},
        {"name": "login", "secret": {"secretName": "login"}},
    ]
    container = mounts("settings", "login")
    container["volumeMounts"].append(sub_path("settings", "LEVEL", "/etc/level"))
    container["envFrom"] = [
        {"configMapRef": {"name": "settings"}},
        {"secretRef": {"name": "login"}},
    ]
    write("old", "removed")
    pods = template("app", IDLE, container, volumes=volumes, nodeName="n2")
    kubectl.apply(workload("Deployment", pods))
    name = kubectl.ready_pods("app", 1)[0]["metadata"]["name"]
    inside = partial(kubectl.sh, name)
    files = partial(inside, "echo `ls /settings` `cat /settings/LEVEL` `cat /login/WORD`")
    fixed = partial(inside, "echo $LEVEL $WORD `cat /etc/level` `ls /tmp`")
    assert files() == "LEVEL removed old old"
    assert inside("touch /tmp/first-start; readlink /settings/LEVEL") == "..data/LEVEL"

    write("new", "added")
    written = time.monotonic()
    eventually("the files", files, "LEVEL added new new", interval=0.4)
    assert time.monotonic() - written < UPDATE_SECONDS
    stays("variables and the subPath", fixed, "old old old first-start")
    kubectl.run("exec", name, "--", "kill", "1", check=False)
    wait_until("a restart", lambda: kubectl.containers(name)["main"]["restartCount"])
    eventually("the variables", partial(inside, "echo $LEVEL $WORD"), "new new")
    kubectl("delete", "secret/login", "configmap/settings")
    stays("the files of deleted objects", files, "LEVEL added new new", seconds=3)
