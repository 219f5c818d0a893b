"""A project updates itself from a Git branch, and from its images' tags."""

import json
from dataclasses import replace

import pytest

from ..common import image_archive, image_name, wait_until
from ..common.hosts import GATEWAY
from ..common.images import busybox_layer, write_archive
from ..common.recipes import BUSYBOX_CONFIG
from ..compose.steps import error_of, home_project
from ..docker.registry import running_registry
from ..operations.receivers import recorder
from ..operations.steps import wait_for_no_problem, wait_for_problem
from . import steps
from .repository import git_server
from .steps import PORT, TIMEOUT, TRIAL, get, ordering, revisions, state, wait_for_revision

pytestmark = pytest.mark.breadth

REGISTRY = f"{GATEWAY}:5000"
SETTINGS = """
import os
SECRET_KEY, ALLOWED_HOSTS, INSTALLED_APPS, ROOT_URLCONF = "test", ["*"], ["shop"], "shop.urls"
DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", "HOST": "db",
    "NAME": "postgres", "USER": "postgres", "PASSWORD": os.environ["PASSWORD"]}}
"""
MODELS = """
from django.db import models
class Order(models.Model):
    id = models.BigIntegerField(primary_key=True)
"""
URLS = """
from django.http import HttpResponse
from django.urls import path
from .models import Order
def order(request):
    return HttpResponse(Order.objects.create(id=request.META["QUERY_STRING"]).id)
def orders(request):
    return HttpResponse(" ".join(map(str, ["%s", *Order.objects.values_list("id", flat=True)])))
urlpatterns = [path("order", order), path("orders", orders)]
"""
CREATE = 'migrations.CreateModel("Order", [("id", models.BigIntegerField(primary_key=True))])'
START = "django-admin migrate && exec gunicorn -b :8000 'django.core.wsgi:get_wsgi_application()'"
COMPOSE = {
    "services": {
        "db": {
            "image": image_name("postgres"),
            "restart": "always",
            "environment": {"POSTGRES_PASSWORD": "${PASSWORD:?}"},
            "volumes": ["data:/var/lib/postgresql/data"],
            "healthcheck": {"test": "pg_isready -h 127.0.0.1", "interval": "1s", "retries": 90},
        },
        "web": {
            "image": image_name("django"),
            "restart": "always",
            "command": ["sh", "-c", START],
            "environment": {
                "PASSWORD": "${PASSWORD:?}",
                "PYTHONPATH": "/app",
                "DJANGO_SETTINGS_MODULE": "shop.settings",
            },
            "ports": [f"{PORT}:8000"],
            "volumes": ["./app:/app:ro"],
            "depends_on": {"db": {"condition": "service_healthy"}},
        },
    },
    "volumes": {"data": None},
}


def images():
    """Three versions of one tag. The second destroys the orders."""
    scripts = [steps.SERVE, steps.CRASH, steps.SERVE]
    variables = [[f"RELEASE={n}", f"SCRIPT={script}"] for n, script in enumerate(scripts, 1)]
    configs = [{**BUSYBOX_CONFIG, "Env": [*BUSYBOX_CONFIG["Env"], *own]} for own in variables]
    return [write_archive(f"release{n}", [busybox_layer()], own) for n, own in enumerate(configs)]


def install():
    steps.install()
    images()
    for name in ("django", "postgres"):
        image_archive(name)


SETUP = replace(steps.SETUP, install=install)


@pytest.fixture
def cluster_setup():
    return SETUP


def migration(after, operations):
    """Each of its operations commits by itself."""
    return (
        "from django.db import migrations, models\n"
        "class Migration(migrations.Migration):\n"
        f"    atomic, dependencies = False, {[('shop', name) for name in after]}\n"
        f"    operations = [{operations}]\n"
    )


