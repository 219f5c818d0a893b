"""The intended differences between Starling and Docker. Any other difference fails the run."""

import re
from dataclasses import dataclass


@dataclass(frozen=True)
class Known:
    # Regular expressions for the whole key, and for the whole value under Starling.
    key: str
    starling: str
    reason: str
    # A regular expression that is searched for in the name of the case.
    case: str = ""

    def covers(self, case: str, key: str, starling: str) -> bool:
        return bool(
            re.search(self.case, case)
            and re.fullmatch(self.key, key)
            and re.fullmatch(self.starling, starling, re.DOTALL)
        )


# Flags that both programs accept and that no case uses.
NOT_COMPARED = {
    "--gpus": "Docker needs a GPU and NVIDIA's container toolkit",
    "--help": "it starts no container",
}

# Matches the cases in which the container has a user namespace of its own.
USERNS = "^(?!.*(--userns host|--privileged))"
TMPFS = "tmpfs(?!.*noexec)"
# The value of the key `exit` when Starling refuses to run the container and prints an error.
REFUSED = "(2|125) .+"

KNOWN = [
    Known("host-user", "no", "a container has its own user namespace by default", USERNS),
    Known("chown-high", "no", "the user namespace maps ids 0 to 65535", USERNS),
    Known("exit", REFUSED, "--user must be a mapped id", "--user 100000"),
    Known("net.ipv4.ping_group_range", "0 65535", "ping_group_range covers only mapped ids"),
    Known(
        "net.ipv4.ping_group_range",
        "65534 65534",
        "the host's ping groups are not mapped",
        "--network host",
    ),
    Known("mknod", "no", "the kernel forbids creating devices in a user namespace", USERNS),
    Known("nodev./.*", "yes", "mounts are nodev; devices come only from --device"),
    Known(
        "owner./dev/(full|null|u?random|tty|zero|disk|serial/port|mqueue)",
        "65534:65534",
        "device nodes and /dev/mqueue belong to the host's root, which is not mapped",
        USERNS,
    ),
    Known("renice", "no", "capabilities over the host need --userns host", "SYS_NICE"),
    Known(
        "low-port|ping",
        "no",
        "low ports and raw sockets of the host's network need --userns host",
        f"{USERNS}--network host",
    ),
    Known("nosuid./.+", "yes", "bind mounts and volumes are nosuid"),
    Known(
        "NoNewPrivs|nosuid./", "1|yes", "setuid is off by default with host ids", "--userns host"
    ),
    Known("noexec./dev/shm", "no", "/dev/shm allows execution, as in earlier releases"),
    Known("noexec./.+", "no", "a tmpfs is noexec only on request, as in earlier releases", TMPFS),
    Known("execute", "yes", "programs on a default tmpfs can therefore run", TMPFS),
    Known("owner./(run|seeded)", "0:0 1777", "a tmpfs does not take the image's mode", TMPFS),
    Known("env.FROM_IMAGE", "1", "-e with an unset name keeps the image's value", "--env FROM_"),
    Known("address.ip6-allnodes", "", "/etc/hosts has no IPv6 multicast names"),
    Known(r"resolver.\w+", "", "without a network no name server is reachable", "--network none"),
    Known(
        "env.HOSTNAME|hostname-file|resolves-itself",
        r"yes|\(host name\)",
        "with --uts host, HOSTNAME and /etc have the actual host name",
        "--uts host",
    ),
    Known("cgroup.swap", r"\d{19}", "unlimited swap is written as 4 EiB", "--memory-swap -1"),
    Known("cgroup.pids", "4194304", "no process limit is the kernel's maximum", "--pids-limit -1"),
    Known("exit", REFUSED, "mounts do not propagate from a container to the host", ":rshared"),
    Known(
        "exit",
        REFUSED,
        "tmpfs options ro, suid, noatime and size=N% are not implemented",
        "--tmpfs /data:(ro|suid|noatime|size=10%) ",
    ),
    Known("exit", REFUSED, "--memory-reservation needs cgroup v2", "--memory-reservation"),
    Known("exit", REFUSED, "sizes are whole numbers; write 512m", "--memory 0.5G"),
    Known("exit", REFUSED, "--user needs a user; write 0:44", "--user :44"),
    Known("exit", REFUSED, "--platform needs an architecture", "--platform linux "),
    Known("ro./sys/fs/cgroup", "yes", "the directory of the cgroup v1 mounts is read-only too"),
    Known(r"env.STARLING_\w+", ".*", "STARLING_* variables identify the job, task and node"),
    Known("dockerenv", "no", "/.dockerenv identifies Docker"),
    Known("/dev/core", "/proc/kcore", "/dev/core exists even if the kernel has no /proc/kcore"),
    Known(
        r"(tcp|udp)\.host\.::1",
        "Connection refused|no answer",
        "a published port does not answer at ::1",
    ),
    Known("mtu", "mtu 65536 mtu 1420 mtu 1500", "eth0 is on the cluster network, eth1 on a bridge"),
    Known(
        "resolver.nameserver",
        r"169\.254\.1\.1|10\.[\d.]+ 192\.0\.2\.1",
        "the cluster's name server comes first",
        "^(?!.*--dns )",
    ),
    Known(
        "resolver.search",
        r"(default\.)?svc\.cluster\.local host\.test",
        "the search list starts with the cluster's domain",
        "^(?!.*--dns)",
    ),
    Known("resolver.options", "timeout:1 ndots:0", "no search list sets ndots:0", r"-search \. "),
    Known(
        "name",
        "subject-1\n",
        "container:JOB gives the replica's default host name, not its --hostname",
        "shared_network",
    ),
    Known(
        "resolves-itself", "yes", "the host name resolves in every mode", "--network (none|host)"
    ),
    Known(
        "oom-score-adj",
        r"[1-9]\d*",
        "the kernel kills a task before the agent and the host's services",
        "^(?!.*--oom-score-adj)",
    ),
    Known("cgroup.pids", "2048", "the default process limit is 2048", "^(?!.*--pids-limit)"),
    Known(
        "cgroup.swap",
        f"0|{64 << 20}|{512 << 20}",
        "--memory allows no swap without --memory-swap",
        r"--memory \S+ plain",
    ),
    Known(
        "size./data",
        r"\d+",
        "the default tmpfs size follows the node's capacity",
        "--tmpfs(?!.*size)",
    ),
    Known("exit", REFUSED, "a name has no dot, because web.2 names a task", "--name My_app.v1"),
    Known("exit", "125 .+", "an I/O weight that the kernel lacks is an error", "--blkio-weight"),
    Known("exit", "125 .+", "a missing device exits with 125, not 127", "no-such-device"),
]
