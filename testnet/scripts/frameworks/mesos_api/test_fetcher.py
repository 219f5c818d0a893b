"""URIs are fetched into the sandbox before a task starts, with no more access than the task has."""

import gzip
import tarfile
import zipfile

import pytest

from ...common import image_name, run, wait_until
from ...common.images import busybox_layer, write_archive
from ...common.recipes import BUSYBOX_CONFIG
from ..framework import Framework, MesosGo, Raw, go_client
from ..mesos import IMAGE, Mesos
from ..messages import docker, environment, mesos_container, resources, task, value
from ..wire import TIMEOUT, Json
from .servers import Site, create_certificate

pytestmark = pytest.mark.breadth

PORT = 31300
TRUST_STORE = "/etc/ssl/certs/ca-certificates.crt"


@pytest.fixture
def site(mesos: Mesos) -> Site:
    return Site(mesos)


def fetching(task_id: str, command: str, *uris: str | Json, **fields: object) -> Json:
    entries = [value(uri) if isinstance(uri, str) else uri for uri in uris]
    fields = {"resources": resources(cpus=0.2), **fields}
    return task(task_id, {"value": command, "uris": entries}, **fields)


def expect_launch_failure(framework: Framework, task_id: str) -> None:
    framework.status(task_id, "TASK_FAILED", reason="REASON_CONTAINER_LAUNCH_FAILED")
    assert "TASK_RUNNING" not in framework.states(task_id)


def test_sources_and_options(mesos: Mesos, site: Site) -> None:
    (site.root / "script").write_text("#!/bin/sh\necho executable\n")
    sources = {
        # The quotes and the dollar sign must reach no shell.
        "re named": f"{site.url}/text?a='$(exit)'&b",
        "sub/redirected": f"{site.url}/redirect?/text",
        "ftp": f"{site.start_ftp()}/text",
        "file": f"file://{site.root}/text",
        "path": f"{site.root}/text",
    }
    uris = [{"value": source, "output_file": name} for name, source in sources.items()]
    uris.append({"value": f"{site.url}/script", "executable": True})
    command = "./script && cat 're named' sub/redirected ftp file path && touch path sub/new"
    containers = {
        "process": None,
        "host": docker(IMAGE),
        "bridge": docker(IMAGE, network="BRIDGE"),
        "user": docker(IMAGE, parameters=[{"key": "user", "value": "app"}]),
    }
    framework = MesosGo(mesos, mesos.nodes[0])
    tasks = [fetching(name, command, *uris, container=info) for name, info in containers.items()]
    framework.launch(mesos.nodes[1], *tasks)
    for name in containers:
        assert framework.result(name) == "executable\n" + "text\n" * len(sources), name
        assert framework.states(name) == ["TASK_STARTING", "TASK_RUNNING", "TASK_FINISHED"]


def test_archives(mesos: Mesos, site: Site) -> None:
    compressions = {"tar": "", "tgz": "gz", "tbz2": "bz2", "txz": "xz"}
    compressions |= {f"tar.{method}": method for method in ("gz", "bz2", "xz")}
    for suffix, method in compressions.items():
        with tarfile.open(site.root / f"a.{suffix}", f"w:{method}") as archive:
            archive.add(site.root / "text", f"unpacked/{suffix}")
    with zipfile.ZipFile(site.root / "a.zip", "w", zipfile.ZIP_DEFLATED) as archive:
        archive.write(site.root / "text", "unpacked/zip")
    (site.root / "a.gz").write_bytes(gzip.compress(b"text\n"))
    uris = [f"{site.url}/{path.name}" for path in site.root.glob("a.*")]
    tgz = value(f"{site.url}/a.tgz")

    framework = MesosGo(mesos, mesos.nodes[0])
    framework.launch(
        mesos.nodes[0],
        fetching("extracted", "cat a unpacked/*", *uris),
        fetching("kept", "ls", tgz | {"extract": False}),
        fetching("executable", "test -x a.tgz && ls", tgz | {"executable": True}),
    )
    assert framework.result("extracted") == "text\n" * len(uris)
    assert framework.result("kept") == framework.result("executable") == "a.tgz\n"


