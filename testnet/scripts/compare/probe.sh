# Shell functions that describe the container they run in. Each prints KEY=VALUE lines.

# show KEY COMMAND...: the command's output on one line.
show() { key=$1; shift; echo "$key=$("$@" 2>&1 | tr -s '\n\t ' ' ' | sed 's/^ //; s/ $//')"; }
# can KEY COMMAND...: whether the command succeeds.
can() { key=$1; shift; if ("$@") >/dev/null 2>&1; then echo "$key=yes"; else echo "$key=no"; fi; }
status() { grep -E "^($1):" /proc/self/status | tr -s '\t ' ' ' | sed 's/: */=/; s/ $//'; }

identity() {
    status 'Uid|Gid|Umask'
    show groups sh -c 'id -G | tr " " "\n" | sort -nu'
    echo "cwd=$(pwd)"
    echo "home=$HOME"
    can pid-1 test $$ = 1
    can open-stdout sh -c ": >>/proc/$$/fd/1"
}

environment() { env | sed "s/^HOSTNAME=$(hostname)\$/HOSTNAME=(host name)/; s/^/env./"; }

privileges() {
    status 'Cap...|NoNewPrivs|Seccomp|SigBlk|SigIgn'
    can chown sh -c 'touch /tmp/owned && chown 1234:1234 /tmp/owned'
    can chown-high sh -c 'touch /tmp/owned && chown 100000 /tmp/owned'
    can mknod mknod /tmp/null c 1 3
    can chroot chroot / true
    can mount sh -c 'mkdir /tmp/mount && mount -t tmpfs tmpfs /tmp/mount && umount /tmp/mount'
    can unshare-user unshare -U true
}

namespaces() {
    for kind in ipc net pid user uts; do
        can "host-$kind" grep -F "$(readlink /proc/self/ns/$kind)" /host-namespaces
    done
}

names() {
    can resolves-itself grep -wF "$(hostname)" /etc/hosts
    can hostname-file test "$(cat /etc/hostname)" = "$(hostname)"
    for name in localhost ip6-localhost ip6-allnodes; do address $name; done
    resolver
    for file in hosts hostname resolv.conf; do can "writable.$file" sh -c ": >>/etc/$file"; done
}
resolver() {
    for word in nameserver search options; do
        show "resolver.$word" sed -n "s/^$word //p" /etc/resolv.conf
    done
}
address() {
    show "address.$1" awk -v name="$1" '{for (i = 2; i <= NF; i++) if ($i == name) print $1}' /etc/hosts
}

network() {
    can eth0 ip link show eth0
    show mtu sh -c 'ip link | grep UP | grep -o "mtu [0-9]*"'
    can default-route sh -c 'ip route | grep ^default'
    can ping ping -c1 -W1 127.0.0.1
    can ipv6-loopback grep -w lo /proc/net/if_inet6
    can low-port sh -c 'timeout 1 httpd -f -p 127.0.0.1:81; [ $? -gt 1 ]'
}

sysctls() {
    for name in net.ipv4.ip_unprivileged_port_start net.ipv4.ping_group_range net.core.somaxconn \
        net.ipv4.ip_forward kernel.shmmax kernel.msgmax kernel.domainname fs.mqueue.msg_max; do
        show $name sysctl -n $name
    done
}

rlimits() {
    sed -nE 's/^Max (.{21}) +([^ ]+) +([^ ]+).*/rlimit.\1=\2:\3/p' /proc/self/limits |
        sed 's/ *=/=/; s/ /-/g'
    show oom-score-adj cat /proc/self/oom_score_adj
}

# cgroup KEY V2_FILE V1_FILE
cgroup() { show "cgroup.$1" sh -c "cd /sys/fs/cgroup && cat $2 $3 2>/dev/null"; }
limits() {
    cgroup memory memory.max memory/memory.limit_in_bytes
    cgroup swap memory.swap.max memory/memory.memsw.limit_in_bytes
    cgroup reservation memory.low memory/memory.soft_limit_in_bytes
    cgroup cpu cpu.max 'cpu/cpu.cfs_quota_us cpu/cpu.cfs_period_us'
    cgroup pids pids.max pids/pids.max
    show processors nproc
}

# Each transfer takes 10 s at the limits that the cases set.
throttling() {
    can fast-read timeout 3 dd if=/dev/disk of=/dev/null iflag=direct bs=4k count=100
    can fast-write timeout 3 dd if=/dev/zero of=/dev/disk oflag=direct bs=4k count=100
}

devices() {
    for path in /dev/*; do
        if [ -L "$path" ]; then show "$path" readlink "$path"; else node "$path"; fi
    done
}
node() { show "$1" stat -c '%A %t:%T' "$1"; show "owner.$1" stat -c %u:%g "$1"; }
device() { node "$1"; can read head -c1 "$1"; can write sh -c "echo >$1"; }

# The access flags of the topmost mount at a path.
flags() {
    found=$(awk -v path="$1" '$5 == path {found = $6} END {print found}' /proc/self/mountinfo)
    can "mounted.$1" test -n "$found"
    for flag in ro nosuid nodev noexec noatime; do
        case ,$found, in *,$flag,*) echo "$flag.$1=yes" ;; *) echo "$flag.$1=no" ;; esac
    done
}
size() { show "size.$1" stat -fc %b "$1"; }

mounts() {
    for path in / /proc /proc/sys /sys /sys/fs/cgroup /dev /dev/pts /dev/shm /dev/mqueue; do
        flags $path
    done
    for path in /proc/kcore /proc/keys /proc/timer_list /proc/irq /sys/firmware; do
        can "covered.$path" grep " $path " /proc/self/mountinfo
    done
    size /dev/shm
    for path in / /tmp /etc/hosts /home/app; do owner $path; done
    for path in / /tmp /dev /dev/shm; do can "writable.$path" touch $path/new; done
}
owner() { show "owner.$1" stat -Lc '%u:%g %a' "$1"; }

directory() {
    flags "$(realpath "$1")"
    owner "$1"
    show files sh -c "cd '$1' && find . -mindepth 1 | sort | xargs -r stat -c '%n %u:%g %a'"
    can write cp /bin/busybox "$1/true"
    can execute "$1/true"
}

everything() { identity; environment; privileges; names; network; sysctls; limits; mounts; }
