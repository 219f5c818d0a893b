"""NFS and SMB volumes, served by the guest's kernel and by Samba.

Each test has its own directory on the server. The guest's dockerd is the reference for owners.
"""

import json
import shlex
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial

from .common import expect, image_archive, wait_until
from .frameworks.wire import Json
from .host_disk import ADDRESS
from .host_guest import Guest
from .host_unit import BUSYBOX, START_TIMEOUT, Scenario, Step, eventually, restart_agent
from .kubernetes.install import install_kubectl
from .kubernetes.kubectl import IDLE, IMAGE, PORT, as_list
from .shares.share import PASSWORD, Share, claim_pod, nfs_pod, persistent_volume, share_claim

SOCKET = "/run/engine.sock"
DOCKER = f"DOCKER_HOST=unix://{SOCKET} docker"
REFERENCE = "DOCKER_HOST=unix:///run/docker.sock docker"
KUBECTL = "KUBECONFIG=/root/kubeconfig kubectl"
DEPLOYER = "KUBECONFIG=/root/deployer kubectl"
SERVER_NAME = "files.test"
USER = "1234:5678"

SERVER_FILES = {
    "/etc/exports": (
        f"/srv/files {ADDRESS}(rw,no_subtree_check,no_root_squash)\n"
        f"/srv/squashed {ADDRESS}(rw,no_subtree_check,root_squash)\n"
    ),
    # By default, a restarted server opens no file for 90 seconds.
    "/etc/nfs.conf.d/grace.conf": "[nfsd]\ngrace-time=10\nlease-time=10\n",
    "/etc/samba/smb.conf": "[global]\nload printers=no\n[files]\npath=/srv/files\nwritable=yes\n",
}

START_SERVERS = f"""
mkdir -m 777 /srv/files /srv/squashed
echo {ADDRESS} {SERVER_NAME} >>/etc/hosts
printf '%s\\n' {PASSWORD} {PASSWORD} | smbpasswd -sa user
modprobe lockd nlm_grace_period=10
systemctl start nfs-server smbd
"""

# Prints what the container may do, and the owners that it sees.
PROBE = """
cd /data
exec 2>/dev/null
me=$(id -u)
echo written >file-$me || echo cannot write
mkdir directory-$me && chown 42:43 directory-$me || echo cannot chown
cat private || echo cannot read
stat -c '%n %u:%g %a' . *
"""
WRITE = "echo written >>/data/file; sync /data/file"
EXPECT_READ_ONLY = "grep -q old /data/public; touch /data/file 2>&1 | grep -q Read-only"

# Also finds mounts in other namespaces, and detached ones that are still in use.
MOUNTS = """
grep -shE ' - (nfs4?|cifs) ' /proc/[0-9]*/mountinfo | sort -u
grep -s ^v /proc/fs/nfsfs/volumes || :
grep -s '^Share.*: [1-9]' /proc/fs/cifs/Stats || :
"""

# Takes a directory below /srv.
Protocol = Callable[[str], Share]


def nfs(directory: str) -> Share:
    return Share("nfs", f":/srv/{directory}", f"addr={SERVER_NAME},nolock,soft,rw")


def nfs4(directory: str) -> Share:
    return Share("nfs4", f":/srv/{directory}", f"addr={ADDRESS},nfsvers=4.2")


def smb(directory: str, password: str = PASSWORD) -> Share:
    return Share("cifs", f"//{ADDRESS}/{directory}", f"username=user,password={password}")


def smb_for_user(directory: str) -> Share:
    options = f"addr={SERVER_NAME},username=user,password={PASSWORD},uid=1234,gid=5678"
    return Share("cifs", f"//{SERVER_NAME}/{directory}", options)


def scenario() -> Scenario:
    install_kubectl()
    tests: dict[str, Step] = {
        "NFS 3 gives the same owners as under Docker": partial(compare, protocol=nfs),
        "NFS 4 gives the same owners as under Docker": partial(compare, protocol=nfs4),
        "root is squashed as under Docker": partial(compare, protocol=nfs4, export="squashed"),
        "SMB gives the same owners as under Docker": partial(compare, protocol=smb),
        "SMB's uid option works as under Docker": partial(compare, protocol=smb_for_user),
        "pods write to NFS as their users": check_pods,
        "pods cannot write to read-only NFS": check_read_only_pods,
        "a deployer uses NFS through claims, whose deletion keeps the data": check_claims,
        "a task with a wrong SMB password waits": check_wrong_password,
    }
    for name, protocol, server in (("NFS", nfs4, "nfs-server"), ("SMB", smb, "smbd")):
        tests[f"read-only {name} refuses writes"] = partial(check_read_only, protocol=protocol)
        tests[f"a Compose service waits for its {name} server"] = partial(
            check_waiting, protocol=protocol, server=server
        )
    tests["a share stays mounted when the unit restarts"] = restart_unit
    tests["a task can be removed while its NFS server is down"] = remove_without_server
    setup = {"the file servers start": start_servers, "the agent serves its APIs": start_listeners}
    return Scenario(setup, tests, diagnostics=[MOUNTS])


