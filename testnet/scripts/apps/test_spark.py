"""Unmodified spark-submit on three nodes, through Starling's Kubernetes API."""

import json

import pytest

from ..cluster import Cluster, Setup
from ..common import apt_install, expect, run, wait_until
from ..frameworks.install import PYTHON, install_clients
from ..frameworks.wire import bearer, request
from ..kubernetes.install import install_kubectl
from ..kubernetes.kubectl import EXAMPLES, LISTEN, eventually
from ..network.lab import background
from .spark_cluster import TIMEOUT, Submitter
from .spark_image import IMAGE, install_spark, spark_archive

PI = "examples/src/main/python/pi.py"
PI_LINE = "Pi is roughly "
INSTANCES = "spark.executor.instances"
NODES = ["n1", "n2", "n3"]
MESOS_PORT = 5050
MARATHON_PORT = 8080
DISK_BYTES = 8 << 30


pytestmark = pytest.mark.on_request("spark")


def install() -> None:
    apt_install("openjdk-17-jre-headless")
    spark_archive()
    install_kubectl()
    install_clients()


def prepare(cluster: Cluster) -> None:
    hosts, scratch = cluster.hosts, cluster.scratch
    # Java resolves the name of its host.
    entries = "".join(f"{host.address} {host.name}\n" for host in hosts)
    (scratch / "hosts").write_text(f"127.0.0.1 localhost\n{entries}")
    run(*hosts[0].prefix, "mount", "--bind", scratch / "hosts", "/etc/hosts")
    for host in hosts:
        # Keeps the transfer and unpacking of 800 MiB out of the tests' time limits.
        host.cli("image", "load", "-i", spark_archive(), timeout=600)
        here = f"--constraint=node.hostname=={host.name}"
        host.cli("run", "--rm", here, IMAGE, "true", timeout=600)


@pytest.fixture
def cluster_setup() -> Setup:
    listeners = [
        f"--mesos-listen=0.0.0.0:{MESOS_PORT}",
        f"--marathon-listen=0.0.0.0:{MARATHON_PORT}",
    ]
    return Setup(
        flags=[LISTEN, *listeners],
        disk_bytes=DISK_BYTES,
        install=install,
        prepare=prepare,
        reset=Cluster.recover,
    )


@pytest.fixture
def submitter(cluster: Cluster) -> Submitter:
    return Submitter(
        cluster.hosts, cluster.scratch, install_spark(), install_kubectl(), install_clients()
    )


def test_client_mode(submitter: Submitter) -> None:
    with submitter.submit("client", {INSTANCES: 3}, submitter.home / PI, "12") as spark:
        expect("nodes of the executors", submitter.wait_for_nodes("client", 3), NODES)
        spark.wait()
        _expect_pi(spark.log.read_text())
    submitter.expect_nothing_left("client")


def test_cluster_mode(submitter: Submitter) -> None:
    kubectl = submitter.kubectl("cluster")
    arguments = ["--deploy-mode", "cluster", f"local:///opt/spark/{PI}", "12"]
    kubectl("create", "serviceaccount", "spark")
    kubectl(
        "create", "rolebinding", "spark", "--clusterrole=edit", "--serviceaccount=cluster:spark"
    )
    settings = {INSTANCES: 3, "spark.kubernetes.authenticate.driver.serviceAccountName": "spark"}
    with submitter.submit("cluster", settings, *arguments) as spark:
        expect("nodes", sorted(set(submitter.wait_for_nodes("cluster", 4))), NODES)
        spark.wait()
        _expect_pi(kubectl("logs", "-l", "spark-role=driver", "--tail=-1"))
    eventually("the executors to be deleted", lambda: len(kubectl.names("pods")), 1)
    expect("the driver", [it["STATUS"] for it in kubectl.table("pods")], ["Completed"])
    # The driver's pod owns its Service and ConfigMap.
    kubectl("delete", "pods", "-l", "spark-role=driver")
    submitter.expect_nothing_left("cluster")


def test_dynamic_allocation(submitter: Submitter) -> None:
    settings = {
        "spark.dynamicAllocation.enabled": "true",
        "spark.dynamicAllocation.maxExecutors": 3,
        "spark.dynamicAllocation.executorIdleTimeout": "5s",
        "spark.dynamicAllocation.shuffleTracking.timeout": "5s",
    }
    with submitter.submit("dynamic", settings) as spark:
        wait_until("the driver", lambda: spark.monitor("executors"), TIMEOUT, interval=1)
        expect("tasks of an idle application", submitter.tasks("dynamic"), [])
        spark.start_shuffle(24, 1)
        expect("nodes under load", submitter.wait_for_nodes("dynamic", 3), NODES)
        spark.expect_sums()
        eventually("idle executors to stop", lambda: submitter.nodes("dynamic"), [])
        expect("exit code of the driver, which still runs", spark.process.poll(), None)
        spark.wait()
    submitter.expect_nothing_left("dynamic")


