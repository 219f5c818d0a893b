"""Application images made of Debian's packages.

They follow the conventions of Docker's official images that a runtime has to support: entrypoint
scripts, logs linked to the standard streams, volumes, a switch from root to a service user, and
stop signals.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

PATH = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"


@dataclass(frozen=True)
class Recipe:
    packages: Sequence[str]
    config: Mapping[str, object]
    # Shell scripts that run in the image before and after the packages are installed.
    before: str = ""
    after: str = ""
    # Executable files, by path.
    scripts: Mapping[str, str] = field(default_factory=dict)


BUSYBOX_CONFIG = {"Env": [PATH], "Cmd": ["sh"]}
BUSYBOX_SETUP = r"""
for applet in $(bin/busybox --list); do [ -e "bin/$applet" ] || ln -s busybox "bin/$applet"; done
mkdir etc root
mkdir -m 1777 tmp
install -d -o 1000 -g 1000 home/app
printf '%s\n' root:x:0:0::/root:/bin/sh app:x:1000:1000::/home/app:/bin/sh >etc/passwd
printf '%s\n' root:x:0: video:x:44: staff:x:50:app app:x:1000: >etc/group
"""

NGINX = Recipe(
    packages=["nginx"],
    after="""
ln -sf /dev/stdout /var/log/nginx/access.log
ln -sf /dev/stderr /var/log/nginx/error.log
rm /etc/nginx/sites-enabled/default
echo 'server { listen 80; root /usr/share/nginx/html; }' >/etc/nginx/conf.d/default.conf
sed -i 's|^error_log .*|error_log /var/log/nginx/error.log notice;|' /etc/nginx/nginx.conf
""",
    scripts={
        "/docker-entrypoint.sh": """#!/bin/sh -e
if [ "$1" = nginx ]; then
    for hook in /docker-entrypoint.d/*.sh; do "$hook"; done
fi
exec "$@"
""",
        "/docker-entrypoint.d/10-ipv6.sh": """#!/bin/sh -e
site=/etc/nginx/conf.d/default.conf
if [ -f /proc/net/if_inet6 ] && touch $site 2>/dev/null; then
    sed -i 's/listen 80; root/listen 80; listen [::]:80; root/' $site
fi
""",
    },
    config={
        "Env": [PATH],
        "Entrypoint": ["/docker-entrypoint.sh"],
        "Cmd": ["nginx", "-g", "daemon off;"],
        "ExposedPorts": {"80/tcp": {}},
        "StopSignal": "SIGQUIT",
    },
)

POSTGRES = Recipe(
    packages=["postgresql-15", "gosu"],
    # The JIT compiler is half of the layer, and PostgreSQL runs without it.
    before="""
groupadd -r -g 999 postgres
useradd -r -g postgres -u 999 -d /var/lib/postgresql -s /bin/bash postgres
mkdir -p /etc/postgresql-common/createcluster.d
echo 'create_main_cluster = false' >/etc/postgresql-common/createcluster.d/image.conf
for unused in '*/libLLVM*' '*/libz3*' '*/llvmjit*' '*/bitcode/*' '/usr/share/i18n/*/*'; do
    echo "path-exclude=$unused"
done >/etc/dpkg/dpkg.cfg.d/postgres
""",
    after="""
echo "listen_addresses = '*'" >>/usr/share/postgresql/15/postgresql.conf.sample
install -d -o postgres -g postgres -m 3777 /var/run/postgresql
install -d -o postgres -g postgres -m 1777 /var/lib/postgresql/data
mkdir /docker-entrypoint-initdb.d
""",
    scripts={
        "/usr/local/bin/docker-entrypoint.sh": """#!/bin/bash
set -euo pipefail
shopt -s nullglob
[ "$1" = postgres ] || exec "$@"
if [ -v POSTGRES_PASSWORD_FILE ]; then
    POSTGRES_PASSWORD=$(<"$POSTGRES_PASSWORD_FILE")
    export POSTGRES_PASSWORD
    unset POSTGRES_PASSWORD_FILE
fi
if [ $UID = 0 ]; then
    chown -R postgres "$PGDATA" /var/run/postgresql
    exec gosu postgres "$0" "$@"
