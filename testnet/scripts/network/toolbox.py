"""The image that has the clients and servers of the network tests."""

from pathlib import Path

from ..common import base_rootfs, cached, image_name, install_into, run
from ..common.images import busybox_layer, write_archive
from ..common.recipes import PATH

TOOLBOX = image_name("toolbox")
UDP_PORT = 5000
LARGE_BYTES = 1 << 20

# nginx describes the replica and the request as JSON. `/via?to=HOST` passes the request on, after
# a DNS query. The UDP port answers with the node's name, and `/socket` is a WebSocket echo.
SERVE = f"""#!/bin/sh -e
ulimit -n $(ulimit -Hn)
head -c {LARGE_BYTES} /dev/urandom >/tmp/large
resolver=$(awk '$1 == "nameserver" {{ print $2; exit }}' /etc/resolv.conf)
cat >/tmp/nginx.conf <<END
load_module /usr/lib/nginx/modules/ngx_stream_module.so;
daemon off;
master_process off;
error_log stderr;
events {{ worker_connections 4096; }}
stream {{ server {{ listen {UDP_PORT} udp; return "$STARLING_NODE\\n"; }} }}
http {{
    access_log off;
    keepalive_requests 1000000;
    client_max_body_size 0;
    resolver $resolver valid=1s ipv6=off;
    server {{
        listen 80;
        location / {{
            return 200 '{{"job": "$JOB", "node": "$STARLING_NODE", "version": "$VERSION",
                "from": "\\$remote_addr", "host": "\\$host", "path": "\\$request_uri",
                "for": "\\$http_x_forwarded_for", "scheme": "\\$http_x_forwarded_proto"}}';
        }}
        location = /large {{ root /tmp; }}
        location = /via {{ proxy_pass http://\\$arg_to/; }}
        location = /socket {{
            proxy_pass http://127.0.0.1:81;
            proxy_http_version 1.1;
            proxy_set_header Upgrade \\$http_upgrade;
            proxy_set_header Connection \\$http_connection;
        }}
    }}
}}
END
websocketd --address 127.0.0.1 --port 81 --loglevel error cat &
exec nginx -c /tmp/nginx.conf
"""

# Stores the query string in the database `db`, and returns all rows.
NOTES = """#!/bin/sh -e
printf 'Content-Type: text/plain\\r\\n\\r\\n'
psql -h db -U postgres -XAtq -v note="$QUERY_STRING" <<END
CREATE TABLE IF NOT EXISTS notes (body text);
INSERT INTO notes VALUES (:'note');
SELECT body FROM notes;
END
"""

SCRIPTS = {"usr/local/bin/serve": SERVE, "srv/cgi-bin/notes": NOTES}
PACKAGES = [
    *("bind9-dnsutils", "curl", "hey", "iperf3", "iproute2", "iputils-ping"),
    *("libnginx-mod-stream", "nginx", "postgresql-client-15", "socat", "websocketd"),
]
# Every cluster loads the image on three hosts, so it has only these programs and busybox.
# Unlike busybox's shell, Debian's prefers them to the applets of the same name.
PACK = r"""
export PATH=/usr/local/bin:/usr/sbin:/usr/bin
cp /usr/lib/postgresql/15/bin/psql /usr/local/bin/
programs=$(which curl dig getent hey hostname ip iperf3 nginx ping psql sh socat ss websocketd)
programs="$programs /usr/lib/nginx/modules/ngx_stream_module.so"
tar -chf /layer.tar $programs $(ldd $programs | grep -o '[[:space:]]/[^ ]*' | sort -u) \
    /etc/passwd /etc/group /etc/iproute2 /etc/nsswitch.conf /usr/local/bin/serve /srv \
    /var/lib/nginx /var/log/nginx
tar -rf /layer.tar --no-recursion /run
"""


def toolbox_archive() -> Path:
    base = base_rootfs()

    def build(layer: Path) -> None:
        root = layer.with_name("root")
        run("cp", "-a", base, root)
        for name, text in SCRIPTS.items():
            (root / name).parent.mkdir(exist_ok=True)
            (root / name).write_text(text)
            (root / name).chmod(0o755)
        install_into(root, PACKAGES, after=PACK)
        (root / "layer.tar").rename(layer)

    layer = cached("toolbox-layer.tar", (base.name, SCRIPTS, PACKAGES, PACK), build)
    return write_archive("toolbox", [busybox_layer(), layer], {"Env": [PATH], "Cmd": ["serve"]})
