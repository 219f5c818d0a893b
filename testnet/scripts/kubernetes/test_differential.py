"""Sends the same random requests to Starling and to kube-apiserver, and compares the results.

`--seed` chooses the requests. The word `differential.long` selects the run of 2,000 steps.
`comparable`, `is_tolerated` and `compare` hold the known differences.
"""

import base64
import json
from collections import Counter
from contextlib import closing
from dataclasses import replace

import pytest

from ..cluster import Setup
from ..common import apt_install, wait_until
from ..common.hosts import Host
from .apiserver import Client, kube_apiserver
from .generator import CONTENT_TYPES, KINDS, NAMESPACE, Steps, path_of, places
from .install import install_control_plane, install_kubectl
from .kubectl import LISTEN, TOLERATED

# Each server chooses these values itself.
OWN_VALUES = {"creationTimestamp", "resourceVersion", "clusterIP", "clusterIPs", "nodePort"}
# Only one of the servers sets each of these.
OWN_ANNOTATIONS = [
    "deployment.kubernetes.io/revision",
    "starling/task",
    "deprecated.daemonset.template.generation",
]
# Kubernetes keeps the owner of this field after a change of the Service's type has removed it.
STALE_OWNERSHIP = "f:externalTrafficPolicy"
# These have the most fields and merge rules.
FREQUENT_KINDS = ["Deployment", "Deployment", "StatefulSet", "Service", "Secret"]
EDIT_ATTEMPTS = 3


def install():
    apt_install("openssl")
    install_kubectl()
    install_control_plane()


def prepare(cluster):
    image = cluster.first.load("busybox")
    for tag in "123":
        cluster.first.cli("image", "tag", image, f"busybox:{tag}")


@pytest.fixture
def cluster_setup():
    return Setup(flags=[LISTEN], hosts=(Host,), install=install, prepare=prepare)


def owned_paths(fields, path=""):
    if path and (not fields or "." in fields):
        yield path
    for key in fields.keys() - {".", STALE_OWNERSHIP, *(f"f:{key}" for key in OWN_ANNOTATIONS)}:
        yield from owned_paths(fields[key], f"{path}/{key.removeprefix('f:')}")


def comparable(sent):
    """An object as a map from paths to values, without the known differences."""
    if sent is None:
        return {}
    body = json.loads(json.dumps(sent).replace(sent["metadata"].get("uid") or "UID", "UID"))
    body.pop("status", None)
    if body["kind"] == "Scale":
        body["spec"].setdefault("replicas", 0)
    metadata, flat = body["metadata"], {"": "exists"}
    annotations = metadata.pop("annotations", {})
    if kept := {key: text for key, text in annotations.items() if key not in OWN_ANNOTATIONS}:
        metadata["annotations"] = kept
    # Starling's Scale has no managedFields. Those of its workload are compared.
    entries = metadata.pop("managedFields", [])
    for entry in entries if body["kind"] != "Scale" else []:
        owner = [entry.get(key) for key in ("manager", "operation", "apiVersion", "subresource")]
        for path in owned_paths(entry["fieldsV1"]):
            if path != "/metadata/annotations" or body["kind"] not in ("Deployment", "DaemonSet"):
                owners = flat.setdefault(f"owners of {path}", [])
                owners[:] = sorted([*owners, " ".join(filter(None, owner))])
    # Kubernetes forgets them when a request omits the field, although the field stays.
    flat.pop("owners of /spec/finalizers", None)
    for pointer, parent, key in places(body):
        value = parent[key]
        is_leaf = value == {} or not isinstance(value, dict | list | None)
        if is_leaf and not OWN_VALUES & set(pointer.split("/")):
            flat[pointer] = value
    return flat


def differences(what, expected, actual):
    expected, actual = comparable(expected), comparable(actual)
    # Starling has it for every kind.
    if "/metadata/generation" not in expected:
        actual.pop("/metadata/generation", None)
    return [
        (f"{what} {path}", f"Kubernetes {expected.get(path)!r}, Starling {actual.get(path)!r}")
        for path in sorted(expected.keys() | actual.keys())
        if expected.get(path) != actual.get(path)
    ]


def merged(target, patch):
    if not isinstance(target, dict) or not isinstance(patch, dict):
        return patch
    return target | {key: merged(target.get(key), value) for key, value in patch.items()}


class Server:
    def __init__(self, client):
        self.client = client
        self.current, self.stale = {}, {}
        created = client.send("POST", "/api/v1/namespaces", {"metadata": {"name": NAMESPACE}})
        assert created.code == 201, created

    def read(self, kind):
        reply = self.client.send("GET", path_of(kind))
        assert reply.code in (200, 404), reply
        before, found = self.current.get(kind), reply.body if reply.code == 200 else None
        if comparable(before) != comparable(found):
            self.stale[kind] = before
        self.current[kind] = found
        return found

    def send(self, step):
        if step.base == "stale" and self.stale.get(step.kind):
            return self.client.send("PUT", step.path, merged(self.stale[step.kind], step.body))
        if step.base:
            # A change of status between the two requests is a conflict.
            for _ in range(EDIT_ATTEMPTS):
                reply = self.client.send("PUT", step.path, merged(self.read(step.kind), step.body))
                if reply.code != 409:
                    break
            return reply
        content_type = CONTENT_TYPES.get(step.verb, "application/json")
        reply = self.client.send(step.method, step.path, step.body, content_type)
        if step.verb == "delete":
            self.finish_deletion(step.kind)
        return reply

    def finish_deletion(self, kind):
        def is_terminating():
            return "deletionTimestamp" in (self.read(kind) or {}).get("metadata", {})

        if kind == "Namespace" and is_terminating():
            # This is the work of Kubernetes' namespace controller, which does not run.
            self.client.send("PUT", f"{path_of(kind)}/finalize", self.current[kind] | {"spec": {}})
        wait_until(f"the {kind} to disappear", lambda: not is_terminating())

    def delete(self, kind):
        self.client.send("DELETE", path_of(kind), {"propagationPolicy": "Background"})
        self.finish_deletion(kind)


