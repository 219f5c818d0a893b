"""Compare pods with native replicas, and measure Helm and memory. Use a release build.

Each start is timed from the client's command until all 50 containers run on three nodes, as that
client's own API reports it. A Deployment is compared with one service, and 50 separate pods with
50 services in one job file. The candidates take turns, and each figure is the median of its rounds.

It also times `helm install --wait` of the `helm create` chart on one node. Given a folder of
manifests, it applies them to a cordoned node and to kube-apiserver, and compares resident memory.
"""

import json
import os
import statistics
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path

from .cluster import Cluster, Setup, start_cluster
from .common import (
    Agent,
    Failure,
    Report,
    apt_install,
    argument_parser,
    enter_private_namespaces,
    image_archive,
    image_name,
    run,
    run_main,
    scratch_dir,
    wait_until,
)
from .common.hosts import HOST_PACKAGES, Host, host_cluster
from .kubernetes import apiserver
from .kubernetes.clients.corpus import Corpus
from .kubernetes.clients.helm import DEFAULT_IMAGE, Helm
from .kubernetes.install import HELM_VERSIONS, install_control_plane, install_helm, install_kubectl
from .kubernetes.kubectl import (
    IDLE,
    IMAGE,
    LISTEN,
    Kubectl,
    pod,
    template,
    workload,
    write_kubeconfig,
)
from .network.lab import background, own_resolv_conf

COUNT = 50
TIMEOUT = 300
IDLE_SECONDS = 15
SETTLE_SECONDS = 5

MAX_TIME_RATIO = 1.5
MAX_IDLE_MIB = 5
MAX_HELM_SECONDS = 3
MAX_MEMORY_RATIO = 0.2

ONE_NODE = Setup(flags=[LISTEN], hosts=[Host])


def main() -> int:
    parser = argument_parser("bench kubernetes", __doc__)
    parser.add_argument("--rounds", type=int, default=3, help="number of rounds (default: 3)")
    parser.add_argument("corpus", nargs="?", type=Path, help="a folder of NAMESPACE.yaml files")
    args = parser.parse_args()
    apt_install(*HOST_PACKAGES, "procps")
    client, archive = install_kubectl(), image_archive("busybox")
    image_archive("nginx")
    for major in HELM_VERSIONS:
        install_helm(major)
    if args.corpus:
        apt_install("openssl")
        install_control_plane()
    enter_private_namespaces()

    report = Report()
    measure_helm(report, args.starling, args.rounds)
    if args.corpus:
        measure_corpus(report, args.starling, args.corpus)
    else:
        report.skip("memory with a corpus", "no folder was given")
    with scratch_dir() as scratch, own_resolv_conf(scratch):
        memory = medians(
            "MiB idle",
            args.rounds,
            {
                "no listener": partial(idle_mib, args.starling, scratch, []),
                "listener": partial(idle_mib, args.starling, scratch, [LISTEN]),
            },
        )
        with host_cluster(args.starling, 3, scratch, flags=[LISTEN]) as hosts:
            host = hosts[0]
            host.cli("image", "load", "-i", archive)
            host.cli("image", "tag", image_name("busybox"), IMAGE)
            kubectl = Kubectl(client, write_kubeconfig(host, scratch / "kubeconfig"))
            deployment = workload("Deployment", template("bench", IDLE), replicas=COUNT)
            bare = [pod(f"bench-{number}", IDLE) for number in range(COUNT)]
            # Distributes the image, starts the network and fills kubectl's cache.
            start_pods(host, kubectl, [deployment])
            times = medians(
                "s",
                args.rounds,
                {
                    "native replicas": partial(start_natively, host, 1),
                    "Deployment": partial(start_pods, host, kubectl, [deployment]),
                    "separate jobs": partial(start_natively, host, COUNT),
                    "separate pods": partial(start_pods, host, kubectl, bare),
                },
            )

    for name, native in (("Deployment", "native replicas"), ("separate pods", "separate jobs")):
        ratio = times[name] / times[native]
        with report.test(f"{name} against {native}: {ratio:.2f}"):
            if ratio > MAX_TIME_RATIO:
                raise Failure(f"the target is at most {MAX_TIME_RATIO}")
    idle = memory["listener"] - memory["no listener"]
    with report.test(f"the idle listener needs {idle:.1f} MiB"):
        if idle > MAX_IDLE_MIB:
            raise Failure(f"the target is at most {MAX_IDLE_MIB} MiB")
    return report.finish()


def medians(
    unit: str, count: int, candidates: Mapping[str, Callable[[], float]]
) -> dict[str, float]:
    rounds = [{name: measure() for name, measure in candidates.items()} for _ in range(count)]
    result = {name: statistics.median(it[name] for it in rounds) for name in candidates}
    for name, median in result.items():
        each = ", ".join(f"{it[name]:.2f}" for it in rounds)
        print(f"{name:16}{median:8.2f} {unit} ({each})", flush=True)
    return result


def idle_mib(binary: Path, scratch: Path, flags: Sequence[str]) -> float:
    """Return the resident memory of a new agent."""
    with Agent(binary, scratch / f"idle-{time.monotonic_ns()}", flags=flags) as agent:
        pid = agent.json("status")["pid"]
        time.sleep(SETTLE_SECONDS)
        return resident_mib(Path(f"/proc/{pid}"))


def resident_mib(process: Path, field: str = "Rss") -> float:
    lines = (process / "smaps_rollup").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith(f"{field}:")) / 1024