@pytest.mark.fresh_cluster
def test_django_gets_a_good_commit_a_destructive_one_and_its_fix(cluster):
    host, project = cluster.first, home_project(cluster, "django")
    # A debug build needs over a minute to send these images to a standby.
    for own in cluster.hosts:
        for name in ("django", "postgres"):
            own.load(name)
    repository = cluster.cleanup.enter_context(git_server(cluster.scratch / "git"))
    alerts = cluster.cleanup.enter_context(recorder())
    host.cli("alert", "add", f"{alerts.origin}/hook")
    first = {
        "compose.yaml": json.dumps(COMPOSE),
        "app/shop/settings.py": SETTINGS,
        "app/shop/models.py": MODELS,
        "app/shop/urls.py": URLS % "first",
        "app/shop/migrations/__init__.py": "",
        "app/shop/migrations/a.py": migration([], CREATE),
    }
    commits = [repository.push(first)]
    project.write({"site.env": "PASSWORD=secret"})
    follow = ["-p", project.name, "--env-file=site.env", "follow", repository.url, "--every=1s"]
    project.compose(*follow, *repository.login, "--copies=2")

    addresses = [f"{own.address}:{PORT}" for own in cluster.hosts]
    # Each order starts a database process, so the default rate would need a core.
    with ordering(addresses, "/order", pause=0.3) as orders:
        add = 'migrations.RunSQL("alter table shop_order add note text")'
        files = {
            "app/shop/urls.py": URLS % "good",
            "app/shop/migrations/b.py": migration(["a"], add),
        }
        commits.append(repository.push(files))
        wait_for_revision(host, project, 2)
        orders.wait_for_more()

        drop = 'migrations.RunSQL("drop table shop_order"), migrations.RunSQL("select 1/0")'
        files = {
            "app/shop/urls.py": URLS % "bad",
            "app/shop/migrations/c.py": migration(["b"], drop),
        }
        commits.append(repository.push(files))
        wait_for_revision(host, project, 4)
        orders.wait_for_more()
        assert get(addresses[0], "/orders").split()[0] == "good"
        wait_until("the alert", lambda: alerts.statuses("/hook", project.name), TIMEOUT)

        index = 'migrations.RunSQL("create index on shop_order (note)")'
        files = {
            "app/shop/urls.py": URLS % "fix",
            "app/shop/migrations/c.py": migration(["b"], index),
        }
        commits.append(repository.push(files))
        history = wait_for_revision(host, project, 5)
        orders.wait_for_more()

    serving, *stored = get(addresses[1], "/orders").split()
    assert (serving, orders.errors, sorted(stored)) == ("fix", [], sorted(orders.acknowledged))
    assert [item["source"].get("commit") for item in history] == [*commits[:3], None, commits[3]]

    # A commit that cannot be deployed changes nothing.
    repository.push({"compose.yaml": None})
    wait_for_problem(host, "source_failed", project.name)
    project.compose("-p", project.name, "follow", "--stop")
    wait_for_no_problem(host, project.name)
    assert (len(revisions(host, project)), get(addresses[2], "/orders").split()[0]) == (5, "fix")


@pytest.mark.fresh_cluster
def test_each_new_image_is_tried_once(cluster):
    host, project = cluster.first, home_project(cluster, "tags")
    registry = cluster.cleanup.enter_context(running_registry(cluster.scratch, REGISTRY))
    for own in cluster.hosts:
        own.path(own.data / "registries.json").write_text(json.dumps({"plain": [REGISTRY]}))
    first, bad, fixed = images()
    registry.publish(first, "app")
    app = steps.release(0, 'eval "$SCRIPT"', image=f"{REGISTRY}/app") | {"environment": {}}
    project.define({"app": app}, volumes={"data": None})
    project.up("--copies=2", TRIAL)
    wait_until("the shop", lambda: [get(f"{host.address}:{PORT}", "/cgi-bin/order?first")])

    # The command checks at once.
    follow = ["compose", "follow", "--images", "0 3 * * *"]
    registry.publish(bad, "app")
    assert error_of(project.cli("--json", *follow, check=False))["code"] == "source_failed"
    project.cli(*follow[:-1], "* * * * *")
    assert (len(revisions(host, project)), state(host)) == (3, ["1", "1", "first"])
    registry.publish(fixed, "app")
    assert wait_for_revision(host, project, 4)[-1]["source"] == {"kind": "images"}
    assert state(host) == ["3", "3", "first"]
