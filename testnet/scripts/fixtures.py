"""Writes the compatibility fixtures of a release: a data directory, a backup and a bundle.

Run it once per release, with that release's binary. Never rewrite the fixtures of an earlier one.
The binary runs on a host with its own namespaces, so the files hold no path, address or boot id of
this machine. The keys and tokens in them belong to a cluster that no longer exists.
"""

import json
import shutil
from collections.abc import Iterable
from pathlib import Path

from . import fixtures_objects as objects
from .common import (
    argument_parser,
    cached,
    enter_private_namespaces,
    expect,
    run,
    run_main,
    wait_until,
)
from .common.images import write_archive
from .fixtures_answers import answers
from .fixtures_host import ROOT, ReleaseHost, install_programs, release_host
from .frameworks.install import install_clients

# The image holds only text. Containers get their program from the host.
# A spec lists the layers of 4 MiB and more (format 19), hence the padding.
IMAGE_FILES = {"greeting": "from the image\n", "padding": " " * 4 * 2**20}
IMAGE_CONFIG = {"Env": ["ORIGIN=image"], "StopSignal": "SIGKILL", "Volumes": {"/state": {}}}
CONTAINER = "--pull never --network none -v /bin/busybox:/busybox:ro"
SHELL = "notes:latest /busybox sh -c"
TRUE = "--exec -- true"
SLEEP = "--exec -- sleep 1d"
# No node matches, so these jobs stay pending.
NOWHERE = "--constraint node.hostname==absent"

# Job names and the arguments of `run`. Each uses a feature that added a spec format.
BATCHES = {
    "succeeded": "--label team=data --exec -- sh -c 'echo to stdout; echo to stderr >&2'",
    "failed": "--exec -- sh -c 'exit 3'",
    "array": "--array 3 --exec -- sh -c 'echo index $STARLING_INDEX'",
    "gang": f"--array 2 --gang {TRUE}",
    "ordered": f"--after succeeded {TRUE}",
    "time-limit": f"--time-limit 1h {TRUE}",
    "rerun": f"--rerun 2 {TRUE}",
    "reschedule": f"--reschedule 2 {TRUE}",
    "writer": f"{CONTAINER} -v notes:/notes {SHELL} 'echo from the volume >/notes/note'",
}
SERVICES = {
    "service": "--replicas 2 -e LEVEL=info --exec -- sh -c 'echo level $LEVEL; exec sleep 1d'",
    "global": f"--global {SLEEP}",
    "stopped": f"--replicas 1 --on-loss wait {SLEEP}",
}
WAITING = {
    "gpu": f"--gpus 64 {TRUE}",
    "pending": f"--namespace team --priority 80 {NOWHERE} {TRUE}",
    "scheduled": f"--cron '0 3 29 2 *' --time-zone Europe/Berlin {TRUE}",
    "on-demand": "--cron @never --exec -- echo dispatched",
    "shipped": "--cron @never --ship job.sh --exec -- sh job.sh",
    "per-node": f"--replicas 2 --replicas-max-per-node 1 {NOWHERE} {SLEEP}",
    "canary": f"--replicas 2 {NOWHERE} {SLEEP}",
    "ports": f"--replicas 1 -p 80 {NOWHERE} --rootfs /srv/root -- httpd",
    "joined": f"--replicas 1 --network container:ports {NOWHERE} --rootfs /srv/root -- proxy",
    "clocks": f"--own-clocks {NOWHERE} --rootfs /srv/root -- date",
}
SLEEPER = {"exec": True, "command": ["sleep", "1d"]}
JOB_FILE = {"sidecar": {**SLEEPER, "replicas": 1, "sidecars": {"metrics": SLEEPER}}}
BUNDLED = "service scheduled shipped writer vault"
JOB_FIELDS = ["id", "name", "state", "exit_code", "spec"]
OUTPUT = ROOT / "fixtures"


