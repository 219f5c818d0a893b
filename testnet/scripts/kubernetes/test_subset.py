"""What only Starling's listener provides: native objects, Services, tokens and refusals."""

import json
from dataclasses import replace
from functools import partial

import pytest

from ..common import expect, run, wait_until
from ..network.floating import ADDRESS
from .kubectl import (
    HOSTNAME,
    IDLE,
    READY,
    SERVE,
    TIMEOUT,
    WEB,
    as_list,
    claim,
    eventually,
    is_ready,
    manifest,
    nodes_of,
    pod,
    template,
    workload,
    write_kubeconfig,
)
from .target import Target


@pytest.mark.breadth
def test_previous_log(target: Target) -> None:
    kubectl = target.kubectl
    script = f"test -e /tmp/once && {{ echo second; {IDLE}; }}; touch /tmp/once; echo first; exit 1"
    volume = {"volumeMounts": [{"name": "state", "mountPath": "/tmp"}]}
    volumes = [{"name": "state", "emptyDir": {}}]
    kubectl.apply(pod("again", script, volume, restartPolicy="Always", volumes=volumes))
    eventually("the second start", lambda: kubectl("logs", "again"), "second\n")
    expect("previous log", kubectl("logs", "--previous", "again"), "first\n")


@pytest.mark.breadth
def test_cron_job(target: Target) -> None:
    kubectl = target.kubectl
    job = {"spec": {"template": template("tick", "echo tick", restartPolicy="Never")}}
    spec = {"schedule": "* * * * *", "concurrencyPolicy": "Forbid", "jobTemplate": job}
    kubectl.apply(
        manifest("CronJob", "tick", spec=spec),
        manifest("CronJob", "paused", spec=spec | {"suspend": True}),
    )
    expect("cron jobs", [it["NAME"] for it in kubectl.table("cronjobs")], ["paused", "tick"])
    runs = wait_until("the next minute", lambda: kubectl.read("jobs")["items"], 60 + TIMEOUT, 2)
    name = runs[0]["metadata"]["name"]
    kubectl.wait("condition=Complete", f"job/{name}")
    expect("log", kubectl("logs", f"job/{name}"), "tick\n")
    owners = [it["metadata"]["ownerReferences"][0]["name"] for it in kubectl.get("jobs")["items"]]
    expect("owners of the runs", owners, ["tick"])
    expect("has run", "lastScheduleTime" in kubectl.get("cronjob", "tick")["status"], True)


@pytest.mark.breadth
def test_daemon_set(target: Target) -> None:
    kubectl = target.kubectl
    names = [host.name for host in target.hosts]
    expect(
        "nodes",
        {it["NAME"]: it["STATUS"] for it in kubectl.table("nodes")},
        dict.fromkeys(names, "Ready"),
    )
    variable = {"name": "NODE", "valueFrom": {"fieldRef": {"fieldPath": "spec.nodeName"}}}
    kubectl.apply(
        workload("DaemonSet", template("each", f"echo $NODE; {IDLE}", {"env": [variable]}))
    )
    kubectl.rollout("daemonset/each")
    expect("nodes of the pods", nodes_of(kubectl.ready_pods("each", 3)), names)
    eventually("logs", lambda: sorted(kubectl("logs", "-l", "app=each").split()), names)
    expect("ready pods", [it["READY"] for it in kubectl.table("ds")], ["3"])


@pytest.mark.breadth
def test_node_selectors(target: Target) -> None:
    kubectl, (first, _, last) = target.kubectl, target.hosts
    kubectl.apply(
        pod("pinned", IDLE, nodeSelector={HOSTNAME: "n2", "kubernetes.io/os": "linux"}),
        pod("labelled", IDLE, nodeSelector={"disk": "ssd"}),
        pod("huge", IDLE, {"resources": {"requests": {"cpu": "100"}}}),
    )
    expect("node of the pinned pod", nodes_of(kubectl.ready_pods("pinned", 1)), ["n2"])
    phases = {it["NAME"]: it["STATUS"] for it in kubectl.table("pods")}
    expect("phases", phases, {"pinned": "Running", "labelled": "Pending", "huge": "Pending"})
    first.cli("node", "label", last.name, "disk=ssd")
    expect("node of the labelled pod", nodes_of(kubectl.ready_pods("labelled", 1)), [last.name])
    expect("nodes with the label", kubectl.names("nodes", "-l", "disk=ssd"), [last.name])
    expect("nodes of the tasks", target.nodes(), ["n2", last.name])