def measure_helm(report: Report, binary: Path, rounds: int) -> None:
    with start_cluster(binary, ONE_NODE) as cluster:
        cluster.first.cli("image", "tag", cluster.first.load("nginx"), DEFAULT_IMAGE)
        # Unpacks the image and starts the network.
        install_chart(cluster, min(HELM_VERSIONS))
        clients = {
            f"Helm {major}": partial(install_chart, cluster, major) for major in HELM_VERSIONS
        }
        times = medians("s", rounds, clients)
    for name, seconds in times.items():
        with report.test(f"{name} installs the default chart in {seconds:.2f} s"):
            if seconds >= MAX_HELM_SECONDS:
                raise Failure(f"the target is under {MAX_HELM_SECONDS} s")


def install_chart(cluster: Cluster, major: int) -> float:
    helm, chart = Helm(major, cluster.kubectl()), cluster.scratch / f"chart{major}"
    helm("create", chart)
    started = time.monotonic()
    helm.wait("install", "bench", chart)
    seconds = time.monotonic() - started
    helm.wait("uninstall", "bench")
    wait_until_idle(cluster.first)
    return seconds


def measure_corpus(report: Report, binary: Path, folder: Path) -> None:
    with start_cluster(binary, ONE_NODE) as cluster:
        host, kubectl = cluster.first, cluster.kubectl()
        corpus, busybox = Corpus(kubectl, folder), host.load("busybox")
        for image in corpus.images:
            host.cli("image", "tag", busybox, image)
        host.cli("node", "cordon", host.name)
        accepted = corpus.apply(kubectl)
        process = host.path(Path(f"/proc/{host.json('status')['pid']}"))
        ours = memory_mib("agent", [process], accepted)
        theirs = control_plane_mib(corpus, replace(kubectl, config=cluster.scratch / "reference"))
    for phase, mib in ours.items():
        ratio = mib / theirs[phase]
        with report.test(f"memory against kube-apiserver and etcd, {phase}: {ratio:.2f}"):
            if ratio > MAX_MEMORY_RATIO:
                raise Failure(f"the target is at most {MAX_MEMORY_RATIO}")


def control_plane_mib(corpus: Corpus, kubectl: Kubectl) -> dict[str, float]:
    """Start kube-apiserver and etcd, configure `kubectl` for them, and apply the corpus."""
    etcd, server, *_ = install_control_plane()
    with apiserver.kube_apiserver(etcd, server, kubectl.config.parent) as client:
        address = f"--server=https://127.0.0.1:{apiserver.PORT}"
        kubectl("config", "set-cluster", "local", address, "--insecure-skip-tls-verify")
        kubectl("config", "set-credentials", "admin", f"--token={client.token}")
        kubectl("config", "set-context", "local", "--cluster=local", "--user=admin")
        kubectl("config", "use-context", "local")
        accepted = corpus.apply(kubectl)
        pids = run("pgrep", f"--parent={os.getpid()}", "--exact", "etcd|kube-apiserver").stdout
        return memory_mib("control plane", [Path("/proc", pid) for pid in pids.split()], accepted)


def memory_mib(name: str, processes: list[Path], objects: int) -> dict[str, float]:
    """Return the resident memory right after the writes and after an idle period."""
    first = sum(map(resident_mib, processes))
    time.sleep(IDLE_SECONDS)
    later = sum(map(resident_mib, processes))
    anonymous = sum(resident_mib(process, "Anonymous") for process in processes)
    print(f"{name:16}{later:8.2f} MiB with {objects} objects, {first:.2f} at first")
    print(f"{'':16}{anonymous:8.2f} anonymous, {later - anonymous:.2f} file-backed", flush=True)
    return {"after the writes": first, "idle": later}


def start_natively(host: Host, jobs: int) -> float:
    job = {"image": IMAGE, "command": ["sh", "-ec", IDLE], "replicas": COUNT // jobs}
    names = [f"bench-{number}" for number in range(jobs)]
    file = host.directory / "jobs.json"
    file.write_text(json.dumps(dict.fromkeys(names, job)))

    def all_run() -> bool:
        return sum(it["state"] == "running" for it in host.items("ps")) == COUNT

    started = time.monotonic()
    host.cli("deploy", file, timeout=TIMEOUT)
    wait_until("the replicas", all_run, TIMEOUT, interval=0.1)
    seconds = time.monotonic() - started
    host.cli("rm", "--force", *names, timeout=TIMEOUT)
    wait_until_idle(host)
    return seconds


def start_pods(host: Host, kubectl: Kubectl, objects: Sequence[dict[str, object]]) -> float:
    log = kubectl.config.with_name("watch.log")
    columns = "custom-columns=PHASE:.status.phase,NAME:.metadata.name"

    def all_run() -> bool:
        return (
            len({it for it in log.read_text().split("\n")[:-1] if it.startswith("Running")})
            >= COUNT
        )

    with background(*kubectl.argv("get", "pods", "--watch", "-o", columns), log=log):
        started = time.monotonic()
        kubectl.apply(*objects)
        wait_until("the pods", all_run, TIMEOUT, interval=0.02)
        seconds = time.monotonic() - started
    kubectl("delete", "deployments,pods", "--all", "--wait=false")
    wait_until("the pods to be deleted", lambda: not kubectl.names("pods"), TIMEOUT)
    wait_until_idle(host)
    return seconds


def wait_until_idle(host: Host) -> None:
    wait_until("all tasks to stop", lambda: not host.items("ps"), TIMEOUT)
    time.sleep(SETTLE_SECONDS)


if __name__ == "__main__":
    run_main(main)