def main() -> int:
    parser = argument_parser("fixtures", __doc__)
    parser.add_argument("output", type=Path, help="a new directory: node/tests/fixtures/COMMIT")
    args = parser.parse_args()
    if args.output.exists():
        parser.error(f"{args.output} exists; each release gets a new directory")
    programs, clients, image = install_programs(), install_clients(), text_image()
    enter_private_namespaces()
    with release_host(args.starling, programs) as host:
        OUTPUT.mkdir()
        shutil.copy(image, ROOT / "notes.tar")
        populate(host)
        start_container(host)
        native = job_ids(host)
        objects.create_native(host)
        objects.create_docker(host)
        objects.create_compose(host)
        objects.create_kubernetes(host)
        objects.create_marathon(host, clients)
        write_lines("framework.json", [objects.create_mesos(host, clients)])
        write_lines("tokens.json", [host.tokens])
        write_lines("answers.jsonl", answers(host, sorted(job_ids(host) - native)))
        jobs = [host.get("native", f"/v1/jobs/{job}") for job in sorted(native)]
        write_lines("jobs.jsonl", ({key: job.get(key) for key in JOB_FIELDS} for job in jobs))
        export(host)
        shutil.copytree(OUTPUT, args.output)
    for file in sorted(args.output.iterdir()):
        print(f"{file}: {file.stat().st_size} bytes")
    return 0


def job_ids(host: ReleaseHost) -> set[str]:
    return {job["id"] for job in host.items("jobs", "-a")}


def write_lines(name: str, values: Iterable[object]) -> None:
    lines = [json.dumps(value, separators=(",", ":")) + "\n" for value in values]
    (OUTPUT / name).write_text("".join(lines))


def text_image() -> Path:
    def build(layer: Path) -> None:
        for name, text in IMAGE_FILES.items():
            layer.with_name(name).write_text(text)
        run("tar", "--numeric-owner", "-cf", layer, *IMAGE_FILES, cwd=layer.parent)

    layer = cached("notes-layer.tar", IMAGE_FILES, build)
    return write_archive("notes", [layer], IMAGE_CONFIG)


def populate(host: ReleaseHost) -> None:
    host.shell(f"""
        starling image load -i notes.tar
        starling node label released zone=attic
        starling quota set team --cpus 2 --memory 1g --tasks 5
        echo 'echo from the shipped file' >job.sh
        echo '{json.dumps(JOB_FILE)}' >jobs.json
        starling deploy jobs.json
    """)
    for name, arguments in (BATCHES | SERVICES | WAITING).items():
        host.shell(f"starling run -d --name {name} {arguments}")
    wait_for_states(host, dict.fromkeys(BATCHES, "succeeded") | {"failed": "failed"})
    wait_for_states(host, dict.fromkeys([*SERVICES, *JOB_FILE], "running"))
    host.shell(f"""
        starling update service -e LEVEL=debug
        starling update -d canary --canary 1 -e LEVEL=debug
        starling stop stopped
        starling run --rm --name removed {TRUE}
    """)
    wait_for_states(host, {"stopped": "stopped"})


def start_container(host: ReleaseHost) -> None:
    host.shell(
        f"starling run -d --name container --replicas 1 {CONTAINER} {SHELL} '/busybox sleep 1d'"
    )
    wait_for_states(host, {"container": "running"})
    write = "/busybox mkdir -p /state; echo kept >/state/row"
    host.shell(f"starling exec container.1 /busybox sh -c '{write}'")


def wait_for_states(host: ReleaseHost, wanted: dict[str, str]) -> None:
    def reached() -> bool:
        jobs = host.items("jobs", "-a")
        states = {job["name"]: job["state"] for job in jobs if job["name"] in wanted}
        expect("states", states, wanted)
        return True

    wait_until("the jobs", reached)


def export(host: ReleaseHost) -> None:
    """Write the backup, the bundle and the data directory to `OUTPUT`.

    The services are still running, so a reader finds the data directory as after a power cut.
    """
    host.shell(f"""
        cd {OUTPUT}
        starling backup backup.tar
        starling status --json | jq '{{node, cluster}}' >identity.json
        starling bundle export -o jobs.bundle {BUNDLED}
        starling down
        # groups.json names this machine's cgroups, and an agent ignores it after a reboot.
        tar -C $STARLING_DATA --numeric-owner --xattrs --xattrs-include='*' \
            --exclude ./run/groups.json -cf data.tar .
        zstd -q -12 --rm backup.tar data.tar jobs.bundle
        chmod 644 *
    """)
    # Only a running agent stops the tasks and removes their cgroups.
    host.shell("starling up")


if __name__ == "__main__":
    run_main(main)
