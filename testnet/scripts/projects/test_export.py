"""Handing a project back to dockerd."""

import os

import pytest

from ..compose.steps import home_project, service
from .dockerd import docker_compose, dockerd
from .steps import append

# The image declares /data.
FILES = ["/named/rows", "/data/rows", "/anonymous/rows", "/relative/rows", "/single"]
MOUNTS = ["named:/named", "/anonymous", "./data:/relative", "./single:/single", "./conf:/conf:ro"]
FINGERPRINT = (
    f"stat -c '%n %u %a' {' '.join(FILES)} /named; cat {' '.join(FILES)} /conf/* /run/secrets/*"
)


# dockerd leaves its firewall rules on the host.
@pytest.mark.destroys_cluster
def test_docker_starts_an_exported_project_with_its_data(cluster):
    expected = {}
    for copies in (1, 2):
        project = home_project(cluster, f"leaving{copies}")
        project.write({"single": "", "conf/a": "shipped", "key": "file", ".env": "TOKEN=variable"})
        app = service(image="stateful", volumes=MOUNTS, secrets=["key", "token"])
        secrets = {"key": {"file": "./key"}, "token": {"environment": "TOKEN"}}
        project.define({"app": app}, volumes={"named": None}, secrets=secrets)
        project.up(f"--copies={copies}")
        append(project, "app", FILES, "live")
        project.sh("app", f"chown app {' '.join(FILES)} /named; chmod 700 /named")
        expected[f"exported{copies}"] = project.sh("app", FINGERPRINT)

        export = ["compose", "export", f"../exported{copies}"]
        assert project.error(*export)["code"] == "cannot_export"
        for command in ("stop", "down"):
            project.compose(command)
            for omitted in ("named:/named", "./data:/relative"):
                fewer = {**app, "volumes": [mount for mount in MOUNTS if mount != omitted]}
                project.define({"app": fewer}, volumes={"named": None}, secrets=secrets)
                assert project.error(*export)["code"] == "cannot_export"
            project.cli("compose", "export", "--partial", f"../partial-{command}{copies}")
            project.define({"app": app}, volumes={"named": None}, secrets=secrets)
            project.cli(*(export if command == "down" else [*export[:2], f"../stopped{copies}"]))
        assert project.error(*export)["code"] == "cannot_export"
        project.files.rename(project.files.with_name(f"gone{copies}"))
    assert not any(name.startswith(".starling") for name in os.listdir(project.files.parent))

    with dockerd(cluster.first) as docker:
        for name, fingerprint in expected.items():
            exported = home_project(cluster, name)
            docker.cli("image", "load", "-i", exported.files / "images.tar")
            docker_compose(docker, exported, "up", "-d")
            read = ["exec", "-T", "app", "sh", "-ec", FINGERPRINT]
            assert docker_compose(docker, exported, *read) == fingerprint
