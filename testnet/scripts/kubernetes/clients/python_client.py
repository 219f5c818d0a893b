"""Calls the API with the official Python client, and prints the results as JSON.

Arguments: a kubeconfig, a namespace and a running pod.
"""

import json
import sys
from itertools import islice
from typing import Any

from kubernetes import client, config, stream, watch  # type: ignore[import-not-found]

TIMEOUT = 20


def resumed_watch(core: Any, namespace: str) -> list[str]:
    """Return the events that follow one event of an earlier watch."""

    def events(version: str, count: int) -> list[Any]:
        options = {"resource_version": version, "timeout_seconds": TIMEOUT}
        changes = watch.Watch().stream(core.list_namespaced_config_map, namespace, **options)
        return list(islice(changes, count))

    def create(name: str) -> None:
        body = client.V1ConfigMap(metadata=client.V1ObjectMeta(name=name))
        core.create_namespaced_config_map(namespace, body)

    listed = core.list_namespaced_config_map(namespace)
    create("first")
    (added,) = events(listed.metadata.resource_version, 1)
    create("second")
    core.delete_namespaced_config_map("first", namespace)
    missed = events(added["object"].metadata.resource_version, 2)
    return sorted(f"{event['type']} {event['object'].metadata.name}" for event in missed)


def exec_with_input(core: Any, namespace: str, pod: str) -> tuple[str, int]:
    command = ["sh", "-c", "read line; echo got $line; exit 3"]
    options = {"stdin": True, "stdout": True, "stderr": True, "_preload_content": False}
    connect = core.connect_get_namespaced_pod_exec
    process = stream.stream(connect, pod, namespace, command=command, **options)
    process.write_stdin("text\n")
    process.run_forever(TIMEOUT)
    return process.read_stdout(0), process.returncode


def main(kubeconfig: str, namespace: str, pod: str) -> None:
    config.load_kube_config(kubeconfig)
    core, apps = client.CoreV1Api(), client.AppsV1Api()
    # The client refuses an object that lacks a required field.
    results = {
        "major": client.VersionApi().get_code().major,
        "nodes": sorted(node.metadata.name for node in core.list_node().items),
        "pods": len(core.list_namespaced_pod(namespace).items),
        "replica sets": len(apps.list_namespaced_replica_set(namespace).items),
        "has events": bool(core.list_namespaced_event(namespace).items),
        "watch": resumed_watch(core, namespace),
        "exec": exec_with_input(core, namespace, pod),
    }
    print(json.dumps(results))


if __name__ == "__main__":
    main(*sys.argv[1:])
