"""Writes the compatibility fixtures of a release: a data directory, a backup and a bundle.

Run it once per release, with that release's binary. Never rewrite the fixtures of an earlier one.
The binary runs in the QEMU guest, so the files hold no path, address or boot id of this machine.
The key in them belongs to a cluster that no longer exists.
"""

import json
import shutil
from pathlib import Path

from .common import argument_parser, cached, expect, run, run_main, scratch_dir, wait_until
from .common.images import write_archive
from .host_guest import Guest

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

# Job names and the arguments of `run`. Together with the quota they use spec formats 1 to 20.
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
BUNDLED = "service scheduled shipped writer"


def main() -> int:
    parser = argument_parser("fixtures", __doc__)
    parser.add_argument("output", type=Path, help="a new directory: node/tests/fixtures/COMMIT")
    args = parser.parse_args()
    if args.output.exists():
        parser.error(f"{args.output} exists; each release gets a new directory")
    with scratch_dir() as scratch, Guest(scratch, []) as guest:
        guest.upload(args.starling, "/usr/local/bin/starling")
        populate(guest)
        guest.run("mkdir fixtures; starling backup fixtures/backup.tar")
        # A backup holds no images, so a restored container service would contact a registry.
        start_container(guest)
        export(guest)
        run("scp", "-rF", guest.ssh_config, "guest:fixtures", scratch)
        shutil.copytree(scratch / "fixtures", args.output)
    for file in sorted(args.output.iterdir()):
        print(f"{file}: {file.stat().st_size} bytes")
    return 0


def text_image() -> Path:
    def build(layer: Path) -> None:
        for name, text in IMAGE_FILES.items():
            layer.with_name(name).write_text(text)
        run("tar", "--numeric-owner", "-cf", layer, *IMAGE_FILES, cwd=layer.parent)

    layer = cached("notes-layer.tar", IMAGE_FILES, build)
    return write_archive("notes", [layer], IMAGE_CONFIG)


def populate(guest: Guest) -> None:
    guest.upload(text_image(), "notes.tar")
    guest.run(f"""
        starling up --name released --listen 127.0.0.1:0 --mdns=false --cpus 1 --memory 1Gi
        starling image load -i notes.tar
        starling node label released zone=attic
        starling quota set team --cpus 2 --memory 1g --tasks 5
        echo 'echo from the shipped file' >job.sh
        echo '{json.dumps(JOB_FILE)}' >jobs.json
        starling deploy jobs.json
    """)
    for name, arguments in (BATCHES | SERVICES | WAITING).items():
        guest.run(f"starling run -d --name {name} {arguments}")
    wait_for_states(guest, dict.fromkeys(BATCHES, "succeeded") | {"failed": "failed"})
    wait_for_states(guest, dict.fromkeys([*SERVICES, *JOB_FILE], "running"))
    guest.run(f"""
        starling update service -e LEVEL=debug
        starling update -d canary --canary 1 -e LEVEL=debug
        starling stop stopped
        starling run --rm --name removed {TRUE}
    """)
    wait_for_states(guest, {"stopped": "stopped"})


def start_container(guest: Guest) -> None:
    guest.run(
        f"starling run -d --name container --replicas 1 {CONTAINER} {SHELL} '/busybox sleep 1d'"
    )
    wait_for_states(guest, {"container": "running"})
    write = "/busybox mkdir -p /state; echo kept >/state/row"
    guest.run(f"starling exec container.1 /busybox sh -c '{write}'")


def wait_for_states(guest: Guest, wanted: dict[str, str]) -> None:
    def reached() -> bool:
        jobs = json.loads(guest.output("starling jobs -a --json"))["items"]
        states = {job["name"]: job["state"] for job in jobs if job["name"] in wanted}
        expect("states", states, wanted)
        return True

    wait_until("the jobs", reached, timeout=180, interval=2)


def export(guest: Guest) -> None:
    """Write the fixtures, and what the release reported about them, to ~/fixtures.

    The services are still running, so a reader finds the data directory as after a power cut.
    """
    guest.run(f"""
        cd fixtures
        api() {{ curl -fsS --unix-socket /run/starling/api.sock "http://localhost/v1/$1"; }}
        for id in $(starling jobs -a --json | jq -r '.items[].id'); do api jobs/$id; done |
            jq -c '{{id, name, state, exit_code, spec}}' >jobs.jsonl
        starling status --json | jq '{{node, cluster}}' >identity.json
        starling bundle export -o jobs.bundle {BUNDLED}
        starling down
        tar -C /var/lib/starling --numeric-owner --xattrs --xattrs-include='*' -cf data.tar .
        zstd -q -12 --rm backup.tar data.tar jobs.bundle
        chmod 644 *
    """)


if __name__ == "__main__":
    run_main(main)
