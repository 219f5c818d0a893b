"""WordPress moves in from Docker, loses its host, is restored from a backup, and moves back."""

from dataclasses import replace

import pytest

from ..backups.machines import destroy, replace_hosts
from ..backups.repositories import nas_repository
from ..backups.steps import back_up, configure, restore_cluster
from ..cluster import start_cluster
from ..common import Failure, apt_install
from ..compose.steps import home_project
from ..network.floating import ADDRESS, only_holder
from .dockerd import containers, docker_compose, dockerd
from .steps import SETUP, project_volume, wait_for_verdict
from .wordpress import COMPOSE_FILE, Blog, base_image, blog_images

pytestmark = pytest.mark.breadth


def install():
    SETUP.install()
    apt_install("openssl", "restic")
    base_image()
    blog_images()


def import_fail_over_and_restore(cluster):
    """Return the posts that were published on the way."""
    repository = nas_repository(cluster.scratch)
    cluster.first.cli("network", "address", "add", ADDRESS)
    # One fault hits both the project and the address.
    home = only_holder(cluster.hosts)
    project = home_project(cluster, "blog", home)
    project.write({"compose.yaml": COMPOSE_FILE})
    volume, blog = project_volume(cluster, project), Blog(ADDRESS)
    # A debug build needs over a minute to send these layers to a standby.
    for host in cluster.hosts:
        if host is not home:
            host.cli("image", "load", "-i", base_image())

    with dockerd(home, blog_images()) as docker:
        docker_compose(docker, project, "up", "--wait")
        Blog(home.address).install()
        posts = [Blog(home.address).publish("Written under Docker")]

        project.compose("import", "--copies=2")
        assert containers(docker) == dict.fromkeys(["db", "wordpress"], "exited unless-stopped")
        blog.expect_posts(posts)
        wait_for_verdict(home, project, survives=True)
        posts.append(blog.publish("Written after the import"))
        # WordPress does not sync an upload.
        project.sh("wordpress", f"sync /var/lib/wordpress{posts[-1].attachment}")
        destroy(home)

    blog.expect_posts(posts)
    posts.append(blog.publish("Written after the failover"))
    configure(cluster.powered[0], repository)
    assert volume.name in back_up(cluster.powered[0])["volumes"]

    replace_hosts(cluster, 2)
    assert restore_cluster(cluster.first, repository)["stopped"] == []
    blog.expect_posts(posts)
    posts.append(blog.publish("Written after the restore"))
    volume.wait_healthy()
    return posts


@pytest.fixture(scope="module")
def restored(starling):
    setup = replace(SETUP, install=install, prepare=lambda _: None)
    with start_cluster(starling, setup) as cluster:
        cluster.disable_delays()
        try:
            posts = import_fail_over_and_restore(cluster)
        except (AssertionError, Failure) as failure:
            failure.add_note(cluster.describe())
            raise
        yield cluster, posts


def test_import_failover_and_restore(restored):
    _, posts = restored
    Blog(ADDRESS).expect_posts(posts)


def test_export_to_docker(restored):
    cluster, posts = restored
    project = home_project(cluster, "blog")
    project.write({"compose.yaml": COMPOSE_FILE})
    project.compose("-p", "blog", "down")
    project.compose("-p", "blog", "export", "../exported")
    exported = home_project(cluster, "exported")
    with dockerd(cluster.first, exported.files / "images.tar") as docker:
        docker_compose(docker, exported, "up", "--wait")
        Blog(cluster.first.address).expect_posts(posts)
