"""Records what a release answers about its objects, without the fields that a restart changes."""

from collections.abc import Iterator
from typing import Any

from .fixtures_host import ReleaseHost

CORE = "/api/v1/namespaces/default"
METADATA = "metadata.name metadata.uid metadata.creationTimestamp"
NAMES = "items.namespace items.name"
OBJECTS = f"{NAMES} items.version items.updated"
CONTAINER = (
    "Id Name Created Image Config HostConfig Mounts.Type Mounts.Name Mounts.Destination Mounts.RW"
)
# API, path and fields. A dot selects a field of an object, or of each object in a list.
QUERIES = [
    ("native", "/v1/tokens", "items"),
    ("native", "/v1/secrets", OBJECTS),
    ("native", "/v1/configs", OBJECTS),
    ("native", "/v1/configs/motd", "name data"),
    ("native", "/v1/networks", f"{NAMES} items.internal items.labels"),
    ("native", "/v1/volumes", f"{NAMES} items.anonymous items.copies.id items.copies.node"),
    ("docker", "/containers/d-running/json", CONTAINER),
    ("docker", "/containers/d-stopped/json", f"{CONTAINER} State.Status State.ExitCode"),
    ("docker", "/containers/d-created/json", f"{CONTAINER} State.Status"),
    ("docker", "/containers/blog-web-1/json", CONTAINER),
    ("docker", "/networks/front", "Id Name Driver Labels"),
    ("docker", "/networks/blog_default", "Id Name Driver Labels"),
    ("docker", "/volumes/running-data", "Name Driver Labels"),
    ("docker", "/volumes/blog_posts", "Name Driver Labels"),
    ("kubernetes", "/apis/apps/v1/namespaces/default/deployments/wiki", f"{METADATA} spec"),
    ("kubernetes", f"{CORE}/persistentvolumeclaims/pages", f"{METADATA} spec"),
    ("kubernetes", f"{CORE}/services/docs", f"{METADATA} spec"),
    ("kubernetes", f"{CORE}/configmaps/settings", f"{METADATA} data"),
    ("kubernetes", f"{CORE}/secrets/login", f"{METADATA} type"),
    ("marathon", "/v2/apps/tools/clock", "app.id app.cmd app.env app.instances app.version"),
    ("mesos", "/state", "frameworks.id frameworks.name"),
]


def answers(host: ReleaseHost, jobs: list[str]) -> Iterator[dict[str, object]]:
    specs = [("native", f"/v1/jobs/{job}", "id name spec") for job in jobs]
    for api, path, fields in QUERIES + specs:
        yield {"api": api, "path": path, "answer": select(host.get(api, path), fields.split())}


def select(value: Any, fields: list[str]) -> Any:
    if not any(fields):
        return value
    if isinstance(value, list):
        return [select(item, fields) for item in value]
    nested: dict[str, list[str]] = {}
    for field in fields:
        key, _, rest = field.partition(".")
        nested.setdefault(key, []).append(rest)
    return {key: select(value[key], rest) for key, rest in nested.items() if key in value}
