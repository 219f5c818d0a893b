"""Who may call each route of /v1, and a request that reaches the route's authorization.

A test compares this table with /v1/openapi.json. For a new route, add its callers, and a body or
a query if the route rejects a request without one before it checks the role.
"""

from dataclasses import dataclass

from .messages import encode
from .wire import Json

VIEWERS = {"viewer", "namespaced viewer", "deployer", "namespaced deployer", "admin"}
DEPLOYERS = {"deployer", "namespaced deployer", "admin"}
# For what all namespaces share.
CLUSTER_VIEWERS = {"viewer", "deployer", "admin"}
CLUSTER_DEPLOYERS = {"deployer", "admin"}
ADMINS = {"admin"}
CALLERS = ["no token", *sorted(VIEWERS)]

# No image can have this name, so no registry is contacted.
NO_IMAGE = "?name=NOT%20VALID"
NO_JOBS: Json = {"specs": []}
NO_SERVICES: Json = {"home": {"node": "00" * 32}, "services": {}}
DATA = {"data": "eA=="}
SESSION = {"Connection": "upgrade", "Upgrade": "starling-session/1"}
UPGRADES = {
    "session": SESSION,
    "forward": SESSION,
    "terminal": {
        "Connection": "upgrade",
        "Upgrade": "websocket",
        "Sec-WebSocket-Version": "13",
        "Sec-WebSocket-Key": encode(bytes(16)),
    },
}


@dataclass(frozen=True)
class Route:
    callers: set[str]
    # JSON, bytes, or a function of an existing job's details.
    body: object = None
    query: str = ""


def _change(job: Json) -> Json:
    return {"spec": job["spec"], "over": job["generation"]}


def _proposal(job: Json) -> Json:
    return {"spec": job["spec"]}


def _objects(path: str, writers: set[str], name: str) -> dict[str, Route]:
    return {
        f"GET {path}": Route(VIEWERS),
        f"POST {path}": Route(writers, {"name": name, **DATA}),
        f"GET {path}/{{name}}": Route(VIEWERS),
        f"POST {path}/{{name}}": Route(writers, DATA),
        f"DELETE {path}/{{name}}": Route(writers),
    }


