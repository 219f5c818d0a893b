"""What the project's volume keeps, and what each service sees of it."""

import pytest

from ..common import run
from ..compose.steps import eventually, home_project, names_of, service
from .steps import append, contents, project_volume, running


def test_down_deletes_only_what_docker_would(cluster):
    project = home_project(cluster, "down")
    files = ["/named/rows", "/anonymous/rows", "/relative/rows"]
    db = service(volumes=["named:/named", "/anonymous", "./data:/relative"])
    project.define({"db": db}, volumes={"named": None})
    project.up("--copies=2")
    append(project, "db", files, "kept")

    project.compose("down")
    # Docker Compose would mount the outdated ./data.
    assert project.through("docker", "up", "-d", check=False).returncode != 0
    assert running(cluster.first, project) == set()
    project.up()
    assert contents(project, "db", files) == dict.fromkeys(files, "kept")

    project.compose("down", "-v")
    project.cli("volume", "prune", "--force", "--all", "--all-nodes")
    project.up()
    assert contents(project, "db", files) == dict.fromkeys(files, "") | {"/relative/rows": "kept"}
    assert project_volume(cluster, project).view()["replication"]["copies"] == 2


def test_named_volumes_keep_their_names(cluster):
    project, files = home_project(cluster, "names"), ["/old/rows", "/new/rows"]
    volumes = {"old": None, "new": None}
    project.define({"db": service(volumes=["old:/old", "new:/new"])}, volumes=volumes)
    project.up()
    append(project, "db", files, "plain")
    project.up("--copies=2")
    append(project, "db", files, "live")
    cluster.first.cli("volume", "export", "names_old", "-o", project.directory / "old.tar")
    assert run("tar", "-xOf", project.files / "old.tar", "rows").stdout.split() == [
        "plain",
        "live",
    ]

    append(project, "db", files, "later")
    put_back = ["volume", "import", "names_new", "-i", "old.tar"]
    assert project.error(*put_back, "--replace")["code"] == "in_use"
    project.compose("stop")
    assert project.error(*put_back)["code"] == "name_taken"
    project.cli(*put_back, "--replace")
    project.compose("start")
    assert list(contents(project, "db", files).values()) == ["plain live later", "plain live"]

    # The user who wants to free the outdated copy must not lose the live data.
    assert project.error("volume", "rm", "names_old")["code"] == "in_use"
    project.define({"db": service(volumes=["new:/new"])}, volumes={"new": None})
    project.up()
    assert project.error("volume", "rm", "names_old")["code"] == "ambiguous"
    for name in ("names_old", "names_new"):
        project.cli("volume", "rm", name, "--node", cluster.first.name)
    project.cli("volume", "rm", "names_old")
    eventually("volumes", lambda: names_of(cluster, "volume"), ["names.starling", "names_new"])

    project.define({"db": service(volumes=["old:/old", "new:/new"])}, volumes=volumes)
    project.up()
    assert list(contents(project, "db", files).values()) == ["", "plain live"]


def test_a_service_sees_only_its_own_mounts(cluster):
    project = home_project(cluster, "links")
    project.write({"shared/inner/own": "", "private/secret": ""})
    outside = cluster.write("outside", {"secret": ""})
    mounts = {"outer": "./shared", "inner": "./shared/inner", "private": "./private"}
    project.define({name: service(volumes=[f"{path}:/mnt"]) for name, path in mounts.items()})
    project.up("--copies=2")
    assert project.sh("outer", "find /mnt -type f") == "/mnt/inner/own"
    assert project.sh("inner", "ls -A /mnt") == "own"

    project.compose("stop", "inner")
    for target in ("../private", outside):
        project.sh("outer", f"rm -r /mnt/inner; ln -s {target} /mnt/inner")
        project.error("compose", "up", "-d", "inner")
        assert running(cluster.first, project) == {"outer", "private"}

    # An edit does not follow the link either.
    project.write({"shared/inner/edit": "new"})
    project.compose("up", "-d", "outer", check=False)
    assert [path.name for path in outside.iterdir()] == ["secret"]

    project.sh("outer", "rm -r /mnt/inner; mkdir /mnt/inner")
    project.up()
    assert project.sh("inner", "ls -A /mnt") == "edit"


@pytest.mark.breadth
def test_the_cluster_default_gives_new_projects_an_elastic_volume(cluster):
    old, new = (home_project(cluster, name) for name in ("old", "new"))
    for project in (old, new):
        project.define({"db": service(volumes=["db:/db"])}, volumes={"db": None})
    old.up()
    cluster.first.cli("cluster", "configure", "--compose-copies=2")
    assert old.up() == []
    new.up()
    cluster.configure(compose_copies=1)
    volume = project_volume(cluster, new)
    assert set(cluster.volumes()) == {"old_db", volume.name}
    assert volume.view()["replication"]["elastic"]

    new.compose("down", "-v")
    eventually("volumes", lambda: set(cluster.volumes()), {"old_db"})
