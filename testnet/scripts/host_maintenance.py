"""PostgreSQL on a replicated volume must close cleanly in planned reboots.

The other node is the second agent of the `mirror` scenario. Here systemd stops both agents at once,
as the signal of a UPS stops all hosts. Before each start, the container records the state in
PostgreSQL's control file, which is "shut down" only after a clean shutdown.
"""

import json
from collections.abc import Iterator
from contextlib import contextmanager

from .common import expect, image_archive, image_name, wait_until
from .host_guest import Guest
from .host_mirror import PEER, PEER_DATA, expect_clean_shutdown, join_peer
from .host_unit import START_TIMEOUT, Scenario, eventually

VOLUME = "site.starling"
EXEC = "starling exec site-db"

NETWORK_UNIT = """
[Unit]
After=network.target
Before=starling.service peer.service
[Service]
Type=oneshot
ExecStart=sh -e /etc/peer-network
[Install]
WantedBy=multi-user.target
"""

PEER_UNIT = f"""
[Unit]
After=network.target
[Service]
Type=notify
ExecStart={PEER} agent
TimeoutStartSec=300
KillMode=process
[Install]
WantedBy=multi-user.target
"""

START = """
pg_controldata /var/lib/postgresql/data | sed -n 's/^Database cluster state: *//p' >>/log/states
sync /log/states /log
exec docker-entrypoint.sh postgres
"""


def scenario() -> Scenario:
    image_archive("postgres")
    return Scenario(
        setup={
            "a second agent joins the unit's, and stops together with it": join_unordered_peer,
            "PostgreSQL runs on a replicated volume": start_postgres,
        },
        tests={
            "PostgreSQL closes cleanly when all nodes shut down at once": shut_down_together,
            "PostgreSQL closes cleanly in `node reboot`": reboot_node,
        },
        diagnostics=[
            f"starling volume inspect {VOLUME}",
            "starling node reboot --status",
            "starling logs --tail 30 site-db",
            "journalctl -n 40 -u peer",
            f"tail -n 30 {PEER_DATA}/run/mirrors/daemon.log",
        ],
    )


def join_unordered_peer(guest: Guest) -> None:
    join_peer(guest)
    guest.write("/etc/systemd/system/peer-network.service", NETWORK_UNIT)
    guest.write("/etc/systemd/system/peer.service", PEER_UNIT)
    guest.run("systemctl daemon-reload; systemctl enable peer-network")


def start_postgres(guest: Guest) -> None:
    guest.upload(image_archive("postgres"), "/tmp/image.tar")
    for client in ("starling", PEER):
        guest.run(f"{client} image load -i /tmp/image.tar")
    database = {
        "image": image_name("postgres"),
        "entrypoint": ["sh", "-c", START],
        "environment": {"POSTGRES_PASSWORD": "example"},
        "volumes": ["data:/var/lib/postgresql/data", "log:/log"],
        "restart": "always",
        # An emulated checkpoint is slow.
        "stop_grace_period": "2m",
    }
    project = {"services": {"db": database}, "volumes": {"data": None, "log": None}}
    guest.write("/srv/site/compose.yaml", json.dumps(project))
    guest.run("rm /tmp/image.tar; cd /srv/site; starling compose up -d --copies 2")
    wait_for_postgres(guest)
    query(guest, "CREATE TABLE notes (body text)")


def shut_down_together(guest: Guest) -> None:
    """A reboot stops the same units as a power-off, after which QEMU would discard the disk."""
    with closing_cleanly(guest):
        guest.reboot()


def reboot_node(guest: Guest) -> None:
    """The drain stops PostgreSQL on the unit's node, and the reboot on the other one."""
    guest.run("starling up --allow-reboot")
    with closing_cleanly(guest, times=2):
        guest.run("starling node reboot guest --detach --timeout 30m")
        guest.reboot(":")
        state = "starling node reboot --status --json | jq -r .state"
        eventually("the end of the reboot", lambda: guest.output(state), "done")


@contextmanager
def closing_cleanly(guest: Guest, times: int = 1) -> Iterator[None]:
    """PostgreSQL runs on the unit's node when the block begins."""
    if wait_for_postgres(guest) != "guest":
        guest.run(f"starling volume move {VOLUME} guest")
        eventually("the move", lambda: wait_for_postgres(guest), "guest")
    query(guest, "INSERT INTO notes VALUES ('before a shutdown')")
    rows, known = query(guest, "SELECT count(*) FROM notes"), len(states(guest))
    with expect_clean_shutdown(guest):
        yield
        wait_for_postgres(guest)
    found = states(guest)[known:]
    expect("states at the starts", found, ["shut down"] * max(times, len(found)))
    expect("rows", query(guest, "SELECT count(*) FROM notes"), rows)


def wait_for_postgres(guest: Guest) -> str:
    """Wait until it answers and its volume is healthy. Return its node."""
    wait_until("PostgreSQL", lambda: query(guest, "SELECT 1"), START_TIMEOUT, interval=2)
    healthy = f"starling volume inspect {VOLUME} --json | jq .replication.healthy"
    eventually("a healthy volume", lambda: guest.output(healthy), "true")
    return guest.output(f"{EXEC} printenv STARLING_NODE")


def states(guest: Guest) -> list[str]:
    return guest.output(f"{EXEC} cat /log/states").splitlines()


def query(guest: Guest, sql: str) -> str:
    """The server that initializes the database does not listen on TCP."""
    psql = "psql -XAt postgresql://postgres:example@127.0.0.1/postgres"
    return guest.output(f'{EXEC} {psql} -c "{sql}"')