ROUTES = {
    "GET /v1/openapi.json": Route(VIEWERS),
    "GET /v1/whoami": Route(VIEWERS),
    "GET /v1/status": Route(VIEWERS),
    "GET /v1/state": Route(CLUSTER_VIEWERS),
    "GET /v1/metrics": Route(CLUSTER_VIEWERS),
    "GET /v1/discovery": Route(CLUSTER_VIEWERS),
    "GET /v1/events": Route(CLUSTER_VIEWERS),
    "GET /v1/conflicts": Route(CLUSTER_VIEWERS),
    "GET /v1/problems": Route(VIEWERS),
    "GET /v1/usage": Route(CLUSTER_VIEWERS),
    "GET /v1/alerts": Route(ADMINS),
    "POST /v1/alerts": Route(ADMINS, {"url": "not a URL"}),
    "DELETE /v1/alerts/{name}": Route(ADMINS),
    "POST /v1/alert-test": Route(ADMINS, {"name": "missing"}),
    "POST /v1/alert-silence": Route(ADMINS, {"duration_s": 0}),
    "GET /v1/settings": Route(CLUSTER_VIEWERS),
    "POST /v1/settings": Route(ADMINS, {}),
    "GET /v1/syslog": Route(ADMINS),
    "POST /v1/syslog": Route(ADMINS, {"address": "not an address"}),
    "DELETE /v1/syslog": Route(ADMINS),
    "GET /v1/upgrade": Route(CLUSTER_VIEWERS),
    "POST /v1/upgrade": Route(ADMINS, {"action": "undo", "dry_run": True}),
    "GET /v1/upgrade/health": Route(ADMINS),
    "POST /v1/upgrade/archives/{sha256}": Route(ADMINS, b"no archive"),
    "POST /v1/upgrade/finalize": Route(ADMINS),
    "POST /v1/backup": Route(ADMINS),
    "POST /v1/down": Route(ADMINS, {}),
    "POST /v1/cluster/stop": Route(ADMINS),
    "GET /v1/reboot": Route(CLUSTER_VIEWERS),
    # It names no node, so it is refused.
    "POST /v1/reboot": Route(ADMINS, {}),
    "DELETE /v1/reboot": Route(ADMINS),
    "GET /v1/tiebreaker": Route(CLUSTER_VIEWERS),
    "POST /v1/tiebreaker": Route(ADMINS, {}),
    "DELETE /v1/tiebreaker": Route(ADMINS),
    "POST /v1/seek": Route(ADMINS, {"addresses": []}),
    "GET /v1/nodes": Route(VIEWERS),
    "GET /v1/nodes/{node}": Route(CLUSTER_VIEWERS),
    "POST /v1/nodes/{node}": Route(ADMINS, {}),
    "DELETE /v1/nodes/{node}": Route(ADMINS),
    "GET /v1/invitations": Route(ADMINS),
    "POST /v1/invitations": Route(ADMINS, {"role": "member", "ttl_s": 1, "uses": 1}),
    "DELETE /v1/invitations/{id}": Route(ADMINS),
    "GET /v1/tokens": Route(ADMINS),
    "POST /v1/tokens": Route(ADMINS, {"role": "viewer", "ttl_s": 1}),
    "DELETE /v1/tokens/{id}": Route(ADMINS),
    "GET /v1/operators": Route(ADMINS),
    "DELETE /v1/operators/{id}": Route(ADMINS),
    "GET /v1/namespaces": Route(VIEWERS),
    # A limited token reads only its own namespace, and the test names another.
    "GET /v1/namespaces/{name}": Route(CLUSTER_VIEWERS),
    "POST /v1/namespaces/{name}": Route(ADMINS, {}),
    "GET /v1/reservations": Route(VIEWERS),
    "DELETE /v1/reservations/{id}": Route(ADMINS),
    "GET /v1/quotas": Route(VIEWERS),
    "POST /v1/quotas/{namespace}": Route(ADMINS, {}),
    "GET /v1/frameworks": Route(VIEWERS),
    "DELETE /v1/frameworks/{id}": Route(ADMINS),
    "GET /v1/certificate": Route(VIEWERS),
    "GET /v1/authority": Route(VIEWERS),
    "POST /v1/certificates/retry": Route(DEPLOYERS, {}),
    "GET /v1/kubernetes/{resource}": Route(VIEWERS),
    "DELETE /v1/kubernetes/{resource}/{namespace}/{name}": Route(DEPLOYERS),
    "GET /v1/weights": Route(VIEWERS),
    "POST /v1/weights": Route(ADMINS, {"role": "missing", "weight": 1}),
    "GET /v1/jobs": Route(VIEWERS),
    "POST /v1/jobs": Route(DEPLOYERS, {"exec": True, "command": ["true"]}),
    "POST /v1/apply": Route(DEPLOYERS, NO_JOBS),
    "POST /v1/diff": Route(VIEWERS, NO_JOBS),
    "POST /v1/plan": Route(VIEWERS, _proposal),
    "GET /v1/projects": Route(VIEWERS),
    "GET /v1/projects/{project}": Route(VIEWERS),
    "GET /v1/projects/{project}/status": Route(VIEWERS),
    "GET /v1/projects/{project}/file": Route(DEPLOYERS),
    "GET /v1/projects/{project}/logs": Route(VIEWERS),
    "POST /v1/projects/{project}/actions": Route(DEPLOYERS, {"action": "stop"}),
    "POST /v1/projects/{project}/up": Route(DEPLOYERS, NO_SERVICES),
    "GET /v1/projects/{project}/revisions": Route(VIEWERS),
    "GET /v1/projects/{project}/config": Route(DEPLOYERS),
    "POST /v1/projects/{project}/rollback": Route(DEPLOYERS, {}),
    "POST /v1/projects/{project}/deliveries/{rollout}": Route(DEPLOYERS),
    "POST /v1/projects/{project}/follow": Route(DEPLOYERS, {"images": "@daily"}),
    "DELETE /v1/projects/{project}/follow": Route(DEPLOYERS),
    "POST /v1/projects/{project}/volume": Route(DEPLOYERS, {"copies": 1, "bytes": 0}),
    "GET /v1/impact": Route(VIEWERS),
    "GET /v1/jobs/{job}": Route(VIEWERS),
    "GET /v1/jobs/{job}/follow": Route(VIEWERS),
    "GET /v1/jobs/{job}/launch": Route(VIEWERS),
    "GET /v1/jobs/{job}/logs": Route(VIEWERS),
    "GET /v1/jobs/{job}/wait": Route(VIEWERS),
    "GET /v1/jobs/{job}/why": Route(VIEWERS),
    "GET /v1/jobs/{job}/history": Route(VIEWERS),
    "DELETE /v1/jobs/{job}": Route(DEPLOYERS),
    "POST /v1/jobs/{job}/dispatch": Route(DEPLOYERS, {}),
    "POST /v1/jobs/{job}/pause": Route(DEPLOYERS),
    "POST /v1/jobs/{job}/restart": Route(DEPLOYERS),
    "POST /v1/jobs/{job}/resume": Route(DEPLOYERS),
    "POST /v1/jobs/{job}/rollback": Route(DEPLOYERS),
    "POST /v1/jobs/{job}/scale": Route(DEPLOYERS, {"replicas": 1}),
    "POST /v1/jobs/{job}/start": Route(DEPLOYERS),
    "POST /v1/jobs/{job}/stop": Route(DEPLOYERS),
    "POST /v1/jobs/{job}/update": Route(DEPLOYERS, _change),
    "GET /v1/tasks": Route(VIEWERS),
    "GET /v1/tasks/{task}/{verb}": Route(VIEWERS),
    "POST /v1/tasks/{task}/{verb}": Route(DEPLOYERS),
    "GET /v1/tasks/{task}/forward": Route(DEPLOYERS, query="?port=80"),
    "GET /v1/tasks/{task}/session": Route(DEPLOYERS),
    "GET /v1/tasks/{task}/terminal": Route(DEPLOYERS),
    "GET /v1/images": Route(CLUSTER_VIEWERS),
    "GET /v1/images/inspect": Route(CLUSTER_VIEWERS, query=NO_IMAGE),
    "GET /v1/images/save": Route(CLUSTER_DEPLOYERS, query=NO_IMAGE),
    "POST /v1/images/bring": Route(CLUSTER_DEPLOYERS, query=NO_IMAGE),
    "POST /v1/images/ensure": Route(CLUSTER_DEPLOYERS, query=NO_IMAGE),
    "POST /v1/images/pull": Route(CLUSTER_DEPLOYERS, query=NO_IMAGE),
    "POST /v1/images/tag": Route(CLUSTER_DEPLOYERS, query=f"{NO_IMAGE}&to=missing"),
    "POST /v1/images/import": Route(CLUSTER_DEPLOYERS, b"no archive"),
    "POST /v1/images/load": Route(CLUSTER_DEPLOYERS, b"no archive"),
    "POST /v1/images/push": Route(ADMINS, query=NO_IMAGE),
    "POST /v1/images/verify": Route(ADMINS, query=NO_IMAGE),
    "POST /v1/images/prune": Route(ADMINS),
    "DELETE /v1/images": Route(ADMINS, query=NO_IMAGE),
    "GET /v1/volumes": Route(VIEWERS),
    "POST /v1/volumes": Route(DEPLOYERS, {"name": "not valid"}),
    "DELETE /v1/volumes": Route(DEPLOYERS),
    "GET /v1/volumes/{name}": Route(VIEWERS),
    "DELETE /v1/volumes/{name}": Route(DEPLOYERS),
    "GET /v1/volumes/{name}/export": Route(DEPLOYERS),
    "POST /v1/volumes/{name}/abandon": Route(DEPLOYERS),
    "POST /v1/volumes/{name}/import": Route(DEPLOYERS, b"no archive"),
    "GET /v1/volumes/{name}/edits": Route(DEPLOYERS),
    "POST /v1/volumes/{name}/edits": Route(DEPLOYERS, b"no archive"),
    "GET /v1/volumes/{name}/file": Route(DEPLOYERS, query="?path=rows"),
    "POST /v1/volumes/{name}/move": Route(DEPLOYERS, {"node": "n1"}),
    "POST /v1/volumes/{name}/update": Route(DEPLOYERS, {}),
    "POST /v1/volumes/{name}/promote": Route(DEPLOYERS),
    "POST /v1/volumes/{name}/verify": Route(DEPLOYERS),
    "POST /v1/volumes/{name}/repair": Route(DEPLOYERS),
    "GET /v1/volumes/{name}/checkpoints": Route(VIEWERS),
    "POST /v1/volumes/{name}/checkpoints": Route(DEPLOYERS, {}),
    "DELETE /v1/volumes/{name}/checkpoints/{checkpoint}": Route(DEPLOYERS),
    "POST /v1/volumes/{name}/checkpoints/{checkpoint}/restore": Route(DEPLOYERS),
    "POST /v1/backups/settings": Route(ADMINS, {}),
    "DELETE /v1/backups/settings": Route(ADMINS),
    "GET /v1/backups/status": Route(CLUSTER_VIEWERS),
    "POST /v1/backups": Route(ADMINS),
    "POST /v1/backups/list": Route(ADMINS, {}),
    "POST /v1/backups/inspect": Route(ADMINS, {}),
    "POST /v1/backups/verify": Route(ADMINS, {}),
    "POST /v1/backups/restore": Route(ADMINS, {}),
    "GET /v1/backups/settings": Route(ADMINS),
    "POST /v1/backups/prune": Route(ADMINS, {}),
    "POST /v1/backups/promote": Route(ADMINS, {}),
    "POST /v1/nodes/{node}/replace": Route(ADMINS, {}),
    "GET /v1/networks": Route(VIEWERS),
    "POST /v1/networks": Route(DEPLOYERS, {"name": "not valid"}),
    "GET /v1/networks/{name}": Route(VIEWERS),
    "DELETE /v1/networks/{name}": Route(DEPLOYERS),
    "GET /v1/services": Route(VIEWERS),
    "GET /v1/addresses": Route(VIEWERS),
    "POST /v1/addresses": Route(ADMINS, {"address": "127.0.0.1"}),
    "DELETE /v1/addresses/{address}": Route(ADMINS),
    "GET /v1/overlay": Route(VIEWERS),
    "POST /v1/overlay": Route(ADMINS, {"subnet": "not valid"}),
    **_objects("/v1/secrets", DEPLOYERS, "not valid"),
    **_objects("/v1/configs", DEPLOYERS, "not valid"),
    **_objects("/v1/registries", ADMINS, "registry.invalid"),
    "GET /v1/registries/{name}": Route(CLUSTER_VIEWERS),
}

# Routes that members call on each other. They do no authorization.
LOCAL_ROUTES = [
    "GET /v1/local/frameworks/link",
    "GET /v1/local/frameworks/offers",
    "POST /v1/local/frameworks/sandboxes/missing",
    "POST /v1/local/host-grant",
    "POST /v1/local/reboot/check",
    "POST /v1/local/stop",
    "POST /v1/local/tiebreaker/check",
    "GET /v1/local/images",
    "GET /v1/local/logs/0/1",
    "GET /v1/local/node",
    "GET /v1/local/upgrade/archives/missing/0",
    "GET /v1/local/upgrade/obstacle/0",
    "GET /v1/local/volumes",
    "GET /v1/local/tasks/0/1/session",
    "GET /v1/local/tasks/0/1/stats",
    "POST /v1/local/tasks/0/1/pause",
]
