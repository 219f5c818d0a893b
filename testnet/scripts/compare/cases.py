"""Cases that need one foreground container."""

import shlex
from dataclasses import dataclass

from ..common import Failure
from ..common.docker import Docker
from .engine import Engine, Facts


@dataclass(frozen=True)
class Case:
    # {dir} is the directory of `Engine.fixtures`, and {disk} is `Engine.disk`.
    flags: str
    # Calls of the functions in probe.sh. Without any, `flags` includes the image and the command.
    probe: str = ""
    image: str = "plain"
    # Whether Starling needs an agent with --trust-jobs.
    trusted: bool = False
    # Docker's exit code. It keeps a mistyped case from passing because both engines refuse it.
    code: int = 0

    @property
    def name(self) -> str:
        return f"{self.flags} {self.image}".strip() if self.probe else self.flags

    def observe(self, engine: Engine) -> Facts:
        args = shlex.split(self.flags.format(dir=engine.files, disk=engine.disk))
        if not isinstance(engine.daemon, Docker):
            args = ["--timeout", "10s", *args]
        if "namespaces" in self.probe:
            args += ["-v", f"{engine.files}/namespaces:/host-namespaces:ro"]
        if self.probe:
            args += [self.image, "sh", "-c", f". /probe.sh; {self.probe}; exit 0"]
        before = set(engine.files.rglob("*"))
        result = engine.daemon.cli(
            "run", "--rm", "--pull", "never", *args, check=False, stdin="typed\n", timeout=30
        )
        if isinstance(engine.daemon, Docker) and result.returncode != self.code:
            raise Failure(f"Docker exited with {result.returncode}: {result.stderr}")
        facts = {"exit": str(result.returncode)}
        if result.returncode != self.code:
            return {"exit": f"{result.returncode} {' '.join(result.stderr.split())}".strip()}
        for line in result.stdout.splitlines():
            key, _, value = line.partition("=")
            facts[key] = value
        for path in set(engine.files.rglob("*")) - before:
            status = path.lstat()
            key = f"created.{path.relative_to(engine.files)}"
            facts[key] = f"{status.st_uid}:{status.st_gid} {status.st_mode:o}"
        return facts


TERMINAL = "environment; [ -t 0 ] && echo stdin=tty; [ -t 1 ] && echo stdout=tty"
PROCESS = [
    Case("", "everything; devices; rlimits; show stdin cat; can dockerenv test -e /.dockerenv"),
    Case("", "identity; environment", image="bare"),
    Case("", "identity; environment; owner .; owner /empty; directory /seeded", image="configured"),
    Case("configured"),
    Case("--entrypoint echo configured"),
    Case("--entrypoint echo configured argument=1"),
    Case("--entrypoint ''", "environment", image="configured"),
    Case("plain sh -c 'exit 42'", code=42),
    Case("plain no-such-program", code=127),
    Case("plain /etc/passwd", code=126),
    Case("plain /etc", code=126),
    Case("no-such-image", code=125),
    Case("--init plain sh -c 'kill -TERM $$'", code=143),
    Case("--init", "identity"),
    Case("--interactive", "show stdin cat /dev/stdin"),
    Case("--tty", f"{TERMINAL}; show tty tty; can console test -c /dev/console"),
    Case("--tty --user app", "identity; owner /dev/pts/0; can open-tty sh -c ': >/dev/tty'"),
    Case("--user app", "everything"),
    *(Case(f"--user {user}", "identity") for user in ["1000", "4321", "app:video", "7:8", ":44"]),
    Case("--user 100000", "identity"),
    Case("--user nobody-here plain true", code=125),
    Case("--group-add video --group-add 777", "identity"),
    Case("--group-add 44 --user app", "identity"),
    Case("--group-add no-such-group plain true", code=125),
    Case("--workdir /new/dir --user app", "identity; owner ."),
    Case("--workdir /tmp/../www//", "identity"),
    Case("--workdir /new --read-only", "identity"),
    Case("--workdir /data/new -v {dir}/root:/data", "identity"),
    Case("--env A=1 -e A=2 -e EMPTY= -e B=c=d -e a.b=1 -e HOME=/h -e HOSTNAME=x", "environment"),
    Case("--env FROM_IMAGE", "environment", image="configured"),
    Case("--env EMPTY=flag --env-file {dir}/variables", "environment"),
    Case("--log-driver json-file plain true"),
    Case("--quiet plain echo output=kept"),
    Case("--cidfile {dir}/id plain true"),
    Case("--platform linux", "show machine uname -m"),
    Case("--name My_app.v1 plain true"),
]

