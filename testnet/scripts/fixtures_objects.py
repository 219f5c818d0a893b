"""Creates the objects of each front end with its real client.

Data is written from outside, so that a restarted container cannot recreate it.
"""

import json
import os
import subprocess
from collections.abc import Callable
from typing import Any

from .common import Failure, run, wait_until
from .fixtures_host import URLS, ReleaseHost
from .frameworks.install import PYTHON, Clients

Json = dict[str, Any]

BUSYBOX = "-v /bin/busybox:/busybox:ro"
SLEEP = "notes:latest /busybox sleep 1d"
TOKENS = {
    "admin": "--role admin",
    "viewer": "--role viewer",
    "team": "--role deployer --namespace team",
    "revoked": "--role admin",
}
SHOP = """
services:
  web:
    image: notes:latest
    command: [/busybox, sleep, 1d]
    restart: always
    secrets: [key]
    volumes:
      - /bin/busybox:/busybox:ro
      - ./site.conf:/site.conf:ro
      - ./uploads:/uploads
      - orders:/orders
secrets:
  key: {file: key.txt}
volumes:
  orders:
"""
BLOG = """
services:
  web:
    image: notes:latest
    command: [/busybox, sleep, 1d]
    restart: always
    volumes: ["/bin/busybox:/busybox:ro", "posts:/posts"]
volumes:
  posts:
"""
MANIFESTS = """
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: pages}
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 1Mi}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: wiki}
spec:
  selector: {matchLabels: {app: wiki}}
  template:
    metadata: {labels: {app: wiki}}
    spec:
      containers:
        - name: wiki
          image: notes:latest
          imagePullPolicy: Never
          command: [/busybox, httpd, -f, -p, "8000", -h, /pages]
          volumeMounts:
            - {name: busybox, mountPath: /busybox, readOnly: true}
            - {name: pages, mountPath: /pages}
            - {name: settings, mountPath: /settings}
            - {name: login, mountPath: /login}
      volumes:
        - {name: busybox, hostPath: {path: /bin/busybox}}
        - {name: pages, persistentVolumeClaim: {claimName: pages}}
        - {name: settings, configMap: {name: settings}}
        - {name: login, secret: {secretName: login}}
---
apiVersion: v1
kind: Service
metadata: {name: docs}
spec:
  selector: {app: wiki}
  ports: [{port: 80, targetPort: 8000}]
"""
MARATHON = """
import os, sys
from marathon import MarathonApp, MarathonClient
app = MarathonApp(cmd="exec sleep 1d", cpus=0.01, mem=16, instances=1, env={"ORIGIN": "marathon"})
MarathonClient(sys.argv[1], auth_token=os.environ["TOKEN"]).create_app("/tools/clock", app)
"""
FRAMEWORK = {
    "name": "ledger",
    "user": "root",
    "hostname": "released",
    "role": "db",
    "principal": "test",
    # A century, so that the framework is still there when a test opens the fixture.
    "failover_timeout": 100 * 365 * 86400,
}


def create_native(host: ReleaseHost) -> None:
    for name, flags in TOKENS.items():
        host.tokens[name] = host.shell(f"starling token create -q --name {name} {flags}")
    revoked = next(token for token in host.items("token", "ls") if token["name"] == "revoked")
    host.shell(f"""
        starling token revoke {revoked["id"]}
        echo 'first password' | starling secret create password -
        echo 'second password' | starling secret update password -
        echo 'team password' | starling secret create team/password -
        echo 'native config' | starling config create motd -
        starling network create --internal backend
        starling run -d --name vault --replicas 1 --secret password --config motd \
            --network backend --pull never {BUSYBOX} {SLEEP}
    """)
    wait_until("the service with a secret", lambda: host.running_on("vault"))


def create_docker(host: ReleaseHost) -> None:
    flags = f"--pull never --network front --label tier=test -v /anonymous {BUSYBOX}"
    host.shell(f"""
        docker network create --label tier=test front
        docker volume create --label tier=test running-data
        docker run -d --name d-running --restart always -v running-data:/named {flags} {SLEEP}
        docker run -d --name d-stopped -v stopped-data:/named {flags} {SLEEP}
        docker create --name d-created -v created-data:/named {flags} {SLEEP}
        for name in d-running d-stopped; do
            for file in /named/row /anonymous/row /state/row /row; do
                docker exec $name /busybox sh -c "echo $name $file >$file"
            done
        done
        docker stop -t 0 d-stopped
        docker run --rm -v created-data:/named {flags} notes:latest \
            /busybox sh -c 'echo d-created /named/row >/named/row'
    """)


