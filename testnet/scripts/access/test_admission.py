"""Each shared thing and each policy rule through each front end, beside an allowed control.

The namespace `team` has no policy, and `listed` has lists. `default` is the restricted one, because
an admin cannot choose another namespace in Marathon or Mesos.
"""

import json
from collections.abc import Iterator
from dataclasses import dataclass, replace
from itertools import count

import pytest

from ..common import Failure, expect, run, wait_until
from ..common.hosts import GATEWAY
from ..frameworks.wire import Json, request
from ..kubernetes.kubectl import DEFAULT_CLASS, IMAGE, as_list, manifest, pod
from ..network.lab import ACME_DIRECTORY
from ..shares.share import nfs_pod, persistent_volume, share_claim
from ..store.steps import concurrently
from ..volumes.steps import eventually
from .front_ends import (
    FRONT_ENDS,
    Caller,
    Docker,
    FrontEnd,
    Jobs,
    Kubernetes,
    Workload,
    claim,
    ingress,
)
from .lab import Lab, expect_success

pytestmark = pytest.mark.breadth

PORT_FORMS = ["plain_port", "ingress_port", "node_port"]
# All ports are valid node ports, and are in Mesos offers.
TAKEN = {"plain": 31001, "ingress": 31002, "node": 31003, "stopped": 31004}
LISTENING = [("n1", "tcp", 31005), ("n2", "tcp", 31006), ("n2", "udp", 31007)]
LISTED_PORTS = range(31500, 31600)
LISTED_IMAGE = "registry.test/team/app:1"
UNLISTED_IMAGES = ["registry.test/team2/app:1", "other.test/team/app:1", "someone/app:1"]
LOCAL_IMAGE = "localhost/app:1"
EXPORT = {"server": GATEWAY, "path": "/exported"}

numbers = count()
free_ports = count(31100)
listed_ports = iter(LISTED_PORTS)


@dataclass
class Row:
    name: str
    namespace: str
    status: int
    allowed: Workload
    refused: list[Workload]


def routes(*hosts: str, **fields: str) -> list[Workload]:
    return [Workload(route=host, **fields) for host in hosts]


def shared_things(label: str) -> Iterator[Row]:
    for field in ("volume", "network", "network_of"):
        yield Row(field, "team", 403, Workload(**{field: "own"}), [Workload(**{field: "guarded"})])
    path = Workload(route=f"own.test/{label}")
    yield Row("route_path", "team", 403, path, routes(f"guarded.test/{label}"))
    hosts = ["www.blog.test", f"www.blog.test/{label}", "*.blog.test"]
    hosts += ["*.shop.test", f"{label}.shop.test/login"]
    yield Row("route_host", "team", 409, Workload(route=f"{label}shop.test"), routes(*hosts))
    for form in PORT_FORMS:
        taken = [Workload(**{form: port}) for port in TAKEN.values()]
        # An offer is for one node, where a task fails if its port is in use.
        listening = [] if label == "mesos" else LISTENING
        taken += [Workload(protocol=protocol, **{form: port}) for _, protocol, port in listening]
        yield Row(form, "team", 409, Workload(**{form: next(free_ports)}), taken)


def restricted_workloads(label: str) -> list[Workload]:
    return [
        *(Workload(**{form: next(free_ports)}) for form in PORT_FORMS),
        Workload(route=f"{label}.restricted.example"),
        Workload(host_network=True),
        Workload(process=True),
        Workload(image="someone/app:1"),
        Workload(memory_limit=False),
    ]


def policy_rules(label: str) -> Iterator[Row]:
    yield Row("restricted", "default", 403, Workload(), restricted_workloads(label))
    local, listed = Workload(image=LOCAL_IMAGE), Workload(image=LISTED_IMAGE)
    yield Row("restricted_registries", "default", 403, local, [listed])
    images = [Workload(image=image) for image in UNLISTED_IMAGES]
    yield Row("listed_registries", "listed", 403, listed, images)
    for form in PORT_FORMS:
        outside = [Workload(**{form: port}) for port in (LISTED_PORTS[0] - 1, LISTED_PORTS.stop)]
        yield Row(f"listed_{form}", "listed", 403, Workload(**{form: next(listed_ports)}), outside)
    hosts = routes(f"{label}.a.example", f"{label}b.example", "*.a.example")
    yield Row("listed_hosts", "listed", 403, Workload(route=f"{label}.b.example"), hosts)
    users = [Workload(process=True, user=user) for user in ("nobody", "root", "daemon")]
    yield Row("listed_users", "listed", 403, users[0], users[1:])