def start_servers(guest: Guest) -> None:
    for path, text in SERVER_FILES.items():
        guest.write(path, text)
    guest.run(START_SERVERS)
    guest.upload(image_archive("busybox"), "/tmp/busybox.tar")
    guest.run(f"{REFERENCE} load -i /tmp/busybox.tar")


def start_listeners(guest: Guest) -> None:
    guest.upload(install_kubectl(), "/usr/local/bin/kubectl")
    guest.run(
        f"starling down; starling up --docker-socket {SOCKET} --kube-listen 127.0.0.1:{PORT}; "
        f"starling kubeconfig --role admin >/root/kubeconfig; starling image tag {BUSYBOX} {IMAGE}"
    )


def compare(guest: Guest, protocol: Protocol, export: str = "files") -> None:
    expected = probe(guest, REFERENCE, protocol, export)
    expect("Docker wrote to the server", "file-0" in expected[-1], True)
    expect("views of root, a user and the server", probe(guest, DOCKER, protocol, export), expected)


def probe(guest: Guest, docker: str, protocol: Protocol, export: str) -> list[str]:
    """Return the output of PROBE for two users, and what is on the server without the volume."""
    with served_directory(guest, export) as directory:
        flags = shlex.join(protocol(directory).create_flags())
        volume = guest.output(f"{docker} volume create {flags} {directory.replace('/', '-')}")
        run = f"{docker} run --rm --network none -v {volume}:/data"
        views = [
            guest.output(f"{run} --user {user} {BUSYBOX} sh -c {shlex.quote(PROBE)}")
            for user in ("0:0", USER)
        ]
        expect_unmounted(guest)
        guest.run(f"{docker} volume rm {volume}")
        return [*views, guest.output(f"cd /srv/{directory}; stat -c '%n %u:%g %a %s' . *")]


def check_read_only(guest: Guest, protocol: Protocol) -> None:
    with served_directory(guest) as directory:
        share = protocol(directory)
        # A writable mount of the same share must neither affect the others nor be affected.
        with service(guest, share.compose_file("beside", f"{WRITE}; {IDLE}")) as compose:
            expect_writes(guest, directory, 1)
            named = share.mount_flag(f"source=read-only-{share.type}", "readonly")
            for flag in (named, share.with_option("ro").mount_flag()):
                command = shlex.join([flag, BUSYBOX, "sh", "-ec", EXPECT_READ_ONLY])
                guest.run(f"{DOCKER} run --rm {command}")
            guest.write("/tmp/reader.yaml", share.compose_file("reader", EXPECT_READ_ONLY, "ro"))
            reader = "starling compose -f /tmp/reader.yaml"
            guest.run(f"{reader} run --rm main; {reader} down -v")
            guest.run(f"{compose} exec -T main sh -ec '{WRITE}'")
        expect_writes(guest, directory, 2)


def check_pods(guest: Guest) -> None:
    for user, group in ((0, 0), (1234, 5678)):
        with served_directory(guest) as directory:
            source = {"server": SERVER_NAME, "path": f"/srv/{directory}"}
            context = {"runAsUser": user, "runAsGroup": group}
            run_pod(guest, nfs_pod(f"user-{user}", WRITE, source, securityContext=context))
            expect_writes(guest, directory, 1)
            expect("owner", guest.output(f"stat -c %u:%g /srv/{directory}/file"), f"{user}:{group}")


def check_read_only_pods(guest: Guest) -> None:
    with served_directory(guest) as directory:
        source: Json = {"server": ADDRESS, "path": f"/srv/{directory}"}
        run_pod(guest, nfs_pod("by-volume", EXPECT_READ_ONLY, source | {"readOnly": True}))
        run_pod(guest, nfs_pod("by-mount", EXPECT_READ_ONLY, source, {"readOnly": True}))
        expect_writes(guest, directory, 0)


def check_claims(guest: Guest) -> None:
    guest.run("starling kubeconfig >/root/deployer")
    with served_directory(guest) as directory:
        source: Json = {"server": SERVER_NAME, "path": f"/srv/{directory}"}
        writer = persistent_volume("writer", source, mountOptions=["nfsvers=4.1"])
        writer["spec"]["persistentVolumeReclaimPolicy"] = "Delete"
        create(guest, KUBECTL, writer, persistent_volume("reader", source | {"readOnly": True}))
        scripts = {"reader": EXPECT_READ_ONLY, "writer": f"grep vers=4.1 /proc/mounts; {WRITE}"}
        create(guest, DEPLOYER, *(share_claim(name, volumeName=name) for name in scripts))
        for name, script in scripts.items():
            run_pod(guest, claim_pod(name, script, name), DEPLOYER)
        guest.run(f"{DEPLOYER} delete pod,pvc reader writer; {KUBECTL} delete pv --all")
        expect_writes(guest, directory, 1)


