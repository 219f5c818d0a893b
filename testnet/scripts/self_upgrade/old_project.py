"""A Compose project that the previous release deploys."""

from ..cluster import Cluster
from ..common import expect
from ..compose.steps import new_project, service

# The services with data at /data, and their mounts.
STORES = {"bound": "./data:/data", "named": "rows:/data", "anonymous": "/data"}


class OldProject:
    def __init__(self, cluster: Cluster) -> None:
        self._project = project = new_project(cluster, "wiki")
        project.write({name: name for name in ("data/seed", "settings", "key")})
        self._define("1")
        project.up()
        for name in STORES:
            project.sh(name, f"echo {name} >/data/rows; chown 999:999 /data/rows")
        self._nodes = project.nodes()
        self._start_times = project.start_times(*self._nodes)

    def check_stage(self) -> None:
        """An unchanged `compose up` restarts nothing."""
        self._project.compose("up", "-d")
        expect("nodes", self._project.nodes(), self._nodes)
        expect("start times", self._project.start_times(*self._nodes), self._start_times)
        self._check_rows()

    def check_upgraded(self) -> None:
        """The data survives a change, `down` and `up`."""
        self._define("2")
        self._project.up()
        self._check_rows()
        self._project.compose("down")
        self._project.up()
        self._check_rows()
        nodes = self._project.nodes()
        for name in STORES:
            expect(f"the node of {name}", nodes[name], self._nodes[name])

    def _define(self, version: str) -> None:
        once = service(environment={"VERSION": version})
        always = service(environment={"VERSION": version}, restart="always")
        web = {
            "volumes": ["./settings:/settings:ro"],
            "ports": ["8090:80"],
            "secrets": ["key"],
            "networks": {"default": {"aliases": ["site"]}},
            "mem_limit": "64m",
        }
        stores = {name: {**always, "volumes": [mount]} for name, mount in STORES.items()}
        services = {"once": once, "web": {**always, **web}, **stores}
        self._project.define(services, volumes={"rows": {}}, secrets={"key": {"file": "key"}})

    def _check_rows(self) -> None:
        for name in STORES:
            found = self._project.sh(name, "cat /data/rows; stat -c %u /data/rows").split()
            expect(f"the rows of {name} and their owner", found, [name, "999"])