ISOLATION = [
    Case("--cap-drop ALL", "privileges; network"),
    Case("--cap-drop all --cap-add chown --cap-add CAP_NET_RAW", "privileges; network"),
    Case("--cap-add NET_ADMIN", "can configure ip address add 198.51.100.1/32 dev eth0"),
    Case("--cap-add NET_ADMIN --user app", "privileges"),
    Case("--cap-add SYS_ADMIN", "privileges; can rename hostname other"),
    Case("--cap-add SYS_NICE", "can renice renice -n -1 -p $$"),
    Case("--security-opt no-new-privileges", "privileges"),
    Case("--security-opt no-new-privileges=false", "privileges"),
    Case("--security-opt apparmor=unconfined --security-opt label=disable", "privileges"),
    Case("--security-opt seccomp=unconfined", "privileges", trusted=True),
    Case("--security-opt systempaths=unconfined", "mounts", trusted=True),
    Case("--privileged", "namespaces; privileges; mounts; node /dev/loop-control", trusted=True),
    Case("--pid host", "namespaces; identity", trusted=True),
    Case("--ipc host", "namespaces; size /dev/shm", trusted=True),
    Case("--ipc private", "namespaces; size /dev/shm"),
    Case("--uts host", "namespaces; names; environment; show name hostname", trusted=True),
    Case("--userns host", "namespaces; everything; devices", trusted=True),
    Case("--sysctl net.core.somaxconn=77 --sysctl net.ipv4.ip_forward=1", "sysctls"),
    Case("--sysctl net.ipv4.ip_unprivileged_port_start=1024 --user app", "network"),
    Case("--sysctl kernel.shmmax=1000000 --sysctl fs.mqueue.msg_max=20", "sysctls"),
    Case("--sysctl net.ipv4.conf.eth0.rp_filter=2", "show set sysctl net.ipv4.conf.eth0.rp_filter"),
    Case("--sysctl 'net.ipv4.ping_group_range=0 2147483647'", "sysctls"),
]

NETWORK = [
    Case("--network bridge", "namespaces; network"),
    Case("--network named --network-alias db", "can alias ping -c1 -W1 db"),
    Case("--network none", "namespaces; everything"),
    Case("--network host", "namespaces; everything; show name hostname; address from-host"),
    Case("--network host --userns host", "network", trusted=True),
    Case("--network host --hostname web", "names; show name hostname"),
    Case("--network host --add-host db:192.0.2.7 --dns 192.0.2.8", "resolver; address db"),
    Case("--hostname web.example.test", "names; show name hostname; show full hostname -f"),
    Case("--hostname db.example.test", "can short-name grep -E '\\sdb(\\s|$)' /etc/hosts"),
    Case("-h web", "show name hostname"),
    Case("--add-host db:192.0.2.7 --add-host db:2001:db8::7", "address db"),
    Case(
        "--add-host node:host-gateway",
        """can gateway grep "^$(ip route | awk '/^default/ {print $3}').node" /etc/hosts""",
    ),
    Case("--dns 192.0.2.8 --dns 127.0.0.1", "names"),
    Case("--dns-search a.test --dns-search b.test --dns-option ndots:3", "names"),
    Case("--dns-search .", "names"),
]

RESOURCES = [
    Case("--memory 64m", "limits"),
    Case("--memory 0.5G", "limits"),
    Case("--memory 512M --memory-swap 1g", "limits"),
    Case("--memory 64m --memory-swap -1", "limits"),
    Case("--memory-reservation 32m", "limits"),
    Case("-m 16m --memory-swap 16m plain dd if=/dev/zero of=/dev/null bs=64M count=1", code=137),
    Case("--cpus 0.5", "limits"),
    Case("--cpuset-cpus 0", "limits"),
    Case("--pids-limit 50", "limits"),
    Case("--pids-limit -1", "limits"),
    Case("--oom-score-adj 300", "rlimits"),
    Case("--ulimit nofile=512:1024 --ulimit core=0 --ulimit nproc=4000", "rlimits"),
    Case("--shm-size 16m", "size /dev/shm"),
    Case("--blkio-weight 300", "cgroup weight io.bfq.weight blkio/blkio.bfq.weight"),
    *(
        Case(
            f"--device-{way}-{unit} {{disk}}:{rate} --device {{disk}}:/dev/disk",
            "throttling",
            trusted=True,
        )
        for way in ["read", "write"]
        for unit, rate in [("bps", "40kb"), ("iops", "10")]
    ),
]

