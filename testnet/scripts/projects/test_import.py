"""Taking a project over from dockerd."""

import pytest

from ..compose.steps import home_project, job_names, service
from ..volumes.steps import archives
from .dockerd import containers, docker_compose, dockerd
from .steps import append, contents, wait_for_verdict

FILES = ["/named/rows", "/anonymous/rows", "/relative/rows"]


# dockerd leaves its firewall rules on the host.
@pytest.mark.destroys_cluster
def test_docker_keeps_the_project_until_an_import_succeeds(cluster):
    project = home_project(cluster, "moving")
    mounts = ["named:/named", "/anonymous", "./data:/relative"]
    # Only Docker has this image.
    db = service(image="rare", restart="always", volumes=mounts, pull_policy="never")
    project.define({"db": db}, volumes={"named": None})

    with dockerd(cluster.first, archives()["rare"]) as docker:

        def under_docker(script):
            return docker_compose(docker, project, "exec", "-T", "db", "sh", "-ec", script)

        docker_compose(docker, project, "up", "-d")
        under_docker(f"echo before | tee {' '.join(FILES)}; chown app {' '.join(FILES)}")
        assert project.error("compose", "up", "-d")["code"] == "docker_running"
        same_paths = project.error("compose", "-p", "renamed", "up", "-d")
        assert same_paths["code"] == "docker_running"
        assert job_names(cluster) == []

        started = under_docker("cut -d' ' -f22 /proc/1/stat")
        unhealthy = {"test": ["CMD", "false"], "interval": "200ms", "retries": 1}
        project.define({"db": db | {"healthcheck": unhealthy}}, volumes={"named": None})
        project.error("compose", "import", "--copies=2", "--wait-timeout=5")
        assert containers(docker) == {"db": "running always"}
        assert under_docker("cut -d' ' -f22 /proc/1/stat") != started
        assert (job_names(cluster), cluster.volumes()) == ([], {})

        # The next import must copy the data again.
        under_docker(f"echo after | tee -a {' '.join(FILES)}")
        saving = {"pre_stop": [{"command": ["touch", "/named/saved"]}]}
        side = service(
            image="rare", restart="always", network_mode="service:db", pull_policy="never"
        )
        project.define({"db": db | saving, "side": side}, volumes={"named": None})
        docker_compose(docker, project, "up", "-d", "--no-recreate")
        hostname = under_docker("hostname").strip()
        docker_compose(docker, project, "pause", "db")
        project.compose("import", "--copies=2")
        assert project.sh("db", "test -e /named/saved; hostname") == hostname
        assert project.sh("side", "hostname") == hostname
        assert containers(docker) == dict.fromkeys(["db", "side"], "exited unless-stopped")
        assert contents(project, "db", FILES) == dict.fromkeys(FILES, "before after")
        assert project.sh("db", f"stat -c %U {' '.join(FILES)}").split() == ["app"] * len(FILES)
        wait_for_verdict(cluster.first, project, survives=True)

        project.compose("down")
        project.up()
        assert project.sh("db", "hostname") == hostname

        append(project, "db", FILES, "imported")
        assert not (project.files / "data").exists()
        project.compose("stop")
        docker_compose(docker, project, "start")
        assert under_docker(f"cat {' '.join(FILES[:2])}").split() == ["before", "after"] * 2
        assert project.error("compose", "start")["code"] == "docker_running"