def kubernetes_fields(_label: str) -> Iterator[Row]:
    allowed, *refused = routes("a.example", "www.a.example", "*", ingress_class="foreign")
    yield Row("listed_ingress_class", "listed", 403, allowed, refused)
    allowed, *refused = routes("a.example", "www.a.example", issuer="any")
    yield Row("listed_issuer", "listed", 403, allowed, refused)
    own, guarded, taken = routes("issued.test", "guarded.test/a", "www.blog.test", issuer="any")
    yield Row("issuer_path", "team", 403, own, [guarded])
    yield Row("issuer_host", "team", 409, own, [taken])
    private = Workload(image=LISTED_IMAGE, pull_secret="login")
    unlisted = replace(private, image=UNLISTED_IMAGES[0])
    yield Row("listed_pull_secret", "listed", 403, private, [unlisted])


def table() -> Iterator[object]:
    for rows in (shared_things, policy_rules, kubernetes_fields):
        for kind in FRONT_ENDS:
            label = kind.__name__.lower()
            for row in rows(label):
                if kind.expresses(row.allowed):
                    yield pytest.param(kind, row, id=f"{row.name}-{label}")


def ingress_class(name: str) -> Json:
    spec = {"controller": "example.test/proxy"}
    return manifest("IngressClass", name, apiVersion="networking.k8s.io/v1", spec=spec)


@pytest.fixture(scope="module", autouse=True)
def _ingress_settings(lab: Lab) -> None:
    # No row may reach the default directory.
    lab.cli("network", "configure", "--acme-directory", ACME_DIRECTORY)
    lab.kubectl(lab.token, "default").apply(ingress_class("foreign"))


@pytest.fixture(scope="module")
def team(lab: Lab) -> Caller:
    """The admin-only job `guarded` and the ordinary `own` each use things of the same name."""
    caller = Caller(lab, "team")
    for name, access in {"guarded": [lab.bind_mount], "own": []}.items():
        expect_success(name, caller.create(claim(name)))
        lab.cli("network", "create", f"team/{name}")
        flags = [f"--volume={name}:/data", f"--network={name}", f"--route={name}.test:80"]
        lab.start(f"team/{name}", *flags, *access)

    # On the second node, so that the first still offers the plain port to Mesos frameworks.
    flags = [f"-p={TAKEN['plain']}:80", f"-p=published={TAKEN['ingress']},target=80,mode=ingress"]
    lab.start("other/shop", *flags, "--route=*.shop.test:80", "--route=www.blog.test:80", node="n2")
    lab.start("other/stopped", f"-p=published={TAKEN['stopped']},target=80,mode=ingress")
    lab.cli("stop", "other/stopped")
    submit(Kubernetes(Caller(lab, "other")), Workload(node_port=TAKEN["node"]))
    for listener in LISTENING:
        listen(lab, *listener)
    return caller


def listen(lab: Lab, name: str, protocol: str, port: int) -> None:
    node = next(node for node in lab.nodes if node.name == name)
    address = f"TCP-LISTEN:{port},fork" if protocol == "tcp" else f"UDP-RECV:{port}"
    # It ends with its host.
    run(*node.prefix, "sh", "-c", f"socat -u {address} /dev/null >/dev/null 2>&1 &")
    sockets = [*node.prefix, "ss", "-Hln", f"--{protocol}", f"sport = {port}"]
    wait_until(f"a listener on {port}", lambda: run(*sockets).stdout, interval=0.02)


@pytest.fixture(scope="module")
def images(lab: Lab) -> None:
    for image in (LISTED_IMAGE, LOCAL_IMAGE, *UNLISTED_IMAGES):
        lab.cli("image", "tag", IMAGE, image)


@pytest.fixture(scope="module")
def default(lab: Lab, images: None) -> Caller:
    lab.cli("namespace", "set", "default", "--restricted")
    return Caller(lab, "default")


@pytest.fixture(scope="module")
def listed(lab: Lab, images: None) -> Caller:
    flags = [f"--ports={LISTED_PORTS[0]}-{LISTED_PORTS[-1]},9000", "--hosts=a.example,*.b.example"]
    flags += ["--registries=registry.test/team,docker.io/library", "--process-users=nobody"]
    lab.cli("namespace", "set", "listed", *flags)
    return Caller(lab, "listed")