def is_tolerated(step, starling):
    """Whether Starling accepts an invalid write with a warning. A dry run keeps both in step."""
    trial = step if "dryRun" in step.path else replace(step, path=f"{step.path}&dryRun=All")
    # A conflict with the stored object's name or routes would hide the warning.
    if step.verb == "create" and step.kind == "Ingress" and starling.current.get(step.kind):
        trial = replace(trial, method="PUT", path=f"{path_of(step.kind)}?dryRun=All")
    elif step.verb == "create":
        trial = replace(trial, body=merged(step.body, {"metadata": {"name": "unused"}}))
    return TOLERATED in starling.send(trial).warnings


def compare(step, real, starling):
    """Return Kubernetes' status code, and each mismatch as a summary and its details."""
    expected = real.send(step)
    if expected.code == 422 and is_tolerated(step, starling):
        return expected.code, []
    actual = starling.send(step)
    found = differences("stored", real.read(step.kind), starling.read(step.kind))
    # Kubernetes answers some malformed patches with 500.
    code = 400 if expected.code == 500 else expected.code
    if code != actual.code:
        messages = [reply.body.get("message", "")[:300] for reply in (expected, actual)]
        found = [(f"{step.verb}: Kubernetes {code}, Starling {actual.code}", str(messages))]
    elif code >= 400:
        reasons = [reply.body.get("reason") for reply in (expected, actual)]
        if expected.code != 500 and reasons[0] != reasons[1]:
            found.append((f"{step.verb}: reason of {code}", str(reasons)))
    elif TOLERATED in actual.warnings:
        found.append((f"{step.verb}: warning about a valid object", actual.warnings))
    # Starling's answer to a DELETE has no deletionTimestamp.
    elif step.verb != "delete" and not found:
        found = differences("response", expected.body, actual.body)
    return code, found


def has_duplicate_managers(stored):
    """Kubernetes loses one of two such entries at the next write."""
    entries = (stored or {}).get("metadata", {}).get("managedFields", [])
    owners = {(entry["manager"], entry["operation"], entry.get("subresource")) for entry in entries}
    return len(owners) < len(entries)


def run_steps(real, starling, seed, count):
    """Return a report of the distinct mismatches."""
    steps, codes, examples, kinds = Steps(seed), Counter(), {}, {}
    for number in range(count):
        kind = steps.pick(*KINDS, *FREQUENT_KINDS)
        step = steps.step(kind, real.current.get(kind))
        code, found = compare(step, real, starling)
        codes[code] += 1
        if has_duplicate_managers(real.current[kind]):
            real.delete(kind)
            starling.delete(kind)
        if not found:
            continue
        summary = found[0][0]
        kinds.setdefault(summary, Counter())[kind] += 1
        if kinds[summary][kind] == 1 and len(kinds[summary]) <= 3:
            examples.setdefault(summary, []).extend(
                [
                    f"  step {number}: {step.verb} {step.path.rsplit('/', 1)[1]}",
                    f"    {json.dumps(step.body, separators=(',', ':'))[:1200]}",
                    *(f"    {what}: {details[:700]}" for what, details in found[:5]),
                ]
            )
        if comparable(real.current[kind]) != comparable(starling.current[kind]):
            real.delete(kind)
            starling.delete(kind)
    print(f"seed {seed}, status codes: {sorted(codes.items())}")
    return "\n".join(
        "\n".join([f"{summary} {dict(kinds[summary])}", *lines])
        for summary, lines in examples.items()
    )


def check(cluster, seed, count):
    cluster.first.cli("node", "cordon", cluster.first.name)
    config = json.loads(cluster.kubectl()("config", "view", "--raw", "-o", "json"))
    endpoint, token = config["clusters"][0]["cluster"], config["users"][0]["user"]["token"]
    authority = base64.b64decode(endpoint["certificate-authority-data"]).decode()
    etcd, apiserver, *_ = install_control_plane()
    directory = cluster.scratch / "kube-apiserver"
    directory.mkdir()
    with (
        kube_apiserver(etcd, apiserver, directory) as real,
        closing(Client(endpoint["server"].removeprefix("https://"), authority, token)) as starling,
    ):
        if report := run_steps(Server(real), Server(starling), seed, count):
            pytest.fail(report, pytrace=False)


@pytest.mark.breadth
@pytest.mark.destroys_cluster
def test_short(cluster, seed, size):
    check(cluster, seed, 300 * size)


@pytest.mark.destroys_cluster
@pytest.mark.on_request("differential.long")
def test_long(cluster, seed, size):
    check(cluster, seed, 2000 * size)