def test_https_needs_a_trusted_certificate(mesos: Mesos, site: Site) -> None:
    trusting, other = mesos.nodes[:2]
    certificate, key = create_certificate(site.root)
    uri = f"{site.start_https(certificate, key)}/text"
    # Each host has its own mount namespace.
    run(*trusting.prefix, "mount", "--bind", certificate, TRUST_STORE)
    mesos.cleanup.callback(run, *trusting.prefix, "umount", TRUST_STORE)
    framework = Raw(mesos, trusting)
    framework.launch(
        trusting,
        fetching("process", "cat text", uri),
        fetching("container", "cat text", uri, container=docker(IMAGE)),
    )
    framework.launch(other, fetching("untrusted", "true", uri))
    assert framework.result("process") == framework.result("container") == "text\n"
    expect_launch_failure(framework, "untrusted")


def test_image_without_tools_runs_its_own_command(mesos: Mesos, site: Site) -> None:
    node = mesos.nodes[0]
    layer = busybox_layer("mv bin/busybox cat; rm -r bin")
    config = {"Cmd": ["/cat", "/mnt/mesos/sandbox/text"]}
    node.cli("image", "load", "-i", write_archive("only-cat", [layer], config))
    framework = MesosGo(mesos, node)
    command = {"shell": False, "uris": [value(f"{site.url}/text")]}
    framework.launch(node, task("t", command, container=docker(image_name("only-cat"))))
    assert framework.result("t") == "text\n"


def test_working_directory(mesos: Mesos, site: Site) -> None:
    node, uris, workdir = mesos.nodes[0], [f"{site.url}/text"], image_name("workdir")
    config = {**BUSYBOX_CONFIG, "WorkingDir": "/home"}
    node.cli("image", "load", "-i", write_archive("workdir", [busybox_layer()], config))
    cases = {
        "docker": (docker(IMAGE), [], "/"),
        "docker with URIs": (docker(IMAGE), uris, "$MESOS_SANDBOX"),
        "mesos": (mesos_container(IMAGE), [], "$MESOS_SANDBOX"),
        "docker with WORKDIR": (docker(workdir), uris, "/home"),
        "mesos with WORKDIR": (mesos_container(workdir), [], "/home"),
    }
    tasks = [
        fetching(name, f"test . -ef {directory}", *fetched, container=container)
        for name, (container, fetched, directory) in cases.items()
    ]
    framework = MesosGo(mesos, node)
    framework.launch(node, *tasks)
    for name in cases:
        framework.status(name, "TASK_FINISHED")


def test_custom_executor_is_fetched(mesos: Mesos, site: Site) -> None:
    (site.root / "present").symlink_to(go_client(mesos))
    framework = MesosGo(mesos, mesos.nodes[0])
    for name, node in zip(("present", "missing"), mesos.nodes[1:], strict=True):
        command = {
            "value": f"exec ./{name} executor",
            "uris": [{"value": f"{site.url}/{name}", "executable": True}],
            "environment": environment(RELEASE="/"),
        }
        executor = {"executor_id": value(name), "command": command, "resources": resources()}
        framework.launch(node, task(name, None, executor=executor))
    framework.status("present", "TASK_FINISHED")
    expect_launch_failure(framework, "missing")


def test_failures_precede_the_start(mesos: Mesos, site: Site) -> None:
    (site.root / "corrupt.tgz").write_text("not an archive")
    uris = {name: f"{site.url}/{name}" for name in ("missing", "loop", "truncated", "corrupt.tgz")}
    uris["missing file"] = f"{site.root}/missing"
    uris["redirect to a file"] = f"{site.url}/redirect?file://{site.root}/text"
    framework = Raw(mesos, mesos.nodes[0])
    framework.launch(
        mesos.nodes[1],
        *(fetching(name, "true", uri) for name, uri in uris.items()),
        fetching("outside", "true", {"value": f"{site.url}/text", "output_file": "../text"}),
    )
    framework.status("outside", "TASK_ERROR")
    for name in uris:
        expect_launch_failure(framework, name)


