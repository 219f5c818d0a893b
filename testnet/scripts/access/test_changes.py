"""Ownership and policies while jobs are changed, stopped and combined."""

import json

import pytest

from ..common import expect
from ..frameworks.wire import Json, Reply
from ..kubernetes.kubectl import IDLE, IMAGE, manifest, template, workload
from .front_ends import Caller, Jobs, Workload
from .lab import IDLE_COMMAND, Lab, expect_error, expect_success


@pytest.fixture(scope="module")
def team(lab: Lab) -> Caller:
    return Caller(lab, "team")


def test_service_and_ingress_of_an_admin_only_deployment(lab: Lab, team: Caller) -> None:
    host = {"name": "host", "hostPath": {"path": str(lab.host_directory)}}
    mounts = {"volumeMounts": [{"name": "host", "mountPath": "/host", "readOnly": True}]}
    pods = template("admin", IDLE, mounts, volumes=[host])
    labels = pods["metadata"]["labels"]

    def service(name: str, selector: Json) -> Json:
        return manifest("Service", name, spec={"selector": selector, "ports": [{"port": 80}]})

    def ingress(name: str, target: str) -> Json:
        backend = {"service": {"name": target, "port": {"number": 80}}}
        paths = [{"path": "/", "pathType": "Prefix", "backend": backend}]
        rule = {"host": f"{name}.test", "http": {"paths": paths}}
        return manifest("Ingress", name, spec={"rules": [rule]})

    objects = [workload("Deployment", pods), service("admin", labels), ingress("admin", "admin")]
    lab.kubectl(lab.admin_token, "team").apply(*objects)
    expect_success("the control", team.create(service("own", {"a": "b"}), ingress("own", "own")))
    patch = json.dumps({"spec": {"selector": {"a": "b"}}})
    external = json.dumps({"spec": {"type": "ExternalName", "externalName": "outside.test"}})
    expect_success("an ExternalName", team.kubectl("patch", "service", "own", "-p", external))
    twin = manifest("Pod", "twin", spec=template("twin", IDLE)["spec"])
    twin["metadata"]["labels"] = labels
    refused = {
        "another selector": team.kubectl("patch", "service", "admin", "-p", patch),
        "an ExternalName": team.kubectl("patch", "service", "admin", "-p", external),
        "deleting the Ingress": team.kubectl("delete", "ingress", "admin"),
        "a second Service": team.create(service("second", labels)),
        "a second Ingress": team.create(ingress("second", "admin")),
        "a pod with its labels": team.create(twin),
    }
    for what, reply in refused.items():
        reply.expect(what, 403)


def test_wildcard_and_name_of_a_stopped_admin_only_job(lab: Lab, team: Caller) -> None:
    lab.start("team/portal", "--route=*.portal.test:80", lab.bind_mount)
    lab.cli("stop", "team/portal")
    attempts = {"portal": Workload(), "login": Workload(route="pay.portal.test/login")}
    for name, job in attempts.items():
        expect_error(name, Jobs(team).submit(name, job), 403, "forbidden")
    lab.cli("rm", "team/portal")
    for name, job in attempts.items():
        expect_success(name, Jobs(team).submit(name, job))


def test_team_keeps_a_network_that_an_admin_joins(lab: Lab, team: Caller) -> None:
    lab.cli("network", "create", "team/back")
    expect_success("the first job", Jobs(team).submit("first", Workload(network="back")))
    lab.start("other/proxy", "--network=team/back", lab.bind_mount)
    expect_success("another job", Jobs(team).submit("second", Workload(network="back")))
    jobs = team.api("GET /v1/networks/back").json()["jobs"]
    expect("the jobs that the team sees", sorted(jobs), ["team/first", "team/second"])


def test_container_starts_another_on_its_own_network(team: Caller) -> None:
    expect_success("the run", team.docker("run", "--network=deployer_default", IMAGE, "true"))
    team.docker("exec", "deployer-socket", "true").expect("entering the admin's job", 403)


def test_plain_port_of_two_namespaces(lab: Lab, team: Caller) -> None:
    lab.start("team/plain", "-p=8201:80")
    lab.start("other/plain", "-p=8201:80", node="n2")
    reply = Jobs(team).submit("everywhere", Workload(ingress_port=8201))
    expect_error("the port on all nodes", reply, 409, "port_taken")
    lab.cli("stop", "team/plain")
    expect_success("the start", team.api("POST /v1/jobs/plain/start"))
    lab.wait_until_running("team/plain")


def test_range_that_nodes_choose_from(lab: Lab) -> None:
    lab.cli("namespace", "set", "pool", "--ports=31000-31999")
    caller = Caller(lab, "pool")
    job = {"name": "chosen", "image": IMAGE, "command": IDLE_COMMAND, "publish": ["80"]}
    expect_success("a chosen port", caller.api("POST /v1/jobs", job))
    reply = Jobs(caller).submit("fixed", Workload(ingress_port=31999))
    expect_error("a fixed port", reply, 403, "forbidden")


def test_job_outside_a_new_policy_only_shrinks(lab: Lab) -> None:
    caller = Caller(lab, "late")

    def apply(**fields: object) -> Reply:
        job = {"image": IMAGE, "command": IDLE_COMMAND, "stop_timeout": 0, **fields}
        return caller.api("POST /v1/apply", {"jobs": {"web": job}})

    def scale(replicas: int) -> Reply:
        return caller.api("POST /v1/jobs/web/scale", {"replicas": replicas})

    expect_success("the job", apply(replicas=2, network=["host"]))
    lab.cli("namespace", "set", "late", "--restricted")
    lab.cli("scale", "late/web=3")
    expect("the mark", caller.api("GET /v1/jobs/web").json()["spec"]["confined"], True)
    expect_success("scaling down", scale(2))
    expect_success("scaling down by file", apply(replicas=1, network=["host"]))
    refused = {
        "scaling up": scale(2),
        "another variable": apply(replicas=1, network=["host"], env=["A=1"]),
        # A rollback would give all four the host's network.
        "more replicas of a new version": apply(replicas=4, memory="64m"),
    }
    for what, reply in refused.items():
        expect_error(what, reply, 403, "forbidden")
    expect_success("a compliant version", apply(replicas=1, memory="64m"))