def test_shuffle(submitter: Submitter) -> None:
    with submitter.submit("shuffle", {INSTANCES: 3}) as spark:
        spark.start_shuffle(6, 1)
        spark.expect_sums()
        expect("nodes of the executors", submitter.nodes("shuffle"), NODES)

        def remote_bytes() -> int:
            return sum(it["shuffleRemoteBytesRead"] for it in spark.monitor("stages"))

        wait_until("Spark to report remote fetches", remote_bytes, timeout=10)
        expect("failed tasks", sum(it["numFailedTasks"] for it in spark.monitor("stages")), 0)
        spark.wait()
    submitter.expect_nothing_left("shuffle")


def test_three_frameworks(submitter: Submitter) -> None:
    """Spark, a Mesos framework and a Marathon app each ask for more than their quota."""
    host = submitter.hosts[0]
    # CPUs of the quota, and the tasks that fit into it.
    limits = {"spark": (2, 2), "mesos": (3, 3), "marathon": (1, 2)}
    tokens = {}
    for namespace, (cpus, _) in limits.items():
        host.cli("quota", "set", namespace, "--cpus", str(cpus))
        create = ["token", "create", "-q", "--role", "deployer", "--namespace", namespace]
        tokens[namespace] = host.cli(*create).stdout.strip()
    samples: list[dict[str, int]] = []

    def sample() -> dict[str, int]:
        running = [it["task"] for it in host.listed("tasks") if it["state"] == "running"]
        samples.append({name: sum(it.startswith(f"{name}/") for it in running) for name in limits})
        return samples[-1]

    marathon, headers = f"{host.address}:{MARATHON_PORT}", bearer(tokens["marathon"])
    app = json.loads((EXAMPLES / "marathon-app.json").read_text()) | {"instances": 3}
    request(marathon, "POST", "/v2/apps", app, headers).expect("the new app", 201)
    settings = {
        INSTANCES: 3,
        "spark.kubernetes.executor.request.cores": 1,
        "spark.scheduler.minRegisteredResourcesRatio": 0.6,
    }
    variables = [f"STARLING_TOKEN={tokens['mesos']}", f"PYTHONPATH={submitter.mesos.python_path}"]
    framework = [str(EXAMPLES / "pi_framework.py"), f"{host.address}:{MESOS_PORT}"]
    command = ["env", *variables, PYTHON, "-u", *framework, "--slices=18", "--delay=3"]
    log = submitter.scratch / "mesos.log"
    with submitter.submit("spark", settings) as spark:
        wait_until("two executors", lambda: sample() and spark.executors()[1:], TIMEOUT, 1)
        spark.start_shuffle(12, 2)
        with background(*command, log=log) as mesos:
            wait_until("the framework", lambda: sample() and mesos.poll() is not None, TIMEOUT, 0.5)
        expect("result of the framework", log.read_text().splitlines()[-1][:13], "pi = 3.141592")
        spark.expect_sums()
        tasks = request(marathon, "GET", "/v2/tasks", None, headers).json()["tasks"]
        for task in tasks:
            request(f"{task['host']}:{task['ports'][0]}", "GET", "/").expect("the app's page", 200)
        expect("tasks of the app", len(tasks), 2)
        spark.wait()
    full = {name: tasks for name, (_, tasks) in limits.items()}
    expect("most tasks at once", {name: max(it[name] for it in samples) for name in limits}, full)
    expect("all three filled their quotas at the same time", full in samples, True)
    request(marathon, "DELETE", f"/v2/apps{app['id']}?force=true", None, headers).json()
    eventually("all tasks to stop", sample, dict.fromkeys(limits, 0))
    submitter.expect_nothing_left("spark")


def test_node_loss(submitter: Submitter) -> None:
    """An executor's node loses power while it runs a map task and holds the output of others."""
    with submitter.submit("loss", {INSTANCES: 2}) as spark:
        nodes = submitter.wait_for_nodes("loss", 2)
        victim = next(host for host in submitter.hosts[1:] if host.name in nodes)
        spark.start_shuffle(30, 2)

        def all_have_output() -> bool:
            return [it["completedTasks"] > 0 for it in spark.executors()] == [True, True]

        wait_until("map output on both executors", all_have_output, TIMEOUT, interval=0.5)
        victim.power_off()
        others = [name for name in NODES if name != victim.name]
        eventually("a replacement", lambda: submitter.nodes("loss"), others)
        spark.expect_sums()
        expect(
            "Spark lost tasks",
            sum(it["numFailedTasks"] for it in spark.monitor("stages")) > 0,
            True,
        )
        spark.wait()
    victim.boot()
    submitter.expect_nothing_left("loss")

    def left() -> list[str]:
        return [it["task"] for it in victim.items("ps") if it["task"].startswith("loss/")]

    eventually("the tasks on the returned node", left, [])


def _expect_pi(log: str) -> None:
    values = [float(it.removeprefix(PI_LINE)) for it in log.splitlines() if it.startswith(PI_LINE)]
    # Twelve standard deviations of an estimate from 1.2 million points.
    expect(f"{values} is one estimate of pi", [abs(it - 3.1416) < 0.02 for it in values], [True])