def test_volume_claim(target: Target) -> None:
    kubectl = target.kubectl
    kubectl.apply(claim("data"))
    mount = {"volumeMounts": [{"name": "data", "mountPath": "/data"}]}
    volumes = [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]
    writer = "echo kept >/data/file"
    kubectl.output("writer", writer, mount, volumes=volumes, nodeSelector={HOSTNAME: "n3"})
    kubectl("delete", "pod", "writer")
    expect("file", kubectl.output("reader", "cat /data/file", mount, volumes=volumes), "kept\n")
    expect("node of the reader", nodes_of([kubectl.get("pod", "reader")]), ["n3"])
    expect("claims", [it["STATUS"] for it in kubectl.table("pvc")], ["Bound"])

    def native() -> list[str]:
        listed = target.hosts[0].listed("volumes")
        return [it["name"] for it in listed if it["namespace"] == kubectl.namespace]

    expect("native volumes", native(), ["data"])
    kubectl("delete", "pod/reader", "pvc/data")
    eventually("the volume to be removed", native, [])


@pytest.mark.breadth
def test_services(target: Target) -> None:
    kubectl = target.kubectl
    ports = [{"port": 80, "targetPort": 8080}]
    kubectl.apply(
        manifest("Service", "front", spec={"selector": {"app": "web"}, "ports": ports}),
        workload("Deployment", template("web", SERVE, READY), replicas=2),
        manifest("Service", "each", spec={"selector": {"app": "web"}, "clusterIP": "None"}),
    )
    pods = kubectl.ready_pods("web", 2)
    kubectl.apply(pod("client", IDLE))
    kubectl.wait("condition=Ready", "pod/client")

    def words(script: str) -> set[str]:
        return set(kubectl("exec", "client", "--", "sh", "-ec", script).split())

    names = {it["metadata"]["name"] for it in pods}
    repeated = "for i in $(seq 30); do wget -qO- http://front/; done"
    eventually("both pods to answer", partial(words, repeated), names)
    domain = f"{kubectl.namespace}.svc.cluster.local"
    address = kubectl.get("service", "front")["spec"]["clusterIP"]
    for name in (
        f"front.{kubectl.namespace}",
        f"front.{kubectl.namespace}.svc",
        f"front.{domain}",
        address,
    ):
        expect(f"a pod answers at {name}", len(words(f"wget -qO- http://{name}/") & names), 1)
    addresses = {it["status"]["podIP"] for it in pods}
    described = kubectl("describe", "service", "front")
    expect("endpoints", [f"{it}:8080" in described for it in addresses], [True, True])
    answer = words(f"nslookup -type=a each.{domain}")
    expect("addresses of the headless service", answer & addresses, addresses)

    kubectl("patch", "service", "front", "-p", '{"spec": {"selector": {"app": "other"}}}')
    attempt = "timeout 2 wget -qO- http://front/ || echo refused"
    eventually("the service to select no pod", partial(words, attempt), {"refused"})
    after = [it["metadata"]["uid"] for it in kubectl.ready_pods("web", 2)]
    expect("pods after the service changed", after, [it["metadata"]["uid"] for it in pods])


@pytest.mark.breadth
def test_ingress(target: Target) -> None:
    kubectl = target.kubectl
    ports = [{"name": "http", "port": 80, "targetPort": 8080}]
    backend = {"service": {"name": "site", "port": {"name": "http"}}}
    other = {"service": {"name": "other", "port": {"number": 80}}}
    paths = [{"path": "/", "pathType": "Prefix", "backend": backend}]
    kubectl.apply(
        workload("Deployment", template("site", SERVE, READY)),
        manifest("Service", "site", spec={"selector": {"app": "site"}, "ports": ports}),
        manifest(
            "Ingress", "site", spec={"rules": [{"host": "site.test", "http": {"paths": paths}}]}
        ),
    )
    name = kubectl.ready_pods("site", 1)[0]["metadata"]["name"]

    def pages() -> list[str]:
        curl = ["curl", "-fs", "--max-time", "5", "-H", "Host: site.test"]
        return [run(*curl, it.address, check=False).stdout.strip() for it in target.hosts]

    eventually("every node to serve the page", pages, [name] * 3)
    expect("hosts", [it["HOSTS"] for it in kubectl.table("ingress")], ["site.test"])
    rules = [{"host": "site.test", "http": {"paths": [{**paths[0], "backend": other}]}}]
    taken = json.dumps(manifest("Ingress", "second", spec={"rules": rules}))
    expect("a taken route", kubectl.run("create", "-f-", stdin=taken, check=False).returncode, 1)
    spec = {"type": "NodePort", "selector": {"app": "site"}}
    for service, code in (("first", 0), ("second", 1)):
        wanted = spec | {"ports": [{"port": 80, "nodePort": 30999}]}
        text = json.dumps(manifest("Service", service, spec=wanted))
        result = kubectl.run("create", "-f-", stdin=text, check=False)
        expect(f"the {service} Service with one node port", result.returncode, code)
    kubectl("delete", "ingress", "site")
    eventually("the route to be removed", pages, [""] * 3)