DATA = "directory /data"
SEEDED = "directory /seeded"
TMPFS_OPTIONS = ["exec", "noexec", "ro", "suid", "noatime", "size=1m,mode=700", "size=10%"]
MOUNTS = [
    Case("--read-only", "mounts; names"),
    Case("--read-only", SEEDED, image="configured"),
    Case("--read-only --tmpfs /data", DATA),
    Case("--volume {dir}/root:/data", DATA),
    Case("-v {dir}/user:/data", DATA),
    Case("-v {dir}/user:/data --user app", DATA),
    Case("-v {dir}/root:/data --user app", DATA),
    Case("-v {dir}/missing/below:/data", DATA),
    Case("-v {dir}/link:/data", DATA),
    Case("-v {dir}//root/./:/data/", DATA),
    Case("-v {dir}/user/../root://tmp/../data/.", DATA),
    Case("-v {dir}/root:/var/run/data", "directory /run/data"),
    Case("-v {dir}/root:/dev/shm", "directory /dev/shm"),
    Case("-v {dir}/user:/seeded", SEEDED, image="configured"),
    Case("-v {dir}/root/file:/new/file", "show content cat /new/file; owner /new"),
    Case("-v {dir}/root/file:/etc/resolv.conf:ro", "show content cat /etc/resolv.conf"),
    Case("-v /dev/null:/www/index.html", "show content cat /www/index.html"),
    Case("-v /etc/localtime:/etc/localtime:ro", "show content md5sum /etc/localtime"),
    Case("-v {dir}/user:/data/inner -v {dir}/root:/data", DATA),
    Case("-v {dir}/user:/data/inner --tmpfs /data", DATA),
    Case("-v {dir}/root:/data -v /data/modules", DATA),
    Case("-v {dir}/root:/data -v {dir}/user:/data/ plain true", code=125),
    *(Case(f"-v {{dir}}/root:/data:{it}", DATA) for it in ["ro", "rw,z", "cached", "rprivate"]),
    Case("-v {dir}/root:/data:ro,rslave", DATA, trusted=True),
    Case(
        "-v {dir}/root:/data:rshared",
        "can shared grep '/data .*shared:' /proc/self/mountinfo",
        trusted=True,
    ),
    Case("-v /data", DATA),
    Case("-v /seeded", SEEDED),
    Case("-v empty:/data --user app", DATA),
    Case("-v Seeded_1.x:/seeded", SEEDED),
    Case("-v readonly:/seeded:ro", SEEDED),
    Case("-v uncopied:/seeded:nocopy", SEEDED),
    Case("--mount type=bind,source={dir}/root,target=/data,readonly", DATA),
    Case("--mount type=bind,src={dir}/root,dst=/data,bind-propagation=rslave", DATA, trusted=True),
    Case("--mount type=bind,src={dir}/missing,dst=/data plain true", code=125),
    Case("--mount source=mounted,target=/seeded", SEEDED),
    Case("--mount target=/seeded,volume-nocopy", SEEDED),
    Case("--mount type=tmpfs,dst=/data,tmpfs-size=8m,tmpfs-mode=750", f"{DATA}; size /data"),
    Case("--tmpfs /data", f"{DATA}; size /data"),
    Case("--tmpfs /seeded", SEEDED),
    Case("--tmpfs /var/run/", "directory /run"),
    Case("--tmpfs /dev/shm:size=8m,exec", "directory /dev/shm; size /dev/shm"),
    Case("--tmpfs /data:uid=1000,gid=50", DATA),
    *(Case(f"--tmpfs /data:{it}", f"{DATA}; size /data") for it in TMPFS_OPTIONS),
    Case("--device /dev/zero:/dev/serial/port", "device /dev/serial/port"),
    Case("--device /dev/zero:rw", "device /dev/zero"),
    Case("--device {disk}:/dev/disk", "device /dev/disk", trusted=True),
    Case("--device {disk}:/dev/disk:r", "device /dev/disk", trusted=True),
    Case("--device /dev/no-such-device plain true", code=127),
]

CASES = [*PROCESS, *ISOLATION, *NETWORK, *RESOURCES, *MOUNTS]