def check_waiting(guest: Guest, protocol: Protocol, server: str) -> None:
    with served_directory(guest) as directory, stopped(guest, server):
        # It has no restart policy, so a failed start would be final.
        file = protocol(directory).compose_file("early", f"echo started; {WRITE}; {IDLE}")
        with service(guest, file):
            expect_waiting(guest, "early-main", directory)
            guest.run(f"systemctl start {server}")
            expect_writes(guest, directory, 1)
            expect("log", guest.output("starling logs early-main").count("started"), 1)


def check_wrong_password(guest: Guest) -> None:
    with served_directory(guest) as directory:
        share = smb(directory, f"wrong-{PASSWORD}")
        with service(guest, share.compose_file("denied", f"echo started; {IDLE}")):
            expect_waiting(guest, "denied-main", directory)


def restart_unit(guest: Guest) -> None:
    with served_directory(guest) as directory:
        file = nfs4(directory).compose_file("steady", f"{WRITE}; {IDLE}", user=USER)
        with service(guest, file) as compose:
            expect_writes(guest, directory, 1)
            expect("the share is mounted", directory in guest.output(MOUNTS), True)
            restart_agent(guest)
            guest.run(f"{compose} exec -T main sh -ec '{WRITE}'")
        expect_writes(guest, directory, 2)
        expect("owner", guest.output(f"stat -c %u:%g /srv/{directory}/file"), USER)


def remove_without_server(guest: Guest) -> None:
    with served_directory(guest) as directory:
        file = nfs4(directory).compose_file("stranded", f"{WRITE}; {IDLE}")
        with service(guest, file) as compose:
            expect_writes(guest, directory, 1)
            with stopped(guest, "nfs-server"):
                guest.run(f"{compose} down; {DOCKER} run --rm {BUSYBOX} true")
        expect_writes(guest, directory, 1)


@contextmanager
def served_directory(guest: Guest, export: str = "files") -> Iterator[str]:
    """Yield a new directory below /srv. After the block, no share may stay mounted."""
    path = guest.output(
        f"cd $(mktemp -d /srv/{export}/XXXXXX); chmod 777 .; echo old >public; "
        f"echo mine >private; chown {USER} private; chmod 600 private; pwd"
    )
    yield path.removeprefix("/srv/")
    expect_unmounted(guest)


@contextmanager
def service(guest: Guest, file: str) -> Iterator[str]:
    """Deploy a Compose file during the block, and yield the command that manages it."""
    guest.write("/tmp/compose.yaml", file)
    compose = "starling compose -f /tmp/compose.yaml"
    try:
        guest.run(f"{compose} up -d")
        yield compose
    finally:
        guest.run(f"{compose} down -v")


@contextmanager
def stopped(guest: Guest, server: str) -> Iterator[None]:
    guest.run(f"systemctl stop {server}")
    try:
        yield
    finally:
        guest.run(f"systemctl start {server}")


def create(guest: Guest, kubectl: str, *objects: Json) -> None:
    guest.write("/tmp/objects.json", as_list(*objects))
    guest.run(f"{kubectl} create --validate=false -f /tmp/objects.json")


def run_pod(guest: Guest, pod: Json, kubectl: str = KUBECTL) -> None:
    def final_phase() -> str | None:
        phase = guest.output(f"{KUBECTL} get -f /tmp/pod.json -o jsonpath={{.status.phase}}")
        return phase if phase in ("Succeeded", "Failed") else None

    guest.write("/tmp/pod.json", json.dumps(pod))
    guest.run(f"{kubectl} create --validate=false -f /tmp/pod.json")
    phase = wait_until("the pod to end", final_phase, START_TIMEOUT, interval=2)
    expect(f"phase of {pod['metadata']['name']}", phase, "Succeeded")


def expect_waiting(guest: Guest, job: str, directory: str) -> None:
    why = f"starling status; starling why {job} || :"
    wait_until("the share to be named", lambda: directory in guest.output(why), START_TIMEOUT, 2)
    expect("the task ran", "started" in guest.output(f"starling logs {job} || :"), False)
    reports = guest.output(f"{why}; starling ps -a --json; journalctl -u starling")
    expect("the password is shown", PASSWORD in reports, False)


def expect_writes(guest: Guest, directory: str, count: int) -> None:
    read = f"cat /srv/{directory}/file || :"
    eventually("the file on the server", lambda: guest.output(read).split(), ["written"] * count)


def expect_unmounted(guest: Guest) -> None:
    eventually("all shares to be unmounted", lambda: guest.output(MOUNTS), "")