@pytest.mark.breadth
def test_load_balancer_address(target: Target) -> None:
    kubectl, host, address = target.kubectl, target.hosts[0], ADDRESS
    spec = {"type": "LoadBalancer", "selector": {"app": "public"}, "ports": [{"port": 8080}]}
    server = pod("public", SERVE, READY)
    server["metadata"]["labels"] = {"app": "public"}
    kubectl.apply(server, manifest("Service", "public", spec=spec))
    host.cli("network", "address", "add", address)
    kubectl.wait("jsonpath={.status.loadBalancer.ingress[0].ip}=" + address, "service/public")
    expect("column", [it["EXTERNAL-IP"] for it in kubectl.table("services")], [address])
    get = partial(run, "curl", "-fsSm5", f"http://{address}:8080/")
    expect("page", wait_until("the pod", get, TIMEOUT).stdout, "public\n")
    host.cli("network", "address", "rm", address)
    kubectl("delete", "service", "public")


@pytest.mark.breadth
def test_refusals(target: Target) -> None:
    kubectl = target.kubectl
    base = f"/api/v1/namespaces/{kubectl.namespace}"
    iscsi = [{"name": "share", "iscsi": {"targetPortal": "san.test", "iqn": "iqn.test", "lun": 0}}]
    mount = {"volumeMounts": [{"name": "share", "mountPath": "/share"}]}
    for field, refused in {
        "iscsi": pod("refused", IDLE, mount, volumes=iscsi),
        "runtimeClassName": pod("refused", IDLE, runtimeClassName="gvisor"),
        "memory": pod("refused", IDLE, {"resources": {"limits": {"memory": "much"}}}),
        "name": pod("Not_A_Name", IDLE),
    }.items():
        status = kubectl.status("POST", f"{base}/pods", refused)
        actual = (status["code"] in (400, 422), field in status["message"])
        expect(f"refusal of {field}: {status}", actual, (True, True))
    expect("pods", kubectl.names("pods"), [])

    for resource, group in {
        "leases": f"coordination.k8s.io/v1/namespaces/{kubectl.namespace}",
        "customresourcedefinitions": "apiextensions.k8s.io/v1",
    }.items():
        status = kubectl.status("POST", f"/apis/{group}/{resource}", {})
        expect(
            f"refusal of {resource}", (status["code"], resource in status["message"]), (404, True)
        )

    taken = manifest("ConfigMap", "taken")
    kubectl.apply(taken)
    for method, path, body, reason in (
        ("POST", "configmaps", taken, "AlreadyExists"),
        ("GET", "pods/absent", None, "NotFound"),
        ("GET", "pods?labelSelector=a+in+(", None, "BadRequest"),
        ("POST", "pods", taken, "BadRequest"),
    ):
        expect(f"{method} {path}", kubectl.status(method, f"{base}/{path}", body)["reason"], reason)