def create_compose(host: ReleaseHost) -> None:
    # Containers may not write to system directories, so Starling seeds a volume from ./uploads.
    script = """
        mkdir -p /run/shop/uploads; cd /run/shop
        cat >compose.yaml
        echo shipped >site.conf; echo seeded >uploads/seed; echo 'compose secret' >key.txt
        starling compose up --wait
        starling exec shop-web.1 /busybox sh -c 'echo upload >/uploads/row; echo order >/orders/row'
        test ! -e uploads/row
    """
    host.shell(script, stdin=SHOP)
    script = """
        mkdir blog; cd blog
        cat >compose.yaml
        docker-compose up -d --pull never
        docker-compose exec -T web /busybox sh -c 'echo post >/posts/row'
    """
    host.shell(script, stdin=BLOG)


def create_kubernetes(host: ReleaseHost) -> None:
    script = """
        starling kubeconfig --role admin --server https://127.0.0.1:6443 >$KUBECONFIG
        echo dark >theme; echo 'kubernetes secret' >password
        kubectl create configmap settings --from-file=theme
        kubectl create secret generic login --from-file=password
        kubectl apply -f -
        kubectl rollout status --timeout=30s deployment/wiki
        kubectl exec deployment/wiki -- /busybox sh -c 'echo page >/pages/row'
    """
    host.shell(script, stdin=MANIFESTS)


def client_env(host: ReleaseHost, clients: Clients) -> dict[str, str]:
    return {"PYTHONPATH": str(clients.python_path), "TOKEN": host.tokens["admin"]}


def create_marathon(host: ReleaseHost, clients: Clients) -> None:
    run(*host.prefix, PYTHON, "-c", MARATHON, URLS["marathon"], env=client_env(host, clients))
    wait_until("the Marathon app", lambda: host.running_on("tools_clock"))


def create_mesos(host: ReleaseHost, clients: Clients) -> Json:
    """Return the framework's info and the reserved resources of its last offer."""
    program = ["timeout", "120", PYTHON, "-B", str(clients.programs / "pymesos_scheduler.py")]
    with subprocess.Popen(
        [*host.prefix, *program, "127.0.0.1:5050", json.dumps(FRAMEWORK)],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
        env=os.environ | client_env(host, clients),
    ) as scheduler:
        return fill_persistent_volume(scheduler)


def fill_persistent_volume(scheduler: subprocess.Popen[str]) -> Json:
    def accept(offer: Json, *operations: Json) -> None:
        call = ["acceptOffers", offer["id"], operations, {"refuse_seconds": 0}]
        print(json.dumps(call), file=scheduler.stdin, flush=True)

    def offer_with(matches: Callable[[Json], bool]) -> Json:
        for line in scheduler.stdout or []:
            offers: list[Json] = json.loads(line).get("offers", {}).get("offers", [])
            for offer in offers:
                if any(map(matches, offer["resources"])):
                    return offer
                accept(offer)
        raise Failure("the scheduler ended before it got the expected offer")

    reservation = {"type": "SCALAR", "role": "db", "reservation": {"principal": "test"}}
    cpus, memory, disk = (
        {"name": name, "scalar": {"value": amount}, **reservation}
        for name, amount in {"cpus": 0.05, "mem": 32, "disk": 16}.items()
    )
    mount = {"container_path": "/data", "mode": "RW"}
    volume = {**disk, "disk": {"persistence": {"id": "entries"}, "volume": mount}}
    accept(
        offer_with(lambda resource: resource["name"] == "cpus"),
        {"type": "RESERVE", "reserve": {"resources": [cpus, memory, disk]}},
        {"type": "CREATE", "create": {"volumes": [volume]}},
    )
    offer = offer_with(lambda resource: "disk" in resource)
    command = ["sh", "-c", "echo entry >/data/row"]
    task = {
        "name": "write",
        "task_id": {"value": "write"},
        "agent_id": offer["agent_id"],
        "resources": [cpus, memory, volume],
        "command": {"shell": False, "value": "/busybox", "arguments": command},
        "container": {
            "type": "DOCKER",
            "docker": {"image": "notes:latest", "network": "NONE"},
            "volumes": [{"host_path": "/bin/busybox", "container_path": "/busybox", "mode": "RO"}],
        },
    }
    accept(offer, {"type": "LAUNCH", "launch": {"task_infos": [task]}})
    # The volume is offered again when the task has ended.
    offer = offer_with(lambda resource: "disk" in resource)
    reserved = [resource for resource in offer["resources"] if resource["role"] == "db"]
    return {"info": {**FRAMEWORK, "id": offer["framework_id"]}, "reserved": reserved}