@pytest.fixture(autouse=True)
def _remove_workloads(lab: Lab) -> Iterator[None]:
    """A leftover port or route could cause a later row's refusal."""
    yield
    for resource in ("ingresses", "services"):
        path = f"/v1/kubernetes/{resource}"
        for item in lab.api(lab.admin_token, f"GET {path}").json():
            name = "{namespace}/{name}".format_map(item["metadata"])
            if not name.startswith("other/") and name != "default/kubernetes":
                expect_success(name, lab.api(lab.admin_token, f"DELETE {path}/{name}"))
    if jobs := job_ids(lab, ("allowed", "refused")):
        lab.cli("rm", "-f", *jobs)


def job_ids(lab: Lab, prefixes: tuple[str, ...]) -> list[str]:
    jobs = lab.api(lab.admin_token, "GET /v1/jobs").json()["items"]
    return [job["id"] for job in jobs if job["name"].rpartition("/")[2].startswith(prefixes)]


def submit(front_end: FrontEnd, workload: Workload) -> None:
    reply = front_end.submit(f"allowed{next(numbers)}", workload)
    expect_success(f"the control {workload.changes()}", reply)


@pytest.mark.parametrize(("kind", "row"), list(table()))
def test_table(request: pytest.FixtureRequest, lab: Lab, kind: type[FrontEnd], row: Row) -> None:
    front_end = kind(request.getfixturevalue(row.namespace))
    submit(front_end, row.allowed)
    problems = []

    def attempt(workload: Workload) -> None:
        try:
            reply = front_end.submit(f"refused{next(numbers)}", workload)
            front_end.expect_refusal(str(workload.changes()), reply, row.status)
        except Failure as failure:
            problems.append(str(failure))

    # The refusal of a port with a listener takes a second.
    concurrently(attempt, filter(kind.expresses, row.refused), kind.concurrency)
    if problems:
        raise Failure("\n".join(problems))
    expect("jobs of refused requests", job_ids(lab, ("refused",)), [])


@pytest.mark.parametrize("kind", FRONT_ENDS)
def test_admins_are_exempt_from_a_policy(lab: Lab, default: Caller, kind: type[FrontEnd]) -> None:
    front_end = kind(Caller(lab, "default", "admin"))
    for workload in filter(kind.expresses, restricted_workloads(f"admin-{kind.__name__.lower()}")):
        submit(front_end, workload)


def test_no_policy_restricts_nothing(team: Caller, images: None) -> None:
    for workload in filter(Jobs.expresses, restricted_workloads("team")):
        submit(Jobs(team), workload)


def test_wider_routes_get_no_requests_of_others(lab: Lab, team: Caller) -> None:
    """A wildcard stands for one label and `*` owns no names, so these routes do not conflict."""

    def site(text: str) -> str:
        return f"echo -n {text} >/tmp/page; exec httpd -f -h /tmp"

    def page(host: str) -> str:
        return request(lab.first.address, "GET", "/page", None, {"Host": host}).text

    lab.start("other/mail", "--route=*.mail.test:80", script=site("other"))
    job = {"name": "allowed-wide", "image": IMAGE, "command": ["sh", "-c", site("team")]}
    job |= {"stop_timeout": 0, "route": ["*/page:80", "*.www.mail.test:80"]}
    expect_success("the wider routes", team.api("POST /v1/jobs", job))
    eventually("an unowned host", lambda: page("unowned.test"), "team")
    eventually("another namespace's host", lambda: page("www.mail.test"), "other")
    assert "team" not in (page("www.blog.test"), page("guarded.test"))

    lab.start("other/allowed-path", "--route=partial.example/api:80")
    wait_until("the later host to be closed", lambda: page("partial.example") != "team")
    lab.cli("stop", "other/mail")
    wait_until("the route to end", lambda: page("www.mail.test") != "other")
    assert page("www.mail.test") != "team"
    lab.cli("rm", "other/mail")
    eventually("the host of a removed job", lambda: page("www.mail.test"), "team")


def test_connecting_a_running_container(team: Caller) -> None:
    expect_success("the container", Docker(team).submit("allowed", Workload()))
    expect_success("the control", team.docker("network", "connect", "own", "allowed"))
    team.docker("network", "connect", "guarded", "allowed").expect("connecting", 403)