fi
chmod 700 "$PGDATA"
if [ ! -s "$PGDATA/PG_VERSION" ]; then
    : "${POSTGRES_PASSWORD:?set it to initialize the database}"
    initdb --username=postgres --pwfile=<(echo "$POSTGRES_PASSWORD")
    echo 'host all all all scram-sha-256' >>"$PGDATA/pg_hba.conf"
    pg_ctl --wait -o "-c listen_addresses=''" start
    for file in /docker-entrypoint-initdb.d/*.sql; do psql -v ON_ERROR_STOP=1 -f "$file"; done
    pg_ctl --wait stop
fi
exec "$@"
"""
    },
    config={
        "Env": [
            f"{PATH}:/usr/lib/postgresql/15/bin",
            "LANG=C.UTF-8",
            "PGDATA=/var/lib/postgresql/data",
        ],
        "Entrypoint": ["docker-entrypoint.sh"],
        "Cmd": ["postgres"],
        "ExposedPorts": {"5432/tcp": {}},
        "Volumes": {"/var/lib/postgresql/data": {}},
        "StopSignal": "SIGINT",
    },
)

REDIS = Recipe(
    packages=["redis-server"],
    after="install -d -o redis -g redis /data",
    scripts={
        "/usr/local/bin/docker-entrypoint.sh": """#!/bin/sh -e
case $1 in -*) set -- redis-server "$@" ;; esac
[ "$1" = redis-server ] || exec "$@"
set -- "$@" --protected-mode no
[ "$(id -u)" = 0 ] || exec "$@"
chown -R redis .
exec setpriv --reuid redis --regid redis --clear-groups "$@"
"""
    },
    config={
        "Env": [PATH],
        "Entrypoint": ["docker-entrypoint.sh"],
        "Cmd": ["redis-server"],
        "ExposedPorts": {"6379/tcp": {}},
        "Volumes": {"/data": {}},
        "WorkingDir": "/data",
    },
)

PYTHON = Recipe(
    packages=["python3-pip", "python-is-python3"],
    after="rm /usr/lib/python3*/EXTERNALLY-MANAGED",
    config={"Env": [PATH, "LANG=C.UTF-8"], "Cmd": ["python3"]},
)

DJANGO = Recipe(
    packages=["python3-django", "python3-psycopg2", "gunicorn"],
    config={"Env": [PATH, "LANG=C.UTF-8"], "Cmd": ["python3"]},
)

# Debian's JRE includes the compiler module, so `java File.java` works.
JVM = Recipe(
    packages=["openjdk-17-jre-headless"],
    config={"Env": [PATH, "LANG=C.UTF-8"], "Cmd": ["java", "-version"]},
)

SSHD = Recipe(
    packages=["openssh-server", "sudo"],
    after="""
rm /etc/ssh/ssh_host_*
useradd -m -u 1000 -s /bin/bash app
echo 'app ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/app
""",
    scripts={
        "/usr/local/bin/docker-entrypoint.sh": """#!/bin/sh -e
key=/etc/ssh/ssh_host_ed25519_key
[ -f $key ] || ssh-keygen -q -t ed25519 -N '' -f $key
mkdir -p /run/sshd /home/app/.ssh
echo "${PUBLIC_KEY:?set it to the key that may log in as app}" >/home/app/.ssh/authorized_keys
chown -R app:app /home/app/.ssh
exec "$@"
"""
    },
    config={
        "Env": [PATH],
        "Entrypoint": ["docker-entrypoint.sh"],
        "Cmd": ["/usr/sbin/sshd", "-D", "-e"],
        "ExposedPorts": {"22/tcp": {}},
    },
)

PROMETHEUS = Recipe(
    # Debian 12 builds it without Kubernetes service discovery.
    packages=["prometheus/trixie"],
    before="cd /etc/apt; sed -n 's/ bookworm / trixie /p' sources.list >sources.list.d/trixie.list",
    after="rm /usr/bin/promtool; install -d -o nobody -g nogroup /prometheus",
    config={
        "Env": [PATH],
        "Entrypoint": ["prometheus"],
        "Cmd": ["--config.file=/etc/prometheus/prometheus.yml", "--storage.tsdb.path=/prometheus"],
        "ExposedPorts": {"9090/tcp": {}},
        "User": "nobody",
        "Volumes": {"/prometheus": {}},
        "WorkingDir": "/prometheus",
    },
)

RECIPES = {
    "nginx": NGINX,
    "postgres": POSTGRES,
    "redis": REDIS,
    "python": PYTHON,
    "django": DJANGO,
    "jvm": JVM,
    "sshd": SSHD,
    "prometheus": PROMETHEUS,
}