def test_tokens(target: Target) -> None:
    kubectl = target.kubectl
    space = kubectl.namespace
    base = f"/api/v1/namespaces/{space}"
    deployer, viewer = (target.client(role, limited=True) for role in ("deployer", "viewer"))
    context = json.loads(deployer("config", "view", "-o", "json"))["contexts"][0]["context"]
    expect("namespace of the context", context["namespace"], space)
    deployer.apply(manifest("Secret", "key", stringData={"a": "hidden"}), pod("idle", IDLE))
    viewer.wait("condition=Ready", "pod/idle")
    shown = viewer.request("GET", f"{base}/secrets").text
    expect("a viewer sees the value", ["hidden" in shown, "aGlkZGVu" in shown], [False, False])
    for token in ("", "wrong"):
        expect(
            f"code for {token!r}", kubectl.status("GET", f"{base}/pods", None, token)["code"], 401
        )

    volumes = [{"name": "host", "hostPath": {"path": str(target.scratch)}}]
    mount = {"volumeMounts": [{"name": "host", "mountPath": "/host"}]}
    for who, method, path, body in (
        (deployer, "GET", "/api/v1/namespaces/default/pods", None),
        (deployer, "POST", "/api/v1/namespaces/default/pods", pod("other", IDLE)),
        (deployer, "POST", f"{base}/pods", pod("host", IDLE, mount, volumes=volumes)),
        (viewer, "DELETE", f"{base}/pods/idle", None),
        (viewer, "POST", f"{base}/pods", pod("other", IDLE)),
    ):
        what = f"{method} {path} by a {who.config.name}"
        expect(what, who.status(method, path, body)["code"], 403)
    expect("exec by a viewer", viewer.run("exec", "idle", "--", "true", check=False).returncode, 1)
    absent = deployer.run("exec", "idle", "--", "absent-program", check=False)
    expect("a missing program", (absent.returncode, "absent-program" in absent.stderr), (1, True))
    expect("exec by a deployer", deployer("exec", "idle", "--", "echo", "in"), "in\n")


def test_quota(target: Target) -> None:
    kubectl = target.kubectl
    target.hosts[0].cli("quota", "set", kubectl.namespace, "--cpus", "1")
    resources = {"resources": {"requests": {"cpu": "600m"}}}
    kubectl.apply(pod("first", IDLE, resources))
    kubectl.wait("condition=Ready", "pod/first")
    kubectl.apply(pod("second", IDLE, resources))
    kubectl.output("small", "sleep 1")
    expect("phase over the quota", kubectl.get("pod", "second")["status"]["phase"], "Pending")
    kubectl("delete", "pod", "first")
    kubectl.wait("condition=Ready", "pod/second")


@pytest.mark.breadth
def test_deploy(target: Target) -> None:
    kubectl, host = target.kubectl, target.hosts[1]
    file = target.scratch / WEB.name
    named = "\nmetadata:\n"
    file.write_text(WEB.read_text().replace(named, f"{named}  namespace: {kubectl.namespace}\n"))
    host.cli("plan", file)
    expect("objects after `plan`", kubectl.names("deploy,cm,secret,svc"), [])
    host.cli("deploy", file)
    pods = kubectl.ready_pods("web", 2)
    eventually(
        "the page", partial(kubectl, "exec", "deploy/web", "--", "wget", "-qO-", "web"), "hello\n"
    )
    report = map(json.loads, host.cli("deploy", "--json", file).stdout.splitlines())
    expect("second deployment", [it["done"] for it in report], ["unchanged"] * 4)
    kubectl("apply", "-f", file)
    after = [it["metadata"]["uid"] for it in kubectl.ready_pods("web", 2)]
    expect("pods after the same manifests", after, [it["metadata"]["uid"] for it in pods])

    file.write_text(as_list(pod("refused", IDLE, runtimeClassName="gvisor")))
    result = host.cli("deploy", file, check=False)
    expect("refusal", (result.returncode != 0, "runtimeClassName" in result.stderr), (True, True))


@pytest.mark.destroys_cluster
def test_healing(target: Target) -> None:
    """The node that accepted the objects loses power."""
    survivor, _, victim = target.hosts
    config = write_kubeconfig(victim, target.scratch / "victim", "--role", "deployer")
    kubectl = target.kubectl
    replace(kubectl, config=config).apply(
        workload("Deployment", template("web", SERVE, READY), replicas=6),
        manifest("Service", "web", spec={"selector": {"app": "web"}, "ports": [{"port": 8080}]}),
    )
    expect("the node has pods", victim.name in nodes_of(kubectl.ready_pods("web", 6)), True)
    victim.power_off()

    def healed() -> set[str]:
        pods = [it for it in kubectl.read("pods")["items"] if is_ready(it)]
        expect("ready pods", len(pods), 6)
        expect("a ready pod is on the lost node", victim.name in nodes_of(pods), False)
        return {it["metadata"]["name"] for it in pods}

    names = wait_until("the pods to be replaced", healed, TIMEOUT)
    states = {it["NAME"]: it["STATUS"] for it in kubectl.table("nodes")}
    expect("nodes", (states[survivor.name], states[victim.name]), ("Ready", "NotReady"))
    script = "for i in $(seq 80); do timeout 2 wget -qO- http://web:8080/; done"
    fetch = partial(kubectl, "exec", min(names), "--", "sh", "-ec", script)
    eventually("all pods to answer", lambda: set(fetch().split()), names)