STORAGE_CLASS = manifest("StorageClass", "fast", provisioner="any")
# The collection, an object, and whether a deployer without a namespace may write it.
CLUSTER_OBJECTS = {
    "volume": ("/api/v1/persistentvolumes", persistent_volume("nas", EXPORT), False),
    "ingress_class": ("/apis/networking.k8s.io/v1/ingressclasses", ingress_class("edge"), True),
    "storage_class": ("/apis/storage.k8s.io/v1/storageclasses", STORAGE_CLASS, True),
}


@pytest.mark.parametrize("name", CLUSTER_OBJECTS)
def test_objects_without_a_namespace(lab: Lab, name: str) -> None:
    collection, body, for_deployers = CLUSTER_OBJECTS[name]
    *refused, allowed = [lab.team, lab.token, *([] if for_deployers else [lab.admin_token])]
    path = f"{collection}/{body['metadata']['name']}"
    for token in refused:
        reply = lab.api(token, "POST /v1/apply", {"file": json.dumps(body)})
        [item] = [json.loads(reply.text)] if reply.status == 403 else reply.json()["items"]
        expect("the error of /v1/apply", item["error"]["code"], "forbidden")
    send = lab.kubectl(allowed, "team").request
    changed = body | {"metadata": body["metadata"] | {"labels": {}}}
    for call in [("POST", collection, body), ("PUT", path, changed), ("DELETE", path)]:
        for token in refused:
            send(*call, token=token).expect(call[0], 403)
        expect_success(f"the control of {call[0]}", send(*call))


def test_default_storage_class(lab: Lab, team: Caller) -> None:
    annotate = ["annotate", "--overwrite", "storageclass/replicated"]
    team.kubectl(*annotate, f"{DEFAULT_CLASS}=true").expect("a limited token's change", 403)
    deployer = lab.kubectl(lab.token, "team")
    deployer(*annotate, f"{DEFAULT_CLASS}=true")
    lab.cleanup.callback(deployer, *annotate, f"{DEFAULT_CLASS}=false")
    path = "/api/v1/namespaces/team/persistentvolumeclaims?dryRun=All"
    reply = deployer.request("POST", path, claim("new"), team.token).expect("the team's claim", 201)
    expect("its class", json.loads(reply.text)["spec"]["storageClassName"], "replicated")


def test_limited_token_binds_only_a_reserved_volume(lab: Lab, team: Caller) -> None:
    admin = lab.kubectl(lab.admin_token, "team")

    def volume(name: str, **spec: object) -> Json:
        return persistent_volume(name, EXPORT | {"path": f"/{name}", "readOnly": True}, **spec)

    admin.apply(
        volume("free"),
        volume("ours", claimRef={"namespace": "team", "name": "ours"}),
        volume("theirs", claimRef={"namespace": "other", "name": "theirs"}),
    )
    claims = [share_claim(name, volumeName=name) for name in ("free", "later", "ours", "theirs")]
    claims.append(share_claim("selecting", selector={"matchLabels": {"app": "free"}}))
    expect_success("the claims", team.create(*claims))
    # An admin's write must not lend its rights to a claim that waits.
    admin.apply(volume("later"))
    listed = json.loads(admin("get", "-f-", "-ojson", stdin=as_list(*claims)))["items"]
    bound = [item["metadata"]["name"] for item in listed if item["status"]["phase"] == "Bound"]
    expect("bound claims", bound, ["ours"])

    submit(Kubernetes(team), Workload(volume="ours"))
    # The reserved volume is read-only, and these mounts are not.
    for path in ("/free", "/theirs", "/ours"):
        team.create(nfs_pod("refused", "true", EXPORT | {"path": path})).expect(path, 403)


def test_external_name_is_no_ingress_backend(lab: Lab, team: Caller) -> None:
    """The proxy would otherwise publish any address that a node can reach."""

    def status(host: str) -> int:
        return request(lab.first.address, "GET", "/group", None, {"Host": host}).status

    spec = {"selector": {"app": "allowed-site"}, "ports": [{"port": 80}]}
    alias = {"type": "ExternalName", "externalName": "direct.team.svc.cluster.local"}
    reply = team.create(
        pod("allowed-site", "exec httpd -f -h /etc", terminationGracePeriodSeconds=0),
        manifest("Service", "direct", spec=spec),
        manifest("Service", "alias", spec=alias | {"ports": spec["ports"]}),
        ingress("both", {"direct.test": "direct", "alias.test": "alias"}),
    )
    expect_success("the objects", reply)
    eventually("the control", lambda: status("direct.test"), 200)
    assert status("alias.test") in (404, 503)