def test_kill_ends_a_stalled_fetch(mesos: Mesos, site: Site) -> None:
    framework = Raw(mesos, mesos.nodes[0])
    framework.launch(mesos.nodes[1], fetching("t", "true", f"{site.url}/stall"))
    assert site.stalled.wait(TIMEOUT)
    framework.kill("t")
    framework.status("t", "TASK_KILLED")
    assert site.abandoned.wait(TIMEOUT)
    assert "TASK_RUNNING" not in framework.states("t")


def test_archive_stays_in_the_sandbox(mesos: Mesos, site: Site) -> None:
    outside = site.root / "outside"
    outside.mkdir()
    outside.chmod(0o777)
    (site.root / "link").symlink_to(outside)
    members = {"parents.tar": f"{'../' * 20}{outside}/file", "link.tar": "link/file"}
    for name, member in members.items():
        with tarfile.open(site.root / name, "w") as archive:
            archive.add(site.root / "link", "link")
            archive.add(site.root / "text", member)
    framework = Raw(mesos, mesos.nodes[0])
    tasks = [
        fetching(name, "true", f"{site.root}/{name}", container=docker(IMAGE)) for name in members
    ]
    framework.launch(mesos.nodes[0], *tasks)
    for name in members:
        assert framework.final_status(name)["state"] in ("TASK_FINISHED", "TASK_FAILED")
    assert list(outside.iterdir()) == []


def test_local_files_are_read_as_the_stable_user(mesos: Mesos, site: Site) -> None:
    framework, node = Raw(mesos, mesos.nodes[0]), mesos.nodes[0]
    site.root.chmod(0o777)
    own, private = site.root / "own", site.root / "private"
    private.touch(0o640)
    framework.launch(node, task("write", f"umask 077; echo own >{own}"))
    framework.status("write", "TASK_FINISHED")
    framework.launch(
        node,
        fetching("own", "cat own", str(own), container=docker(IMAGE)),
        fetching("process", "true", str(private)),
        fetching("container", "true", str(private), container=docker(IMAGE)),
    )
    assert framework.result("own") == "own\n"
    expect_launch_failure(framework, "process")
    expect_launch_failure(framework, "container")


def test_local_files_need_a_policy_that_allows_processes(mesos: Mesos, site: Site) -> None:
    node, bridged = mesos.nodes[0], docker(IMAGE, network="BRIDGE")
    framework = Raw(mesos, node, mesos.create_namespace("no-processes", "--processes=false"))
    bases = {"http": site.url, "path": site.root, "file": f"file://{site.root}"}
    tasks = [fetching(name, "cat text", f"{bases[name]}/text", container=bridged) for name in bases]
    framework.launch(node, *tasks)
    assert framework.result("http") == "text\n"
    framework.status("path", "TASK_ERROR")
    framework.status("file", "TASK_ERROR")


def test_fetch_uses_the_network_of_the_task(mesos: Mesos, site: Site) -> None:
    framework, node = Raw(mesos, mesos.nodes[0]), mesos.nodes[0]
    server = f"exec busybox httpd -f -p 127.0.0.1:{PORT} -h {site.root}"
    framework.launch(node, task("server", server, resources=resources(port=PORT)))
    uri, bridged = f"http://127.0.0.1:{PORT}/text", docker(IMAGE, network="BRIDGE")
    wait_until("the server", lambda: run(*node.prefix, "curl", "-f", uri), TIMEOUT, interval=0.05)
    framework.launch(
        node,
        fetching("host", "cat text", uri, container=docker(IMAGE)),
        fetching("bridge", "true", uri, container=bridged),
        fetching("redirected", "true", f"{site.url}/redirect?{uri}", container=bridged),
        fetching("none", "true", f"{site.url}/text", container=docker(IMAGE, network="NONE")),
    )
    assert framework.result("host") == "text\n"
    for name in ("bridge", "redirected", "none"):
        expect_launch_failure(framework, name)
